/** Decides which tasks leave a host that shuts down, and which wait for the host to return. */
import { shutdownPhaseOf } from "../objects/host-shutdown.ts";
import { hasLocalData } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import type { TaskView } from "../store/view.ts";

/**
 * Reports whether the task is moved to another node before its host shuts down. Jobs are not, because they may still
 * finish.
 */
export function movesBeforeShutdown(view: TaskView, task: Task): boolean {
  if (shutdownPhaseOf(view.node(task.nodeId ?? "")) === undefined) return false;
  if (task.slot === 0 || task.jobIteration !== undefined || isTaskDead(task.status.state)) {
    return false;
  }
  if (task.keepsVolumes) return false;
  const spec = view.service(task.serviceId)?.spec;
  if (!spec || isStateful(spec) || staysOnDisconnect(spec.Labels)) return false;
  return spec.TaskTemplate.RestartPolicy?.Condition !== "none" && !hasLocalData(task.spec);
}

/**
 * Reports whether the task is not replaced while its node is down, because the host was shut down on purpose and holds
 * the task's data. Stateful tasks follow their own rules (stateful.ts).
 */
export function waitsForHost(node: NodeObject, task: Task): boolean {
  if (task.slot === 0 || task.serviceLabels[STATEFUL_LABEL] === "true") return false;
  if (task.keepsVolumes === "always") return true;
  return (
    shutdownPhaseOf(node) !== undefined &&
    (hasLocalData(task.spec) || task.keepsVolumes !== undefined)
  );
}

/** Reports whether the task should run, but gets no more traffic because its host is shutting down. */
export function isStoppedForShutdown(view: TaskView, task: Task): boolean {
  const isStopping = shutdownPhaseOf(view.node(task.nodeId ?? "")) === "stopping";
  return isStopping && task.desiredState === "running" && task.status.state === "running";
}
