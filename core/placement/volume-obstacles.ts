/** Decides whether a task may use a node's copies of its volumes. */
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import { restoreCommand } from "../volumes/restore-advice.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { hasStarted, isTaskDead, type Task } from "../objects/task.ts";
import { successorOf } from "../volumes/spare-copies.ts";
import { oneOffWriter } from "../volumes/one-off-writers.ts";
import type { NodeId } from "../ids.ts";
import {
  hasMounts,
  isOfHost,
  localVolumeMounts,
  type VolumeMount,
  volumesByPath,
  writableMountsOf,
} from "../objects/local-data.ts";
import { hasLeft as hasLeftCluster, type NodeObject } from "../objects/node.ts";
import type { Operation } from "../objects/operation.ts";
import { completionsOf, replicasOf, type Service } from "../objects/service.ts";
import { isStateful, ownDirectoriesOf } from "../objects/stateful.ts";
import {
  isBlank,
  isSameSlot,
  isScrap,
  type Volume,
  type VolumeCopy,
  volumeId,
  type VolumeUser,
} from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import { isContinuedBy } from "../volumes/spare-copies.ts";
import type { ClusterView } from "../store/view.ts";
import {
  acceptCommand,
  continues,
  describeLoss,
  laterCopiesOf,
  lostTargets,
  sourceOfMove,
} from "../volumes/loss.ts";
import {
  closingCopies,
  damagedSharer,
  describeDamage,
  seemsShared,
  pathsOverlap,
  repeatAdvice,
} from "../volumes/shared-storage.ts";
import {
  activeVolumesOf,
  endingTasks,
  followsOthers,
  isMounting,
  isNamedAfterSlot,
  nextTaskOf,
  storageOf,
  volumesOf,
  type VolumeTask,
  writersOf,
} from "../volumes/task-volumes.ts";
import { findUnmounted } from "../volumes/unmounted.ts";
import { matchesConstraints } from "./constraint.ts";
import { copyObstacle } from "./copy-waits.ts";
import { holderName } from "./data-notice.ts";
import { type DataPlaces, findDataPlaces, isLiveAndReachable } from "./data-places.ts";
import { twinObstacles } from "./foreign-twins.ts";
import { awaitedJobsOf, jobInTheWay, sourceWritersOf } from "./job-sources.ts";
import { stopHint } from "./running-jobs.ts";
import { shouldRun, tasksInSlot } from "./slot.ts";
import { statefulOwnerOf } from "../volumes/owners.ts";

export type Advice = { text: string; fix: string };

export type VolumeObstacle = Advice & {
  /** True if the obstacle goes away by itself, so that a task should wait instead of leaving its data. */
  isTemporary: boolean;
  /** True if the only obstacle is that the slot has left the copy. */
  isLeft?: true;
  /** True if the copy has no data of its own, so that the fix is to delete or overwrite it, which needs its node. */
  isSpare?: true;
  /** True if a user has returned the slot to this node with only some of its volumes. */
  isSplit?: true;
};

/** Maps the ID of each fenced copy to the running operation that fences it. */
export function fencesOf(view: Pick<ClusterView, "operations">): Map<string, Operation> {
  const fences = new Map<string, Operation>();
  for (const operation of view.operations()) {
    if (operation.state !== "running") continue;
    for (const copy of operation.fenced) fences.set(volumeId(copy), operation);
  }
  return fences;
}

const restoreMarks = new WeakMap<readonly Volume[], boolean>();
const hasRestoreMark = (view: ClusterView) =>
  restoreMarks.getOrInsertComputed(view.volumes(), (all) =>
    all.some(({ users }) => users.some((it) => it.unmountedBy === "restore")),
  );

