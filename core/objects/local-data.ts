/** Determines whether a task's mounts hold data that exists only on its host. */
import { bundleOf } from "./project-files.ts";
import type { TaskSpec } from "./task.ts";

/** The fields of the Docker API's Mount that matter here. */
export type Mount = {
  Type?: string;
  Source?: string;
  Target?: string;
  ReadOnly?: boolean;
  VolumeOptions?: {
    Labels?: Record<string, string>;
    Subpath?: string;
    NoCopy?: boolean;
    DriverConfig?: { Name?: string; Options?: Record<string, string> };
  };
};

/** The label of a named volume that stands in for an image's `VOLUME`. Its value is the path in the container. */
export const IMAGE_VOLUME_LABEL = "shoal.image.volume";
/** The label of a volume mount that takes over the files of the anonymous volume which the previous task had there. */
export const TAKEOVER_LABEL = "shoal.project.takeover";

/** File systems that the `local` volume driver can mount without storing data on the host. */
const REMOTE_FILE_SYSTEMS = /^(nfs\d?|cifs|smb\d?|ceph|glusterfs|tmpfs)$/;
/** Host paths that hold sockets, devices or kernel interfaces instead of data. */
const SYSTEM_PATHS = /^\/(dev|proc|sys|run|var\/run)(\/|$)|\.sock$|^\/etc\/(localtime|timezone)$/;
/** What a host or its engine records about itself, and log shippers and exporters read. */
const HOST_RECORDS =
  /^\/var\/(log|lib\/(docker(?!\/volumes\/.)|containerd))(\/|$)|\/docker\/containers\/?$/;

/**
 * Reports whether the task mounts a named volume of the `local` driver, or a writable directory of its host. Anonymous
 * volumes do not count, because every task gets new ones.
 */
export function hasLocalData(spec: TaskSpec): boolean {
  const { VolumesFrom = [] } = spec.ContainerSpec.EngineOptions ?? {};
  return VolumesFrom.length > 0 || mountsOf(spec).some(isLocalData);
}

/** A mount with an SELinux option is only among the binds. */
export const hasMounts = ({ ContainerSpec }: TaskSpec) =>
  (ContainerSpec.Mounts ?? ContainerSpec.EngineOptions?.Binds) !== undefined;

/** A mount of a named volume of the `local` driver. `name` may contain templates. */
export type VolumeMount = {
  name: string;
  isWritable: boolean;
  device?: string;
  imagePath?: string;
  subpath?: string;
};

/** Returns the task's mounts of named volumes whose data is stored on its host. */
export function localVolumeMounts(spec: TaskSpec): VolumeMount[] {
  if (!hasMounts(spec)) return [];
  return mountsOf(spec)
    .filter((mount) => mount.Type === "volume" && isLocalData(mount))
    .map(({ Source = "", ReadOnly, VolumeOptions }) => {
      const device = VolumeOptions?.DriverConfig?.Options?.["device"];
      const imagePath = VolumeOptions?.Labels?.[IMAGE_VOLUME_LABEL];
      return {
        name: Source,
        isWritable: !ReadOnly,
        ...(device && { device }),
        ...(imagePath && { imagePath }),
        ...(VolumeOptions?.Subpath && { subpath: VolumeOptions.Subpath }),
      };
    });
}

/** Returns the task's writable named volumes on a network file system or of another driver, each with its storage. */
export function remoteVolumeMounts(
  spec: TaskSpec,
): { name: string; storage: string; subpath?: string }[] {
  if (!hasMounts(spec)) return [];
  return mountsOf(spec).flatMap((mount) => {
    const { Type, Source: name, ReadOnly, VolumeOptions } = mount;
    const { type, device, o = "" } = VolumeOptions?.DriverConfig?.Options ?? {};
    if (Type !== "volume" || !name || ReadOnly || type === "tmpfs" || isLocalData(mount)) return [];
    const address = /(?:^|,)addr=([^,]*)/.exec(o)?.[1] ?? "";
    const storage =
      device === undefined ? name : `${address}${device.replace(/(?<=[^:/])\/+$/, "")}`;
    return { name, storage, ...(VolumeOptions?.Subpath && { subpath: VolumeOptions.Subpath }) };
  });
}

