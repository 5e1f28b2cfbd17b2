import { afterAll, expect, test } from "bun:test";
import { closeSync, fstatSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

const LOGGER = join(import.meta.dir, "../../../../agent/platform/host/logger.ts");
const dir = mkdtempSync(join(tmpdir(), "shoal-logger-"));
afterAll(() => rmSync(dir, { recursive: true }));

/** Runs `code` with a logger named `log` in a new process, and returns the lines on its standard error. */
function logLines(code: string, journalStream?: "stderr" | "another file"): string[] {
  const path = join(dir, "stderr");
  const file = openSync(path, "w");
  const { dev, ino } = fstatSync(file, { bigint: true });
  const streams = { stderr: `${dev}:${ino}`, "another file": `${dev}:${ino + 1n}` };
  const script = `const log = require(${JSON.stringify(LOGGER)}).createLogger("debug"); ${code}`;
  Bun.spawnSync([process.execPath, "-e", script], {
    stderr: file,
    env: journalStream === undefined ? {} : { JOURNAL_STREAM: streams[journalStream] },
  });
  closeSync(file);
  return readFileSync(path, "utf8").trimEnd().split("\n");
}

const ALL_LEVELS = `for (const level of ["debug", "info", "warn", "error", "fatal"]) log[level]("a\\nb");`;

test("under journald, each line starts with its syslog priority", () => {
  const starts = logLines(ALL_LEVELS, "stderr").map((line) => line.slice(0, 4));
  expect(starts).toEqual(["<7>{", "<6>{", "<4>{", "<3>{", "<2>{"]);
});

test.each([undefined, "another file"] as const)(
  "lines are plain JSON if JOURNAL_STREAM is %p",
  (stream) => {
    expect(logLines(ALL_LEVELS, stream).map((line) => line[0])).toEqual(["{", "{", "{", "{", "{"]);
  },
);

test("a line has no duplicate keys, and logged fields do not overwrite its level or time", () => {
  const [line = ""] = logLines(
    `log.child({ component: "agent" }).child({ component: "rpc" }).warn({ level: 3, time: 5 }, "text");`,
  );
  const keys = [...line.matchAll(/"(\w+)":/g)].map((match) => match[1]);
  expect(keys).toEqual(["level", "time", "component", "levelValue", "timeValue", "msg"]);
  expect(JSON.parse(line)).toMatchObject({ level: "warn", component: "rpc", levelValue: 3 });
});

test("errors keep their message and keys are redacted", () => {
  const [line = ""] = logLines(
    `log.error({ err: new Error("boom"), ca: { keyPem: "secret" } }, "text");`,
  );
  expect(JSON.parse(line)).toMatchObject({ err: { message: "boom" }, ca: { keyPem: "…" } });
});
