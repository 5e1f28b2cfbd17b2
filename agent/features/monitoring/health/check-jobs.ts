/** Checks the latest run of a job, and the schedule of a cron job. */
import { roughDuration } from "../../../../core/text.ts";
import { type CheckContext, MINUTE_MS, serviceAlertId, wasRoot } from "./check.ts";
import {
  failureFields,
  isOverdue,
  outageFields,
  type ServiceProblem,
  type ServiceTasks,
  waitReason,
  whyRemedy,
} from "./service-tasks.ts";

const MISSED_MS = 5 * MINUTE_MS;
/** A run that outlasts its interval makes the job skip runs, which is by design unless the run hangs. */
const OVERRUN_MS = 60 * MINUTE_MS;

export function checkJob(context: CheckContext, tasks: ServiceTasks): ServiceProblem | undefined {
  const { service, lost, starting, failedNode, repeatedExits } = tasks;
  const { name, job } = service;
  const { nowMs, observations } = context;
  if (observations.isRehearsal && job?.schedule !== undefined) return undefined;
  const base = { kind: "job-failed", severity: "warning", remedy: whyRemedy(service) } as const;
  const result = job ? job.lastRun?.result : legacyResult(tasks);
  // An interrupted task also fails a run that may not be retried.
  const failure = tasks.failures[0] ?? service.failures.find(({ isOutdated }) => !isOutdated);
  const cause = failure
    ? failureFields(failure)
    : { reason: "A task was stopped before it finished" };
  const outage = failedNode ? outageFields(tasks, failedNode) : undefined;

  if (result === "failed") {
    const sinceMs = failure?.atMs ?? job?.lastRun?.endedAtMs;
    // Forcing a run would start the old migration, which may not understand the new schema.
    const next = job?.isRolledBack
      ? `The rollback has not undone its changes to the data: check them, fix the job, and deploy again. To keep the restored version instead, remove the job (docker service rm ${name}), and deploy its file`
      : `To run it again: docker service update --force ${name}`;
    return {
      ...base,
      title: `Job ${name} failed${job?.isRolledBack ? ", and was rolled back" : ""}`,
      ...cause,
      remedy: `See "docker service logs ${name}". ${next}`,
      ...(sinceMs === undefined ? {} : { sinceMs }),
      ...(lost.length > 0 && !failure ? outage : {}),
    };
  }
  const isRunning = result === "running";
  if (isRunning && repeatedExits)
    return {
      ...base,
      title: `Job ${name} keeps failing`,
      ...cause,
      sinceMs: repeatedExits.firstAtMs,
    };
  const overdue = starting.find((task) => isOverdue(task, nowMs));
  if (isRunning && outage && (lost.length > 0 || overdue))
    return { ...base, title: `Job ${name} cannot finish`, ...outage };
  if (isRunning && overdue)
    return {
      ...base,
      title: `Job ${name} cannot start`,
      reason: waitReason(overdue),
      sinceMs: overdue.sinceMs,
    };

  const dueAtMs = job?.nextRunAtMs ?? Infinity;
  if (nowMs - dueAtMs >= (isRunning ? OVERRUN_MS : MISSED_MS)) {
    const why = isRunning ? "the previous run has not finished" : "it has not started";
    return {
      ...base,
      title: `Job ${name} missed its schedule`,
      reason: `A run was due ${roughDuration(nowMs - dueAtMs)} ago, but ${why}`,
      sinceMs: dueAtMs,
      ...outage,
    };
  }
  // A new run deletes the tasks of the failed run, but only its success ends the alert.
  if (!isRunning || !wasRoot(context, serviceAlertId(service.id))) return undefined;
  return {
    ...base,
    title: `Job ${name} has not succeeded yet`,
    reason: "Another attempt is in progress",
  };
}

/** Infers the result from the overview of version 0.2.0, which lists completed tasks and failures. */
function legacyResult({ all, failures }: ServiceTasks): "running" | "succeeded" | "failed" {
  const wanted = all.filter(({ desired }) => desired !== "shutdown" && desired !== "remove");
  if (wanted.some(({ state }) => state !== "complete")) return "running";
  const completed = new Set(wanted.map(({ name }) => name));
  return failures.some(({ name }) => !completed.has(name)) ? "failed" : "succeeded";
}
