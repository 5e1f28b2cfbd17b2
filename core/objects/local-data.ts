/** Determines whether a task's mounts hold data that exists only on its host. */
import type { TaskSpec } from "./task.ts";

/** The fields of the Docker API's Mount that matter here. */
type Mount = {
  Type?: string;
  Source?: string;
  ReadOnly?: boolean;
  VolumeOptions?: { DriverConfig?: { Name?: string; Options?: Record<string, string> } };
};

/** File systems that the `local` volume driver can mount without storing data on the host. */
const REMOTE_FILE_SYSTEMS = /^(nfs\d?|cifs|smb\d?|ceph|glusterfs|tmpfs)$/;
/** Host paths that hold sockets, devices or kernel interfaces instead of data. */
const SYSTEM_PATHS = /^\/(dev|proc|sys|run|var\/run)(\/|$)|\.sock$|^\/etc\/(localtime|timezone)$/;

/**
 * Reports whether the task mounts a named volume of the `local` driver, or a writable directory of its host. Anonymous
 * volumes do not count, because every task gets new ones.
 */
export function hasLocalData({ ContainerSpec: container }: TaskSpec): boolean {
  const { Binds = [], VolumesFrom = [], VolumeDriver } = container.EngineOptions ?? {};
  const fromLabels = Binds.map((bind): Mount => {
    const [Source = "", , options = ""] = bind.split(":");
    return {
      Type: Source.startsWith("/") ? "bind" : "volume",
      Source,
      ReadOnly: options.split(",").includes("ro"),
      ...(VolumeDriver ? { VolumeOptions: { DriverConfig: { Name: VolumeDriver } } } : {}),
    };
  });
  const mounts: Mount[] = [...(container.Mounts ?? []), ...fromLabels];
  return VolumesFrom.length > 0 || mounts.some(isLocalData);
}

function isLocalData({ Type, Source = "", ReadOnly, VolumeOptions }: Mount): boolean {
  // Docker treats a mount without a type as a bind mount.
  if (!Type || Type === "bind") return !ReadOnly && !SYSTEM_PATHS.test(Source);
  if (Type !== "volume" || Source === "") return false;
  const { Name, Options } = VolumeOptions?.DriverConfig ?? {};
  return (!Name || Name === "local") && !REMOTE_FILE_SYSTEMS.test(Options?.["type"] ?? "");
}
