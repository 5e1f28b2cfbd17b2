/**
 * Compares the output of `docker compose config --format json` with shoal's model of the same project. Every key of
 * every service must have the same value, or be named in a warning. A key without a rule here counts as a difference.
 */
import { readFileSync, statSync } from "node:fs";
import { posix, resolve } from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { Project } from "../../agent/client/project/load.ts";
import type { ComposeResult } from "../../agent/specs/stacks/compose/model.ts";
import { serviceName } from "../../agent/specs/stacks/compose/names.ts";
import { parseDurationNs, parseSizeBytes } from "../../agent/specs/stacks/compose/units.ts";
import { isJob, type ServiceSpec } from "../../core/objects/service.ts";
import { expandVariable, sampleTemplateContext } from "../../core/objects/template.ts";

type Json = Record<string, unknown>;
export type Config = { name: string } & Partial<
  Record<"services" | "networks" | "volumes" | "secrets" | "configs", Record<string, Json>>
>;
type Subject = {
  config: Config;
  project: Project;
  result: ComposeResult;
  key: string;
  spec: ServiceSpec;
};
/** Returns the value that Compose's output implies, and shoal's value. */
type Rule = (value: unknown, subject: Subject) => [expected: unknown, actual: unknown];

// The casts in these helpers only give types to parsed JSON.
const map = (value: unknown) => (value ?? {}) as Json;
const list = (value: unknown) => (Array.isArray(value) ? (value as unknown[]) : []);
const text = (value: unknown) =>
  typeof value === "string" ? value : (JSON.stringify(value) ?? "");
const at = (value: unknown, path: string) =>
  path.split(".").reduce((inner, name) => map(inner)[name], value);
const sorted = (values: unknown[]) => [...new Set(values.map(text))].sort();
const ns = (value: unknown) => parseDurationNs(text(value));
const bytes = (value: unknown) => (text(value) === "-1" ? -1 : parseSizeBytes(text(value)));
const nanoCpus = (value: unknown) => Math.round(Number(value) * 1e3) * 1e6;
const condition = (value: unknown) =>
  ({ no: "none", always: "any", "unless-stopped": "any" })[text(value)] ?? value;
const ownLabels = (labels: unknown) =>
  Object.fromEntries(
    Object.entries(map(labels)).filter(([name]) => !/^(?:com\.docker\.stack|shoal)\./.test(name)),
  );

const field =
  (path: string, convert = (value: unknown) => value): Rule =>
  (value, { spec }) => [value === undefined ? value : convert(value), at(spec, path)];
const task = (path: string, convert?: (value: unknown) => unknown) =>
  field(`TaskTemplate.${path}`, convert);
const container = (path: string, convert?: (value: unknown) => unknown) =>
  task(`ContainerSpec.${path}`, convert);
const option = (path: string, convert?: (value: unknown) => unknown) =>
  container(`Shoal.${path}`, convert);
const containerOf = ({ spec }: Subject) => spec.TaskTemplate.ContainerSpec;
const serviceOf = ({ config, key }: Subject) => map(config.services?.[key]);
const withoutEffect: Rule = () => [0, 0];
const capabilities = (value: unknown) => {
  const names = list(value).map((name) =>
    text(name)
      .toUpperCase()
      .replace(/^(?!CAP_|ALL$)/, "CAP_"),
  );
  return names.includes("ALL") ? ["ALL"] : sorted(names);
};

const environment: Rule = (value, subject) => {
  const lines = Object.entries(map(value)).map(([name, set]) =>
    set === null ? name : `${name}=${text(set)}`,
  );
  const actual = (containerOf(subject).Env ?? []).map((line) =>
    expandVariable(line, sampleTemplateContext()),
  );
  return [
    lines.filter((line) => !actual.includes(line)),
    actual.filter((line) => !lines.includes(line)),
  ];
};

