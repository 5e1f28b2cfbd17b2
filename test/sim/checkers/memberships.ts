/**
 * Checks that every node and every snapshot has the members that the committed log gives for that index. Source: thesis
 * §4.1.
 */
import { decodeConfiguration, encodeConfiguration } from "../../../core/raft/configuration.ts";
import type { Configuration } from "../../../core/raft/messages.ts";
import type { Raft } from "../../../core/raft/raft.ts";
import type { committedLog } from "./committed-log.ts";
import type { Report } from "./report.ts";

export function memberships(report: Report, committed: ReturnType<typeof committedLog>) {
  /** The configurations and snapshots already checked. A changed configuration is always a new object. */
  const seen = new WeakSet<object>();
  const expect = (who: string, index: number, found: Configuration): void => {
    const wanted = committedAt(committed, index);
    if (!wanted || isSame(wanted, found)) return;
    report("memberships", `${who} at ${index} has ${names(found)}, the log ${names(wanted)}`);
  };
  return {
    observe: (raft: Raft): void => {
      const { configuration, configurationIndex, log, snapshot } = raft;
      if (configurationIndex <= log.commitIndex && !seen.has(configuration)) {
        seen.add(configuration);
        expect(raft.nodeId, log.commitIndex, configuration);
      }
      if (snapshot && !seen.has(snapshot)) {
        seen.add(snapshot);
        expect(`the snapshot of ${raft.nodeId}`, snapshot.index, snapshot.configuration);
      }
    },
  };
}

/** Returns the committed configuration at `index`, or undefined if those entries have not been observed yet. */
function committedAt(
  committed: ReturnType<typeof committedLog>,
  index: number,
): Configuration | undefined {
  for (let at = index; at > 0; at--) {
    const entry = committed.at(at);
    if (!entry) return undefined;
    if (entry.type === "configuration") return decodeConfiguration(entry.data);
  }
  return undefined;
}

function isSame(a: Configuration, b: Configuration): boolean {
  return Buffer.compare(encodeConfiguration(a), encodeConfiguration(b)) === 0;
}

function names(configuration: Configuration): string {
  return configuration.members
    .map(({ nodeId, isLearner }) => (isLearner ? `(${nodeId})` : nodeId))
    .join(" ");
}
