/** Finds the sets of volumes that need a standby copy, and the nodes that can hold one. */
import type { NodeId, UnixMs } from "../ids.ts";
import { locksOf } from "../inventory/reports.ts";
import type { NodeObject } from "../objects/node.ts";
import { type Operation, volumeLock } from "../objects/operation.ts";
import { replicasOf } from "../objects/service.ts";
import { type StandbyPolicy, standbyPolicyOf } from "../objects/standby-copy.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { MOVE_VOLUMES_MAX } from "../objects/volume-move.ts";
import { type StandbyRef, type Volume, volumeId } from "../objects/volume.ts";
import { leavingProblem, obstacleProblem, placementProblem } from "../operations/move-request.ts";
import {
  type SlotWithData,
  slotsWithDataOn,
  standbyOf,
  volumesMovingWith,
} from "../operations/move-users.ts";
import { nodeFit } from "../placement/node-fit.ts";
import { nameOf } from "../scheduler/home.ts";
import type { ClusterView } from "../store/view.ts";

export type StandbySet = {
  /** Stays the same while the set has its source and its first volume. */
  key: string;
  sourceId: NodeId;
  records: Volume[];
  names: string[];
  /** All slots that use the volumes, and those of them that ask for a standby. */
  users: SlotWithData[];
  owners: SlotWithData[];
  policy: StandbyPolicy;
  standby: StandbyRef | undefined;
};

export const policyOfUser = ({ service }: SlotWithData) => standbyPolicyOf(service.spec.Labels);

/** Returns the sets of all slots that ask for a standby, or only of those on one node. */
export function standbySets(view: ClusterView, onlyOn?: NodeId): StandbySet[] {
  const services = view.services().filter(({ spec }) => standbyPolicyOf(spec.Labels));
  if (services.length === 0) return [];
  const nodeIds = [
    ...services.flatMap(({ slots = {} }) => Object.values(slots).flatMap((it) => it.nodeId ?? [])),
    // A service that is created again while its node is down stores no pin.
    ...view.volumes().flatMap(({ standby, nodeId }) => (standby ? nodeId : [])),
  ];
  return [...new Set(nodeIds)]
    .filter((nodeId) => (onlyOn ?? nodeId) === nodeId)
    .sort()
    .flatMap((nodeId) => setsOn(view, nodeId));
}

function setsOn(view: ClusterView, sourceId: NodeId): StandbySet[] {
  const slots = slotsWithDataOn(view, sourceId);
  const isOwner = (it: SlotWithData) =>
    policyOfUser(it) !== undefined &&
    (it.service.slots?.[it.slot]?.nodeId ?? sourceId) === sourceId;
  const sets: StandbySet[] = [];
  for (const first of slots.filter(isOwner)) {
    if (sets.some(({ owners }) => owners.includes(first))) continue;
    const all = volumesMovingWith(view, sourceId, first.volumes);
    // A volume that no task has used yet has nothing to lose, and must not make the others' copy unusable.
    const records = all
      .flatMap((name) => view.volume(volumeId({ nodeId: sourceId, name })) ?? [])
      .filter(({ data }) => data);
    const users = slots.filter(({ volumes }) => volumes.some((name) => all.includes(name)));
    const owners = users.filter(isOwner);
    const [policy, ...others] = owners.flatMap((it) => policyOfUser(it) ?? []);
    if (!records[0] || !policy) continue;
    const names = records.map(({ name }) => name);
    sets.push({
      key: records[0].id,
      sourceId,
      records,
      names,
      users,
      owners,
      policy: others.reduce(strictest, policy),
      standby: standbyOf(view, sourceId, names),
    });
  }
  return sets;
}

function strictest(a: StandbyPolicy, b: StandbyPolicy): StandbyPolicy {
  return {
    intervalMs: Math.min(a.intervalMs, b.intervalMs),
    isAutomatic: a.isAutomatic && b.isAutomatic,
    leaseMs: a.leaseMs && b.leaseMs && Math.max(a.leaseMs, b.leaseMs),
    ageMsMax: Math.min(a.ageMsMax, b.ageMsMax),
  };
}

/** Returns the stateful slots that use the set. None of them may run twice, so all hold its lease. */
export const statefulUsersOf = ({ users }: StandbySet) =>
  users.filter(({ service }) => isStateful(service.spec));

/** Returns the lease that a task holds only because it shares a volume with a slot that has a standby. */
export function sharedLeaseMs(view: ClusterView, task: Task): number | undefined {
  const { nodeId, serviceId, slot, runsAs, serviceLabels } = task;
  if (nodeId === undefined || runsAs || serviceLabels[STATEFUL_LABEL] !== "true") return undefined;
  const isOwn = (it: SlotWithData) => it.service.id === serviceId && it.slot === slot;
  return standbySets(view, nodeId).find((set) => statefulUsersOf(set).some(isOwn))?.policy.leaseMs;
}

/** Returns the set's slots as "db.1, db.2". */
export const ownersText = ({ owners }: StandbySet) =>
  owners.map(({ service, slot }) => `${service.spec.Name}.${slot}`).join(", ");

export const sourceName = ({ records, sourceId }: StandbySet) => records[0]?.hostname ?? sourceId;

