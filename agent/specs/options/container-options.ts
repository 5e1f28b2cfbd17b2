/**
 * The `docker run` options that Docker Swarm services lack. Apart from its field in `ContainerOptions`, an option is
 * fully defined by its row here: parsing, validation, its place in the container create request, and its entry in the
 * manual (scripts/reference.ts). test/lab/services/options.test.ts checks each option on a real container.
 *
 * 1. An option is set either as a field of `ContainerSpec.Shoal`, in the Engine API's format, or as a service or
 *    container label `shoal.<docker run flag>`, in the flag's syntax. Setting both is an error.
 * 2. In a label, list items are separated by commas. If the items can contain commas, each label holds one item, and
 *    further labels take a suffix: `shoal.device.2`.
 * 3. Unknown `shoal.*` labels are rejected, so that a typo is never silently ignored. Flags that make no sense in a
 *    cluster are rejected with the reason.
 * 4. Strings may contain templates, as in mounts. The node expands them.
 * 5. The API resolves fields and labels into `ContainerSpec.EngineOptions` (`resolveContainerOptions`), and nodes read
 *    only that field. If a node's engine is too old for an option, the task fails.
 */
import { DRAIN_LABEL } from "../../../core/dispatcher/withdrawal.ts";
import { ClusterError } from "../../../core/errors.ts";
import { nearestName } from "../nearest-name.ts";
import type { ContainerOptions } from "../../../core/objects/container-options.ts";
import { RUN_BESIDE_LABEL, type ServiceSpec } from "../../../core/objects/service.ts";
import type { ContainerSpec } from "../../../core/objects/task.ts";
import {
  AFFINITY_LABEL,
  isBalancingLabel,
  PREFER_LABEL,
  PUBLISH_LABEL,
} from "../../../core/objects/balancing.ts";
import { BACKUP_LABELS } from "../../../core/objects/backup-labels.ts";
import { SCHEDULE_LABELS } from "../../../core/objects/job-schedule.ts";
import { DEPENDS_ON_LABEL } from "../../../core/objects/start-order.ts";
import { STANDBY_LABELS } from "../../../core/objects/standby-copy.ts";
import {
  DIRECTORIES_LABEL,
  START_ON_LABEL,
  STATEFUL_LABELS,
} from "../../../core/objects/stateful.ts";
import { SUBSET_LABEL } from "../../../core/objects/subset.ts";
import { MAX_UNAVAILABLE_LABEL } from "../../../core/objects/max-unavailable.ts";
import { PROGRESS_DEADLINE_LABEL } from "../../../core/orchestrator/progress-deadline.ts";
import { LEAVE_LABEL, ON_CONFLICT_LABEL } from "../../../core/objects/project-files.ts";
import { WHEN_SILENT_LABEL } from "../../../core/objects/when-silent.ts";
import { LISTEN_LABEL } from "../../../core/objects/listen.ts";
import {
  addresses,
  deviceRequests,
  devices,
  flag,
  list,
  type OptionKind,
  pairs,
  ports,
  size,
  throttles,
  weights,
  integer,
  word,
} from "./option-kinds.ts";
import { isRouteLabel, ROUTE_LABELS } from "../../../core/ingress/labels.ts";
import { exactIntegers } from "../../platform/host/exact-json.ts";

export const OPTION_LABEL_PREFIX = "shoal.";

export type ContainerOption<T = unknown> = {
  /** The name of the `docker run` flag, which is also the label's name after `shoal.`. */
  label: string;
  kind: OptionKind<T>;
  /**
   * The option's dotted path in the Engine API's container create request. Absent if the option is not part of that
   * request.
   */
  at?: string;
  /** True if shoal implements the option itself, instead of copying it into the container create request. */
  isAppliedByShoal?: boolean;
  /** An example label value, used in the manual and in the integration test. */
  example: string;
  doc: string;
  /** The ContainerSpec field with the same meaning. If both are set, their values must be equal. */
  equivalentField?: keyof ContainerSpec;
  /** The first major version of Docker Engine that supports the option. Older engines silently ignore it. */
  sinceEngine?: number;
};

const MICROSECONDS_MAX = 1_000_000;
const ANY = /^[^\0]+$/;
const PATH = /^\//;
const CONTAINER = "container:[a-zA-Z0-9][a-zA-Z0-9_.-]*";
const CPUS = /^\d+(?:-\d+)?(?:,\d+(?:-\d+)?)*$/;
const PROTECTED_PATHS = "a list of absolute paths, or empty";

