/**
 * A Compose project that 0.3.0 has deployed has the data of its images' volumes in anonymous ones, until its next
 * deployment names them. Meanwhile its tasks restart where they are, and a single replica waits for its node.
 */
import { imageVolumePaths } from "../objects/local-data.ts";
import { refusal } from "../errors.ts";
import { isSameSpec } from "../placement/task-dirty.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { nodeFit } from "../placement/node-fit.ts";
import { shouldRun } from "../placement/slot.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

/** Returns the actions that set `Task.keepsVolumes`. */
export function markProjectData(view: ClusterView): StoreAction[] {
  const services = (hasDataIdentity(view) ? view.stacks() : []).flatMap(({ revisions }) => {
    const { model, hasImageVolumes } = revisions.at(-1) ?? {};
    return model?.keepsReplicas && !hasImageVolumes ? model.services : [];
  });
  return services.flatMap(({ Name }) => {
    const service = view.serviceByName(Name);
    if (!service || isJob(service.spec) || isStateful(service.spec)) return [];
    const { id: serviceId, spec } = service;
    const keepsVolumes = replicasOf(spec) === 1 ? "always" : "on-restart";
    return view
      .tasksByService(serviceId)
      .filter(
        (it) => it.status.hasUnlistedData && shouldRun(it) && it.keepsVolumes !== keepsVolumes,
      )
      .map(({ id }): StoreAction => ({ type: "update", table: "task", id, set: { keepsVolumes } }));
  });
}

/** The volumes that take such data over do not count. */
function mountsOf(template: Task["spec"]) {
  const paths = imageVolumePaths(template);
  const { Mounts = [] } = template.ContainerSpec;
  return { Mounts: Mounts.filter((it) => !paths.includes(String(it["Target"]))) };
}

/** Returns the fields with which a task's successor finds such data, unless it has other mounts. */
export function anonymousHome(view: ClusterView, service: Service, last: Task) {
  const { keepsVolumes, isSuspended, slot, nodeId = "" } = last;
  const node = view.node(nodeId);
  if (keepsVolumes && !isSameSpec(mountsOf(last.spec), mountsOf(service.spec.TaskTemplate)))
    return undefined;
  if (
    !keepsVolumes ||
    !node ||
    isSuspended ||
    isStateful(service.spec) ||
    nodeFit(service, node) === "barred"
  )
    return undefined;
  const isNamed = imageVolumePaths(service.spec.TaskTemplate).length > 0;
  return { ...(!isNamed && { keepsVolumes }), ...(slot > 0 && { pinnedTo: nodeId }) };
}

/** Describes the data that would be left behind if these tasks were replaced elsewhere or with other mounts. */
export function anonymousDataProblem(tasks: readonly Task[]): string | undefined {
  const task = tasks.find((it) => it.keepsVolumes === "always" && shouldRun(it));
  return (
    task &&
    `service ${task.serviceName} would start empty, because its image's data is in an anonymous volume: to keep that, first run "shoal deploy" in its project, or "docker service update --force --label-add ${STATEFUL_LABEL}=true ${task.serviceName}"`
  );
}

/** @throws {ClusterError} if the update would keep the next task from finding such data. */
export function refuseLeavingData(view: ClusterView, service: Service, spec: ServiceSpec): void {
  if (replicasOf(spec) === 0) refuseDeletingData(view, service);
  if (isStateful(spec)) return;
  const left = view.tasksByService(service.id).filter((task) => {
    const node = view.node(task.nodeId ?? "");
    const isBarred = node && nodeFit({ ...service, spec }, node) === "barred";
    return isBarred === true || !isSameSpec(mountsOf(task.spec), mountsOf(spec.TaskTemplate));
  });
  const problem = anonymousDataProblem(left);
  if (problem !== undefined) throw refusal(problem);
}

/** @throws {ClusterError} if the service has such data, which goes with its last task. */
export function refuseDeletingData(view: ClusterView, { id, spec: { Name } }: Service): void {
  if (view.tasksByService(id).some((task) => task.keepsVolumes && shouldRun(task)))
    throw refusal(
      `service ${Name} has its image's data in an anonymous volume, which would be deleted with its tasks: to keep that, first run "shoal deploy" with this service unchanged. If that changes nothing, run "docker service update --force --label-add ${STATEFUL_LABEL}=true ${Name}". To delete it, run "docker service rm ${Name}"`,
    );
}
