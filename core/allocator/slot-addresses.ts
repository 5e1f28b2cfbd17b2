/**
 * Stable addresses for stateful services: each task inherits the addresses of its predecessor in the slot.
 *
 * 1. A slot's recorded addresses stay reserved, even while the slot has no task.
 * 2. A task waits for these addresses while its predecessor may still be running.
 * 3. If anything other than the predecessor holds the addresses, the task gets new ones. They replace the slot's
 *    recorded addresses.
 */
import { isStateful } from "../objects/stateful.ts";
import { type Task, taskName } from "../objects/task.ts";
import { mayStillRun } from "../placement/slot.ts";
import { addressesOf, pinnedNodeOf } from "../placement/stateful.ts";
import type { PlanInput } from "../store/plan.ts";
import { holdsAddresses } from "../store/claims.ts";
import type { ClusterView } from "../store/view.ts";
import { type ReservedAddresses, reserveAddress, reserveFixedAddresses } from "./fixed.ts";
import type { AddressPool } from "./ipam.ts";

/**
 * Reserves the static addresses of services and the saved addresses of stateful slots, so that they are not allocated
 * dynamically.
 */
export function reserveAddresses(
  view: ClusterView,
  pools: ReadonlyMap<string, AddressPool>,
): ReservedAddresses {
  const kept = reserveFixedAddresses(view, pools);
  for (const service of view.services()) {
    for (const { addresses = {} } of Object.values(service.slots ?? {})) {
      for (const [networkId, address] of Object.entries(addresses)) {
        reserveAddress(pools.get(networkId), address, kept);
      }
    }
  }
  return kept;
}

/**
 * Allocates the addresses that a stateful task inherits from earlier tasks in its slot, if they are free. Returns them
 * by network ID, or returns a message if the task must wait. The map is empty for a task that is not stateful.
 */
export function takeSlotAddresses(
  { view, nowMs }: Pick<PlanInput, "view" | "nowMs">,
  task: Task,
  { pools, kept }: { pools: ReadonlyMap<string, AddressPool>; kept: ReservedAddresses },
): Map<string, string> | string {
  const taken = new Map<string, string>();
  const service = view.service(task.serviceId);
  if (!service || !isStateful(service.spec)) return taken;
  const homeId = pinnedNodeOf(view, service, task.slot, nowMs);
  const before = view
    .tasksByService(service.id)
    .find(
      (other) =>
        other.slot === task.slot &&
        other.id !== task.id &&
        holdsAddresses(other) &&
        other.networks?.some(({ address }) => address !== undefined) &&
        mayStillRun(view, other, homeId),
    );
  if (before)
    return `waiting for task ${taskName(before)} to stop and release the slot's addresses`;
  for (const [networkId, address] of Object.entries(addressesOf(view, service, task.slot))) {
    // An address derived from the slot's earlier tasks is not reserved until it is stored in `service.slots`. Reserve
    // it now if it is still free.
    reserveAddress(pools.get(networkId), address, kept);
    if (kept.delete(`${networkId}/${address}`)) taken.set(networkId, address);
  }
  return taken;
}
