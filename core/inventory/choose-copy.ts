/** Records a user's decision that slots continue on a copy as it is now. See core/volumes/DESIGN.md. */
import { hasLeft as hasLeftCluster, isSchedulable } from "../objects/node.ts";
import { refusal } from "../errors.ts";
import type { NodeId } from "../ids.ts";
import { currentUsers } from "./usage.ts";
import { volumeLock } from "../objects/operation.ts";
import { dataBindPaths } from "../objects/local-data.ts";
import { isJob } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import {
  resuming,
  isSameSlot,
  type Volume,
  type VolumeCopy,
  type VolumeUser,
} from "../objects/volume.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { userKey } from "../placement/data-places.ts";
import { pinSlots, suspendTask } from "../placement/slot-actions.ts";
import { shouldRun, tasksInSlot } from "../placement/slot.ts";
import { hostnameOf } from "../scheduler/home.ts";
import type { StoreAction } from "../store/action.ts";
import { IDENTITY_LEVEL, requireLevel } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { editVolumes, isFormerName, leaveCopy, type VolumeEdits } from "../volumes/edits.ts";
import { damagedSharer, describeDamage, seemsShared } from "../volumes/shared-storage.ts";
import { acceptCommand, continues } from "../volumes/loss.ts";
import { findUnmounted, isOfLaterService, withoutCause } from "../volumes/unmounted.ts";
import { locksOf } from "./reports.ts";
import { isMounting, volumesOf } from "../volumes/task-volumes.ts";

/** Makes the copy the one of `users`, and ends the alerts about the copies that they have left. */
export function chooseCopy(
  view: ClusterView,
  edits: VolumeEdits,
  copy: VolumeCopy,
  users: readonly VolumeUser[],
): void {
  const keys = new Set(users.map(userKey));
  const others = edits.get(copy)?.users.filter((it) => !keys.has(userKey(it))) ?? [];
  const chosen = users.map(({ serviceName, slot }) => ({
    serviceName,
    slot,
    isChosen: true as const,
  }));
  // The slots' former names have left with them, and return with them.
  const isOn = (other: Pick<Volume, "stale" | "users">, user: VolumeUser) =>
    !other.stale && other.users.some((it) => !it.hasLeft && isSameSlot(it, user));
  // A removed service that has data of its own elsewhere is another service, and may come back.
  const isApart = (it: VolumeUser, user: VolumeUser) =>
    edits.copies(copy.name).some((other) => isOn(other, it) && !isOn(other, user));
  const isFormer = (it: VolumeUser) =>
    users.some((user) => isFormerName(view, it, user, copy) && !isApart(it, user));
  // It may as well be the former name of a slot that stays away, and must then follow that one.
  const away = others.filter((it) => it.hasLeft && isMounting(view, it, copy));
  const staysAway = (it: VolumeUser) =>
    it.hasLeft && away.some((user) => isFormerName(view, it, user, copy));
  const kept = others.map((it) =>
    (it.hasLeft ?? it.lacksData) && isFormer(it) && !staysAway(it)
      ? { serviceName: it.serviceName, slot: it.slot }
      : it,
  );
  edits.set(copy, { users: [...kept, ...chosen] });
  for (const other of edits.copies(copy.name).filter(({ nodeId }) => nodeId !== copy.nodeId)) {
    // In a state from before a rename, a slot's later name has the copy to which it had failed over.
    const renamed = other.users.filter(
      (it) =>
        it.lacksData &&
        !view.serviceByName(it.serviceName) &&
        users.some(({ slot }) => slot === it.slot),
    );
    // A global service keeps the copies of its other nodes.
    const isLeaving = (user: VolumeUser) =>
      user.slot > 0 || other.users.some((it) => it.hasLeft && isSameSlot(it, user));
    for (const { serviceName, slot } of [...users, ...renamed].filter(isLeaving))
      leaveCopy(view, edits, other, { serviceName, slot, hasLeft: true, isAccepted: true });
  }
}

