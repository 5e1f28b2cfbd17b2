/** Tests trials with a real execve. A shell script stands in for the new binary. */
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
import { trialBinaryPath } from "../../../../agent/node/upgrade/binary.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { findTrial, readTrial, type TrialFiles } from "../../../../agent/node/upgrade/trial.ts";

const SHA256 = "ab".repeat(32);
const MODULE = join(import.meta.dir, "../../../../agent/node/upgrade/trial.ts");
let files: TrialFiles;
let tried = "";

beforeEach(() => {
  const root = mkdtempSync(join(tmpdir(), "shoal-trial-"));
  files = { dir: join(root, "upgrade"), program: join(root, "shoal") };
  tried = trialBinaryPath(files.program, SHA256);
  writeFileSync(files.program, "old", { mode: 0o755 });
});
afterEach(() => rmSync(join(files.dir, ".."), { recursive: true }));

/** Starts a trial of the script and returns its PID and output. */
async function tryProgram(script: string): Promise<{ pid: number; said: string }> {
  writeFileSync(tried, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  const trial = JSON.stringify({ sha256: SHA256, atMs: 7 });
  const code = `
    const { beginTrial } = await import(${JSON.stringify(MODULE)});
    beginTrial(${JSON.stringify(files)}, ${trial});`;
  const source = join(files.dir, "../begin.ts");
  writeFileSync(source, code);
  // Use a file instead of a pipe, because the watchdog inherits the output and outlives the process.
  const output = Bun.file(join(files.dir, "../output"));
  const child = Bun.spawn([process.execPath, source, "agent", "--data-dir", "a b"], {
    stdout: output,
    stderr: "ignore",
  });
  await child.exited;
  return { pid: child.pid, said: (await output.text()).trim() };
}

test("the new binary keeps the PID and arguments, and trial.json is written first", async () => {
  const { pid, said } = await tryProgram(`echo "$$ $# $3"; cat "${files.dir}/trial.json"`);
  expect(said).toBe(`${pid} 3 a b\n${JSON.stringify({ sha256: SHA256, atMs: 7 })}`);
});

// Under systemd, the watchdog leaves the restart to systemd.
test.skipIf(existsSync("/run/systemd/system"))(
  "without an init system, the watchdog restarts the old binary",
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

test("the old binary records why the new binary failed, and removes it", async () => {
  await tryProgram("exit 1");
  expect(findTrial(files)).toBeUndefined();
  expect(readTrial(files.dir)).toEqual({
    sha256: SHA256,
    atMs: 7,
    failure: "it exited, or the host restarted, before it became healthy, and reported no reason",
  });
  expect(existsSync(tried)).toBe(false);
  expect(findTrial(files)).toBeUndefined();
  expect(readTrial(files.dir)?.failure).toContain("it exited");
});

test("the failure includes the new binary's last health problem", async () => {
  await tryProgram(`echo "no manager answers" > "${files.dir}/missing"; : > "${files.dir}/late"`);
  findTrial(files);
  expect(readTrial(files.dir)?.failure).toBe(
    "it did not become healthy within 80 s: no manager answers",
  );
});

test("a binary that was committed just before a power failure counts as a success", async () => {
  await tryProgram("exit 0");
  linkSync(tried, `${files.program}.new`);
  renameSync(`${files.program}.new`, files.program);
  expect(findTrial(files)).toBeUndefined();
  expect(readTrial(files.dir)).toBeUndefined();
});

test("startup removes the binaries of earlier trials and nothing else", () => {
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