/** The supported container options, by field name. */
export const CONTAINER_OPTIONS: {
  [K in keyof Required<ContainerOptions>]: ContainerOption<Required<ContainerOptions>[K]>;
} = {
  Privileged: {
    label: "privileged",
    kind: flag,
    at: "HostConfig.Privileged",
    example: "true",
    doc: "Grants all capabilities and access to all host devices",
  },
  Devices: {
    label: "device",
    kind: devices,
    at: "HostConfig.Devices",
    example: "/dev/fuse:/dev/fuse:rw,/dev/null:/dev/nil",
    doc: "Adds host devices to the container",
  },
  DeviceCgroupRules: {
    label: "device-cgroup-rule",
    kind: list(
      /^[acb] (?:\d+|\*):(?:\d+|\*) [rwm]{1,3}$/,
      "comma-separated rules such as c 189:* rmw",
      { isSplit: true },
    ),
    at: "HostConfig.DeviceCgroupRules",
    example: "c 189:* rmw,b 8:0 r",
    doc: "Allows access to devices, including devices that appear later",
  },
  DeviceRequests: {
    label: "gpus",
    kind: deviceRequests,
    at: "HostConfig.DeviceRequests",
    example: '"device=0,1",capabilities=utility',
    doc: "Adds GPUs or other devices from a device driver or CDI (`driver=cdi,device=nvidia.com/gpu=all`)",
  },
  SecurityOpt: {
    label: "security-opt",
    kind: list(ANY, "one option per label, such as apparmor=unconfined", { isSplit: false }),
    at: "HostConfig.SecurityOpt",
    example: "label=disable",
    doc: "Adds security options to those set in `Privileges`",
  },
  MaskedPaths: {
    label: "masked-path",
    kind: list(PATH, PROTECTED_PATHS, { isSplit: true, mayBeEmpty: true }),
    at: "HostConfig.MaskedPaths",
    example: "/proc/keys,/proc/timer_list",
    doc: "Replaces the engine's default list of masked paths; empty masks none",
  },
  ReadonlyPaths: {
    label: "readonly-path",
    kind: list(PATH, PROTECTED_PATHS, { isSplit: true, mayBeEmpty: true }),
    at: "HostConfig.ReadonlyPaths",
    example: "/proc/bus",
    doc: "Replaces the engine's default list of read-only paths; empty means none",
  },
  PidMode: {
    label: "pid",
    kind: word(new RegExp(`^(?:host|${CONTAINER})$`), "host or container:<name>"),
    at: "HostConfig.PidMode",
    example: "host",
    doc: "Shares the PID namespace of the host or of a container on the node",
  },
  IpcMode: {
    label: "ipc",
    kind: word(
      new RegExp(`^(?:none|private|shareable|host|${CONTAINER})$`),
      "none, private, shareable, host or container:<name>",
    ),
    at: "HostConfig.IpcMode",
    example: "shareable",
    doc: "Sets the IPC namespace (shared memory and semaphores)",
  },
  UTSMode: {
    label: "uts",
    kind: word(/^host$/, "host"),
    at: "HostConfig.UTSMode",
    example: "host",
    doc: "Shares the host's UTS namespace (hostname)",
  },
  UsernsMode: {
    label: "userns",
    kind: word(/^host$/, "host"),
    at: "HostConfig.UsernsMode",
    example: "host",
    doc: "Disables the engine's user namespace remapping",
  },
  CgroupnsMode: {
    label: "cgroupns",
    kind: word(/^(?:host|private)$/, "host or private"),
    at: "HostConfig.CgroupnsMode",
    example: "private",
    doc: "Sets the cgroup namespace",
  },
  NetworkMode: {
    label: "network",
    kind: word(
      new RegExp(`^(?:none|host|bridge|${CONTAINER})$`),
      "none, host, bridge or container:<name>; use --network for overlay networks",
    ),
    at: "HostConfig.NetworkMode",
    example: "none",
    doc: "Sets the network mode; cannot be combined with networks or published ports",
  },
  CgroupParent: {
    label: "cgroup-parent",
    kind: word(ANY, "a cgroup name or path"),
    at: "HostConfig.CgroupParent",
    example: "/batch",
    doc: "Sets the parent cgroup",
  },
  Runtime: {
    label: "runtime",
    kind: word(/^[a-zA-Z0-9][\w.-]*$/, "the name of a container runtime"),
    at: "HostConfig.Runtime",
    example: "runc",
    doc: "Selects the container runtime, such as nvidia or runsc",
  },
  Annotations: {
    label: "annotation",
    kind: pairs("=", ANY, "comma-separated key=value pairs", { isSplit: true }),
    at: "HostConfig.Annotations",
    example: "org.example.a=1",
    doc: "Passes annotations to the container runtime",
    sinceEngine: 24,
  },
  ShmSize: {
    label: "shm-size",
    kind: size(),
    at: "HostConfig.ShmSize",
    example: "128m",
    doc: "Sets the size of /dev/shm",
  },
  Tmpfs: {
    label: "tmpfs",
    kind: pairs(":", PATH, "/path[:options], one per label", { isSplit: false }),
    at: "HostConfig.Tmpfs",
    example: "/scratch:rw,noexec,size=1m",
    doc: "Mounts a tmpfs with mount options",
  },
  Binds: {
    label: "volume",
    kind: list(/^[^:]+:\/[^:]*(?::[\w,]+)?$/, "source:/target[:options], one per label", {
      isSplit: false,
    }),
    at: "HostConfig.Binds",
    example: "/var/lib/made-by-bind:/made:ro",
    doc: "Mounts like `docker run -v`: creates a missing source and supports options such as z",
  },
  VolumesFrom: {
    label: "volumes-from",
    kind: list(
      /^[a-zA-Z0-9][\w.-]*(?::(?:ro|rw|z|Z))?$/,
      "containers on the node, as <name>[:ro]",
      {
        isSplit: true,
      },
    ),
    at: "HostConfig.VolumesFrom",
    example: "keeper:ro",
    doc: "Mounts the volumes of a container on the same node",
  },
  VolumeDriver: {
    label: "volume-driver",
    kind: word(/^[a-zA-Z0-9][\w.:/-]*$/, "the name of a volume driver"),
    at: "HostConfig.VolumeDriver",
    example: "local",
    doc: "Sets the driver for volumes declared by the image or by `shoal.volume`",
  },
  StorageOpt: {
    label: "storage-opt",
    kind: pairs("=", ANY, "comma-separated key=value pairs", { isSplit: true }),
    at: "HostConfig.StorageOpt",
    example: "size=1g",
    doc: "Sets storage driver options, which few drivers support",
  },
  CpuShares: {
    label: "cpu-shares",
    kind: integer(2, 262_144),
    at: "HostConfig.CpuShares",
    example: "512",
    doc: "Sets the relative CPU weight (default 1024)",
  },
  CpuPeriod: {
    label: "cpu-period",
    kind: integer(1_000, MICROSECONDS_MAX),
    at: "HostConfig.CpuPeriod",
    example: "50000",
    doc: "Sets the CPU quota period in µs; cannot be combined with `--limit-cpu`",
  },
  CpuQuota: {
    label: "cpu-quota",
    kind: integer(1_000, Number.MAX_SAFE_INTEGER),
    at: "HostConfig.CpuQuota",
    example: "25000",
    doc: "Sets the CPU time per period in µs; cannot be combined with `--limit-cpu`",
  },
  CpuRealtimePeriod: {
    label: "cpu-rt-period",
    kind: integer(1, MICROSECONDS_MAX),
    at: "HostConfig.CpuRealtimePeriod",
    example: "1000000",
    doc: "Sets the real-time scheduling period in µs; requires kernel support",
  },
  CpuRealtimeRuntime: {
    label: "cpu-rt-runtime",
    kind: integer(1, MICROSECONDS_MAX),
    at: "HostConfig.CpuRealtimeRuntime",
    example: "950000",
    doc: "Sets the real-time CPU time per period in µs; requires kernel support",
  },
  CpusetCpus: {
    label: "cpuset-cpus",
    kind: word(CPUS, "CPUs such as 0-2,4"),
    at: "HostConfig.CpusetCpus",
    example: "0",
    doc: "Restricts the container to these CPUs",
  },
  CpusetMems: {
    label: "cpuset-mems",
    kind: word(CPUS, "memory nodes such as 0-1"),
    at: "HostConfig.CpusetMems",
    example: "0",
    doc: "Restricts the container to these NUMA memory nodes",
  },
  MemoryReservation: {
    label: "memory-reservation",
    kind: size(),
    at: "HostConfig.MemoryReservation",
    example: "16m",
    doc: "Sets the engine's soft memory limit; `--reserve-memory` only affects scheduling",
  },
  MemorySwap: {
    label: "memory-swap",
    kind: size({ hasUnlimited: true }),
    at: "HostConfig.MemorySwap",
    example: "128m",
    doc: "Limits memory plus swap; requires `--limit-memory`",
  },
  MemorySwappiness: {
    label: "memory-swappiness",
    kind: integer(0, 100),
    at: "HostConfig.MemorySwappiness",
    example: "10",
    doc: "Sets the swappiness; cgroup v1 only",
  },
  OomKillDisable: {
    label: "oom-kill-disable",
    kind: flag,
    at: "HostConfig.OomKillDisable",
    example: "true",
    doc: "Disables the OOM killer, so that the container waits for memory; cgroup v1 only",
  },
  OomScoreAdj: {
    label: "oom-score-adj",
    kind: integer(-1_000, 1_000),
    at: "HostConfig.OomScoreAdj",
    example: "250",
    doc: "Sets `OomScoreAdj`, for clients that lack the field",
    equivalentField: "OomScoreAdj",
  },
  BlkioWeight: {
    label: "blkio-weight",
    kind: integer(10, 1_000),
    at: "HostConfig.BlkioWeight",
    example: "300",
    doc: "Sets the block I/O weight; requires an I/O scheduler that supports weights",
  },
  BlkioWeightDevice: {
    label: "blkio-weight-device",
    kind: weights,
    at: "HostConfig.BlkioWeightDevice",
    example: "/dev/vda:200",
    doc: "Sets the block I/O weight for one device",
  },
  BlkioDeviceReadBps: {
    label: "device-read-bps",
    kind: throttles("bytes"),
    at: "HostConfig.BlkioDeviceReadBps",
    example: "/dev/vda:50m",
    doc: "Limits bytes read per second",
  },
  BlkioDeviceWriteBps: {
    label: "device-write-bps",
    kind: throttles("bytes"),
    at: "HostConfig.BlkioDeviceWriteBps",
    example: "/dev/vda:40m",
    doc: "Limits bytes written per second",
  },
  BlkioDeviceReadIOps: {
    label: "device-read-iops",
    kind: throttles("operations"),
    at: "HostConfig.BlkioDeviceReadIOps",
    example: "/dev/vda:3000",
    doc: "Limits read operations per second",
  },
  BlkioDeviceWriteIOps: {
    label: "device-write-iops",
    kind: throttles("operations"),
    at: "HostConfig.BlkioDeviceWriteIOps",
    example: "/dev/vda:2000",
    doc: "Limits write operations per second",
  },
  PublishAllPorts: {
    label: "publish-all",
    kind: flag,
    at: "HostConfig.PublishAllPorts",
    example: "true",
    doc: "Publishes every exposed port on a host port chosen by the engine",
  },
  ExposedPorts: {
    label: "expose",
    kind: ports,
    at: "ExposedPorts",
    example: "7070,7071/udp",
    doc: "Exposes ports in addition to the image's, for `shoal.publish-all`",
  },
  MacAddress: {
    label: "mac-address",
    kind: word(/^[0-9a-f]{2}(?::[0-9a-f]{2}){5}$/i, "a MAC address such as 02:42:ac:11:00:02"),
    at: "MacAddress",
    example: "02:42:0a:00:00:99",
    doc: "Sets the MAC address on the first network; requires at most one task per node",
  },
  Addresses: {
    label: "ip",
    kind: addresses,
    at: "NetworkSettings.Networks",
    isAppliedByShoal: true,
    example: "10.66.0.99",
    doc: "Sets a static overlay address, or `network=address`; requires a single replica",
  },
  Domainname: {
    label: "domainname",
    kind: word(/^[a-zA-Z0-9.-]{1,253}$/, "a domain name"),
    at: "Domainname",
    example: "options.example",
    doc: "Sets the NIS domain name",
  },
  OpenStdin: {
    label: "interactive",
    kind: flag,
    at: "OpenStdin",
    example: "true",
    doc: "Sets `OpenStdin`, for which `docker service create` has no flag",
    equivalentField: "OpenStdin",
  },
  StdinOnce: {
    label: "stdin-once",
    kind: flag,
    at: "StdinOnce",
    example: "true",
    doc: "Closes stdin when the first attached client disconnects",
  },
  Shell: {
    label: "shell",
    kind: list(ANY, "comma-separated arguments", { isSplit: true }),
    at: "Shell",
    example: "/bin/sh,-ec",
    doc: "Sets the shell for shell-form health checks",
  },
  PullPolicy: {
    label: "pull",
    kind: word(/^(?:always|missing|never)$/, "always, missing or never"),
    example: "never",
    doc: "Sets the pull policy. By default a tag is pulled for every task, and a failed pull falls back to the local image. With `never`, a task whose image is missing is rejected",
  },
};

