/**
 * Shortens the downtime of a stop-first update to another image. The old task keeps running until its successor has
 * pulled the image and is prepared, so the slot is down only while the new container starts.
 *
 * The successor is created with the desired state `ready` and refers to the old task (`replaces`). It is scheduled as
 * if the old task were already stopping. The old task is stopped when:
 *
 * - the successor is prepared, or
 * - the successor cannot get a node or an address while the old task exists.
 *
 * If the successor fails earlier, for example because its image cannot be pulled, the old task keeps running. Stateful
 * slots always stop first, because the successor inherits their address and volume.
 *
 * A container's address is fixed when it is prepared. In a service whose tasks inherit addresses, the prepared task
 * therefore only pulls the image, and another takes its place on that node.
 */
import { PREPARED_UPDATES_LEVEL, clusterLevel } from "../store/levels.ts";
import { dataBindPaths, localVolumeMounts, writtenDataOf } from "../objects/local-data.ts";
import { mayServe } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { type Availability, takeSlot } from "../placement/availability.ts";
import { type PlanDraft, updateTask } from "../placement/plan-draft.ts";
import { ranImageFor } from "../placement/ran-images.ts";
import { createTask, type Slot } from "../placement/slot.ts";
import { inheritsAddresses } from "../allocator/slot-addresses.ts";
import { isBlockedByPredecessor } from "../scheduler/blocked-by-predecessor.ts";

/**
 * Reports whether a stop-first update may keep the service's old tasks running until their replacements have pulled the
 * image and are ready to start.
 */
export function canPrepareSuccessor(draft: PlanDraft, service: Service): boolean {
  return !isStateful(service.spec) && clusterLevel(draft.view) >= PREPARED_UPDATES_LEVEL;
}

/**
 * Returns the outdated task that keeps running while its replacement pulls the new image, or undefined if all outdated
 * tasks must stop first.
 */
export function servingUntilPrepared(
  draft: PlanDraft,
  service: Service,
  outdated: readonly Task[],
): Task | undefined {
  if (!canPrepareSuccessor(draft, service)) return undefined;
  const { Image, EngineOptions } = service.spec.TaskTemplate.ContainerSpec;
  // With this pull policy, the same tag may resolve to a new image.
  const isAlwaysPulled = EngineOptions?.PullPolicy === "always" && !Image.includes("@");
  // A rollback's image may have been pruned.
  const { ids } = ranImageFor(draft.view, service, undefined) ?? {};
  const isOtherBuild = ({ imageId }: Task["status"]) => ids?.includes(imageId ?? "") === false;
  const names = localVolumeMounts(service.spec.TaskTemplate).map(({ name }) => name);
  const paths = dataBindPaths(service.spec.TaskTemplate);
  const gainsData = (spec: Task["spec"]) =>
    writtenDataOf(service.spec).some((it) => !writtenDataOf({ TaskTemplate: spec }).includes(it));
  return outdated.find(
    ({ status, nodeId = "", spec }) =>
      status.state === "running" &&
      // Another service may be waiting for a volume that this one gives up, and this one for a volume of the other.
      localVolumeMounts(spec).every(({ name }) => names.includes(name)) &&
      dataBindPaths(spec).every((path) => paths.includes(path) || !gainsData(spec)) &&
      (isAlwaysPulled || spec.ContainerSpec.Image !== Image || isOtherBuild(status)) &&
      mayServe(draft.view.node(nodeId)),
  );
}

/**
 * Reports whether `newcomer` was created to replace `old`, and is only being prepared (image pull) while `old` keeps
 * running.
 */
export function isPreparedFor(newcomer: Task | undefined, old: Task | undefined): boolean {
  return (
    newcomer !== undefined && newcomer.desiredState === "ready" && newcomer.replaces === old?.id
  );
}

/** Reports whether the task could start as soon as its predecessor has stopped. */
export function isReadyFor(draft: PlanDraft, { status, startAfterMs = 0 }: Task): boolean {
  const isPrepared = taskStateAtLeast(status.state, "ready") && !isTaskDead(status.state);
  // A task that replaces a failed one must also wait for its restart delay. releaseHeldTasks schedules the wake-up for
  // the end of that delay.
  return isPrepared && startAfterMs <= draft.nowMs;
}

/**
 * Stops the task `old` in two cases: its replacement (`newcomer`) is ready to start, or the replacement cannot get a
 * node, an address or a job's copy of the data while `old` exists. The availability limit can delay this.
 * Returns true if it stopped `old`.
 */
export function stopIfSuperseded(
  draft: PlanDraft,
  newcomer: Task,
  old: Task,
  availability: Availability | undefined,
): boolean {
  const { state, err } = newcomer.status;
  const hasNoAddress = state === "new" && err !== undefined;
  const awaitsCopy = draft.view.service(old.serviceId)?.awaitedCopy !== undefined;
  if (
    !isReadyFor(draft, newcomer) &&
    !awaitsCopy &&
    !hasNoAddress &&
    !isBlockedByPredecessor(draft, newcomer, old)
  )
    return false;
  if (!takeSlot(availability, old.slot)) return false;
  updateTask(draft, old, { desiredState: "shutdown" });
  return true;
}

/** Replaces a prepared task whose predecessor has been told to stop, if it should have that one's addresses. */
export function passAddressesOn(draft: PlanDraft, service: Service, slot: Slot, prepared: Task) {
  const { networks, nodeId, keepsVolumes, runsAs } = prepared;
  if (!networks?.some(({ address }) => address) || !inheritsAddresses(draft.view, service)) return;
  updateTask(draft, prepared, { desiredState: "shutdown" });
  // `pinnedTo` would also keep the task on that node when its engine fails.
  createTask(draft, {
    service,
    slot: { ...slot, ...(nodeId && { nodeId }) },
    keepsVolumes,
    runsAs,
  });
}
