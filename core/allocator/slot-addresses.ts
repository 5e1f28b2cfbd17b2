/**
 * Stable IP addresses for stateful services. Each task inherits the addresses of the previous task in its slot (replica
 * number).
 *
 * 1. A slot's addresses stay reserved, even while the slot has no task.
 * 2. A new task waits for these addresses while the previous task may still be running.
 * 3. If anything other than the previous task holds the addresses, the new task gets new ones. The slot then keeps the
 *    new addresses.
 *
 * A project's `dnsrr` service has no VIP for the programs that resolve its name once, so its tasks inherit addresses
 * too, as Compose's containers usually do. That needs a predecessor that stops first, on a node that is up.
 * A task that is prepared beside its predecessor gets other addresses (see prepared-update.ts).
 */
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import type { Service } from "../objects/service.ts";
import { isInProject } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { type Task, taskName } from "../objects/task.ts";
import { isSameData, isSameSlot, type Volume } from "../objects/volume.ts";
import { compareTasks, mayStillRun, shouldRun, tasksInSlot } from "../placement/slot.ts";
import { addressesOf, pinnedNodeOf } from "../placement/stateful.ts";
import { moveCommand } from "../scheduler/home.ts";
import type { PlanInput } from "../store/plan.ts";
import { holdsAddresses } from "../store/claims.ts";
import type { ClusterView } from "../store/view.ts";
import { restoreCommand } from "../volumes/restore-advice.ts";
import { type ReservedAddresses, reserveAddress, reserveFixedAddresses } from "./fixed.ts";
import type { AddressPool } from "./ipam.ts";

const waitMessage = (predecessor: Task) =>
  `waiting for task ${taskName(predecessor)} to stop and release the slot's addresses`;

/** Such a task does not get to the scheduler, which would say that. */
function downNodeText(view: ClusterView, { spec }: Service, { nodeId = "", slot }: Task): string {
  if (view.node(nodeId)?.status.state !== "down") return "";
  const hasStandby = ({ standby, users, data, stale }: Volume) =>
    !stale &&
    isSameData(standby?.data, data) &&
    view.node(standby?.nodeId ?? "")?.status.state === "ready" &&
    users.some((it) => isSameSlot(it, { serviceName: spec.Name, slot }));
  const way = view.volumesByNode(nodeId).some(hasStandby)
    ? `promote the standby copy (shoal slots failover ${spec.Name} ${slot})`
    : spec.Labels?.[REPOSITORY_LABEL]
      ? `restore the slot on another node with ${restoreCommand(spec, { ifLost: slot })}`
      : `move the slot to another node without its data (${moveCommand(spec.Name, slot)})`;
  return `, but its node is down: bring that back, or ${way}`;
}

export const inheritsAddresses = (view: ClusterView, { spec }: Service) =>
  spec.EndpointSpec?.Mode === "dnsrr" &&
  spec.Mode.Replicated !== undefined &&
  !isStateful(spec) &&
  isInProject(view, spec.Labels);

/** Reports whether an update has prepared the task beside its predecessor, and it has not run. */
export const isOnlyPrepared = ({ replaces, movedFrom, runningAtMs, status }: Task) =>
  replaces !== undefined && !movedFrom && runningAtMs === undefined && status.state !== "running";

const lastAddressed = (view: ClusterView, { serviceId, slot }: Task) =>
  tasksInSlot(view, serviceId, slot)
    .toSorted(compareTasks)
    .findLast((it) => it.networks !== undefined && !isOnlyPrepared(it));

/**
 * Reserves the static addresses of services and the saved addresses of stateful slots, so that they are not allocated
 * dynamically.
 */
export function reserveAddresses(
  view: ClusterView,
  pools: ReadonlyMap<string, AddressPool>,
): ReservedAddresses {
  const reserved = reserveFixedAddresses(view, pools);
  for (const service of view.services()) {
    const waiting = inheritsAddresses(view, service) ? view.tasksByService(service.id) : [];
    for (const task of waiting.filter((it) => it.status.state === "new" && shouldRun(it)))
      for (const { networkId, address } of lastAddressed(view, task)?.networks ?? [])
        if (address) reserveAddress(pools.get(networkId), address, reserved);
    for (const { addresses = {} } of Object.values(service.slots ?? {})) {
      for (const [networkId, address] of Object.entries(addresses)) {
        reserveAddress(pools.get(networkId), address, reserved);
      }
    }
  }
  return reserved;
}

/**
 * Allocates the addresses that a stateful task inherits from earlier tasks in its slot, if they are free. Returns them
 * by network ID, or returns a message if the task must wait. The map is empty for a task that inherits none.
 */
export function takeSlotAddresses(
  { view, nowMs }: Pick<PlanInput, "view" | "nowMs">,
  task: Task,
  { pools, reserved }: { pools: ReadonlyMap<string, AddressPool>; reserved: ReservedAddresses },
): Map<string, string> | string {
  const taken = new Map<string, string>();
  const service = view.service(task.serviceId);
  if (service && inheritsAddresses(view, service)) {
    const last = lastAddressed(view, task);
    const isStopping = last && !shouldRun(last);
    if (isStopping && holdsAddresses(last) && mayStillRun(view, last)) return waitMessage(last);
    for (const { networkId, address } of last?.networks ?? [])
      if (address && reserved.delete(`${networkId}/${address}`)) taken.set(networkId, address);
  }
  if (!service || !isStateful(service.spec)) return taken;
  const pinnedNodeId = pinnedNodeOf(view, service, task.slot, nowMs);
  const predecessor = tasksInSlot(view, service.id, task.slot).find(
    (other) =>
      other.id !== task.id &&
      holdsAddresses(other) &&
      other.networks?.some(({ address }) => address !== undefined) &&
      mayStillRun(view, other, pinnedNodeId),
  );
  if (predecessor) return waitMessage(predecessor) + downNodeText(view, service, predecessor);
  for (const [networkId, address] of Object.entries(addressesOf(view, service, task.slot))) {
    // The slot's address may be known only from its earlier tasks, and not be stored in `service.slots` yet. Such an
    // address is not reserved, so reserve it now if it is still free.
    reserveAddress(pools.get(networkId), address, reserved);
    if (reserved.delete(`${networkId}/${address}`)) taken.set(networkId, address);
  }
  return taken;
}
