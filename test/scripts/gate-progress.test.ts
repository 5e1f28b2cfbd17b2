/** Resuming a long run, and finding the changed files, in a real git clone. */
import { afterEach, beforeEach, describe, expect, spyOn, test } from "bun:test";
import {
  appendFileSync,
  chmodSync,
  copyFileSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { changedFiles } from "../../scripts/gate/checkout.ts";
import type { Job } from "../../scripts/gate/jobs.ts";
import { openProgress } from "../../scripts/gate/progress.ts";
import { type Outcome, startReport } from "../../scripts/gate/report.ts";
import { ROOT } from "../../scripts/gate/runner.ts";

let root = "";
const write = (name: string, text: string) => writeFileSync(join(root, name), text);
function git(...args: string[]): void {
  const identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
  expect(Bun.spawnSync(["git", "-C", root, ...identity, ...args]).exitCode).toBe(0);
}
function commit(): void {
  git("add", "--all");
  git("commit", "--no-gpg-sign", "--message=change");
}

beforeEach(() => {
  root = mkdtempSync(join(tmpdir(), "shoal-gate-"));
  git("init", "--initial-branch=main");
  copyFileSync(join(ROOT, ".gitignore"), join(root, ".gitignore"));
  write("a.ts", "a");
  commit();
});
afterEach(() => rmSync(root, { recursive: true }));

const job: Job = { name: "j", files: ["x"], seconds: 1, cpuSeconds: 1, isExclusive: false };
const pass: Outcome = { failures: [], passed: 3, excerpts: [], seconds: 1 };
const failure: Outcome = { failures: ["x: a test"], excerpts: [], seconds: 1 };
const remembered = (of = job) => openProgress(root, false)?.outcomesOf(of);

describe("progress", () => {
  test("is kept for the same files on the same source, until --fresh", () => {
    expect(openProgress(root, false)?.save(job, pass)).toBe(true);
    expect(remembered()).toEqual([pass]);
    expect(remembered({ ...job, files: ["x", "y"] })).toEqual([]);
    openProgress(root, true);
    expect(remembered()).toEqual([]);
  });

  test("is not kept when a variable selects another binary", () => {
    expect(openProgress(root, false, { SHOAL_LAB_BINARY: "/other" })).toBeUndefined();
  });

  test.each([
    ["an edit", () => write("a.ts", "b")],
    ["a new file", () => write("new.ts", "")],
    ["a removed file", () => rmSync(join(root, "a.ts"))],
    ["a changed mode", () => chmodSync(join(root, "a.ts"), 0o755)],
  ])("does not count after %s, committed or not", (_name, change) => {
    openProgress(root, false)?.save(job, pass);
    change();
    expect(remembered()).toEqual([]);
    commit();
    expect(remembered()).toEqual([]);
  });

  test("is not saved once the source has changed during the run", () => {
    const progress = openProgress(root, false);
    write("a.ts", "b");
    expect(progress?.save(job, pass)).toBe(false);
    write("a.ts", "a");
    expect(progress?.save(job, pass)).toBe(false);
    expect(remembered()).toEqual([]);
  });

  test("is saved while a test compiles a binary, which puts a file in the working directory", () => {
    const progress = openProgress(root, false);
    write(".18a1f0c3-00000000.bun-build", "");
    expect(progress?.save(job, pass)).toBe(true);
  });

  test("survives a run that was killed while it wrote", () => {
    openProgress(root, false)?.save(job, failure);
    const dir = join(root, ".tools/gate");
    for (const name of readdirSync(dir)) appendFileSync(join(dir, name), '\n{"key":"x","outc');
    openProgress(root, false)?.save(job, pass);
    expect(remembered()).toEqual([failure, pass]);
  });

  test("a resumed run repeats failed jobs, counts the kept ones, and names earlier failures", () => {
    const lines: unknown[] = [];
    using _log = spyOn(console, "log").mockImplementation((line) => void lines.push(line));
    const report = startReport();
    expect(report.resume("new", [])).toBe(false);
    expect(report.resume("failed", [failure])).toBe(false);
    expect(report.resume("passed", [pass])).toBe(true);
    report.leaveOut(["two files"], 2);
    expect(report.finish()).toBe(0);
    expect(lines).toContain("\n── failed in an earlier run on this source\nx: a test");
    expect(lines).toContain("\n── left out\ntwo files");
    expect(lines.at(-1)).toBe("3 passed, 0 failed, 2 skipped");
  });
});

describe("changed files", () => {
  test("include commits, edits, new files and both paths of a move, but not the base's own changes", () => {
    git("branch", "topic");
    write("on-main.ts", "");
    commit();
    git("switch", "topic");
    git("mv", "a.ts", "moved.ts");
    commit();
    write(".gitignore", "edited\n");
    write("new file.ts", "");
    expect(changedFiles(root).toSorted()).toEqual([
      ".gitignore",
      "a.ts",
      "moved.ts",
      "new file.ts",
    ]);
    expect(changedFiles(root, "HEAD").toSorted()).toEqual([".gitignore", "new file.ts"]);
  });

  test("an unknown base and an empty diff are errors", () => {
    expect(() => changedFiles(root, "nowhere")).toThrow('Cannot compare with "nowhere"');
    expect(() => changedFiles(root)).toThrow('No file differs from "main"');
  });
});
