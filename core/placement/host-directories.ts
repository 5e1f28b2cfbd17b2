/**
 * Finds the node on which a slot has written to a host directory. No volume record would lead it back after its
 * service, its label or the mount has been gone for a while.
 */
import { isScheduled } from "../objects/job-schedule.ts";
import { initScriptsOf } from "../objects/data-paths.ts";
import type { NodeId } from "../ids.ts";
import type { HostDirectory } from "../objects/cluster.ts";
import {
  dataBindPaths,
  isOfHost,
  localVolumeMounts,
  overlaps,
  plainPath,
  readBindPaths,
  type VolumeMount,
  writtenDataOf,
} from "../objects/local-data.ts";
import { isCalling } from "../objects/named-hosts.ts";
import { isSchedulable, type NodeObject } from "../objects/node.ts";
import {
  isJob,
  completionsOf,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../objects/service.ts";
import { ARRIVAL_MS, STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isStateful, mayRoam, ownDirectoriesOf } from "../objects/stateful.ts";
import { hasStarted, type Task, type TaskSpec } from "../objects/task.ts";
import type { Volume, VolumeUser } from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { checksumOf } from "../text.ts";
import { nextTaskOf, programOf, volumesOf } from "../volumes/task-volumes.ts";
import { matchesConstraints } from "./constraint.ts";
import { lastStarted, type Place } from "./data-places.ts";
import { tasksInSlot } from "./slot.ts";

export const directoriesIn = (view: ClusterView) => view.cluster()?.hostDirectories ?? [];
export const constraintsOf = (spec: TaskSpec) => spec.Placement?.Constraints ?? [];
export const stackOf = ({ Labels }: ServiceSpec) => Labels?.[STACK_LABEL];

export const devicesOf = (spec: TaskSpec) =>
  localVolumeMounts(spec).flatMap(({ device, isWritable }) =>
    isWritable && device?.startsWith("/") ? device : [],
  );
/** A `device` is the same directory under another volume name too. */
export const pathsOf = (spec: TaskSpec) =>
  [...dataBindPaths(spec), ...devicesOf(spec)].map(plainPath);
/** The label is about host directories, and a `device` still holds the slot to its node. */
const isWaived = (spec: ServiceSpec) => mayRoam(spec) && devicesOf(spec.TaskTemplate).length === 0;
const followed = (spec: ServiceSpec, paths: string[]) =>
  mayRoam(spec)
    ? paths.filter((it) => devicesOf(spec.TaskTemplate).map(plainPath).includes(it))
    : paths;

/** Returns a path and the directories that contain it. */
const chainOf = (path: string) =>
  path
    .split("/")
    .filter(Boolean)
    .map((_, at, parts) => `/${parts.slice(0, at + 1).join("/")}`);

const indexes = new WeakMap<readonly HostDirectory[], Map<string, HostDirectory[]>>();

/** Returns the records of these directories, of those in them, and of those that contain them. */
export function directoriesAt(view: ClusterView, paths: readonly string[]): HostDirectory[] {
  const all = directoriesIn(view);
  if (all.length === 0) return [];
  const index = indexes.getOrInsertComputed(all, () => {
    const lists = new Map<string, HostDirectory[]>();
    for (const it of all)
      for (const key of [`=${it.path}`, ...chainOf(it.path)]) lists.getOrInsert(key, []).push(it);
    return lists;
  });
  const keys = paths.flatMap((path) => [path, ...chainOf(path).map((it) => `=${it}`)]);
  return [...new Set(keys.flatMap((key) => index.get(key) ?? []))];
}

export const programKeyOf = (spec: TaskSpec) => checksumOf(programOf(spec));

/** Reports whether the record's service has had the same name in its file, as in a project that has been renamed. */
export function isNamesake({ service, stack }: HostDirectory, spec: ServiceSpec): boolean {
  const own = stackOf(spec);
  return own !== undefined && service === `${stack}${spec.Name.slice(own.length)}`;
}

/** Reports whether the record is of the spec's stack, or of a service that it has had under another project name. */
const isOfProject = (view: ClusterView, record: HostDirectory, spec: ServiceSpec) =>
  record.stack !== undefined &&
  (record.stack === stackOf(spec) ||
    (!view.serviceByName(record.service) &&
      view.serviceByName(`${stackOf(spec)}${record.service.slice(record.stack.length)}`) !==
        undefined));

export const hostOf = (node: NodeObject | undefined) =>
  node?.engineId ? `${node.description?.Hostname} ${node.engineId}` : "";

/** A host that joins again is a new node. */
export function presentNodeOf(
  view: ClusterView,
  { nodeId, host }: Pick<HostDirectory, "nodeId" | "host">,
): NodeId {
  const isUp = (node: NodeObject | undefined) => node && node.status.state !== "down";
  if (host === "" || isUp(view.node(nodeId))) return nodeId;
  return view.nodes().find((it) => isUp(it) && hostOf(it) === host)?.id ?? nodeId;
}

/** Returns the service of the record, if that is still to write there. */
export function writerOf(
  view: Pick<ClusterView, "serviceByName">,
  { service, slot, path }: HostDirectory,
): Service | undefined {
  const writer = view.serviceByName(service);
  const hasSlot = writer && slot <= (writer.spec.Mode.Global ? 1 : (replicasOf(writer.spec) ?? 0));
  return hasSlot && overlaps(pathsOf(writer.spec.TaskTemplate), path) ? writer : undefined;
}

/** A service of a later file that has yet to run may be one more name, and does not make `spec` a second member. */
function isNewcomer(view: ClusterView, { id, createdAtMs }: Service, spec: ServiceSpec): boolean {
  const { createdAtMs: sinceMs = Infinity } = view.serviceByName(spec.Name) ?? {};
  return createdAtMs > sinceMs + ARRIVAL_MS && !view.tasksByService(id).some(hasStarted);
}

/** Reports whether the paths lie inside another project's directory, but apart from its data directories. */
function isBesideData(record: HostDirectory, spec: ServiceSpec, paths: string[]): boolean {
  const { service, stack, path, innerPaths } = record;
  if (!innerPaths || service === spec.Name || (stack && stack === stackOf(spec))) return false;
  return !innerPaths.some((it) => overlaps(paths, plainPath(`${path}/${it}`)));
}

/** Returns the slot's own record, or else that of a former name, if all that it may be replacing agree on the node. */
export function directoryOf(
  view: ClusterView,
  spec: ServiceSpec,
  slot: number,
): HostDirectory | undefined {
  const [paths, stack] = [pathsOf(spec.TaskTemplate), stackOf(spec)];
  if (paths.length === 0) return undefined;
  const all = directoriesAt(view, paths).filter(
    (it) => it.slot === slot && !isBesideData(it, spec, paths),
  );
  const named = all.findLast((it) => it.service === spec.Name);
  if (named) return named;
  // Another name has gone on with the data elsewhere.
  const isLatest = ({ laterOn, nodeId }: HostDirectory) =>
    (laterOn ?? nodeId) === nodeId ||
    !all.some((it) => it.nodeId === laterOn && !it.isLoose && !writerOf(view, it));
  const firm = all.filter((it) => !it.isLoose && isLatest(it));
  const { left = [], used = [] } = Object.groupBy(firm.length > 0 ? firm : all, (it) =>
    writerOf(view, it) ? "used" : "left",
  );
  if (left.length === 0) return undefined;
  // Services that mount one path may each have a node of their own, as the members of a database cluster do.
  const peers = (stack === undefined ? [] : view.services())
    .filter((it) => !isNewcomer(view, it, spec))
    .map((it) => it.spec)
    .filter((it) => stackOf(it) === stack && it.Name !== spec.Name && replicasOf(it) !== 0)
    .filter((it) => pathsOf(it.TaskTemplate).some((path) => overlaps(paths, path)));
  const program = programKeyOf(spec.TaskTemplate);
  const isAllowed = (it: HostDirectory) => {
    const node = view.node(presentNodeOf(view, it));
    return !node || matchesConstraints(constraintsOf(spec.TaskTemplate), node);
  };
  const singleOf = (list: HostDirectory[]) =>
    new Set(list.map((it) => it.nodeId)).size === 1 ? list.at(-1) : undefined;
  const onlyOf = (list: HostDirectory[]) => singleOf(list) ?? singleOf(list.filter(isAllowed));
  const near = left.filter((it) => stack !== undefined && it.stack === stack);
  const isTwin = (it: HostDirectory) => it.program === program;
  const isFree = (it: HostDirectory) => used.every(({ nodeId }) => nodeId !== it.nodeId);
  // The services of a renamed project keep their names in the file.
  const isSelf = (it: HostDirectory) => isTwin(it) && isNamesake(it, spec);
  const self = near.length === 0 && !used.some(isSelf) && singleOf(left.filter(isSelf));
  if (self) return self;
  // A stateful slot waits for a user's choice then.
  if (peers.some((it) => programKeyOf(it.TaskTemplate) === program))
    return isStateful(spec) ? undefined : onlyOf(near.filter((it) => isTwin(it) && isFree(it)));
  if (near.length === 0) {
    const free = left.filter(isFree);
    // On a single host, any service would find these files. Only a likely former self waits for their node.
    const isAtHand = (it: HostDirectory) => {
      const node = view.node(presentNodeOf(view, it));
      return paths.includes(it.path) && node && (isNamesake(it, spec) || isSchedulable(node));
    };
    const isAlone = isStateful(spec) && !peers.some(isStateful);
    const others = isAlone ? free.filter((it) => isAtHand(it) && isAllowed(it)) : [];
    const twins = free.filter(
      (it) => isTwin(it) && (isAllowed(it) || it.stack === stack || isNamesake(it, spec)),
    );
    return onlyOf(twins) ?? singleOf(others);
  }
  return (peers.some(isStateful) ? undefined : singleOf(near)) ?? onlyOf(near.filter(isTwin));
}

const imageOf = ({ TaskTemplate }: ServiceSpec) =>
  programOf({ ContainerSpec: { Image: TaskTemplate.ContainerSpec.Image } });
const hasSameImage = (a: ServiceSpec, b: ServiceSpec) => imageOf(a) === imageOf(b);

/** Reports whether other stateful services of the stack have its image and path, as in a database cluster. */
const hasMembers = (view: ClusterView, spec: ServiceSpec) =>
  view
    .services()
    .some(
      ({ spec: it }) =>
        it.Name !== spec.Name &&
        stackOf(it) === stackOf(spec) &&
        isStateful(it) &&
        hasSameImage(it, spec) &&
        pathsOf(it.TaskTemplate).some((path) => overlaps(pathsOf(spec.TaskTemplate), path)),
    );

/** Returns a directory that a former service has left to other programs of the stack, if all of them use that one. */
function sharedDirectoryOf(view: ClusterView, spec: ServiceSpec, slot: number) {
  const stack = isStateful(spec) ? stackOf(spec) : undefined;
  const paths = stack === undefined ? [] : ownDirectoriesOf(spec);
  const all = directoriesAt(view, paths).filter((it) => it.stack === stack && it.slot === slot);
  const left = all.find((it) => !writerOf(view, it));
  const node = left && view.node(presentNodeOf(view, left));
  if (!node || !matchesConstraints(constraintsOf(spec.TaskTemplate), node)) return undefined;
  return all.every((it) => it.nodeId === left.nodeId) && !hasMembers(view, spec) ? left : undefined;
}

const mountedPathsOf = (spec: TaskSpec) => [
  ...pathsOf(spec),
  ...readBindPaths(spec).map(plainPath),
];

/** Returns the jobs of the spec's stack that run once, and write to any of `data`. */
const jobsWriting = (view: ClusterView, spec: ServiceSpec, data: readonly string[]) =>
  (stackOf(spec) === undefined || data.length === 0 ? [] : view.services()).filter(
    ({ spec: it, oneOff }) =>
      it.Mode.ReplicatedJob &&
      stackOf(it) === stackOf(spec) &&
      !oneOff &&
      !isScheduled(it) &&
      completionsOf(it)?.totalCount !== 0 &&
      writtenDataOf(it).some((path) => data.includes(plainPath(path))),
  );

/** Returns a job's directories, and those of the jobs that fill them, as with a dump. All must be on one node. */
function jobPathsOf(view: ClusterView, job: ServiceSpec): string[] {
  const own = mountedPathsOf(job.TaskTemplate);
  const earlier = jobsWriting(view, job, own).flatMap(({ spec }) =>
    mountedPathsOf(spec.TaskTemplate),
  );
  return [...new Set([...own, ...earlier])];
}

/** Returns the directory that a job mounts and a stateful slot of its stack has left, if only one node has such. */
export function sourceDirectoryOf(view: ClusterView, job: ServiceSpec): HostDirectory | undefined {
  if (stackOf(job) === undefined || mayRoam(job)) return undefined;
  const paths = jobPathsOf(view, job);
  const left = directoriesAt(
    view,
    paths.filter((it) => !isOfHost(it)),
  ).filter((it) => isOfProject(view, it, job) && !it.isLoose && !writerOf(view, it));
  return new Set(left.map((it) => it.nodeId)).size === 1 ? left.at(-1) : undefined;
}

/** Returns the jobs that a stateful service's first slot waits for, and that write to any of `data`. */
function fillingJobs(view: ClusterView, spec: ServiceSpec, slot: number, data: string[]) {
  const own = data.map(plainPath);
  return (isStateful(spec) && slot === 1 && own.length > 0 ? dependenciesOf(spec.Labels) : [])
    .flatMap((it) => (it.condition === "completed" && view.serviceByName(it.serviceName)) || [])
    .filter((job) => writtenDataOf(job.spec).some((it) => overlaps(own, plainPath(it))));
}

/** Reports whether the job mounts a volume that another service has used, and that only jobs may still mount. */
function mountsLeftVolume(view: ClusterView, job: ServiceSpec): boolean {
  return localVolumeMounts(job.TaskTemplate).some(({ name }) => {
    const users = view.volumesByName(name).flatMap((it) => it.users);
    const others = users.filter(({ serviceName }) => serviceName !== job.Name);
    const isGone = (spec: ServiceSpec | undefined) =>
      !spec || isJob(spec) || !writtenDataOf(spec).includes(name);
    return (
      others.length > 0 && others.every((it) => isGone(view.serviceByName(it.serviceName)?.spec))
    );
  });
}

/** Returns the jobs that fill a service's storage from its stack's former data, with or without a dependency. */
function copyingJobs(view: ClusterView, spec: ServiceSpec, slot: number): Service[] {
  const own = [...writtenDataOf(spec), ...initScriptsOf(spec.TaskTemplate)].map(plainPath);
  const isFormer = (it: HostDirectory) => isOfProject(view, it, spec) && !writerOf(view, it);
  return (slot === 1 ? jobsWriting(view, spec, own) : []).filter(({ spec: job }) => {
    // A job that mounts a directory further up is more likely a backup.
    const paths = jobPathsOf(view, job);
    return (
      directoriesAt(view, paths).some((it) => paths.includes(it.path) && isFormer(it)) ||
      mountsLeftVolume(view, job) ||
      (isCalling(job, spec) &&
        dependenciesOf(spec.Labels).some((it) => it.serviceName === job.Name))
    );
  });
}

/** Returns the directory from which a job fills the storage of a new stateful slot. */
function copiedDirectoryOf(view: ClusterView, spec: ServiceSpec, slot: number) {
  const others = isStateful(spec) ? copyingJobs(view, spec, slot) : [];
  return [...fillingJobs(view, spec, slot, writtenDataOf(spec)), ...others]
    .map((job) => sourceDirectoryOf(view, job.spec))
    .find((it) => it && it.service !== spec.Name);
}

/** Returns the node on which a job has filled the host directory of a new slot, if the slot may run there. */
export function filledNodeOf(
  view: ClusterView,
  spec: ServiceSpec,
  slot: number,
): NodeId | undefined {
  if (!hasDataIdentity(view)) return undefined;
  const own = ownDirectoriesOf(spec);
  const others = own.length > 0 ? copyingJobs(view, spec, slot) : [];
  const nodes = [...fillingJobs(view, spec, slot, own), ...others]
    .flatMap(({ id }) => view.tasksByService(id))
    .filter(({ status, slot: number }) => status.state === "complete" && number > 0)
    .flatMap(({ nodeId = "" }) => view.node(nodeId) ?? []);
  return nodes.findLast((it) => matchesConstraints(constraintsOf(spec.TaskTemplate), it))?.id;
}

/** Like `directoryOf`, unless the slot has a volume with records, which know better. */
function leadingDirectoryOf(view: ClusterView, spec: ServiceSpec, slot: number) {
  const directory =
    directoryOf(view, spec, slot) ??
    sharedDirectoryOf(view, spec, slot) ??
    copiedDirectoryOf(view, spec, slot);
  const mounts = directory ? volumesOf(nextTaskOf({ id: "", spec }, slot)) : [];
  // Once the latest copy has been deleted, those that are stale, left or unused say nothing about its directory.
  const isOfJob = ({ serviceName }: VolumeUser) => {
    const user = view.serviceByName(serviceName);
    return user !== undefined && isJob(user.spec);
  };
  const isLeft = ({ stale, users }: Volume) =>
    isStateful(spec) && (stale !== undefined || users.every((it) => it.hasLeft ?? isOfJob(it)));
  const isTelling = (copy: Volume) => copy.stale?.reason !== "incomplete" && !isLeft(copy);
  const isRecorded = mounts.some(
    (it) => it.isWritable && view.volumesByName(it.name).some(isTelling),
  );
  return isRecorded ? undefined : directory;
}

/** Returns the node on which the slot, or the one that it replaces, has last written to its host directory. */
export function directoryNodeOf(
  view: ClusterView,
  spec: ServiceSpec,
  slot: number,
): NodeId | undefined {
  const directory = isWaived(spec) ? undefined : leadingDirectoryOf(view, spec, slot);
  if (!directory) return undefined;
  const nodeId = presentNodeOf(view, directory);
  if (view.node(nodeId)) return nodeId;
  // Waiting for a node that is gone would override the removal of the service's volumes.
  const hasDevice = view.volumesByNode(nodeId).some((it) => it.hasDevice);
  const isDecided = localVolumeMounts(spec.TaskTemplate).some(
    (it) => it.isWritable && (it.device === undefined || !hasDevice),
  );
  return isDecided ? undefined : nodeId;
}

/** A single replica that gets a new directory stays on its node, where a user may have copied its data there. */
function placesAfterChange(view: ClusterView, spec: ServiceSpec, { serviceId }: Task): Place[] {
  const [name] = replicasOf(spec) === 1 && hasDataIdentity(view) ? ownDirectoriesOf(spec) : [];
  if (name === undefined) return [];
  const own = writtenDataOf(spec).map(plainPath);
  // The records of a volume know better.
  if (own.some((it) => view.volumesByName(it).length > 0)) return [];
  const isOwn = (it: { serviceName: string; hasLeft?: true }) =>
    it.serviceName === spec.Name && !it.hasLeft;
  const { nodeId } =
    lastStarted(view, view.tasksByService(serviceId)) ??
    directoriesIn(view).findLast((it) => it.service === spec.Name) ??
    view.volumes().findLast(({ users, stale }) => !stale && users.some(isOwn)) ??
    {};
  return nodeId && view.node(nodeId) ? [{ name, nodeId, kind: "own" }] : [];
}

/** Returns that node as the place which a task prefers if its service is not stateful. */
export function directoryPlaces(view: ClusterView, task: Task): Place[] {
  const isConcerned = directoriesIn(view).length > 0 || pathsOf(task.spec).length > 0;
  const spec = isConcerned ? view.service(task.serviceId)?.spec : undefined;
  if (!spec || isStateful(spec) || isWaived(spec)) return [];
  // Scaling down may have kept any slot.
  const slot = replicasOf(spec) === 1 ? 1 : task.slot;
  const own = spec.Mode.Replicated
    ? leadingDirectoryOf(view, { ...spec, TaskTemplate: task.spec }, slot)
    : undefined;
  // A job works on the files of its stack's service, and a slot may now only read its own in order to copy them.
  const paths = mountedPathsOf(task.spec);
  const isMeant = (it: HostDirectory) =>
    spec.Mode.Replicated
      ? it.service === spec.Name && it.slot === slot && !writerOf(view, it)
      : it.stack !== undefined && it.stack === stackOf(spec) && writerOf(view, it);
  // It may also copy those of a service that has been stopped, or load a dump of them.
  const isOfStack = (it: HostDirectory) => isOfProject(view, it, spec) && !isOfHost(it.path);
  const directory =
    own ??
    directoriesAt(view, paths).find(isMeant) ??
    directoriesAt(
      view,
      spec.Mode.ReplicatedJob && !isScheduled(spec) ? jobPathsOf(view, spec) : [],
    ).findLast(isOfStack);
  const filledId = !own && replicasOf(spec) === 1 ? filledNodeOf(view, spec, 1) : undefined;
  if (filledId) return [{ name: paths[0] ?? "", nodeId: filledId, kind: "own" }];
  if (!directory) return placesAfterChange(view, spec, task);
  const kind = spec.Mode.Replicated ? "own" : "shared";
  return [{ name: directory.path, nodeId: presentNodeOf(view, directory), kind }];
}

/** `isHeir` says that the writer has taken the directory over from the slot, and runs the same program. */
export type PresentWriter = { writer: Service; isHeir: boolean };

/** Returns the services that have gone on with the directory to which a slot is about to return. */
export function presentWriters(view: ClusterView, service: Service, slot: number): PresentWriter[] {
  const { id, spec, slots, createdAtMs } = service;
  const paths = spec.Mode.Replicated ? pathsOf(spec.TaskTemplate) : [];
  const directory = paths.length > 0 ? leadingDirectoryOf(view, spec, slot) : undefined;
  const hasWritten = (it: Task) =>
    hasStarted(it) && pathsOf(it.spec).some((path) => overlaps(paths, path));
  if (!directory || tasksInSlot(view, id, slot).some(hasWritten)) return [];
  if (directory.isLoose && !isStateful(spec)) return [];
  const node = view.node(presentNodeOf(view, directory));
  if (!node || (slots?.[slot]?.nodeId ?? node.id) !== node.id) return [];
  if (!matchesConstraints(constraintsOf(spec.TaskTemplate), node)) return [];
  const [program, stack] = [programKeyOf(spec.TaskTemplate), stackOf(spec)];
  return directoriesAt(view, paths).flatMap((it) => {
    const isThere = it.service !== spec.Name && presentNodeOf(view, it) === node.id;
    const writer = isThere && !it.isLoose ? writerOf(view, it) : undefined;
    if (!writer) return [];
    const isHeir = it.from === spec.Name && it.program === program;
    const hasPassed = (it.from ?? directory.from) !== undefined || directory.service !== spec.Name;
    const isNear =
      stackOf(writer.spec) === stack && (stack !== undefined || it.program === program);
    if (!isHeir && !(isNear && hasPassed)) return [];
    // Of two that return at once, the one that was created first starts.
    const isFirst =
      writer.createdAtMs < createdAtMs || tasksInSlot(view, writer.id, it.slot).some(hasWritten);
    return isFirst ? { writer, isHeir } : [];
  });
}

/** Returns the directory that a stateful slot mounts again, if it has been pinned to another node without it. */
export function strandedDirectory(view: ClusterView, service: Service, slot: number) {
  const { id, spec, slots, lastConverged } = service;
  const { nodeId, mayLackData } = slots?.[slot] ?? {};
  if (!nodeId || mayLackData || !isStateful(spec) || isWaived(spec)) return undefined;
  // The records of a volume know better where its `device` is.
  const paths = leadingDirectoryOf(view, spec, slot)
    ? pathsOf(spec.TaskTemplate)
    : dataBindPaths(spec.TaskTemplate).map(plainPath);
  // A new name takes over the pin, and so the wait.
  const inherited = directoryOf(view, spec, slot);
  const isNew = lastConverged === "none" && !view.tasksByService(id).some(hasStarted);
  return directoriesAt(view, followed(spec, paths)).flatMap((it) => {
    const isStranded = it.isStranded ?? (isNew && it.service === spec.Name && !it.isLoose);
    const isOwn = isStranded && (it.service === spec.Name || it === inherited) && it.slot === slot;
    const node = isOwn ? view.node(presentNodeOf(view, it)) : undefined;
    return node && node.id !== nodeId ? { path: it.path, node } : [];
  })[0];
}

/**
 * Returns the directories that a stateful slot mounts for the first time, and that related services have written to
 * only on other nodes than the slot's. `nodeOfSlot` returns undefined if that may be any.
 */
export function distantDirectories(
  view: ClusterView,
  { id, spec, slots }: Service,
  slot: number,
  nodeOfSlot: () => NodeId | undefined,
) {
  const { Name, TaskTemplate } = spec;
  if (!isStateful(spec) || isWaived(spec) || slots?.[slot]?.mayLackData) return [];
  const isRelated = (it: HostDirectory) =>
    it.stack !== undefined && it.stack === stackOf(spec)
      ? true
      : it.program === programKeyOf(TaskTemplate) && !writerOf(view, it);
  return followed(spec, pathsOf(TaskTemplate)).flatMap((path) => {
    const all = directoriesAt(view, [path]).filter((it) => it.slot === slot);
    if (all.length === 0 || all.some((it) => it.service === Name)) return [];
    const nodeId = nodeOfSlot();
    const isCopy = ({ name, device = "" }: VolumeMount) =>
      plainPath(device) === path &&
      view.volumesByName(name).some((it) => it.nodeId === nodeId && !it.stale && it.users[0]);
    if (all.some((it) => presentNodeOf(view, it) === nodeId)) return [];
    if (localVolumeMounts(TaskTemplate).some(isCopy)) return [];
    const hasRun = tasksInSlot(view, id, slot).some(hasStarted);
    // Only another member can have taken the directory. A worker merely shares it.
    const isMember = (writer: Service | undefined) =>
      writer &&
      hasSameImage(writer.spec, spec) &&
      (writer.slots?.[slot]?.nodeId ?? view.tasksByService(writer.id).some(hasStarted));
    const isTaken = (it: HostDirectory) =>
      all.some((other) => other.nodeId === it.nodeId && isMember(writerOf(view, other)));
    return all.filter(isRelated).flatMap((it) => {
      const node = view.node(presentNodeOf(view, it));
      // A new slot may be another member of a database cluster, or belong to another project with that program.
      const isMeant =
        node &&
        (hasRun ||
          (it.stack !== undefined &&
            it.stack === stackOf(spec) &&
            !isTaken(it) &&
            (matchesConstraints(constraintsOf(TaskTemplate), node) ||
              (!writerOf(view, it) && !hasMembers(view, spec)))));
      return isMeant
        ? { path: it.path, node, service: it.service, writer: writerOf(view, it) }
        : [];
    });
  });
}

/** Returns a stateful slot's directory if that, or its volume, may have gone elsewhere while the service was away. */
export function followedDirectory(view: ClusterView, { spec, slots }: Service, slot: number) {
  const isOpen = isStateful(spec) && !slots?.[slot]?.mayLackData;
  const directory = directoriesAt(
    view,
    isOpen ? followed(spec, pathsOf(spec.TaskTemplate)) : [],
  ).find(
    (it) =>
      (it.laterOn ??
        it.isFollowing ??
        (!slots?.[slot] && !it.isLoose && ownDirectoriesOf(spec).includes(it.path))) &&
      it.service === spec.Name &&
      it.slot === slot,
  );
  if (!directory) return undefined;
  const { path, laterOn, nodeId } = directory;
  const node = view.node(laterOn && laterOn !== nodeId ? laterOn : presentNodeOf(view, directory));
  return node && { path, node };
}

/** Returns the directory to whose node a stateful slot is bound, if the slot's constraints exclude that node. */
export function excludedDirectory(view: ClusterView, { spec, slots }: Service, slot: number) {
  const isBound = isStateful(spec) && !isWaived(spec) && !slots?.[slot]?.mayLackData;
  const directory = isBound ? leadingDirectoryOf(view, spec, slot) : undefined;
  const node = directory && view.node(presentNodeOf(view, directory));
  if (!node || (slots?.[slot] && slots[slot].nodeId !== node.id)) return undefined;
  const isAllowed = matchesConstraints(constraintsOf(spec.TaskTemplate), node);
  return isAllowed ? undefined : { ...directory, node };
}

/** Returns the directories of its own program that a new stateful slot of a stack may be meant to continue. */
export function possibleDirectories(view: ClusterView, { spec, slots }: Service, slot: number) {
  const { Name, TaskTemplate } = spec;
  const isOpen = isStateful(spec) && stackOf(spec) !== undefined && !slots?.[slot];
  const paths = isOpen && !isWaived(spec) ? pathsOf(TaskTemplate) : [];
  const all = directoriesAt(view, paths).filter((it) => it.slot === slot);
  if (all.length === 0 || all.some((it) => it.service === Name)) return [];
  if (localVolumeMounts(TaskTemplate).some((it) => it.isWritable && !it.imagePath)) return [];
  if (directoryOf(view, spec, slot)) return [];
  const program = programKeyOf(TaskTemplate);
  return all.flatMap((it) => {
    const writer = writerOf(view, it);
    const hasSamePaths = writer && pathsOf(writer.spec.TaskTemplate).join() === paths.join();
    const isNear = it.stack === stackOf(spec) || (isNamesake(it, spec) && hasSamePaths);
    if (!isNear || it.program !== program) return [];
    const node = view.node(presentNodeOf(view, it));
    if (node && !matchesConstraints(constraintsOf(TaskTemplate), node)) return [];
    return { path: it.path, node, writer };
  });
}
