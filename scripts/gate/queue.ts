/** Runs jobs concurrently within a CPU budget, so that jobs that mostly wait overlap with the others. */
import type { Job } from "./jobs.ts";

/** The share of the cores that recorded loads may add up to. The rest absorbs bursts and the kernel's own work. */
const CPU_SHARE = 0.95;
/** Even a job that mostly waits has bursts, such as the start of its lab. */
const JOBS_PER_CORE_MAX = 2;
/** Two jobs share the machine whatever their loads: no job keeps two cores busy for long. */
const JOBS_MIN = 2;

const loadOf = (job: Job) => job.cpuSeconds / Math.max(1, job.seconds);

function canStart(job: Job, running: readonly Job[], cores: number): boolean {
  if (running.length === 0) return true;
  if (job.isExclusive || running.some((other) => other.isExclusive)) return false;
  if (running.length < Math.min(JOBS_MIN, cores)) return true;
  const load = running.reduce((sum, other) => sum + loadOf(other), loadOf(job));
  return running.length < JOBS_PER_CORE_MAX * cores && load <= CPU_SHARE * cores;
}

/** Starts the first waiting job that fits, until all have finished. `run` must not reject. */
export async function runQueue(
  jobs: readonly Job[],
  cores: number,
  run: (job: Job) => Promise<void>,
): Promise<void> {
  const waiting = new Set(jobs);
  const running = new Map<Job, Promise<unknown>>();
  while (waiting.size > 0 || running.size > 0) {
    const next = [...waiting].find((job) => canStart(job, [...running.keys()], cores));
    if (next === undefined) {
      await Promise.race(running.values());
      continue;
    }
    waiting.delete(next);
    running.set(
      next,
      run(next).then(() => running.delete(next)),
    );
  }
}