/** `givenUp` names the volumes that the slots no longer mount, and now continue without. */
export type Acceptance = { actions: StoreAction[]; users: VolumeUser[]; givenUp: string[] };

/**
 * Plans `shoal volume accept`. It deletes nothing.
 * @throws {ClusterError} if the copy cannot be used, or a task would leave another copy and `isForced` is not set.
 */
export function planAcceptance(
  view: ClusterView,
  copy: Volume,
  {
    newId,
    isForced,
    isAllowed,
  }: { newId: string; isForced: boolean; isAllowed(serviceName: string): boolean },
): Acceptance {
  requireLevel(view, IDENTITY_LEVEL, "shoal volume accept");
  const { name, nodeId, hostname, stale, loss } = copy;
  const refuse = (problem: string) =>
    refusal(`cannot accept volume ${name} on ${hostname}: ${problem}`);
  const node = view.node(nodeId);
  if (!node) throw refuse("the node has been removed; choose a copy on another node");
  if (hasLeftCluster(node))
    throw refuse(
      `the node has left the cluster, and may no longer have it; join it again, choose a copy on another node, or remove it (docker node rm ${nodeId}) and see "shoal alerts"`,
    );
  if (stale?.reason === "incomplete")
    throw refuse(
      "it is incomplete; repeat the restore or move that wrote it, or else copy its files out by hand",
    );
  const damaged = damagedSharer(view, copy);
  if (damaged) throw refuse(`${describeDamage(damaged).text}; ${describeDamage(damaged).fix}`);
  const locks = view.volumesByName(name).map(volumeLock);
  const operation = view.operations().find((it) => locksOf(it).some((l) => locks.includes(l)));
  if (operation) throw refuse('an operation uses the volume; see "shoal operation ls"');

  const ending = givingUp(view, copy, isAllowed);
  if (ending) return ending;
  const users = usersToAccept(view, copy, isForced);
  if (!users.every(({ serviceName }) => isAllowed(serviceName)))
    throw refuse("a service outside your stacks uses it");
  // Without a slot to return, the other copy would stay that of a service that is deployed again.
  const isUsed = (it: Volume) =>
    it.id !== copy.id && !it.stale && it.users.some(({ hasLeft }) => !hasLeft);
  if (users.length === 0 && stale && view.volumesByName(name).some(isUsed))
    throw refuse(
      "no service would return to it; deploy its service first, with 0 replicas to keep it from starting",
    );
  const isUnmounted = loss === "other" && copy.directory?.isLocal === false;
  const kept = loss === "missing" || isUnmounted ? soundCopyOf(view, copy, users) : undefined;
  if (kept && !(isUnmounted && seemsShared(copy, kept)))
    throw refuse(
      `${isUnmounted ? "its share is not mounted, or is another one, so a return to it may" : "it is missing, so a return to it would"} start empty; bring its disk back, or continue with "${acceptCommand(kept)}"`,
    );
  const stray = users.find((user) => wouldStartElsewhere(view, user, copy));
  if (stray) {
    throw refuse(
      `${stray.serviceName} cannot run on that node now, and would start on another without the data; make the node ready and active, and check the service's constraints`,
    );
  }
  const tasks = users.flatMap((user) => tasksElsewhere(view, user, copy));
  // An update in progress takes a former spec's volumes from the slot anyway.
  const hasData = (task: Task) =>
    volumesOf(task, view.node(task.nodeId ?? "")).some((it) =>
      isMounting(view, task, { nodeId: task.nodeId ?? "", name: it.name }),
    ) || dataBindPaths(task.spec).length > 0;
  const running = tasks.find((task) => isRunning(view, task) && hasData(task));
  if (running && !isForced) {
    throw refuse(
      `${running.serviceName}.${running.slot} runs on the copy on ${hostnameOf(view, running.nodeId)}, and would lose sight of what it has written there; add --force to switch`,
    );
  }
  const edits = editVolumes(view);
  chooseCopy(view, edits, copy, users);
  const keys = new Set(users.map(userKey));
  const isOwn = (it: VolumeUser) => keys.has(userKey(it));
  const isOpen = (it: VolumeUser) => isOwn(it) && (it.lacksData ?? (it.hasLeft && !it.isAccepted));
  const isAway = ({ serviceName, slot, hasLeft }: VolumeUser) =>
    hasLeft ?? (view.serviceByName(serviceName)?.slots?.[slot]?.nodeId ?? nodeId) !== nodeId;
  // One command answers one question, so a choice between copies gives up no other volume.
  const isChoice =
    (stale ?? loss ?? tasks[0] ?? users.find(isAway)) !== undefined ||
    view.volumesByName(name).some((it) => it.stale?.reason !== "moved" && it.users.some(isOpen));
  const unmounted = isChoice ? [] : findUnmounted(view, view.volumes());
  const givenUp = [
    ...new Set(unmounted.flatMap((it) => (isOwn(it.user) && !it.isOfLater ? it.copy : []))),
  ];
  for (const other of givenUp)
    edits.set(other, { users: other.users.map((it) => (isOwn(it) ? withoutCause(it) : it)) });
  // Snapshots and stale copies of the former data hold writes that this copy lacks, so it starts a history of its own.
  if (stale ?? (loss && loss !== "returned")) {
    edits.setData(copy, newId);
    const isAbsent = loss === "missing" || undefined;
    const { marker } = copy;
    const givenUp = marker && !stale && !isAbsent ? { marker, dataId: newId } : undefined;
    edits.set(copy, {
      resumed: stale && !loss ? resuming(copy, newId) : undefined,
      stale: undefined,
      marker: undefined,
      lastBackup: undefined,
      isAbsent,
      givenUp,
    });
  }
  edits.set(copy, { loss: undefined, hadStandIn: undefined });
  return {
    actions: [...edits.actions(), ...tasks.map(suspendTask), ...pin(view, users, nodeId)],
    users,
    givenUp: [...new Set(givenUp.map((it) => it.name))],
  };
}

