/** Builds the store actions that make another node's copies of some volumes the current ones. */
import { refusal } from "../errors.ts";
import type { NodeId } from "../ids.ts";
import type { NodeObject } from "../objects/node.ts";
import { isStateful, moveSlot } from "../objects/stateful.ts";
import { type Volume, type VolumeCopy, volumeId } from "../objects/volume.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, volumesOf } from "./task-volumes.ts";

type VolumeFields = Pick<Volume, "users" | "stack" | "stale" | "lastBackup">;

/** Returns the action that creates or updates the record of the copy on `node`. Without `stale`, the copy is usable. */
export function putVolume(
  view: ClusterView,
  node: NodeObject,
  name: string,
  fields: Partial<VolumeFields>,
): StoreAction {
  const copy: VolumeCopy = { nodeId: node.id, name };
  const id = volumeId(copy);
  if (view.volume(id)) {
    const unset = fields.stale ? [] : ["stale"];
    return { type: "update", table: "volume", id, set: fields, unset };
  }
  const hostname = node.description?.Hostname ?? node.id;
  return {
    type: "create",
    table: "volume",
    object: { id, ...copy, hostname, users: [], ...fields },
  };
}

/**
 * Returns the actions that mark the source's copies as stale, transfer their users to the target's copies, and pin the
 * stateful slots that use them to the target. Propose them in mode `all`, together with the end of the operation. The
 * source node may be gone.
 * @throws {ClusterError} if a source copy is stale. Another operation can end between the validation of a request and
 * the creation of its operation.
 */
export function handOver(
  view: ClusterView,
  { sourceId, target, names }: { sourceId: NodeId; target: NodeObject; names: readonly string[] },
): StoreAction[] {
  const movedTo = target.description?.Hostname ?? target.id;
  const actions = names.flatMap((name): StoreAction[] => {
    const old = view.volume(volumeId({ nodeId: sourceId, name }));
    if (!old) return [putVolume(view, target, name, {})];
    if (old.stale) {
      throw refusal(
        `the copy of ${name} on ${old.hostname} has become stale; find the current copy with "shoal volume ls ${name}"`,
      );
    }
    const { id, users, stack, lastBackup } = old;
    return [
      { type: "update", table: "volume", id, set: { stale: { reason: "moved", movedTo } } },
      putVolume(view, target, name, {
        users,
        ...(stack === undefined ? {} : { stack }),
        ...(lastBackup ? { lastBackup } : {}),
      }),
    ];
  });
  return [...actions, ...repinSlots(view, { sourceId, targetId: target.id, names })];
}

/** Returns the actions that pin to the target those stateful slots of the source that use one of the volumes. */
export function repinSlots(
  view: ClusterView,
  { sourceId, targetId, names }: { sourceId: NodeId; targetId: NodeId; names: readonly string[] },
): StoreAction[] {
  const source = view.node(sourceId);
  return view.services().flatMap((service): StoreAction[] => {
    if (!isStateful(service.spec)) return [];
    let moved = service;
    for (const [number, { nodeId }] of Object.entries(service.slots ?? {})) {
      if (nodeId !== sourceId) continue;
      const mounts = volumesOf(nextTaskOf(service, Number(number)), source);
      if (!mounts.some(({ name }) => names.includes(name))) continue;
      moved = { ...moved, slots: moveSlot(moved, Number(number), targetId) };
    }
    if (moved === service) return [];
    const { id, version: ifVersion, slots = {} } = moved;
    return [{ type: "update", table: "service", id, ifVersion, set: { slots } }];
  });
}
