/** Plans what a rollback or a retry does differently from an ordinary deployment. */
import { isScheduled } from "../../core/objects/job-schedule.ts";
import { isJob, type Service, type ServiceSpec } from "../../core/objects/service.ts";
import { STACK_LABEL, type Stack, type StackRevision } from "../../core/objects/stack.ts";
import { isTaskAlive } from "../../core/objects/task.ts";
import { hasCompleted, lastRun } from "../../core/placement/service-status.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { updateAction } from "../specs/validate/service-change.ts";
import { addChange, type Draft, propose, type StackDeployment } from "./plan-draft.ts";
import { planService } from "./plan-services.ts";
import { statusOf } from "./status.ts";

/** Returns the part of a deployment that restores a stored revision. */
export function restoring({
  files,
  model,
  images,
  number,
}: StackRevision): Pick<StackDeployment, "files" | "model" | "repeats" | "data" | "images"> {
  const data = { secrets: new Map(), configs: new Map() };
  return { files, model, repeats: number, data, images: new Map(Object.entries(images)) };
}

/**
 * For an automatic rollback, removes the services that were added after the restored revision. Pruning would also
 * remove the services that a user has kept with `--no-prune`.
 */
export function planRollbackRemovals(draft: Draft, stack: Stack | undefined): void {
  const { rollbackOf, repeats = 0, model } = draft.deployment;
  if (!stack || rollbackOf === undefined) return;
  const later = stack.revisions.filter(({ number }) => number > repeats);
  const added = new Set(
    later.flatMap((revision) => revision.model.services.map(({ Name }) => Name)),
  );
  for (const { Name } of model.services) added.delete(Name);
  for (const name of added) {
    const service = draft.scratch.view.serviceByName(name);
    if (service?.spec.Labels?.[STACK_LABEL] !== draft.stack) continue;
    propose(draft, { type: "remove", table: "service", id: service.id });
    addChange(draft, { kind: "service", name, action: "remove" });
  }
}

/** Plans a service of a restored revision. It keeps the labels that users have added, and a job does not run again. */
export function planRestoredService(draft: Draft, stack: Stack, spec: ServiceSpec): void {
  const { view } = draft.scratch;
  const current = view.serviceByName(spec.Name);
  const keepsRun = current !== undefined && mayKeepRun(view, stack, current);
  planService(draft, { ...spec, Labels: { ...manualLabels(stack, current), ...spec.Labels } });
  const [action, change] = [draft.actions.at(-1), draft.changes.at(-1)];
  if (!keepsRun || action?.type !== "update" || action.table !== "service") return;
  if (action.id !== current.id || !action.set.jobStatus || !change) return;
  delete action.set.jobStatus;
  change.effect = "the job does not run again";
}

/** Returns the service's labels that no stored revision sets. */
function manualLabels(stack: Stack, service: Service | undefined): Record<string, string> {
  const labels = { ...service?.spec.Labels };
  for (const { model } of stack.revisions) {
    const spec = model.services.find(({ Name }) => Name === service?.spec.Name);
    for (const key of Object.keys(spec?.Labels ?? {})) delete labels[key];
  }
  return labels;
}

/**
 * Reports whether a job's latest run can stand in for the restored one. An old migration may not understand the newer
 * schema, and stopping a running migration is unsafe. Any other run is replaced, because services wait for it.
 */
function mayKeepRun(view: ClusterView, stack: Stack, job: Service): boolean {
  if (!isJob(job.spec) || isScheduled(job.spec)) return false;
  if (hasCompleted(job, view)) return true;
  const isCause = stack.revisions.at(-1)?.failure?.service === job.spec.Name;
  return !isCause && lastRun(job, view.tasksByService(job.id)).some(isTaskAlive);
}

/**
 * Restarts an unchanged service or job that has failed for good, as `docker service update --force` does. Otherwise no
 * later deployment of the stack could converge.
 */
export function planRetry(draft: Draft, name: string): void {
  const { view } = draft.scratch;
  const service = view.serviceByName(name);
  const change = draft.changes.at(-1);
  if (!service || !change || draft.portDonors.has(name)) return;
  const isFailed = () => statusOf(view, service).state === "failed";
  // The plan may have updated the service without replacing its tasks, or only cleared its update status.
  const planned = draft.actions.at(-1);
  const isPlanned =
    planned?.type === "update" && planned.table === "service" && planned.id === service.id;
  if (change.action === "create" || (isPlanned && isJob(service.spec)) || !isFailed()) return;
  const { spec } = service;
  const ForceUpdate = (spec.TaskTemplate.ForceUpdate ?? 0) + 1;
  const forced = { ...spec, TaskTemplate: { ...spec.TaskTemplate, ForceUpdate } };
  if (isPlanned) planned.set.spec = forced;
  else
    propose(
      draft,
      updateAction(view, service, forced, {
        version: service.specVersion,
        nowMs: draft.tools.nowMs,
      }),
    );
  change.action = "update";
  change.effect = "runs again, because it has failed";
}