/** Reports whether the task writes to a volume whose storage other nodes may reach. */
export const mayShareData = (spec: TaskSpec) =>
  remoteVolumeMounts(spec).length > 0 ||
  localVolumeMounts(spec).some(({ isWritable, device }) => isWritable && device);

/** Returns the task's named volumes in memory, through which services share files such as sockets. */
export function tmpfsVolumeMounts(spec: TaskSpec): VolumeMount[] {
  return (spec.ContainerSpec.Mounts ? mountsOf(spec) : []).flatMap(
    ({ Type, Source: name, ReadOnly, VolumeOptions }) =>
      Type === "volume" && name && VolumeOptions?.DriverConfig?.Options?.["type"] === "tmpfs"
        ? { name, isWritable: !ReadOnly }
        : [],
  );
}

/** Returns the paths at which named volumes stand in for those of the image. */
export const imageVolumePaths = (spec: TaskSpec) =>
  localVolumeMounts(spec).flatMap(({ imagePath }) => imagePath ?? []);

/** Reports whether one of the task's volumes gets the files of an earlier task's anonymous one. */
export const takesOverVolume = (spec: TaskSpec) =>
  mountsOf(spec).some(({ VolumeOptions }) => VolumeOptions?.Labels?.[TAKEOVER_LABEL]);

/** Returns the mounts of `spec` that take over the files of an anonymous volume of `former`. */
export function takeoverMounts(spec: TaskSpec, former: TaskSpec): Record<string, unknown>[] {
  const pathOf = (target = "") => plainPath(`/${target}`);
  const paths = writableMountsOf(former).flatMap(({ kind, target }) =>
    kind === "anonymous" ? pathOf(target) : [],
  );
  return mountsOf(spec).filter(
    ({ Target, VolumeOptions }) =>
      VolumeOptions?.Labels?.[TAKEOVER_LABEL] && paths.includes(pathOf(Target)),
  );
}

/** Returns the task's writable bind mounts of host directories, which shoal does not move. */
export function dataBindPaths(spec: TaskSpec): string[] {
  return mountsOf(spec)
    .filter((mount) => mount.Type !== "volume" && isLocalData(mount))
    .map(({ Source = "" }) => Source);
}

/** Drops repeated and trailing slashes, and the parts that are `.`. */
export const plainPath = (path: string) =>
  path.replaceAll(/(\/\.?(?=\/|$))+\/?/g, "/").replace(/(?<=.)\/$/, "");

/** Reports whether one of the plain paths is `path`, contains it or lies in it. */
export const overlaps = (paths: readonly string[], path: string) =>
  paths.some((it) => `${it}/`.startsWith(`${path}/`) || path.startsWith(`${it}/`));

/** Returns the names of the volumes into whose directories the task's bind mounts and devices lead. */
export const volumesByPath = (spec: TaskSpec) =>
  [
    ...dataBindPaths(spec),
    ...localVolumeMounts(spec).flatMap(({ device }) => device ?? []),
  ].flatMap((path) => /\/volumes\/([^/]+)\/_data(\/|$)/.exec(path)?.[1] ?? []);

/** Reports whether a directory belongs to its host, even if the mount lacks `:ro`. */
export const isOfHost = (path: string) =>
  HOST_RECORDS.test(path) ||
  /^\/(|etc|tmp|var\/tmp)$|^\/(boot|lib|usr\/(bin|lib)|etc\/(ssl|pki))(\/|$)/.test(path);

/** Returns the task's bind mounts, except those of devices, kernel interfaces and single sockets. */
export function hostDirectoryMounts(spec: TaskSpec): VolumeMount[] {
  return mountsOf(spec).flatMap(({ Type = "bind", Source: name = "", ReadOnly }) =>
    Type === "bind" && (!SYSTEM_PATHS.test(name) || /^(\/var)?\/run\/[^.]+$/.test(name))
      ? { name, isWritable: !ReadOnly }
      : [],
  );
}

