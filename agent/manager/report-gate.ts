/** Keeps an operation from overwriting a volume before its node has said whether the cluster's state is outdated. */
import type { NodeId } from "../../core/ids.ts";
import type { JobRequest } from "../../net/rpc/backup-schemas.ts";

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

const OVERWRITING: readonly JobRequest["job"]["type"][] = ["prepare-restore", "restore", "load"];

/** Holds back the steps of a restore until the node's report has had the chance to cancel it. */
export const afterReport =
  <T>(send: (nodeId: NodeId, request: JobRequest) => Promise<T>, gate: ReportGate) =>
  async (nodeId: NodeId, request: JobRequest) =>
    OVERWRITING.includes(request.job.type) && !request.shouldAbort && gate.isClosed(nodeId)
      ? { problem: "it has not reported its volumes" }
      : send(nodeId, request);
