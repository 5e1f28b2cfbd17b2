/** Turns a task's mounts of bundles into mounts that the engine understands. No I/O. */
import { posix } from "node:path";
import { invalid } from "../../../core/errors.ts";
import {
  BUNDLE_LABEL,
  bundleOf,
  CONFLICT_POLICIES,
  type ConflictPolicy,
  ON_CONFLICT_LABEL,
} from "../../../core/objects/project-files.ts";
import type { Task } from "../../../core/objects/task.ts";
import { PROJECT_ACCESS_LABEL, PROJECT_PATH_LABEL } from "../../../core/objects/stack.ts";
import { type Owner, SINGLE_FILE } from "../../specs/images/bundle.ts";

type Mount = {
  Type?: string;
  Source?: string;
  Target?: string;
  ReadOnly?: boolean;
  VolumeOptions?: { Labels?: Record<string, string>; Subpath?: string };
  ImageOptions?: { Subpath?: string };
};

/** Docker cannot create a mount point in a read-only mount. `path` is relative to that mount. */
export type MountPoint = { path: string; isFile?: true; hostPath?: string };

type Common = {
  reference: string;
  /** The name for messages. */
  label: string;
  /** With `userns-remap`, the host's IDs of the container's root. */
  root: Owner;
  mountPoints: MountPoint[];
};
export type TreeMount = Common & { key: string; isFile: boolean };
export type VolumeMount = Common & {
  volume: string;
  isWritable: boolean;
  onConflict: ConflictPolicy | undefined;
  rollback?: Task["rollback"];
  /** Where the container gets the volume's only file. */
  fileTarget?: string;
};
/** A writable directory without project files. */
export type EmptyMount = Pick<VolumeMount, "label" | "root" | "volume"> & { access?: string };
export type ProjectMount = TreeMount | VolumeMount | EmptyMount;

export type MountInput = {
  /** The mounts as the spec has them, in which the references were authorized, and with expanded templates. */
  written: Mount[];
  expanded: Mount[];
  fileTargets: string[];
  /** The targets of the `Tmpfs` option, and the entries of `Binds`. */
  tmpfsTargets: string[];
  binds: string[];
  /** The label of the service, which an operator can set without the project. */
  onConflict: string | undefined;
  rollback?: Task["rollback"];
  dir: string;
  root: Owner;
};

export const projectFilesDir = (dataDir: string) => posix.join(dataDir, "files");
export const treesDir = (dir: string) => posix.join(dir, "trees");
/** The directory above keeps the time of the last use, which containers must not see change. */
export const treePath = (dir: string, key: string) => posix.join(treesDir(dir), key, "root");

/** `mounts` are the others and the volumes. `trees` are to be mounted read-only. */
export function planProjectMounts(input: MountInput) {
  const { written, expanded, dir, root } = input;
  const points: MountPoint[] = [
    ...expanded.map(({ Type, Source = "", Target = "", VolumeOptions, ImageOptions }) => ({
      path: Target,
      ...((VolumeOptions ?? ImageOptions)?.Subpath === SINGLE_FILE && { isFile: true as const }),
      ...(Type === "bind" && { hostPath: Source }),
    })),
    ...input.fileTargets.map((path) => ({ path, isFile: true as const })),
    ...input.tmpfsTargets.map((path) => ({ path })),
    ...input.binds
      .map((bind) => bind.split(":"))
      .map(([hostPath = "", path = ""]) => ({ path, hostPath })),
  ];
  const projectMounts: ProjectMount[] = [];
  const trees: { source: string; target: string }[] = [];
  const mounts = expanded.flatMap((mount, at): Mount[] => {
    const reference = bundleOf(written[at] ?? {});
    const { Type, Source: volume = "", Target: target = "", ReadOnly, VolumeOptions } = mount;
    if (reference === undefined) {
      const label = VolumeOptions?.Labels?.[PROJECT_PATH_LABEL];
      const access = VolumeOptions?.Labels?.[PROJECT_ACCESS_LABEL];
      if (Type === "volume" && volume && label && !ReadOnly && !VolumeOptions?.Subpath)
        projectMounts.push({ label, root, volume, ...(access && { access }) });
      return [mount];
    }
    const mountPoints = pointsBelow(target, points);
    const common = { reference, label: target, root, mountPoints };
    if (Type === "image") {
      const { Subpath = "" } = mount.ImageOptions ?? {};
      if (Subpath !== "" && Subpath !== SINGLE_FILE)
        throw invalid(`Cannot mount the subpath ${Subpath} of project files at ${target}`);
      const key = Bun.SHA256.hash(JSON.stringify([reference, root, mountPoints]), "hex");
      projectMounts.push({ ...common, key, isFile: Subpath !== "" });
      trees.push({ source: posix.join(treePath(dir, key), Subpath), target });
      return [];
    }
    // The volume would keep the labels of the task that created it.
    const {
      [BUNDLE_LABEL]: _bundle,
      [ON_CONFLICT_LABEL]: policy,
      ...Labels
    } = VolumeOptions?.Labels ?? {};
    const { Subpath, ...options } = { ...VolumeOptions, Labels };
    const isFile = Subpath === SINGLE_FILE;
    projectMounts.push({
      ...common,
      ...(isFile && { fileTarget: target }),
      label: Labels[PROJECT_PATH_LABEL] ?? target,
      volume,
      isWritable: !ReadOnly,
      ...(input.rollback && { rollback: input.rollback }),
      onConflict: CONFLICT_POLICIES.find((it) => it === (input.onConflict ?? policy)),
    });
    // Only a volume that is mounted somewhere is safe from pruning.
    if (isFile)
      return [{ ...mount, Target: `/.shoal/${at}`, ReadOnly: true, VolumeOptions: options }];
    return [{ ...mount, VolumeOptions: { ...VolumeOptions, Labels } }];
  });
  return { mounts, trees, projectMounts };
}

function pointsBelow(target: string, points: MountPoint[]): MountPoint[] {
  return points
    .map((it) => ({ ...it, path: posix.relative(target, posix.resolve("/", it.path)) }))
    .filter(({ path }) => path !== "" && path.split("/")[0] !== "..");
}
