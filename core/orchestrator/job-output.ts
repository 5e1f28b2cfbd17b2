/** Runs a job again if a service that awaits it has failed over without the files that the job writes. */
import { isScheduled } from "../objects/job-schedule.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import { mayServe } from "../objects/node.ts";
import { formerNodeOf } from "../objects/recovery.ts";
import type { Service } from "../objects/service.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { archiveLatestRun } from "../placement/job-runs.ts";
import { nodeFit } from "../placement/node-fit.ts";
import { type PlanDraft, updateService } from "../placement/plan-draft.ts";
import { hasCompleted, lastRun } from "../placement/service-status.ts";
import { shouldRun } from "../placement/slot.ts";
import { isOutdated } from "../placement/task-dirty.ts";
import type { ClusterView } from "../store/view.ts";

const outputOf = ({ spec }: Service) =>
  localVolumeMounts(spec.TaskTemplate).flatMap((it) => (it.isWritable ? it.name : []));

/** Returns the services that await the completed job, and use a copy of a volume that it has not filled. */
export function readersWithoutOutput(view: ClusterView, job: Service): Service[] {
  const written = outputOf(job);
  const isUsable = ({ nodeId = "" }: Task) =>
    mayServe(view.node(nodeId)) && view.node(nodeId)?.spec.Availability !== "drain";
  if (written.length === 0 || lastRun(job, view.tasksByService(job.id)).some(isUsable)) return [];
  const lacksFiles = (task: Task) =>
    shouldRun(task) &&
    isUsable(task) &&
    localVolumeMounts(task.spec).some(({ name }) => written.includes(name));
  return (hasCompleted(job, view) ? view.services() : [])
    .filter((it) => dependenciesOf(it.spec.Labels).some((on) => on.serviceName === job.spec.Name))
    .filter(({ id }) => view.tasksByService(id).some(lacksFiles));
}

/** Returns true if it has started a run. Only a user runs a job again on data that is stateful, moved or restored. */
export function planRefill(draft: PlanDraft, job: Service): boolean {
  const { view, nowMs } = draft;
  if (!job.jobStatus || job.isHeld || isScheduled(job.spec)) return false;
  const readers = readersWithoutOutput(view, job);
  if (readers.length === 0 || [job, ...readers].some(({ spec }) => isStateful(spec))) return false;
  const fits = (task: Task) => {
    const node = view.node(task.nodeId ?? "");
    return shouldRun(task) && node && nodeFit(job, node) === "open";
  };
  if (!readers.some(({ id }) => view.tasksByService(id).some(fits))) return false;
  const copies = outputOf(job).flatMap((name) => view.volumesByName(name));
  const hasBeenHandedOver = ({ nodeId }: Task) =>
    formerNodeOf(view.cluster(), nodeId) ?? copies.some((it) => it.nodeId === nodeId && it.stale);
  // A rollback restores a job's definition, but an old migration may not understand the new schema.
  if (job.jobStatus.isRolledBack) return false;
  const run = lastRun(job, view.tasksByService(job.id));
  const isOther = (task: Task) => !job.jobStatus?.isSpared && isOutdated(job, task);
  if (run.some((task) => hasBeenHandedOver(task) || isOther(task))) return false;
  const jobStatus = { iteration: job.jobStatus.iteration + 1, lastExecutionAtMs: nowMs };
  updateService(draft, job, { jobStatus, ...archiveLatestRun(view, job, nowMs) });
  return true;
}