/** Returns a function that finds the task's obstacle on a node, or undefined if no volume concerns the task. */
export function volumeObstacles(
  view: ClusterView,
  task: VolumeTask,
): ((node: NodeObject) => VolumeObstacle | undefined) | undefined {
  const service = view.service(task.serviceId);
  const later =
    service && isStateful(service.spec) && hasRestoreMark(view)
      ? findUnmounted(view, view.volumes()).find(
          ({ user }) => user.unmountedBy === "restore" && isSameSlot(user, task),
        )
      : undefined;
  if (later) return () => ({ text: later.text, fix: later.fix, isTemporary: false });
  const isWriter = service && writableMountsOf(task.spec).length > 0;
  const command = isWriter ? oneOffWriter(view, task, service.spec) : undefined;
  if (command)
    return () => ({
      text: `${command.source} is in use by a one-off command`,
      fix: `wait for it, or end it (Ctrl-C, or docker service rm ${command.job.spec.Name}); without its client, it ends in about a minute`,
      isTemporary: true,
    });
  const busy = sourceObstacle(view, task, service) ?? storageObstacle(view, task, service);
  if (busy) return () => busy;
  const [former, twin] = [
    formerGlobalWriter(view, service),
    service && twinObstacles(view, service),
  ];
  const otherWriter = twin ? (node: NodeObject) => twin(node) ?? former?.(node) : former;
  if (localVolumeMounts(task.spec).length === 0) return otherWriter;
  const fences = fencesOf(view);
  const places = findDataPlaces(view);
  const closing = closingCopies(view);
  const recordObstacle = (volume: Volume, isWritable: boolean): VolumeObstacle | undefined => {
    if (volume.stale) {
      const [own] = places.recorded(task, volume.name).filter(({ stale }) => !stale);
      const obstacle = staleObstacle(volume, own, task);
      const isHere = ({ nodeId }: VolumeCopy) => nodeId === volume.nodeId;
      if (volume.stale.reason !== "moved") return obstacle;
      const home = own && !own.loss ? view.node(own.nodeId) : undefined;
      // Without the stale copy, the task would start here on an empty one.
      const admit = home && admissionOf(task, home);
      if (own && admit) {
        const move = `shoal volume move ${own.name} --from ${own.hostname} --node ${volume.hostname}`;
        const isSpare = !hasDataIdentity(view) || isContinuedBy(view, volume, own);
        return { ...obstacle, fix: isSpare ? `${admit}, or bring the data back (${move})` : admit };
      }
      if (!own || !places.own(task).some(isHere)) {
        const [lost] = volume.data && !volume.loss ? lostTargets(view, volume) : [];
        const back = `return to this one (${acceptCommand(volume)} --force)`;
        const isLast = view
          .volumesByName(volume.name)
          .every(({ stale, nodeId }) => stale ?? !view.node(nodeId));
        // A restore or decision since the move has begun another history, which may lack this copy's writes.
        if (!lost && !isLast && !successorOf(view, volume))
          return {
            ...obstacle,
            fix: `if it has no writes that you need, delete that copy (shoal volume rm ${volume.name} --node ${volume.hostname} --force)`,
          };
        if (!lost && !isLast) return obstacle;
        const fix = lost
          ? `bring back the newer copy on ${lost.hostname}, or ${back}`
          : `no node has a current copy, so ${back}, or delete it (shoal volume rm ${volume.name} --node ${volume.hostname} --force)`;
        return { text: obstacle.text, fix, isTemporary: false };
      }
      const back = view.node(own.nodeId) ? `, or accept those on ${own.hostname}` : "";
      const fix = `the slot has other volumes there, so return to this older copy too (${acceptCommand(volume)} --force)${back}`;
      return { text: obstacle.text, fix, isTemporary: false, isSplit: true };
    }
    if (volume.loss && service && isStateful(service.spec)) {
      const [copies, { slot }] = [view.volumesByName(volume.name), task];
      const source = sourceOfMove(view, copies, volume);
      const move = { source, slot, others: laterCopiesOf(view, copies, volume, slot) };
      return { ...describeLoss(volume, service.spec, undefined, move), isTemporary: false };
    }
    // A migration would succeed on the empty volume, and the disk that returns would then count as outdated.
    const owner = volume.loss && task.jobIteration !== undefined && statefulOwnerOf(view, volume);
    if (owner) return { ...describeLoss(volume, owner.spec), isTemporary: false };
    return service && isWritable
      ? leftObstacle(view, places, { service, task }, volume)
      : undefined;
  };
  return (node) => {
    for (const { name, isWritable, device } of volumesOf(task, node)) {
      const copy = { nodeId: node.id, name };
      const [operation, volume] = [fences.get(volumeId(copy)), view.volume(volumeId(copy))];
      if (operation) return fenceObstacle(name, operation);
      const damaged = volume?.stale ? undefined : damagedSharer(view, copy, device, closing);
      if (damaged) return { ...describeDamage(damaged), isTemporary: true };
      const obstacle =
        (volume && recordObstacle(volume, isWritable)) ??
        (volume && isWritable ? canaryObstacle(view, task, volume) : undefined) ??
        (isWritable ? predecessorObstacle(view, task, copy) : undefined);
      if (obstacle) return obstacle;
    }
    return otherWriter?.(node);
  };
}

