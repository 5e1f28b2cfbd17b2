/**
 * Hands the data of an image's `VOLUME` from a slot's previous task to its next one.
 *
 * If the next task mounts a new named volume there (agent/specs/stacks/image-volumes.ts), the directory is renamed,
 * which is atomic. A previous task that still runs keeps writing to it, because its mount follows the directory, and
 * the new task starts only after that has stopped. If the spec of a stateful task mounts nothing there, the node adds
 * the volume that a manager would have added. A backed-up task mounts the same anonymous volume again. An
 * anonymous volume that the previous spec asked for moves only if the plan said so (TAKEOVER_LABEL).
 */
import { existsSync } from "node:fs";
import { lstat, mkdir, readdir, rename } from "node:fs/promises";
import { posix } from "node:path";
import { imageVolumeName } from "../../specs/stacks/compose/names.ts";
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import { invalid, refusal } from "../../../core/errors.ts";
import { REPOSITORY_LABEL } from "../../../core/objects/backup-labels.ts";
import {
  IMAGE_VOLUME_LABEL,
  TAKEOVER_LABEL,
  writableMountsOf,
  isBindOption,
  type Mount,
} from "../../../core/objects/local-data.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { type Task, taskName } from "../../../core/objects/task.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { hasFiles, unlistedMounts } from "../../platform/engine/anonymous-data.ts";
import { unlessMissing } from "../../platform/engine/mount-points.ts";
import {
  DISK_MARKERS,
  writeMarker,
  isAnonymousVolume,
} from "../../platform/engine/volume-markers.ts";
import { TASK_NAME_LABEL, UNLISTED_VOLUMES_LABEL } from "../../platform/host/engine-labels.ts";
import type { ContainerBody } from "./container-spec.ts";
import type { ContainerDetails, Docker } from "./docker.ts";

export const SERVICE_NAME_LABEL = "com.docker.swarm.service.name";

type Engine = Pick<
  Docker,
  | "listContainers"
  | "inspectContainer"
  | "removeContainer"
  | "imageVolumes"
  | "findVolume"
  | "volumePath"
  | "createVolume"
>;
/** A volume with files that the spec does not name. */
type Unlisted = { name: string; dir: string };

/** A slot's next task is prepared while the previous one is being stopped, and both move the same directories. */
const inTurn = oneAtATimeByKey();
const slotOf = ({ serviceName, slot }: Task) => `${serviceName}.${slot}`;

/**
 * Call before creating the container, which would fill its volumes from the image. Returns the request for the
 * container.
 * @throws {ClusterError} if the task would start empty, because the data cannot be moved into its volume.
 */
export const takeOverAnonymousVolumes = (docker: Engine, task: Task, body: ContainerBody) =>
  inTurn(slotOf(task), () => takeOver(docker, task, body));