const ports: Rule = (value, { spec, result }) => {
  const isAnnounced = result.warnings.some((line) => line.includes("not published"));
  const expected = list(value)
    .map(map)
    .flatMap(({ host_ip: ip = "0.0.0.0", published, target, protocol, mode }) => {
      if (ip !== "0.0.0.0" && ip !== "::" && isAnnounced) return [];
      const [first = 0, last = first] = text(published).split("-").map(Number);
      return Array.from({ length: last - first + 1 }, (_, i) => [
        first + i,
        target,
        protocol,
        mode,
      ]);
    });
  const actual = (spec.EndpointSpec?.Ports ?? []).map((port) => [
    port.PublishedPort ?? 0,
    port.TargetPort,
    port.Protocol ?? "tcp",
    port.PublishMode ?? "ingress",
  ]);
  return [sorted(expected), sorted(actual)];
};

/** Returns the contents of the configs and secrets that a service mounts, by target. */
function mountedFiles(subject: Subject): Map<string, string> {
  const { Configs = [], Secrets = [] } = containerOf(subject);
  const { configs, secrets } = subject.result.model;
  return new Map(
    [...Configs, ...Secrets].map((reference) => {
      const name = text(reference["ConfigName"] ?? reference["SecretName"]);
      const object = [...configs, ...secrets].find(({ Name }) => Name === name);
      const contents = object?.Data === btoa('{{""}}') ? "" : (object?.Data ?? `external ${name}`);
      return [
        posix.resolve(
          "ConfigName" in reference ? "/" : "/run/secrets",
          text(at(reference, "File.Name")),
        ),
        contents,
      ];
    }),
  );
}

const dataFiles =
  (section: "secrets" | "configs"): Rule =>
  (value, subject) => {
    const files = mountedFiles(subject);
    const pairs = list(value)
      .map(map)
      .map(({ source, target }) => {
        const {
          file,
          content,
          environment: variable,
          name,
        } = map(subject.config[section]?.[text(source)]);
        const inline = content ?? subject.project.request.Env?.[text(variable)];
        const local =
          file === undefined
            ? inline === undefined
              ? undefined
              : Buffer.from(text(inline))
            : readFileSync(text(file));
        const path = posix.resolve(
          section === "configs" ? "/" : "/run/secrets",
          text(target ?? source),
        );
        return [local?.toString("base64") ?? `external ${text(name)}`, files.get(path)];
      });
    return [pairs.map(([expected]) => expected), pairs.map(([, actual]) => actual)];
  };

const volumes: Rule = (value, subject) => {
  const { config, project, result } = subject;
  const { Mounts = [], Shoal } = containerOf(subject);
  const clean = (path: unknown) => posix.resolve("/", text(path));
  const binds = (Shoal?.Binds ?? []).map((bind): Json => {
    const [Source, Target, options = ""] = bind.split(":");
    return { Type: "bind", Source, Target, ReadOnly: options.split(",").includes("ro") };
  });
  const mounts = new Map([...Mounts, ...binds].map((mount) => [clean(mount["Target"]), mount]));
  const files = mountedFiles(subject);
  const declared = list(value).map(map);
  const projectTargets: string[] = [];
  const pairs = declared.map(({ type, source, target, read_only: isReadOnly = false }) => {
    const mount = map(mounts.get(clean(target)));
    const use =
      type === "bind"
        ? result.paths.find(({ Path }) => resolve(project.directory, Path) === clean(source))
        : undefined;
    if (use && mount["Type"] !== "bind") {
      projectTargets.push(clean(target));
      const stats = statSync(text(source), { throwIfNoEntry: false });
      if (stats?.isFile()) return [readFileSync(text(source), "base64"), files.get(clean(target))];
      const names = stats ? [...new Bun.Glob("**").scanSync({ cwd: text(source), dot: true })] : [];
      const missing = names.filter((name) => {
        const path = posix.join(clean(target), name);
        const isHidden = declared.some(
          (other) =>
            clean(other["target"]).length > clean(target).length &&
            `${path}/`.startsWith(`${clean(other["target"])}/`),
        );
        const isPlaceholder = /(?:^|\/)\.(?:gitkeep|gitignore|keep|DS_Store)$/.test(name);
        return (
          !isHidden &&
          !isPlaceholder &&
          files.get(path) !== readFileSync(resolve(text(source), name), "base64")
        );
      });
      // A writable directory must keep what the service writes.
      return [
        [use.Volume !== undefined || !isReadOnly ? "volume" : "tmpfs", use.Volume, []],
        [mount["Type"], mount["Source"], missing],
      ];
    }
    const volume = type === "volume" ? config.volumes?.[text(source)] : undefined;
    const driver = map(at(mount, "VolumeOptions.DriverConfig"));
    const actualSource = type === "bind" ? clean(mount["Source"]) : mount["Source"];
    return [
      [
        type,
        volume?.["name"] ?? (type === "bind" ? clean(source) : source),
        isReadOnly,
        volume?.["driver"],
        volume?.["driver_opts"],
      ],
      [mount["Type"], actualSource, mount["ReadOnly"] ?? false, driver["Name"], driver["Options"]],
    ];
  });
  const extra = [...mounts.keys()].filter(
    (target) =>
      !declared.some((mount) => clean(mount["target"]) === target) &&
      !projectTargets.some((parent) => target.startsWith(`${parent}/`)),
  );
  const different = pairs.filter(([expected, actual]) => !isDeepStrictEqual(expected, actual));
  const unexpected = serviceOf(subject)["volumes_from"] === undefined ? extra : [];
  return [
    different.map(([expected]) => expected),
    [...different.map(([, actual]) => actual), ...unexpected],
  ];
};