/** Says how to let the task run on a node that a user has closed to it. */
function admissionOf({ spec }: VolumeTask, node: NodeObject): string | undefined {
  const host = node.description?.Hostname ?? node.id;
  if (!matchesConstraints(spec.Placement?.Constraints ?? [], node))
    return `let the service's constraints allow ${host}`;
  return node.status.state === "ready" && node.spec.Availability !== "active"
    ? `activate ${host} (docker node update --availability active ${host})`
    : undefined;
}

function sourceObstacle(
  view: ClusterView,
  task: VolumeTask,
  service: Service | undefined,
): VolumeObstacle | undefined {
  const copying = service && copyObstacle(view, service, task);
  if (copying) return copying;
  const job = service && jobInTheWay(view, service, task);
  if (job)
    return {
      text: `job ${job.spec.Name} is still working on the slot's data`,
      fix: stopHint(job),
      isTemporary: true,
    };
  const [first] = service ? sourceWritersOf(view, service, task) : [];
  if (!first) return undefined;
  const { writer, source } = first;
  return {
    text: `${source.startsWith("/") ? "" : "volume "}${source} is still in use by a task of service ${writer.serviceName}`,
    fix: shouldRun(writer)
      ? `wait until the update of ${writer.serviceName} has replaced that task (shoal why ${writer.serviceName})`
      : "wait until that task has stopped",
    isTemporary: true,
  };
}

const outdatedLists = new WeakMap<readonly Task[], { index: number; writers: OutdatedWriter[] }>();
type OutdatedWriter = { writer: Task; paths: string[] };

/** Returns the live tasks that mount storage which their services have given up, each with that storage. */
function outdatedWriters(view: ClusterView): OutdatedWriter[] {
  const all = view.tasks();
  const known = outdatedLists.get(all);
  if (known?.index === view.index) return known.writers;
  const writers = all.flatMap((writer) => {
    const mayWrite = hasMounts(writer.spec) && !isTaskDead(writer.status.state);
    const service = mayWrite ? view.service(writer.serviceId) : undefined;
    if (!service || writer.specVersion === service.specVersion) return [];
    const kept = storageOf(view, { ...writer, spec: service.spec.TaskTemplate });
    const paths = storageOf(view, writer).filter((it) => !kept.includes(it) && !isOfHost(it));
    return paths.length > 0 ? { writer, paths } : [];
  });
  outdatedLists.set(all, { index: view.index, writers });
  return writers;
}

/** A rename can change a volume's name along with the service's, and other nodes may reach the same storage. */
function storageObstacle(
  view: ClusterView,
  task: VolumeTask,
  service: Service | undefined,
): VolumeObstacle | undefined {
  const isPinned = service !== undefined && isStateful(service.spec);
  // A single replica goes to the node of its former name.
  const isSingle = service && replicasOf(service.spec) === 1 && hasDataIdentity(view);
  const own = [
    ...storageOf(view, task, { hasDirectories: isPinned }),
    ...(isSingle && !isPinned ? ownDirectoriesOf(service.spec) : []),
  ];
  if (own.length === 0) return undefined;
  const stack = task.serviceLabels[STACK_LABEL];
  const overlaps = (path: string) => own.some((it) => pathsOverlap(path, it));
  const isWriting = (it: Task) => hasStarted(it) && isLiveAndReachable(view, it);
  for (const { writer, paths } of hasDataIdentity(view) ? outdatedWriters(view) : []) {
    const isNear =
      writer.serviceId !== task.serviceId && writer.serviceLabels[STACK_LABEL] === stack;
    if (!isNear || !isWriting(writer)) continue;
    // The slot has shared these with that very task, so they are not passing from one to the other.
    const shared = tasksInSlot(view, task.serviceId, task.slot)
      .filter((it) => isWriting(it) || (hasStarted(it) && it.status.atMs > writer.status.atMs))
      .flatMap((it) => storageOf(view, it));
    const gained = own.filter((it) => !shared.some((dir) => `${it}/`.startsWith(`${dir}/`)));
    const path = paths.find((left) => gained.some((it) => pathsOverlap(left, it)));
    if (path === undefined) continue;
    return {
      text: `${path} is still in use by a task of service ${writer.serviceName}`,
      fix: `wait until the update of ${writer.serviceName} has replaced that task (shoal why ${writer.serviceName})`,
      isTemporary: true,
    };
  }
  for (const other of endingTasks(view)) {
    const isSibling = other.serviceId === task.serviceId && other.slot !== task.slot;
    const spec =
      other.serviceId === task.serviceId ? undefined : view.service(other.serviceId)?.spec;
    // Services that both go on share the storage on purpose.
    const isShared = spec !== undefined && replicasOf(spec) !== 0;
    if (isSibling || isShared || !isWriting(other)) continue;
    // Only the node could tell whether a link leads to the same directory, so a stack's former service always counts.
    const isFormer = !spec && stack !== undefined && other.serviceLabels[STACK_LABEL] === stack;
    const isCounted = isFormer && storageOf(view, task, { hasDirectories: isPinned }).length > 0;
    const storage =
      volumesByPath(task.spec).find((name) => volumesOf(other).some((it) => it.name === name)) ??
      (isCounted ? storageOf(view, other, { hasDirectories: isPinned })[0] : undefined) ??
      storageOf(view, other, { hasDirectories: isPinned || isSingle === true }).find(overlaps);
    if (storage === undefined) continue;
    return {
      text: `device ${storage} is still in use by a task of service ${other.serviceName}`,
      fix: "wait until that task has stopped",
      isTemporary: true,
    };
  }
  return undefined;
}

