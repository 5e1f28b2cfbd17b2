/** Keeps an operation from overwriting a volume before its node has said whether the cluster's state is outdated. */
import type { NodeId } from "../../core/ids.ts";

/** A node whose reports fail must still be able to restore. */
const WAIT_MS_MAX = 15_000;

export type ReportGate = {
  /** Returns the function to call once the report that has just arrived is applied. */
  receive(nodeId: NodeId): () => void;
  /** Reports whether the node has yet to report its volumes in its present session. */
  isClosed(nodeId: NodeId): boolean;
};

export function createReportGate(sessionOf: (nodeId: NodeId) => object | undefined): ReportGate {
  const opensAtMs = new WeakMap<object, number>();
  return {
    receive: (nodeId) => {
      const session = sessionOf(nodeId);
      return () => session && opensAtMs.set(session, Number.NEGATIVE_INFINITY);
    },
    isClosed: (nodeId) => {
      const [session, nowMs] = [sessionOf(nodeId), performance.now()];
      return session !== undefined && nowMs < opensAtMs.getOrInsert(session, nowMs + WAIT_MS_MAX);
    },
  };
}
