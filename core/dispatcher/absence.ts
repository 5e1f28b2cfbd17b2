/**
 * Determines the status of a node that has no session.
 *
 * | Situation | State | Until |
 * |---|---|---|
 * | The agent announced a restart | `unknown` (still gets traffic) | `shoal.restart-hold`, 30 s by default | | The
 * agent announced an upgrade | `unknown` | `shoal.restart-hold`, 150 s by default, to allow for a rollback | | The host
 * announced a shutdown | `down` | it returns | | Heartbeats are missing | `down` | it returns | | The same, with the
 * label `shoal.down-after` | `disconnected` | that duration has passed | | The same, for most nodes at once (a "wave")
 * | `disconnected` | MASS_DISCONNECT_HOLD_MS has passed, or most nodes are back |
 *
 * Most nodes rarely fail at once; a fault in the leader's own link, switch or host is more likely. Rescheduling all of
 * their tasks would only overload the few remaining nodes.
 */
import { STATUS_TEXTS } from "../frozen.ts";
import { DOWN_AFTER_LABEL, downAfterMs, restartHoldMs } from "../objects/node-absence.ts";
import type { NodeObject } from "../objects/node.ts";
import type { ClusterView } from "../store/view.ts";

export const MASS_DISCONNECT_HOLD_MS = 60_000;
/** A mass disconnect needs at least this many nodes, because a single node can fail at any time. */
const MASS_DISCONNECT_NODES_MIN = 2;

/** The status message of a node that has missed its heartbeats. Source: SwarmKit manager/dispatcher. */
export const HEARTBEAT_FAILURE_MESSAGE = "heartbeat failure";
export const RESTARTS_MESSAGE = STATUS_TEXTS.agentRestarting;
export const MASS_DISCONNECT_MESSAGE = STATUS_TEXTS.massDisconnect;
const HELD_MESSAGE = `node is unreachable; its tasks are not rescheduled until the time in label ${DOWN_AFTER_LABEL} has passed`;

/** The reason that an agent gives in its shutdown notice. */
export type ShutdownReason = "restarts" | "upgrades" | "shuts-down";

export type Absence = {
  /** The time since the last heartbeat or, if this leader has had no contact with the node, since its election. */
  silentMs: number;
  /** The node counts as unreachable once `silentMs` reaches this limit. */
  limitMs: number;
  farewell: ShutdownReason | undefined;
  isInWave(): boolean;
};

/** Returns the nodes affected by a mass disconnect, whose tasks are not rescheduled yet. */
export function massDisconnectedNodes(view: Pick<ClusterView, "nodes">): NodeObject[] {
  return view.nodes().filter(({ status }) => status.message === MASS_DISCONNECT_MESSAGE);
}

/** Returns the status for a node without a session, or undefined if its status should stay unchanged. */
export function statusOfAbsent(
  node: NodeObject,
  { silentMs, limitMs, farewell, isInWave }: Absence,
): Pick<NodeObject["status"], "state" | "message"> | undefined {
  // The node may have announced its restart to an earlier leader.
  const isRestarting = node.status.state === "unknown" && node.status.message === RESTARTS_MESSAGE;
  if (farewell === "shuts-down") return { state: "down", message: "its host was shut down" };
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
 * Returns a predicate that tells, from a node's last contact time, whether more than half of the nodes were lost at
 * about the same time (within `withinMs`). `silentSinceMs` has the last contact times of the unreachable nodes among
 * the `nodeCount` nodes that are not down. `lostSinceMs` has those of nodes already marked down, which count only if
 * they were lost at that time too.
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