/** Ends the alerts of the slots that no longer mount the copy, if they advise accepting it. */
function givingUp(
  view: ClusterView,
  copy: Volume,
  isAllowed: (serviceName: string) => boolean,
): Acceptance | undefined {
  const found = findUnmounted(view, view.volumes()).filter(
    (it) => it.copy.id === copy.id && it.isAcceptable && isAllowed(it.user.serviceName),
  );
  if (found.length === 0) return undefined;
  const users = found.map(({ user }) => user);
  const isEnded = (it: VolumeUser) =>
    found.some(({ user, isOfLater }) =>
      isOfLater ? isOfLaterService(view, it) : isSameSlot(it, user),
    );
  const edits = editVolumes(view);
  edits.set(copy, { users: copy.users.map((it) => (isEnded(it) ? withoutCause(it) : it)) });
  return { actions: edits.actions(), users, givenUp: [copy.name] };
}

/** Returns the other volumes of the slots on the copy's node that they cannot use until those are accepted too. */
export function unacceptedBeside(view: ClusterView, copy: Volume, users: readonly VolumeUser[]) {
  const keys = new Set(users.map(userKey));
  // Shared storage holds no task back, and a read-only copy only a stateful one.
  const isClosed = (other: Volume, user: VolumeUser) => {
    const spec = view.serviceByName(user.serviceName)?.spec;
    const own = view
      .volumesByName(other.name)
      .find((it) => !it.stale && it.users.some((u) => !u.hasLeft && isSameSlot(u, user)));
    const isNeeded = !user.isReader || (spec !== undefined && isStateful(spec));
    return other.stale ?? (user.hasLeft && isNeeded && !seemsShared(other, own));
  };
  return view
    .volumesByNode(copy.nodeId)
    .filter(({ id, stale }) => id !== copy.id && stale?.reason !== "incomplete")
    .filter((other) =>
      other.users.some(
        (it) => keys.has(userKey(it)) && isClosed(other, it) && isMounting(view, it, other),
      ),
    );
}