/** A global service has its own directory on each node, so only a removed service's task on that node counts. */
function formerGlobalWriter(view: ClusterView, service: Service | undefined) {
  const own =
    service?.spec.Mode.Global && hasDataIdentity(view) ? ownDirectoriesOf(service.spec) : [];
  const writers = (own.length > 0 ? endingTasks(view) : [])
    .filter((it) => !view.service(it.serviceId) && hasStarted(it) && isLiveAndReachable(view, it))
    .flatMap((task) => {
      const path = storageOf(view, task).find((it) => own.some((dir) => pathsOverlap(it, dir)));
      return path === undefined ? [] : { task, path };
    });
  if (writers.length === 0) return undefined;
  return ({ id }: NodeObject): VolumeObstacle | undefined => {
    const { task, path } = writers.find((it) => it.task.nodeId === id) ?? {};
    return (
      task && {
        text: `${path} is still in use by a task of service ${task.serviceName}`,
        fix: "wait until that task has stopped",
        isTemporary: true,
      }
    );
  };
}

function fenceObstacle(name: string, { id, details }: Operation): VolumeObstacle {
  return {
    text: `volume ${name} is locked by a ${details.kind} operation`,
    fix: `wait for the operation, or cancel it (shoal operation cancel ${id})`,
    isTemporary: true,
  };
}

type SlotUser = Pick<VolumeTask, "serviceName" | "serviceLabels" | "slot">;

const ownRestore = ({ serviceName: Name, serviceLabels: Labels, slot }: SlotUser) =>
  restoreCommand({ Name, Labels }, slot > 0 ? { ifLost: slot } : undefined);

/** Describes a stale copy, and what to do. `own` is the slot's current copy. */
export function staleObstacle(
  copy: Volume,
  own: Volume | undefined,
  waiting: SlotUser,
): VolumeObstacle {
  const { name, hostname, stale } = copy;
  const remove = `shoal volume rm ${name} --node ${hostname}`;
  const text = `the copy of volume ${name} on ${hostname} is`;
  const base = { isTemporary: false };
  if (stale?.reason === "moved") {
    const fix = `delete that copy (${remove})`;
    return { ...base, text: `${text} stale (moved to ${stale.movedTo})`, fix, isSpare: true };
  }
  if (stale?.reason === "replaced") {
    const restore =
      REPOSITORY_LABEL in waiting.serviceLabels
        ? `, restore a backup with ${ownRestore(waiting)} if that node is gone for good`
        : "";
    // A restored state can take an even earlier copy for the current one, until its node reports.
    const current =
      own && !continues(copy.data, own.data)
        ? `use the current copy (${acceptCommand(own)})`
        : `bring back the node that has its newer data${restore}`;
    // The other commands would name the node that has taken over the hostname.
    const fix =
      own?.hostname === hostname
        ? current
        : `${current}, return to this one, which may hold writes that the other lacks (${acceptCommand(copy)}), or delete it${own ? "" : " to start empty"} (${remove} --force)`;
    return { ...base, text: `${text} stale (replaced)`, fix };
  }
  const user = own ? undefined : copy.users.find(({ hasLeft }) => !hasLeft);
  const fix = user
    ? `${repeatAdvice(copy) ?? `repeat the restore (shoal volume restore ${user.serviceName} --slot ${user.slot || hostname})`}, or delete that copy and start without its data (${remove} --force)`
    : `repeat the restore or move that wrote it, or delete that copy (${remove})`;
  return { ...base, text: `${text} incomplete`, fix, ...(!user && { isSpare: true }) };
}

