/** Finds the jobs and one-off services that are running, and the services that must stay up until they end. */
import { originalTargetsOf, servesTarget } from "../ingress/ports.ts";
import { isScheduled } from "../objects/job-schedule.ts";
import { mentionsOf } from "../objects/named-hosts.ts";
import { isJob, type Service, type ServiceSpec } from "../objects/service.ts";
import { isGood, STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import {
  ANY_PORT,
  hasFinished,
  hasListened,
  isTaskAlive,
  isTaskDead,
  isUnschedulable,
  type Task,
  UNIX_SOCKET,
} from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { neighborsOf } from "./backends.ts";
import { hasSucceeded, isUnderWay, lastRun } from "./service-status.ts";
import { shouldRun } from "./slot.ts";
import { isTaskDirty } from "./task-dirty.ts";
import { mayFinish } from "./may-restart.ts";

const ONE_OFF_MS_MAX = 60 * 60_000;

const commandOf = ({ spec: { ContainerSpec } }: Task) =>
  JSON.stringify([...(ContainerSpec.Command ?? []), ...(ContainerSpec.Args ?? [])]);

/** Says how to end a wait for the running service. */
export const stopHint = ({ spec }: Service) =>
  `wait for it to finish, or if it hangs, stop it with "docker service rm ${spec.Name}"` +
  (isJob(spec)
    ? ""
    : `; if it is a worker, run "docker service update --restart-condition any ${spec.Name}"`);

/**
 * Reports whether a run-once job or a one-off service is running. Only its history tells a one-off service from a
 * worker, which never ends: an earlier version has finished the same command. Without `nowMs`, its age is taken at
 * the latest revision.
 */
export function isMidRun(view: ClusterView, { id, spec }: Service, nowMs?: number): boolean {
  if (isJob(spec) ? isScheduled(spec) : !mayFinish(spec.TaskTemplate)) return false;
  const tasks = view.tasksByService(id);
  const isOneOff = (task: Task) =>
    !task.replacesServer &&
    !hasListened(task.status) &&
    commandOf(task) !== "[]" &&
    !mayBeWorker(view, spec, task, nowMs) &&
    tasks.some(
      (it) =>
        it.specVersion !== task.specVersion && hasFinished(it) && commandOf(it) === commandOf(task),
    );
  return tasks.some((task) => isUnderWay(view, task) && (isJob(spec) || isOneOff(task)));
}

/** Returns a running job or one-off service of the same stack that uses the service, even through others. */
export function runThatNeeds(
  view: ClusterView,
  service: Service,
  nowMs?: number,
): Service | undefined {
  return neighborsOf(view, service).find((job) => {
    const task = isMidRun(view, job, nowMs)
      ? view.tasksByService(job.id).find((it) => isUnderWay(view, it))
      : betweenSlots(view, job);
    if (!task) return false;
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

/** A worker that has once exited with 0 looks like a one-off service, and would hold up later deployments for ever. */
function mayBeWorker(view: ClusterView, spec: ServiceSpec, { createdAtMs }: Task, nowMs = 0) {
  const { revisions = [] } = view.stackByName(spec.Labels?.[STACK_LABEL] ?? "") ?? {};
  const own = revisions.findLast(({ atMs }) => atMs <= createdAtMs);
  if (!own || isGood(own) || own.outcome === "converged") return true;
  // A rollback converges without the one-off service that it leaves running.
  const later = revisions.filter((it) => it.number > own.number && it.repeats === undefined);
  const ageMs = Math.max(nowMs, revisions.at(-1)?.atMs ?? 0) - createdAtMs;
  return later.some(isGood) || ageMs > ONE_OFF_MS_MAX;
}

/** Returns the time at which a task of a one-off service next becomes too old to be protected. A job has none. */
export function protectionOf(view: ClusterView, { id, spec }: Service, nowMs: number) {
  const ends = (isJob(spec) ? [] : view.tasksByService(id))
    .filter((task) => isUnderWay(view, task))
    .map(({ createdAtMs }) => createdAtMs + ONE_OFF_MS_MAX + 1)
    .filter((endMs) => endMs > nowMs);
  return ends.length > 0 ? { untilMs: Math.min(...ends) } : {};
}

/**
 * Returns a completed task of a replicated job whose next slot is about to start. A run that has a failed or
 * unschedulable task does not count, because it may need the very update that would wait for it.
 */
function betweenSlots(view: ClusterView, job: Service): Task | undefined {
  if (
    !job.spec.Mode.ReplicatedJob ||
    job.isHeld ||
    isScheduled(job.spec) ||
    job.jobStatus?.isRolledBack
  )
    return undefined;
  const run = lastRun(job, view.tasksByService(job.id));
  const isDone = ({ status }: Task) => status.state === "complete";
  const isComing = (task: Task) =>
    shouldRun(task) && !isTaskDead(task.status.state) && !isUnschedulable(task);
  const isOnCourse = run.every((task) => isDone(task) || isComing(task));
  return isOnCourse && !hasSucceeded(job, view) ? run.find(isDone) : undefined;
}

/** Reports whether the task fails all of its routes, and is known to have closed every other port. */
function hasStoppedServing(task: Task): boolean {
  const { portsSeen = [], listensOn = [] } = task.status;
  const targets = originalTargetsOf(task);
  const isRouted = (name: string) => targets.some(({ port }) => name.startsWith(`${port}/`));
  // A broker's console may fail while the job uses a port that is not published.
  const isWatched = (port: number) =>
    port !== UNIX_SOCKET && portsSeen.some((it) => [ANY_PORT, `${port}/tcp`].includes(it.port));
  return (
    portsSeen.length > 0 &&
    listensOn.every(isWatched) &&
    targets.every((target) => servesTarget(task, target) === false) &&
    portsSeen.every((it) => isRouted(it.port) || (!it.isOpen && it.wasOpen && !it.isOnDemand))
  );
}

/** Returns the run that the service's update waits for. A service that is down does not wait: the run may need it. */
export function runThatDelays(
  view: ClusterView,
  service: Service,
  nowMs?: number,
): Service | undefined {
  // "docker stack deploy" starts jobs and updates together, so its job may be waiting for this very update.
  if (!view.stackByName(service.spec.Labels?.[STACK_LABEL] ?? "")) return undefined;
  const isAtStake = (task: Task) =>
    isUnderWay(view, task) &&
    isTaskAlive(task) &&
    isTaskDirty(view, service, task) &&
    !hasStoppedServing(task);
  return view.tasksByService(service.id).some(isAtStake)
    ? runThatNeeds(view, service, nowMs)
    : undefined;
}
