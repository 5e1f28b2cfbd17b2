/** Converts a Compose service to the spec that `docker stack deploy` would send for it. */
import { isSecretLabel } from "../../../../core/objects/label-secrets.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import { isIP } from "node:net";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import type { ContainerSpec } from "../../../../core/objects/task.ts";
import { compareText } from "../../../../core/text.ts";
import { invalidDnsServerMessage } from "../../request/spec-schema.ts";
import type { Context } from "./context.ts";
import { readReferences } from "./data.ts";
import {
  readDeploy,
  readMode,
  readPlacement,
  readResources,
  readRestartPolicy,
  readUpdateConfig,
} from "./deploy.ts";
import { dependsOnLabel } from "./depends.ts";
import { readEnvironment, readLabelFiles } from "./environment.ts";
import { checkKeys } from "./keys.ts";
import { serviceName } from "./names.ts";
import { readAttachments, readNetworkMode } from "./networks.ts";
import { isNull, type Mapping, type Node } from "./node.ts";
import { readOptions } from "./options.ts";
import { stackLabels } from "./order.ts";
import { readPorts } from "./ports.ts";
import {
  child,
  isSet,
  readCommand,
  readDurationNs,
  readBoolean,
  readList,
  readMap,
  readText,
  readTextMap,
  readTexts,
  readInt64,
  readInteger,
  readEnum,
} from "./read.ts";
import { reportInvalidValue, type Report, warn } from "./report.ts";
import { readVolumes } from "./volumes.ts";

const IMAGE_LABEL = "com.docker.stack.image";
const OOM_SCORE_MAX = 1_000;
const LIMIT_MIN = -1;
const ALL_CAPABILITIES = "ALL";

/**
 * Returns the service's spec and the Compose file keys of its networks. `services` is the file's whole `services`
 * section.
 */
export function readService(
  context: Context,
  key: string,
  service: Mapping,
  services: Mapping,
): { spec: ServiceSpec; networkKeys: string[] } {
  const { report, stack } = context;
  checkKeys(report, "service", service);
  const image = readImage(report, service);
  const deploy = readDeploy(report, service);
  const { resources, devices } = readResources(report, service, deploy);
  const { mounts, binds } = readVolumes(context, child(service, "volumes"));
  const networkMode = readNetworkMode(context, service);
  const { networks, addresses, keys } =
    networkMode === undefined
      ? readAttachments(context, key, child(service, "networks"))
      : { networks: [], addresses: {}, keys: [] };
  const options = readOptions(report, service, {
    binds,
    addresses,
    networkMode,
    deviceRequests: devices,
  });
  const container: ContainerSpec = {
    ...readContainer(context, service, image),
    ...(mounts.length > 0 ? { Mounts: mounts } : {}),
    ...(options ? { Shoal: options } : {}),
  };
  const placement = readPlacement(report, service, deploy);
  const ports = readPorts(report, child(service, "ports"));
  const endpointMode = readEnum(report, child(deploy, "endpoint_mode"), ["vip", "dnsrr"]);
  const spec: ServiceSpec = {
    Name: serviceName(context, key),
    Labels: stackLabels(stack, {
      ...dependsOnLabel(report, context, services, child(service, "depends_on")),
      ...withSecretNames(context, readTextMap(report, child(deploy, "labels"))),
      [IMAGE_LABEL]: image,
    }),
    TaskTemplate: {
      ContainerSpec: container,
      Resources: resources,
      ...field("RestartPolicy", readRestartPolicy(report, service, deploy)),
      Placement: placement,
      ...(networks.length > 0 ? { Networks: networks } : {}),
      ...field("LogDriver", readLogging(report, service)),
      ForceUpdate: 0,
      Runtime: "container",
    },
    Mode: readMode(report, service, deploy),
    ...field("UpdateConfig", readUpdateConfig(report, deploy, "update_config")),
    ...field("RollbackConfig", readUpdateConfig(report, deploy, "rollback_config")),
    EndpointSpec: {
      ...(endpointMode ? { Mode: endpointMode } : {}),
      ...(ports.length > 0 ? { Ports: ports } : {}),
    },
  };
  return { spec, networkKeys: keys };
}

/** Returns `{ [name]: value }`, or an empty object if the value is undefined. */
function field<K extends string, V>(name: K, value: V | undefined): { [k in K]?: V } {
  // The cast is needed because TypeScript widens the type of a computed key to string.
  return value === undefined ? {} : ({ [name]: value } as { [k in K]: V });
}

