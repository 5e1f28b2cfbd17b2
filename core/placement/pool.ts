/** Decides which slots need a node with a pool (../standby/DESIGN.md). */
import type { NodeId } from "../ids.ts";
import { standbyPolicyOf } from "../objects/standby-copy.ts";
import type { Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { volumesOf } from "../volumes/task-volumes.ts";
import { findDataPlaces } from "./data-places.ts";
import { pinnedNodeOf } from "./stateful.ts";

/**
 * If the task's slot is new and needs a pool, returns the nodes that may run it without one, because they have data for
 * it. A slot that has a node already is better off without a standby than without a task.
 */
export function poolExemptions(view: ClusterView, task: Task): NodeId[] | undefined {
  if (task.nodeId !== undefined || !standbyPolicyOf(task.serviceLabels)) return undefined;
  const service = view.service(task.serviceId);
  if (volumesOf(task).length === 0) return undefined;
  if (service && pinnedNodeOf(view, service, task.slot, task.createdAtMs)) return undefined;
  const places = findDataPlaces(view).of(task);
  return places.some(({ kind }) => kind === "own") ? undefined : places.map(({ nodeId }) => nodeId);
}