/** Returns the host's files and directories that the task only reads, except those that each host creates. */
export const readBindPaths = (spec: TaskSpec) =>
  hostDirectoryMounts(spec).flatMap(({ name, isWritable }) =>
    isWritable || SYSTEM_PATHS.test(name) || HOST_RECORDS.test(name) ? [] : name,
  );

/** Returns the volumes, with their subpaths, and the host directories to which the spec's tasks write. */
export const writtenDataOf = ({ TaskTemplate }: { TaskTemplate: TaskSpec }) => [
  ...localVolumeMounts(TaskTemplate).flatMap(({ name, isWritable, subpath }) =>
    isWritable ? withSubpath(name, subpath) : [],
  ),
  ...dataBindPaths(TaskTemplate),
];

const withSubpath = (name: string, subpath: string | undefined) =>
  subpath ? `${name}/${subpath}` : name;

/** Like `writtenDataOf`, with the network volumes. Their storage stands for them, because it can have several names. */
export const allDataOf = (spec: { TaskTemplate: TaskSpec }) => [
  ...writtenDataOf(spec),
  ...remoteVolumeMounts(spec.TaskTemplate).map((it) => withSubpath(it.storage, it.subpath)),
];

/** Reports whether `to` has the volume of `entry`, but with another subpath. No record raises an alert for that. */
export function isOtherPart(
  entry: string,
  to: { TaskTemplate: TaskSpec },
  from: { TaskTemplate: TaskSpec },
) {
  const remote = remoteVolumeMounts(from.TaskTemplate).find(
    (it) => withSubpath(it.storage, it.subpath) === entry,
  );
  // An address may have slashes of its own, so it is left out.
  const partsOf = (spec: typeof to) =>
    remote
      ? remoteVolumeMounts(spec.TaskTemplate).flatMap(({ storage, subpath }) =>
          storage === remote.storage ? withSubpath("", subpath) : [],
        )
      : writtenDataOf(spec);
  const [kept, present] = [partsOf(to), partsOf(from)];
  const data = remote ? withSubpath("", remote.subpath) : entry;
  if ((!remote && data.startsWith("/")) || kept.includes(data)) return false;
  // A mount that stays shows the files of a subpath that was added inside it.
  if (kept.some((it) => present.includes(it) && data.startsWith(`${it}/`))) return false;
  return kept.some((it) => it.split("/")[0] === data.split("/")[0]);
}

/** Describes each writable mount of a named volume, and optionally of a host directory, together with its path. */
export function writtenMountsOf(spec: TaskSpec, hasDirectories: boolean): string[] {
  return mountsOf(spec).flatMap((mount) => {
    const { Type, Source, Target = "", ReadOnly, VolumeOptions } = mount;
    const { type, device } = VolumeOptions?.DriverConfig?.Options ?? {};
    const isData = Type === "volume" ? type !== "tmpfs" : hasDirectories && isLocalData(mount);
    if (!isData || !Source || ReadOnly) return [];
    const data = [Source, VolumeOptions?.Subpath].filter(Boolean).join("/");
    return `${data}${device ? ` (${device})` : ""} at ${Target.replace(/(?<=.)\/+$/, "")}`;
  });
}

export type MountKind =
  "volume" | "image-volume" | "project-files" | "bind" | "anonymous" | "remote" | "volumes-from";
export type WritableMount = { kind: MountKind; source: string; target: string };