const networks: Rule = (value, subject) => {
  const { config, spec, key } = subject;
  const linked = Object.values(config.services ?? {}).flatMap((other) =>
    list(other["links"]).map((link) => text(link).split(":")),
  );
  const names = [
    key,
    serviceOf(subject)["container_name"] ?? key,
    ...linked.flatMap(([target, alias]) => (target === key && alias ? [alias] : [])),
  ];
  const expected = Object.entries(map(value)).map(([network, options]) => [
    config.networks?.[network]?.["name"],
    sorted([...list(map(options)["aliases"]), ...names]),
    map(options)["ipv4_address"],
  ]);
  const actual = (spec.TaskTemplate.Networks ?? []).map(({ Target, Aliases = [] }) => [
    Target,
    sorted(Aliases),
    containerOf(subject).Shoal?.Addresses?.[Target],
  ]);
  return [sorted(expected), sorted(actual)];
};

const dependsOn: Rule = (value, subject) => {
  const { config, spec } = subject;
  // Compose also lists the services whose volumes are shared, which need not run first on a cluster.
  const shared = list(serviceOf(subject)["volumes_from"]).map((entry) =>
    serviceName({ stack: config.name, isProject: true }, text(entry).split(":")[0] ?? ""),
  );
  const expected = Object.entries(map(value))
    .filter(([name]) => config.services?.[name])
    .map(
      ([name, options]) =>
        `${serviceName({ stack: config.name, isProject: true }, name)}:${text(map(options)["condition"]).split("_")[1]}`,
    );
  const own = (entries: string[]) =>
    sorted(entries.filter((entry) => !shared.includes(entry.split(":")[0] ?? "")));
  return [own(expected), own(spec.Labels?.["shoal.depends-on"]?.split(",") ?? [])];
};

const build =
  (name: string, convert = (value: unknown) => value): Rule =>
  (value, { project, key }) => [
    convert(value),
    map(project.builds.find(({ service }) => service === key))[name],
  ];
/** Applies a rule of a service-level key only if `deploy` does not override it. */
const unless =
  (path: string, rule: Rule): Rule =>
  (value, subject) =>
    at(serviceOf(subject), path) === undefined ? rule(value, subject) : [0, 0];
