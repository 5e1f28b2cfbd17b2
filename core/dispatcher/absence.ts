/**
 * What a node without a session is: nothing is said of it for a moment, then
 *
 * | it | state | until |
 * |---|---|---|
 * | has said that its agent restarts | `unknown`: its containers go on, and are asked | `shoal.restart-hold`, 30 s |
 * | … as another program | the same | `shoal.restart-hold`, 150 s: it may have to go back to the old one |
 * | has said that its host is shut down | `down` | it returns |
 * | is silent | `down` | it returns |
 * | … and has the label `shoal.down-after` | `disconnected` | that time |
 * | … with a large part of the nodes at the same moment | `disconnected` | WAVE_HOLD_MS, or most are back for a while |
 *
 * A large part of the nodes does not die at once; a leader whose line, switch or machine has trouble sees just that.
 * To make all their tasks anew on the few that are left would only overload these.
 */
import { STATUS_TEXTS } from "../frozen.ts";
import { DOWN_AFTER_LABEL, downAfterMs, restartHoldMs } from "../objects/node-absence.ts";
import type { NodeObject } from "../objects/node.ts";
import type { ClusterView } from "../store/view.ts";

export const WAVE_HOLD_MS = 60_000;
/** Fewer silent nodes than this are no wave: one node may die at any time. */
const WAVE_NODES_MIN = 2;

/** What the status of a silent node says. Source: SwarmKit manager/dispatcher. */
export const SILENT_MESSAGE = "heartbeat failure";
export const RESTARTS_MESSAGE = STATUS_TEXTS.agentRestarting;
export const WAVE_MESSAGE = STATUS_TEXTS.massDisconnect;
const HELD_MESSAGE = `silent; its tasks wait for it (label ${DOWN_AFTER_LABEL})`;

/** The last word of an agent that is stopped on purpose. */
export type Farewell = "restarts" | "upgrades" | "shuts-down";

export type Absence = {
  /** Since the last sign of life; of a node that this leader never heard of, since it leads. */
  silentMs: number;
  /** Silence longer than this is more than being late. */
  limitMs: number;
  farewell: Farewell | undefined;
  isInWave(): boolean;
};

/** The nodes whose tasks are not made elsewhere since the fault may be near the leader. */
export function nodesInWave(view: Pick<ClusterView, "nodes">): NodeObject[] {
  return view.nodes().filter(({ status }) => status.message === WAVE_MESSAGE);
}

/** What the node's status should say; `undefined` while it stays as it is. */
export function statusOfAbsent(
  node: NodeObject,
  { silentMs, limitMs, farewell, isInWave }: Absence,
): Pick<NodeObject["status"], "state" | "message"> | undefined {
  // The node may have told an earlier leader that it restarts.
  const isRestarting = node.status.state === "unknown" && node.status.message === RESTARTS_MESSAGE;
  if (farewell === "shuts-down") return { state: "down", message: "its host was shut down" };
  if (farewell === "restarts" || farewell === "upgrades" || isRestarting) {
    const isHeld = silentMs < restartHoldMs(node, farewell === "upgrades");
    if (isHeld) return { state: "unknown", message: RESTARTS_MESSAGE };
  }
  if (silentMs < limitMs) return undefined;
  if (silentMs < downAfterMs(node)) return { state: "disconnected", message: HELD_MESSAGE };
  if (silentMs < limitMs + WAVE_HOLD_MS && isInWave()) {
    return { state: "disconnected", message: WAVE_MESSAGE };
  }
  return { state: "down", message: SILENT_MESSAGE };
}

/**
 * Tells of a node, by when it was heard last, whether it fell silent with more than half of the nodes.
 * `silentSinceMs`: of all of the `nodeCount` nodes that are silent now and not given up; `lostSinceMs`: of those that
 * are, who count only where they went with the others; `withinMs`: what counts as the same moment.
 */
export function findWave(options: {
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
    return count >= WAVE_NODES_MIN && count * 2 > nodeCount + lostCount;
  };
}

/** How many of these moments are within that time of another. */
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
