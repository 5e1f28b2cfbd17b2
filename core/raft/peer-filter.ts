/**
 * Who has a say. Raft itself hears everybody who speaks its language; but a certificate is good for months, and a node
 * that was removed may go on sending, or be started again from an old disk. From its removal on it has no say:
 *
 *  S1  A member of the configuration in force is heard, and one of the committed configuration: a removal that is not
 *      committed may be replaced yet, by the entries of the very member that it was to remove.
 *  S2  The own log may be behind, and who leads now be in no configuration of it yet. So the managers that a leader
 *      has named outside of consensus are heard too, until the log has reached the entry by which they were that.
 *  S3  Before a node has joined they alone are heard: it replays configurations of long ago.
 *  S4  A removed member that is still replicated to is heard by its answers, or it would not learn of its removal.
 *  S5  A member may return when every manager that it knew has been replaced, and so find nobody who names the new
 *      ones. After ALONE_ELECTIONS without a word of anybody known it follows a leader that it has never seen in a
 *      configuration: its certificate says that it is a manager, and the log that it brings, who it is.
 *
 * Whoever is not heard gets no answer. And what a member says is looked at for what no leader can say: it may be
 * broken, which must not break this node.
 */
import type { NodeId } from "../ids.ts";
import type { NamedManagers } from "../threads/protocol.ts";
import { findMember } from "./configuration.ts";
import { configurationAt, lastIndex } from "./log.ts";
import type { Message } from "./messages.ts";
import type { Raft } from "./raft.ts";

export const NOBODY_NAMED: NamedManagers = { nodeIds: [], asOf: 0 };

/**
 * Whether this node itself has one (I8). One that begins with an empty log replays the cluster's history, in which it
 * may be a voter of long ago: until it has its own addition it must not act on that.
 */
export function hasJoined(raft: Raft): boolean {
  return raft.joinedIndex !== undefined && lastIndex(raft.log) >= raft.joinedIndex;
}

/** Whether a message of that kind from there counts (S1–S4). */
export function isHeard(raft: Raft, from: NodeId, type: Message["type"]): boolean {
  const { log, named } = raft;
  const isJoined = hasJoined(raft);
  if (isJoined) {
    if (findMember(raft.configuration, from)) return true;
    if (findMember(configurationAt(log, log.commitIndex).configuration, from)) return true;
  }
  if ((!isJoined || named.asOf > log.commitIndex) && named.nodeIds.includes(from)) return true;
  if (isJoined && LEADERS_WORDS.has(type) && isAlone(raft) && !wasMember(raft, from)) return true;
  if (ANSWERS.has(type) && raft.progress.get(from)?.leaving) return true;
  // The last word of a leader whose own removal has just been committed.
  return type === "timeout-now" && raft.leaderId === from;
}

/** A member that heard nobody for so many election timeouts is alone: one that is reached at all hears some other. */
const ALONE_ELECTIONS = 20;
const isAlone = (raft: Raft) =>
  raft.role !== "leader" &&
  raft.tick - raft.heardTick >= ALONE_ELECTIONS * raft.options.electionTicks;

/** Whether the node was a member, as far as the log goes back. */
const wasMember = ({ log }: Raft, nodeId: NodeId) =>
  log.configurations.some(({ configuration }) => findMember(configuration, nodeId));

const LEADERS_WORDS: ReadonlySet<Message["type"]> = new Set([
  "append",
  "heartbeat",
  "snapshot-piece",
]);
const ANSWERS: ReadonlySet<Message["type"]> = new Set([
  "append-response",
  "append-reject",
  "heartbeat-response",
  "snapshot-ack",
]);

/** What is wrong with a message that no leader sends; undefined when it can be taken. */
export function faultOf(message: Message): string | undefined {
  if (message.type === "append") {
    let term = message.previousTerm;
    for (const entry of message.entries) {
      if (entry.term < term) {
        return `the term of entry ${entry.index} falls from ${term} to ${entry.term}`;
      }
      ({ term } = entry);
    }
    return term > message.term ? `an entry of term ${term} in term ${message.term}` : undefined;
  }
  if (message.type !== "snapshot-piece") return undefined;
  const { snapshot, term, piece } = message;
  if (snapshot.term > term) return `a snapshot of term ${snapshot.term} in term ${term}`;
  return piece < snapshot.pieceCount
    ? undefined
    : `piece ${piece} of a snapshot of ${snapshot.pieceCount}`;
}
