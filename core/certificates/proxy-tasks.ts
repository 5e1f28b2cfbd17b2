import { PROXY_LABEL, PROXY_SERVICE_NAME } from "../objects/ingress.ts";
import { isTaskDead, type Task } from "../objects/task.ts";

export function isProxyTask({ serviceName, serviceLabels }: Task): boolean {
  return serviceName === PROXY_SERVICE_NAME && serviceLabels[PROXY_LABEL] !== undefined;
}

/** An orphaned task is only presumed dead. */
export const hasStopped = ({ status: { state } }: Task) =>
  isTaskDead(state) && state !== "orphaned";

/** Reports whether the task is a proxy that runs or is about to run. Only the nodes of such tasks get private keys. */
export function isLiveProxyTask(task: Task): boolean {
  if (!isProxyTask(task)) return false;
  const { desiredState, status } = task;
  return (desiredState === "running" || desiredState === "ready") && !isTaskDead(status.state);
}
