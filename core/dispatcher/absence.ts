/**
 * Determines the status of a node that has no session (open connection) with the leader.
 *
 * - The agent announced a restart: the node is `unknown`, and still gets traffic, for `shoal.restart-hold` (30 s by
 *   default, or 150 s for an upgrade, to allow for a rollback).
 * - The host announced a shutdown, or heartbeats are missing: the node is `down` until it returns.
 * - Heartbeats are missing and the node has the label `shoal.down-after`: it is `disconnected` for that duration.
 * - Most nodes miss their heartbeats at once (a mass disconnect, or "wave"): they are `disconnected` until
 *   MASS_DISCONNECT_HOLD_MS has passed or most of them are back.
 *
 * Most nodes rarely fail at once; a fault in the leader's own link, switch or host is more likely. Rescheduling all of
 * their tasks would only overload the few remaining nodes.
 */
import { STATUS_TEXTS } from "../frozen.ts";
import { DOWN_AFTER_LABEL, downAfterMs, restartHoldMs } from "../objects/node-absence.ts";
import type { NodeObject } from "../objects/node.ts";
import type { ClusterView } from "../store/view.ts";

export const MASS_DISCONNECT_HOLD_MS = 60_000;
/**
 * The minimum number of nodes that must become unreachable together to count as a mass disconnect. Losing a single node
 * is an ordinary failure.
 */
const MASS_DISCONNECT_NODES_MIN = 2;

/** The status message of a node that has missed its heartbeats. Source: SwarmKit manager/dispatcher. */
export const HEARTBEAT_FAILURE_MESSAGE = "heartbeat failure";
export const RESTARTS_MESSAGE = STATUS_TEXTS.agentRestarting;
export const MASS_DISCONNECT_MESSAGE = STATUS_TEXTS.massDisconnect;
const HELD_MESSAGE = `node is unreachable; its tasks are not rescheduled until the time in label ${DOWN_AFTER_LABEL} has passed`;

/** The reason that a node's agent sends to the leader when the agent stops deliberately. */
export type ShutdownReason = "restarts" | "upgrades" | "shuts-down";

export type Absence = {
  /**
   * The time since the node's last heartbeat. If this leader has never heard from the node, it is the time since the
   * leader was elected.
   */
  silentMs: number;
  /** The node counts as unreachable once `silentMs` reaches this limit. */
  limitMs: number;
  farewell: ShutdownReason | undefined;
  isInWave(): boolean;
};

/**
 * Returns the nodes that became unreachable together with most of the cluster, and whose tasks are therefore not
 * rescheduled yet.
 */
export function massDisconnectedNodes(view: Pick<ClusterView, "nodes">): NodeObject[] {
  return view.nodes().filter(({ status }) => status.message === MASS_DISCONNECT_MESSAGE);
}

/** Returns the status for a node without a session, or undefined if its status should stay unchanged. */
export function statusOfAbsent(
  node: NodeObject,
  { silentMs, limitMs, farewell, isInWave }: Absence,
): Pick<NodeObject["status"], "state" | "message"> | undefined {
  // The stored status may show that the node announced its restart to an earlier leader.
  const isRestarting = node.status.state === "unknown" && node.status.message === RESTARTS_MESSAGE;
  if (farewell === "shuts-down") return { state: "down", message: STATUS_TEXTS.hostShutDown };
  if (farewell === "restarts" || farewell === "upgrades" || isRestarting) {
    const isHeld = silentMs < restartHoldMs(node, farewell === "upgrades");
    if (isHeld) return { state: "unknown", message: RESTARTS_MESSAGE };
  }
  if (silentMs < limitMs) return undefined;
  if (silentMs < downAfterMs(node)) return { state: "disconnected", message: HELD_MESSAGE };
  if (silentMs < limitMs + MASS_DISCONNECT_HOLD_MS && isInWave()) {
    return { state: "disconnected", message: MASS_DISCONNECT_MESSAGE };
  }
  return { state: "down", message: HEARTBEAT_FAILURE_MESSAGE };
}

/**
 * Returns a function that detects a mass disconnect. Given a node's last contact time, the function reports whether
 * more than half of all nodes lost contact within `withinMs` of that time.
 * - `nodeCount`: the number of nodes that are not marked down.
 * - `silentSinceMs`: the last contact times of the nodes that are unreachable but not marked down.
 * - `lostSinceMs`: the last contact times of the nodes that are marked down. Such a node counts only if it lost contact
 *   at about the same time.
 */
export function detectMassDisconnect(options: {
  silentSinceMs: readonly number[];
  lostSinceMs: readonly number[];
  nodeCount: number;
  withinMs: number;
}): (sinceMs: number) => boolean {
  const { nodeCount, withinMs } = options;
  const silent = counterOf(options.silentSinceMs, withinMs);
  const lost = counterOf(options.lostSinceMs, withinMs);
  return (sinceMs) => {
    const lostCount = lost(sinceMs);
    const count = silent(sinceMs) + lostCount;
    return count >= MASS_DISCONNECT_NODES_MIN && count * 2 > nodeCount + lostCount;
  };
}

/** Returns a function that counts how many of `momentsMs` lie within `withinMs` of a given time. */
function counterOf(momentsMs: readonly number[], withinMs: number): (ms: number) => number {
  const sorted = Float64Array.from(momentsMs).sort();
  const countBefore = (ms: number) => {
    let [from, to] = [0, sorted.length];
    while (from < to) {
      const middle = (from + to) >> 1;
      if ((sorted[middle] ?? 0) < ms) from = middle + 1;
      else to = middle;
    }
    return from;
  };
  return (ms) => countBefore(ms + withinMs + 1) - countBefore(ms - withinMs);
}
