/** Plans the removal of a node: where its data and its stateful slots go, and what stays behind. See DESIGN.md. */
import { anonymousDataProblem } from "../orchestrator/project-data.ts";
import { currentUsers } from "../inventory/usage.ts";
import { successorOf } from "../volumes/spare-copies.ts";
import { ClusterError } from "../errors.ts";
import { REPORT_TEXTS } from "../frozen.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { plainPath, dataBindPaths } from "../objects/local-data.ts";
import { MAX_UNAVAILABLE_LABEL, maxUnavailableOf } from "../objects/max-unavailable.ts";
import type { NodeObject } from "../objects/node.ts";
import { activeSpecsOf, convergedVersionOf, replicasOf, type Service } from "../objects/service.ts";
import {
  DIRECTORIES_LABEL,
  isStateful,
  ownDirectoriesOf,
  replaceAfterMs,
  STATEFUL_LABEL,
} from "../objects/stateful.ts";
import { isTaskDead } from "../objects/task.ts";
import { type Volume, volumeId } from "../objects/volume.ts";
import { describeVolumes, newVolumeMove, unlistedDataProblem } from "../operations/move-request.ts";
import { type SlotWithData, slotsWithDataOn, standbyOf } from "../operations/move-users.ts";
import { availabilityOf } from "../placement/availability.ts";
import { shouldRun } from "../placement/slot.ts";
import { desiredSlots, pinnedNodeOf } from "../placement/stateful.ts";
import { majority } from "../raft/quorum.ts";
import { nameOf } from "../scheduler/home.ts";
import { observeCapacity } from "../scheduler/reserved-capacity.ts";
import { exclusiveWritersOn, wasMovedByRetirement } from "../scheduler/silent-nodes.ts";
import { failoverHint } from "../standby/advice.ts";
import { chooseTarget, ownersText, standbySets } from "../standby/sets.ts";
import { hasDataIdentity, nodeLevel, VOLUMES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { plural } from "../text.ts";
import type { RaftStatus } from "../threads/protocol.ts";
import { acceptCommand, lostTargets } from "../volumes/loss.ts";
import { isMounting, nextTaskOf, volumesOf } from "../volumes/task-volumes.ts";
import { placeTogether, type ServiceSlot } from "./place-together.ts";
import { isDirectoryRepository, REPOSITORY_LABEL } from "../objects/backup-labels.ts";

/** Slots that move together with their volumes. A stateful slot may have no volumes. */
type Group = { volumes: string[]; slots: ServiceSlot[] };
export type RetireMove = Group & { targetId: NodeId };

export type RetirePlan = {
  /** The moves, in the order in which they run. */
  moves: RetireMove[];
  /** The number of other tasks, which the drain reschedules or stops. */
  drainedCount: number;
  /** The volumes and host directories that stay on the host. */
  leftBehind: string[];
  warnings: string[];
  /** The reasons why the node cannot be retired. */
  problems: string[];
  /** The slots, with their volumes, that cannot move. Each is also among the problems. */
  immovable: string[];
  /** The warnings about tasks that a drain stops for good. */
  stranded: string[];
};

export function slotNames(slots: readonly ServiceSlot[]): string {
  return slots.map(({ service, slot }) => `${service.spec.Name}.${slot}`).join(", ");
}

/** Plans the node's retirement from the current state, so it also plans the rest of a retirement in progress. */
export function planRetirement(view: ClusterView, node: NodeObject, nowMs: UnixMs): RetirePlan {
  const infos = observeCapacity(view, nowMs);
  infos.delete(node.id);
  const users = slotsWithDataOn(view, node.id);
  const groups = groupsOf(view, node, users);
  const plan: RetirePlan = {
    moves: [],
    drainedCount: 0,
    leftBehind: leftBehind(view, node, groups, users),
    warnings: [...availabilityWarnings(view, groups), ...standbyWarnings(view, node, nowMs)],
    problems: [],
    immovable: [],
    stranded: [],
  };
  for (const group of groups) {
    const veto = (target: NodeObject) => moveProblem(view, group, { node, target, nowMs });
    const hasRoom = ({ id: nodeId }: NodeObject) =>
      group.volumes.every((name) => {
        const copy = view.volume(volumeId({ nodeId, name }));
        return !copy || copy.stale !== undefined;
      });
    const standbyId = standbyOf(view, node.id, group.volumes)?.nodeId;
    const onStandby = () => {
      const checks = { hasRoom: ({ id }: NodeObject) => id === standbyId, veto };
      const found = standbyId && placeTogether({ view, infos, nowMs }, group.slots, checks);
      return typeof found === "object" ? found : undefined;
    };
    const found =
      groupProblem(view, node, group) ??
      (group.volumes.length === 0 ? directoryProblem(view, group) : undefined) ??
      onStandby() ??
      placeTogether({ view, infos, nowMs }, group.slots, { hasRoom, veto });
    if (typeof found !== "string") plan.moves.push({ ...group, targetId: found.id });
    else {
      const data = group.volumes.length > 0 ? ` with ${describeVolumes(group.volumes)}` : "";
      const slots = `${slotNames(group.slots)}${data}`;
      plan.immovable.push(slots);
      plan.problems.push(`${slots}${REPORT_TEXTS.cannotMove}${found}`);
    }
  }
  const anonymous = anonymousDataProblem(view.tasksByNode(node.id));
  if (anonymous !== undefined && node.status.state !== "down") plan.problems.push(anonymous);
  plan.problems.push(...neededVolumes(view, node, groups), ...lastCopies(view, node));
  plan.problems.push(...cutOffWriters(view, node, groups), ...neededStandbys(view, node));
  plan.problems.push(...neededDirectories(view, node, groups, nowMs));
  const moving = new Set(groups.flatMap(({ slots }) => slots.map(keyOf)));
  for (const task of view.tasksByNode(node.id)) {
    const service = view.service(task.serviceId);
    if (!service || task.isStandby || !shouldRun(task) || isTaskDead(task.status.state)) continue;
    const slot = { service, slot: task.slot };
    if (moving.has(keyOf(slot))) continue;
    plan.drainedCount += 1;
    if (task.status.hasUnlistedData && !task.keepsVolumes && service.spec.Mode.Replicated)
      plan.warnings.push(
        `${slotNames([slot])} loses the files in its image's volume: to keep them, first set the label ${STATEFUL_LABEL}=true with docker service update --force`,
      );
    if (!service.spec.Mode.Replicated) continue;
    const found =
      service.spec.TaskTemplate.RestartPolicy?.Condition === "none"
        ? "its restart condition is none"
        : placeTogether({ view, infos, nowMs }, [slot]);
    if (typeof found === "string")
      plan.stranded.push(`${slotNames([slot])}${REPORT_TEXTS.stranded}${found}`);
  }
  plan.warnings.push(...plan.stranded);
  if (nodeLevel(node) < VOLUMES_LEVEL) {
    plan.warnings.push(
      `${nameOf(node)} runs an older shoal version that does not report its volumes, so unused volumes are not listed`,
    );
  }
  return plan;
}

/** Returns the volumes that no slot takes along, even once another node has room for it. */
export function stayingVolumes(
  view: ClusterView,
  node: NodeObject,
  groups: readonly Group[] = groupsOf(view, node, slotsWithDataOn(view, node.id)),
): Volume[] {
  const moving = new Set(groups.flatMap(({ volumes }) => volumes));
  return view.volumesByNode(node.id).filter(({ name }) => !moving.has(name));
}

/** Returns why the node cannot be demoted, or undefined if it can or is a worker. `raft` is the leader's status. */
export function demotionProblem(
  view: ClusterView,
  node: NodeObject,
  raft: Pick<RaftStatus, "leaderId" | "members">,
): string | undefined {
  if (node.spec.Role === "worker" && node.role === "worker") return undefined;
  const remaining = raft.members.filter(
    ({ nodeId, isLearner }) =>
      !isLearner && nodeId !== node.id && view.node(nodeId)?.spec.Role === "manager",
  );
  if (remaining.length === 0) {
    return `${nameOf(node)} is the last manager: promote another node first (docker node promote NODE)`;
  }
  const reachable = remaining.filter(
    ({ nodeId, isReachable }) => nodeId === raft.leaderId || isReachable !== false,
  );
  if (reachable.length >= majority(remaining.length)) return undefined;
  return `the cluster would lose its quorum, because only ${reachable.length} of the other ${remaining.length} managers can be reached: repair or retire the unreachable managers first`;
}

function keyOf({ service, slot }: ServiceSlot): string {
  return `${service.id}/${slot}`;
}

/** Returns the slots that are running, and that a move would therefore interrupt. */
export function availableAmong(view: ClusterView, slots: readonly ServiceSlot[]): ServiceSlot[] {
  return slots.filter(({ service, slot }) => {
    const tasks = view.tasksByService(service.id);
    return (
      desiredSlots(service, tasks).has(slot) &&
      !availabilityOf(view, service, 0, tasks).unavailable.has(slot)
    );
  });
}

function groupsOf(view: ClusterView, node: NodeObject, users: readonly SlotWithData[]): Group[] {
  const usersByVolume = new Map<string, SlotWithData[]>();
  for (const user of users)
    for (const name of user.volumes) usersByVolume.getOrInsert(name, []).push(user);
  const groups: Group[] = [];
  const grouped = new Set<string>();
  for (const first of users) {
    // A global service has its own data on every node, which is not moved.
    if (first.slot === 0 || grouped.has(keyOf(first))) continue;
    const slots = new Set([first]);
    for (const user of slots) {
      grouped.add(keyOf(user));
      for (const other of user.volumes.flatMap((name) => usersByVolume.get(name) ?? []))
        slots.add(other);
    }
    groups.push({
      slots: [...slots],
      volumes: [...new Set([...slots].flatMap(({ volumes }) => volumes))].sort(),
    });
  }
  for (const service of view.services().filter(({ spec }) => isStateful(spec))) {
    for (const slot of desiredSlots(service, view.tasksByService(service.id))) {
      if (service.slots?.[slot]?.nodeId !== node.id || grouped.has(keyOf({ service, slot })))
        continue;
      groups.push({ slots: [{ service, slot }], volumes: [] });
    }
  }
  // Slots that are not running go first, because the other slots' availability limit may wait for them.
  const running = groups.filter(({ slots }) => availableAmong(view, slots).length > 0);
  return [...groups.filter((group) => !running.includes(group)), ...running];
}

/** Returns an obstacle to the move that does not depend on its target. */
function groupProblem(
  view: ClusterView,
  node: NodeObject,
  { volumes, slots }: Group,
): string | undefined {
  if (volumes.length > 0 && node.status.state !== "ready") {
    const copies = volumes.map((name) => view.volume(volumeId({ nodeId: node.id, name })));
    const [hint = "Bring it back, or power it off and give up its data with docker node rm"] =
      slots.flatMap(
        ({ service, slot }) =>
          failoverHint(view, copies, { serviceName: service.spec.Name, slot }) ?? [],
      );
    return `${nameOf(node)} is ${node.status.state}. ${hint}`;
  }
  const device = volumes.find(
    (name) => view.volume(volumeId({ nodeId: node.id, name }))?.hasDevice,
  );
  if (device !== undefined) {
    return `volume ${device} mounts a device. Copy its data unless the nodes share it, drain the node, and move stateful slots with shoal slots move`;
  }
  const unlisted = slots.map((slot) => unlistedDataProblem(view, slot)).find(Boolean);
  if (unlisted !== undefined) return unlisted;
  const byService = Map.groupBy(availableAmong(view, slots), ({ service }) => service.id);
  for (const together of byService.values()) {
    const limit = maxUnavailableOf(together[0]?.service.spec.Labels) ?? together.length;
    if (together.length > limit) {
      return `${slotNames(together)} would stop together, but ${MAX_UNAVAILABLE_LABEL} is ${limit}. Raise that label`;
    }
  }
  return undefined;
}

/** Describes the tasks that the node cannot be told to stop, and that would get a second writer once it has gone. */
function cutOffWriters(view: ClusterView, node: NodeObject, groups: readonly Group[]): string[] {
  if (node.status.state === "ready") return [];
  // `groupProblem` refuses these.
  const refused = new Set(
    groups.flatMap((it) => (it.volumes.length > 0 ? it.slots.map(keyOf) : [])),
  );
  return exclusiveWritersOn(view, node).flatMap(({ task, paths }) => {
    const { serviceId, serviceName, slot } = task;
    const service = view.service(serviceId);
    const hasMoved = (service?.slots?.[slot]?.nodeId ?? node.id) !== node.id;
    const isDecided = hasMoved && !wasMovedByRetirement(view, task);
    if (isDecided || (service && refused.has(keyOf({ service, slot })))) return [];
    return `${serviceName}.${slot} may still write to ${paths[0]} on ${nameOf(node)}, which is ${node.status.state}. Bring that node back, or power it off and remove it (docker node rm ${node.id})`;
  });
}

function moveProblem(
  view: ClusterView,
  { volumes: names }: Group,
  { node, target, nowMs }: { node: NodeObject; target: NodeObject; nowMs: UnixMs },
): string | undefined {
  if (names.length === 0) return undefined;
  // A user has accepted its loss, and no task has created it again.
  const absent = names.find((name) => view.volume(volumeId({ nodeId: node.id, name }))?.isAbsent);
  if (absent !== undefined)
    return `volume ${absent} no longer exists: start its task once, or drop its record with "shoal volume rm ${absent} --node ${nameOf(node)} --force"`;
  try {
    newVolumeMove(view, { id: "", sourceId: node.id, targetId: target.id, names, nowMs });
    return undefined;
  } catch (error) {
    // The plan already names the volumes and the source.
    if (error instanceof ClusterError) return error.message.replace(/^cannot move .*?: /, "");
    throw error;
  }
}

/** Describes the directories of stateful slots that no group has, because they are scaled away or have yet to start. */
function neededDirectories(
  view: ClusterView,
  node: NodeObject,
  groups: Group[],
  nowMs: UnixMs,
): string[] {
  const grouped = new Set(groups.flatMap(({ slots }) => slots.map(keyOf)));
  return view.services().flatMap((service) => {
    if (!isStateful(service.spec) || ownDirectoriesOf(service.spec).length === 0) return [];
    const count = replicasOf(service.spec) ?? 0;
    const numbers =
      count > 0
        ? Array.from({ length: count }, (_, at) => at + 1)
        : [1, ...Object.keys(service.slots ?? {}).map(Number)];
    const slots = [...new Set(numbers)]
      .map((slot) => ({ service, slot }))
      .filter(
        (it) => !grouped.has(keyOf(it)) && pinnedNodeOf(view, service, it.slot, nowMs) === node.id,
      );
    const problem = directoryProblem(view, { slots });
    const first = count === 0 ? ". Scale the service up first, or remove it" : "";
    return problem ? `${slotNames(slots)}${REPORT_TEXTS.cannotMove}${problem}${first}` : [];
  });
}

/** A stateful slot would start on the other node's empty directory. */
function directoryProblem(view: ClusterView, { slots }: Pick<Group, "slots">): string | undefined {
  for (const { service, slot } of hasDataIdentity(view) ? slots : []) {
    const { spec } = service;
    const [path] = isStateful(spec) ? ownDirectoriesOf(spec) : [];
    if (path !== undefined && !Number.isFinite(replaceAfterMs(spec.Labels)))
      return `the host directory ${path} would be left behind. Stop the slot, copy its files to another node, and run "shoal slots move ${spec.Name} ${slot} --node NODE", or set the label ${DIRECTORIES_LABEL}=any if the nodes share it`;
  }
  return undefined;
}

/** Describes the volumes that no slot takes along, although a stateful one waits for them or may return to them. */
function neededVolumes(view: ClusterView, node: NodeObject, groups: readonly Group[]): string[] {
  return stayingVolumes(view, node, groups).flatMap((copy) => {
    if (copy.stale || copy.loss || copy.hasDevice) return [];
    return copy.users.flatMap((user) => {
      const { serviceName, slot, hasLeft, isReader } = user;
      const service = hasLeft || isReader ? undefined : view.serviceByName(serviceName);
      const isCurrent = isMounting(view, user, copy);
      if (!isCurrent && !(service && mayReturn(service, slot, node, copy))) return [];
      if (!service || !isStateful(service.spec) || service.slots?.[slot]?.mayLackData) return [];
      if (!desiredSlots(service, view.tasksByService(service.id)).has(slot)) return [];
      const fix = service.canary
        ? "Promote its canary or roll it back first"
        : isCurrent
          ? `See shoal why ${serviceName}`
          : "Complete its update or roll it back first";
      return `${serviceName}.${slot} still needs volume ${copy.name}, which would stay behind. ${fix}`;
    });
  });
}

/** Reports whether the rollback of an unfinished update would give the volume back to the slot. */
function mayReturn(service: Service, slot: number, node: NodeObject, { name }: Volume): boolean {
  const isUnfinished = service.updateStatus?.state.endsWith("completed") === false;
  const { spec } = (isUnfinished && convergedVersionOf(service)) || service;
  return volumesOf(nextTaskOf({ ...service, spec }, slot), node).some((it) => it.name === name);
}

/** Describes the moved volumes whose new copy is lost or on a node that is gone. A user may want the old one back. */
function lastCopies(view: ClusterView, node: NodeObject): string[] {
  if (node.status.state === "down") return [];
  return view.volumesByNode(node.id).flatMap((copy) => {
    if (copy.stale?.reason !== "moved" || copy.loss || successorOf(view, copy)) return [];
    const lost = lostTargets(view, copy).find((it) => {
      // A removed service may be deployed again.
      const users = currentUsers(view, it);
      return (users[0] ? users : it.users).some(
        ({ hasLeft, isAccepted }) => !hasLeft || !isAccepted,
      );
    });
    if (!lost) return [];
    return `volume ${copy.name} is ${lost.loss ? "lost" : "out of reach"} on ${lost.hostname}, so its older copy on ${nameOf(node)} may be the last. Bring the newer one back, use the older one with "${acceptCommand(copy)} --force", or delete it with "shoal volume rm ${copy.name} --node ${nameOf(node)} --force"`;
  });
}

function leftBehind(
  view: ClusterView,
  node: NodeObject,
  groups: readonly Group[],
  users: readonly SlotWithData[],
): string[] {
  const staying = stayingVolumes(view, node, groups);
  const volumes = staying.map(({ name, stale, loss, users: former }) => {
    if (loss === "missing") return `volume ${name} (pruned, or on a disk that is not mounted)`;
    const global = users.find((user) => user.volumes.includes(name))?.service.spec.Name;
    if (global !== undefined)
      return `volume ${name} (this node's data of the global service ${global})`;
    if (stale?.reason === "replaced")
      return `volume ${name} (replaced, and may have writes that exist nowhere else)`;
    if (stale)
      return `volume ${name} (${stale.reason === "moved" ? `moved to ${stale.movedTo}` : stale.reason})`;
    const left = former.find(({ hasLeft, isReader }) => hasLeft && !isReader);
    if (left) return `volume ${name} (writes that ${left.serviceName} has left behind)`;
    const last = former.at(-1)?.serviceName;
    return `volume ${name} (used by no service${last === undefined ? "" : `, last by ${last}`})`;
  });
  const services = new Map<string, Service>();
  for (const { serviceId } of view.tasksByNode(node.id)) {
    const service = view.service(serviceId);
    if (service) services.set(service.id, service);
  }
  for (const { service } of groups.flatMap(({ slots }) => slots)) services.set(service.id, service);
  const directories = new Set(
    [...services.values()]
      .flatMap(activeSpecsOf)
      .flatMap(({ Name, TaskTemplate }) =>
        dataBindPaths(TaskTemplate).map(
          (path) => `host directory ${plainPath(path)} (written by ${Name})`,
        ),
      ),
  );
  for (const { nodeId, path, service } of view.cluster()?.hostDirectories ?? [])
    if (nodeId === node.id) directories.add(`host directory ${path} (written by ${service})`);
  const repositories = [...services.values()].flatMap(({ spec: { Name, Labels } }) => {
    const path = Labels?.[REPOSITORY_LABEL] ?? "";
    return isDirectoryRepository(path)
      ? `the snapshots of ${Name} in ${path}, unless the nodes share that directory`
      : [];
  });
  return [...volumes, ...directories, ...repositories];
}

function neededStandbys(view: ClusterView, node: NodeObject): string[] {
  const needed = view.volumes().filter(({ standby, nodeId, loss }) => {
    const isReady = view.node(nodeId)?.status.state === "ready";
    return standby?.nodeId === node.id && (loss ?? !isReady);
  });
  return needed.map(
    ({ name, hostname }) =>
      `${nameOf(node)} may have the last copy of volume ${name}, as the standby for ${hostname}. Bring that data back, or promote the copy with shoal slots failover`,
  );
}

function standbyWarnings(view: ClusterView, node: NodeObject, nowMs: UnixMs): string[] {
  return standbySets(view)
    .filter(({ standby }) => standby?.nodeId === node.id)
    .map((set) => {
      const next = chooseTarget(view, set, nowMs, node.id);
      const outlook =
        typeof next === "string"
          ? `and no node can take it over: ${next}`
          : `so no failover is possible until ${nameOf(next)} has a new one`;
      return `${nameOf(node)} holds the only standby copy of ${ownersText(set)}, ${outlook}`;
    });
}

/** Warns about services of which a move would stop one replica while another is already unavailable. */
function availabilityWarnings(view: ClusterView, groups: readonly Group[]): string[] {
  const slots = groups.flatMap((group) => group.slots);
  const moving = new Set(slots.map(keyOf));
  const services = new Map(availableAmong(view, slots).map(({ service }) => [service.id, service]));
  return [...services.values()].flatMap((service) => {
    const down = [...availabilityOf(view, service, 0).unavailable].filter(
      (slot) => !moving.has(keyOf({ service, slot })),
    );
    const limit = maxUnavailableOf(service.spec.Labels);
    if (down.length < (limit ?? 1)) return [];
    const effect =
      limit === undefined
        ? `the move stops another. To make it wait, set the label ${MAX_UNAVAILABLE_LABEL}`
        : `its move waits (${MAX_UNAVAILABLE_LABEL} is ${limit})`;
    return `${service.spec.Name} has ${plural(down.length, "unavailable replica")}, and ${effect}`;
  });
}