/** Reports whether the slot is the only one of its service that mounts this name, or keeps data of its own there. */
function isOwnVolume(service: Service, { slot }: VolumeTask, name: string): boolean {
  if (isStateful(service.spec) || replicasOf(service.spec) === 1) return true;
  if (completionsOf(service.spec)?.totalCount === 1) return true;
  return !volumesOf(nextTaskOf(service, slot + 1)).some((mount) => mount.name === name);
}

/**
 * Keeps a slot from switching back to data that it has left. Replicas that mount one name are interchangeable, and
 * would run out of nodes.
 */
function leftObstacle(
  view: ClusterView,
  places: DataPlaces,
  { service, task }: { service: Service; task: VolumeTask },
  copy: Volume,
): VolumeObstacle | undefined {
  const { name, nodeId, hostname, users } = copy;
  if (!users.some(({ hasLeft }) => hasLeft) || !hasDataIdentity(view)) return undefined;
  const isPinned = service.slots?.[task.slot]?.nodeId === nodeId;
  if (isPinned || followsOthers(service, copy) || !isOwnVolume(service, task, name))
    return undefined;
  const all = places.ofSlot(task, name);
  const epochOf = (place: VolumeCopy) => view.volume(volumeId(place))?.data?.epoch ?? 0;
  // While a service is removed, it counts as leaving the copy that it shared together with the other users.
  const latest = all
    .filter((it) => view.node(it.nodeId) && epochOf(it) > epochOf(copy))
    .sort((a, b) => epochOf(b) - epochOf(a));
  const [own = latest[0], ...others] = all.filter(({ kind }) => kind === "own");
  const hasLeft = (it: VolumeUser) =>
    it.hasLeft &&
    it.slot === task.slot &&
    (it.serviceName === task.serviceName || !isMounting(view, it, copy));
  if (!own || [own, ...others].some((it) => it.nodeId === nodeId) || !users.some(hasLeft))
    return undefined;
  if (seemsShared(copy, view.volume(volumeId(own)))) return undefined;
  return {
    text: `the slot has left the copy of volume ${name} on ${hostname}, and its newer data is on ${holderName(view, own)}`,
    fix: `run it there, or ${copy.loss && copy.loss !== "older" ? `start without it, since the older data on ${hostname} is lost` : "return to the older data"} (${acceptCommand(copy)})`,
    isTemporary: false,
    isLeft: true,
  };
}

