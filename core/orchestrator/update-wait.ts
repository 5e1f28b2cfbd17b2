/** The availability limit of a rolling update, and the status message of an update that waits for it. */
import { STATUS_TEXTS } from "../frozen.ts";
import { maxUnavailableOf } from "../objects/max-unavailable.ts";
import { isUpdateActive, type Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { type Availability, availabilityOf } from "../placement/availability.ts";
import { type PlanDraft, plannedService, updateService } from "../placement/plan-draft.ts";
import type { Slot } from "../placement/slot.ts";

/** Separates an update's status message from the wait (`describeWait`) that is appended to it. */
const WAIT_SEPARATOR = "; ";

/**
 * Counts the service's unavailable slots, or returns undefined if its updates have no limit. Without the label, a
 * stateful service's limit is its parallelism, so that a user who asks for more than one slot at a time gets that.
 */
export function updateAvailability(
  draft: PlanDraft,
  service: Service,
  slots: readonly Slot[],
  parallelism: number,
): Availability | undefined {
  const implicit = isStateful(service.spec) && parallelism > 0 ? parallelism : undefined;
  const limit = maxUnavailableOf(service.spec.Labels) ?? implicit;
  if (limit === undefined) return undefined;
  const tasks = slots.flatMap((slot) => slot.tasks);
  return availabilityOf(draft.view, service, limit, tasks, draft.stoppedIds);
}

/** Appends the wait to the status message of an update or rollback in progress, or removes an earlier wait from it. */
export function showWait(draft: PlanDraft, service: Service, wait: string | undefined): void {
  const planned = plannedService(draft, service);
  const { updateStatus } = planned;
  if (!updateStatus || !isUpdateActive(planned)) return;
  const [base = ""] = updateStatus.message.split(WAIT_SEPARATOR + STATUS_TEXTS.updateWaitPrefix);
  const message = wait === undefined ? base : `${base}${WAIT_SEPARATOR}${wait}`;
  if (message === updateStatus.message) return;
  updateService(draft, service, { updateStatus: { ...updateStatus, message } });
}
