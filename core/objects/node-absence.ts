/**
 * Node labels that set how long a node may be unreachable before its tasks are rescheduled:
 *
 * - `shoal.down-after=<duration>` applies after missed heartbeats. It suits hosts on unreliable links, or with tasks
 *   that are expensive to move. From five minutes up, a worker also sends only one heartbeat a minute, to save traffic.
 * - `shoal.restart-hold=<duration>` applies after the agent was stopped deliberately. `0` disables the extra wait.
 * - `shoal.shutdown-wait=<duration>` is how long a host delays its shutdown for replacement tasks to start.
 */
import { HEARTBEAT_MISSED_MAX, HEARTBEAT_PERIOD_MS_MAX } from "./cluster.ts";
import { parseGoDurationMs } from "./go-duration.ts";
import type { NodeObject } from "./node.ts";
import type { Labels } from "./object-meta.ts";

export const DOWN_AFTER_LABEL = "shoal.down-after";
export const RESTART_HOLD_LABEL = "shoal.restart-hold";
export const SHUTDOWN_WAIT_LABEL = "shoal.shutdown-wait";
const SHUTDOWN_WAIT_MS_DEFAULT = 60_000;
/** systemd forces a shutdown after 30 minutes, and the tasks must have time to stop before that. */
const SHUTDOWN_WAIT_MS_MAX = 20 * 60_000;
/**
 * How long the leader waits for a restarting agent before it reschedules the node's tasks. An agent restart takes about
 * ten seconds. This wait does not apply when the whole host reboots.
 */
export const RESTART_HOLD_MS_DEFAULT = 30_000;
/**
 * How long the leader waits for an agent that is being upgraded before it reschedules the node's tasks. The wait is
 * long enough for a hung new binary to be rolled back, which takes up to two minutes.
 */
const UPGRADE_HOLD_MS_DEFAULT = 150_000;
const ABSENCE_MS_MAX = 24 * 3_600_000;

/** A worker whose `shoal.down-after` label is at least this long sends only one heartbeat a minute, to save traffic. */
const SLOW_HEARTBEAT_THRESHOLD_MS = 300_000;
/**
 * The heartbeat timeout, in heartbeat periods, for a worker that sends only one heartbeat a minute. It tolerates one
 * missed heartbeat, but not two.
 */
const SLOW_HEARTBEAT_MISSED_MAX = 2.5;

/**
 * Reports whether the node sends only one heartbeat a minute to save traffic. Managers never do, because they exchange
 * Raft traffic anyway.
 */
export const hasSlowHeartbeat = (node: Pick<NodeObject, "spec" | "role">) =>
  node.role === "worker" && downAfterMs(node) >= SLOW_HEARTBEAT_THRESHOLD_MS;

/** Returns the node's heartbeat period, given the cluster's `periodMs`. */
export function heartbeatPeriodOf(
  node: Pick<NodeObject, "spec" | "role">,
  periodMs: number,
): number {
  return hasSlowHeartbeat(node) ? Math.max(periodMs, HEARTBEAT_PERIOD_MS_MAX) : periodMs;
}

/** Returns how long after its last heartbeat the node counts as unreachable, given the cluster's `periodMs`. */
export function heartbeatTimeoutMs(
  node: Pick<NodeObject, "spec" | "role">,
  periodMs: number,
): number {
  const expiryMs = periodMs * HEARTBEAT_MISSED_MAX;
  return hasSlowHeartbeat(node)
    ? Math.max(expiryMs, HEARTBEAT_PERIOD_MS_MAX * SLOW_HEARTBEAT_MISSED_MAX)
    : expiryMs;
}

/**
 * Returns the duration in the node's `shoal.down-after` label. The default is 0, which marks the node down as soon as
 * it is unreachable.
 */
export function downAfterMs({ spec }: Pick<NodeObject, "spec">): number {
  return durationOf(spec.Labels, DOWN_AFTER_LABEL) ?? 0;
}

export function restartHoldMs({ spec }: Pick<NodeObject, "spec">, isUpgrade = false): number {
  const defaultMs = isUpgrade ? UPGRADE_HOLD_MS_DEFAULT : RESTART_HOLD_MS_DEFAULT;
  return durationOf(spec.Labels, RESTART_HOLD_LABEL) ?? defaultMs;
}

export function shutdownWaitMs({ spec }: Pick<NodeObject, "spec">): number {
  const ms = durationOf(spec.Labels, SHUTDOWN_WAIT_LABEL) ?? SHUTDOWN_WAIT_MS_DEFAULT;
  return Math.min(ms, SHUTDOWN_WAIT_MS_MAX);
}

/** Validates this file's node labels. Returns an error message, or undefined if they are valid. */
export function absenceProblem(labels: Labels): string | undefined {
  const wait = labels[SHUTDOWN_WAIT_LABEL];
  const waitMs = durationOf(labels, SHUTDOWN_WAIT_LABEL) ?? Number.POSITIVE_INFINITY;
  if (wait !== undefined && waitMs > SHUTDOWN_WAIT_MS_MAX) {
    return `label ${SHUTDOWN_WAIT_LABEL}: "${wait}" is not a duration of at most 20m: use a value such as 0s, 90s or 5m`;
  }
  for (const label of [DOWN_AFTER_LABEL, RESTART_HOLD_LABEL]) {
    if (labels[label] === undefined || durationOf(labels, label) !== undefined) continue;
    return `label ${label}: "${labels[label]}" is not a duration of at most 24h: use a value such as 60s, 5m or 1h30m`;
  }
  return undefined;
}

function durationOf(labels: Labels, label: string): number | undefined {
  const text = labels[label];
  const ms = text === undefined ? undefined : parseGoDurationMs(text);
  return ms !== undefined && ms <= ABSENCE_MS_MAX ? ms : undefined;
}