/** Returns the list, or `undefined` if it is empty. */
function nonEmpty<T>(list: readonly T[] | undefined): readonly T[] | undefined {
  return list?.length ? list : undefined;
}

function readImage(report: Report, service: Mapping): string {
  const image = readText(report, child(service, "image"));
  if (image) return image;
  const message = service.entries.has("build")
    ? "`build` is not supported without `image`: build the image, push it to a registry that the nodes can reach, and set `image`"
    : "`image` is required";
  reportInvalidValue(report, service, message);
  return "";
}

function readContainer(context: Context, service: Mapping, Image: string): ContainerSpec {
  const { report, stack } = context;
  const at = (key: string) => child(service, key);
  const text = (key: string) => readText(report, at(key)) || undefined;
  const { add, drop } = readCapabilities(report, service);
  const ulimits = readUlimits(report, at("ulimits"));
  const spec = {
    Image,
    Labels: stackLabels(stack, {
      ...readLabelFiles(context, at("label_file")),
      ...readTextMap(report, at("labels")),
    }),
    ...readInvocation(context, service),
    Hostname: text("hostname"),
    Env: nonEmpty(readEnvironment(context, service)),
    Dir: text("working_dir"),
    User: text("user"),
    Groups: nonEmpty(readTexts(report, at("group_add"))),
    // `docker stack deploy` sends this empty object. Sending it too avoids restarting the tasks when shoal redeploys a
    // stack that the Docker CLI deployed.
    Privileges: {},
    Init: readBoolean(report, at("init")),
    StopSignal: text("stop_signal"),
    TTY: isSet(report, service, "tty") || undefined,
    OpenStdin: isSet(report, service, "stdin_open") || undefined,
    ReadOnly: isSet(report, service, "read_only") || undefined,
    StopGracePeriod: readDurationNs(report, at("stop_grace_period")),
    Healthcheck: readHealthcheck(report, at("healthcheck")),
    Hosts: nonEmpty(readHosts(report, at("extra_hosts"))),
    DNSConfig: readDns(report, service),
    Secrets: nonEmpty(readReferences(context, "secrets", at("secrets"))),
    Configs: nonEmpty(readReferences(context, "configs", at("configs"))),
    Isolation: text("isolation") ?? "default",
    Sysctls: readTextMap(report, at("sysctls")),
    CapabilityAdd: nonEmpty(add),
    CapabilityDrop: nonEmpty(drop),
    Ulimits: nonEmpty(ulimits),
    OomScoreAdj:
      readInteger(report, at("oom_score_adj"), { min: -OOM_SCORE_MAX, max: OOM_SCORE_MAX }) ||
      undefined,
  };
  const defined = Object.entries(spec).filter(([, value]) => value !== undefined);
  // The cast is safe because only undefined fields were removed.
  return Object.fromEntries(defined) as ContainerSpec;
}

function readInvocation({ report, isProject }: Context, service: Mapping) {
  const entrypoint = readCommand(report, child(service, "entrypoint"), isProject);
  const commandNode = child(service, "command");
  const command = readCommand(report, commandNode, isProject);
  // Warn about an empty command, because the engine ignores the image's default command only if an entrypoint is set.
  if (commandNode && command?.length === 0 && !entrypoint?.length) {
    warn(
      report,
      commandNode,
      "an empty command has no effect, and the image's default command is used: to run without it, set `entrypoint` to the program",
    );
  }
  // In a service spec an empty list means "not set", and [""] means "no entrypoint".
  return { Command: entrypoint?.length === 0 ? [""] : entrypoint, Args: nonEmpty(command) };
}

function readHealthcheck(
  report: Report,
  node: Node | undefined,
): ContainerSpec["Healthcheck"] | undefined {
  const check = readMap(report, node);
  if (!check) return undefined;
  checkKeys(report, "service.healthcheck", check);
  const test = child(check, "test");
  const testCommand =
    test?.kind === "list" ? readTexts(report, test) : shellTest(readText(report, test));
  if (isSet(report, check, "disable")) {
    if (testCommand?.length)
      reportInvalidValue(report, check, "test and disable cannot be combined: remove one of them");
    return { Test: ["NONE"] };
  }
  const isKnown =
    !testCommand?.length || ["NONE", "CMD", "CMD-SHELL"].includes(testCommand[0] ?? "");
  if (test && !isKnown) reportInvalidValue(report, test, "must start with NONE, CMD or CMD-SHELL");
  const duration = (key: string) => readDurationNs(report, child(check, key));
  const [interval, timeout] = [duration("interval"), duration("timeout")];
  const [period, startInterval] = [duration("start_period"), duration("start_interval")];
  const retries = readInteger(report, child(check, "retries"), { min: 0 });
  return {
    ...(testCommand?.length ? { Test: testCommand } : {}),
    ...(interval ? { Interval: interval } : {}),
    ...(timeout ? { Timeout: timeout } : {}),
    ...(retries ? { Retries: retries } : {}),
    ...(period ? { StartPeriod: period } : {}),
    ...(startInterval ? { StartInterval: startInterval } : {}),
  };
}