async function takeOver(docker: Engine, task: Task, body: ContainerBody): Promise<ContainerBody> {
  const { Mounts } = body.HostConfig;
  const mounts: Mount[] = Mounts;
  const isStateful = task.serviceLabels[STATEFUL_LABEL] === "true";
  const isGuarded =
    isStateful || task.keepsVolumes !== undefined || REPOSITORY_LABEL in task.serviceLabels;
  if (task.jobIteration !== undefined || !(isGuarded || mounts.some(isOfImage))) return body;
  const last = await lastContainerOf(docker, task);
  const isAlone = isStateful || !last?.State.Running || task.desiredState === "ready";
  const standInAt = (path: string) =>
    standIn(task.serviceName, task.slot, path, task.serviceLabels);
  for (const mount of mounts.filter(
    (it) => it.VolumeOptions?.Labels?.[TAKEOVER_LABEL] && isWholeVolume(it),
  )) {
    const path = posix.resolve("/", mount.Target ?? "");
    const { Name = "", Source = "" } = last?.Mounts.find((it) => it.Destination === path) ?? {};
    const hasData = isAnonymousVolume(Name) && (await hasEntries(Source));
    const data = hasData ? { name: Name, dir: Source } : await unusedData(docker, standInAt(path));
    if (data && data.name !== mount.Source) await requireTakeover(docker, data, mount, isAlone);
  }
  const others = otherTargets(task, body);
  const declared = (isStateful ? await docker.imageVolumes(body.Image) : []).map((it) =>
    posix.resolve("/", it),
  );
  const found = await unlistedData(last);
  const unlisted = last ? unlistedMounts(last) : [];
  const listed = (last?.Mounts ?? []).filter(
    ({ Name }) => !unlisted.some((it) => it.Name === Name),
  );
  // The files at these may be in their stand-ins already.
  const former = [...unlisted.map((it) => it.Destination), ...(task.expectedPaths ?? [])];
  const added: Mount[] = [];
  for (const path of new Set([...former, ...declared])) {
    const isHere = (target = "") => posix.resolve("/", target) === path;
    const mount = mounts.find(({ Target }) => isHere(Target));
    const own = standInAt(path);
    const hadOther = listed.some(({ Destination }) => Destination === path);
    const data =
      found.get(path) ?? (isGuarded && !hadOther ? await unusedData(docker, own) : undefined);
    if (!data && !declared.includes(path)) continue;
    if (mount) {
      if (!data || data.name === mount.Source || !isWholeVolume(mount)) continue;
      if (!isOfImage(mount)) {
        if (isGuarded) await requireTakeover(docker, data, mount, isAlone);
      } else if (
        !(await moveInto(docker, data.dir, mount)) &&
        isStateful &&
        (await hasFiles(data.dir))
      )
        throw invalid(
          `volume ${mount.Source} has older data for ${path} than the previous task: delete it with "shoal volume rm --force", or give up the previous task's data and return to the older one by scaling the service to 0 and back`,
        );
    } else if (isGuarded && isAlone && !others.some(isHere)) {
      const isNamed =
        isStateful &&
        (!data || data.name === own.Source || (await moveInto(docker, data.dir, own)));
      if (isNamed) added.push(own);
      else if (data) added.push({ Type: "volume", Source: data.name, Target: path });
    }
  }
  if (added.length === 0) return body;
  return {
    ...body,
    Labels: { ...body.Labels, [UNLISTED_VOLUMES_LABEL]: added.map((it) => it.Source).join() },
    HostConfig: { ...body.HostConfig, Mounts: [...Mounts, ...added] },
  };
}

/**
 * Call after a takeover, with the paths at which the slot has had unlisted data on this node.
 * @throws {ClusterError} if that data is gone, and the spec mounts nothing of the user's choice in its place.
 */
export async function requireUnlistedData(
  docker: Engine,
  task: Task,
  body: ContainerBody,
  paths: readonly string[] = [],
): Promise<void> {
  if (paths.length === 0) return;
  const { serviceName, slot, serviceLabels } = task;
  const last = await lastContainerOf(docker, task);
  const kept = (last ? unlistedMounts(last) : []).filter(({ Source }) => existsSync(Source));
  const declared = await docker.imageVolumes(body.Image);
  const mounts: Mount[] = body.HostConfig.Mounts;
  for (const path of paths) {
    const isHere = (target = "") => posix.resolve("/", target) === path;
    const mount = mounts.find(({ Target }) => isHere(Target));
    const isNeeded = mount
      ? isOfImage(mount)
      : declared.some(isHere) && !otherTargets(task, body).some(isHere);
    if (!isNeeded || kept.some(({ Destination }) => Destination === path)) continue;
    const { Source = "" } = mount ?? standIn(serviceName, slot, path, serviceLabels);
    if (!(await docker.findVolume(Source)))
      throw refusal(
        `the data at ${path}, in a volume that only the image declares, is missing: bring its disk back, or run "docker service update --mount-add source=VOLUME,target=${path} ${serviceName}" with a new volume. If only the container was removed, name its anonymous volume instead ("docker volume ls --filter dangling=true" on its node)`,
      );
  }
}

/**
 * Moves the files of a running task's anonymous volumes at its `keptPaths` into their stand-ins, because a prune
 * deletes them with the stopped container. The volumes that take them over are not used, since the spec may change.
 */
