/** Plans what a rollback or a retry does differently from an ordinary deployment. */
import { isOutdated, isSameSpec } from "../../../core/placement/task-dirty.ts";
import { hadAnonymousVolumes } from "./left-data.ts";
import { referencesOf } from "../../../core/objects/project-files.ts";
import { refusal } from "../../../core/errors.ts";
import { parseClusterReference } from "../../../core/objects/image.ts";
import { addedDataMounts } from "../../../core/volumes/unmounted.ts";
import { imageVolumePaths, writtenDataOf } from "../../../core/objects/local-data.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import { isStateful, STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import {
  isJob,
  modeOf,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack, type StackRevision } from "../../../core/objects/stack.ts";
import { readersWithoutOutput } from "../../../core/orchestrator/job-output.ts";
import { hasStarted, isTaskAlive, type Task } from "../../../core/objects/task.ts";
import { writtenBy } from "../../../core/placement/copy-jobs.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import { ranImageIn } from "../../../core/placement/ran-images.ts";
import { isMidRun } from "../../../core/placement/running-jobs.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { lastRun } from "../../../core/placement/service-status.ts";
import { keepingWaits } from "../../../core/scheduler/takeover.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { updateAction } from "../validate/service-change.ts";
import { keepingTakeovers } from "./anonymous-volumes.ts";
import { withOwnData } from "./compose/project-defaults.ts";
import { mountingPaths, reportedPaths } from "./image-volumes.ts";
import { refuseDeletingData } from "../../../core/orchestrator/project-data.ts";
import { lastServed } from "./copied-data.ts";
import { outlastsWithData } from "./successors.ts";
import { closeRun, keepRun, outlastsRollback, reopenRun, spares } from "./job-runs.ts";
import { addChange, type Draft, propose, type StackDeployment } from "./plan-draft.ts";
import { planService } from "./plan-services.ts";
import { keepsNewerFiles } from "./shared-files.ts";
import { judgeService } from "../service-verdict.ts";
import { mountsOf, withMounts } from "./mounts.ts";
import { forced, type Reruns } from "./reruns.ts";
import { mayFinish } from "../../../core/placement/may-restart.ts";

/** Returns the part of a deployment that restores a stored revision. */
export function restoring({
  files,
  model,
  images,
  number,
  sealedInputs: inputs,
  hasImageVolumes,
}: StackRevision): Pick<
  StackDeployment,
  "files" | "model" | "inputs" | "repeats" | "data" | "images" | "imageVolumes"
> {
  const data = { secrets: new Map(), configs: new Map() };
  const imageVolumes = hasImageVolumes ? undefined : new Map();
  return {
    files,
    model,
    inputs,
    repeats: number,
    data,
    images: new Map(Object.entries(images)),
    imageVolumes,
  };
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
  const { ran } = stack.revisions.at(-1)?.supervision ?? {};
  if (ran?.revision === repeats) for (const name of Object.keys(ran.services)) added.delete(name);
  // A database is judged by its clients, so all are judged before any is removed.
  const removed = [...added]
    .flatMap((name) => draft.scratch.view.serviceByName(name) ?? [])
    .filter(({ spec }) => spec.Labels?.[STACK_LABEL] === draft.stack)
    .filter((it) => !outlastsRollback(draft, it) && !outlastsWithData(draft, it));
  for (const { id, spec } of removed) {
    propose(draft, { type: "remove", table: "service", id });
    addChange(draft, { kind: "service", name: spec.Name, action: "remove" });
  }
}

