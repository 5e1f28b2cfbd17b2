/** Decides whether volumes can move to another node, and builds the operation that moves them. */
import { preparingJobsOf } from "../placement/directory-jobs.ts";
import { pastWritersOf } from "../placement/copy-jobs.ts";
import { otherDataPath } from "../objects/data-paths.ts";
import { hasStarted, isTaskDead } from "../objects/task.ts";
import { tasksInSlot, compareTasks } from "../placement/slot.ts";
import { unlistedPathsOf } from "../placement/data-places.ts";
import { ClusterError } from "../errors.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { currentUsers } from "../inventory/usage.ts";
import { isContinuedBy } from "../volumes/spare-copies.ts";
import { dataBindPaths, imageVolumePaths, writtenDataOf } from "../objects/local-data.ts";
import { isMovingOut } from "../objects/host-shutdown.ts";
import type { NodeObject } from "../objects/node.ts";
import { volumeLock } from "../objects/operation.ts";
import { activeSpecsOf, replicasOf } from "../objects/service.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import type { Task } from "../objects/task.ts";
import { MOVE_VOLUMES_MAX } from "../objects/volume-move.ts";
import { isSameSlot, isScrap, type Volume, volumeId, type VolumeUser } from "../objects/volume.ts";
import { FILTERS, requirementsOf } from "../placement/filters.ts";
import { occupy } from "../placement/node-info.ts";
import { nameOf } from "../scheduler/home.ts";
import { observeCapacity } from "../scheduler/reserved-capacity.ts";
import { hypotheticalTask, moveVerdicts } from "../scheduler/why.ts";
import type { Draft } from "../store/action.ts";
import { hasDataIdentity, nodeLevel, requireLevel, VOLUMES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { nounFor } from "../text.ts";
import { lossText } from "../volumes/loss.ts";
import { nextVolumesOf, pausedUpdateProblem } from "../orchestrator/slot-version.ts";
import { nextTaskOf, volumesOf, writersOf } from "../volumes/task-volumes.ts";
import { type SlotWithData, standbyOf, usersOfVolumes, volumesMovingWith } from "./move-users.ts";

export type MoveRequest = {
  id: string;
  sourceId: NodeId;
  targetId: NodeId;
  /** The volumes to move. Those that have to move with them are added. */
  names: readonly string[];
  nowMs: UnixMs;
  by?: string | undefined;
  /** The stacks to which the requesting user is restricted, if any. */
  stacks?: readonly string[] | undefined;
};

/** The volume filter rejects the target until the move has finished, so it is not checked. */
const isAboutVolumes = (filterName: string) => filterName === "volume";

/**
 * Returns a new operation that moves the volumes. Its driver makes the checks that need the nodes, such as free space.
 * @throws {ClusterError} if the move is impossible or not allowed.
 */
export function newVolumeMove(view: ClusterView, request: MoveRequest): Draft<"operation"> {
  const { id, sourceId, targetId, nowMs } = request;
  requireLevel(view, VOLUMES_LEVEL, "volume moves");
  const [source, target] = [requireNode(view, sourceId), requireNode(view, targetId)];
  const volumes = volumesMovingWith(view, sourceId, request.names);
  const users = usersOfVolumes(view, sourceId, volumes);
  // This check comes first, because the other errors name volumes and services.
  const owner = ownerOf(view, request, volumes);
  const assigned = standbyOf(view, sourceId, volumes);
  const standby = assigned?.nodeId === targetId ? { id: assigned.id } : undefined;
  const title = `move ${describeVolumes(volumes)} from ${nameOf(source)} to ${nameOf(target)}`;
  const problem =
    nodesProblem(source, target, standby !== undefined) ??
    firstProblem(
      volumes,
      (name) =>
        sourceProblem(view, source, name, users) ??
        (standby ? obstacleProblem : overwriteProblem)(view, { source, target, name }),
    ) ??
    usersProblem(view, { source, target, volumes, nowMs });
  if (problem !== undefined) {
    throw new ClusterError("failed-precondition", `cannot ${title}: ${problem}`);
  }
  const copiesOn = (nodeId: NodeId) => volumes.map((name) => ({ nodeId, name }));
  return {
    id,
    details: { kind: "move", sourceId, targetId, volumes, ...(standby && { standby }) },
    title: standby ? title.replace("move", "switch") : title,
    state: "running",
    message: "Checking both nodes",
    ...owner,
    locks: [...copiesOn(sourceId), ...copiesOn(targetId)].map(volumeLock),
    fenced: copiesOn(targetId),
  };
}

/**
 * Returns the fields that say whose operation on these volumes it is.
 * @throws {ClusterError} if the user is restricted to other stacks.
 */
export function ownerOf(
  view: ClusterView,
  { sourceId, names, by, stacks }: Pick<MoveRequest, "sourceId" | "names" | "by" | "stacks">,
  volumes: readonly string[],
): { stack?: string; by?: string } {
  const owners = [
    ...volumes.map((name) => view.volume(volumeId({ nodeId: sourceId, name }))?.stack),
    ...usersOfVolumes(view, sourceId, volumes).map((it) => it.service.spec.Labels?.[STACK_LABEL]),
  ];
  if (stacks && !owners.every((owner) => owner !== undefined && stacks.includes(owner))) {
    throw new ClusterError(
      "forbidden",
      `cannot move ${describeVolumes(names)}: the move includes a volume or service outside your stacks. Ask an administrator to move it`,
    );
  }
  const [stack] = owners;
  const hasStack = stack !== undefined && (stacks || owners.every((owner) => owner === stack));
  return { ...(hasStack ? { stack } : {}), ...(by === undefined ? {} : { by }) };
}

/** Returns "volume a" or "volumes a, b". */
export function describeVolumes(names: readonly string[]): string {
  return `${nounFor(names.length, "volume")} ${names.join(", ")}`;
}

/**
 * Returns the reason why the volumes' users could not follow them to the target, if there is one. The driver repeats
 * this check, because services and nodes can change during a move.
 */
export function usersProblem(
  view: ClusterView,
  move: { source: NodeObject; target: NodeObject; volumes: readonly string[]; nowMs: UnixMs },
): string | undefined {
  const { source, target, volumes, nowMs } = move;
  if (volumes.length === 0 || volumes.length > MOVE_VOLUMES_MAX) {
    return `a move takes 1 to ${MOVE_VOLUMES_MAX} volumes, not ${volumes.length}`;
  }
  const added = volumesMovingWith(view, source.id, volumes).filter((n) => !volumes.includes(n));
  if (added.length > 0) {
    return `a service has started to use ${describeVolumes(added)} during the move: start the move again`;
  }
  const users = usersOfVolumes(view, source.id, volumes);
  return (
    leavingProblem(view, { users, source, target }) ??
    pausedUpdateProblem(
      view,
      volumes.map((name) => ({ nodeId: source.id, name })),
    ) ??
    placementProblem(view, { users, source, target, nowMs }) ??
    canaryProblem(users, target)
  );
}

/** The other replicas keep the stable version, and a rollback brings the canary back to it. */
function canaryProblem(users: readonly SlotWithData[], target: NodeObject): string | undefined {
  for (const { service } of users) {
    const [, stable] = activeSpecsOf(service);
    if (stable && !matchesConstraints(stable.TaskTemplate.Placement?.Constraints ?? [], target))
      return `the constraints of the stable version of ${stable.Name} exclude ${nameOf(target)}: run "shoal stack promote ${stable.Labels?.[STACK_LABEL]}" first`;
  }
  return undefined;
}

/** Returns why one of the slots would not find all of its data on the target. */
export function leavingProblem(
  view: ClusterView,
  { users, source, target }: { users: SlotWithData[]; source: NodeObject; target: NodeObject },
): string | undefined {
  return (
    firstProblem(users, (user) => mountProblem(user, source, target)) ??
    firstProblem(users, (user) => unlistedDataProblem(view, user)) ??
    firstProblem(users, (user) => updateProblem(view, user, source)) ??
    firstProblem(users, (user) => rejectedCopyProblem(view, user)) ??
    firstProblem(users, (user) => leftDataProblem(view, user))
  );
}

function firstProblem<T>(
  items: readonly T[],
  problemOf: (item: T) => string | undefined,
): string | undefined {
  return items.map(problemOf).find((problem) => problem !== undefined);
}

function requireNode(view: ClusterView, id: NodeId): NodeObject {
  const node = view.node(id);
  if (node) return node;
  throw new ClusterError("not-found", `node ${id} not found`);
}

function nodesProblem(
  source: NodeObject,
  target: NodeObject,
  isSwitch: boolean,
): string | undefined {
  if (source.id === target.id) return `the data is already on ${nameOf(target)}`;
  return firstProblem([source, target], (node) => {
    // A host that is shutting down waits for a switch.
    const isLeaving = isSwitch && node === source && isMovingOut(node);
    if (node.status.state !== "ready" && !isLeaving) {
      return `node ${nameOf(node)} is ${node.status.state}, and both nodes must be ready`;
    }
    if (nodeLevel(node) >= VOLUMES_LEVEL) return undefined;
    return `node ${nameOf(node)} runs an older shoal version that cannot transfer volumes: upgrade it`;
  });
}

function sourceProblem(
  view: ClusterView,
  source: NodeObject,
  name: string,
  users: SlotWithData[],
): string | undefined {
  const current = view.volume(volumeId({ nodeId: source.id, name }));
  // A running task's volume may not have been reported yet.
  if (!current && !users.some(({ volumes }) => volumes.includes(name))) {
    return `${nameOf(source)} has no volume ${name}; see "shoal volume ls"`;
  }
  if (current?.stale) {
    const { stale } = current;
    const why = stale.reason === "moved" ? `has moved to ${stale.movedTo}` : `is ${stale.reason}`;
    return `the copy of ${name} on ${nameOf(source)} is stale, because its data ${why}`;
  }
  return current?.loss && lossText(current);
}

type Copying = { source: NodeObject; target: NodeObject; name: string };

/**
 * A promotion sets the target's volume of the same name aside, which must not take it away from a slot. The exception
 * are those in `displaced`, which have come there because the source failed.
 */
export function obstacleProblem(
  view: ClusterView,
  { target, name, displaced = [] }: Omit<Copying, "source"> & { displaced?: readonly VolumeUser[] },
): string | undefined {
  const copy = { nodeId: target.id, name };
  const existing = view.volume(volumeId(copy));
  const users = existing && !existing.stale ? currentUsers(view, existing) : [];
  const user = [...users.filter(({ hasLeft }) => !hasLeft), ...writersOf(view, copy)].find(
    (it) => !displaced.some((other) => isSameSlot(other, it)),
  );
  if (user) return `${user.serviceName} uses another volume named ${name} on ${nameOf(target)}`;
  return existing?.hasDevice && occupiedMessage(name, target);
}

function overwriteProblem(
  view: ClusterView,
  { source, target, name }: Copying,
): string | undefined {
  const current = view.volume(volumeId({ nodeId: source.id, name }));
  const existing = view.volume(volumeId({ nodeId: target.id, name }));
  if (!existing || isScrap(existing)) return undefined;
  const isSpare = current && isContinuedBy(view, existing, current);
  if (isSpare && (existing.data ?? isEarlierCopy(existing, current))) return undefined;
  const user = existing.stale ? undefined : currentUsers(view, existing).find((it) => !it.hasLeft);
  if (user)
    return `${user.serviceName}.${user.slot || existing.hostname} uses another volume named ${name} on ${nameOf(target)}, and a move never overwrites data: choose another node`;
  return occupiedMessage(name, target);
}

/** Returns the message for a target whose volume of the same name must not be overwritten. */
export function occupiedMessage(name: string, target: NodeObject): string {
  const host = nameOf(target);
  return `${host} already has another volume named ${name}, and a move never overwrites data. Choose another node, or delete that volume with "shoal volume rm ${name} --node ${host}", which says if it needs --force`;
}

/** Without identities, guesses whether `old` was left by a move of `current`'s data, and not of another replica's. */
function isEarlierCopy(old: Volume, current: Volume): boolean {
  if (old.stale?.reason !== "moved") return false;
  return (
    old.stale.movedTo === current.hostname ||
    old.users.some((it) => current.users.some((user) => isSameSlot(it, user)))
  );
}

/** Returns why the slot cannot leave its node, if it has a volume that only its image declares. */
export function unlistedDataProblem(
  view: ClusterView,
  { service, slot }: Omit<SlotWithData, "volumes">,
): string | undefined {
  const [path] = unlistedPathsOf(view, service.id, slot);
  if (path === undefined) return undefined;
  const { Name, TaskTemplate } = service.spec;
  const update = `"docker service update --force ${Name}"`;
  const fix = imageVolumePaths(TaskTemplate).includes(path)
    ? "Start the slot once on that node, which moves that data into the volume of its spec"
    : `Add that volume to its spec first, with ${update}${hasDataIdentity(view) ? "" : ", once all managers are upgraded"}`;
  return `${Name}.${slot} also has data at ${path}, in a volume that only its image declares. ${fix}`;
}

/** Only the present node can tell when a data directory was filled. */
function rejectedCopyProblem(view: ClusterView, { service, slot }: SlotWithData) {
  const ended = tasksInSlot(view, service.id, slot)
    .filter(({ status }) => isTaskDead(status.state))
    .sort(compareTasks);
  const { Name, TaskTemplate: spec } = service.spec;
  const former = ended.findLast(hasStarted);
  const isNew = () =>
    former
      ? otherDataPath({ spec: former.spec }, { spec }) !== undefined ||
        writtenDataOf(service.spec).some(
          (it) => !writtenDataOf({ TaskTemplate: former.spec }).includes(it),
        )
      : writtenDataOf(service.spec).some((it) =>
          pastWritersOf(view, it).some((name) => name !== Name),
        );
  return ended.at(-1)?.status.state === "rejected" &&
    (isNew() || preparingJobsOf(view, service).length > 0)
    ? `${Name}.${slot} has yet to start on its new data directory, which another node could not check. Complete or roll back that update first (see "shoal why ${Name}")`
    : undefined;
}

/** Only the present node knows that the image has left a data directory, so the alert would end. */
function leftDataProblem(view: ClusterView, { service, slot }: SlotWithData) {
  const started = tasksInSlot(view, service.id, slot).filter(hasStarted).sort(compareTasks);
  const { leftData } = started.at(-1)?.status ?? {};
  const { Name } = service.spec;
  return (
    leftData &&
    `${Name}.${slot} may lack its data, which another node could not tell: ${leftData.text}. End that alert first (see "shoal why ${Name}")`
  );
}

/** The move stops the task, and its replacement has the service's new spec. */
function updateProblem(
  view: ClusterView,
  { service, slot, volumes }: SlotWithData,
  source: NodeObject,
): string | undefined {
  if (nextVolumesOf(view, service, slot, source).some(({ name }) => volumes.includes(name)))
    return undefined;
  const { Name } = service.spec;
  return `an update of ${Name} takes ${describeVolumes(volumes)} away from slot ${slot}, which would not follow the data: finish or roll back that update first`;
}

function mountProblem(
  { service, slot }: SlotWithData,
  source: NodeObject,
  target: NodeObject,
): string | undefined {
  const { Name, TaskTemplate } = service.spec;
  if (service.oneOff)
    return `a one-off command is using the data: wait for it, or end it (docker service rm ${Name})`;
  if (slot === 0) {
    return `the global service ${Name} uses the data, and its task cannot leave ${nameOf(source)}. Remove the service or its mount first`;
  }
  const [path] = activeSpecsOf(service).flatMap((it) => dataBindPaths(it.TaskTemplate));
  if (path !== undefined) {
    return `service ${Name} also writes to the host directory ${path}, which would be left behind. Put that data in a volume, or copy it to the other node and make the mount read-only`;
  }
  if (TaskTemplate.ContainerSpec.EngineOptions?.VolumesFrom?.length) {
    return `service ${Name} mounts the volumes of another container, which would be left behind. Mount them by name instead`;
  }
  const namesOn = (node: NodeObject) =>
    volumesOf({ ...nextTaskOf(service, slot), id: node.id }, node).map(({ name }) => name);
  if (namesOn(source).join() === namesOn(target).join()) return undefined;
  return `a volume name of service ${Name} depends on the node or the task ID, so its next task would not find the data`;
}

/** Returns why the target cannot run the slots. */
export function placementProblem(
  view: ClusterView,
  move: { users: SlotWithData[]; source: NodeObject; target: NodeObject; nowMs: UnixMs },
): string | undefined {
  const { source, target, nowMs } = move;
  const users = move.users.filter(
    ({ service, slot }) =>
      slot <= (replicasOf(service.spec) ?? slot) ||
      view.tasksByService(service.id).some((task) => task.slot === slot && isWanted(task)),
  );
  const info = observeCapacity(view, nowMs).get(target.id);
  if (!info) return undefined;
  for (const { service, slot } of users) {
    const subject = `${nameOf(target)} cannot run ${service.spec.Name}.${slot}`;
    const reasons = moveVerdicts(view, service, slot, nowMs)
      .flatMap((verdict) => (verdict.nodeId === target.id ? verdict.reasons : []))
      .filter(({ filter }) => !isAboutVolumes(filter));
    if (reasons.length > 0) {
      return `${subject}: ${reasons.map(({ text, fix }) => `${text} (${fix})`).join("; ")}`;
    }
    // Each task may fit alone although they do not fit together.
    const task = hypotheticalTask(view, service, slot, nowMs);
    const requirements = requirementsOf(task, view);
    const failed = FILTERS.find(
      (filter) => !isAboutVolumes(filter.name) && !filter.check(requirements, info),
    );
    if (failed) {
      return `${subject} together with the other tasks that use the data on ${nameOf(source)}: ${failed.explain(1)}`;
    }
    occupy(view, info, task);
  }
  return undefined;
}

function isWanted({ desiredState }: Task): boolean {
  return desiredState === "running" || desiredState === "ready";
}
