/** Tells a node what becomes of the anonymous volumes of a task that ends, if its service now keeps that data. */
import { imageVolumePaths, takeoverMounts, writableMountsOf } from "../objects/local-data.ts";
import { isJob, type Service } from "../objects/service.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { shouldRun } from "./slot.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

export const isEnding = (task: Task) => !shouldRun(task) && !isTaskDead(task.status.state);

function pathsUnder({ spec }: Service, task: Task): string[] | undefined {
  if (isJob(spec) || task.runsAs) return undefined;
  const isGuarded = isStateful(spec);
  const mounted = (task.spec.ContainerSpec.Mounts ?? []).map((it) => it["Target"]);
  const replaced = takeoverMounts(spec.TaskTemplate, task.spec).map((it) => it["Target"]);
  const paths = writableMountsOf(spec.TaskTemplate)
    .filter(({ kind }) => kind === "image-volume" || (isGuarded && kind === "volume"))
    .map(({ target }) => target)
    .filter((target) => !mounted.includes(target) || replaced.includes(target));
  const isNewlyStateful = isGuarded && task.serviceLabels[STATEFUL_LABEL] !== "true";
  return paths.length > 0 || isNewlyStateful ? paths : undefined;
}

/** Returns `AssignedTask.keptPaths`. */
export function keptPathsOf(view: ClusterView, task: Task): string[] | undefined {
  if (!isEnding(task) || !hasDataIdentity(view)) return undefined;
  const service = view.service(task.serviceId);
  return service ? pathsUnder(service, task) : task.lastKeptPaths;
}

/** Returns the actions that set `Task.lastKeptPaths`. */
export function recordKeptPaths(view: ClusterView): StoreAction[] {
  const services = (hasDataIdentity(view) ? view.services() : []).filter(
    ({ spec }) => isStateful(spec) || imageVolumePaths(spec.TaskTemplate).length > 0,
  );
  return services.flatMap((service) =>
    view.tasksByService(service.id).flatMap((task): StoreAction[] => {
      const isSettled =
        task.specVersion === service.specVersion || task.lastKeptPaths !== undefined;
      const hasContainer = task.status.container !== undefined && !isTaskDead(task.status.state);
      const lastKeptPaths = isSettled || !hasContainer ? undefined : pathsUnder(service, task);
      return lastKeptPaths
        ? [{ type: "update", table: "task", id: task.id, set: { lastKeptPaths } }]
        : [];
    }),
  );
}
