/**
 * Moves the data of an image's `VOLUME` from the previous task's anonymous volume into the named one that replaces it
 * (agent/specs/stacks/image-volumes.ts). The directory is renamed, which is atomic. A previous task that still runs
 * keeps writing to it, because its mount follows the directory, and the new task starts only after that has stopped.
 */
import { mkdir, readdir, rename } from "node:fs/promises";
import { IMAGE_VOLUME_LABEL } from "../../../core/objects/local-data.ts";
import { type Task, taskName } from "../../../core/objects/task.ts";
import { DISK_MARKERS, isAnonymousVolume } from "../../platform/engine/volume-markers.ts";
import { TASK_NAME_LABEL } from "../../platform/host/engine-labels.ts";
import type { VolumeBody } from "./container-spec.ts";
import type { Docker } from "./docker.ts";

/** Call after creating the volumes and before creating the container, which would fill them from the image. */
export async function takeOverAnonymousVolumes(
  docker: Pick<Docker, "listContainers" | "inspectContainer" | "volumePath">,
  task: Task,
  volumes: readonly VolumeBody[],
): Promise<void> {
  for (const { Name, Labels } of volumes) {
    const target = Labels?.[IMAGE_VOLUME_LABEL];
    if (target === undefined) continue;
    const path = await docker.volumePath(Name);
    if (!(await isEmpty(path))) continue;
    const { Mounts = [] } = (await lastContainer(docker, task)) ?? {};
    const old = Mounts.find(({ Destination }) => Destination === target);
    if (!old?.Name || !isAnonymousVolume(old.Name) || (await isEmpty(old.Source))) continue;
    // A marker names its directory, and the agent may have written one already.
    const marker = await DISK_MARKERS.read({ Mountpoint: path });
    await rename(old.Source, path);
    if (marker) await DISK_MARKERS.write({ Mountpoint: path }, marker);
    // The engine cannot remove a volume that has no directory.
    await mkdir(old.Source);
  }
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
