/** Measures the disk usage of volumes with `du`, in the background, and caches the results. */
import { setPriority } from "node:os";
import { within } from "../../../../net/wait.ts";
import { createSerialQueue } from "../../../platform/host/serial-queue.ts";

/** A volume that takes longer is measured again in a separate queue, so that it does not delay the small ones. */
const QUICK_MS = 1_000;
const SLOW_MS = 30 * 60_000;
/** The longest delay of a timer. Each measurement has its own timeout, so the queues need none. */
const NEVER_MS = 2 ** 31 - 1;
const CACHE_MS_MIN = 2_000;
/** A result is reused for this many times as long as it took, which limits the load of repeated listings. */
const CACHE_FACTOR = 20;
const LOWEST_PRIORITY = 19;

export type Size = { sizeBytes?: number; isMeasuring?: true };
export type Sizes = {
  /** Starts the measurements that are due, waits for them for up to `waitMs`, and returns the latest known sizes. */
  of(paths: readonly string[], waitMs: number): Promise<Map<string, Size>>;
  /** Forgets the sizes of all other directories. */
  retain(paths: ReadonlySet<string>): void;
};

/** Returns the size in bytes, "timeout", or undefined if the directory cannot be measured. */
type Measure = (path: string, timeoutMs: number) => Promise<number | "timeout" | undefined>;
type Entry = { sizeBytes?: number; dueAtMs: number; isSlow: boolean; pending?: Promise<void> };

export function createSizes(measure: Measure = diskUsage): Sizes {
  const entries = new Map<string, Entry>();
  const [quick, slow] = [createSerialQueue(NEVER_MS), createSerialQueue(NEVER_MS)];

  const attempt = async (path: string, entry: Entry, timeoutMs: number) => {
    if (entries.get(path) !== entry) return true;
    const startedAtMs = performance.now();
    const result = await measure(path, timeoutMs);
    const tookMs = performance.now() - startedAtMs;
    entry.isSlow = tookMs >= QUICK_MS;
    entry.dueAtMs = performance.now() + Math.max(CACHE_MS_MIN, CACHE_FACTOR * tookMs);
    if (typeof result === "number") entry.sizeBytes = result;
    else if (result === undefined) delete entry.sizeBytes;
    return result !== "timeout";
  };
  const refresh = async (path: string, entry: Entry) => {
    const isDone = !entry.isSlow && (await quick(() => attempt(path, entry, QUICK_MS)));
    if (!isDone) await slow(() => attempt(path, entry, SLOW_MS));
    delete entry.pending;
  };

  return {
    of: async (paths, waitMs) => {
      const wanted = paths.map((path) => {
        const entry = entries.getOrInsert(path, { dueAtMs: 0, isSlow: false });
        if (performance.now() >= entry.dueAtMs) entry.pending ??= refresh(path, entry);
        return { path, entry };
      });
      const pending = wanted.flatMap(({ entry }) => (entry.isSlow ? [] : (entry.pending ?? [])));
      await within(Promise.all(pending), waitMs);
      return new Map(wanted.map(({ path, entry }) => [path, sizeOf(entry)]));
    },
    retain: (paths) => {
      for (const path of entries.keys()) if (!paths.has(path)) entries.delete(path);
    },
  };
}

function sizeOf({ sizeBytes, pending }: Entry): Size {
  return {
    ...(sizeBytes === undefined ? {} : { sizeBytes }),
    ...(pending && { isMeasuring: true }),
  };
}

async function diskUsage(path: string, timeoutMs: number): ReturnType<Measure> {
  try {
    // The trailing slash makes du follow the path if it is a symbolic link.
    const du = Bun.spawn(["du", "-skx", "--", `${path}/`], {
      stderr: "ignore",
      timeout: timeoutMs,
    });
    lowerPriority(du.pid);
    const [output] = await Promise.all([du.stdout.text(), du.exited]);
    if (du.signalCode !== null) return "timeout";
    // The exit code is ignored, because du also fails if a file disappears while it runs.
    const kibibytes = /^\d+/.exec(output)?.[0];
    return kibibytes === undefined ? undefined : Number(kibibytes) * 1_024;
  } catch {
    // du is not installed, or the host cannot start another process.
    return undefined;
  }
}

function lowerPriority(pid: number): void {
  try {
    setPriority(pid, LOWEST_PRIORITY);
  } catch {
    // The process has already exited.
  }
}