const BY_SERVICE = "use the service flag";
const NOT_ON_LINUX = "the option applies only to Windows containers";
const NO_CLIENT = "the option applies to a client's terminal, and tasks have none";

/** The `docker run` flags that are not available as labels, each with the alternative or the reason. */
export const UNSUPPORTED_FLAGS: Readonly<Record<string, string>> = {
  "add-host": `${BY_SERVICE} --host`,
  attach: NO_CLIENT,
  "cap-add": `${BY_SERVICE} --cap-add`,
  "cap-drop": `${BY_SERVICE} --cap-drop`,
  cidfile: "find the container ID in the task's status, or with docker ps on its node",
  config: `${BY_SERVICE} --config`,
  "cpu-count": NOT_ON_LINUX,
  "cpu-percent": NOT_ON_LINUX,
  cpus: `${BY_SERVICE} --limit-cpu`,
  detach: "tasks always run detached",
  "detach-keys": NO_CLIENT,
  dns: `${BY_SERVICE} --dns`,
  "dns-option": `${BY_SERVICE} --dns-option`,
  "dns-search": `${BY_SERVICE} --dns-search`,
  entrypoint: `${BY_SERVICE} --entrypoint`,
  env: `${BY_SERVICE} --env`,
  "env-file": `${BY_SERVICE} --env-file`,
  "group-add": `${BY_SERVICE} --group`,
  "gw-priority": "the default route always uses the first non-internal network in name order",
  "health-cmd": `${BY_SERVICE} --health-cmd`,
  hostname: `${BY_SERVICE} --hostname`,
  init: `${BY_SERVICE} --init`,
  "io-maxbandwidth": NOT_ON_LINUX,
  "io-maxiops": NOT_ON_LINUX,
  ip6: "a task's IPv6 address is derived from its IPv4 address: set shoal.ip instead",
  isolation: NOT_ON_LINUX,
  "kernel-memory": "Docker Engine no longer supports this limit: use --limit-memory",
  label: `${BY_SERVICE} --container-label`,
  link: "services on a shared network resolve each other by name",
  "link-local-ip": "link-local addresses are not reachable from other nodes",
  "log-driver": `${BY_SERVICE} --log-driver`,
  "log-opt": `${BY_SERVICE} --log-opt`,
  memory: `${BY_SERVICE} --limit-memory`,
  mount: `${BY_SERVICE} --mount`,
  name: "containers are named after their tasks, because names must be unique",
  "network-alias": `${BY_SERVICE} --network name=<network>,alias=<alias>`,
  "no-healthcheck": `${BY_SERVICE} --no-healthcheck`,
  "pids-limit": `${BY_SERVICE} --limit-pids`,
  platform: `${BY_SERVICE} --constraint node.platform.arch==<architecture>`,
  publish: `${BY_SERVICE} --publish`,
  quiet: NO_CLIENT,
  "read-only": `${BY_SERVICE} --read-only`,
  restart: "the cluster restarts a task by replacing it: use --restart-condition, for example none",
  rm: "a container is removed together with its task: use docker swarm update --task-history-limit",
  secret: `${BY_SERVICE} --secret`,
  "sig-proxy": NO_CLIENT,
  "stop-signal": `${BY_SERVICE} --stop-signal`,
  "stop-timeout": `${BY_SERVICE} --stop-grace-period`,
  sysctl: `${BY_SERVICE} --sysctl`,
  tty: `${BY_SERVICE} --tty`,
  ulimit: `${BY_SERVICE} --ulimit`,
  "use-api-socket": "client credentials are not forwarded: bind-mount the Docker socket instead",
  user: `${BY_SERVICE} --user`,
  workdir: `${BY_SERVICE} --workdir`,
};

