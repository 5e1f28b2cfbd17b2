/** The verdict behind `shoal why --exit-code`. No I/O. */
import { capitalize } from "../../../../core/text.ts";
import { isJob, type Service } from "../../../../core/objects/service.ts";
import { hasSwarmConflict } from "../../../../core/objects/swarm-conflict.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { isReady } from "../../../../core/placement/route-health.ts";
import { lastRun } from "../../../../core/placement/service-status.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  hasFailed,
  isJobOnCourse,
  isRecent,
  type ServiceVerdict,
} from "../../../specs/service-verdict.ts";

/** Narrows the verdict on a service to the tasks of one slot. */
export function isSlotHealthy(
  view: ClusterView,
  service: Service,
  { route }: ServiceVerdict,
  { tasks, nowMs }: { tasks: readonly Task[]; nowMs: number },
): boolean {
  if (tasks.some((task) => shouldRun(task) && hasSwarmConflict(task.status))) return false;
  if (isJob(service.spec)) return isJobOnCourse(view, service, lastRun(service, tasks));
  if (route || tasks.some((task) => hasFailed(task) && isRecent(task.status.atMs, nowMs)))
    return false;
  return tasks.some((task) => isReady(view, task));
}

/** Says why a service is not healthy, if nothing else in its report does. The ingress explains its routes itself. */
export function verdictNote({
  route,
  reason,
  lastFailure,
  repeatedExits,
}: ServiceVerdict): string[] {
  if (route) return route.isUnrouted ? [`${capitalize(route.text)}: ${route.remedy}`] : [];
  const text = reason ?? lastFailure?.text ?? (repeatedExits && "its tasks keep exiting");
  return text === undefined ? [] : [`It is not healthy: ${text}`];
}