/** Plans a service, so that it recovers from an earlier failure. A rollback keeps manual changes. */
export function planServiceWithRecovery(
  draft: Draft,
  stack: Stack | undefined,
  spec: ServiceSpec,
  reruns: Reruns,
  restoredLabels: Labels = {},
): void {
  const { view } = draft.scratch;
  const isRollback = stack !== undefined && draft.deployment.repeats !== undefined;
  const current = view.serviceByName(spec.Name);
  if (current?.spec.Labels?.[STACK_LABEL] === draft.stack) {
    if (isRollback && keepsNewerVersion(draft, current, spec)) return;
    planModeChange(draft, current, spec);
  }
  const before = view.serviceByName(spec.Name);
  const actionCount = draft.actions.length;
  if (isRollback) planRestoredService(draft, stack, before, spec, restoredLabels);
  else planService(draft, spec);
  const after = view.serviceByName(spec.Name);
  const change = draft.changes.at(-1);
  if (!before || !after || !change) return;
  const planned = draft.actions[actionCount];
  const update = planned?.type === "update" && planned.table === "service" ? planned : undefined;
  const imageChange = isRollback ? planRanImage(draft, stack, before, after) : undefined;
  const reason = reopenRun(draft, after)
    ? "not completed"
    : (rerunReason(draft, stack, after) ?? imageChange);
  const isSame = isSameSpec(before.spec.TaskTemplate, after.spec.TaskTemplate);
  const isSpared =
    reason === "exited"
      ? isSame && reruns.keepsExited(spec)
      : (reason === "not completed" || reason === "last run as another version") &&
        spares(draft, spec);
  const rerun = isSpared ? undefined : reason;
  const keptRun = keepRun(draft, before, after, update);
  if (keptRun !== undefined) {
    change.action = "update";
    change.effect = keptRun;
  } else if (rerun !== undefined && !draft.portDonors.has(spec.Name)) {
    draft.actions[actionCount] = updateAction(view, before, forced(after.spec), {
      version: before.specVersion,
      nowMs: draft.tools.nowMs,
      canaryTasks: after.canary?.tasks ?? "all",
      isAutomatic: draft.deployment.rollbackOf !== undefined,
      waits: keepingWaits(view, before, draft.deployment.model.services),
    });
    change.action = "update";
    change.effect = `runs again, because it has ${rerun}`;
  } else if (update?.set.updateStatus?.state === "rollback_started") {
    // The service is rolling back to the tasks that this deployment wants, which must not count as its failure.
    delete update.set.updateStatus;
    update.unset = [...(update.unset ?? []), "updateStatus"];
  }
}

/** Leaves a service out of a rollback if it would come back as a one-off service, which cannot be kept from running. */
function keepsNewerVersion(draft: Draft, service: Service, restored: ServiceSpec): boolean {
  if (isJob(restored) || !mayFinish(restored.TaskTemplate) || isScheduled(service.spec))
    return false;
  if (isJob(service.spec)) closeRun(draft, service);
  else if (!isMidRun(draft.scratch.view, service) || !outlastsRollback(draft, service))
    return false;
  draft.isAmended = true;
  addChange(draft, { kind: "service", name: restored.Name, action: "keep" });
  return true;
}

/**
 * A service's mode cannot change, so it is removed and then created again. A deployment does so only for a project's
 * service that has ended, and becomes or ceases to be a job. That takes no more than an edit of `depends_on`. A step
 * that has been spared is a job in any stack, until it changes.
 */
function planModeChange(draft: Draft, service: Service, spec: ServiceSpec): void {
  const { scratch, deployment } = draft;
  if (modeOf(service.spec) === modeOf(spec)) return;
  const hasEnded = ["completed", "failed"].includes(judgeService(scratch.view, service).state);
  const { completedSteps = [] } = scratch.view.stackByName(draft.stack)?.revisions.at(-1) ?? {};
  const mayChange =
    deployment.model.keepsReplicas ?? completedSteps.some((it) => it.startsWith(`${spec.Name}:`));
  const isEdit = mayChange && hasEnded && isJob(service.spec) !== isJob(spec);
  const isBarred =
    (deployment.repeats === undefined && !isEdit) ||
    imageVolumePaths(service.spec.TaskTemplate).length > 0;
  if (isBarred && !deployment.spared?.has(spec.Name)) return;
  refuseDeletingData(scratch.view, service);
  propose(draft, { type: "remove", table: "service", id: service.id });
  addChange(draft, {
    kind: "service",
    name: spec.Name,
    action: "remove",
    effect: "is created again with another mode",
  });
}

/**
 * Decides whether a rollback returns to the image that ran under the service's tag. A user may have replaced that
 * image outside of any deployment, and a database then has migrated its files. Says why tasks must be replaced.
 */
