/**
 * Finds the routes that a deployment has left without their page, or has broken behind a passing health check. Some
 * routes always answer with an error, so only those count that worked before.
 */
import {
  errorStatusOf,
  isMissingPage,
  isRegression,
  routesOf,
} from "../../../core/ingress/ports.ts";
import { listenMsOf } from "../../../core/objects/listen.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { WorkingRoutes } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import { declaredTargetsOf, serverErrorOf } from "../../../core/placement/route-health.ts";
import { isOutdated } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { vipHintOf } from "./sample.ts";
import type { ServiceSample } from "./verdict.ts";

/** As long as a node waits before it reports the errors of a task without a health check. */
const GRACE_MS = 45_000;

/** `tasks` have answered the last probe. */
export function findBrokenRoute(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
  before: WorkingRoutes,
): Partial<ServiceSample> | undefined {
  // The old replicas prove nothing for a canary.
  const current = tasks.filter((it) => !isOutdated(service, it));
  const [task] = current;
  const target = routesOf(declaredTargetsOf(service)).find((it) =>
    current.every((each) => isRegression(before, it.host + it.path, errorStatusOf(each, it))),
  );
  const status = task && target && errorStatusOf(task, target);
  if (!status) return undefined;
  const fault = serverErrorOf(target.host + target.path, status);
  const check = isMissingPage(status) ? "" : "passes its health check, but ";
  const text = `a task ${check}${fault.text}, unlike before the deployment`;
  const graceMs = Math.max(GRACE_MS, listenMsOf(service.spec.Labels ?? {}) ?? 0);
  return {
    state: "starting",
    reason: text,
    closedRoute: { ...fault, text, taskId: task.id, graceMs },
    ...vipHintOf(view, service),
  };
}
