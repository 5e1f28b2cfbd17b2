/**
 * What this host and its tasks use: looked at every two minutes for the curves, and whenever somebody asks for now.
 * Both are the difference of two readings of the kernel's counters, so that nothing runs in between.
 *
 * 1. Where there is no reading before, nothing is told: a number that covers all time since a program's start would be
 *    taken for a peak.
 * 2. Who asks while another one is being answered gets the same answer.
 */
import type { TaskUse, Use, UseHere } from "../../net/rpc/methods.ts";
import type { Counters } from "./counters.ts";
import type { Space } from "./host-counters.ts";
import { openPast } from "./history.ts";

const PERIOD_MS = 120_000;
/** A host that has just started has its first point soon: who has set it up looks at it. */
const FIRST_MS = 15_000;
/** The least time between two readings that says something of now, and the longest that still does. */
const NOW_MS_MIN = 1_000;
const NOW_MS_MAX = 20_000;

/** A task's container that runs. */
export type Running = { taskId: string; id: string; pid: number };
export type SamplerPorts = {
  /** Where the files of the last hours lie. */
  dir: string;
  running(): Iterable<Running>;
  host(): Counters | undefined;
  container(one: Running): Counters | undefined;
  /** Of the disk that the engine's data are on. */
  space(): Space | undefined;
  nowMs(): number;
  /** Goes on evenly, whatever is done to the host's clock. */
  steadyMs(): number;
  sleep(ms: number): Promise<void>;
};
export type Sampler = {
  /** `past`: also the curve of the host, or of a task by its id. */
  use(past?: string): Promise<UseHere>;
  /** One point of the curves. */
  sample(): void;
  /** What was gathered is no more: the node leaves its cluster. */
  forget(): void;
  stop(): void;
};

type Reading = {
  steadyMs: number;
  host: Counters | undefined;
  /** By container. */
  containers: Map<string, { taskId: string; counters: Counters }>;
};

export function startSampler(ports: SamplerPorts): Sampler {
  const past = openPast(ports.dir);
  let sampled = readAll(ports);
  let looked: Reading | undefined;
  let answer: Promise<UseHere> | undefined;

  const sample = () => {
    const reading = readAll(ports);
    const { host, tasks } = between(sampled, reading);
    sampled = reading;
    past.add(ports.nowMs(), host, new Map(tasks.map(({ taskId, ...use }) => [taskId, use])));
  };
  const look = async (): Promise<UseHere> => {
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

function readAll(ports: SamplerPorts): Reading {
  const containers: Reading["containers"] = new Map();
  for (const one of ports.running()) {
    const counters = ports.container(one);
    if (counters) containers.set(one.id, { taskId: one.taskId, counters });
  }
  return { steadyMs: ports.steadyMs(), host: ports.host(), containers };
}

function between(before: Reading, after: Reading): { host?: Use; tasks: TaskUse[] } {
  const seconds = (after.steadyMs - before.steadyMs) / 1_000;
  const host = useBetween(before.host, after.host, seconds);
  const tasks = [...after.containers].flatMap(([id, { taskId, counters }]) => {
    const use = useBetween(before.containers.get(id)?.counters, counters, seconds);
    return use ? [{ taskId, ...use }] : [];
  });
  return { ...(host ? { host } : {}), tasks };
}

function useBetween(
  before: Counters | undefined,
  after: Counters | undefined,
  seconds: number,
): Use | undefined {
  if (!before || !after || seconds <= 0) return undefined;
  /** Undefined also when it has begun anew, as an interface does that was made again. */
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
