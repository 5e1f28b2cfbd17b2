/**
 * Hands the data of an image's `VOLUME` from a slot's previous task to its next one.
 *
 * If the next task mounts a new named volume there (agent/specs/stacks/image-volumes.ts), the directory is renamed,
 * which is atomic. A previous task that still runs keeps writing to it, because its mount follows the directory, and
 * the new task starts only after that has stopped. Otherwise a stateful or backed-up task mounts the same volume.
 */
import { existsSync } from "node:fs";
import { mkdir, readdir, rename } from "node:fs/promises";
import { posix } from "node:path";
import { REPOSITORY_LABEL } from "../../../core/objects/backup-labels.ts";
import { IMAGE_VOLUME_LABEL } from "../../../core/objects/local-data.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { type Task, taskName } from "../../../core/objects/task.ts";
import { DISK_MARKERS, isAnonymousVolume } from "../../platform/engine/volume-markers.ts";
import { TASK_NAME_LABEL } from "../../platform/host/engine-labels.ts";
import type { ContainerBody } from "./container-spec.ts";
import type { Docker } from "./docker.ts";

type Mount = {
  Type?: string;
  Source?: string;
  Target?: string;
  ReadOnly?: boolean;
  VolumeOptions?: { Labels?: Record<string, string>; DriverConfig?: object; Subpath?: string };
};
type Engine = Pick<Docker, "listContainers" | "inspectContainer" | "volumePath" | "createVolume">;

/**
 * Call before creating the container, which would fill its volumes from the image. Returns the request for the
 * container.
 */
export async function takeOverAnonymousVolumes(
  docker: Engine,
  task: Task,
  body: ContainerBody,
): Promise<ContainerBody> {
  const { Mounts, Binds = [] } = body.HostConfig;
  const mounts: Mount[] = Mounts;
  const isSlotKept = task.slot > 0 && task.serviceLabels[STATEFUL_LABEL] === "true";
  const isGuarded = isSlotKept || REPOSITORY_LABEL in task.serviceLabels;
  const isOfImage = (mount: Mount) =>
    mount.VolumeOptions?.Labels?.[IMAGE_VOLUME_LABEL] !== undefined;
  if (task.jobIteration !== undefined || !(isGuarded || mounts.some(isOfImage))) return body;
  const last = await lastContainer(docker, task);
  const { Tmpfs = {} } = task.spec.ContainerSpec.EngineOptions ?? {};
  const others = [...Object.keys(Tmpfs), ...Binds.map((bind) => bind.split(":")[1] ?? bind)];
  const kept: Mount[] = [];
  for (const { Name = "", Source, Destination, RW } of last?.Mounts ?? []) {
    if (!RW || !isAnonymousVolume(Name) || !existsSync(Source) || (await isEmpty(Source))) continue;
    const isHere = (target = "") => posix.resolve("/", target) === Destination;
    const mount = mounts.find(({ Target }) => isHere(Target));
    // In a start-first update, both tasks would write to the files.
    const isAlone = isSlotKept || !last?.State.Running || task.desiredState === "ready";
    if (mount && (isOfImage(mount) || (isGuarded && isAlone)))
      await moveInto(docker, Source, mount);
    else if (!mount && isGuarded && isAlone && !others.some(isHere))
      kept.push({ Type: "volume", Source: Name, Target: Destination });
  }
  return { ...body, HostConfig: { ...body.HostConfig, Mounts: [...Mounts, ...kept] } };
}

async function moveInto(docker: Engine, from: string, mount: Mount): Promise<void> {
  const { Type, Source: Name, ReadOnly, VolumeOptions } = mount;
  if (Type !== "volume" || !Name || ReadOnly || VolumeOptions?.Subpath) return;
  if (
    VolumeOptions?.DriverConfig ||
    Object.keys(await docker.createVolume({ Name, Labels: VolumeOptions?.Labels ?? {} })).length > 0
  )
    return;
  const path = await docker.volumePath(Name);
  // Another driver keeps its volumes elsewhere.
  if (posix.join(path, "../..") !== posix.join(from, "../..") || !(await isEmpty(path))) return;
  // A marker names its directory, and the agent may have written one already.
  const marker = await DISK_MARKERS.read({ Mountpoint: path });
  await rename(from, path);
  if (marker) await DISK_MARKERS.write({ Mountpoint: path }, marker);
  // The engine cannot remove a volume that has no directory.
  await mkdir(from);
}

const isEmpty = async (path: string) => (await readdir(path)).length === 0;

/** Returns the slot's container that was started last. */
async function lastContainer(
  docker: Pick<Docker, "listContainers" | "inspectContainer">,
  task: Task,
) {
  const prefix = taskName({ ...task, id: "" });
  const listed = await docker.listContainers(`com.docker.swarm.service.id=${task.serviceId}`);
  const inSlot = listed.filter(({ labels }) => labels[TASK_NAME_LABEL]?.startsWith(prefix));
  const all = await Promise.all(inSlot.map(({ id }) => docker.inspectContainer(id)));
  return all
    .flatMap((it) => (it && it.State.Status !== "created" ? it : []))
    .sort(
      (a, b) =>
        Number(a.State.Running) - Number(b.State.Running) ||
        Date.parse(a.State.StartedAt) - Date.parse(b.State.StartedAt),
    )
    .at(-1);
}
