/** Names the volumes, subpaths and host directories that a task mounts. */
import {
  dataBindPaths,
  isOfHost,
  plainPath,
  readBindPaths,
  remoteVolumeMounts,
} from "../objects/local-data.ts";
import { type VolumeTask, volumesOf } from "../volumes/task-volumes.ts";

const ownPaths = (paths: string[]) => paths.map(plainPath).filter((it) => !isOfHost(it));

export const writtenBy = (task: VolumeTask) => [
  ...volumesOf(task).flatMap(({ name, isWritable, subpath }) =>
    isWritable ? [name, subpath].filter(Boolean).join("/") : [],
  ),
  ...remoteVolumeMounts(task.spec).map(({ name }) => name),
  ...ownPaths(dataBindPaths(task.spec)),
];

export const mountedBy = (task: VolumeTask) => [
  ...writtenBy(task),
  ...volumesOf(task).map(({ name }) => name),
  ...(task.spec.ContainerSpec.Mounts ?? []).flatMap(({ Type, Source }) =>
    Type === "volume" && typeof Source === "string" && Source !== "" ? Source : [],
  ),
  ...ownPaths(readBindPaths(task.spec)),
];
