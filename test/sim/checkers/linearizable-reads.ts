/**
 * Checks that a read index covers every write acknowledged, and every read completed, before the read began. Source:
 * thesis §6.4.
 */
import type { Report } from "./report.ts";

export function linearizableReads(report: Report) {
  let highestAnswered = 0;
  let count = 0;
  return {
    /** Returns the lowest index that a read starting now may return. */
    begin: (acknowledgedIndex: number): number => Math.max(acknowledgedIndex, highestAnswered),
    end: (nodeId: string, index: number, atLeast: number): void => {
      count++;
      if (index < atLeast) {
        report(
          "linearizable-reads",
          `${nodeId} read at ${index}, but ${atLeast} was already visible`,
        );
      }
      highestAnswered = Math.max(highestAnswered, index);
    },
    count: () => count,
  };
}