export async function nameAnonymousVolumes(
  docker: Engine,
  task: AssignedTask,
  containerId: string,
  hold: ((volume: string) => Promise<void>) | undefined,
): Promise<void> {
  const { serviceName, slot, serviceLabels, keptPaths = [] } = task;
  const container = keptPaths.length > 0 ? await docker.inspectContainer(containerId) : undefined;
  for (const { Name = "", Source, Destination } of container?.Mounts ?? []) {
    const isKept = keptPaths.some((it) => posix.resolve("/", it) === Destination);
    if (!isKept || !isAnonymousVolume(Name)) continue;
    const own = standIn(serviceName, slot, Destination, serviceLabels);
    // The next task would not look there.
    if ((await docker.findVolume(own.Source))?.marker) continue;
    await docker.createVolume({ Name: own.Source, Labels: own.VolumeOptions.Labels });
    await hold?.(own.Source);
    // The next task would take the absence of an empty volume for a loss.
    await inTurn(
      slotOf(task),
      async () => (await isEmpty(Source)) || moveInto(docker, Source, own),
    );
  }
}

/**
 * Calls `start`. If the task has declined the files that `nameAnonymousVolumes` has kept, they then get another name,
 * so that no later task returns to them. After a failed start, a rollback must still find them.
 */
export async function settingAsideDeclined(
  docker: Engine,
  task: Task,
  mounted: readonly string[] | undefined,
  start: () => Promise<void>,
): Promise<void> {
  const { serviceName, slot, serviceLabels } = task;
  const mounts =
    mounted && serviceLabels[STATEFUL_LABEL] === "true" ? writableMountsOf(task.spec) : [];
  const declined: Unlisted[] = [];
  for (const { target } of mounts.filter(({ kind }) => kind === "volume")) {
    const own = standIn(serviceName, slot, posix.resolve("/", target), serviceLabels);
    const data = mounted?.includes(own.Source) ? undefined : await unusedData(docker, own);
    const last = data && (await lastContainerOf(docker, task));
    const former = last?.Mounts.find(({ Destination }) => Destination === own.Target);
    if (data && (!last || isAnonymousVolume(former?.Name ?? ""))) declined.push(data);
  }
  await start();
  for (const { name, dir } of declined)
    await moveInto(docker, dir, { Source: `${name}-old-${task.id.slice(0, 6)}` });
}

const isOfImage = (mount: Mount) => mount.VolumeOptions?.Labels?.[IMAGE_VOLUME_LABEL] !== undefined;

export function otherTargets(
  { spec }: Task,
  { HostConfig: { Binds = [] } }: ContainerBody,
): string[] {
  const { Tmpfs = {} } = spec.ContainerSpec.EngineOptions ?? {};
  return [...Object.keys(Tmpfs), ...Binds.map((bind) => bind.split(":")[1] ?? bind)];
}

/** Removes a stateful task's container. The slot's latest data gets a name, and earlier data stays anonymous. */
export async function removeKeepingData(docker: Engine, id: string): Promise<void> {
  const container = await docker.inspectContainer(id);
  const labels = container?.Config.Labels ?? {};
  const [service = "", name = ""] = [labels[SERVICE_NAME_LABEL], labels[TASK_NAME_LABEL]];
  const prefix = name.replace(/[^.]+$/, "");
  const slot = Number(prefix.slice(service.length + 1, -1)) || 0;
  const isLast = (await lastContainer(docker, service, prefix))?.Id === container?.Id;
  let keepsVolumes = false;
  for (const [path, { name: volume, dir }] of await unlistedData(container)) {
    if (!isAnonymousVolume(volume)) continue;
    const isMoved = isLast && (await moveInto(docker, dir, standIn(service, slot, path, labels)));
    keepsVolumes ||= !isMoved;
  }
  // The next task would take the absence of an empty volume for a loss.
  for (const { Source, Destination } of isLast && container ? unlistedMounts(container) : []) {
    const { Source: Name, VolumeOptions } = standIn(service, slot, Destination, labels);
    if (existsSync(Source) && !keepsVolumes)
      await docker.createVolume({ Name, Labels: VolumeOptions.Labels });
  }
  await docker.removeContainer(id, { keepsVolumes });
}