/** Returns the copy for which one of the slots has left this one, unless a user has pinned it here since. */
function soundCopyOf(view: ClusterView, copy: Volume, users: readonly VolumeUser[]) {
  const returning = users.filter(
    ({ hasLeft, serviceName, slot }) =>
      hasLeft && slot > 0 && view.serviceByName(serviceName)?.slots?.[slot]?.nodeId !== copy.nodeId,
  );
  // A slot whose other volume is on this node cannot run beside the sound copy, so it has to give up one of them.
  const isSplit = (user: VolumeUser) => {
    const isOwn = ({ stale, loss, users: all }: Volume) =>
      !stale && !loss && all.some((it) => !it.hasLeft && !it.isReader && isSameSlot(it, user));
    return view
      .volumesByNode(copy.nodeId)
      .filter(
        (it) => it.name !== copy.name && !it.hasDevice && isOwn(it) && isMounting(view, user, it),
      )
      .some(({ name }) => view.volumesByName(name).filter(isOwn).length === 1);
  };
  const whole = returning.filter((it) => !isSplit(it));
  const isUser = (it: VolumeUser) => !it.hasLeft && whole.some((user) => isSameSlot(it, user));
  return view
    .volumesByName(copy.name)
    .filter(
      ({ stale, loss, nodeId }) => !stale && !loss && view.node(nodeId)?.status.state === "ready",
    )
    .find((it) => it.users.some(isUser));
}

/** Only a stateful slot waits for the copy to which it returns. */
function wouldStartElsewhere(view: ClusterView, user: VolumeUser, copy: Volume): boolean {
  const [node, spec] = [view.node(copy.nodeId), view.serviceByName(user.serviceName)?.spec];
  if (!(user.hasLeft ?? copy.stale) || !node || !spec || isStateful(spec) || isJob(spec))
    return false;
  return (
    !isSchedulable(node) ||
    !matchesConstraints(spec.TaskTemplate.Placement?.Constraints ?? [], node)
  );
}

/** Returns the slots that use the copy. Those that have left return to it if they wait, or if there is no other. */
function usersToAccept(view: ClusterView, copy: Volume, isForced: boolean): VolumeUser[] {
  const entries = [...currentUsers(view, copy), ...pinnedUsers(view, copy)];
  // A stateful slot that has given the copy up does not follow the slot whose data it holds now.
  const isOfSibling = ({ serviceName, hasLeft, isAccepted }: VolumeUser) => {
    const spec = hasLeft && isAccepted ? view.serviceByName(serviceName)?.spec : undefined;
    return (
      spec &&
      isStateful(spec) &&
      entries.some((it) => it.serviceName === serviceName && !it.hasLeft)
    );
  };
  const listed = entries.filter((it) => !isOfSibling(it));
  const known = listed.length === 0 && copy.stale ? renamedUsers(view, copy) : listed;
  const all = [...known, ...laterSharers(view, copy, known)];
  const hasUser = !copy.stale && all.some(({ hasLeft }) => !hasLeft);
  const waiting = all.filter((user) => {
    // The alert about a slot that has left offers --force as the way back.
    if (!user.hasLeft || (isForced && !user.isAccepted)) return true;
    const id = view.serviceByName(user.serviceName)?.id ?? "";
    const tasks = tasksInSlot(view, id, user.slot).filter(shouldRun);
    return tasks.length > 0 && tasks.every(({ status }) => status.state === "pending");
  });
  // Returning a slot decides nothing for one that has failed over to its copy.
  const returning = waiting.filter((it) => it.hasLeft ?? tasksElsewhere(view, it, copy).length > 0);
  if (isForced && hasUser && !copy.loss && returning.length > 0) return returning;
  // A volume that is gone has nothing for a slot that has meanwhile got a copy elsewhere.
  const isHere = (it: VolumeUser) =>
    !tasksElsewhere(view, it, copy).some((task) => isRunning(view, task));
  if (copy.loss === "missing" && hasUser && waiting.some(isHere)) return waiting.filter(isHere);
  return hasUser || (waiting.length > 0 && !copy.stale) ? waiting : all;
}

