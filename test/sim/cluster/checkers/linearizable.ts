/**
 * Checks linearizability in two ways. First, each operation records the Raft index at which it took effect, and that
 * order must be consistent with real time and the values seen. Second, register histories (a label on each node) go
 * through the search in test/checkers.
 */
import { checkLinearizability, type Operation } from "../../../checkers/linearizability.ts";
import type { Report } from "../../checkers/report.ts";
import { type History, objectAt } from "../history.ts";

/** A successful operation, with virtual times. */
export type WitnessedOperation = {
  kind: "read" | "write";
  startMs: number;
  endMs: number;
  /** The index of the written entry, or of the view that was read. */
  index: number;
  /** For a read: the objects seen, each with its version, or undefined if it was absent. */
  seen: { key: string; version: number | undefined }[];
};

export function checkWitnesses(
  history: History,
  operations: readonly WitnessedOperation[],
  report: Report,
): void {
  const byEnd = [...operations].sort((a, b) => a.endMs - b.endMs);
  const byStart = [...operations].sort((a, b) => a.startMs - b.startMs);
  let ended = 0;
  let floor = 0;
  for (const operation of byStart) {
    // Find the highest index among the operations that ended before this one began.
    for (let next = byEnd[ended]; next && next.endMs < operation.startMs; next = byEnd[++ended]) {
      floor = Math.max(floor, next.index);
    }
    const { kind, index, startMs } = operation;
    if (index < floor || (kind === "write" && index === floor)) {
      report(
        "linearizable",
        `a ${kind} that began at ${startMs.toFixed(0)} ms took effect at ${index}, after ${floor} was known`,
      );
    }
    for (const { key, version } of operation.seen) {
      const expected = objectAt(history, key, index)?.version;
      if (expected === version) continue;
      report(
        "linearizable",
        `a read at ${index} saw version ${version} of ${key}, not ${expected}`,
      );
    }
  }
}

export function checkRegisters(operations: readonly Operation[], report: Report): void {
  for (const { key, message } of checkLinearizability(operations).violations) {
    report("linearizable", `register ${key}: ${message}`);
  }
}
