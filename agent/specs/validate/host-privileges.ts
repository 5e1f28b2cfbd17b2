/**
 * What in a task's spec gives its container a hold on the host: then whoever may write the spec, or work in the
 * container, is root there. Whatever is not known to be harmless counts. Pure.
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
  // Engines allow those alone that are the container's own; the host's network is looked at below.
  "Sysctls",
  "CapabilityDrop",
  "Ulimits",
  "PullOptions",
  // Resolved into EngineOptions.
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

/** `the bind mount of /etc`; undefined when there is nothing of the kind. */
export function hostReachOf(
  view: Pick<ClusterView, "network">,
  spec: TaskSpec,
): string | undefined {
  if (spec.PluginSpec) return "a plugin of the engines";
  const onHost = spec.Networks?.find(({ Target }) => view.network(Target)?.predefined === true);
  if (onHost) return `the host's network ${view.network(onHost.Target)?.spec.Name}`;
  const { Mounts = [], EngineOptions = {}, Privileges = {}, ...fields } = spec.ContainerSpec;
  for (const mount of Mounts as Mount[]) {
    const reach = mountReach(mount) ?? unknownMountField(mount);
    if (reach !== undefined) return reach;
  }
  const privilege = Object.keys(Privileges).find((name) => name !== "NoNewPrivileges");
  if (privilege !== undefined) return `the privilege ${privilege}`;
  const option = Object.keys(EngineOptions).find((name) => !HARMLESS_OPTIONS.has(name));
  if (option !== undefined) return `the option ${option}`;
  const field = Object.keys(fields).find((name) => !HARMLESS_FIELDS.has(name));
  return field === undefined ? undefined : `the field ${field}`;
}

/** A volume's driver can be told to mount anything, the host's own files among it. */
function mountReach({ Type, Source = "", VolumeOptions }: Mount): string | undefined {
  if (Type === "tmpfs" || Type === "image") return undefined;
  const { Name = "", Options = {} } = VolumeOptions?.DriverConfig ?? {};
  const isPlain = Type === "volume" && (Name === "" || Name === "local");
  if (isPlain && Object.keys(Options).length === 0 && !Source.startsWith("/")) return undefined;
  return `the ${Type ?? ""} mount of ${Source || "a volume with options"}`;
}

/** Mounts go to the engine as they are, and it ignores case: `type` would override the `Type` that was checked. */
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

/** Names of the volumes whose data are on one host alone: a task that goes to another one finds them empty. */
export function localVolumesOf({ ContainerSpec: { Mounts = [] } }: TaskSpec): string[] {
  return (Mounts as Mount[]).flatMap(({ Type, Source = "", VolumeOptions }) => {
    const { Name = "", Options = {} } = VolumeOptions?.DriverConfig ?? {};
    const isLocal = (Name === "" || Name === "local") && Object.keys(Options ?? {}).length === 0;
    return Type === "volume" && Source !== "" && isLocal ? [Source] : [];
  });
}

/** Names of the volumes that are more than the container's own. */
export function volumesOf({ ContainerSpec: { Mounts = [] } }: TaskSpec): string[] {
  return (Mounts as Mount[]).flatMap(({ Type, Source = "" }) =>
    Type === "volume" && Source !== "" ? [Source] : [],
  );
}
