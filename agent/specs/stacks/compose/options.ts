/** Converts the Compose keys that Docker Swarm does not support to ContainerSpec.Shoal. */
import type {
  ContainerOptions,
  DeviceMapping,
  DeviceRequest,
  ThrottleDevice,
} from "../../../../core/objects/container-options.ts";
import { CONTAINER_OPTIONS } from "../../options/container-options.ts";
import { readDeviceRequests } from "./deploy.ts";
import { checkKeys } from "./keys.ts";
import type { List, Mapping, Node } from "./node.ts";
import { readExposed } from "./ports.ts";
import {
  child,
  readBoolean,
  readList,
  readMap,
  readMicroseconds,
  readSizeBytes,
  readText,
  readTextMap,
  readTexts,
  readInteger,
} from "./read.ts";
import { type Report, reportInvalidValue } from "./report.ts";

type OptionName = keyof ContainerOptions;
type Read = (report: Report, node: Node) => unknown;

const RATE_MAX = Number.MAX_SAFE_INTEGER;
const readAnyInteger: Read = (report, node) =>
  readInteger(report, node, { min: -1_000, max: RATE_MAX });
/**
 * Matches the `pull_policy` values that ask for periodic pulls. They are accepted but have no effect, because by
 * default every new task already checks the registry.
 */
const REFRESH_POLICY = /^(?:daily|weekly|refresh|every_(?:\d+[wdhms])+)$/;

const PULL_POLICIES: Readonly<Record<string, string>> = {
  always: "always",
  missing: "missing",
  if_not_present: "missing",
  never: "never",
};

/** The keys that map to a single option, with the option's name and the function that reads the value. */
const OPTIONS: Readonly<Record<string, [OptionName, Read]>> = {
  annotations: ["Annotations", readTextMap],
  cgroup: ["CgroupnsMode", readText],
  cgroup_parent: ["CgroupParent", readText],
  cgroupns_mode: ["CgroupnsMode", readText],
  cpu_period: ["CpuPeriod", readMicroseconds],
  cpu_quota: ["CpuQuota", readMicroseconds],
  cpu_rt_period: ["CpuRealtimePeriod", readMicroseconds],
  cpu_rt_runtime: ["CpuRealtimeRuntime", readMicroseconds],
  cpu_shares: ["CpuShares", readAnyInteger],
  cpuset: ["CpusetCpus", readText],
  device_cgroup_rules: ["DeviceCgroupRules", readTexts],
  domainname: ["Domainname", readText],
  expose: ["ExposedPorts", readExposed],
  ipc: ["IpcMode", readText],
  mac_address: ["MacAddress", readText],
  mem_reservation: ["MemoryReservation", readSizeBytes],
  mem_swappiness: ["MemorySwappiness", readAnyInteger],
  memswap_limit: ["MemorySwap", readSwap],
  oom_kill_disable: ["OomKillDisable", readBoolean],
  pid: ["PidMode", readText],
  privileged: ["Privileged", readBoolean],
  pull_policy: ["PullPolicy", readPullPolicy],
  runtime: ["Runtime", readText],
  security_opt: ["SecurityOpt", readTexts],
  shm_size: ["ShmSize", readSizeBytes],
  storage_opt: ["StorageOpt", readTextMap],
  tmpfs: ["Tmpfs", readTmpfs],
  userns_mode: ["UsernsMode", readText],
  uts: ["UTSMode", readText],
  volumes_from: ["VolumesFrom", readVolumesFrom],
};

/** Container options that were collected while reading the service's volumes, networks and resources. */
export type FoundOptions = {
  binds: string[];
  addresses: Record<string, string>;
  networkMode: string | undefined;
  deviceRequests: DeviceRequest[];
};

/** Returns the service's container options, or `undefined` if it has none. The manager later checks for conflicts. */
export function readOptions(
  report: Report,
  service: Mapping,
  collected: FoundOptions,
): ContainerOptions | undefined {
  const options = new Map<OptionName, unknown>();
  for (const [key, [name, read]] of Object.entries(OPTIONS)) {
    const node = child(service, key);
    const value = node && read(report, node);
    if (!node || value === undefined || isDefaultValue(value)) continue;
    const { kind } = CONTAINER_OPTIONS[name];
    if (kind.accepts(value)) options.set(name, value);
    else reportInvalidValue(report, node, `must be ${kind.syntax}`);
  }
  readBlkio(report, service, options);
  const gpus = child(service, "gpus");
  const isAllGpus = gpus?.kind === "scalar" && gpus.text === "all";
  const requests = [
    ...collected.deviceRequests,
    ...(isAllGpus
      ? [{ Count: -1, Capabilities: [["gpu"]] }]
      : readDeviceRequests(report, gpus, "service.gpus[]")),
  ];
  const { devices, cdi } = readDevices(report, readList(report, child(service, "devices")));
  if (cdi.length > 0) requests.push({ Driver: "cdi", DeviceIDs: cdi });
  if (devices.length > 0) options.set("Devices", devices);
  if (requests.length > 0) options.set("DeviceRequests", requests);
  if (collected.binds.length > 0) options.set("Binds", collected.binds);
  if (Object.keys(collected.addresses).length > 0) options.set("Addresses", collected.addresses);
  if (collected.networkMode !== undefined) options.set("NetworkMode", collected.networkMode);
  // The cast is safe because each value was validated against its option's type.
  return options.size === 0 ? undefined : (Object.fromEntries(options) as ContainerOptions);
}

