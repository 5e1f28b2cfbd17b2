/** Canary updates, which replace a few tasks of a service and then wait for promotion. */
import type { Service } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";

/**
 * Reports whether the service's canary tasks have been updated and the update waits for promotion. The update's state
 * is `updating` meanwhile. If a canary task fails, the update takes its failure action, and this returns false.
 */
export function isCanaryWaiting(_view: ClusterView, { canary, updateStatus }: Service): boolean {
  return canary?.isWaiting === true && updateStatus?.state === "updating";
}
