/**
 * Protects the runs of jobs and one-off services. A migration that is stopped halfway may corrupt its data, and an old
 * one may not understand the newer schema.
 */
import { refusal } from "../../../core/errors.ts";
import { localVolumeMounts, writtenDataOf } from "../../../core/objects/local-data.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { isGood, type Stack } from "../../../core/objects/stack.ts";
import { hasStarted } from "../../../core/objects/task.ts";
import { runsOnce, servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { isMidRun, runThatNeeds, stopHint } from "../../../core/placement/running-jobs.ts";
import { hasSucceeded, lastRun } from "../../../core/placement/service-status.ts";
import { isOutdated, isSameSpec } from "../../../core/placement/task-dirty.ts";
import { clusterLevel, READINESS_LEVEL } from "../../../core/store/levels.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { ServiceUpdate } from "../validate/service-change.ts";
import { type Draft, propose } from "./plan-draft.ts";

/** Reports whether a rollback leaves in place a service that its revision lacks. */
export function outlastsRollback(draft: Draft, service: Service) {
  const { deployment, scratch, tools, warnings } = draft;
  const text =
    deployment.repeats === undefined ? undefined : whyLeft(scratch.view, service, tools.nowMs);
  if (text === undefined) return false;
  warnings.push(text);
  // A retry would work on the data of a service that the rollback has started again.
  const own = writtenDataOf(service.spec);
  const isShared = (spec: ServiceSpec) =>
    isStateful(spec) && writtenDataOf(spec).some((it) => own.includes(it));
  if (runsOnce(service.spec) && deployment.model.services.some(isShared))
    closeRun(draft, scratch.view.service(service.id) ?? service);
  return true;
}

function whyLeft(view: ClusterView, service: Service, nowMs?: number): string | undefined {
  const { Name } = service.spec;
  if (isMidRun(view, service, nowMs))
    return `service ${Name} is still running, and is left as it is until the next deployment: ${stopHint(service)}`;
  const job = runThatNeeds(view, service, nowMs);
  return (
    job &&
    `service ${Name} is left as it is until the next deployment, because ${job.spec.Name} is still running and uses it`
  );
}

/**
 * Takes the new run out of a job's update if the latest one stands in for it: in a rollback, or if it is running
 * with the wanted template. Returns the effect on the job if so.
 */
export function keepRun(
  draft: Draft,
  before: Service,
  after: Service,
  update: ServiceUpdate | undefined,
): string | undefined {
  if (!before.jobStatus || !runsOnce(before.spec) || !runsOnce(after.spec)) return undefined;
  if (update?.set.jobStatus && draft.deployment.spared?.has(after.spec.Name)) return undefined;
  const isUndone = isUndoneRun(draft, before);
  if (!update?.set.jobStatus) {
    if (!isUndone || before.jobStatus.isRolledBack) return undefined;
    closeRun(draft, before);
    return "the job does not run again";
  }
  const { set } = update;
  const { view } = draft.scratch;
  const { isRolledBack, isSpared: _, ...status } = before.jobStatus;
  const run = lastRun(before, view.tasksByService(before.id));
  const isWanted =
    run.length > 0
      ? !run.some((task) => isOutdated(after, task))
      : !isRolledBack && isSameSpec(before.spec.TaskTemplate, after.spec.TaskTemplate);
  const isRunning = isMidRun(view, before);
  const isRollback = draft.deployment.repeats !== undefined;
  const closes = isUndone || (!isWanted && maySkip(draft, before));
  const isKept = isRollback
    ? closes || isRunning || hasSucceeded(before, view)
    : isRunning && isWanted;
  if (!isKept) return undefined;
  set.jobStatus = { ...status, ...(closes && { isRolledBack: true }) };
  delete set.earlierRuns;
  return isRunning ? "the running job continues" : "the job does not run again";
}

/**
 * Reports whether a rollback undoes the deployment that asked for the job's run, which is still waiting or has failed.
 * Even with the restored template, such a run may follow a newer migration.
 */
function isUndoneRun(draft: Draft, job: Service): boolean {
  const { view } = draft.scratch;
  const { repeats = Infinity } = draft.deployment;
  const next = view.stackByName(draft.stack)?.revisions.find(({ number }) => number > repeats);
  if (!next || (job.jobStatus?.lastExecutionAtMs ?? 0) < next.atMs) return false;
  return !isMidRun(view, job) && !hasSucceeded(job, view) && maySkip(draft, job);
}

/**
 * Reports whether the plan is a rollback whose services can do without the job. That takes a revision that has
 * converged, and so has run its jobs, on the present data: a recovery may have brought back an older schema.
 */
function maySkip(
  { scratch: { view }, deployment, stack }: Draft,
  job: Pick<Service, "isHeld" | "earlierRuns">,
): boolean {
  if (job.isHeld || clusterLevel(view) < READINESS_LEVEL) return false;
  const { atMs: recoveredAtMs = Number.NEGATIVE_INFINITY } = view.cluster()?.recovery ?? {};
  const hasRunSince = job.earlierRuns?.some(
    ({ result, startedAtMs }) => result === "succeeded" && startedAtMs >= recoveredAtMs,
  );
  let restored = deployment.repeats;
  for (const revision of view.stackByName(stack)?.revisions.toReversed() ?? []) {
    if (revision.number !== restored) continue;
    if (isGood(revision) || revision.outcome === "converged")
      return revision.atMs >= recoveredAtMs || hasRunSince === true;
    restored = revision.repeats;
  }
  return false;
}

/**
 * A closed run counts as completed only for what the rollback has restored. Takes the run over if it continues with
 * the wanted template. Returns true if it has ended without success, so that the job has to run again.
 */
export function reopenRun(draft: Draft, job: Service): boolean {
  const { view } = draft.scratch;
  if (!job.jobStatus?.isRolledBack || draft.deployment.base || maySkip(draft, job)) return false;
  if (!isMidRun(view, job)) return !hasSucceeded(job, view);
  if (lastRun(job, view.tasksByService(job.id)).some((it) => isOutdated(job, it))) return false;
  const { isRolledBack: _, ...jobStatus } = job.jobStatus;
  propose(draft, { type: "update", table: "service", id: job.id, set: { jobStatus } });
  return false;
}

/** Lets no further task of the job's latest run start. */
export function closeRun(draft: Draft, job: Service): void {
  const { id, jobStatus } = job;
  if (!jobStatus || jobStatus.isRolledBack || !maySkip(draft, job)) return;
  const set = { jobStatus: { ...jobStatus, isRolledBack: true as const } };
  propose(draft, { type: "update", table: "service", id, set });
}

/** Reports whether the plan spares the step, and then says so. */
export function spares({ deployment, warnings }: Draft, { Name }: ServiceSpec): boolean {
  const { text } = deployment.spared?.get(Name) ?? {};
  if (text !== undefined && !warnings.includes(text)) warnings.push(text);
  return text !== undefined;
}

/** Takes the new run out of the update of a step that is spared, and closes a run that is still waiting. */
export function spareRun(draft: Draft, job: Service, { set }: ServiceUpdate): boolean {
  if (!job.jobStatus || !spares(draft, job.spec)) return false;
  const isDone = hasSucceeded(job, draft.scratch.view);
  const hasFailed =
    !isDone && lastRun(job, draft.scratch.view.tasksByService(job.id)).some(hasStarted);
  const isOfOther = hasFailed || !draft.deployment.spared?.get(job.spec.Name)?.isLatest;
  const { isSpared: _, ...status } = job.jobStatus;
  set.jobStatus = {
    ...status,
    ...(!isOfOther && { isSpared: true }),
    ...(!isDone && { isRolledBack: true }),
  };
  delete set.earlierRuns;
  return true;
}

/** Keeps the jobs that a rollback recreates from running. A newer version may have run, even under another name. */
export function holdRecreatedJobs(draft: Draft): void {
  const isRollback = maySkip(draft, {});
  for (const action of draft.actions) {
    if (action.type !== "create" || action.table !== "service") continue;
    const { spec, jobStatus } = action.object;
    if (!jobStatus || !runsOnce(spec) || !(spares(draft, spec) || isRollback)) continue;
    const isSpared = draft.deployment.spared?.get(spec.Name)?.isLatest;
    action.object.jobStatus = { ...jobStatus, isRolledBack: true, ...(isSpared && { isSpared }) };
    const change = draft.changes.findLast((it) => it.kind === "service" && it.name === spec.Name);
    if (change) change.effect = "the job does not run again";
  }
}

/** @throws {ClusterError} if the plan would stop a run, or take away a service that it uses. Updates wait. */
export function refuseStoppingRuns({ actions, tools }: Draft, view: ClusterView): void {
  for (const action of actions) {
    if ((action.type !== "update" && action.type !== "remove") || action.table !== "service")
      continue;
    const service = view.service(action.id);
    if (!service) continue;
    const isGone =
      action.type === "remove" ||
      (replicasOf(action.set.spec ?? service.spec) === 0 && replicasOf(service.spec) !== 0);
    const job = isGone && !isJob(service.spec) && runThatNeeds(view, service, tools.nowMs);
    if (job)
      throw refusal(
        `service ${job.spec.Name} is still running, and uses ${service.spec.Name}, which this change would stop: ${stopHint(job)}. Then repeat the command`,
      );
    if (!isMidRun(view, service, tools.nowMs)) continue;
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
  if (repeats === undefined || !model || !jobStatus || jobStatus.isSpared) return [];
  const { isRolledBack } = jobStatus;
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
  const hasFailed = run.some(hasStarted) && !hasSucceeded(service, view);
  const facts = [
    ...(hasFailed ? ["its last run has not completed"] : []),
    ...(shared.length > 0
      ? [`its files in volume ${shared.join(", ")} may be those of the version that was left`]
      : []),
  ];
  if (facts.length === 0) return [];
  return [
    `was not run again by the rollback: ${facts.join(", and ")}. If its restored version is safe to repeat, run it: docker service update --force ${spec.Name}`,
  ];
}

/** Describes the runs, and the services that they use, that a rollback has neither restored nor removed. */
export function runsLeftAlone(view: ClusterView, stack: Stack): string[] {
  const { repeats, model, isAmended } = stack.revisions.at(-1) ?? {};
  const isRestored = (it: Service) =>
    (isJob(it.spec) || !isAmended || !isMidRun(view, it)) &&
    model?.services.some(({ Name }) => Name === it.spec.Name);
  const own = repeats === undefined ? [] : servicesOfStack(view, stack.spec.Name);
  // Clients poll this, and a view of the database parses every service each time that it lists them.
  const ownView = { ...view, services: () => own };
  return own.filter((it) => !isRestored(it)).flatMap((it) => whyLeft(ownView, it) ?? []);
}
