/**
 * Samples the resource usage of this host and its tasks. It samples every two minutes for the history, and on request
 * for current values. Each sample is the difference between two readings of the kernel's counters, so nothing needs to
 * run in between.
 *
 * A container without an earlier reading is omitted, because its total since startup would look like a spike.
 * Concurrent requests share one measurement.
 */
import type { TaskUsage, ResourceUsage, LocalUsage } from "../../../net/rpc/methods.ts";
import type { Counters } from "./counters.ts";
import type { Space } from "./host-counters.ts";
import { openUsageHistory } from "./history.ts";

const PERIOD_MS = 120_000;
/** The first sample is taken early, so that a newly installed host soon has a chart. */
const FIRST_SAMPLE_MS = 15_000;
/**
 * Current usage is computed from two counter readings. These are the minimum and maximum time between those readings.
 */
const READING_GAP_MS_MIN = 1_000;
const READING_GAP_MS_MAX = 20_000;

/** A task's running container. */
export type RunningContainer = { taskId: string; id: string; pid: number };
export type SamplerDeps = {
  /** The directory of the history files. */
  dir: string;
  running(): Iterable<RunningContainer>;
  host(): Counters | undefined;
  container(container: RunningContainer): Counters | undefined;
  /** Returns the size and free space of the disk that holds the engine's data. */
  space(): Space | undefined;
  nowMs(): number;
  /** A monotonic clock. */
  monotonicMs(): number;
  sleep(ms: number): Promise<void>;
};
export type Sampler = {
  /**
   * Returns the current resource usage. If `historyOf` is "host" or a task ID, the result also includes the usage
   * history of that host or task.
   */
  usage(historyOf?: string): Promise<LocalUsage>;
  /** Adds one sample to the history. */
  sample(): void;
  /** Deletes the history. Called when the node leaves its cluster. */
  forget(): void;
  stop(): void;
};

type Reading = {
  monotonicMs: number;
  host: Counters | undefined;
  /** The counters of each task container, by container ID. */
  containers: Map<string, { taskId: string; counters: Counters }>;
};

export function startSampler(deps: SamplerDeps): Sampler {
  const history = openUsageHistory(deps.dir);
  let lastSample = readAll(deps);
  let lastReading: Reading | undefined;
  let inFlight: Promise<LocalUsage> | undefined;

  const sample = () => {
    const reading = readAll(deps);
    const { host, tasks } = computeUsage(lastSample, reading);
    lastSample = reading;
    history.add(deps.nowMs(), host, new Map(tasks.map(({ taskId, ...usage }) => [taskId, usage])));
  };
  const measure = async (): Promise<LocalUsage> => {
    const age = lastReading ? deps.monotonicMs() - lastReading.monotonicMs : Infinity;
    if (!lastReading || age > READING_GAP_MS_MAX) lastReading = readAll(deps);
    if (age < READING_GAP_MS_MIN || age > READING_GAP_MS_MAX) await deps.sleep(READING_GAP_MS_MIN);
    const reading = readAll(deps);
    const { host, tasks } = computeUsage(lastReading, reading);
    lastReading = reading;
    const space = deps.space();
    return { ...(host ? { host: { ...host, ...(space ? { space } : {}) } } : {}), tasks };
  };
  const first = setTimeout(sample, FIRST_SAMPLE_MS);
  const timer = setInterval(sample, PERIOD_MS);

  return {
    usage: async (historyOf) => {
      inFlight ??= measure().finally(() => {
        inFlight = undefined;
      });
      const current = await inFlight;
      if (historyOf === undefined) return current;
      return {
        ...current,
        past: history.of(historyOf === "host" ? undefined : historyOf, deps.nowMs()),
      };
    },
    sample,
    forget: history.forget,
    stop: () => {
      clearTimeout(first);
      clearInterval(timer);
      history.flush();
    },
  };
}

function readAll(deps: SamplerDeps): Reading {
  const containers: Reading["containers"] = new Map();
  for (const container of deps.running()) {
    const counters = deps.container(container);
    if (counters) containers.set(container.id, { taskId: container.taskId, counters });
  }
  return { monotonicMs: deps.monotonicMs(), host: deps.host(), containers };
}

function computeUsage(
  before: Reading,
  after: Reading,
): { host?: ResourceUsage; tasks: TaskUsage[] } {
  const seconds = (after.monotonicMs - before.monotonicMs) / 1_000;
  const host = usageBetween(before.host, after.host, seconds);
  const tasks = [...after.containers].flatMap(([id, { taskId, counters }]) => {
    const usage = usageBetween(before.containers.get(id)?.counters, counters, seconds);
    return usage ? [{ taskId, ...usage }] : [];
  });
  return { ...(host ? { host } : {}), tasks };
}

function usageBetween(
  before: Counters | undefined,
  after: Counters | undefined,
  seconds: number,
): ResourceUsage | undefined {
  if (!before || !after || seconds <= 0) return undefined;
  /**
   * Returns a counter's increase per second. Returns undefined if a reading is missing or the counter was reset, for
   * example because an interface was recreated.
   */
  const rate = (from: number | undefined, to: number | undefined) =>
    from === undefined || to === undefined || to < from ? undefined : (to - from) / seconds;
  const cpus = rate(before.cpuSeconds, after.cpuSeconds);
  const diskBytesPerS = rate(before.diskBytes, after.diskBytes);
  const networkBytesPerS = rate(before.networkBytes, after.networkBytes);
  if (cpus === undefined) return undefined;
  const { memoryBytes, memoryLimitBytes } = after;
  return {
    cpus,
    memoryBytes,
    ...(memoryLimitBytes === undefined ? {} : { memoryLimitBytes }),
    ...(diskBytesPerS === undefined ? {} : { diskBytesPerS }),
    ...(networkBytesPerS === undefined ? {} : { networkBytesPerS }),
  };
}