/** The `shoal.*` service labels that are not container options. Each is validated by the feature that uses it. */
const SERVICE_LABELS: readonly string[] = [
  PROGRESS_DEADLINE_LABEL,
  DRAIN_LABEL,
  MAX_UNAVAILABLE_LABEL,
  LISTEN_LABEL,
  WHEN_SILENT_LABEL,
  PREFER_LABEL,
  AFFINITY_LABEL,
  PUBLISH_LABEL,
  SUBSET_LABEL,
  ON_CONFLICT_LABEL,
  LEAVE_LABEL,
  RUN_BESIDE_LABEL,
  DIRECTORIES_LABEL,
  ...STATEFUL_LABELS,
  START_ON_LABEL,
  ...STANDBY_LABELS,
  DEPENDS_ON_LABEL,
  ...SCHEDULE_LABELS,
  ...BACKUP_LABELS,
  ...Object.values(ROUTE_LABELS),
];
const isServiceLabel = (label: string) =>
  SERVICE_LABELS.includes(label) || isBalancingLabel(label) || isRouteLabel(label);

type OptionName = keyof ContainerOptions;
// Object.entries() types the keys as string, but the table has only these keys.
const ROWS = Object.entries(CONTAINER_OPTIONS) as [OptionName, ContainerOption][];
const BY_LABEL = new Map(ROWS.map((row) => [row[1].label, row]));

