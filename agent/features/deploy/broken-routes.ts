/**
 * Finds the routes that a deployment has broken behind a passing health check, such as a proxy's static one. Some
 * routes always answer with a server error, so only those count that worked before.
 */
import { errorStatusOf } from "../../../core/ingress/ports.ts";
import type { Route } from "../../../core/objects/ingress.ts";
import { listenMsOf } from "../../../core/objects/listen.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import { serverErrorOf } from "../../../core/placement/route-health.ts";
import { isOutdated } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { vipHintOf } from "./sample.ts";
import type { ServiceSample } from "./verdict.ts";

/** As long as a node waits before it reports the errors of a task without a health check. */
const GRACE_MS = 45_000;

/** `tasks` have answered the last probe of `targets`, which are the routes that worked before. */
export function findBrokenRoute(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
  targets: readonly Route[],
): Partial<ServiceSample> | undefined {
  // The old replicas prove nothing for a canary.
  const current = tasks.filter((it) => !isOutdated(service, it));
  const [task] = current;
  const target = targets.find((it) => current.every((each) => errorStatusOf(each, it)));
  const status = task && target && errorStatusOf(task, target);
  if (!status) return undefined;
  const fault = serverErrorOf(target.host + target.path, status);
  const text = `a task passes its health check, but ${fault.text}, unlike before the deployment`;
  const graceMs = Math.max(GRACE_MS, listenMsOf(service.spec.Labels ?? {}) ?? 0);
  return {
    state: "starting",
    reason: text,
    closedRoute: { ...fault, text, taskId: task.id, graceMs },
    ...vipHintOf(view, service),
  };
}
