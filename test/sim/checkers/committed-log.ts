/**
 * Checks that all nodes commit the same entry at each index (state machine safety), and that every later leader has it
 * (leader completeness). Source: Raft paper, figure 3.
 */
import type { Entry } from "../../../core/raft/messages.ts";
import { entryAt, termAt } from "../../../core/raft/log.ts";
import type { Raft } from "../../../core/raft/raft.ts";
import type { Report } from "./report.ts";

export function committedLog(report: Report) {
  const committed: (Entry | undefined)[] = [];
  let newestTerm = 0;
  return {
    /** Checks a node's entries committed after `seenIndex`, and returns the new `seenIndex`. */
    observe: (raft: Raft, seenIndex: number): number => {
      const { log } = raft;
      for (let index = Math.max(seenIndex, log.base.index) + 1; index <= log.commitIndex; index++) {
        const entry = entryAt(log, index);
        if (!entry) {
          report("committed-log", `${raft.nodeId} commits ${index}, which it does not have`);
          break;
        }
        const known = committed[index];
        if (!known) committed[index] = entry;
        else if (known.term !== entry.term || !isSameData(known, entry)) {
          report(
            "committed-log",
            `${raft.nodeId} commits (${index}, term ${entry.term}), others (${index}, term ${known.term})`,
          );
        }
      }
      return log.commitIndex;
    },
    observeLeader: (raft: Raft): void => {
      // A leader that has already been superseded need not have its successor's entries.
      if (raft.term < newestTerm) return;
      newestTerm = raft.term;
      for (let index = raft.log.base.index + 1; index < committed.length; index++) {
        const entry = committed[index];
        if (entry && termAt(raft.log, index) !== entry.term) {
          report(
            "leader-completeness",
            `${raft.nodeId} leads term ${raft.term} without (${index}, term ${entry.term})`,
          );
          return;
        }
      }
    },
    at: (index: number): Entry | undefined => committed[index],
    lastIndex: () => committed.length - 1,
  };
}

export function isSameData(a: Entry, b: Entry): boolean {
  if (a.data === b.data) return true;
  if (a.type !== b.type || a.data.length !== b.data.length) return false;
  return a.data.every((byte, i) => byte === b.data[i]);
}
