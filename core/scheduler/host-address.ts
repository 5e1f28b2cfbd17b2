/** Keeps a project's task on its node while clients connect to that node's own address, as they do with Compose. */
import { isInProject } from "../objects/stack.ts";
import { hasStarted, type Task } from "../objects/task.ts";
import { isOnHostNetwork } from "../placement/backends.ts";
import type { Place } from "../placement/data-places.ts";
import { compareTasks, tasksInSlot } from "../placement/slot.ts";
import type { ClusterView } from "../store/view.ts";

/** Returns the node of the slot's previous task, as a place without a volume. */
export function addressPlaces(view: ClusterView, task: Task): Place[] {
  const { serviceId, slot, serviceLabels, spec, ports = [], jobIteration } = task;
  const isAtAddress = ports.some((it) => it.PublishMode === "host") || isOnHostNetwork(view, spec);
  if (!isAtAddress || jobIteration !== undefined) return [];
  if (!isInProject(view, serviceLabels)) return [];
  const { nodeId } =
    tasksInSlot(view, serviceId, slot).filter(hasStarted).sort(compareTasks).at(-1) ?? {};
  return nodeId === undefined ? [] : [{ name: "", nodeId, kind: "own" }];
}
