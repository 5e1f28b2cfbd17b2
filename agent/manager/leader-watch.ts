/**
 * Tracks how long this manager has been without a leader and which managers it can reach, and builds the no-quorum
 * error. This file also defines the timeouts after which a manager without a leader marks reads as stale and rejects
 * writes.
 *
 * Reads are never stale while Raft knows a leader. The time without a leader is counted from startup, so a newly
 * started manager waits as long as one that has just lost its leader.
 */
import { ClusterError } from "../../core/errors.ts";
import { majority } from "../../core/raft/quorum.ts";
import type { NodeId } from "../../core/ids.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";

/** After this long without a leader, reads are served from the local state and marked stale. */
export const STALE_AFTER_MS = 2_000;
/**
 * After this long without a leader, writes fail immediately. With a quorum, an election would have finished by then.
 */
export const REFUSE_AFTER_MS = 10_000;
/**
 * A manager counts as unreachable after this long without a message from it. Even without a leader, a running manager
 * sends a message at least once every two election timeouts.
 */
const UNREACHABLE_AFTER_MS = 5_000;

export type LeaderWatch = {
  /** Call with every Raft status update. */
  observe(status: RaftStatus): void;
  /** Records that a Raft message arrived from the manager `from`. */
  recordMessage(from: NodeId): void;
  /** Returns how long there has been no leader, or undefined if there is one. */
  lostMs(): number | undefined;
  isReachable(nodeId: NodeId): boolean;
  /** Creates Docker's no-leader error, extended with the missing managers and a remedy. */
  error(): ClusterError;
};

/**
 * Starts tracking whether there is a leader and which managers are reachable. `nameOf` returns a manager's host name,
 * if known.
 */
export function createLeaderWatch(options: {
  nodeId: NodeId;
  nameOf: (nodeId: NodeId) => string | undefined;
  nowMs?: () => number;
}): LeaderWatch {
  const { nodeId, nameOf, nowMs = () => performance.now() } = options;
  const startedAtMs = nowMs();
  /** Time of the last message from each Raft member. Non-members are not tracked, which bounds the map. */
  const lastMessageAtMs = new Map<NodeId, number>();
  let lostAtMs: number | undefined = startedAtMs;
  let members: RaftStatus["members"] = [];

  const isReachable = (id: NodeId) =>
    id === nodeId ||
    nowMs() - (lastMessageAtMs.get(id) ?? Number.NEGATIVE_INFINITY) < UNREACHABLE_AFTER_MS;

  const describe = (id: NodeId, addr: string) => {
    const lastAtMs = lastMessageAtMs.get(id);
    const since =
      lastAtMs === undefined
        ? "not seen since this agent started"
        : `last seen ${Math.round((nowMs() - lastAtMs) / 1_000)} s ago`;
    const name = nameOf(id);
    return `${name === undefined ? id : `${name} (${id})`} at ${addr}, ${since}`;
  };

  return {
    observe: (status) => {
      ({ members } = status);
      if (status.leaderId !== undefined) lostAtMs = undefined;
      else lostAtMs ??= nowMs();
      for (const id of lastMessageAtMs.keys()) {
        if (!members.some((member) => member.nodeId === id)) lastMessageAtMs.delete(id);
      }
    },
    recordMessage: (from) => {
      if (members.some((member) => member.nodeId === from)) lastMessageAtMs.set(from, nowMs());
    },
    lostMs: () => (lostAtMs === undefined ? undefined : nowMs() - lostAtMs),
    isReachable,
    error: () => {
      const voters = members.filter((member) => !member.isLearner);
      const needed = majority(voters.length);
      const missing = voters.filter((member) => !isReachable(member.nodeId));
      const list = missing.map((member) => describe(member.nodeId, member.addr)).join("; ");
      const remedy =
        missing.length > 0
          ? 'Start them again; if they are lost for good, run "docker swarm init --force-new-cluster" on one survivor'
          : "All managers are reachable and an election is in progress: try again in a moment";
      return new ClusterError(
        "no-quorum",
        `The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online: ${needed} of ${voters.length} are needed, ${voters.length - missing.length} reachable; missing: ${list || "none"}. ${remedy}`,
      );
    },
  };
}