/** Returns why a stateful slot must not start on the node to which it is pinned, if some of its data is elsewhere. */
export function dataElsewhere(
  view: ClusterView,
  places: DataPlaces,
  task: VolumeTask,
  node: NodeObject,
  isGivenUp: (nodeId: NodeId) => boolean,
): (Advice & { isUnreported?: true }) | undefined {
  // Running the slot on the other node would then only leave this data behind.
  const hasDataHere = () => places.own(task).some(({ nodeId }) => nodeId === node.id);
  for (const { name, isWritable } of hasDataIdentity(view) ? volumesOf(task, node) : []) {
    const host = node.description?.Hostname ?? node.id;
    // In a restored state, the pin can be older than the marker, and the node with the newer data may report later.
    const here = isWritable ? view.volume(volumeId({ nodeId: node.id, name })) : undefined;
    const isLeft = here?.users.some((it) => it.hasLeft && isSameSlot(it, task));
    const isUnreported = isLeft && places.recorded(task, name).length === 0;
    const sibling = here?.users.find(
      (it) => it.serviceName === task.serviceName && !it.hasLeft && !isSameSlot(it, task),
    );
    const move = `shoal slots move ${task.serviceName} ${task.slot} --node`;
    const otherwise = matchesConstraints(task.spec.Placement?.Constraints ?? [], node)
      ? here && `return to the older data (${acceptCommand(here)})`
      : `start without the data (${move} NODE)`;
    if (here && isUnreported && !here.hasDevice && !isGivenUp(node.id))
      return {
        isUnreported,
        text: `slot ${task.slot} is pinned to node ${host}, but has left its volume ${name} there for a copy that no node reports`,
        fix: !sibling
          ? `bring that node back, or ${otherwise}`
          : sibling.slot > (view.service(task.serviceId)?.spec.Mode.Replicated?.Replicas ?? 0)
            ? `bring that node back, or start on the data of slot ${sibling.slot} (${move} ${host})`
            : `bring that node back, or, since that copy now belongs to slot ${sibling.slot}, start on another node without the data (${move} NODE)`,
      };
    const own = places.ofSlot(task, name).filter(({ kind }) => kind === "own");
    if (own.some(({ nodeId }) => nodeId === node.id)) continue;
    const record = view.volume(volumeId({ nodeId: node.id, name }));
    const local = record && isBlank(record) ? undefined : record;
    const former =
      local || isGivenUp(node.id) ? undefined : underFormerHostname(view, task, node, name);
    if (former)
      return {
        text: `slot ${task.slot} has its data in volume ${former.name}, but the name of its node now makes that ${name}`,
        fix: `rename the host back, mount that volume by name, or start without it (${move} ${host})`,
      };
    // The spec may name an existing volume, such as a restored one, which must not be created again here.
    const isLeftBehind = local?.users[0] && local.users.every(({ hasLeft }) => hasLeft);
    const isAlone = isSingle(view, task) || isNamedAfterSlot(task, name);
    const isNamed =
      isWritable && own.length === 0 && (!local || isLeftBehind) && node.volumeReport && isAlone;
    const named = isNamed
      ? [
          ...places.of(task).filter((it) => it.name === name && it.kind !== "left"),
          // Another of its volumes may have pinned the slot before a user has chosen between these.
          ...places.contested(task, name),
          // It may have been the volume of another slot.
          ...view.volumesByName(name).filter((it) => !it.stale && otherUsersText(task, it)),
        ]
      : [];
    if (named.some(({ nodeId }) => nodeId === node.id)) continue;
    const copy = [...own, ...named]
      .flatMap((place) => view.volume(volumeId(place)) ?? [])
      .find(({ loss, nodeId }) => !isNamed || (!loss && view.node(nodeId)));
    if (copy && isNamed && !copy.hasDevice && !isGivenUp(copy.nodeId))
      return {
        text: `slot ${task.slot} is pinned to node ${host}, but volume ${name} is on ${holderName(view, copy)}`,
        fix: `bring the data (shoal volume move ${name} --from ${copy.hostname} --node ${host}), or start without it (shoal slots move ${task.serviceName} ${task.slot} --node ${host})`,
      };
    if (isNamed) continue;
    if (!copy || seemsShared(copy, local) || isGivenUp(copy.nodeId)) continue;
    const holder = view.node(copy.nodeId);
    const isMember = holder !== undefined && !hasLeftCluster(holder);
    const bring = !isMember
      ? `join ${copy.hostname} to the cluster again`
      : holder.status.state === "down"
        ? `bring ${copy.hostname} back, and run shoal volume move ${name} --from ${copy.hostname} --node ${host}`
        : `shoal volume move ${name} --from ${copy.hostname} --node ${host}`;
    const restore = (copy.lastBackup ?? copy.repository) ? `, or run ${ownRestore(task)}` : "";
    const others = otherUsersText(task, local);
    // Neither a move nor a task can use the name until then.
    const remove = `shoal volume rm ${name} --node ${host}`;
    const first =
      local?.stale?.reason !== "incomplete"
        ? ""
        : isScrap(local)
          ? `delete the incomplete copy on ${host} (${remove}), and then `
          : `delete the incomplete copy on ${host}, which may have writes of its own (${remove} --force), and then `;
    return {
      text: `slot ${task.slot} is pinned to node ${host}, but its volume ${name} is on ${holderName(view, copy)}`,
      fix: `${isMember && !hasDataHere() ? `run it there (${acceptCommand(copy)}), ` : ""}${first}bring the data (${bring}${restore}), or start without it${others && `, on the data of ${others}`} (shoal slots move ${task.serviceName} ${task.slot} --node ${host})`,
    };
  }
  return undefined;
}

