/** The store actions that move a slot to its data, for callers outside a planner's draft. */
import type { NodeId } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import { moveSlot } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";

/** Returns the update that pins these slots to the node, or nothing if there are none. */
export function pinSlots(
  service: Service,
  slots: readonly number[],
  nodeId: NodeId,
): StoreAction[] {
  if (slots.length === 0) return [];
  let pins = service.slots ?? {};
  for (const slot of slots) pins = moveSlot({ ...service, slots: pins }, slot, nodeId);
  const { id, version: ifVersion } = service;
  return [{ type: "update", table: "service", id, ifVersion, set: { slots: pins } }];
}

export function suspendTask({ id, version: ifVersion }: Task): StoreAction {
  const set = { desiredState: "shutdown", isSuspended: true } as const;
  return { type: "update", table: "task", id, ifVersion, set };
}
