/**
 * Detects that a task is unschedulable only because of the old task that it replaces. The old task may hold a host
 * port, reserve memory, or count towards `--replicas-max-per-node`.
 */
import { addressPlaces } from "./host-address.ts";
import type { NodeId } from "../ids.ts";
import type { Task } from "../objects/task.ts";
import { findDataPlaces } from "../placement/data-places.ts";
import { directoryPlaces } from "../placement/host-directories.ts";
import { failedFilter, requirementsOf } from "../placement/filters.ts";
import { type NodeInfo, withoutTask } from "../placement/node-info.ts";
import type { PlanInput } from "../store/plan.ts";
import { observeCapacity } from "./reserved-capacity.ts";

/** Caches the nodes' free capacity for the duration of one orchestrator run, because computing it takes O(tasks). */
const capacityCache = new WeakMap<PlanInput, Map<NodeId, NodeInfo>>();

function capacityByNode(plan: PlanInput): Map<NodeId, NodeInfo> {
  // The capacity may have been read while another service was planned.
  plan.idleCache?.bypass();
  const capacity = capacityCache.get(plan) ?? observeCapacity(plan.view, plan.nowMs);
  capacityCache.set(plan, capacity);
  return capacity;
}

/**
 * Reports whether `replacement` could be scheduled if `oldTask` stopped. Node capacities are cached per `plan` object,
 * so pass the same object throughout an orchestrator run.
 */
export function isBlockedByPredecessor(plan: PlanInput, replacement: Task, oldTask: Task): boolean {
  // Consider only tasks that the scheduler has already rejected.
  if (replacement.status.state !== "pending" || replacement.status.err === undefined) return false;
  const infos = capacityByNode(plan);
  const oldNode = infos.get(oldTask.nodeId ?? "");
  if (!oldNode || (replacement.nodeId ?? oldTask.nodeId) !== oldTask.nodeId) return false;
  const requirements = requirementsOf(replacement, plan.view);
  // The scheduler waits for the node that holds the slot's data or address, even if other nodes have room.
  const isBound =
    replacement.nodeId !== undefined ||
    [
      ...findDataPlaces(plan.view).own(replacement),
      ...directoryPlaces(plan.view, replacement),
      ...addressPlaces(plan.view, replacement),
    ].some(({ nodeId }) => nodeId === oldTask.nodeId);
  const candidates = isBound ? [oldNode] : [...infos.values()];
  if (candidates.some((info) => !failedFilter(requirements, info))) return false;
  return failedFilter(requirements, withoutTask(oldNode, oldTask)) === undefined;
}
