/**
 * Decides from which peers Raft messages are accepted. Plain Raft accepts messages from any node. That is unsafe here,
 * because a removed manager's certificate stays valid for months, and the manager may keep running or restart from an
 * old disk. The rules:
 *
 * - S1: Accept members of the latest configuration, and members of the last committed one. An uncommitted removal can
 *   still be overwritten, even by the member that it removes.
 * - S2: Accept the managers in the list that the leader sends to every agent, while that list is newer than the local
 *   log. The log may be too far behind to include the current leader.
 * - S3: Until the log contains the entry that added this node, use only the leader's list, because the log is replaying
 *   old configurations.
 * - S4: Accept responses from a removed member while the leader is still informing it of its removal.
 * - S5: After ISOLATED_ELECTIONS election timeouts without contact, follow a leader that appears in no local
 *   configuration. Every manager that this node knew may have been replaced while it was offline. The leader's
 *   certificate proves that it is a manager.
 * - S6: Until the log contains the entry that added this node, ignore a leader's messages that are meant for an earlier
 *   membership. They would make a node that has deleted its log count as joined in an old configuration. The node
 *   cannot recognize them on its own, so until the current leader has given it the lowest epoch, it accepts only the
 *   messages for a removed member (LEAVING_EPOCH in raft.ts).
 *
 * Rejected senders get no response. Accepted messages are also checked for contents that no correct leader sends, so
 * that a faulty peer cannot crash this node.
 */
import type { NodeId, RaftIndex } from "../ids.ts";
import type { ManagerList, RaftStatus } from "../threads/protocol.ts";
import { findMember } from "./configuration.ts";
import { configurationAt, lastIndex, type RaftLog } from "./log.ts";
import type { Configuration, Message, Role } from "./messages.ts";
import type { Progress } from "./progress.ts";

/** The part of a node's Raft state that the rules read. `Raft` in raft.ts documents the fields. */
type FilterState = {
  options: { electionTicks: number };
  joinedIndex: RaftIndex | undefined;
  lowestEpoch: RaftIndex;
  role: Role;
  leaderId: NodeId | undefined;
  log: RaftLog;
  configuration: Configuration;
  announcedManagers: ManagerList;
  tick: number;
  lastContactTick: number;
  progress: ReadonlyMap<NodeId, Progress>;
};

export const NO_KNOWN_MANAGERS: ManagerList = { nodeIds: [], asOf: 0 };

/**
 * Reports whether this node's log contains the entry that added it to the cluster (invariant I8 in raft.ts). Until
 * then, the node must not act on the configurations in its log. They are old, and may list the node as a voter from an
 * earlier membership.
 */
export function hasJoined(raft: FilterState): boolean {
  return raft.joinedIndex !== undefined && lastIndex(raft.log) >= raft.joinedIndex;
}

/**
 * Reports whether a Raft message of this type is accepted from this sender. In general, only current managers are
 * accepted. The top of this file lists the exact rules (S1 to S5).
 */
export function isSenderAccepted(raft: FilterState, from: NodeId, type: Message["type"]): boolean {
  const { log, announcedManagers: named } = raft;
  const isJoined = hasJoined(raft);
  if (isJoined) {
    if (findMember(raft.configuration, from)) return true;
    if (findMember(configurationAt(log, log.commitIndex).configuration, from)) return true;
  }
  if ((!isJoined || named.asOf > log.commitIndex) && named.nodeIds.includes(from)) return true;
  if (isJoined && LEADER_MESSAGE_TYPES.has(type) && isIsolated(raft) && !wasMember(raft, from))
    return true;
  if (RESPONSE_TYPES.has(type) && raft.progress.get(from)?.removal) return true;
  // Accept the leadership handover (`timeout-now`) from the current leader even if it is no longer a member. It sends
  // this message just after its own removal is committed.
  return type === "timeout-now" && raft.leaderId === from;
}

/** Reports whether a leader's message may be meant for an earlier membership of this node (rule S6). */
export function isForEarlierMembership(raft: FilterState, message: Message): boolean {
  if (!("epoch" in message) || !LEADER_MESSAGE_TYPES.has(message.type)) return false;
  return message.epoch < raft.lowestEpoch && !hasJoined(raft);
}

/**
 * Returns the lowest epoch that the node's current or next membership can have. `status` must come from a leader that
 * confirmed its leadership after the node started with its present log. Any removal before that is then committed in
 * the status.
 */
export function lowestEpochOf(status: RaftStatus, nodeId: NodeId): RaftIndex {
  const member = status.members.find((other) => other.nodeId === nodeId);
  // An uncommitted addition can be lost and repeated at a lower index, but never at a committed one.
  const nextIndex = status.commitIndex + 1;
  return member ? Math.min(member.addedAtIndex ?? 0, nextIndex) : nextIndex;
}

/** A member counts as isolated after this many election timeouts without a message from any other member. */
const ISOLATED_ELECTIONS = 20;
const isIsolated = (raft: FilterState) =>
  raft.role !== "leader" &&
  raft.tick - raft.lastContactTick >= ISOLATED_ELECTIONS * raft.options.electionTicks;

/** Reports whether the node appears in any configuration that is still in the log. */
const wasMember = ({ log }: FilterState, nodeId: NodeId) =>
  log.configurations.some(({ configuration }) => findMember(configuration, nodeId));

const LEADER_MESSAGE_TYPES: ReadonlySet<Message["type"]> = new Set([
  "append",
  "heartbeat",
  "snapshot-piece",
]);
const RESPONSE_TYPES: ReadonlySet<Message["type"]> = new Set([
  "append-response",
  "append-reject",
  "heartbeat-response",
  "snapshot-ack",
]);

/** Checks a message for contents that no correct leader sends. Returns the problem, or undefined if it is valid. */
export function messageProblem(message: Message): string | undefined {
  if (message.type === "append") {
    let term = message.previousTerm;
    for (const entry of message.entries) {
      if (entry.term < term) {
        return `the term decreases from ${term} to ${entry.term} at entry ${entry.index}`;
      }
      ({ term } = entry);
    }
    return term > message.term
      ? `the message has term ${message.term}, but contains an entry with the later term ${term}`
      : undefined;
  }
  if (message.type !== "snapshot-piece") return undefined;
  const { snapshot, term, piece } = message;
  if (snapshot.term > term)
    return `the message has term ${term}, but contains a snapshot with the later term ${snapshot.term}`;
  return piece < snapshot.pieceCount
    ? undefined
    : `snapshot chunk ${piece} is out of range (${snapshot.pieceCount} chunks)`;
}
