/**
 * Detects task settings that give a container access to its host. With such a setting, any user who can edit the spec
 * or exec into the container is root on the host. Any setting that is not known to be safe is treated as giving host
 * access.
 */
import type { ContainerOptions } from "../../../core/objects/container-options.ts";
import type { ContainerSpec, TaskSpec } from "../../../core/objects/task.ts";
import type { ClusterView } from "../../../core/store/view.ts";

const HARMLESS_FIELDS: ReadonlySet<string> = new Set<keyof ContainerSpec>([
  "Image",
  "Labels",
  "Command",
  "Args",
  "Hostname",
  "Env",
  "Dir",
  "User",
  "Groups",
  "Init",
  "StopSignal",
  "TTY",
  "OpenStdin",
  "ReadOnly",
  "StopGracePeriod",
  "Healthcheck",
  "Hosts",
  "DNSConfig",
  "Secrets",
  "Configs",
  "Isolation",
  // The engine allows only namespaced sysctls. Host networking is checked separately below.
  "Sysctls",
  "CapabilityDrop",
  "Ulimits",
  "PullOptions",
  // The options in `Shoal` are copied to `EngineOptions`, and are checked there.
  "Shoal",
]);
const HARMLESS_OPTIONS: ReadonlySet<string> = new Set<keyof ContainerOptions>([
  "ShmSize",
  "Tmpfs",
  "CpuShares",
  "CpuPeriod",
  "CpuQuota",
  "CpusetCpus",
  "CpusetMems",
  "MemoryReservation",
  "MemorySwap",
  "MemorySwappiness",
  "BlkioWeight",
  "PublishAllPorts",
  "ExposedPorts",
  "MacAddress",
  "Addresses",
  "Domainname",
  "OpenStdin",
  "StdinOnce",
  "Shell",
  "PullPolicy",
]);
const MOUNT_FIELDS = [
  "Type",
  "Source",
  "Target",
  "ReadOnly",
  "Consistency",
  "BindOptions",
  "VolumeOptions",
  "TmpfsOptions",
  "ImageOptions",
  "ClusterOptions",
];
type Mount = {
  Type?: string;
  Source?: string;
  VolumeOptions?: { DriverConfig?: { Name?: string; Options?: object } };
};

/** Describes the first setting that gives host access, such as "the bind mount of /etc", or returns undefined. */
export function findHostPrivilege(
  view: Pick<ClusterView, "network">,
  spec: TaskSpec,
): string | undefined {
  if (spec.PluginSpec) return "an engine plugin";
  const hostNetwork = spec.Networks?.find(
    ({ Target }) => view.network(Target)?.predefined === true,
  );
  if (hostNetwork) return `the host's network ${view.network(hostNetwork.Target)?.spec.Name}`;
  const { Mounts = [], EngineOptions = {}, Privileges = {}, ...fields } = spec.ContainerSpec;
  for (const mount of Mounts as Mount[]) {
    const mountPrivilege = findMountPrivilege(mount) ?? unknownMountField(mount);
    if (mountPrivilege !== undefined) return mountPrivilege;
  }
  const privilege = Object.keys(Privileges).find((name) => name !== "NoNewPrivileges");
  if (privilege !== undefined) return `the privilege ${privilege}`;
  const option = Object.keys(EngineOptions).find((name) => !HARMLESS_OPTIONS.has(name));
  if (option !== undefined) return `the option ${option}`;
  const field = Object.keys(fields).find((name) => !HARMLESS_FIELDS.has(name));
  return field === undefined ? undefined : `the field ${field}`;
}

/** Describes a mount that gives host access. Volume driver options count, because they can mount any host path. */
function findMountPrivilege({ Type, Source = "", VolumeOptions }: Mount): string | undefined {
  if (Type === "tmpfs" || Type === "image") return undefined;
  const { Name = "", Options = {} } = VolumeOptions?.DriverConfig ?? {};
  const isPlain = Type === "volume" && (Name === "" || Name === "local");
  if (isPlain && Object.keys(Options).length === 0 && !Source.startsWith("/")) return undefined;
  return `the ${Type ?? ""} mount of ${Source || "a volume with options"}`;
}

/**
 * Describes the first unknown field of a mount, if any. Unknown fields are unsafe because the engine ignores case, so a
 * field `type` could override the `Type` that was checked.
 */
function unknownMountField(mount: Mount): string | undefined {
  const { VolumeOptions } = mount;
  const unknown = (object: object | undefined, known: readonly string[]) =>
    Object.keys(object ?? {}).find((name) => !known.includes(name));
  const name =
    unknown(mount, MOUNT_FIELDS) ??
    unknown(VolumeOptions, ["NoCopy", "Labels", "DriverConfig", "Subpath"]) ??
    unknown(VolumeOptions?.DriverConfig, ["Name", "Options"]);
  return name === undefined ? undefined : `the unknown mount field ${name}`;
}

/** Returns the named volumes whose data is local to one node. A task that moves to another node finds them empty. */
export function localVolumesOf({ ContainerSpec: { Mounts = [] } }: TaskSpec): string[] {
  return (Mounts as Mount[]).flatMap(({ Type, Source = "", VolumeOptions }) => {
    const { Name = "", Options = {} } = VolumeOptions?.DriverConfig ?? {};
    const isLocal = (Name === "" || Name === "local") && Object.keys(Options ?? {}).length === 0;
    return Type === "volume" && Source !== "" && isLocal ? [Source] : [];
  });
}

/** Returns the names of the task's named volumes. */
export function volumesOf({ ContainerSpec: { Mounts = [] } }: TaskSpec): string[] {
  return (Mounts as Mount[]).flatMap(({ Type, Source = "" }) =>
    Type === "volume" && Source !== "" ? [Source] : [],
  );
}
