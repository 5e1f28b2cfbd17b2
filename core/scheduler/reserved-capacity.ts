/**
 * Reserves capacity on a node for the stateful slots (replicas) that are pinned to it. The capacity counts as used even
 * while a slot has no scheduled task. Other tasks therefore cannot take it during a restart, an outage or a drain.
 *
 * 1. Only slots within the replica count have a reservation.
 * 2. A reservation covers CPU, memory, generic resources (as amounts) and host-mode ports. If the slot's old task is
 *    still stopping, the resources that it uses are subtracted.
 * 3. Slots that fit on the node get their reservations first. The other slots reserve the remaining capacity, so that
 *    they get the next capacity that becomes free. A slot that is too large for the node reserves nothing.
 *
 * Reservations are not stored. The scheduler derives them from `Service.slots` and the tasks in every run.
 */
import type { NodeId, UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { shouldRun } from "../placement/slot.ts";
import { pinnedNodeOf, desiredSlots } from "../placement/stateful.ts";
import type { ClusterView } from "../store/view.ts";
import {
  type Amounts,
  capacityOf,
  hostPortsOf,
  type SlotReservation,
  type NodeInfo,
  observeNodes,
  reservationsOf,
} from "../placement/node-info.ts";

/**
 * Returns each node's free resources and task counts, like `observeNodes`, but also deducts the capacity reserved for
 * stateful slots pinned to the node.
 */
export function observeCapacity(
  view: ClusterView,
  nowMs: UnixMs,
  isCounted: (task: Task) => boolean = () => true,
): Map<NodeId, NodeInfo> {
  const infos = observeNodes(view, nowMs, isCounted);
  const unsatisfied: [NodeInfo, Claim][] = [];
  for (const service of view.services()) {
    if (!isStateful(service.spec)) continue;
    for (const claim of claimsOf(view, service, nowMs)) {
      const info = infos.get(claim.pinnedNodeId);
      if (!info) continue;
      if (fits(claim, info.free) && !claim.hostPorts.some((port) => info.hostPorts.has(port))) {
        addReservation(info, claim);
      } else if (fits(claim, capacityOf(info.node))) {
        unsatisfied.push([info, claim]);
      }
    }
  }
  for (const [info, claim] of unsatisfied) {
    const amounts = [...claim.amounts].map(([kind, amount]): [string, number] => [
      kind,
      Math.max(0, Math.min(amount, info.free.get(kind) ?? 0)),
    ]);
    const hostPorts = claim.hostPorts.filter((port) => !info.hostPorts.has(port));
    addReservation(info, { ...claim, amounts: new Map(amounts), hostPorts });
  }
  return infos;
}

/**
 * Releases the capacity that the node has reserved for the task's own stateful slot, so that the task can use it.
 * Returns a function that restores the reservation if the task is not placed after all.
 */
export function releaseSlotReservation(
  info: NodeInfo,
  task: Pick<Task, "serviceId" | "slot">,
): () => void {
  const key = reservationKey(task.serviceId, task.slot);
  const reservation = info.slotReservations.get(key);
  if (!reservation) return () => undefined;
  info.slotReservations.delete(key);
  for (const [kind, amount] of reservation.amounts) {
    info.free.set(kind, (info.free.get(kind) ?? 0) + amount);
  }
  for (const port of reservation.hostPorts) info.hostPorts.delete(port);
  return () => addReservation(info, reservation);
}

type Claim = SlotReservation & { pinnedNodeId: NodeId };

/** Returns the capacity that each of the service's pinned slots needs to reserve on its node. */
function claimsOf(view: ClusterView, service: Service, nowMs: UnixMs): Claim[] {
  const tasks = view.tasksByService(service.id);
  const bySlot = new Map<number, Task[]>(
    Object.keys(service.slots ?? {}).map((slot) => [Number(slot), []]),
  );
  for (const task of tasks) {
    bySlot.getOrInsert(task.slot, []).push(task);
  }
  const desired = desiredSlots(service, tasks);
  return [...bySlot].flatMap(([slot, slotTasks]) => {
    const pinnedNodeId = desired.has(slot) ? pinnedNodeOf(view, service, slot, nowMs) : undefined;
    if (pinnedNodeId === undefined) return [];
    const onPinnedNode = slotTasks.filter((task) => task.nodeId === pinnedNodeId && occupies(task));
    // No reservation is needed if the slot's current or next task is already on the node, because that task's resources
    // are already counted.
    if (onPinnedNode.some(shouldRun)) return [];
    const next = slotTasks.findLast(
      (task) => shouldRun(task) && !taskStateAtLeast(task.status.state, "assigned"),
    );
    const amounts = new Map(reservationsOf(next?.spec ?? service.spec.TaskTemplate));
    for (const [kind, amount] of onPinnedNode.flatMap((task) => [...reservationsOf(task.spec)])) {
      const rest = (amounts.get(kind) ?? 0) - amount;
      if (rest > 0) amounts.set(kind, rest);
      else amounts.delete(kind);
    }
    const taken = new Set(onPinnedNode.flatMap(hostPortsOf));
    const ports = next?.ports ?? service.endpoint?.ports ?? [];
    const hostPorts = hostPortsOf({ ports }).filter((port) => !taken.has(port));
    if (amounts.size === 0 && hostPorts.length === 0) return [];
    const { Name: serviceName } = service.spec;
    return [{ serviceId: service.id, serviceName, slot, pinnedNodeId, amounts, hostPorts }];
  });
}

function occupies({ status: { state } }: Task): boolean {
  return taskStateAtLeast(state, "assigned") && !isTaskDead(state);
}

function fits({ amounts }: Claim, free: Amounts): boolean {
  return [...amounts].every(([kind, amount]) => (free.get(kind) ?? 0) >= amount);
}

function addReservation(info: NodeInfo, reservation: SlotReservation): void {
  info.slotReservations.set(reservationKey(reservation.serviceId, reservation.slot), reservation);
  for (const [kind, amount] of reservation.amounts) {
    info.free.set(kind, (info.free.get(kind) ?? 0) - amount);
  }
  for (const port of reservation.hostPorts) info.hostPorts.add(port);
}

function reservationKey(serviceId: string, slot: number): string {
  return `${serviceId}/${slot}`;
}