/**
 * Merges the `Shoal` fields and `shoal.*` labels into `EngineOptions`, and checks them against the rest of the spec.
 * The function is idempotent and changes no other field.
 * @throws {ClusterError} with code `invalid-argument` if an option is invalid. The message names the label or field and
 * its value.
 */
export function resolveContainerOptions(spec: ServiceSpec): ServiceSpec {
  const template = spec.TaskTemplate;
  const { EngineOptions: _, ...container } = template.ContainerSpec;
  const options: Record<string, unknown> = {
    ...fieldsOf(container.Shoal),
  };
  for (const [name, { label, value }] of readOptionLabels(spec)) {
    if (options[name] !== undefined) {
      rejectOption(
        `label ${label}`,
        `ContainerSpec.Shoal.${name} sets the same option: remove one of them`,
      );
    }
    options[name] = value;
  }
  // The cast is safe because each value was validated against its option's kind.
  const resolved = options as ContainerOptions;
  checkConflicts(spec, resolved);
  const hasOptions = Object.keys(options).length > 0;
  return {
    ...spec,
    TaskTemplate: {
      ...template,
      ContainerSpec: { ...container, ...(hasOptions ? { EngineOptions: resolved } : {}) },
    },
  };
}

/**
 * Keeps the existing `ContainerSpec.Shoal` field (shoal's extra container options) if an update omits it. The Docker
 * CLI drops unknown fields, so every `docker service update` would otherwise remove the options. Send an empty `Shoal`
 * to remove them.
 */