function planRanImage(draft: Draft, stack: Stack, before: Service, after: Service) {
  const { repeats, rollbackOf } = draft.deployment;
  const restored = stack.revisions.find(({ number }) => number === repeats);
  const { ids } = ranImageIn(restored, after) ?? {};
  if (!ids || isJob(after.spec)) return undefined;
  const tasks = draft.scratch.view.tasksByService(after.id).filter(shouldRun);
  const others = tasks.filter(({ status: { imageId } }) => imageId && !ids.includes(imageId));
  if (others.length === 0 && tasks.some(isTaskAlive)) return undefined;
  const { outcome, atMs = 0 } = stack.revisions.at(-1) ?? {};
  const isChanged = !isSameSpec(before.spec.TaskTemplate, after.spec.TaskTemplate);
  const isUndone =
    isStateful(after.spec) || writtenDataOf(after.spec).length > 0
      ? isChanged && rollbackOf !== undefined && restored === stack.revisions.at(-2)
      : isChanged || (outcome !== "converged" && others.every((it) => it.createdAtMs >= atMs));
  if (isUndone)
    return others.some((it) => !isOutdated(after, it))
      ? "another image under the same tag"
      : undefined;
  draft.keptImages.add(after.spec.Name);
  if (others.length > 0)
    draft.warnings.push(
      `service ${after.spec.Name} keeps the image that its tag names now, and revision ${repeats} ran ${ids[0]}: if the tag has moved since, tag that image again, and update the service with --force`,
    );
  return undefined;
}

/** Says why a deployment starts the service's stopped tasks again, if it does. */
function rerunReason({ scratch, deployment }: Draft, stack: Stack | undefined, service: Service) {
  const { state } = judgeService(scratch.view, service);
  // Otherwise no later deployment of the stack could converge.
  if (state === "failed") return "failed";
  const isRollback = stack !== undefined && deployment.repeats !== undefined;
  if (isRollback && keepsNewerFiles(scratch.view, stack, service, deployment.model.services))
    return "newer project files";
  // As with `docker compose up`, because a worker that was stopped by hand exits with 0 too.
  const isProject =
    deployment.model.keepsReplicas && deployment.repeats === undefined && !deployment.base;
  const isWatched = stack?.revisions.at(-1)?.outcome === "deploying";
  if (!isProject || isWatched || state !== "completed") return undefined;
  if (!isJob(service.spec)) return "exited";
  // A rollback restores a job's definition without running it.
  const run = lastRun(service, scratch.view.tasksByService(service.id));
  const { isRolledBack, isSpared } = service.jobStatus ?? {};
  if (isRolledBack ?? (!isSpared && run.some((task) => isOutdated(service, task))))
    return "last run as another version";
  return readersWithoutOutput(scratch.view, service).length > 0
    ? "left its files on another node"
    : undefined;
}

/** Restores a service as it ran before the unfinished deployment if that is known, or else as in its revision. */
function planRestoredService(
  draft: Draft,
  stack: Stack,
  before: Service | undefined,
  restored: ServiceSpec,
  labels: Labels,
): void {
  const { model, supervision } = stack.revisions.at(-1) ?? {};
  const { repeats, restoresChanges } = draft.deployment;
  const ran =
    supervision?.ran?.revision === repeats ? supervision?.ran?.services[restored.Name] : undefined;
  const { lastRan } = stack.revisions.find(({ number }) => number === repeats) ?? {};
  const deployed = model?.services.find(({ Name }) => Name === restored.Name);
  // A service that was removed has no count of its own to keep.
  const lacksCount = !before && restored.Mode.Replicated?.Replicas === undefined;
  const { replicas } = ran ?? (lacksCount ? lastRan?.[restored.Name] : undefined) ?? {};
  const changes = restoresChanges ? ran?.changes : undefined;
  // A changed template may have had an anonymous volume where the revision has a named one.
  const anonymous =
    changes && before
      ? (supervision?.ran?.imageVolumes?.[restored.Name] ??
        reportedPaths(draft.scratch.view, before))
      : [];
  const kept = [
    ...imageVolumePaths(restored.TaskTemplate),
    ...(before
      ? imageVolumePaths(before.spec.TaskTemplate).filter((it) => anonymous.includes(it))
      : []),
  ];
  const base = { ...restored, ...changes };
  let spec = mountingPaths(base, kept, draft.deployment.model.services);
  // The changes replace the whole template, and with it the mounts that the model has kept.
  if (changes) spec = keepingTakeovers(draft.scratch.view, spec, draft.deployment.model.services);
  // The kept mounts can make the service stateful.
  const derived = Object.entries(spec.Labels ?? {}).filter(
    ([key, it]) => base.Labels?.[key] !== it,
  );
  spec = { ...spec, Labels: { ...labels, ...Object.fromEntries(derived) } };
  if (before) spec = withManualScale(deployed, before, spec);
  const mayHaveMoved = ({ Target }: Record<string, unknown>) =>
    hadAnonymousVolumes(stack, repeats) || anonymous.includes(String(Target));
  const isAutomatic = draft.deployment.rollbackOf !== undefined;
  const added =
    before && isAutomatic ? addedDataMounts(before.spec, spec).filter(mayHaveMoved) : [];
  if (added.length > 0) {
    spec = withMounts(spec, [...mountsOf(spec), ...added]);
    // Only a stateful task takes over the files that are still to move.
    if (before && isStateful(before.spec) && reportedPaths(draft.scratch.view, before).length > 0) {
      const Labels = { ...spec.Labels, [STATEFUL_LABEL]: "true" };
      spec = withOwnData({ ...spec, Labels }, draft.deployment.model.services);
    }
    draft.isAmended = true;
    draft.warnings.push(
      `service ${spec.Name} keeps its new volume, into which its data may have moved`,
    );
  }
  // A project's deployment keeps a count that its file does not set, but starts a service that was scaled to 0.
  const count =
    deployed?.Mode.Replicated?.Replicas ?? (model?.keepsReplicas ? Math.max(replicas ?? 1, 1) : 1);
  // A user who has scaled the service since has the last word.
  const isUntouched = !before || replicasOf(before.spec) === count;
  if (replicas !== undefined && spec.Mode.Replicated && isUntouched)
    spec = { ...spec, Mode: { Replicated: { Replicas: replicas } } };
  if (before && isAutomatic) spec = keepingSlots(draft, before, spec);
  planService(draft, spec, changes?.TaskTemplate.ContainerSpec.Image);
  if (changes) draft.isAmended = true;
}