function standIn(service: string, slot: number, Target: string, labels: Record<string, string>) {
  const stack = labels[STACK_LABEL];
  const Labels = {
    ...(stack !== undefined && { [STACK_LABEL]: stack }),
    [IMAGE_VOLUME_LABEL]: Target,
  };
  const Source = imageVolumeName(service, Target, slot > 0 ? String(slot) : undefined);
  return { Type: "volume", Source, Target, VolumeOptions: { Labels } };
}

async function unlistedData(container: ContainerDetails | undefined) {
  const found = new Map<string, Unlisted>();
  for (const { Name, Source, Destination } of container ? unlistedMounts(container) : [])
    if (await hasEntries(Source)) found.set(Destination, { name: Name, dir: Source });
  return found;
}

/** Returns the data that a removed container has left. A volume with a marker has been in a spec, and is tracked. */
async function unusedData(docker: Engine, { Source: name }: { Source: string }) {
  const volume = await docker.findVolume(name);
  if (!volume || volume.marker) return undefined;
  const dir = await docker.volumePath(name);
  return (await isEmpty(dir)) ? undefined : { name, dir };
}

const isWholeVolume = ({ Type, Source, ReadOnly, VolumeOptions }: Mount) =>
  Type === "volume" && Boolean(Source) && !ReadOnly && !VolumeOptions?.Subpath;

/** A volume that has files is the user's choice. Nobody can tell whether one on another file system has any. */
async function requireTakeover(docker: Engine, data: Unlisted, mount: Mount, isAlone: boolean) {
  const { Source = "", Target, VolumeOptions } = mount;
  const problem = `cannot move the data at ${Target} from volume ${data.name} into ${Source}`;
  const { Name: driver, Options = {} } = VolumeOptions?.DriverConfig ?? {};
  const device = isBindOption(Options["o"]) ? Options["device"] : undefined;
  const isPlain = (!driver || driver === "local") && Object.keys(Options).length === 0;
  if (isPlain && isAlone && (await moveInto(docker, data.dir, mount))) return;
  if (!isPlain && device === undefined) return;
  const exists = device !== undefined || (await docker.findVolume(Source)) !== undefined;
  const isFilled = exists && (await hasFiles(device ?? (await docker.volumePath(Source))));
  if (isFilled || !(await hasFiles(data.dir))) return;
  throw invalid(
    isPlain && !isAlone
      ? `${problem} while the previous task runs: update the service with the order stop-first`
      : `${problem}, which has none of it: mount a new volume without driver options there, or copy the files first`,
  );
}

/** Returns false if the volume is not empty, or not a plain directory on the same disk. */
async function moveInto(docker: Engine, from: string, mount: Mount): Promise<boolean> {
  const { Source: Name = "", VolumeOptions } = mount;
  const options = await docker.createVolume({ Name, Labels: VolumeOptions?.Labels ?? {} });
  if (Object.keys(options).length > 0) return false;
  const path = await docker.volumePath(Name);
  // Another driver keeps its volumes elsewhere.
  if (posix.join(path, "../..") !== posix.join(from, "../..") || !(await isEmpty(path)))
    return false;
  // The directory of a pooled volume is a link.
  for (const dir of [from, path]) if ((await lstat(dir)).isSymbolicLink()) return false;
  // A marker names its directory, and the agent may have written one already.
  const marker = await DISK_MARKERS.read({ Mountpoint: path });
  await rename(from, path);
  if (marker) await writeMarker({ Mountpoint: path }, marker, true);
  // The engine cannot remove a volume that has no directory.
  await mkdir(from);
  return true;
}

const isEmpty = async (path: string) => (await readdir(path)).length === 0;
/** A directory that cannot be read may have data, so that is an error. */
const hasEntries = async (path: string) => (await isEmpty(path).catch(unlessMissing)) === false;

type Lister = Pick<Engine, "listContainers" | "inspectContainer">;

export const lastContainerOf = (docker: Lister, task: Task) =>
  lastContainer(docker, task.serviceName, taskName({ ...task, id: "" }));

/** Returns the slot's container that was started last. It may be of a removed service of that name. */
async function lastContainer(docker: Lister, service: string, prefix: string) {
  const listed = await docker.listContainers(`${SERVICE_NAME_LABEL}=${service}`);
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