/** Returns the subvolume that has all volumes of the set. */
export function groupOf({ records }: StandbySet): string | undefined {
  const [group, ...others] = new Set(records.map(({ poolGroup }) => poolGroup));
  return others.length === 0 ? group : undefined;
}

/** Reports whether the source cannot be asked for its latest writes, and is not about to be. */
export function isSourceLost(view: ClusterView, { sourceId, records }: StandbySet): boolean {
  const node = view.node(sourceId);
  return !node || node.status.state === "down" || records.some(({ loss }) => loss);
}

/** Returns the running operations that change the set's volumes. A backup only reads them. */
export function operationsOn(view: ClusterView, { records }: StandbySet): Operation[] {
  const locks = records.map(volumeLock);
  return view
    .operations()
    .filter((it) => it.details.kind !== "backup" && locksOf(it).some((l) => locks.includes(l)));
}

/**
 * Returns why a promotion must not set the target's volume aside: it has the data of another replica, under the name
 * that the service had before. That replica claims it only once it has a task.
 */
export function siblingProblem(view: ClusterView, set: StandbySet, target: NodeObject) {
  const replicas = Math.max(...set.users.map(({ service }) => replicasOf(service.spec) ?? 0));
  for (const { name, users: own } of set.records) {
    const { stale, users = [] } = view.volume(volumeId({ nodeId: target.id, name })) ?? {};
    const sibling = (stale ? [] : users).find(({ serviceName, slot, hasLeft }) => {
      const former = own.filter((it) => it.serviceName === serviceName);
      const isOther = former.length > 0 && former.every((it) => it.slot !== slot);
      return !hasLeft && isOther && slot <= replicas && !view.serviceByName(serviceName);
    });
    if (sibling)
      return `slot ${sibling.slot} uses another volume named ${name} on ${nameOf(target)}`;
  }
  return undefined;
}

/** Returns why the set's slots could not go on with a copy on `target`. */
export function targetProblem(
  view: ClusterView,
  set: StandbySet,
  target: NodeObject,
  { nowMs, isForced }: { nowMs: UnixMs; isForced?: boolean },
): string | undefined {
  const { sourceId, names } = set;
  if (names.length > MOVE_VOLUMES_MAX)
    return `${names.length} volumes would have to be copied together, and the limit is ${MOVE_VOLUMES_MAX}`;
  const { state } = target.status;
  if (state !== "ready") return `node ${nameOf(target)} is ${state}`;
  // The node may have been removed. A one-off command ends with its node.
  const source = view.node(sourceId) ?? { ...target, id: sourceId };
  const users = set.users.filter(({ service }) => !service.oneOff);
  return (
    nameProblem(view, set, target) ??
    leavingProblem(view, { users, source, target }) ??
    (isForced ? undefined : placementProblem(view, { users, source, target, nowMs }))
  );
}

/** Returns why one of the set's volumes cannot have its name on `target`. Waiting does not change that. */
export function nameProblem(view: ClusterView, set: StandbySet, target: NodeObject) {
  const obstacleOf = ({ name, users: former }: Volume) => {
    const displaced = isSourceLost(view, set) ? former.filter((it) => !it.isAccepted) : [];
    return obstacleProblem(view, { target, name, displaced });
  };
  return set.records.map(obstacleOf).find(Boolean) ?? siblingProblem(view, set, target);
}

/** The number of nodes that are examined for one assignment, because each check reads all tasks. */
const CANDIDATES_MAX = 8;

/** Returns the best node for the set's standby other than `avoidedId`, or the reason why there is none. */
export function chooseTarget(
  view: ClusterView,
  set: StandbySet,
  nowMs: UnixMs,
  avoidedId?: NodeId,
): NodeObject | string {
  const held = view.volumes().filter(({ standby }) => standby);
  const managers = view.nodes().filter(({ role }) => role === "manager");
  const cost = ({ id, role, status, spec }: NodeObject) => {
    const here = held.filter(({ standby }) => standby?.nodeId === id);
    const flaws = [
      status.state !== "ready" || spec.Availability !== "active",
      // The source would lose both grantors of its lease at once.
      role === "manager" && managers.length <= 2,
      // Only one volume of a name can be promoted on a node.
      here.some(({ name }) => set.names.includes(name)),
    ];
    return (
      flaws.reduce((sum, isTrue) => 2 * sum + Number(isTrue), 0) * (held.length + 1) + here.length
    );
  };
  const candidates = view
    .nodes()
    .filter(({ id, hasPool }) => hasPool && id !== set.sourceId && id !== avoidedId)
    .map((node) => ({ node, cost: cost(node) }))
    .sort((a, b) => a.cost - b.cost)
    .map(({ node }) => node)
    .filter((node) => set.owners.every(({ service }) => nodeFit(service, node) !== "barred"));
  let reason: string | undefined;
  for (const node of candidates.slice(0, CANDIDATES_MAX)) {
    const problem = targetProblem(view, set, node, { nowMs });
    if (problem === undefined) return node;
    reason ??= problem;
  }
  return (
    reason ??
    'no other node that may run it has a pool: prepare one with "shoal pool create --node NODE --size SIZE"'
  );
}
