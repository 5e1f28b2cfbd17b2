/** Groups test files into jobs, one process each, and divides the jobs among shards. */
import type { Cost, Costs } from "./costs.ts";
import type { Shard } from "./options.ts";
import { isLabFile } from "./selection.ts";

export type Job = Cost & {
  name: string;
  files: string[];
  /** No other job runs at the same time. */
  isExclusive: boolean;
};

/** These count lost requests: a client that gets no CPU for as long as a task drains loses some. */
const EXCLUSIVE_FILES = [
  "network/lossless",
  "services/large-services",
  "cluster/chaos",
  "upgrade/upgrade",
  "services/engines",
  "deploy/deploy-remote",
  "ingress/ingress-proxy",
].map((name) => `test/lab/${name}.test.ts`);
/** Starting a process for each of several hundred short files would take longer than the tests. */
const BATCH_COUNT = 8;
/** The estimate for a job that has not been recorded. */
const UNKNOWN_COST: Cost = { seconds: 60, cpuSeconds: 50 };

/**
 * Gives each lab file, and each other file that has a recorded cost, a job of its own, and batches the rest. Returns
 * the exclusive jobs first and then the longest first, so that no long job runs alone at the end.
 */
export function planJobs(files: readonly string[], costs: Costs): Job[] {
  const makeJob = (name: string, jobFiles: string[]): Job => {
    const { seconds, cpuSeconds, fileCount = jobFiles.length } = costs.get(name) ?? UNKNOWN_COST;
    // Files that were added to a batch after it was measured are assumed to cost the average.
    const scale = jobFiles.length / fileCount;
    return {
      name,
      files: jobFiles,
      isExclusive: EXCLUSIVE_FILES.includes(name),
      seconds: seconds * scale,
      cpuSeconds: cpuSeconds * scale,
    };
  };
  const hasOwnJob = (file: string) => isLabFile(file) || costs.has(file);
  const batched = files.filter((file) => !hasOwnJob(file));
  const batchCount = Math.min(BATCH_COUNT, batched.length);
  const batches = Array.from({ length: batchCount }, (_, batch) =>
    makeJob(
      `unit tests ${batch + 1} of ${batchCount}`,
      batched.filter((_file, index) => index % batchCount === batch),
    ),
  );
  return [...files.filter(hasOwnJob).map((file) => makeJob(file, [file])), ...batches].toSorted(
    (a, b) => Number(b.isExclusive) - Number(a.isExclusive) || b.seconds - a.seconds,
  );
}

/**
 * Returns the CPU seconds that a job uses up. An exclusive job occupies both cores of the smallest supported machine.
 */
export const workOf = (job: Job) => (job.isExclusive ? 2 * job.seconds : job.cpuSeconds);

/** Assigns each job to the shard with the least work so far. Independent of the machine, so all shards agree. */
export function jobsOfShard(jobs: readonly Job[], shard: Shard): Job[] {
  const totals = Array.from({ length: shard.count }, () => 0);
  const own = new Set<Job>();
  for (const job of jobs.toSorted((a, b) => workOf(b) - workOf(a))) {
    const least = Math.min(...totals);
    const index = totals.indexOf(least);
    totals[index] = least + workOf(job);
    if (index + 1 === shard.index) own.add(job);
  }
  return jobs.filter((job) => own.has(job));
}

/** Compares a run with the record. The budget test reads only the record, so it cannot tell when that is outdated. */
export function describeWork(jobs: readonly Job[], measured: Costs): string {
  const total = (list: readonly Job[]) =>
    Math.round(list.reduce((sum, job) => sum + workOf(job), 0));
  const passed = jobs.filter(({ name }) => measured.has(name));
  const actual = passed.map((job) => ({ ...job, ...measured.get(job.name) }));
  return `The jobs that passed used ${total(actual)} CPU seconds, and ${total(passed)} are recorded. If an idle machine differs much, run with --record.`;
}
