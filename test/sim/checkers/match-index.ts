/** Checks that the newest leader never counts entries that a member lacks, such as those of a disk that was erased. */
import { lastIndex } from "../../../core/raft/log.ts";
import type { Raft } from "../../../core/raft/raft.ts";
import type { Report } from "./report.ts";

/** `raftOf` returns a node's state, or undefined while the node is down. */
export function matchIndexes(report: Report, raftOf: (nodeId: string) => Raft | undefined) {
  let newestTerm = 0;
  return {
    observe: (leader: Raft): void => {
      // A later leader may have replaced the entries that an earlier one still counts.
      if (leader.role !== "leader" || leader.term < newestTerm) return;
      newestTerm = leader.term;
      for (const [nodeId, { matchIndex, removal }] of leader.progress) {
        const member = raftOf(nodeId);
        if (removal || !member || lastIndex(member.log) >= matchIndex) continue;
        report(
          "match-index",
          `${leader.nodeId} counts ${matchIndex} for ${nodeId}, whose log ends at ${lastIndex(member.log)}`,
        );
      }
    },
  };
}