/** An automatic rollback does not scale away a stateful slot that has been ready on a volume of its own. */
function keepingSlots(draft: Draft, before: Service, spec: ServiceSpec): ServiceSpec {
  const { view } = draft.scratch;
  if (!isStateful(before.spec) || !isStateful(spec) || !hasDataIdentity(view)) return spec;
  const served = lastServed(view, before.id);
  const slots = served.map(({ slot }) => slot);
  const Replicas = Math.min(replicasOf(before.spec) ?? 0, Math.max(0, ...slots));
  const kept = { ...spec, Mode: { Replicated: { Replicas } } };
  // One name is another volume on each node.
  const countOf = (it: ServiceSpec) =>
    writtenBy(it).length *
    new Set(served.flatMap((task) => (task.slot <= (replicasOf(it) ?? 0) ? [task.nodeId] : [])))
      .size;
  if (Replicas <= (replicasOf(spec) || 1) || countOf(kept) <= countOf(spec)) return spec;
  draft.isAmended = true;
  draft.warnings.push(
    `service ${spec.Name} keeps ${Replicas} replicas, because the new ones have data of their own`,
  );
  return kept;
}

/** @throws {ClusterError} if the actions would replace a service's tasks with ones whose stored image no node has. */
export function refuseLostImages(view: ClusterView, actions: readonly StoreAction[]): void {
  const isPresent = (nodeId = "") => (view.node(nodeId)?.status.state ?? "down") !== "down";
  for (const action of actions) {
    if (action.type !== "update" || action.table !== "service" || !action.set.spec) continue;
    const { Name, TaskTemplate } = action.set.spec;
    const current = view.service(action.id)?.spec.TaskTemplate.ContainerSpec;
    for (const reference of referencesOf(TaskTemplate.ContainerSpec)) {
      const { id } = parseClusterReference(reference) ?? {};
      if (id === undefined || (current && referencesOf(current).includes(reference))) continue;
      if (view.image(id)?.copies.some(isPresent)) continue;
      const hasRun = (task: Task) =>
        referencesOf(task.spec.ContainerSpec).includes(reference) &&
        hasStarted(task) &&
        isPresent(task.nodeId);
      if (view.tasksByService(action.id).some(hasRun)) continue;
      throw refusal(`no node that is up has the image ${reference} of service ${Name}`);
    }
  }
}

/** Adds the scale that users have given a service to a restored spec that does not set it. */
function withManualScale(
  declared: ServiceSpec | undefined,
  service: Service,
  spec: ServiceSpec,
): ServiceSpec {
  if (!spec.Mode.Replicated || spec.Mode.Replicated.Replicas !== undefined) return spec;
  // A count that the undone revision has set is not manual, and may be the cause of its failure.
  const isDeclared = declared?.Mode.Replicated?.Replicas === replicasOf(service.spec);
  const Replicas = replicasOf(isDeclared ? (service.previousSpec ?? spec) : service.spec) ?? 1;
  return { ...spec, Mode: { Replicated: { Replicas } } };
}
