/**
 * Updates with order stop-first to another image: the old task goes on until its successor is prepared, so that a
 * service is away for as long as a container takes to start, not for as long as an image takes to come.
 *
 * The successor is held and names the old task (`replaces`). It is placed as if that one were told to stop already, and
 * the old one is told so
 *
 * - when the successor is prepared;
 * - when it has no place, or no address, beside the old one;
 *
 * and not at all while the successor fails before that: an image that cannot be had stops nothing.
 *
 * Stateful slots stop first in any case: their address is given on, and their volume.
 */
import { CLUSTER_KNOWS_HELD_LEVEL, clusterLevel } from "../store/levels.ts";
import { mayServe } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { type PlanDraft, updateTask } from "../placement/plan-draft.ts";
import { isInOwnWay } from "../scheduler/blocked-by-predecessor.ts";

/** Whether a task of the service may go on until its successor is prepared. */
export function canBeRelieved(draft: PlanDraft, service: Service): boolean {
  return !isStateful(service.spec) && clusterLevel(draft.view) >= CLUSTER_KNOWS_HELD_LEVEL;
}

/** The outdated task that is to go on while its successor is prepared; undefined where the slot stops first. */
export function servingUntilPrepared(
  draft: PlanDraft,
  service: Service,
  outdated: readonly Task[],
): Task | undefined {
  if (!canBeRelieved(draft, service)) return undefined;
  const { Image, EngineOptions } = service.spec.TaskTemplate.ContainerSpec;
  // What such a tag means is known only once it was pulled.
  const isPulledAnew = EngineOptions?.PullPolicy === "always" && !Image.includes("@");
  return outdated.find(
    ({ status, nodeId = "", spec }) =>
      status.state === "running" &&
      (isPulledAnew || spec.ContainerSpec.Image !== Image) &&
      mayServe(draft.view.node(nodeId)),
  );
}

/** True for a task that is being prepared while `old` goes on. */
export function isPreparedFor(newcomer: Task | undefined, old: Task | undefined): boolean {
  return (
    newcomer !== undefined && newcomer.desiredState === "ready" && newcomer.replaces === old?.id
  );
}

/** Whether it would start now if the one before it were gone. */
export function isReadyFor(draft: PlanDraft, { status, startAfterMs = 0 }: Task): boolean {
  const isPrepared = taskStateAtLeast(status.state, "ready") && !isTaskDead(status.state);
  // After a failure its time has not come yet; who lets it run then wakes us (releaseHeldTasks).
  return isPrepared && startAfterMs <= draft.nowMs;
}

/** Tells the old task to stop once nothing is gained by its going on. True when it did. */
export function relieve(draft: PlanDraft, newcomer: Task, old: Task): boolean {
  const { state, err } = newcomer.status;
  const hasNoAddress = state === "new" && err !== undefined;
  if (!isReadyFor(draft, newcomer) && !hasNoAddress && !isInOwnWay(draft, newcomer, old))
    return false;
  updateTask(draft, old, { desiredState: "shutdown" });
  return true;
}
