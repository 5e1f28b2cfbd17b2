/** Keeps the pool mounted and free of leftovers, and runs the requests to create and enlarge it. */
import { access, constants, statfs } from "node:fs/promises";
import { backOffMs } from "../../../core/back-off.ts";
import { reasonOf } from "../../../core/errors.ts";
import type { QueryParams, QueryResult } from "../../../net/rpc/node-queries.ts";
import { DETAIL_LENGTH_MAX } from "../../../net/rpc/volume-schemas.ts";
import { oneAtATime, within } from "../../../net/wait.ts";
import type { Logger } from "../host/logger.ts";
import { runTool } from "./btrfs.ts";
import { keepAllocated, mountPool, readRecord } from "./mount.ts";
import { dropSentSnapshots, isMounted, isNearlyFull } from "./pool.ts";
import { emptyDanglingVolumes, removeLeftovers } from "./volume-files.ts";

const PERIOD_MS = 5_000;
const RETRY_MS_MAX = 30_000;
const ALLOCATION_PERIOD_MS = 600_000;
/** How long a request waits for a change, which then continues in the background. */
const WAIT_MS = 2_000;
const RESULT_KEPT_MS = 10_000;

type Change = QueryParams<"pool-change">;
type Outcome = QueryResult<"pool-change">;

export type PoolKeeper = {
  /** Resolves after the first attempt to mount the pool. */
  tried: Promise<void>;
  status(): Promise<QueryResult<"pool-here">>;
  /** Starts the change, or returns the state of an equal one that has started. */
  change(change: Change): Promise<Outcome>;
  stop(): void;
};

type Options = {
  pool: string;
  /** Returns the data directories of the engine's volumes. */
  volumeDirs(): Promise<string[]>;
  /** Called when the pool has appeared or disappeared. */
  onChange(): void;
  log: Logger;
  periodMs?: number;
};

const cut = (text: string) => text.slice(0, DETAIL_LENGTH_MAX);

export function startPoolKeeper(options: Options): PoolKeeper {
  const { pool, onChange, log, periodMs = PERIOD_MS } = options;
  const inTurn = oneAtATime();
  const tried = Promise.withResolvers<void>();
  let [failures, allocatedAtMs] = [0, Number.NEGATIVE_INFINITY];
  let [isClean, isTicking, isStopped] = [false, false, false];
  let problem: string | undefined;
  let timer: Timer | undefined;
  let job: { key: string; progress?: string; isOver?: true; done: Promise<Outcome> } | undefined;

  /** Returns false if the host has no pool. */
  const check = async (): Promise<boolean> => {
    const record = await readRecord(pool);
    if (!record) return false;
    if (!(await isMounted(pool))) {
      isClean = false;
      try {
        await mountPool(pool, record);
        log.info({ source: record.path }, "Mounted the pool");
      } finally {
        onChange();
      }
    }
    tried.resolve();
    if (await isNearlyFull(pool)) await dropSentSnapshots(pool);
    if (!isClean) await removeLeftovers(pool);
    isClean = true;
    if (performance.now() - allocatedAtMs < ALLOCATION_PERIOD_MS) return true;
    allocatedAtMs = performance.now();
    await keepAllocated(record);
    return true;
  };
  const tick = async () => {
    isTicking = true;
    try {
      isTicking = await inTurn(check);
      [failures, problem] = [0, undefined];
    } catch (error) {
      if (problem !== reasonOf(error))
        log.warn({ err: reasonOf(error) }, "Failed to mount or maintain the pool");
      [failures, problem] = [failures + 1, reasonOf(error)];
    }
    tried.resolve();
    if (isTicking && !isStopped)
      timer = setTimeout(() => void tick(), backOffMs(failures, periodMs, RETRY_MS_MAX)).unref();
  };
  void tick();

  const run = async ({ action, ...request }: Change): Promise<Outcome> => {
    const { createPool, growPool } = await import("./create.ts");
    try {
      if (action === "grow") await growPool(pool, request.sizeBytes);
      else await createPool(pool, request, (text) => job && (job.progress = cut(text)));
      const dirs = request.shouldReplace ? await options.volumeDirs() : [];
      return { state: "done", lostCount: await emptyDanglingVolumes(pool, dirs) };
    } catch (error) {
      return { state: "failed", detail: cut(reasonOf(error)) };
    } finally {
      onChange();
      if (!isTicking) void tick();
    }
  };

  return {
    tried: tried.promise,
    status: async () => {
      try {
        const { path: source } = (await readRecord(pool)) ?? {};
        if (source === undefined) return { state: "none" };
        if (!(await isMounted(pool)))
          return { state: "unmounted", source, detail: cut(problem ?? "it was unmounted") };
        const { blocks, bavail, bsize } = await statfs(pool);
        const facts = { source, sizeBytes: blocks * bsize, freeBytes: bavail * bsize };
        const detail = await faultOf(pool);
        if (detail !== undefined) return { state: "failed", ...facts, detail: cut(detail) };
        return { state: (await isNearlyFull(pool)) ? "full" : "ready", ...facts };
      } catch (error) {
        return { state: "failed", detail: cut(reasonOf(error)) };
      }
    },
    change: async (change) => {
      const key = JSON.stringify(change);
      const isStarted = job?.key !== key;
      if (isStarted && job && !job.isOver)
        return { state: "failed", detail: "another change of its pool is running: try again" };
      const own = (job = job && !isStarted ? job : { key, done: inTurn(() => run(change)) });
      const forget = () => job === own && (job = undefined);
      if (isStarted)
        void own.done.then(() => {
          own.isOver = true;
          setTimeout(forget, RESULT_KEPT_MS).unref();
        });
      const outcome = await within(own.done, WAIT_MS);
      if (outcome) forget();
      const working = { state: "working", ...(own.progress && { detail: own.progress }) } as const;
      return { ...(outcome ?? working), ...(isStarted && { isStarted }) };
    },
    stop: () => {
      isStopped = true;
      clearTimeout(timer);
    },
  };
}

async function faultOf(pool: string): Promise<string | undefined> {
  // btrfs turns read-only after an I/O error.
  if (await access(pool, constants.W_OK).then(() => false, Boolean))
    return 'it is read-only: see "dmesg" on that host';
  return runTool(["btrfs", "--version"]).then(() => undefined, reasonOf);
}