const updateRules = (key: string, name: string): Record<string, Rule> => ({
  [`deploy.${key}.parallelism`]: field(`${name}.Parallelism`),
  [`deploy.${key}.delay`]: field(`${name}.Delay`, ns),
  [`deploy.${key}.monitor`]: field(`${name}.Monitor`, ns),
  [`deploy.${key}.order`]: field(`${name}.Order`),
  [`deploy.${key}.failure_action`]: field(`${name}.FailureAction`),
  [`deploy.${key}.max_failure_ratio`]: field(`${name}.MaxFailureRatio`),
});
const replicas: Rule = (value, { spec }) => [
  value,
  spec.Mode.Replicated?.Replicas ?? spec.Mode.ReplicatedJob?.TotalCompletions,
];
const deviceRequests: Rule = (value, subject) => [
  list(value)
    .map(map)
    .map((device) => [device["driver"], device["device_ids"] ?? device["count"] ?? -1]),
  (containerOf(subject).Shoal?.DeviceRequests ?? []).map((device) => [
    device.Driver,
    device.DeviceIDs ?? device.Count,
  ]),
];

/** These rules also run if Compose's output lacks the key, to detect values that shoal adds. */
const ALWAYS: Record<string, Rule> = {
  image: (value, subject) => [
    value ?? `${subject.config.name}-${subject.key}`.toLowerCase(),
    containerOf(subject).Image,
  ],
  command: container("Args"),
  entrypoint: container("Command", (value) =>
    value !== null && list(value).length === 0 ? [""] : value,
  ),
  environment,
  labels: (value, subject) => [ownLabels(value), ownLabels(containerOf(subject).Labels)],
  ports,
  volumes,
  networks,
  depends_on: dependsOn,
  user: container("User"),
  hostname: container("Hostname"),
  working_dir: container("Dir"),
  privileged: option("Privileged"),
  cap_add: container("CapabilityAdd", capabilities),
};
const RULES: Record<string, Rule> = {
  ...ALWAYS,
  // The rules for networks, depends_on, volumes and labels cover these keys, and the list of services covers profiles.
  ...Object.fromEntries(
    ["container_name", "links", "volumes_from", "label_file", "profiles"].map((key) => [
      key,
      withoutEffect,
    ]),
  ),
  "build.context": build("context"),
  "build.dockerfile": (value, subject) => [
    value,
    build("dockerfile")(value, subject)[1] ?? "Dockerfile",
  ],
  "build.dockerfile_inline": build("dockerfileInline"),
  "build.target": build("target"),
  "build.args": build("args", (value) =>
    Object.fromEntries(Object.entries(map(value)).filter(([, set]) => set !== null)),
  ),
  "build.labels": build("labels"),
  "build.cache_from": build("cacheFrom"),
  "build.cache_to": build("cacheTo"),
  "build.platforms": build("platforms"),
  "build.network": build("network"),
  "build.no_cache": build("noCache"),
  "build.pull": build("pull"),
  "build.additional_contexts": build("additionalContexts"),
  "build.secrets": (value, subject) => [
    list(value).map((item) => map(item)["target"] ?? map(item)["source"]),
    list(build("secrets")(value, subject)[1]).map((item) => map(item)["id"]),
  ],
  "build.ssh": build("ssh"),
  annotations: option("Annotations"),
  cap_drop: container("CapabilityDrop", capabilities),
  cgroup: option("CgroupnsMode"),
  configs: dataFiles("configs"),
  secrets: dataFiles("secrets"),
  cpus: unless("deploy.resources.limits.cpus", task("Resources.Limits.NanoCPUs", nanoCpus)),
  cpu_shares: option("CpuShares"),
  cpuset: option("CpusetCpus"),
  devices: option("Devices", (value) =>
    list(value)
      .map(map)
      .map(({ source, target, permissions }) => ({
        PathOnHost: source,
        PathInContainer: target,
        CgroupPermissions: permissions,
      })),
  ),
  device_cgroup_rules: option("DeviceCgroupRules"),
  dns: container("DNSConfig.Nameservers"),
  dns_opt: container("DNSConfig.Options"),
  dns_search: container("DNSConfig.Search"),
  domainname: option("Domainname"),
  expose: option("ExposedPorts", (value) =>
    Object.fromEntries(list(value).map((port) => [text(port).replace(/^[\d-]+$/, "$&/tcp"), {}])),
  ),
  extra_hosts: (value, subject) => [
    sorted(list(value).map((host) => text(host).split("=").reverse().join(" "))),
    sorted(containerOf(subject).Hosts ?? []),
  ],
  gpus: deviceRequests,
  group_add: container("Groups"),
  healthcheck: container("Healthcheck", (value) => {
    const {
      disable,
      test,
      interval,
      timeout,
      retries,
      start_period: period,
      start_interval: startInterval,
    } = map(value);
    const check = {
      Test: test,
      Interval: ns(interval),
      Timeout: ns(timeout),
      Retries: retries,
      StartPeriod: ns(period),
      StartInterval: ns(startInterval),
    };
    return disable
      ? { Test: ["NONE"] }
      : Object.fromEntries(Object.entries(check).filter(([, set]) => set));
  }),
  init: container("Init"),
  ipc: option("IpcMode"),
  "logging.driver": task("LogDriver.Name"),
  "logging.options": task("LogDriver.Options"),
  mac_address: option("MacAddress"),
  mem_limit: unless("deploy.resources.limits.memory", task("Resources.Limits.MemoryBytes", bytes)),
  mem_reservation: option("MemoryReservation", bytes),
  mem_swappiness: option("MemorySwappiness", Number),
  memswap_limit: option("MemorySwap", bytes),
  network_mode: option("NetworkMode"),
  oom_kill_disable: option("OomKillDisable"),
  oom_score_adj: container("OomScoreAdj"),
  pid: option("PidMode"),
  pids_limit: task("Resources.Limits.Pids"),
  platform: (value, { spec }) => [
    text(value).split("/").slice(0, 2),
    spec.TaskTemplate.Placement?.Platforms?.flatMap(({ OS, Architecture }) =>
      [OS, Architecture].filter(Boolean),
    ),
  ],
  pull_policy: (value, subject) =>
    subject.spec.Name in subject.result.builtBy
      ? [0, 0]
      : [
          text(value)
            .replace("if_not_present", "missing")
            .replace(/^(?:daily|weekly|refresh|every_.*)$/, ""),
          containerOf(subject).Shoal?.PullPolicy,
        ],
  read_only: container("ReadOnly"),
  restart: unless("deploy.restart_policy", (value, { spec }) => {
    const [policy = "", attempts = 0] = text(value).split(":");
    const { Condition, MaxAttempts = 0 } = spec.TaskTemplate.RestartPolicy ?? {};
    return [
      [condition(policy), Number(attempts)],
      [Condition, MaxAttempts],
    ];
  }),
  runtime: option("Runtime"),
  scale: replicas,
  security_opt: option("SecurityOpt"),
  shm_size: option("ShmSize", bytes),
  stdin_open: container("OpenStdin"),
  stop_grace_period: container("StopGracePeriod", ns),
  stop_signal: container("StopSignal"),
  sysctls: container("Sysctls"),
  tmpfs: option("Tmpfs", (value) =>
    Object.fromEntries(
      list(value).map((line) => /^([^:]*):?(.*)$/.exec(text(line))?.slice(1) ?? []),
    ),
  ),
  tty: container("TTY"),
  ulimits: container("Ulimits", (value) =>
    Object.entries(map(value)).map(([Name, limit]) => ({
      Name,
      Soft: typeof limit === "number" ? limit : (map(limit)["soft"] ?? 0),
      Hard: typeof limit === "number" ? limit : (map(limit)["hard"] ?? 0),
    })),
  ),
  userns_mode: option("UsernsMode"),
  uts: option("UTSMode"),
  "deploy.mode": (value, { spec }) => [
    [text(value).startsWith("global"), text(value).endsWith("-job") || isJob(spec)],
    [Boolean(spec.Mode.Global ?? spec.Mode.GlobalJob), isJob(spec)],
  ],
  "deploy.replicas": replicas,
  "deploy.labels": (value, { spec }) => [ownLabels(value), ownLabels(spec.Labels)],
  "deploy.endpoint_mode": field("EndpointSpec.Mode"),
  "deploy.placement.constraints": task("Placement.Constraints"),
  "deploy.placement.max_replicas_per_node": task("Placement.MaxReplicas"),
  "deploy.resources.limits.cpus": task("Resources.Limits.NanoCPUs", nanoCpus),
  "deploy.resources.limits.memory": task("Resources.Limits.MemoryBytes", bytes),
  "deploy.resources.limits.pids": task("Resources.Limits.Pids"),
  "deploy.resources.reservations.cpus": task("Resources.Reservations.NanoCPUs", nanoCpus),
  "deploy.resources.reservations.memory": task("Resources.Reservations.MemoryBytes", bytes),
  "deploy.resources.reservations.devices": deviceRequests,
  "deploy.restart_policy.condition": task("RestartPolicy.Condition", condition),
  "deploy.restart_policy.delay": task("RestartPolicy.Delay", ns),
  "deploy.restart_policy.window": task("RestartPolicy.Window", ns),
  "deploy.restart_policy.max_attempts": task("RestartPolicy.MaxAttempts"),
  ...updateRules("update_config", "UpdateConfig"),
  ...updateRules("rollback_config", "RollbackConfig"),
};

