/** Converts `deploy` (mode, updates, resources, restart policy, placement) and the equivalent service-level keys. */
import type { DeviceRequest } from "../../../../core/objects/container-options.ts";
import type { RestartPolicy, TaskSpec } from "../../../../core/objects/task.ts";
import type { ServiceMode, UpdateConfig } from "../../../../core/objects/service.ts";
import { checkKeys } from "./keys.ts";
import type { Mapping, Node } from "./node.ts";
import {
  child,
  readDurationNs,
  readList,
  readMap,
  readNanoCpus,
  readRatio,
  readSizeBytes,
  readText,
  readTextMap,
  readTexts,
  readInteger,
  readEnum,
} from "./read.ts";
import { type Report, reportInvalidValue } from "./report.ts";

const MODES = ["replicated", "global", "replicated-job", "global-job"] as const;
const CONDITIONS = ["none", "on-failure", "any"] as const;

/**
 * Returns a nested section of the Compose file, and reports its unsupported keys. For example, the path
 * `service.deploy.resources` selects the `resources` key of `parent`. Returns `undefined` if the key is absent.
 */
function section(report: Report, parent: Node | undefined, path: string): Mapping | undefined {
  const map = readMap(report, child(parent, path.slice(path.lastIndexOf(".") + 1)));
  if (map) checkKeys(report, path, map);
  return map;
}

export function readDeploy(report: Report, service: Mapping): Mapping | undefined {
  return section(report, service, "service.deploy");
}

export function readMode(
  report: Report,
  service: Mapping,
  deploy: Mapping | undefined,
): ServiceMode {
  const node = child(deploy, "mode");
  const mode = readEnum(report, node, MODES) ?? "replicated";
  const replicas = child(deploy, "replicas") ?? child(service, "scale");
  const count = readInteger(report, replicas, { min: 0 });
  if (replicas && count !== undefined && mode.startsWith("global")) {
    reportInvalidValue(
      report,
      replicas,
      `a ${mode} service runs one task per node and cannot set a replica count`,
    );
  }
  const jobCounts = count === undefined ? {} : { MaxConcurrent: count, TotalCompletions: count };
  if (mode === "global") return { Global: {} };
  if (mode === "global-job") return { GlobalJob: {} };
  if (mode === "replicated-job") return { ReplicatedJob: jobCounts };
  return { Replicated: count === undefined ? {} : { Replicas: count } };
}

export function readUpdateConfig(
  report: Report,
  deploy: Mapping | undefined,
  key: "update_config" | "rollback_config",
): UpdateConfig | undefined {
  const config = section(report, deploy, `service.deploy.${key}`);
  if (!config) return undefined;
  const actions =
    key === "update_config"
      ? (["pause", "continue", "rollback"] as const)
      : (["pause", "continue"] as const);
  const delay = readDurationNs(report, child(config, "delay"));
  const action = readEnum(report, child(config, "failure_action"), actions);
  const monitor = readDurationNs(report, child(config, "monitor"));
  const ratio = readRatio(report, child(config, "max_failure_ratio"));
  const order = readEnum(report, child(config, "order"), ["stop-first", "start-first"]);
  return {
    Parallelism: readInteger(report, child(config, "parallelism"), { min: 0 }) ?? 1,
    ...(delay ? { Delay: delay } : {}),
    ...(action ? { FailureAction: action } : {}),
    ...(monitor ? { Monitor: monitor } : {}),
    MaxFailureRatio: ratio ?? 0,
    ...(order ? { Order: order } : {}),
  };
}

type Resources = NonNullable<TaskSpec["Resources"]>;

/** Reads `deploy.resources`, falling back to the service's `cpus`, `mem_limit` and `pids_limit`. */
export function readResources(
  report: Report,
  service: Mapping,
  deploy: Mapping | undefined,
): { resources: Resources; devices: DeviceRequest[] } {
  const resources = section(report, deploy, "service.deploy.resources");
  const limits = section(report, resources, "service.deploy.resources.limits");
  const reservations = section(report, resources, "service.deploy.resources.reservations");
  const pidsNode = child(limits, "pids") ?? child(service, "pids_limit");
  const pids = readInteger(report, pidsNode, { min: -1 });
  const limit = {
    ...readCpuAndMemory(
      report,
      child(limits, "cpus") ?? child(service, "cpus"),
      child(limits, "memory") ?? child(service, "mem_limit"),
    ),
    // -1 means unlimited, which is the same as omitting the field.
    ...(pids && pids > 0 ? { Pids: pids } : {}),
  };
  const generic = genericResources(report, child(reservations, "generic_resources"));
  const reservation = {
    ...readCpuAndMemory(report, child(reservations, "cpus"), child(reservations, "memory")),
    ...(generic.length > 0 ? { GenericResources: generic } : {}),
  };
  return {
    resources: {
      ...(limits || Object.keys(limit).length > 0 ? { Limits: limit } : {}),
      ...(reservations ? { Reservations: reservation } : {}),
    },
    devices: readDeviceRequests(
      report,
      child(reservations, "devices"),
      "service.deploy.resources.reservations.devices[]",
    ),
  };
}

function readCpuAndMemory(report: Report, cpus: Node | undefined, memory: Node | undefined) {
  const nano = readNanoCpus(report, cpus);
  const bytes = readSizeBytes(report, memory);
  return { ...(nano ? { NanoCPUs: nano } : {}), ...(bytes ? { MemoryBytes: bytes } : {}) };
}

