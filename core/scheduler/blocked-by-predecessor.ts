/**
 * Whether a task that no node takes would have a place if the one before it in its slot were gone: the old task of a
 * start-first update has the port, the memory or the only place that `--replicas-max-per-node` leaves.
 */
import type { NodeId } from "../ids.ts";
import type { Task } from "../objects/task.ts";
import { failedFilter, wishOf } from "../placement/filters.ts";
import { hostPortsOf, type NodeInfo, reservationsOf } from "../placement/node-info.ts";
import type { PlanInput } from "../store/plan.ts";
import { observeRoom } from "./reserved-capacity.ts";

/** Room on all nodes, found once for all services of a plan: to look at all tasks takes as long as they are many. */
const rooms = new WeakMap<PlanInput, Map<NodeId, NodeInfo>>();

function roomOf(plan: PlanInput): Map<NodeId, NodeInfo> {
  const known = rooms.get(plan) ?? observeRoom(plan.view, plan.nowMs);
  rooms.set(plan, known);
  return known;
}

/** `plan`: the same object in all calls of one plan. */
export function isInOwnWay(plan: PlanInput, newcomer: Task, old: Task): boolean {
  // The scheduler has looked, and said why not.
  if (newcomer.status.state !== "pending" || newcomer.status.err === undefined) return false;
  const infos = roomOf(plan);
  const there = infos.get(old.nodeId ?? "");
  if (!there || (newcomer.nodeId ?? old.nodeId) !== old.nodeId) return false;
  const wish = wishOf(newcomer, plan.view);
  const open = newcomer.nodeId === undefined ? [...infos.values()] : [there];
  if (open.some((info) => !failedFilter(wish, info))) return false;
  return failedFilter(wish, without(there, old)) === undefined;
}

function without(info: NodeInfo, task: Task): NodeInfo {
  const free = new Map(info.free);
  for (const [kind, amount] of reservationsOf(task.spec)) {
    free.set(kind, (free.get(kind) ?? 0) + amount);
  }
  const isCounted = !info.replaced.has(task.id);
  const count = (info.countByService.get(task.serviceId) ?? 0) - (isCounted ? 1 : 0);
  return {
    ...info,
    free,
    hostPorts: info.hostPorts.difference(new Set(hostPortsOf(task))),
    countByService: new Map(info.countByService).set(task.serviceId, count),
  };
}
