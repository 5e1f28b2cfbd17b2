/**
 * Parses Compose files in a separate thread. A large file takes seconds to parse, and blocking the main thread that
 * long would make the manager appear dead. The thread starts on demand and exits when idle. Files are parsed one at a
 * time, and a timeout terminates the thread.
 */
import type { Worker } from "node:worker_threads";
import { ClusterError } from "../../../core/errors.ts";
import { oneAtATime } from "../../../net/wait.ts";
import type { ComposeInput, ConvertedStack } from "../../specs/stacks/compose/model.ts";
import { type WorkerClient, workerClient } from "../../platform/host/worker-client.ts";

/** Parse timeout: twenty times what the largest allowed file needs. */
const DEADLINE_MS = 60_000;
const IDLE_MS = 60_000;
/** Maximum number of queued requests. */
const WAITING_MAX = 20;

export type ComposeThread = {
  /**
   * Runs `convertStack` in the thread, and passes on its errors.
   * @throws {ClusterError} with code `busy` if too many requests are queued, or `invalid-argument` if parsing times
   * out.
   */
  read(input: ComposeInput): Promise<ConvertedStack>;
  close(): Promise<void>;
};

type Thread = { worker: Worker; client: WorkerClient<ComposeInput, ConvertedStack, never> };

export function createComposeThread(
  spawn: () => Worker,
  { deadlineMs = DEADLINE_MS, idleMs = IDLE_MS }: { deadlineMs?: number; idleMs?: number } = {},
): ComposeThread {
  let thread: Thread | undefined;
  const inTurn = oneAtATime();
  let count = 0;
  let idleTimer: Timer | undefined;

  const terminate = async () => {
    const current = thread;
    thread = undefined;
    await current?.worker.terminate();
  };
  const startThread = (): Thread => {
    const worker = spawn();
    const started: Thread = { worker, client: workerClient(worker, "compose") };
    started.client.onExit(() => {
      if (thread === started) thread = undefined;
    });
    return started;
  };
  const readNow = async (input: ComposeInput): Promise<ConvertedStack> => {
    thread ??= startThread();
    try {
      return await thread.client.request(input, { timeoutMs: deadlineMs });
    } catch (error) {
      if (!(error instanceof ClusterError) || error.code !== "deadline") throw error;
      await terminate();
      throw new ClusterError(
        "invalid-argument",
        `Cannot read the compose files: parsing took more than ${deadlineMs / 1_000} s; split the stack or shorten its long lists`,
      );
    }
  };

  return {
    read: async (input) => {
      if (count > WAITING_MAX) {
        const message = `Cannot read the compose files now: ${count} other stacks are being read; try again later`;
        throw new ClusterError("busy", message);
      }
      clearTimeout(idleTimer);
      count += 1;
      try {
        return await inTurn(() => readNow(input));
      } finally {
        count -= 1;
        if (count === 0) idleTimer = setTimeout(() => void terminate(), idleMs).unref();
      }
    },
    close: async () => {
      clearTimeout(idleTimer);
      await terminate();
    },
  };
}