export function keepShoalFields(spec: ServiceSpec, before: ServiceSpec): ServiceSpec {
  const existing = before.TaskTemplate.ContainerSpec.Shoal;
  const container = spec.TaskTemplate.ContainerSpec;
  if (container.Shoal !== undefined || existing === undefined) return spec;
  return {
    ...spec,
    TaskTemplate: { ...spec.TaskTemplate, ContainerSpec: { ...container, Shoal: existing } },
  };
}

/**
 * Adds the options to a container create request.
 * @param engineVersion the version of the node's engine, such as 20.10.24.
 * @throws {ClusterError} with code `invalid-argument` if this engine would silently ignore an option.
 */
export function applyContainerOptions(
  body: object,
  options: ContainerOptions | undefined,
  engineVersion: string | undefined,
): void {
  for (const [name, row] of ROWS) {
    const value = options?.[name];
    if (value === undefined || row.at === undefined || row.isAppliedByShoal) continue;
    requireEngine(`option ${name} (${OPTION_LABEL_PREFIX}${row.label})`, row, engineVersion);
    const path = row.at.split(".");
    // The create request consists of plain objects, so it can be walked by key.
    let parent = body as Record<string, unknown>;
    for (const key of path.slice(0, -1)) parent = parent[key] as Record<string, unknown>;
    const key = path.at(-1) ?? "";
    parent[key] = mergeValues(parent[key], value);
  }
}

/**
 * Checks that the engine is new enough. An unknown version passes.
 * @throws {ClusterError} with code `invalid-argument` if the engine's version is lower than `sinceEngine`.
 */
export function requireEngine(
  subject: string,
  { sinceEngine }: { sinceEngine?: number },
  engineVersion: string | undefined,
): void {
  const major = Number.parseInt(engineVersion ?? "", 10);
  if (sinceEngine === undefined || Number.isNaN(major) || major >= sinceEngine) return;
  throw new ClusterError(
    "invalid-argument",
    `Cannot apply ${subject}: it requires Docker Engine ${sinceEngine}, but this node has ${engineVersion}; upgrade the engine, or exclude the node with a constraint`,
  );
}

function mergeValues(before: unknown, value: unknown): unknown {
  if (Array.isArray(before) && Array.isArray(value)) return [...before, ...value];
  const areMaps = [before, value].every((item) => typeof item === "object" && !Array.isArray(item));
  return areMaps && before ? Object.assign({}, before, value) : value;
}

