import { describe, expect, test } from "bun:test";
import { type Job, jobsOfShard, planJobs } from "../../scripts/gate/jobs.ts";
import type { TestResult } from "../../scripts/gate/junit.ts";
import { parseOptions } from "../../scripts/gate/options.ts";
import { runQueue } from "../../scripts/gate/queue.ts";
import { evaluateJob } from "../../scripts/gate/run-job.ts";
import { selectFiles } from "../../scripts/gate/selection.ts";
import { FULL_ONLY_REASON } from "../../scripts/gate/skips.ts";
import { findShellScripts } from "../../scripts/gate/static-checks.ts";

describe("command line", () => {
  test("accepts a shard and paths", () => {
    expect(parseOptions(["--full", "--shard", "2/4", "test/core"])).toMatchObject({
      isFull: true,
      shard: { index: 2, count: 4 },
      paths: ["test/core"],
    });
  });

  test("--changed takes an optional base, and --area can be repeated", () => {
    expect(parseOptions(["--changed"]).changed).toEqual({ base: undefined });
    expect(parseOptions(["--changed", "v1"])).toMatchObject({ changed: { base: "v1" }, paths: [] });
    expect(parseOptions(["--area", "api", "--area=edge"]).areas).toEqual(["api", "edge"]);
  });

  test.each([
    "--ful",
    "--full --quick",
    "--shard 0/2",
    "--shard 3/2",
    "--shard 2",
    "--shard",
    "--area",
    "--area nowhere",
    "--area api --full",
    "--area api test/core",
    "--changed --quick",
    "--changed main test/core",
    "--fresh",
    "--fresh --full test/core",
  ])("rejects %s", (line) => expect(() => parseOptions(line.split(" "))).toThrow());

  test("a path selects a file or a directory, and must match", () => {
    const files = ["test/a/x.test.ts", "test/ab/y.test.ts"];
    expect(selectFiles(files, ["test/a"])).toEqual(["test/a/x.test.ts"]);
    expect(selectFiles(files, [])).toEqual(files);
    expect(() => selectFiles(files, ["test/c"])).toThrow('No test file matches "test/c"');
  });
});

describe("planning", () => {
  const units = Array.from({ length: 30 }, (_, index) => `test/core/${index}.test.ts`);
  const files = [...units, "test/lab/api/slow.test.ts", "test/lab/upgrade/upgrade.test.ts"];
  const jobs = planJobs(
    files,
    new Map([["test/lab/api/slow.test.ts", { seconds: 500, cpuSeconds: 9 }]]),
  );

  test("exclusive jobs come first, then the longest", () => {
    expect(jobs.slice(0, 2).map((job) => job.name)).toEqual([
      "test/lab/upgrade/upgrade.test.ts",
      "test/lab/api/slow.test.ts",
    ]);
  });

  test("a batch's cost grows with its files", () => {
    const costs = new Map([["unit tests 1 of 8", { seconds: 9, cpuSeconds: 5, fileCount: 2 }]]);
    const batch = planJobs(units, costs).find(({ name }) => costs.has(name));
    expect(batch).toMatchObject({ seconds: 18, cpuSeconds: 10 });
  });

  test.each([1, 2, 5, 20])("%d shards run every file exactly once", (count) => {
    const shards = Array.from({ length: count }, (_, i) =>
      jobsOfShard(jobs, { index: i + 1, count }),
    );
    expect(
      shards
        .flat()
        .flatMap((job) => job.files)
        .toSorted(),
    ).toEqual(files.toSorted());
  });
});

describe("queue", () => {
  const job = (name: string, load: number, isExclusive = false): Job => ({
    name,
    files: [],
    seconds: 100,
    cpuSeconds: 100 * load,
    isExclusive,
  });
  /** Returns the running jobs at each start, on two cores. */
  const overlapsOf = async (...jobs: Job[]) => {
    const running = new Set<string>();
    const overlaps: string[] = [];
    await runQueue(jobs, 2, async ({ name }) => {
      running.add(name);
      overlaps.push([...running].join(""));
      await Bun.sleep(1);
      running.delete(name);
    });
    return overlaps;
  };

  test("an exclusive job runs alone", async () => {
    expect(await overlapsOf(job("X", 0.1, true), job("a", 0.1), job("Y", 0.1, true))).toEqual([
      "X",
      "a",
      "Y",
    ]);
  });

  test("a waiting job overtakes a busy job that does not fit", async () => {
    const overlaps = await overlapsOf(job("a", 0.7), job("b", 0.7), job("c", 0.7), job("w", 0.1));
    expect(overlaps.slice(0, 3)).toEqual(["a", "ab", "abw"]);
    expect(overlaps).toHaveLength(4);
  });

  test("at most four jobs run on two cores", async () => {
    const overlaps = await overlapsOf(..."abcdefg".split("").map((name) => job(name, 0)));
    expect(Math.max(...overlaps.map((names) => names.length))).toBe(4);
  });
});

describe("results", () => {
  const file = "test/lab/deploy/apps.test.ts";
  const skipped = (reason: string): TestResult => ({
    file,
    title: `a test (skipped: ${reason})`,
    outcome: "skipped",
    reason,
    seconds: 0,
  });
  const evaluate = (results: TestResult[], mode = {}, code = 0) =>
    evaluateJob([file], results, { code, output: "" }, { isFull: false, isQuick: false, ...mode });

  test("an unexpected skip fails, except with --quick", () => {
    expect(evaluate([skipped("needs root")]).failures).toEqual([
      expect.stringContaining("unexpected skip"),
    ]);
    expect(evaluate([skipped("needs root")], { isQuick: true }).failures).toEqual([]);
  });

  test("an allowed skip is listed with its reason", () => {
    expect(evaluate([skipped("micromamba is not installed")])).toMatchObject({
      failures: [],
      skips: [expect.stringContaining("conda-forge")],
    });
  });

  test("a long test is counted by default, and may not be skipped with --full", () => {
    const results = [skipped(FULL_ONLY_REASON)];
    expect(evaluate(results)).toMatchObject({ failures: [], skips: [], fullOnlyCount: 1 });
    expect(evaluate(results, { isFull: true }).failures).toHaveLength(1);
  });

  test("a file without results fails, and so does a crash after passing tests", () => {
    expect(evaluate([]).failures).toEqual([expect.stringContaining("no results")]);
    const passed: TestResult = { file, title: "a test", outcome: "passed", seconds: 0 };
    expect(evaluate([passed], {}, 139).failures).toEqual([expect.stringContaining("139")]);
  });
});

test("shellcheck also gets the scripts without an extension", () => {
  expect(findShellScripts()).toEqual(
    expect.arrayContaining([".ci/run", "scripts/install.sh", "test/lab/support/fake-xfrm/ip"]),
  );
});
