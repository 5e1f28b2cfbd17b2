/** Checks that the destinations accept their messages. One that does not would never report an outage. */
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import { addFinding, type CheckContext, CLUSTER_SUBJECT, MINUTE_MS } from "./check.ts";
import type { CachedView } from "./cluster-cache.ts";
import type { FailingDestination } from "./observations.ts";

/** The stored time of the last delivery can be a minute behind. */
const FAILING_MS = 2 * MINUTE_MS;

export function observeDeliveries(view: CachedView): FailingDestination[] {
  if (isRehearsal(view.cluster())) return [];
  return view
    .destinations()
    .filter(({ isFailing }) => isFailing)
    .map(({ id, name, createdAtMs, lastDeliveryAtMs: lastMs, lastError, settings }) => {
      // Only a heartbeat is due at a known time.
      const { intervalSeconds: seconds } = settings;
      const firstMs = seconds === undefined ? Infinity : createdAtMs;
      const dueMs = lastMs === undefined ? firstMs : lastMs + (seconds ?? Infinity) * 1_000;
      const sinceMs = Math.min(dueMs, lastError?.atMs ?? Infinity);
      return { id, name, sinceMs, message: lastError?.message ?? "" };
    });
}

export function checkDeliveries(context: CheckContext): void {
  for (const { id, name, sinceMs, message } of context.observations.failingDestinations ?? [])
    addFinding(context, {
      id: `delivery/${id}`,
      kind: "delivery-failed",
      severity: "warning",
      subject: CLUSTER_SUBJECT,
      title: `Deliveries to ${name} fail`,
      reason: message,
      remedy: `It may not report an outage. Check the receiver and its URL, and run "shoal alerts test ${name}"`,
      sinceMs,
      confirmMs: FAILING_MS,
    });
}
