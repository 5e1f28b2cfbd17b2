/**
 * The restic jobs of this node. The leader repeats the same request to poll a job, so a lost response or a new leader
 * finds the job that is already running, and a restarted agent starts it again.
 */
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import {
  JOB_MESSAGE_LENGTH_MAX,
  type JobRequest,
  type JobStatus,
} from "../../../../net/rpc/backup-schemas.ts";
import { within } from "../../../../net/wait.ts";
import { provideStoredImage } from "./container.ts";
import { isListing, type JobContext, runJob } from "./jobs.ts";
import { unreadableText } from "./unreadable.ts";

/** A job is aborted if no manager has polled it for this long. */
export const JOB_LEASE_MS = 45_000;
/** How long a request waits for the job to end. */
const POLL_WAIT_MS = 1_000;
/** How long the outcome of a job is kept, so that a repeated request does not run it again. */
const OUTCOME_KEPT_MS = 120_000;
/** The limit applies separately to listings, which viewers can start, and to the jobs of operations. */
const RUNNING_JOBS_MAX = 8;

type Entry = {
  status: JobStatus;
  isListing: boolean;
  isRunning: boolean;
  abort: AbortController;
  lease: NodeJS.Timeout;
  ended: Promise<void>;
  preloading?: Promise<void>;
};

export type JobTable = (request: JobRequest) => Promise<JobStatus>;

export function createJobTable(
  {
    loadImage,
    ...node
  }: Pick<JobContext, "socketPath" | "nodeId" | "sandboxStep"> & {
    loadImage?: (reference: string) => Promise<void>;
  },
  { run = runJob, leaseMs = JOB_LEASE_MS } = {},
): JobTable {
  const entries = new Map<string, Entry>();

  const start = (request: JobRequest): Entry => {
    const abort = new AbortController();
    const abortAfter = (delayMs: number, message: () => string) =>
      setTimeout(() => abort.abort(new ClusterError("deadline", message())), delayMs);
    let isWaitingForDump = false;
    const onDumpWait = (isWaiting: boolean) => void (isWaitingForDump = isWaiting);
    const limit = `within ${request.timeoutMs / 1_000} s`;
    const deadline = abortAfter(request.timeoutMs, () =>
      isWaitingForDump
        ? `the dump command did not finish ${limit}, and was ended: check the command, or raise the backup timeout`
        : request.job.type === "load" || request.job.type === "verify"
          ? `restic or the service did not finish ${limit}: check the repository and the load or check command, or raise the backup timeout`
          : `restic did not finish ${limit}: check the repository, or raise the backup timeout`,
    );
    const onProgress: JobContext["onProgress"] = (progress) => {
      if (entry.isRunning) entry.status = { progress };
    };
    const loadAndRun = async () => {
      if (loadImage) await provideStoredImage(node.socketPath, request.access.image, loadImage);
      abort.signal.throwIfAborted();
      return run({ ...node, signal: abort.signal, onProgress, onDumpWait }, request);
    };
    const ended = loadAndRun()
      .then(
        (result): JobStatus => ({ result }),
        (error: unknown): JobStatus => ({
          error: reasonOf(abort.signal.reason ?? error).slice(0, JOB_MESSAGE_LENGTH_MAX),
          ...(unreadableText(error) !== undefined && { isUnreadable: true }),
        }),
      )
      .then((status) => {
        Object.assign(entry, { status, isRunning: false });
        clearTimeout(deadline);
        clearTimeout(entry.lease);
        setTimeout(() => entries.delete(request.id), OUTCOME_KEPT_MS).unref();
      });
    const entry: Entry = {
      status: {},
      isListing: isListing(request.job),
      isRunning: true,
      abort,
      lease: abortAfter(leaseMs, () => "the node lost contact with the leader"),
      ended,
    };
    entries.set(request.id, entry);
    return entry;
  };

  return async (request) => {
    let entry = entries.get(request.id);
    if (!entry) {
      if (request.shouldAbort) return { error: "the job was aborted" };
      const similar = [...entries.values()].filter(
        (other) => other.isRunning && other.isListing === isListing(request.job),
      );
      if (similar.length < RUNNING_JOBS_MAX) entry = start(request);
      else if (isListing(request.job)) {
        return {
          error: `the node is already listing ${RUNNING_JOBS_MAX} repositories: try again later`,
        };
      }
    }
    // A job that has to wait for capacity starts with a later request.
    if (!entry) return Bun.sleep(POLL_WAIT_MS).then(() => ({}));
    if (request.shouldAbort) entry.abort.abort(new ClusterError("docker", "the job was aborted"));
    if (entry.isRunning) entry.lease.refresh();
    // After a failure, the task loads the image itself, and reports the reason.
    if (entry.isRunning && loadImage && request.preload !== undefined)
      entry.preloading ??= provideStoredImage(node.socketPath, request.preload, loadImage).catch(
        () => {},
      );
    await within(entry.ended, POLL_WAIT_MS);
    if (entry.isListing && !entry.isRunning) entries.delete(request.id);
    return entry.status;
  };
}