/** Returns every mount to which the task can write data that is not in memory. */
export function writableMountsOf(spec: TaskSpec): WritableMount[] {
  const kindOf = (mount: Mount): MountKind | undefined => {
    const { Type, Source, ReadOnly, VolumeOptions } = mount;
    if (Type !== "volume") return isLocalData(mount) ? "bind" : undefined;
    if (ReadOnly || VolumeOptions?.DriverConfig?.Options?.["type"] === "tmpfs") return undefined;
    if (!isLocalData(mount)) return Source ? "remote" : "anonymous";
    if (bundleOf(mount)) return "project-files";
    return VolumeOptions?.Labels?.[IMAGE_VOLUME_LABEL] ? "image-volume" : "volume";
  };
  const own = mountsOf(spec).flatMap((mount) => {
    const kind = kindOf(mount);
    return kind ? { kind, source: mount.Source ?? "", target: mount.Target ?? "" } : [];
  });
  const { VolumesFrom = [] } = spec.ContainerSpec.EngineOptions ?? {};
  const borrowed = VolumesFrom.filter((it) => !it.endsWith(":ro"));
  return [
    ...own,
    ...borrowed.map((source) => ({ kind: "volumes-from" as const, source, target: "" })),
  ];
}

/** Returns the pairs of volumes or host directories of which `to` has the second where `from` has the first. */
export function replacedSourcesOf(from: TaskSpec, to: TaskSpec): [string, string][] {
  const [before = [], after = []] = [from, to].map((spec) =>
    writableMountsOf(spec)
      .map(({ source, target }) => ({ source, at: plainPath(target) }))
      .sort((a, b) => b.at.length - a.at.length),
  );
  return [...before, ...after].flatMap(({ at }): [string, string][] => {
    const [former, next] = [before, after].map(
      (mounts) => mounts.find((it) => `${at}/`.startsWith(`${it.at}/`))?.source,
    );
    return former && next && former !== next ? [[former, next]] : [];
  });
}

/** Returns the path within `outer` that a mount of `inner` hides, if the task has no other mount of `outer`. */
export function hiddenPathOf(spec: TaskSpec, inner: string, outer: string): string | undefined {
  const [[at, second] = [], paths = []] = [outer, inner].map((source) =>
    mountPathsOf(spec, source),
  );
  return at && !second ? paths.find((it) => it.startsWith(`${at}/`))?.slice(at.length) : undefined;
}

export const mountPathsOf = (spec: TaskSpec, source: string) =>
  mountsOf(spec).flatMap(({ Source, Target = "" }) => (Source === source ? plainPath(Target) : []));

/** Describes the first path at which `from` writes data, and `to` mounts something else. */
export function findSwappedData(
  from: TaskSpec,
  to: TaskSpec,
  ignored?: RegExp,
): string | undefined {
  const pathOf = ({ Target = "" }: Mount) => Target.replace(/(?<=.)\/+$/, "");
  // A network volume needs another name to change its options, and may keep its files.
  const storages = new Map(
    [from, to].flatMap(remoteVolumeMounts).map(({ name, storage }) => [name, storage]),
  );
  const dataOf = ({ Source = "", VolumeOptions }: Mount) =>
    [storages.get(Source) ?? Source, VolumeOptions?.Subpath].filter(Boolean).join("/");
  const isNamedVolume = ({ Type, Source, VolumeOptions }: Mount) =>
    Type === "volume" && Source && VolumeOptions?.DriverConfig?.Options?.["type"] !== "tmpfs";
  const isData = (it: Mount) => isLocalData(it) || isNamedVolume(it);
  for (const mount of mountsOf(from).filter((it) => isData(it) && !it.ReadOnly)) {
    const next = mountsOf(to).find((it) => pathOf(it) === pathOf(mount));
    if (next && dataOf(next) !== dataOf(mount))
      return `other data at ${pathOf(mount)}, where it now has ${dataOf(mount)}`;
    const isOuter = (it: Mount) => isData(it) && pathOf(mount).startsWith(`${pathOf(it)}/`);
    const [outer] = mountsOf(to)
      .filter(isOuter)
      .sort((a, b) => pathOf(b).length - pathOf(a).length);
    const part = outer && `${dataOf(outer)}${pathOf(mount).slice(pathOf(outer).length)}`;
    if (!next && part && part !== dataOf(mount) && !ignored?.test(pathOf(mount)))
      return `other data at ${pathOf(mount)}, where it now has ${dataOf(mount)}`;
    const isNew = (it: Mount) => !mountsOf(from).some((other) => pathOf(other) === pathOf(it));
    const inner = mountsOf(to).find(
      (it) =>
        isLocalData(it) &&
        !ignored?.test(pathOf(it)) &&
        isNew(it) &&
        pathOf(it).startsWith(`${pathOf(mount)}/`),
    );
    if (inner) return `other data at ${pathOf(inner)}, where it now has a part of ${dataOf(mount)}`;
  }
  return undefined;
}

