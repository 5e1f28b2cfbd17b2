/**
 * Holds the status of overlay networking: the current error and the repair counts. Each distinct error is sent to the
 * main thread only once.
 */
import { reasonOf } from "../../core/errors.ts";
import type { DriftCounts } from "./kernel/drift.ts";
import type { MeshOutput, MeshStatus } from "./protocol.ts";

export type Report = {
  fail(error: unknown): void;
  /** Like `fail`, for an error that has ended a round before it had applied the endpoint table. */
  roundFailed: (error: unknown) => void;
  /**
   * Records a completed reconciliation. `problem` is its IPv6 or link error, if any, and `conflicts` describes the
   * entries that it skipped.
   */
  roundCompleted(problem: string | undefined, conflicts: readonly string[]): void;
  setDeletedBridges(names: string[]): void;
  repaired(counts: DriftCounts): void;
  status(): Omit<MeshStatus, "backend" | "notes">;
};

/** Creates the overlay networking status, initially without errors or repairs. */
export function createReport(notify: (output: MeshOutput) => void): Report {
  let lastError: string | undefined;
  let hasConflicts = false;
  let isStalled = false;
  let deletedBridges: string[] = [];
  const repairs: Record<string, number> = {};
  const fail = (error: unknown) => {
    const message = reasonOf(error);
    const isNew = message !== lastError;
    lastError = message;
    hasConflicts = false;
    if (isNew)
      notify({
        type: "apply-failed",
        message,
        ...(deletedBridges.length > 0 && { isLasting: true }),
      });
  };
  return {
    fail,
    roundFailed: (error) => {
      isStalled = true;
      fail(error);
    },
    roundCompleted: (problem, conflicts) => {
      isStalled = false;
      if (deletedBridges.length > 0)
        fail(
          new Error(
            `Containers are cut off from their overlay network, because its bridge was deleted: ${deletedBridges.join(", ")}. Restart Docker to create it again`,
          ),
        );
      else if (problem !== undefined) fail(new Error(problem));
      else {
        hasConflicts = conflicts.length > 0;
        lastError = hasConflicts
          ? `Skipped invalid or conflicting entries while configuring overlay networks: ${conflicts.join("; ")}`
          : undefined;
      }
    },
    setDeletedBridges: (names) => {
      deletedBridges = names;
    },
    repaired: (counts) => {
      const summaries: string[] = [];
      for (const [kind, count] of Object.entries(counts)) {
        if (count === 0) continue;
        repairs[kind] = (repairs[kind] ?? 0) + count;
        summaries.push(`${kind}: ${count}`);
      }
      if (summaries.length > 0) notify({ type: "repaired", what: summaries });
    },
    status: () => ({
      repairs: { ...repairs },
      ...(lastError === undefined ? {} : { lastError }),
      ...(hasConflicts ? { hasConflicts } : {}),
      ...(isStalled ? { isStalled } : {}),
      ...(deletedBridges.length > 0 && { deletedBridges }),
    }),
  };
}