/** A stale copy keeps the names that its users had when they left it. */
function renamedUsers(view: ClusterView, copy: Volume): VolumeUser[] {
  return view
    .volumesByName(copy.name)
    .flatMap((other) => (other.stale ? [] : currentUsers(view, other)))
    .filter(
      ({ slot, hasLeft }) => !hasLeft && slot > 0 && copy.users.some((it) => it.slot === slot),
    );
}

/** Returns the services that have joined `users` since the move, and would otherwise stay behind on its target. */
function laterSharers(view: ClusterView, copy: Volume, users: readonly VolumeUser[]): VolumeUser[] {
  const keys = new Set(users.map(userKey));
  const names = new Set(users.map(({ serviceName }) => serviceName));
  return view
    .volumesByName(copy.name)
    .filter((other) => copy.stale && !other.stale && continues(other.data, copy.data))
    .map((other) => currentUsers(view, other).filter(({ slot, hasLeft }) => slot > 0 && !hasLeft))
    .filter((sharers) => sharers.some((it) => keys.has(userKey(it))))
    .flatMap((sharers) => sharers.filter(({ serviceName }) => !names.has(serviceName)));
}

/** Returns the slots that wait for the copy's node, but have never run there. */
function pinnedUsers(view: ClusterView, copy: Volume): VolumeUser[] {
  const listed = new Set(copy.users.map(userKey));
  return view.services().flatMap(({ spec, slots = {} }) =>
    Object.entries(slots)
      .filter(([, { nodeId }]) => nodeId === copy.nodeId)
      .map(([slot]) => ({ serviceName: spec.Name, slot: Number(slot) }))
      .filter((user) => !listed.has(userKey(user)) && isMounting(view, user, copy)),
  );
}

function tasksElsewhere(view: ClusterView, user: VolumeUser, copy: VolumeCopy): Task[] {
  const service = user.slot > 0 ? view.serviceByName(user.serviceName) : undefined;
  return tasksInSlot(view, service?.id ?? "", user.slot).filter(
    (task) =>
      shouldRun(task) &&
      !task.isStandby &&
      !isTaskDead(task.status.state) &&
      (task.nodeId ?? copy.nodeId) !== copy.nodeId,
  );
}

/** Describes the tasks on other copies that an acceptance cannot stop. */
export function unstoppedText(view: ClusterView, copy: VolumeCopy, users: readonly VolumeUser[]) {
  return users
    .flatMap((user) => tasksElsewhere(view, user, copy))
    .filter((it) => isRunning(view, it) && view.node(it.nodeId ?? "")?.status.state !== "ready")
    .map(
      ({ serviceName, slot, nodeId }) =>
        `${serviceName}.${slot} may still run on ${hostnameOf(view, nodeId)}, which is out of reach: power that host off, because it keeps taking writes that this copy will lack`,
    );
}

/** A stateful task on a node that is down may still run, so it counts. */
function isRunning(view: ClusterView, { status, nodeId = "", serviceId }: Task): boolean {
  const [node, spec] = [view.node(nodeId), view.service(serviceId)?.spec];
  if (!node || status.state === "pending") return false;
  return node.status.state !== "down" || (spec !== undefined && isStateful(spec));
}

function pin(view: ClusterView, users: readonly VolumeUser[], nodeId: NodeId): StoreAction[] {
  return [...Map.groupBy(users, ({ serviceName }) => serviceName)].flatMap(([name, group]) => {
    const stored = view.serviceByName(name);
    if (!stored || !isStateful(stored.spec)) return [];
    const slots = group
      .map(({ slot }) => slot)
      .filter((it) => stored.slots?.[it]?.nodeId !== nodeId);
    return pinSlots(stored, slots, nodeId);
  });
}