function shellTest(text: string | undefined): string[] | undefined {
  return text === undefined ? undefined : ["CMD-SHELL", text];
}

function readLogging(report: Report, service: Mapping) {
  const logging = readMap(report, child(service, "logging"));
  if (!logging) return undefined;
  checkKeys(report, "service.logging", logging);
  const Options = readTextMap(report, child(logging, "options"));
  const Name = readText(report, child(logging, "driver")) ?? "";
  return { Name, ...(Options ? { Options } : {}) };
}

function readDns(report: Report, service: Mapping): ContainerSpec["DNSConfig"] | undefined {
  const [servers, search, options] = ["dns", "dns_search", "dns_opt"].map((key) =>
    readTexts(report, child(service, key)),
  );
  if (!servers && !search && !options) return undefined;
  for (const item of readList(report, child(service, "dns"))?.items ?? []) {
    const server = readText(report, item);
    if (server !== undefined && isIP(server) === 0)
      reportInvalidValue(report, item, invalidDnsServerMessage(server));
  }
  return {
    ...(servers?.length ? { Nameservers: servers } : {}),
    ...(search?.length ? { Search: search } : {}),
    ...(options?.length ? { Options: options } : {}),
  };
}

/** Converts `host:address` entries to SwarmKit's `address host` format. */
export function readHosts(report: Report, node: Node | undefined): string[] {
  return (readList(report, node)?.items ?? []).flatMap((item) => {
    const [, host, address] = /^([^:=]+)[:=](.+)$/.exec(readText(report, item) ?? "") ?? [];
    if (host !== undefined && address !== undefined) {
      return [`${address.replace(/^\[(.*)\]$/, "$1")} ${host}`];
    }
    reportInvalidValue(report, item, "must be host:address");
    return [];
  });
}

/** Reads and normalizes `cap_add` and `cap_drop`. Source: docker/cli opts.EffectiveCapAddCapDrop. */
function readCapabilities(report: Report, service: Mapping): { add: string[]; drop: string[] } {
  const read = (key: string) => {
    const names = (readTexts(report, child(service, key)) ?? []).map(capabilityName);
    return names.includes(ALL_CAPABILITIES) ? [ALL_CAPABILITIES] : [...new Set(names)].sort();
  };
  const add = read("cap_add");
  // If a capability is in both cap_add and cap_drop, cap_add wins.
  return { add, drop: read("cap_drop").filter((name) => !add.includes(name)) };
}

function capabilityName(rawName: string): string {
  const name = rawName.trim().toUpperCase();
  return name === ALL_CAPABILITIES || name.startsWith("CAP_") ? name : `CAP_${name}`;
}

function readUlimits(
  report: Report,
  node: Node | undefined,
): NonNullable<ContainerSpec["Ulimits"]> {
  const limits: NonNullable<ContainerSpec["Ulimits"]> = [];
  for (const [Name, value] of readMap(report, node)?.entries ?? []) {
    const isSingleValue = value.kind === "scalar" && !isNull(value);
    const read = (key: string) =>
      readInt64(report, isSingleValue ? value : child(value, key), LIMIT_MIN);
    const [Soft, Hard] = [read("soft"), read("hard")];
    if (Soft !== undefined && Hard !== undefined) limits.push({ Name, Hard, Soft });
    else if (!isSingleValue)
      reportInvalidValue(report, value, "must be a number, or a map with soft and hard");
  }
  return limits.sort((a, b) => compareText(a.Name, b.Name));
}

/** Replaces the keys of secrets in labels with their full names, which change with the secrets' data. */
function withSecretNames(context: Context, labels: Labels = {}): Labels {
  const names = Object.keys(labels)
    .filter(isSecretLabel)
    .flatMap((label) => {
      const key = labels[label];
      return key === undefined ? [] : [[label, context.dataName("secrets", key) ?? key] as const];
    });
  return { ...labels, ...Object.fromEntries(names) };
}
