/** Plans what a rollback or a retry does differently from an ordinary deployment. */
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack, type StackRevision } from "../../../core/objects/stack.ts";
import { isTaskAlive } from "../../../core/objects/task.ts";
import { hasCompleted, lastRun } from "../../../core/placement/service-status.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { updateAction } from "../validate/service-change.ts";
import { addChange, type Draft, propose, type StackDeployment } from "./plan-draft.ts";
import { planService } from "./plan-services.ts";
import { statusOf } from "./status.ts";

/** Returns the part of a deployment that restores a stored revision. */
export function restoring({
  files,
  model,
  images,
  number,
  sealedInputs: inputs,
}: StackRevision): Pick<
  StackDeployment,
  "files" | "model" | "inputs" | "repeats" | "data" | "images"
> {
  const data = { secrets: new Map(), configs: new Map() };
  return { files, model, inputs, repeats: number, data, images: new Map(Object.entries(images)) };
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

/** Plans a service, so that it recovers from an earlier failure. A rollback keeps manual changes. */
export function planServiceWithRecovery(
  draft: Draft,
  stack: Stack | undefined,
  spec: ServiceSpec,
): void {
  const { view } = draft.scratch;
  const before = view.serviceByName(spec.Name);
  const isRollback = stack !== undefined && draft.deployment.repeats !== undefined;
  const actionCount = draft.actions.length;
  planService(draft, isRollback && before ? withManualChanges(stack, before, spec) : spec);
  const after = view.serviceByName(spec.Name);
  const change = draft.changes.at(-1);
  if (!before || !after || !change) return;
  const planned = draft.actions[actionCount];
  const update = planned?.type === "update" && planned.table === "service" ? planned : undefined;
  if (update?.set.jobStatus && isRollback && mayKeepRun(view, stack, before)) {
    delete update.set.jobStatus;
    change.effect = "the job does not run again";
  } else if (statusOf(view, after).state === "failed" && !draft.portDonors.has(spec.Name)) {
    // As `docker service update --force` does. Otherwise no later deployment of the stack could converge.
    const { TaskTemplate } = after.spec;
    const ForceUpdate = (TaskTemplate.ForceUpdate ?? 0) + 1;
    const forced = { ...after.spec, TaskTemplate: { ...TaskTemplate, ForceUpdate } };
    draft.actions[actionCount] = updateAction(view, before, forced, {
      version: before.specVersion,
      nowMs: draft.tools.nowMs,
      canaryTasks: after.canary?.tasks ?? "all",
    });
    change.action = "update";
    change.effect = "runs again, because it has failed";
  } else if (update?.set.updateStatus?.state === "rollback_started") {
    // The service is rolling back to the tasks that this deployment wants, which must not count as its failure.
    delete update.set.updateStatus;
    update.unset = [...(update.unset ?? []), "updateStatus"];
  }
}

/** Adds the scale and labels that users have given a service to a restored spec that does not set them. */
function withManualChanges(stack: Stack, service: Service, restored: ServiceSpec): ServiceSpec {
  const spec = { ...restored, Labels: { ...manualLabels(stack, service), ...restored.Labels } };
  if (!spec.Mode.Replicated || spec.Mode.Replicated.Replicas !== undefined) return spec;
  const declared = stack.revisions.at(-1)?.model.services.find(({ Name }) => Name === spec.Name);
  // A count that the undone revision has set is not manual, and may be the cause of its failure.
  const isDeclared = declared?.Mode.Replicated?.Replicas === replicasOf(service.spec);
  const Replicas = replicasOf(isDeclared ? (service.previousSpec ?? spec) : service.spec) ?? 1;
  return { ...spec, Mode: { Replicated: { Replicas } } };
}

/** Returns the service's labels that no stored revision sets. */
function manualLabels(stack: Stack, service: Service): Record<string, string> {
  const labels = { ...service.spec.Labels };
  for (const { model } of stack.revisions) {
    const spec = model.services.find(({ Name }) => Name === service.spec.Name);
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
