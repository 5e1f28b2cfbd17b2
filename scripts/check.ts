/**
 * The gate: static checks, builds, then all tests from one queue. It stops before the tests if a static check or a
 * build fails. The last line of its output is `N passed, N failed, N skipped`. See gate/options.ts for the flags;
 * scripts/test.sh installs the dependencies and then runs this file.
 */
import { Glob } from "bun";
import { availableParallelism } from "node:os";
import { relative, resolve } from "node:path";
import { reasonOf } from "../core/errors.ts";
import { readCosts, recordCosts } from "./gate/costs.ts";
import { isLabFile, jobsOfShard, planJobs, selectFiles } from "./gate/jobs.ts";
import { type GateOptions, parseOptions, USAGE } from "./gate/options.ts";
import { runQueue } from "./gate/queue.ts";
import { startReport } from "./gate/report.ts";
import { runJob } from "./gate/run-job.ts";
import { ROOT, startRunner } from "./gate/runner.ts";
import { buildBinaries, runStaticChecks } from "./gate/static-checks.ts";

function readCommandLine(): { options: GateOptions; files: string[] } {
  try {
    const options = parseOptions(process.argv.slice(2));
    const all = [...new Glob("test/**/*.test.ts").scanSync({ cwd: ROOT })].toSorted();
    const paths = options.paths.map((path) => relative(ROOT, resolve(ROOT, path)));
    return { options, files: selectFiles(all, paths) };
  } catch (error) {
    console.error(`${reasonOf(error)}\n\n${USAGE}`);
    return process.exit(2);
  }
}

const { options, files } = readCommandLine();
if (options.isHelp) {
  console.log(USAGE);
  process.exit(0);
}
const form = options.isFull ? "full" : "short";
const isLeftOut = (file: string) => options.isQuick && isLabFile(file);
const included = files.filter((file) => !isLeftOut(file));
const jobs = jobsOfShard(planJobs(included, readCosts(form)), options.shard);

const report = startReport();
const runner = await startRunner();
if (options.shard.index === 1) {
  for (const file of files.filter(isLeftOut)) report.skip(`${file}: left out by --quick`);
  if (options.paths.length === 0) await runStaticChecks(runner, report, options.isQuick);
}
if (!report.hasFailed() && included.some(isLabFile)) await buildBinaries(runner, report);
if (report.hasFailed()) {
  console.log("\n── no tests were run, because a static check or a build failed");
} else {
  await runQueue(jobs, availableParallelism(), (job) =>
    report.stage(job.name, () => runJob(runner, job, options)),
  );
}
await runner.cleanUp();
if (options.isRecording) recordCosts(form, report.costs);
process.exitCode = report.finish();
