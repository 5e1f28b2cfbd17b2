/** Finds the jobs and one-off services that are running, and the services that must stay up until they end. */
import { isScheduled } from "../objects/job-schedule.ts";
import { mentionsOf } from "../objects/named-hosts.ts";
import { isJob, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { hasFinished, hasListened, isTaskAlive, type Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { neighborsOf } from "./backends.ts";
import { isUnderWay } from "./service-status.ts";
import { isTaskDirty } from "./task-dirty.ts";

const commandOf = ({ spec: { ContainerSpec } }: Task) =>
  JSON.stringify([...(ContainerSpec.Command ?? []), ...(ContainerSpec.Args ?? [])]);

/** Reports whether the restart policy lets a task end for good. */
export const mayFinish = ({ TaskTemplate }: ServiceSpec) =>
  (TaskTemplate.RestartPolicy?.Condition ?? "any") !== "any";

/** Says how to end a wait for the running service. */
export const stopHint = ({ spec }: Service) =>
  `wait for it to finish, or if it hangs, stop it with "docker service rm ${spec.Name}"`;

/**
 * Reports whether a run-once job or a one-off service is running. Only its history tells a one-off service from a
 * worker, which never ends: an earlier version has finished the same command.
 */
export function isMidRun(view: ClusterView, { id, spec }: Service): boolean {
  if (isJob(spec) ? isScheduled(spec) : !mayFinish(spec)) return false;
  const tasks = view.tasksByService(id);
  const isOneOff = (task: Task) =>
    !task.replacesServer &&
    !hasListened(task.status) &&
    commandOf(task) !== "[]" &&
    tasks.some(
      (it) =>
        it.specVersion !== task.specVersion && hasFinished(it) && commandOf(it) === commandOf(task),
    );
  return tasks.some((task) => isUnderWay(view, task) && (isJob(spec) || isOneOff(task)));
}

/** Returns a running job or one-off service of the same stack that uses the service, even through others. */
export function runThatNeeds(view: ClusterView, service: Service): Service | undefined {
  return neighborsOf(view, service).find((job) => {
    const task = view.tasksByService(job.id).find((it) => isUnderWay(view, it));
    if (!task || !isMidRun(view, job) || (!isJob(job.spec) && mayBeWorker(view, job, task)))
      return false;
    // A rollback has given the job another spec than the one that is running.
    if (mentionsOf({ ...job.spec, TaskTemplate: task.spec }, service.spec).length > 0) return true;
    const direct = [job.spec.Labels, task.serviceLabels].flatMap((it) => dependenciesOf(it));
    const names = new Set(direct.map(({ serviceName }) => serviceName));
    for (const name of names)
      for (const next of dependenciesOf(view.serviceByName(name)?.spec.Labels))
        names.add(next.serviceName);
    return names.has(service.spec.Name);
  });
}

/** A worker that has once exited with 0 looks like a one-off service, and would delay every later update for ever. */
function mayBeWorker(view: ClusterView, { spec }: Service, { createdAtMs }: Task): boolean {
  const { revisions = [] } = view.stackByName(spec.Labels?.[STACK_LABEL] ?? "") ?? {};
  const { outcome = "converged" } = revisions.findLast(({ atMs }) => atMs <= createdAtMs) ?? {};
  return outcome === "converged";
}

/** Returns the run that the service's update waits for. A service that is down does not wait: the run may need it. */
export function runThatDelays(view: ClusterView, service: Service): Service | undefined {
  const isAtStake = (task: Task) =>
    isUnderWay(view, task) && isTaskAlive(task) && isTaskDirty(view, service, task);
  return view.tasksByService(service.id).some(isAtStake) ? runThatNeeds(view, service) : undefined;
}