function fieldsOf(fields: ContainerOptions | undefined): Record<string, unknown> {
  for (const [name, value] of Object.entries(fields ?? {})) {
    const row = Object.hasOwn(CONTAINER_OPTIONS, name)
      ? CONTAINER_OPTIONS[name as OptionName] // The cast is safe because Object.hasOwn() checked the name.
      : undefined;
    const subject = `ContainerSpec.Shoal.${name}`;
    if (!row) {
      const suggestion = nearestName(
        name,
        ROWS.map(([known]) => known),
      );
      rejectOption(subject, `unknown option${suggestion ? `: did you mean ${suggestion}?` : ""}`);
    }
    if (!row.kind.accepts(value))
      rejectOption(subject, `the value must be ${row.kind.syntax}`, value);
  }
  return { ...fields };
}

type LabelOptions = Map<OptionName, { label: string; value: unknown }>;

function readOptionLabels(spec: ServiceSpec): LabelOptions {
  const texts = new Map<OptionName, { label: string; suffix: string; text: string }[]>();
  const labelSets = [spec.Labels, spec.TaskTemplate.ContainerSpec.Labels];
  for (const [setIndex, labels] of labelSets.entries()) {
    for (const [label, text] of Object.entries(labels ?? {})) {
      if (!label.startsWith(OPTION_LABEL_PREFIX)) continue;
      if (setIndex === 0 && isServiceLabel(label)) continue;
      if (setIndex === 1 && spec.Labels?.[label] !== undefined) {
        if (spec.Labels[label] === text) continue;
        rejectOption(
          `label ${label}`,
          "the service label and the container label have different values: remove one of them",
        );
      }
      const { name, suffix } = optionOf(label, text);
      texts.set(name, [...(texts.get(name) ?? []), { label, suffix, text }]);
    }
  }
  const options: LabelOptions = new Map();
  for (const [name, parts] of texts) {
    parts.sort((a, b) => a.suffix.localeCompare(b.suffix, "en", { numeric: true }));
    const { kind } = CONTAINER_OPTIONS[name];
    const label = parts.map((part) => part.label).join(", ");
    const values = parts.map((part) => part.text);
    const value = readLabel(kind, values);
    if (!kind.accepts(value))
      rejectOption(`label ${label}`, `the value must be ${kind.syntax}`, values.join(" "));
    options.set(name, { label, value });
  }
  return options;
}

/**
 * Parses a label's values. Returns `undefined` for invalid syntax, which the caller then reports with the expected
 * syntax.
 */
function readLabel(kind: OptionKind<unknown>, texts: string[]): unknown {
  try {
    return kind.read(texts);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return undefined;
  }
}

function optionOf(label: string, text: string): { name: OptionName; suffix: string } {
  const rest = label.slice(OPTION_LABEL_PREFIX.length);
  const dot = rest.indexOf(".");
  const flagName = dot < 0 ? rest : rest.slice(0, dot);
  const row = BY_LABEL.get(flagName);
  if (isServiceLabel(label)) {
    rejectOption(
      `label ${label}`,
      "this must be a service label, not a container label: use --label, or deploy.labels in a Compose file",
      text,
    );
  }
  if (!row) {
    const reason = Object.hasOwn(UNSUPPORTED_FLAGS, flagName)
      ? UNSUPPORTED_FLAGS[flagName]
      : undefined;
    if (reason !== undefined) rejectOption(`label ${label}`, reason, text);
    // Without its route's name, a rule would apply to another route.
    const [, route] = /^[^.]+(\.[^.]+\.)[^.]+$/.exec(rest) ?? [];
    const named = route
      ? Object.values(ROUTE_LABELS).map((it) => it.replace(/\.(?=[^.]+$)/, () => route))
      : [];
    const suggestion =
      nearestName(
        rest,
        [...named, ...SERVICE_LABELS].map((known) => known.slice(OPTION_LABEL_PREFIX.length)),
      ) ?? nearestName(flagName, [...BY_LABEL.keys(), ...Object.keys(UNSUPPORTED_FLAGS)]);
    return rejectOption(
      `label ${label}`,
      `unknown option (the prefix ${OPTION_LABEL_PREFIX} is reserved)${suggestion ? `: did you mean ${OPTION_LABEL_PREFIX}${suggestion}?` : ""}`,
    );
  }
  if (dot >= 0 && !row[1].kind.isList) {
    rejectOption(
      `label ${label}`,
      `the option takes a single value, so the label cannot have a suffix: use ${OPTION_LABEL_PREFIX}${flagName}`,
    );
  }
  return { name: row[0], suffix: dot < 0 ? "" : rest.slice(dot + 1) };
}