/** Treats the values that Go omits from JSON as equal. */
function isEqual(a: unknown, b: unknown): boolean {
  const isEmpty = (value: unknown) =>
    !value || (typeof value === "object" && Object.keys(value).length === 0);
  return (isEmpty(a) && isEmpty(b)) || isDeepStrictEqual(a, b);
}

function compareKey(path: string, value: unknown, subject: Subject): string[] {
  const rule = Object.hasOwn(RULES, path) ? RULES[path] : undefined;
  const where = `${subject.key}.${path}`;
  if (rule) {
    const [expected, actual] = rule(value, subject);
    return isEqual(expected, actual)
      ? []
      : [`${where}: expected ${text(expected).slice(0, 600)}, found ${text(actual).slice(0, 600)}`];
  }
  if (
    /(?:^|\.)x-/.test(path) ||
    subject.result.warnings.some((line) => line.includes(`.${path}: ignored`))
  )
    return [];
  if (typeof value !== "object" || Array.isArray(value))
    return [`${where}: neither compared nor announced`];
  return Object.entries(map(value)).flatMap(([key, inner]) =>
    compareKey(`${path}.${key}`, inner, subject),
  );
}

function compareNetworks(config: Config, { model, warnings }: ComposeResult): string[] {
  return Object.entries(config.networks ?? {}).flatMap(([key, network]) => {
    const found = model.networks.find(({ Name }) => Name === network["name"]);
    const {
      external,
      driver = "overlay",
      internal = false,
      attachable = false,
      enable_ipv6: hasIpv6 = false,
    } = network;
    if (external)
      return model.externals.networks.includes(text(network["name"]))
        ? []
        : [`network ${key} is not external`];
    const isReplaced = warnings.some((line) => line.includes(`networks.${key}.driver: a bridge`));
    const subnets = list(at(network, "ipam.config")).map((pool) => map(pool)["subnet"]);
    const expected = [isReplaced ? "overlay" : driver, internal, attachable, hasIpv6, subnets];
    const actual = found && [
      found.Driver,
      found.Internal,
      found.Attachable,
      found.EnableIPv6,
      found.IPAM.Config.map(({ Subnet }) => Subnet),
    ];
    return isEqual(expected, actual)
      ? []
      : [`network ${key}: expected ${text(expected)}, found ${text(actual)}`];
  });
}

export function differences(config: Config, project: Project, result: ComposeResult): string[] {
  const services = Object.entries(config.services ?? {});
  if (config.name !== project.name) return [`name: expected ${config.name}, found ${project.name}`];
  if (services.length !== result.model.services.length) return ["the number of services differs"];
  const inServices = services.flatMap(([key, service]) => {
    const spec = result.model.services.find(
      ({ Name }) => Name === serviceName({ stack: config.name, isProject: true }, key),
    );
    if (!spec) return [`service ${key} is missing`];
    const keys = new Set([...Object.keys(ALWAYS), ...Object.keys(service)]);
    return [...keys].flatMap((name) =>
      compareKey(name, service[name], { config, project, result, key, spec }),
    );
  });
  return [...inServices, ...compareNetworks(config, result)];
}
