/** Tells a node what becomes of the anonymous volumes of a task that ends, if its service now keeps that data. */
import { takeoverMounts, writableMountsOf } from "../objects/local-data.ts";
import { isJob } from "../objects/service.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { shouldRun } from "../placement/slot.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

export const isEnding = (task: Task) => !shouldRun(task) && !isTaskDead(task.status.state);

/** Returns `AssignedTask.keptPaths`. */
export function keptPathsOf(view: ClusterView, task: Task): string[] | undefined {
  const service = isEnding(task) && !task.runsAs ? view.service(task.serviceId) : undefined;
  if (!service || isJob(service.spec) || !hasDataIdentity(view)) return undefined;
  const isGuarded = isStateful(service.spec);
  const { TaskTemplate } = service.spec;
  const mounted = (task.spec.ContainerSpec.Mounts ?? []).map((it) => it["Target"]);
  const replaced = takeoverMounts(TaskTemplate, task.spec).map((it) => it["Target"]);
  const paths = writableMountsOf(TaskTemplate)
    .filter(({ kind }) => kind === "image-volume" || (isGuarded && kind === "volume"))
    .map(({ target }) => target)
    .filter((target) => !mounted.includes(target) || replaced.includes(target));
  const isNewlyStateful = isGuarded && task.serviceLabels[STATEFUL_LABEL] !== "true";
  return paths.length > 0 || isNewlyStateful ? paths : undefined;
}