/** Returns the mounts, including those that the engine gets as `Binds`. */
export function mountsOf({ ContainerSpec: container }: TaskSpec): Mount[] {
  const { Binds = [], VolumeDriver } = container.EngineOptions ?? {};
  const fromLabels = Binds.map((bind): Mount => {
    const [Source = "", Target = "", options = ""] = bind.split(":");
    return {
      Type: Source.startsWith("/") ? "bind" : "volume",
      Source,
      Target,
      ReadOnly: options.split(",").includes("ro"),
      ...(VolumeDriver ? { VolumeOptions: { DriverConfig: { Name: VolumeDriver } } } : {}),
    };
  });
  return [...(container.Mounts ?? []), ...fromLabels];
}

function isLocalData({ Type, Source = "", ReadOnly, VolumeOptions }: Mount): boolean {
  // Docker treats a mount without a type as a bind mount.
  if (!Type || Type === "bind") return !ReadOnly && !SYSTEM_PATHS.test(Source);
  if (Type !== "volume" || Source === "") return false;
  const { Name, Options } = VolumeOptions?.DriverConfig ?? {};
  return (!Name || Name === "local") && !isRemoteFileSystem(Options?.["type"]);
}

/** Reports whether a `local` volume with this `o` option has its data in the directory `device`. */
export const isBindOption = (options = "") => /(^|,)r?bind(,|$)/.test(options);

/** Reports whether a `local` volume with this `type` option keeps no data on its host. */
export function isRemoteFileSystem(type: string | undefined): boolean {
  return REMOTE_FILE_SYSTEMS.test(type ?? "");
}

/** Reports whether a node would give this name to the volume that an image declares for the slot. */
export function isStandInName(name: string, serviceName: string, slot: number): boolean {
  const key = name.startsWith(`${serviceName}_`) ? name.slice(serviceName.length + 1) : "";
  const match = /^[a-zA-Z\d-]+-[\da-f]{6}(?:-(\d+))?$/.exec(key);
  return match !== null && (match[1] ?? "0") === `${slot}`;
}

/** Returns the readable part of the name of a volume that stands for a path. */
export function pathWords(path: string): string {
  const words = path.match(/[a-zA-Z0-9]+/g) ?? ["project"];
  return words.join("-").slice(-24).replace(/^-/, "");
}

/** Returns what the spec mounts at the path of this stand-in. The digest in its name cannot be computed here. */
export function mountAtStandIn(
  spec: TaskSpec,
  name: string,
  serviceName: string,
): Mount | undefined {
  const words = /^(.+)-[\da-f]{6}(?:-\d+)?$/.exec(name.slice(serviceName.length + 1))?.[1];
  const { Tmpfs = {} } = spec.ContainerSpec.EngineOptions ?? {};
  const inMemory = Object.keys(Tmpfs).map((Target) => ({ Type: "tmpfs", Target }));
  return [...mountsOf(spec), ...inMemory].find(({ Target = "" }) => pathWords(Target) === words);
}

/** Returns a writable volume or host directory that has the same name for all replicas. */
export function commonDataOf(spec: TaskSpec): string | undefined {
  return writableMountsOf(spec).find(
    ({ kind, source }) => ["volume", "bind"].includes(kind) && !source.includes("{{"),
  )?.source;
}
