import { PROXY_LABEL, PROXY_SERVICE_NAME } from "../objects/ingress.ts";
import { isTaskDead, type Task } from "../objects/task.ts";

/** Reports whether the task is a proxy that runs or is about to run. Only the nodes of such tasks get private keys. */
export function isLiveProxyTask({
  serviceName,
  serviceLabels,
  desiredState,
  status,
}: Task): boolean {
  if (serviceName !== PROXY_SERVICE_NAME || serviceLabels[PROXY_LABEL] === undefined) return false;
  return (desiredState === "running" || desiredState === "ready") && !isTaskDead(status.state);
}
