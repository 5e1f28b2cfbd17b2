/** Checks that the monitors accept the heartbeats. One that does not know the URL would never report an outage. */
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import { addFinding, type CheckContext, CLUSTER_SUBJECT, MINUTE_MS } from "./check.ts";
import type { CachedView } from "./cluster-cache.ts";
import type { FailingHeartbeat } from "./observations.ts";

/** The stored time of the last delivery can be a minute behind. */
const FAILING_MS = 2 * MINUTE_MS;

export function observeHeartbeats(view: CachedView): FailingHeartbeat[] {
  if (isRehearsal(view.cluster())) return [];
  return view
    .destinations()
    .filter(({ type, isFailing }) => type === "heartbeat" && isFailing)
    .map(({ id, name, createdAtMs, lastDeliveryAtMs: lastMs, lastError, settings }) => ({
      id,
      name,
      sinceMs: Math.min(
        lastMs === undefined ? createdAtMs : lastMs + (settings.intervalSeconds ?? 0) * 1_000,
        lastError?.atMs ?? Infinity,
      ),
      message: lastError?.message ?? "",
    }));
}

export function checkHeartbeats(context: CheckContext): void {
  for (const { id, name, sinceMs, message } of context.observations.failingHeartbeats ?? []) {
    if (context.nowMs - sinceMs < FAILING_MS) continue;
    addFinding(context, {
      id: `heartbeat/${id}`,
      kind: "heartbeat-failed",
      severity: "warning",
      subject: CLUSTER_SUBJECT,
      title: `The heartbeat to ${name} fails`,
      reason: message,
      remedy: `Its monitor may not report an outage. Check the monitor and its URL, and run "shoal alerts test ${name}"`,
      sinceMs,
    });
  }
}
