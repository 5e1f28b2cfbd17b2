/** Makes another node's copies of some volumes the current ones. */
import { refusal } from "../errors.ts";
import type { NodeId } from "../ids.ts";
import type { NodeObject } from "../objects/node.ts";
import { isStateful } from "../objects/stateful.ts";
import { type MarkerRef, type Volume, type VolumeCopy, volumeId } from "../objects/volume.ts";
import { pinSlots } from "../placement/slot-actions.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { originOf, editVolumes, unlisted } from "../volumes/edits.ts";
import { lossText } from "../volumes/loss.ts";
import { nextVolumesOf } from "../orchestrator/slot-version.ts";

/** Returns the action that creates or updates the record of the copy on `node`. Without `stale`, the copy is usable. */
export function putVolume(
  view: ClusterView,
  node: NodeObject,
  name: string,
  fields: Partial<Pick<Volume, "users" | "stack" | "stale" | "lastBackup" | "data" | "marker">>,
): StoreAction {
  const copy: VolumeCopy = { nodeId: node.id, name };
  const id = volumeId(copy);
  if (view.volume(id)) {
    // The marker on the disk describes the former content.
    const unset = [
      fields.stale ? "isUnproven" : "stale",
      ...(fields.data && !fields.marker ? ["marker"] : []),
    ];
    return { type: "update", table: "volume", id, set: fields, unset };
  }
  const hostname = node.description?.Hostname ?? node.id;
  return {
    type: "create",
    table: "volume",
    object: { id, ...copy, hostname, users: [], ...unlisted(view), ...fields },
  };
}

type Move = {
  sourceId: NodeId;
  target: NodeObject;
  names: readonly string[];
  newId: string;
  /** The markers that the target has written since the last pass, by volume name. */
  stamps?: ReadonlyMap<string, MarkerRef>;
  /** The subvolume of the target's pool that has the volumes. */
  poolGroup?: string | undefined;
};

/**
 * Returns the actions that end a move: they mark the source's copies as stale, transfer their users and data to the
 * target's copies, and pin the stateful slots that use them to the target. Propose them in mode `all`, together with
 * the end of the operation. `newId` names data that has no identity yet.
 * @throws {ClusterError} if a source copy is stale or lost. Either can happen after the request was validated.
 */
export function handOver(
  view: ClusterView,
  { sourceId, target, names, newId, stamps, poolGroup }: Move,
): StoreAction[] {
  const movedTo = target.description?.Hostname ?? target.id;
  const edits = editVolumes(view);
  for (const name of names) {
    const copy = { nodeId: target.id, name };
    const old = edits.get({ nodeId: sourceId, name });
    const marker = old && stamps?.get(name);
    edits.set(copy, {
      stale: undefined,
      marker,
      loss: undefined,
      isAbsent: undefined,
      isUnlisted: undefined,
      ...(poolGroup && { poolGroup }),
    });
    if (!old) continue;
    if (old.loss) throw refusal(lossText(old));
    if (old.stale) {
      throw refusal(
        `the copy of ${name} on ${old.hostname} has become stale; find the current copy with "shoal volume ls ${name}"`,
      );
    }
    const { users, stack = edits.get(copy)?.stack, lastBackup, repository, repositoryId } = old;
    edits.set(old, { stale: { reason: "moved", movedTo }, standby: undefined });
    edits.set(copy, {
      users,
      stack,
      lastBackup,
      repository,
      repositoryId,
      dump: old.dump,
      innerPaths: old.innerPaths,
      ...originOf(view, old),
      isUnproven: old.isUnproven,
    });
    if (hasDataIdentity(view)) edits.setData(copy, (old.data ?? edits.setData(old, newId)).id);
  }
  return [...edits.actions(), ...repinSlots(view, { sourceId, targetId: target.id, names })];
}

/** Returns the actions that pin to the target those stateful slots of the source that use one of the volumes. */
export function repinSlots(
  view: ClusterView,
  { sourceId, targetId, names }: { sourceId: NodeId; targetId: NodeId; names: readonly string[] },
): StoreAction[] {
  const source = view.node(sourceId);
  return view.services().flatMap((service): StoreAction[] => {
    if (!isStateful(service.spec)) return [];
    const isMoved = (slot: number) =>
      service.slots?.[slot]?.nodeId === sourceId &&
      nextVolumesOf(view, service, slot, source).some(({ name }) => names.includes(name));
    return pinSlots(
      service,
      Object.keys(service.slots ?? {})
        .map(Number)
        .filter(isMoved),
      targetId,
    );
  });
}