/** Rejects options that conflict with each other or with other fields of the spec. */
function checkConflicts(spec: ServiceSpec, options: ContainerOptions): void {
  const { ContainerSpec: container, Networks, Resources } = spec.TaskTemplate;
  const optionName = (name: OptionName) =>
    `${name} (${OPTION_LABEL_PREFIX}${CONTAINER_OPTIONS[name].label})`;
  for (const [name, { equivalentField: equivalent }] of ROWS) {
    if (
      equivalent === undefined ||
      options[name] === undefined ||
      container[equivalent] === undefined
    )
      continue;
    if (container[equivalent] !== options[name]) {
      rejectOption(
        optionName(name),
        `conflicts with ContainerSpec.${equivalent}=${JSON.stringify(container[equivalent])}: remove one of them`,
      );
    }
  }
  for (const [name, limit] of [
    ["MemorySwap", "SwapBytes"],
    ["MemorySwappiness", "MemorySwappiness"],
  ] as const) {
    if (options[name] === undefined || Resources?.[limit] === undefined) continue;
    rejectOption(optionName(name), `Resources.${limit} sets the same option: remove one of them`);
  }
  const memoryBytes = Resources?.Limits?.MemoryBytes;
  if (options.CpuQuota !== undefined || options.CpuPeriod !== undefined) {
    const name = options.CpuQuota === undefined ? "CpuPeriod" : "CpuQuota";
    if (Resources?.Limits?.NanoCPUs) {
      rejectOption(
        optionName(name),
        "conflicts with the CPU limit (--limit-cpu): remove one of them",
      );
    }
  }
  if (options.MemorySwap !== undefined) {
    if (!memoryBytes)
      rejectOption(
        optionName("MemorySwap"),
        "the option requires a memory limit: set --limit-memory",
      );
    if (options.MemorySwap !== -1 && options.MemorySwap < Number(memoryBytes)) {
      rejectOption(
        optionName("MemorySwap"),
        `the value covers memory plus swap, so it must be at least the memory limit of ${memoryBytes}`,
        options.MemorySwap,
      );
    }
  }
  if (memoryBytes && (options.MemoryReservation ?? 0) > Number(memoryBytes)) {
    rejectOption(
      optionName("MemoryReservation"),
      `the value must not exceed the memory limit of ${memoryBytes}`,
      options.MemoryReservation,
    );
  }
  if (options.OomKillDisable && !memoryBytes) {
    // The engine only warns about this combination. shoal rejects it, because the container could exhaust the host's
    // memory.
    rejectOption(
      optionName("OomKillDisable"),
      "the container could exhaust the node's memory: set --limit-memory",
    );
  }
  if (options.NetworkMode !== undefined) {
    if (Networks?.length) {
      rejectOption(
        optionName("NetworkMode"),
        "a network mode cannot be combined with networks: remove one of them",
      );
    }
    if (spec.EndpointSpec?.Ports?.length) {
      rejectOption(
        optionName("NetworkMode"),
        "a network mode cannot be combined with published ports: remove one of them",
      );
    }
  }
  if (options.Addresses) {
    if (spec.Mode.Replicated?.Replicas !== 1) {
      rejectOption(
        optionName("Addresses"),
        "a static address requires replicated mode with one replica",
      );
    }
    if (
      spec.UpdateConfig?.Order === "start-first" ||
      spec.RollbackConfig?.Order === "start-first"
    ) {
      rejectOption(
        optionName("Addresses"),
        "the old and the new task cannot share a static address: use order stop-first",
      );
    }
    if (!Networks?.length) {
      rejectOption(
        optionName("Addresses"),
        "a static address requires an overlay network: attach one with --network",
      );
    }
  }
  if (options.UTSMode === "host" && (container.Hostname || options.Domainname)) {
    rejectOption(
      optionName("UTSMode"),
      "the container uses the node's hostname: remove the hostname and domain name",
    );
  }
  if (options.MacAddress !== undefined && (spec.Mode.Replicated?.Replicas ?? 1) > 1) {
    rejectOption(
      optionName("MacAddress"),
      "two tasks on one node would have the same MAC address: use one replica, or --mode global",
    );
  }
}

function rejectOption(subject: string, reason: string, value?: unknown): never {
  const valueText = value === undefined ? "" : `=${JSON.stringify(value, exactIntegers)}`;
  throw new ClusterError("invalid-argument", `Cannot use ${subject}${valueText}: ${reason}`);
}
