/**
 * Counts the unavailable slots of a replicated service, and decides whether another slot may be stopped on purpose. See
 * "Availability limits" in ../orchestrator/DESIGN.md.
 */
import { STATUS_TEXTS } from "../frozen.ts";
import type { TaskId } from "../ids.ts";
import { shutdownPhaseOf } from "../objects/host-shutdown.ts";
import { MAX_UNAVAILABLE_LABEL, maxUnavailableOf } from "../objects/max-unavailable.ts";
import { mayServe } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isSlotStopped } from "../objects/stateful.ts";
import { isTaskAlive, type Task } from "../objects/task.ts";
import { volumeId } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { plural } from "../text.ts";
import { volumesOf } from "../volumes/task-volumes.ts";
import { movesBeforeShutdown } from "./host-shutdown.ts";
import { desiredSlots } from "./stateful.ts";
import { fencesOf } from "./volume-obstacles.ts";

/** The maximum number of slots that a message names. */
const SLOTS_SHOWN_MAX = 3;

export type Availability = {
  /** The maximum number of unavailable slots. */
  limit: number;
  /** The numbers of the slots that are unavailable, including those stopped through `takeSlot`. */
  unavailable: Set<number>;
};

/** Counts the unavailable slots, given the service's `tasks` and the IDs of those that are about to be stopped. */
export function availabilityOf(
  view: ClusterView,
  service: Service,
  limit: number,
  tasks: readonly Task[] = view.tasksByService(service.id),
  stoppedIds?: ReadonlySet<TaskId>,
): Availability {
  const unavailable = desiredSlots(service, tasks);
  const fences = fencesOf(view);
  // A fenced or stopped task counts at once, before the orchestrator has stopped it.
  const isSuspended = (task: Task) => {
    const { nodeId = "", slot } = task;
    const mounts = fences.size === 0 ? [] : volumesOf(task, view.node(nodeId));
    return (
      isSlotStopped(service, slot) ||
      mounts.some(({ name }) => fences.has(volumeId({ nodeId, name })))
    );
  };
  for (const task of tasks) {
    if (isServing(view, task) && !stoppedIds?.has(task.id) && !isSuspended(task)) {
      unavailable.delete(task.slot);
    }
  }
  return { limit, unavailable };
}

/** Reports whether the task is running on a reachable node, and neither a manager nor its host is stopping it. */
export function isServing(view: ClusterView, task: Task): boolean {
  if (task.desiredState !== "running" || !isTaskAlive(task)) return false;
  const node = view.node(task.nodeId ?? "");
  return mayServe(node) && (shutdownPhaseOf(node) === undefined || movesBeforeShutdown(view, task));
}

/** Reports whether the slot may be stopped. A slot that is already unavailable always may. */
export function mayStopSlot({ limit, unavailable }: Availability, slot: number): boolean {
  return unavailable.size < limit || unavailable.has(slot);
}

/** Like `mayStopSlot`, but also counts the slot as unavailable if it may be stopped. Undefined means no limit. */
export function takeSlot(availability: Availability | undefined, slot: number): boolean {
  if (!availability) return true;
  if (!mayStopSlot(availability, slot)) return false;
  availability.unavailable.add(slot);
  return true;
}

/**
 * Returns why `shoal.max-unavailable` does not allow stopping the slot now, or undefined if it does. The text starts
 * with "waiting for".
 */
export function unavailabilityWait(
  view: ClusterView,
  service: Service,
  slot: number,
): string | undefined {
  const limit = maxUnavailableOf(service.spec.Labels);
  if (limit === undefined) return undefined;
  const tasks = view.tasksByService(service.id);
  const availability = availabilityOf(view, service, limit, tasks);
  if (mayStopSlot(availability, slot) || !desiredSlots(service, tasks).has(slot)) return undefined;
  return describeWait(view, service, limit, [...availability.unavailable]);
}

/** Describes a wait for the unavailable `slots`. */
export function describeWait(
  view: ClusterView,
  service: Service,
  limit: number,
  slots: readonly number[],
): string {
  const names = slots
    .toSorted((a, b) => a - b)
    .slice(0, SLOTS_SHOWN_MAX)
    .map((slot) => {
      const problem = slotObstacle(view, service, slot);
      return `${service.spec.Name}.${slot}${problem === undefined ? "" : ` (${problem})`}`;
    });
  const more = slots.length > names.length ? ` and ${slots.length - names.length} more` : "";
  const rule =
    maxUnavailableOf(service.spec.Labels) === undefined
      ? `a stateful update allows ${plural(limit, "unavailable replica")}; the label ${MAX_UNAVAILABLE_LABEL} sets another limit`
      : `${MAX_UNAVAILABLE_LABEL} is ${limit}`;
  return `${STATUS_TEXTS.updateWaitPrefix}${names.join(", ")}${more} to become available, because ${rule}`;
}

/** Returns why a stateful slot cannot start a task, whatever its spec: it is stopped, or its node is unavailable. */
export function slotObstacle(
  view: ClusterView,
  service: Service,
  slot: number,
): string | undefined {
  if (isSlotStopped(service, slot)) return "stopped with shoal slots stop";
  const node = view.node(service.slots?.[slot]?.nodeId ?? "");
  if (!node) return undefined;
  const name = `node ${node.description?.Hostname || node.id}`;
  if (node.spec.Availability === "drain") return `${name} is drained`;
  if (node.spec.Availability === "pause") return `${name} is paused`;
  if (shutdownPhaseOf(node) !== undefined) return `${name} is shutting down`;
  if (node.status.state === "ready") return undefined;
  return `${name} is ${node.status.state === "unknown" ? "not ready" : node.status.state}`;
}
