/**
 * The gate: static checks and builds, then the selected tests from one queue. It stops before the tests if a static
 * check or a build fails. The last line of its output is `N passed, N failed, N skipped`. See gate/DESIGN.md;
 * scripts/test.sh installs the dependencies and then runs this file.
 */
import { Glob } from "bun";
import { availableParallelism } from "node:os";
import { relative, resolve } from "node:path";
import { reasonOf } from "../core/errors.ts";
import { affectedAreas } from "./gate/areas.ts";
import { changedFiles } from "./gate/checkout.ts";
import { readCosts, recordCosts } from "./gate/costs.ts";
import { describeWork, type Job, jobsOfShard, planJobs } from "./gate/jobs.ts";
import { parseOptions, USAGE } from "./gate/options.ts";
import { openProgress, OVERRIDES } from "./gate/progress.ts";
import { runQueue } from "./gate/queue.ts";
import { startReport } from "./gate/report.ts";
import { runJob } from "./gate/run-job.ts";
import { ROOT, startRunner } from "./gate/runner.ts";
import { describeFiles, isLabFile, select } from "./gate/selection.ts";
import { buildBinaries, fillCaches, runStaticChecks } from "./gate/static-checks.ts";

/** CI kills a run after 90 minutes without reporting which test hung. Long forms do not run there. */
const SHORT_RUN_TIMEOUT_MS = 80 * 60_000;

const all = [...new Glob("test/**/*.test.ts").scanSync({ cwd: ROOT })].toSorted();

function readCommandLine() {
  try {
    const options = parseOptions(process.argv.slice(2));
    const paths = options.paths.map((path) => relative(ROOT, resolve(ROOT, path)));
    const affected = options.changed && affectedAreas(changedFiles(ROOT, options.changed.base));
    const areas = affected ? [...affected.keys(), ...(options.areas ?? [])] : options.areas;
    return { options, affected, selection: select(all, { ...options, areas, paths }) };
  } catch (error) {
    console.error(`${reasonOf(error)}\n\n${USAGE}`);
    return process.exit(2);
  }
}

const { options, affected, selection } = readCommandLine();
if (options.isHelp) {
  console.log(USAGE);
  process.exit(0);
}
for (const [area, path] of affected ?? []) console.log(`${path} affects the area ${area}`);
const form = selection.isLongForm ? "full" : "short";
const planned = planJobs(selection.files, readCosts(form));
const jobs = jobsOfShard(planned, options.shard);
const hasStaticChecks = selection.hasStaticChecks && options.shard.index === 1;

const leftOut = all.filter((file) => !jobs.some((job) => job.files.includes(file)));
const leftOutLines = [
  ...(hasStaticChecks ? [] : ["the static checks"]),
  ...(selection.isLongForm ? [] : ["the long forms, which run with --area, --changed or --full"]),
  ...describeFiles(leftOut),
];
if (options.isListing) {
  console.log([...jobs.map((job) => job.name), "\n── left out", ...leftOutLines].join("\n"));
  process.exit(0);
}
if (affected !== undefined && selection.files.length === 0) {
  console.log("No area is affected. The run without flags covers these changes.");
  console.log(`0 passed, 0 failed, ${all.length} skipped`);
  process.exit(0);
}

const report = startReport();
report.leaveOut(leftOutLines, leftOut.length);
const progress = selection.isResumable
  ? openProgress(ROOT, options.isFresh, process.env)
  : undefined;
if (selection.isResumable && progress === undefined)
  console.log(
    `This run cannot be resumed: that needs a git clone, and none of ${OVERRIDES.join(", ")}.`,
  );
const pending = jobs.filter((job) => !report.resume(job.name, progress?.outcomesOf(job) ?? []));

const runner = await startRunner(selection.isLongForm ? Infinity : SHORT_RUN_TIMEOUT_MS);
const needsBinaries = pending.some((job) => job.files.some(isLabFile));
// Downloads and the builds' serial parts would each leave a core idle.
await Promise.all([
  hasStaticChecks && runStaticChecks(runner, report, options.isQuick),
  needsBinaries &&
    buildBinaries(runner, report, selection.hasStaticChecks && !selection.isLongForm),
  needsBinaries && hasStaticChecks && fillCaches(report),
]);

async function run(job: Job): Promise<void> {
  const mode = { isFull: selection.isLongForm, isQuick: options.isQuick };
  const outcome = await report.stage(job.name, () => runJob(runner, job, mode));
  if (progress?.save(job, outcome) === false)
    report.fail(`${job.name}: the source changed during the run; start it again`);
}

if (report.hasFailed()) report.leaveOut(["all tests, because a static check or a build failed"], 0);
else await runQueue(pending, availableParallelism(), run);
await runner.cleanUp();
if (selection.hasStaticChecks && report.costs.size > 0)
  console.log(`\n${describeWork(jobs, report.costs)}`);
// In a run of some paths or areas, the batches have the usual names but other files.
if (options.isRecording) recordCosts(form, report.costs, selection.hasStaticChecks ? planned : []);
process.exitCode = report.finish();