/** Returns true for `false` and for empty lists and maps, which equal the defaults. */
function isDefaultValue(value: unknown): boolean {
  return value === false || (typeof value === "object" && Object.keys(value ?? {}).length === 0);
}

function readSwap(report: Report, node: Node): number | undefined {
  return node.kind === "scalar" && node.text === "-1" ? -1 : readSizeBytes(report, node);
}

function readPullPolicy(report: Report, node: Node): string | undefined {
  const text = readText(report, node);
  if (text === undefined) return undefined;
  const policy = Object.hasOwn(PULL_POLICIES, text) ? PULL_POLICIES[text] : undefined;
  if (policy !== undefined) return policy;
  if (REFRESH_POLICY.test(text)) return undefined;
  const message =
    text === "build"
      ? "nodes do not build images: build and push the image, then use always or missing"
      : "must be always, missing, never, daily, weekly, every_<duration> (such as every_12h) or refresh";
  reportInvalidValue(report, node, message);
  return undefined;
}

function readTmpfs(report: Report, node: Node): Record<string, string> {
  const lines = readTexts(report, node) ?? [];
  return Object.fromEntries(
    lines.map((line) => {
      const separator = line.indexOf(":");
      return separator < 0 ? [line, ""] : [line.slice(0, separator), line.slice(separator + 1)];
    }),
  );
}

function readVolumesFrom(report: Report, node: Node): string[] {
  return (readList(report, node)?.items ?? []).flatMap((item) => {
    const text = readText(report, item) ?? "";
    if (text.startsWith("container:")) return [text.slice("container:".length)];
    reportInvalidValue(
      report,
      item,
      "mounting another service's volumes is not supported, because the tasks may run on different nodes: use a named volume in both services, or container:<name> for a container on the node",
    );
    return [];
  });
}

function readDevices(
  report: Report,
  list: List | undefined,
): { devices: DeviceMapping[]; cdi: string[] } {
  const devices: DeviceMapping[] = [];
  const cdi: string[] = [];
  for (const item of list?.items ?? []) {
    const text = item.kind === "scalar" ? item.text : "";
    if (/^[^/]+\/[^=]+=/.test(text)) {
      cdi.push(text);
      continue;
    }
    const [first = "", second, third] = text.split(":");
    if (item.kind === "map") checkKeys(report, "service.devices[]", item);
    const host = item.kind === "map" ? (readText(report, child(item, "source")) ?? "") : first;
    const containerPath = item.kind === "map" ? readText(report, child(item, "target")) : second;
    const permissions = item.kind === "map" ? readText(report, child(item, "permissions")) : third;
    const device = {
      PathOnHost: host,
      PathInContainer: containerPath || host,
      CgroupPermissions: permissions || "rwm",
    };
    if (CONTAINER_OPTIONS.Devices.kind.accepts([device])) devices.push(device);
    else reportInvalidValue(report, item, `must be ${CONTAINER_OPTIONS.Devices.kind.syntax}`);
  }
  return { devices, cdi };
}

const RATES = [
  ["device_read_bps", "BlkioDeviceReadBps", readSizeBytes],
  ["device_write_bps", "BlkioDeviceWriteBps", readSizeBytes],
  ["device_read_iops", "BlkioDeviceReadIOps", readAnyInteger],
  ["device_write_iops", "BlkioDeviceWriteIOps", readAnyInteger],
] as const;

function readBlkio(report: Report, service: Mapping, options: Map<OptionName, unknown>): void {
  const blkio = readMap(report, child(service, "blkio_config"));
  if (!blkio) return;
  checkKeys(report, "service.blkio_config", blkio);
  const weight = readInteger(report, child(blkio, "weight"), { min: 0, max: 1_000 });
  if (weight) options.set("BlkioWeight", weight);
  const devicesOf = (key: string, field: "weight" | "rate", read: Read) =>
    (readList(report, child(blkio, key))?.items ?? []).flatMap((item) => {
      const Path = readText(report, child(readMap(report, item), "path"));
      const node = child(item, field);
      const value = node && read(report, node);
      if (Path !== undefined && typeof value === "number") return [{ Path, value }];
      reportInvalidValue(report, item, `must have a path and a ${field}`);
      return [];
    });
  const weights = devicesOf("weight_device", "weight", readAnyInteger);
  if (weights.length > 0) {
    options.set(
      "BlkioWeightDevice",
      weights.map(({ Path, value }) => ({ Path, Weight: value })),
    );
  }
  for (const [key, name, read] of RATES) {
    const rates: ThrottleDevice[] = devicesOf(key, "rate", read).map(({ Path, value }) => ({
      Path,
      Rate: value,
    }));
    if (rates.length > 0) options.set(name, rates);
  }
}
