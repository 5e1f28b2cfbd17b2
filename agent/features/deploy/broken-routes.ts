/**
 * Finds the routes that a deployment has left without their page, or has broken behind a passing health check. Some
 * routes always answer with an error, so only those count that worked before.
 */
import { isListening, servesTarget } from "../../../core/ingress/ports.ts";
import { listenMsOf } from "../../../core/objects/listen.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Stack, WorkingRoutes } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import {
  declaredTargetsOf,
  faultOf,
  findRegression,
  isReady,
} from "../../../core/placement/route-health.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { isOutdated } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { ServiceSample } from "./verdict.ts";

/** As long as a node waits before it reports the errors of a task without a health check. */
const GRACE_MS = 45_000;

/** `tasks` have answered the last probe. */
export function findBrokenRoute(
  service: Service,
  tasks: readonly Task[],
  before: WorkingRoutes,
): Partial<ServiceSample> | undefined {
  // The old replicas prove nothing for a canary.
  const current = tasks.filter((it) => !isOutdated(service, it));
  const { fault } = findRegression(service, current, before) ?? {};
  if (!fault) return undefined;
  const graceMs = Math.max(GRACE_MS, listenMsOf(service.spec.Labels ?? {}) ?? 0);
  return { state: "starting", reason: fault.text, closedRoute: { ...fault, graceMs } };
}

/**
 * A new task may answer with errors for minutes, but only while the old ones serve. Shared files or a shared backend
 * can break those too.
 */
export function findUpdateOutage(
  view: ClusterView,
  { revisions }: Stack,
  service: Service,
): ServiceSample["closedRoute"] {
  // A deployment that repairs an outage keeps its time.
  if (revisions.at(-2)?.outcome !== "converged") return undefined;
  const { workingRoutes = {} } = revisions.at(-1) ?? {};
  const tasks = view.tasksByService(service.id);
  const held = tasks.filter((it) => shouldRun(it) && it.status.isAwaitingPorts);
  for (const target of declaredTargetsOf(service)) {
    const task = held.find((it) => isListening(it, target.port) && !servesTarget(it, target));
    if (!task || !(target.host + target.path in workingRoutes)) continue;
    const faults = tasks.filter((it) => isReady(view, it)).map((it) => faultOf(it, target));
    const [fault] = faults;
    if (!fault || !faults.every((it) => it?.mayRecover)) continue;
    const text = `the new task does not serve, and the old one now ${fault.text}, so a backend or shared files may be the cause`;
    return { ...fault, text, taskId: task.id, graceMs: listenMsOf(service.spec.Labels ?? {}) ?? 0 };
  }
  return undefined;
}
