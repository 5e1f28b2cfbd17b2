/**
 * Decides when a service's spec has converged, which makes it the target of later automatic rollbacks.
 *
 * A spec has converged when its update is over and its tasks have kept running for the update's monitor period. The
 * orchestrator then removes `Service.lastConverged`, so a converged service stores no extra spec.
 */
import type { TaskId, UnixMs } from "../ids.ts";
import { msOf } from "../objects/object-meta.ts";
import { isUpdateUnfinished, type Service } from "../objects/service.ts";
import { isTaskAlive, isTaskDead, type Task } from "../objects/task.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import { countsAsAttempt, mayRestart } from "../placement/may-restart.ts";
import { nodeFit } from "../placement/node-fit.ts";
import {
  type PlanDraft,
  plannedService,
  updateService,
  isWithin,
} from "../placement/plan-draft.ts";
import { shouldRun, type Slot, slotsOf } from "../placement/slot.ts";
import { isPlaced } from "../placement/start-order.ts";
import { isSameTemplate, isTaskDirty } from "../placement/task-dirty.ts";
import type { ClusterView } from "../store/view.ts";

/** The minimum time for which tasks must run. The default monitor period misses a crash during a slow startup. */
export const STABLE_MIN_MS = 10_000;

/** Removes `lastConverged` once the current spec has converged. `slots` are the slots that an update would cover. */
export function planConvergence(draft: PlanDraft, service: Service, slots: readonly Slot[]): void {
  if (service.lastConverged === undefined || service.canary) return;
  if (isUpdateUnfinished(plannedService(draft, service))) return;
  const sinceMs = runningSinceMs(draft.view, service, slots, draft.stoppedIds);
  if (sinceMs === undefined) return;
  const monitorMs = msOf(service.spec.UpdateConfig?.Monitor);
  if (!isWithin(draft, sinceMs, Math.max(monitorMs, STABLE_MIN_MS)))
    updateService(draft, service, {}, ["lastConverged"]);
}

/**
 * Reports whether a spec that is being replaced before it could converge is still a good rollback target. Scripts often
 * update a service as soon as the previous command has returned.
 */
export function isAboutToConverge(view: ClusterView, service: Service): boolean {
  if (service.canary || isUpdateUnfinished(service)) return false;
  const tasks = view.tasksByService(service.id);
  const failed = tasks.filter(countsAsAttempt);
  // A first version without failures is the only candidate, even if it is still starting or has no replicas.
  if (service.lastConverged === "none" && failed.length === 0) return true;
  if (failed.some((task) => isSameTemplate(task.spec, service.spec.TaskTemplate))) return false;
  const isCovered = ({ nodeId }: Slot) => {
    const node = view.node(nodeId ?? "");
    return nodeId === undefined || (node !== undefined && nodeFit(service, node) === "open");
  };
  return runningSinceMs(view, service, slotsOf(tasks).filter(isCovered)) !== undefined;
}

/**
 * Returns the time since which the service's tasks have been running, or undefined if a task is outdated or too many
 * are starting or failing. A slot that only lacks a node does not count, because it says nothing about the spec.
 */
function runningSinceMs(
  view: ClusterView,
  service: Service,
  slots: readonly Slot[],
  stoppedIds?: ReadonlySet<TaskId>,
): UnixMs | undefined {
  const times: UnixMs[] = [];
  const failureRatio = service.spec.UpdateConfig?.MaxFailureRatio ?? 0;
  let count = 0;
  // The highest slots were filled last, so they are the most likely to end the loop early.
  for (const slot of slots.toReversed()) {
    const active = slot.tasks.filter(
      (task) =>
        shouldRun(task) &&
        !stoppedIds?.has(task.id) &&
        !isDisconnected(view, task) &&
        !isTaskDead(task.status.state),
    );
    if (active.some((task) => isTaskDirty(view, service, task))) return undefined;
    const proof = active.find(isTaskAlive) ?? finishedTask(view, service, slot);
    if (proof) times.push(proof.updatedAtMs);
    if (proof || active.some(isPlaced) || slot.tasks.some(countsAsAttempt)) count += 1;
    // The remaining slots cannot make up for these, so a rollout need not read them in every round.
    if (count - times.length > slots.length * failureRatio) return undefined;
  }
  const tolerated = Math.floor(count * failureRatio);
  return Float64Array.from(times).sort()[Math.max(1, count - tolerated) - 1];
}

/** Returns the slot's last task if it exited successfully and is not meant to be restarted. */
function finishedTask(view: ClusterView, service: Service, { tasks }: Slot): Task | undefined {
  const last = tasks.at(-1);
  if (last?.status.state !== "complete" || isTaskDirty(view, service, last)) return undefined;
  return mayRestart(service.spec.TaskTemplate.RestartPolicy, last, []) ? undefined : last;
}
