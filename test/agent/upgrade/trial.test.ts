/** A process that really gives itself over, to a shell script in place of a new program. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  existsSync,
  linkSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { triedPath } from "../../../agent/upgrade/binary.ts";
import { waitFor } from "../../../scripts/lab/command.ts";
import { findTrial, readTrial, type TrialFiles } from "../../../agent/upgrade/trial.ts";

const SHA256 = "ab".repeat(32);
const MODULE = join(import.meta.dir, "../../../agent/upgrade/trial.ts");
let files: TrialFiles;
let tried = "";

beforeEach(() => {
  const root = mkdtempSync(join(tmpdir(), "shoal-trial-"));
  files = { dir: join(root, "upgrade"), program: join(root, "shoal") };
  tried = triedPath(files.program, SHA256);
  writeFileSync(files.program, "old", { mode: 0o755 });
});
afterEach(() => rmSync(join(files.dir, ".."), { recursive: true }));

/** What the new program prints. */
async function tryProgram(script: string): Promise<{ pid: number; said: string }> {
  writeFileSync(tried, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  const trial = JSON.stringify({ sha256: SHA256, atMs: 7 });
  const code = `
    const { beginTrial } = await import(${JSON.stringify(MODULE)});
    beginTrial(${JSON.stringify(files)}, ${trial});`;
  const source = join(files.dir, "../begin.ts");
  writeFileSync(source, code);
  // A file: the guard has the agent's output, too, and lives on for a while.
  const output = Bun.file(join(files.dir, "../output"));
  const child = Bun.spawn([process.execPath, source, "agent", "--data-dir", "a b"], {
    stdout: output,
    stderr: "ignore",
  });
  await child.exited;
  return { pid: child.pid, said: (await output.text()).trim() };
}

test("the new program is the same process with the same arguments, and the trial is on disk before", async () => {
  const { pid, said } = await tryProgram(`echo "$$ $# $3"; cat "${files.dir}/trial.json"`);
  expect(said).toBe(`${pid} 3 a b\n${JSON.stringify({ sha256: SHA256, atMs: 7 })}`);
});

// With systemd this is its task.
test.skipIf(existsSync("/run/systemd/system"))(
  "where no init system starts the old program again, the guard does",
  async () => {
    const back = join(files.dir, "../back");
    writeFileSync(
      files.program,
      `#!/bin/sh\nrm "${files.dir}/trial.json"\necho "$#" "$3" > "${back}"\n`,
    );
    await tryProgram("exit 1");
    expect(
      await waitFor("the old program", () => existsSync(back) && readFileSync(back, "utf8")),
    ).toBe("3 a b\n");
  },
);

test("a start of the old program after it says why the new one failed, and removes it", async () => {
  await tryProgram("exit 1");
  expect(findTrial(files)).toBeUndefined();
  expect(readTrial(files.dir)).toEqual({
    sha256: SHA256,
    atMs: 7,
    failure: "it ended, or its host did, before it was well, and said nothing",
  });
  expect(existsSync(tried)).toBe(false);
  expect(findTrial(files)).toBeUndefined();
  expect(readTrial(files.dir)?.failure).toContain("it ended");
});

test("what the new program was missing is told", async () => {
  await tryProgram(`echo "no manager answers" > "${files.dir}/missing"; : > "${files.dir}/late"`);
  findTrial(files);
  expect(readTrial(files.dir)?.failure).toBe("it was not well within 80 s: no manager answers");
});

test("one that had taken the old one's place before the power went is no failure", async () => {
  await tryProgram("exit 0");
  linkSync(tried, `${files.program}.new`);
  renameSync(`${files.program}.new`, files.program);
  expect(findTrial(files)).toBeUndefined();
  expect(readTrial(files.dir)).toBeUndefined();
});

test("a start removes what was tried before, and nothing else", () => {
  const dir = join(files.dir, "..");
  const others = ["shoal.new", "shoal.bak", "shoal.service", "other.0123456789ab"];
  for (const name of [...others, "shoal.0123456789ab", "shoal.0123456789ab.part"]) {
    writeFileSync(join(dir, name), "");
  }
  mkdirSync(files.dir);
  writeFileSync(join(files.dir, "trial.json"), "{ cut off");
  expect(findTrial(files)).toBeUndefined();
  expect(readdirSync(dir).toSorted()).toEqual([...others, "shoal", "upgrade"].toSorted());
});
