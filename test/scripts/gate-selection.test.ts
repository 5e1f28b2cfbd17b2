/** What each kind of run includes, and the budget that keeps the default run short. */
import { Glob } from "bun";
import { describe, expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { AREA_NAMES, AREAS, affectedAreas, areasOf, labAreaOf } from "../../scripts/gate/areas.ts";
import { readCosts, recordedCosts } from "../../scripts/gate/costs.ts";
import { describeWork, planJobs, workOf } from "../../scripts/gate/jobs.ts";
import { parseOptions } from "../../scripts/gate/options.ts";
import { ROOT } from "../../scripts/gate/runner.ts";
import { describeFiles, isLabFile, select } from "../../scripts/gate/selection.ts";
import { BUDGET_CPU_SECONDS, STORIES, STORY_FILES } from "../../scripts/gate/stories.ts";

const all = [...new Glob("test/**/*.test.ts").scanSync({ cwd: ROOT })].toSorted();
const labFiles = all.filter(isLabFile);
const others = all.filter((file) => !isLabFile(file));
const selected = (...args: string[]) => select(all, parseOptions(args));
const read = (path: string) => readFileSync(join(ROOT, path), "utf8");

describe("the default run", () => {
  test("has the static checks, all tests outside the lab, and the stories", () => {
    expect(selected()).toEqual({
      files: [...others, ...STORY_FILES].toSorted(),
      isLongForm: false,
      hasStaticChecks: true,
      isResumable: false,
    });
  });

  test("has a story for each promise in the README", () => {
    const readme = read("README.md").replaceAll(/\s+/g, " ");
    const promises = [...readme.matchAll(/- \*\*(.+?)\.\*\*/g)].map((match) => match[1] ?? "");
    expect(promises.length).toBeGreaterThan(5);
    expect(promises.filter((promise) => !(promise in STORIES))).toEqual([]);
    expect(Object.keys(STORIES).filter((words) => !readme.includes(words))).toEqual([]);
  });

  test("fits its CPU budget", () => {
    const jobs = planJobs(selected().files, readCosts("short"));
    const total = jobs.reduce((sum, job) => sum + workOf(job), 0);
    const hint = "Make a test cheaper, or move its fault cases into a simulator or the long form";
    expect(total, hint).toBeLessThanOrEqual(BUDGET_CPU_SECONDS);
  });
});

describe("costs", () => {
  test("each batch has its number of files, so that new files count against the budget", () => {
    const costs = recordedCosts("short");
    const batches = planJobs(selected().files, costs).filter(({ files }) => files.length > 1);
    expect(batches).not.toBeEmpty();
    expect(batches.filter(({ name }) => !costs.get(name)?.fileCount)).toEqual([]);
  });

  // Starting one engine takes longer, so less was guessed, or measured while the tests were skipped.
  const SECONDS_MIN = 3;
  test.each([
    ["short", STORY_FILES, "--record"],
    ["full", labFiles, "--full --record"],
  ] as const)(
    "each lab file that runs in the %s form has a measured cost",
    (form, files, flags) => {
      const costs = recordedCosts(form);
      const unmeasured = files.filter((file) => (costs.get(file)?.seconds ?? 0) < SECONDS_MIN);
      expect(unmeasured, `Run scripts/test.sh ${flags} FILE`).toEqual([]);
    },
  );

  test("a run compares the work of the jobs that passed with their record", () => {
    const [alone, shared, failed] = ["test/lab/network/lossless.test.ts", "a.test.ts", "b.test.ts"];
    const each = (names: string[], seconds: number, cpuSeconds: number) =>
      new Map(names.map((name) => [name, { seconds, cpuSeconds }]));
    const jobs = planJobs([alone, shared, failed], each([alone, shared, failed], 10, 3));
    expect(describeWork(jobs, each([alone, shared], 20, 5))).toContain(
      "used 45 CPU seconds, and 23 are recorded",
    );
  });

  test("no entry outlives its file", () => {
    const names = [...recordedCosts("short").keys(), ...recordedCosts("full").keys()];
    expect(names.filter((name) => name.startsWith("test/") && !all.includes(name))).toEqual([]);
  });
});

describe("areas", () => {
  test("each folder of lab tests is an area, and no other test creates a lab", () => {
    expect([...new Set(labFiles.map(labAreaOf))]).toEqual(AREA_NAMES);
    expect(others.filter((file) => /^\s*describeLab\(/m.test(read(file)))).toEqual([]);
  });

  test("their prefixes exist", () => {
    const prefixes = Object.values(AREAS).flat();
    expect(prefixes.filter((prefix) => !existsSync(join(ROOT, prefix)))).toEqual([]);
  });

  test("together they run every lab test and every other long form", () => {
    const { files } = selected(...AREA_NAMES.map((name) => `--area=${name}`));
    const long = all.filter(
      (file) => isLabFile(file) || /fixtures\/(?:full|fuzz)\.ts";/.test(read(file)),
    );
    expect(long.filter((file) => !files.includes(file))).toEqual([]);
  });

  test("--area runs the long forms of one area's tests", () => {
    const { files, ...rest } = selected("--area", "ingress");
    expect(rest).toEqual({ isLongForm: true, hasStaticChecks: false, isResumable: true });
    expect(files.filter(isLabFile)).toEqual(
      labFiles.filter((file) => file.includes("/lab/ingress/")),
    );
    expect(files).toContain("test/net/proxy/haproxy.test.ts");
    expect(files).not.toContain("test/net/mesh/kernel.test.ts");
  });

  test.each([
    ["agent/features/volumes/move/driver.ts", ["volumes"]],
    ["agent/api/routes/ingress/ingress.ts", ["ingress"]],
    ["agent/api/router.ts", ["api"]],
    ["agent/client/cli/cluster/upgrade.ts", ["upgrade"]],
    ["agent/node/backup-wiring.ts", ["volumes"]],
    ["agent/node/controllers.ts", "shared"],
    ["agent/manager/controller.ts", "shared"],
    ["core/store/apply.ts", ["cluster", "upgrade"]],
    ["test/lab/edge/site.test.ts", ["edge"]],
    ["test/core/raft/raft.test.ts", ["cluster"]],
    ["agent/manual/install.md", ["install"]],
    ["core/raft/DESIGN.md", []],
    ["core/objects/task.ts", "shared"],
    ["scripts/lab/host.ts", "shared"],
    ["test/lab/support/lab.ts", "shared"],
    ["package-lock.json", "shared"],
    ["agent/features/new/thing.ts", "shared"],
  ] as [string, string[] | "shared"][])("%s belongs to %j", (path, areas) => {
    expect(areasOf(path)).toEqual(areas);
  });

  test("a change to shared code affects every area", () => {
    const affected = affectedAreas(["README.md", "net/proxy/layout.ts", "core/errors.ts"]);
    expect([...affected.keys()].toSorted()).toEqual(AREA_NAMES);
    expect(affected.get("ingress")).toBe("net/proxy/layout.ts");
    expect(affected.get("edge")).toBe("core/errors.ts");
  });
});

test("--full runs everything, and resumes unless it is given a path", () => {
  expect(selected("--full")).toEqual({
    files: all,
    isLongForm: true,
    hasStaticChecks: true,
    isResumable: true,
  });
  expect(selected("--full", "test/lab/api").isResumable).toBe(false);
});

test("--quick leaves out the lab, and a path runs lab tests that are not stories", () => {
  expect(selected("--quick").files).toEqual(others);
  expect(selected("test/lab/api").files).toContain("test/lab/api/clients.test.ts");
});

test("files that are left out are described by area", () => {
  const files = ["core/a", "lab/api/b", "lab/api/c", "net/d"].map((name) => `test/${name}.test.ts`);
  expect(describeFiles(files)).toEqual([
    "test files outside the lab: 2",
    "lab tests of --area api: b, c",
  ]);
});
