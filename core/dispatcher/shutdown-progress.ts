/** Tells a node whose host is shutting down which services it still has to wait for. */
import type { NodeId } from "../ids.ts";
import {
  SHUTDOWN_SERVICES_MAX,
  type ShutdownProgress,
  shutdownPhaseOf,
} from "../objects/host-shutdown.ts";
import { shutdownWaitMs } from "../objects/node-absence.ts";
import { isTaskDead, isUnschedulable, type Task } from "../objects/task.ts";
import { movesBeforeShutdown } from "../placement/host-shutdown.ts";
import { shouldRun, slotsOf } from "../placement/slot.ts";
import { switchesBeforeShutdown } from "../standby/plan.ts";
import { standbySets } from "../standby/sets.ts";
import type { ClusterView } from "../store/view.ts";
import { isHeld, type Withdrawals } from "./withdrawal.ts";

/** `withdrawals` must reflect every change in `view`. */
export function shutdownProgress(
  view: ClusterView,
  withdrawals: Withdrawals,
  nodeId: NodeId,
): ShutdownProgress {
  const node = view.node(nodeId);
  const phase = shutdownPhaseOf(node);
  const waitMs = node ? shutdownWaitMs(node) : 0;
  if (phase === undefined) return { services: [], waitMs };
  const byService = Map.groupBy(view.tasksByNode(nodeId), (task) => task.serviceId);
  const switching = new Set(
    standbySets(view, nodeId)
      .filter((set) => switchesBeforeShutdown(view, set))
      .flatMap(({ owners }) => owners.map(({ service }) => service.id)),
  );
  const services = [...byService].flatMap(([serviceId, tasks]) => {
    // Tasks that have moved also finish draining in the first phase, because they may need the tasks that stay.
    const isPending =
      tasks.some((task) => isHeld(withdrawals, task.id)) ||
      (phase === "moving" &&
        (switching.has(serviceId) || isMoving(view, view.tasksByService(serviceId), nodeId)));
    return isPending ? (view.service(serviceId)?.spec.Name ?? []) : [];
  });
  return { phase, services: services.sort().slice(0, SHUTDOWN_SERVICES_MAX), waitMs };
}

/**
 * Reports whether a service still has a task to move off the node, or a replacement that is not running yet. A service
 * whose replacement fits on no node is not awaited.
 */
function isMoving(view: ClusterView, tasks: readonly Task[], nodeId: NodeId): boolean {
  const isHere = (task: Task) => task.nodeId === nodeId;
  // Sorting all slots of a large service would be too slow for a request that nodes poll.
  const numbers = new Set(tasks.filter(isHere).map(({ slot }) => slot));
  const slots = slotsOf(tasks.filter(({ slot }) => numbers.has(slot))).filter((slot) =>
    slot.tasks.some(isHere),
  );
  // Failed replacements are followed by others, which do not name the node in `movedFrom`.
  const starting = slots.flatMap((slot) => {
    const first = slot.tasks.findIndex((task) => task.movedFrom?.nodeId === nodeId);
    const successors = first < 0 ? [] : slot.tasks.slice(first);
    return successors.filter(
      (task) =>
        shouldRun(task) &&
        !isHere(task) &&
        task.status.state !== "running" &&
        !isTaskDead(task.status.state),
    );
  });
  if (starting.some((task) => !isUnschedulable(task))) return true;
  if (starting.length > 0) return false;
  return tasks.some((task) => isHere(task) && shouldRun(task) && movesBeforeShutdown(view, task));
}
