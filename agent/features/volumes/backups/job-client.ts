/** Runs a restic job on a node from a manager, by polling it until it ends. */
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import type {
  JobProgress,
  JobRequest,
  JobResult,
  JobStatus,
} from "../../../../net/rpc/backup-schemas.ts";
import { JOB_LEASE_MS } from "./job-table.ts";
import { UNREADABLE } from "./unreadable.ts";

/** This exceeds the job's lease, so an unreachable node has normally aborted its job before a fence is lifted. */
const UNREACHABLE_MS_MAX = JOB_LEASE_MS + 15_000;
const ABORT_WAIT_MS = 90_000;
const RETRY_MS = 500;

/** Sends a request to a node. `problem` explains why there is no response. */
export type SendJob = (
  nodeId: NodeId,
  request: JobRequest,
) => Promise<{ result: JobStatus } | { problem: string }>;

export type JobOptions = {
  /** Stops polling without aborting the job, so that the next leader can continue it. */
  signal?: AbortSignal;
  /** Aborts the job. */
  cancelled?: AbortSignal;
  unreachableMsMax?: number;
  /** Returns the image to load meanwhile, once there is one. */
  preload?(): string | undefined;
  onProgress?(progress: JobProgress): Promise<void>;
};

/** @throws {ClusterError} with code `failed-precondition` if the job fails or its node stays unreachable. */
export async function runJobOn(
  send: SendJob,
  nodeId: NodeId,
  request: Omit<JobRequest, "shouldAbort">,
  {
    signal,
    cancelled,
    unreachableMsMax = UNREACHABLE_MS_MAX,
    onProgress,
    preload,
  }: JobOptions = {},
): Promise<JobResult> {
  let reachedAtMs = performance.now();
  // The node enforces the job's deadline. This one also ends a job that keeps being restarted.
  let deadlineMs = reachedAtMs + request.timeoutMs + ABORT_WAIT_MS;
  for (;;) {
    signal?.throwIfAborted();
    const shouldAbort = cancelled?.aborted === true;
    if (shouldAbort) deadlineMs = Math.min(deadlineMs, performance.now() + ABORT_WAIT_MS);
    const image = preload?.();
    const response = await send(nodeId, {
      ...request,
      shouldAbort,
      ...(image && { preload: image }),
    });
    if ("result" in response) {
      const { result, error, isUnreadable, progress } = response.result;
      if (result) return result;
      if (error !== undefined && isUnreadable)
        throw new ClusterError("failed-precondition", error, UNREADABLE);
      if (error !== undefined) throw shouldAbort ? cancelled.reason : refusal(error);
      reachedAtMs = performance.now();
      if (progress) await onProgress?.(progress);
    } else if (performance.now() - reachedAtMs >= unreachableMsMax) {
      throw refusal(`the node is unreachable: ${response.problem}`);
    } else await Bun.sleep(RETRY_MS);
    if (performance.now() > deadlineMs) throw refusal("the node did not end the job in time");
  }
}
