/** Decides whether a standby copy can be promoted without its source, and records the promotion. */
import { refusal } from "../errors.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { chooseCopy } from "../inventory/choose-copy.ts";
import { isUnfenced } from "../objects/lease.ts";
import type { NodeObject } from "../objects/node.ts";
import { volumeLock } from "../objects/operation.ts";
import { STATEFUL_LABEL } from "../objects/stateful.ts";
import type { Failover } from "../objects/volume-move.ts";
import { type DataRef, isSameData, type MarkerRef, type VolumeUser } from "../objects/volume.ts";
import { repinSlots } from "../operations/hand-over.ts";
import { describeVolumes, type MoveRequest, ownerOf } from "../operations/move-request.ts";
import { userKey } from "../placement/data-places.ts";
import { nameOf } from "../scheduler/home.ts";
import type { Draft, StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { showDuration } from "../text.ts";
import { findAsideStandby } from "./advice.ts";
import { editVolumes } from "../volumes/edits.ts";
import { writersOf } from "../volumes/task-volumes.ts";
import { blockedFailovers, endGrants } from "../placement/source-tasks.ts";
import {
  isSourceLost,
  nameProblem,
  operationsOn,
  ownersText,
  sourceName,
  type StandbySet,
  targetProblem,
} from "./sets.ts";

/** A complete standby copy, as its node describes it. `ageMs` is absent if that node's clock has gone back. */
export type HeldCopy = {
  snapshot: string;
  ageMs?: number | undefined;
  volumes: { name: string; data: DataRef }[];
  /** The subvolume that its last promotion has made. */
  group?: string | undefined;
};

export const ageText = (ageMs: number | undefined) =>
  ageMs === undefined ? "of unknown age" : `${showDuration(Math.max(ageMs, 1_000))} old`;

/** Returns why the copy must not take the place of these volumes. */
export function copyProblem(
  copy: HeldCopy | undefined,
  volumes: readonly { name: string; data?: DataRef | undefined }[],
  ageMsMax: number | undefined,
): string | undefined {
  if (!copy) return "its standby copy is not complete yet";
  const lacking = volumes.find(({ name, data }) =>
    copy.volumes.every((it) => it.name !== name || !isSameData(it.data, data)),
  );
  if (lacking) return `its standby copy lacks the data of volume ${lacking.name}`;
  if (ageMsMax === undefined || (copy.ageMs ?? Infinity) <= ageMsMax) return undefined;
  return `its standby copy is ${ageText(copy.ageMs)}, and the limit is ${showDuration(ageMsMax)}; --force promotes it anyway`;
}

/** Returns the source's stateful tasks that may be using the volumes. Other services ask for no protection. */
export function exclusiveWriters(view: ClusterView, nodeId: NodeId, names: readonly string[]) {
  // A view may return another object for each read of a task, and a proposal can update each only once.
  const writers = new Map(
    names.flatMap((name) => writersOf(view, { nodeId, name })).map((it) => [it.id, it]),
  );
  return [...writers.values()].filter(
    (it) => it.serviceLabels[STATEFUL_LABEL] === "true" && !it.runsAs,
  );
}

/** Returns why the set's tasks could go on running on a source that does not answer. */
export function fenceProblem(view: ClusterView, set: StandbySet): string | undefined {
  if (view.node(set.sourceId)?.status.state === "ready") return undefined;
  const task =
    exclusiveWriters(view, set.sourceId, set.names).find(isUnfenced) ??
    view
      .tasksByNode(set.sourceId)
      .find((it) => blockedFailovers(view, it).some(({ name }) => set.names.includes(name)));
  if (!task && set.policy.leaseMs !== undefined) return undefined;
  const slots = task ? `${task.serviceName}.${task.slot}` : ownersText(set);
  return `${slots} holds no lease, and may still be running on ${sourceName(set)}; power that host off, and add --force`;
}

/** Reports whether the source has its data again, which a failover would needlessly give up. */
export function hasReturned(view: ClusterView, set: StandbySet): boolean {
  const node = view.node(set.sourceId);
  const isKnown = node?.status.state === "ready" && node.unreportedSinceMs === undefined;
  return isKnown && !isSourceLost(view, set);
}

type FailoverRequest = Pick<MoveRequest, "id" | "nowMs" | "by" | "stacks"> & {
  isForced?: boolean;
  skipsPass?: boolean;
};

/** Returns the reason why the set cannot fail over, as far as the cluster's state shows. */
export function failoverProblem(
  view: ClusterView,
  set: StandbySet,
  { nowMs, isForced = false }: { nowMs: UnixMs; isForced?: boolean },
): string | undefined {
  const target = view.node(set.standby?.nodeId ?? "");
  if (!target) return 'it has no standby copy; see "shoal volume snapshots" for its backups';
  const [aside] = set.records.flatMap((it) => findAsideStandby(view, it) ?? []);
  if (aside)
    return `${aside.hostname} has set its standby copy aside as ${aside.name}: see "shoal volume ls"`;
  const stale = set.records.find((it) => it.stale);
  if (stale) return `its copy of ${stale.name} on ${stale.hostname} is ${stale.stale?.reason}`;
  // That node's markers may show that the slot has moved since the state was saved.
  const unreported = view
    .nodes()
    .find((it) => it.unreportedSinceMs !== undefined && it.status.state !== "down");
  if (unreported) return `node ${nameOf(unreported)} has not reported its volumes yet`;
  const obstacle = target.status.state === "ready" ? nameProblem(view, set, target) : undefined;
  const taken = set.names.find((name) => obstacle?.includes(`uses another volume named ${name} `));
  if (taken !== undefined)
    return `${obstacle}: move that one away first, with "shoal volume move ${taken} --from ${nameOf(target)} --node NODE"`;
  return (
    targetProblem(view, set, target, { nowMs, isForced }) ??
    (isForced ? undefined : fenceProblem(view, set))
  );
}

/**
 * Returns a new operation that promotes the set's standby copy as it is. Its driver checks the copy itself.
 * @throws {ClusterError} if the failover is impossible or not allowed.
 */
export function newFailover(
  view: ClusterView,
  set: StandbySet,
  request: FailoverRequest,
): Draft<"operation"> {
  const { sourceId, names, standby, policy } = set;
  const owner = ownerOf(view, { ...request, sourceId, names }, names);
  const [running] = operationsOn(view, set);
  const state = view.node(sourceId)?.status.state;
  const problem =
    (running &&
      `an operation to ${running.title} is running: wait for it, or cancel it with "shoal operation cancel ${running.id}"`) ??
    (isSourceLost(view, set) || request.skipsPass
      ? failoverProblem(view, set, request)
      : `node ${sourceName(set)} is ${state}: wait until it is ready or down`);
  const target = view.node(standby?.nodeId ?? "");
  if (problem !== undefined || !standby || !target)
    throw refusal(`cannot fail over ${ownersText(set)}: ${problem}`);
  const failover: Failover = {
    ...(!request.isForced && { ageMsMax: policy.ageMsMax }),
    ...(request.skipsPass && { skipsPass: true }),
  };
  const copiesOn = (nodeId: NodeId) => names.map((name) => ({ nodeId, name }));
  return {
    id: request.id,
    details: {
      kind: "move",
      sourceId,
      targetId: target.id,
      volumes: names,
      standby: { id: standby.id, failover },
    },
    title: `fail over ${describeVolumes(names)} from ${sourceName(set)} to ${nameOf(target)}`,
    state: "running",
    message: "Checking the standby copy",
    ...owner,
    // A backup may hold the source's locks for as long as it waits for that node. A fence counts as a lock for others.
    locks: copiesOn(target.id).map(volumeLock),
    fenced: [...copiesOn(sourceId), ...copiesOn(target.id)],
  };
}

export type Promotion = {
  target: NodeObject;
  /** Names the new history, and the subvolume that has the volumes. */
  newId: string;
  stamps: ReadonlyMap<string, MarkerRef>;
};

/** Returns the actions that end a failover. Propose them in mode `all`, together with the end of the operation. */
export function failOver(
  view: ClusterView,
  { sourceId, records, names, standby }: StandbySet,
  { target, newId, stamps }: Promotion,
): StoreAction[] {
  const edits = editVolumes(view);
  for (const other of view.volumesByNode(sourceId))
    if (other.standby && other.standby.id === standby?.id) edits.set(other, { standby: undefined });
  for (const old of records) {
    const copy = { nodeId: target.id, name: old.name };
    // A service that is not stateful may have come here meanwhile. Elsewhere, it keeps its alert.
    const arrived = new Set(
      edits.get(copy)?.users.flatMap((it) => (it.hasLeft ? [] : userKey(it))),
    );
    const isFollowing = (it: VolumeUser) => !it.hasLeft || arrived.has(userKey(it));
    edits.set(old, { stale: { reason: "replaced" } });
    edits.set(copy, {
      stale: undefined,
      loss: undefined,
      isAbsent: undefined,
      isUnlisted: undefined,
      // The latest snapshot may have writes that the standby copy lacks.
      lastBackup: undefined,
      marker: stamps.get(old.name),
      poolGroup: newId,
      users: old.users,
      stack: old.stack,
      repository: old.repository,
      repositoryId: old.repositoryId,
      dump: old.dump,
    });
    chooseCopy(view, edits, copy, old.users.filter(isFollowing));
    edits.setData(copy, newId);
  }
  return [
    ...edits.actions(),
    ...repinSlots(view, { sourceId, targetId: target.id, names }),
    ...endGrants(exclusiveWriters(view, sourceId, names)),
  ];
}