function genericResources(report: Report, node: Node | undefined) {
  return (readList(report, node)?.items ?? []).flatMap((item) => {
    const resource = readMap(report, item);
    if (!resource) return [];
    checkKeys(report, "service.deploy.resources.reservations.generic_resources[]", resource);
    const spec = readMap(report, child(resource, "discrete_resource_spec"));
    const Kind = readText(report, child(spec, "kind"));
    const Value = readInteger(report, child(spec, "value"), { min: 0 });
    if (Kind !== undefined && Value !== undefined)
      return [{ DiscreteResourceSpec: { Kind, ...(Value ? { Value } : {}) } }];
    reportInvalidValue(report, resource, "must be discrete_resource_spec: {kind: …, value: …}");
    return [];
  });
}

/** Reads `gpus` or `deploy.resources.reservations.devices`. Source: Compose specification, devices. */
export function readDeviceRequests(
  report: Report,
  node: Node | undefined,
  path: "service.gpus[]" | "service.deploy.resources.reservations.devices[]",
): DeviceRequest[] {
  return (readList(report, node)?.items ?? []).flatMap((item) => {
    const device = readMap(report, item);
    if (!device) return [];
    checkKeys(report, path, device);
    const driver = readText(report, child(device, "driver"));
    const ids = readTexts(report, child(device, "device_ids"));
    const capabilities = readTexts(report, child(device, "capabilities"));
    const options = readTextMap(report, child(device, "options"));
    const countNode = child(device, "count");
    const isAll = countNode?.kind === "scalar" && countNode.text === "all";
    const count = isAll ? -1 : readInteger(report, countNode, { min: -1 });
    if (count !== undefined && ids) {
      reportInvalidValue(
        report,
        device,
        "count and device_ids cannot be combined: remove one of them",
      );
    }
    const isGpu = path === "service.gpus[]";
    const allCapabilities = [
      ...(isGpu && !capabilities?.includes("gpu") ? ["gpu"] : []),
      ...(capabilities ?? []),
    ];
    if (allCapabilities.length === 0)
      reportInvalidValue(report, device, "`capabilities` is required, for example [gpu]");
    return [
      {
        ...(driver ? { Driver: driver } : {}),
        ...(ids ? { DeviceIDs: ids } : { Count: count ?? -1 }),
        Capabilities: [allCapabilities],
        ...(options ? { Options: options } : {}),
      },
    ];
  });
}

/** Reads `deploy.restart_policy`, falling back to the service's `restart`. */
export function readRestartPolicy(
  report: Report,
  service: Mapping,
  deploy: Mapping | undefined,
): RestartPolicy | undefined {
  const policy = section(report, deploy, "service.deploy.restart_policy");
  if (!policy) return readRestart(report, child(service, "restart"));
  const condition = readEnum(report, child(policy, "condition"), CONDITIONS);
  const delay = readDurationNs(report, child(policy, "delay"));
  const attempts = readInteger(report, child(policy, "max_attempts"), { min: 0 });
  const window = readDurationNs(report, child(policy, "window"));
  return {
    ...(condition ? { Condition: condition } : {}),
    ...(delay === undefined ? {} : { Delay: delay }),
    ...(attempts === undefined ? {} : { MaxAttempts: attempts }),
    ...(window === undefined ? {} : { Window: window }),
  };
}

function readRestart(report: Report, node: Node | undefined): RestartPolicy | undefined {
  // In YAML 1.2 `no` is a string, so the value is a boolean only if the user wrote `false`.
  if (node?.kind === "scalar" && node.value === false) return { Condition: "none" };
  const text = readText(report, node);
  if (!node || !text) return undefined;
  const [policy = "", attempts, ...extra] = text.split(":");
  if (policy === "on-failure" && extra.length === 0 && /^\d+$/.test(attempts ?? "0")) {
    return { Condition: "on-failure", MaxAttempts: Number(attempts ?? 0) };
  }
  if (attempts === undefined && policy === "no") return { Condition: "none" };
  if (attempts === undefined && ["always", "unless-stopped"].includes(policy)) {
    return { Condition: "any" };
  }
  reportInvalidValue(report, node, 'must be "no", always, unless-stopped or on-failure[:attempts]');
  return undefined;
}

export function readPlacement(
  report: Report,
  service: Mapping,
  deploy: Mapping | undefined,
): NonNullable<TaskSpec["Placement"]> {
  const placement = section(report, deploy, "service.deploy.placement");
  const constraints = readTexts(report, child(placement, "constraints"));
  const preferences = (readList(report, child(placement, "preferences"))?.items ?? []).flatMap(
    (item) => {
      const SpreadDescriptor = readText(report, child(readMap(report, item), "spread"));
      if (SpreadDescriptor !== undefined) return [{ Spread: { SpreadDescriptor } }];
      reportInvalidValue(report, item, "must be spread: node.labels.…");
      return [];
    },
  );
  const perNode = readInteger(report, child(placement, "max_replicas_per_node"), { min: 0 });
  const platform = readText(report, child(service, "platform"));
  const [OS = "", Architecture = ""] = platform?.split("/") ?? [];
  return {
    ...(constraints?.length ? { Constraints: constraints } : {}),
    ...(preferences.length > 0 ? { Preferences: preferences } : {}),
    ...(perNode ? { MaxReplicas: perNode } : {}),
    ...(platform ? { Platforms: [{ ...(Architecture ? { Architecture } : {}), OS }] } : {}),
  };
}
