/**
 * Samples the resource usage of this host and its tasks. It samples every two minutes for the history, and on request
 * for current values. Each sample is the difference between two readings of the kernel's counters, so nothing needs to
 * run in between.
 *
 * A container without an earlier reading is omitted, because its total since startup would look like a spike.
 * Concurrent requests share one measurement.
 */
import type { TaskUsage, ResourceUsage, LocalUsage } from "../../net/rpc/methods.ts";
import type { Counters } from "./counters.ts";
import type { Space } from "./host-counters.ts";
import { openUsageHistory } from "./history.ts";

const PERIOD_MS = 120_000;
/** The first sample is taken early, so that a newly installed host soon has a chart. */
const FIRST_MS = 15_000;
/**
 * Current usage is computed from two counter readings. These are the minimum and maximum time between those readings.
 */
const NOW_MS_MIN = 1_000;
const NOW_MS_MAX = 20_000;

/** A task's running container. */
export type RunningContainer = { taskId: string; id: string; pid: number };
export type SamplerDeps = {
  /** The directory of the history files. */
  dir: string;
  running(): Iterable<RunningContainer>;
  host(): Counters | undefined;
  container(one: RunningContainer): Counters | undefined;
  /** Returns the size and free space of the disk that holds the engine's data. */
  space(): Space | undefined;
  nowMs(): number;
  /** A monotonic clock. */
  steadyMs(): number;
  sleep(ms: number): Promise<void>;
};
export type Sampler = {
  /**
   * Returns the current resource usage. If `past` is "host" or a task ID, the usage history of that host or task is
   * included.
   */
  use(past?: string): Promise<LocalUsage>;
  /** Adds one sample to the history. */
  sample(): void;
  /** Deletes the history. Called when the node leaves its cluster. */
  forget(): void;
  stop(): void;
};

type Reading = {
  steadyMs: number;
  host: Counters | undefined;
  /** The counters of each task container, by container ID. */
  containers: Map<string, { taskId: string; counters: Counters }>;
};

export function startSampler(ports: SamplerDeps): Sampler {
  const past = openUsageHistory(ports.dir);
  let sampled = readAll(ports);
  let looked: Reading | undefined;
  let answer: Promise<LocalUsage> | undefined;

  const sample = () => {
    const reading = readAll(ports);
    const { host, tasks } = between(sampled, reading);
    sampled = reading;
    past.add(ports.nowMs(), host, new Map(tasks.map(({ taskId, ...use }) => [taskId, use])));
  };
  const look = async (): Promise<LocalUsage> => {
    const age = looked ? ports.steadyMs() - looked.steadyMs : Infinity;
    if (!looked || age > NOW_MS_MAX) looked = readAll(ports);
    if (age < NOW_MS_MIN || age > NOW_MS_MAX) await ports.sleep(NOW_MS_MIN);
    const reading = readAll(ports);
    const { host, tasks } = between(looked, reading);
    looked = reading;
    const space = ports.space();
    return { ...(host ? { host: { ...host, ...(space ? { space } : {}) } } : {}), tasks };
  };
  const first = setTimeout(sample, FIRST_MS);
  const timer = setInterval(sample, PERIOD_MS);

  return {
    use: async (of) => {
      answer ??= look().finally(() => {
        answer = undefined;
      });
      const now = await answer;
      if (of === undefined) return now;
      return { ...now, past: past.of(of === "host" ? undefined : of, ports.nowMs()) };
    },
    sample,
    forget: past.forget,
    stop: () => {
      clearTimeout(first);
      clearInterval(timer);
      past.flush();
    },
  };
}

function readAll(ports: SamplerDeps): Reading {
  const containers: Reading["containers"] = new Map();
  for (const one of ports.running()) {
    const counters = ports.container(one);
    if (counters) containers.set(one.id, { taskId: one.taskId, counters });
  }
  return { steadyMs: ports.steadyMs(), host: ports.host(), containers };
}

function between(before: Reading, after: Reading): { host?: ResourceUsage; tasks: TaskUsage[] } {
  const seconds = (after.steadyMs - before.steadyMs) / 1_000;
  const host = usageBetween(before.host, after.host, seconds);
  const tasks = [...after.containers].flatMap(([id, { taskId, counters }]) => {
    const use = usageBetween(before.containers.get(id)?.counters, counters, seconds);
    return use ? [{ taskId, ...use }] : [];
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
