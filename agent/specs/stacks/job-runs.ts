/**
 * Protects the runs of jobs and one-off services. A migration that is stopped halfway may corrupt its data, and an old
 * one may not understand the newer schema.
 */
import { refusal } from "../../../core/errors.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import { localVolumeMounts } from "../../../core/objects/local-data.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import { hasFinished, hasListened, hasStarted, type Task } from "../../../core/objects/task.ts";
import { hasCompleted, isUnderWay, lastRun } from "../../../core/placement/service-status.ts";
import { isOutdated, isSameSpec } from "../../../core/placement/task-dirty.ts";
import { clusterLevel, READINESS_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { ServiceUpdate } from "../validate/service-change.ts";
import { type Draft, propose } from "./plan-draft.ts";

const runsOnce = (spec: ServiceSpec) => isJob(spec) && !isScheduled(spec);
const commandOf = ({ spec: { ContainerSpec } }: Task) =>
  JSON.stringify([...(ContainerSpec.Command ?? []), ...(ContainerSpec.Args ?? [])]);

export const mayFinish = ({ TaskTemplate }: ServiceSpec) =>
  (TaskTemplate.RestartPolicy?.Condition ?? "any") !== "any";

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

/** Reports whether a rollback leaves in place a service that its revision lacks. */
export function outlastsRollback({ deployment, scratch, warnings }: Draft, service: Service) {
  if (deployment.repeats === undefined || !isMidRun(scratch.view, service)) return false;
  warnings.push(leftRunning(service));
  return true;
}

const leftRunning = (service: Service) =>
  `service ${service.spec.Name} is still running, and is left as it is until the next deployment: ${stopHint(service)}`;

/**
 * Takes the new run out of a job's update if the latest one stands in for it: in a rollback, or if it is running
 * with the wanted template. Returns the update's effect if so.
 */
export function keepRun(
  { scratch: { view }, deployment }: Draft,
  before: Service,
  after: Service,
  { set }: ServiceUpdate,
): string | undefined {
  if (!set.jobStatus || !before.jobStatus || !runsOnce(before.spec) || !runsOnce(after.spec))
    return undefined;
  const { isRolledBack, ...status } = before.jobStatus;
  const run = lastRun(before, view.tasksByService(before.id));
  const isWanted =
    run.length > 0
      ? !run.some((task) => isOutdated(after, task))
      : !isRolledBack && isSameSpec(before.spec.TaskTemplate, after.spec.TaskTemplate);
  const isRunning = isMidRun(view, before);
  const isRollback = deployment.repeats !== undefined;
  // A job that a recovery holds back has to run on the restored data.
  const closes = isRollback && !isWanted && !before.isHeld && canCloseRuns(view);
  const isKept = isRollback
    ? closes || isRunning || hasCompleted({ ...before, jobStatus: status }, view)
    : isRunning && isWanted;
  if (!isKept) return undefined;
  set.jobStatus = { ...status, ...(closes && { isRolledBack: true }) };
  delete set.earlierRuns;
  return isRunning ? "the running job continues" : "the job does not run again";
}

const canCloseRuns = (view: ClusterView) => clusterLevel(view) >= READINESS_LEVEL;

/** Lets no further task of the job's latest run start. */
export function closeRun(draft: Draft, { id, jobStatus }: Service): void {
  if (!jobStatus || jobStatus.isRolledBack || !canCloseRuns(draft.scratch.view)) return;
  const set = { jobStatus: { ...jobStatus, isRolledBack: true as const } };
  propose(draft, { type: "update", table: "service", id, set });
}

/** Keeps the jobs that a rollback recreates from running. A newer version may have run, even under another name. */
export function holdRecreatedJobs(draft: Draft): void {
  if (draft.deployment.repeats === undefined || !canCloseRuns(draft.scratch.view)) return;
  for (const action of draft.actions) {
    if (action.type !== "create" || action.table !== "service") continue;
    const { spec, jobStatus } = action.object;
    if (!jobStatus || !runsOnce(spec)) continue;
    action.object.jobStatus = { ...jobStatus, isRolledBack: true };
    const change = draft.changes.findLast((it) => it.kind === "service" && it.name === spec.Name);
    if (change) change.effect = "the job does not run again";
  }
}

/** @throws {ClusterError} if the plan would stop a run. */
export function refuseStoppingRuns({ actions }: Draft, view: ClusterView): void {
  for (const action of actions) {
    if ((action.type !== "update" && action.type !== "remove") || action.table !== "service")
      continue;
    const service = view.service(action.id);
    if (!service || !isMidRun(view, service)) continue;
    if (action.type === "update") {
      const { jobStatus = service.jobStatus, spec = service.spec } = action.set;
      const isSameRun = isJob(spec)
        ? jobStatus?.iteration === service.jobStatus?.iteration
        : isSameSpec(spec.TaskTemplate, service.spec.TaskTemplate);
      if (isSameRun) continue;
    }
    throw refusal(
      `service ${service.spec.Name} is still running, and this change would stop it halfway: ${stopHint(service)}. Then repeat the command`,
    );
  }
}

/** Says what a job has left behind of the version that a rollback has undone. Each text continues "it". */
export function rollbackWarnings(view: ClusterView, stack: Stack, service: Service): string[] {
  const { model, repeats } = stack.revisions.at(-1) ?? {};
  const { id, spec, jobStatus } = service;
  if (repeats === undefined || !model || !jobStatus) return [];
  const { isRolledBack, ...asRun } = jobStatus;
  const rerun = `deploy the files of revision ${repeats}`;
  const restored = model.services.find(({ Name }) => Name === spec.Name);
  if (restored && !isJob(restored))
    return [`stays a job, so that its old version does not run. To run that, ${rerun}`];
  const run = lastRun(service, view.tasksByService(id));
  if (!runsOnce(spec) || !(isRolledBack ?? run.some((it) => isOutdated(service, it)))) return [];
  const read = model.services
    .filter((it) => !isJob(it))
    .flatMap((it) => localVolumeMounts(it.TaskTemplate).map(({ name }) => name));
  const shared = localVolumeMounts(spec.TaskTemplate).flatMap(({ name, isWritable }) =>
    isWritable && read.includes(name) ? name : [],
  );
  const hasFailed = run.some(hasStarted) && !hasCompleted({ ...service, jobStatus: asRun }, view);
  const facts = [
    ...(hasFailed ? ["its last run has not completed"] : []),
    ...(shared.length > 0
      ? [`its files in volume ${shared.join(", ")} may be those of the version that was left`]
      : []),
  ];
  if (facts.length === 0) return [];
  return [
    `was not run again by the rollback: ${facts.join(", and ")}. To run its restored version: docker service update --force ${spec.Name}`,
  ];
}

/** Describes the runs that a rollback has neither restored nor removed. */
export function runsLeftAlone(view: ClusterView, stack: Stack): string[] {
  const { repeats, model, isAmended } = stack.revisions.at(-1) ?? {};
  const isRestored = ({ spec }: Service) =>
    (isJob(spec) || !isAmended) && model?.services.some(({ Name }) => Name === spec.Name);
  return (repeats === undefined ? [] : view.services())
    .filter((it) => !it.oneOff && it.spec.Labels?.[STACK_LABEL] === stack.spec.Name)
    .filter((it) => isMidRun(view, it) && !isRestored(it))
    .map(leftRunning);
}
