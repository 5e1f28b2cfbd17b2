/**
 * Builds a message that a removed manager might send if it kept running from its old disk and acted as leader in a
 * higher term. It may have been removed only just now, so the message matches the end of the target's log.
 */
import { lastIndex, lastTerm } from "../../core/raft/log.ts";
import type { Message } from "../../core/raft/messages.ts";
import type { Raft, StoredRaft } from "../../core/raft/raft.ts";
import type { Random } from "../../core/random.ts";

export function formerMemberMessage(past: StoredRaft, target: Raft, random: Random): Message {
  const term = Math.max(past.hardState.term, target.term) + 1 + Math.floor(random.next() * 3);
  const { log } = target;
  const last = { index: lastIndex(log), term: lastTerm(log) };
  const data = new TextEncoder().encode(`of a former member in term ${term}`);
  const { configuration } = past.base;
  const kinds: Message[] = [
    {
      type: "append",
      term,
      epoch: 1,
      previousIndex: last.index,
      previousTerm: last.term,
      commitIndex: last.index + 1,
      entries: [{ index: last.index + 1, term, type: "normal", data }],
    },
    { type: "heartbeat", term, epoch: 1, commitIndex: last.index, readId: 0, removedAtIndex: 0 },
    {
      type: "snapshot-piece",
      term,
      epoch: 1,
      snapshot: {
        index: last.index + 5,
        term,
        configuration,
        pieceCount: 1,
        sizeBytes: data.length,
      },
      piece: 0,
      data,
    },
    { type: "vote", term, lastIndex: last.index + 9, lastTerm: term - 1, isForced: true },
    { type: "timeout-now", term },
  ];
  return kinds[Math.floor(random.next() * kinds.length)] ?? { type: "timeout-now", term };
}