/** Names the other slots of the service whose data the copy holds, unless this slot shares it already. */
export function otherUsersText(
  { serviceName, slot }: Pick<VolumeTask, "serviceName" | "slot">,
  copy: Volume | undefined,
): string {
  const slots = (copy?.users ?? [])
    .filter((it) => it.serviceName === serviceName && !it.hasLeft && !copy?.hasDevice)
    .map((it) => it.slot);
  return slots.includes(slot) ? "" : slots.map((it) => `${serviceName}.${it}`).join(", ");
}

/** Returns the slot's copy whose name the template of volume `name` has yielded before the host was renamed. */
function underFormerHostname(view: ClusterView, task: VolumeTask, node: NodeObject, name: string) {
  const { description } = node;
  const index = volumesOf(task, node).findIndex((it) => it.name === name);
  const marked = description && { ...node, description: { ...description, Hostname: "/" } };
  const [before = "", after] = volumesOf(task, marked)[index]?.name.split("/") ?? [];
  if (after === undefined) return undefined;
  return view
    .volumesByNode(node.id)
    .find(
      (copy) =>
        copy.name.startsWith(before) &&
        copy.name.endsWith(after) &&
        !copy.stale &&
        copy.users.some((it) => !it.hasLeft && isSameSlot(it, task) && !isMounting(view, it, copy)),
    );
}

function isSingle(view: ClusterView, { serviceId }: VolumeTask): boolean {
  const spec = view.service(serviceId)?.spec;
  return spec !== undefined && replicasOf(spec) === 1;
}

/** A task waits for every writer that the specs no longer ask for, such as that of a service that was renamed. */
function predecessorObstacle(
  view: ClusterView,
  { serviceId }: VolumeTask,
  copy: VolumeCopy,
): VolumeObstacle | undefined {
  const node = view.node(copy.nodeId);
  const other = writersOf(view, copy).find((it) => {
    const isWriting = volumesOf(it, node).some((m) => m.name === copy.name && m.isWritable);
    const service = view.service(it.serviceId);
    const isKept = service && replicasOf(service.spec) !== 0 && it.desiredState !== "remove";
    const next = service && isKept ? activeVolumesOf(service, it.slot, node) : [];
    const isWanted = next.some((m) => m.name === copy.name && m.isWritable);
    if (it.serviceId === serviceId || !isWriting || isWanted) return false;
    // Its update waits for this job. If it must stop first nevertheless, `sourceObstacle` says so.
    const mayWait = service && isKept && shouldRun(it) && !isStateful(service.spec);
    return !(mayWait && awaitedJobsOf(view, service).some(({ id }) => id === serviceId));
  });
  if (!other || node?.status.state === "down") return undefined;
  const isRemoved = !view.service(other.serviceId);
  return {
    text: `volume ${copy.name} is still in use by a task of the ${isRemoved ? "removed " : ""}service ${other.serviceName}`,
    fix:
      isRemoved || !shouldRun(other) || isMounting(view, other, copy)
        ? "wait until that task has stopped"
        : `wait until the update of ${other.serviceName} has replaced that task (shoal why ${other.serviceName})`,
    isTemporary: true,
  };
}

/** A canary of 0.3.0 may leave a volume. That does not free it: the old tasks run on, and return in a rollback. */
function canaryObstacle(
  view: ClusterView,
  task: VolumeTask,
  copy: Volume,
): VolumeObstacle | undefined {
  const users = copy.users.filter(({ hasLeft }) => !hasLeft);
  if (users.some(({ serviceName }) => serviceName === task.serviceName)) return undefined;
  const node = view.node(copy.nodeId);
  const isWritten = (mounts: VolumeMount[]) =>
    mounts.some((it) => it.name === copy.name && it.isWritable);
  for (const { serviceName, slot } of users) {
    const service = view.serviceByName(serviceName);
    if (!service?.canary || !isWritten(activeVolumesOf(service, slot, node))) continue;
    if (isWritten(volumesOf(nextTaskOf(service, slot), node))) continue;
    const stack = service.spec.Labels?.[STACK_LABEL] ?? "STACK";
    return {
      text: `volume ${copy.name} belongs to the old version of service ${serviceName} until its canary ends`,
      fix: `run "shoal stack promote ${stack}"`,
      isTemporary: true,
    };
  }
  return undefined;
}
