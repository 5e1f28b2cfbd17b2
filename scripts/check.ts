/**
 * The gate: `bun scripts/check.ts [--quick]`. Formatting, lint, types, the compiled agent, the tests
 * (the simulator's fixed seeds among them), then the lab tests, two files at a time; those that count lost
 * requests before, each alone. All stages run, whatever fails before; each says what it took, and the last line
 * is `N passed, N failed, N skipped`.
 *
 *   --quick    leaves out the compiled agent and the lab tests (they count as skipped)
 *
 * A file of tests that gives no result has failed; so has a run that ends with a code other than 0
 * without naming a failed test (an error between tests, a crash). Interrupted, it removes what its tests have
 * made; killed, the next run does (enclosure.ts).
 */
import { Glob } from "bun";
import { closeSync, existsSync, openSync, readdirSync, readFileSync } from "node:fs";
import { cpus } from "node:os";
import { join, relative } from "node:path";
import { parseArgs } from "node:util";
import { reasonOf } from "../core/errors.ts";
import { makeEnclosure } from "./enclosure.ts";
import { parseJunit, type TestResult } from "./junit.ts";
import { removeStaleLabs } from "./lab/lab.ts";

const ROOT = join(import.meta.dir, "..");
const BIN = join(ROOT, "node_modules/.bin");
/** Runs the tools too, so that the machine's own Node.js, if any, need not be of the right age. */
const BUN = join(BIN, "bun");

/** CI ends a run after 90 minutes, without a word of what hung. */
const GATE_MS = 80 * 60_000;
/** Of one process; more than a test may hang (test/preload.ts). */
const PROCESS_MS = 30 * 60_000;
/** For a process that has been told to end: it says what it waited for. */
const LAST_WORDS_MS = 10_000;
/** Processes with tests, for two processors. */
const AT_ONCE = 2;
/** Of the tests without a lab: more than are run at once, so that both processors end at about the same time. */
const PARTS = 8;
/** They bear no neighbour: a client that gets no processor for as long as a task drains loses requests. */
const LONE_LAB_FILES = ["lossless", "chaos", "upgrade", "engines"];
/** Begun first, so that none of them runs alone at the end. */
const LONG_LAB_FILES = [
  "mesh",
  "differential",
  "apps",
  "mesh-ipvs",
  "mesh-encryption",
  "faults",
  "recovery",
  "jobs",
  "security",
];

/** Said again at the end, where a reader of a cut log finds it: of a failed test's output. */
const EXCERPT_LINES_MAX = 25;
const EXCERPTS_MAX = 5;
const SLOWEST_MAX = 10;

const { values: flags } = parseArgs({ options: { quick: { type: "boolean", default: false } } });
const beganMs = performance.now();
const tally = {
  passed: 0,
  failures: new Array<string>(),
  skips: new Array<string>(),
  excerpts: new Array<string>(),
};
const durations: string[] = [];
/** Of the tests without a lab. */
const fileSeconds = new Map<string, number>();
const enclosure = await makeEnclosure();
await removeStaleLabs();

/** Of the tests' processes, which are ended before. */
async function removeAll(): Promise<void> {
  await enclosure.remove();
  // Labs of those that could not remove their own.
  await removeStaleLabs();
}

/** For what goes on while an interrupted run removes everything: nothing comes after it. */
const forever = new Promise<never>(() => undefined);
let isInterrupted = false;
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
  process.on(signal, () => {
    if (isInterrupted) return;
    isInterrupted = true;
    console.log(`\n── ${signal}: removes what the tests have made`);
    void removeAll().finally(() => process.exit(130));
  });
}

const inSeconds = (sinceMs: number) => ((performance.now() - sinceMs) / 1000).toFixed(1);

/** `body` gives what failed. */
async function stage(title: string, body: () => Promise<string[]>): Promise<void> {
  console.log(`\n── ${title} begins`);
  const startedMs = performance.now();
  const failures: string[] = [];
  try {
    failures.push(...(await body()));
  } catch (error) {
    failures.push(`${title}: ${reasonOf(error)}`);
  }
  tally.failures.push(...failures);
  const word = failures.length === 0 ? "ok    " : "FAILED";
  durations.push(`${word} ${inSeconds(startedMs).padStart(7)} s   ${title}`);
  console.log(durations.at(-1));
}

/** All of them, in this order, `count` at a time. */
async function inLanes<T>(
  count: number,
  items: readonly T[],
  run: (item: T) => Promise<void>,
): Promise<void> {
  const waiting = [...items];
  const runLane = async () => {
    for (let item = waiting.shift(); item !== undefined; item = waiting.shift()) await run(item);
  };
  await Promise.all(Array.from({ length: count }, runLane));
}

/** Its output comes out as a whole at its end: that of what runs beside it would be mixed in. */
async function spawn(
  command: string[],
  more: Record<string, string> = {},
): Promise<{ code: number | "timeout"; output: string }> {
  if (isInterrupted) await forever;
  const leftMs = beganMs + GATE_MS - performance.now();
  if (leftMs <= 0) throw new Error(`not run, the ${GATE_MS / 60_000} minutes of all are over`);
  const outputPath = join(enclosure.dir, `output-${Bun.randomUUIDv7()}`);
  const output = openSync(outputPath, "w");
  const env: Record<string, string | undefined> = { ...process.env, ...more };
  delete env["BUN_OPTIONS"];
  const child = Bun.spawn(command, {
    cwd: ROOT,
    env,
    stdio: ["ignore", output, output],
  });
  let isLate = false;
  const timer = setTimeout(
    () => {
      isLate = true;
      child.kill("SIGTERM");
      setTimeout(() => child.kill("SIGKILL"), LAST_WORDS_MS).unref();
    },
    Math.min(leftMs, PROCESS_MS),
  );
  const code = await child.exited;
  clearTimeout(timer);
  closeSync(output);
  if (isInterrupted) await forever;
  const text = readFileSync(outputPath, "utf8");
  process.stdout.write(text);
  return { code: isLate ? "timeout" : code, output: text };
}

/** What a failed run printed before each line that names a failed test, or at its end. */
function excerptsOf(output: string): string[] {
  const lines = output.trimEnd().split("\n");
  const ends = lines.flatMap((line, index) => (line.startsWith("(fail)") ? [index + 1] : []));
  if (ends.length === 0) ends.push(lines.length);
  return ends.map((end) => lines.slice(Math.max(0, end - EXCERPT_LINES_MAX), end).join("\n"));
}

/** Runs the files in one process, adds their results, and gives what failed. */
async function runTests(
  files: string[],
  options: { flags?: string[]; env?: Record<string, string> } = {},
): Promise<string[]> {
  const reportPath = join(enclosure.dir, `junit-${Bun.randomUUIDv7()}.xml`);
  const { code, output } = await spawn(
    enclosure.enter([
      BUN,
      "test",
      "--isolate",
      ...(options.flags ?? []),
      "--reporter=junit",
      `--reporter-outfile=${reportPath}`,
      ...files.map((file) => `./${file}`),
    ]),
    { ...enclosure.env, ...options.env },
  );
  const results = existsSync(reportPath) ? parseJunit(readFileSync(reportPath, "utf8")) : [];
  const failures = results.flatMap(addResult);
  const seen = new Set(results.map((result) => result.file.replace(/^\.\//, "")));
  for (const file of files) {
    if (!seen.has(file)) failures.push(`${file}: gave no result (exit code ${code})`);
  }
  if (code !== 0 && failures.length === 0) {
    failures.push(`${files.join(" ")}: no test failed, but exit code ${code}`);
  }
  if (failures.length > 0) tally.excerpts.push(...excerptsOf(output));
  return failures;
}

/** Gives its name when it failed. */
function addResult(result: TestResult): string[] {
  const name = `${result.file}: ${result.title}`;
  fileSeconds.set(result.file, (fileSeconds.get(result.file) ?? 0) + result.seconds);
  if (result.outcome === "failed") return [name];
  if (result.outcome === "passed") tally.passed += 1;
  else tally.skips.push(`${name}: ${result.reason ?? "no reason given"}`);
  return [];
}

/** The ends of the logs that the lab's hosts left when a file's tests failed (test/lab/lab.ts). */
function showLogs(logsDir: string): void {
  if (!existsSync(logsDir)) return;
  for (const path of readdirSync(logsDir, { recursive: true, encoding: "utf8" }).toSorted()) {
    if (!path.endsWith("agent.log")) continue;
    const lines = readFileSync(join(logsDir, path), "utf8").trimEnd().split("\n");
    console.log(`\n── the end of ${path}\n${lines.slice(-25).join("\n")}`);
  }
}

/** Milliseconds of all processors: busy, and in all. */
function processorTimes(): { busy: number; all: number } {
  const sum = { busy: 0, all: 0 };
  for (const { times } of cpus()) {
    const all = times.user + times.nice + times.sys + times.idle + times.irq;
    sum.all += all;
    sum.busy += all - times.idle;
  }
  return sum;
}

async function runTools(): Promise<void> {
  const biome = ["format", "--config-path=.biome.json", "--max-diagnostics=20"];
  const tools: [string, string[]][] = [
    ["lint", [BUN, join(BIN, "oxlint"), "--type-aware"]],
    ["types", [BUN, join(BIN, "tsc"), "--noEmit"]],
    ["types of the page", [BUN, join(BIN, "tsc"), "--noEmit", "-p", "agent/client/console/page"]],
    ["format", [BUN, join(BIN, "biome"), ...biome]],
    ...(flags.quick ? [] : [["build dist/shoal", [BUN, "scripts/build.ts"]] as [string, string[]]]),
  ];
  await inLanes(AT_ONCE, tools, ([title, command]) =>
    stage(title, async () => {
      const { code } = await spawn(command);
      return code === 0 ? [] : [`${title}: exit code ${code}`];
    }),
  );
}

async function runPlainFiles(files: string[]): Promise<void> {
  const parts = Array.from({ length: PARTS }, (_, part) => {
    // Each has some of every folder.
    const some = files.filter((_file, index) => index % PARTS === part);
    return { title: `tests ${part + 1} of ${PARTS} (${some.length} files)`, files: some };
  });
  await inLanes(AT_ONCE, parts, (part) =>
    stage(part.title, () => runTests(part.files, { flags: ["--only-failures"] })),
  );
  const slowest = [...fileSeconds].toSorted(([, a], [, b]) => b - a).slice(0, SLOWEST_MAX);
  const shown = slowest.map(([file, seconds]) => `${seconds.toFixed(1).padStart(7)} s   ${file}`);
  console.log(`\n── the slowest of them\n${shown.join("\n")}`);
}

async function runLabFiles(files: string[]): Promise<void> {
  const isOneOf = (names: string[], file: string) =>
    names.some((name) => file.endsWith(`/${name}.test.ts`));
  const isLone = (file: string) => isOneOf(LONE_LAB_FILES, file);
  const isLong = (file: string) => isOneOf(LONG_LAB_FILES, file);
  const run = (file: string) =>
    stage(file, async () => {
      const logsDir = join(enclosure.dir, relative("test/lab", file));
      const failures = await runTests([file], { env: { SHOAL_LAB_LOGS: logsDir } });
      if (failures.length > 0) showLogs(logsDir);
      return failures;
    });
  const startedMs = performance.now();
  const before = processorTimes();
  for (const file of files.filter(isLone)) await run(file);
  const shared = files.filter((file) => !isLone(file));
  const waiting = shared.toSorted((a, b) => Number(isLong(b)) - Number(isLong(a)));
  await inLanes(AT_ONCE, waiting, run);
  const after = processorTimes();
  const share = (after.busy - before.busy) / (after.all - before.all);
  const busy = `processors busy for ${Math.round(100 * share)} % of it`;
  durations.push(`       ${inSeconds(startedMs).padStart(7)} s   all lab tests, ${busy}`);
}

const files = [...new Glob("test/**/*.test.ts").scanSync({ cwd: ROOT })].toSorted();
const labFiles = files.filter((file) => file.startsWith("test/lab/"));
await runTools();
await runPlainFiles(files.filter((file) => !labFiles.includes(file)));
if (flags.quick) {
  console.log(`\n── lab tests: left out by --quick`);
  for (const file of labFiles) tally.skips.push(`${file}: left out by --quick`);
} else {
  await runLabFiles(labFiles);
}
await removeAll();

console.log(
  `\n── stages\n${durations.join("\n")}\n       ${inSeconds(beganMs).padStart(7)} s   all`,
);
if (tally.skips.length > 0) console.log(`\n── skipped\n${tally.skips.join("\n")}`);
for (const excerpt of tally.excerpts.slice(0, EXCERPTS_MAX)) console.log(`\n── why\n${excerpt}`);
if (tally.failures.length > 0) console.log(`\n── failed\n${tally.failures.join("\n")}`);
console.log(
  `\n${tally.passed} passed, ${tally.failures.length} failed, ${tally.skips.length} skipped`,
);
process.exitCode = tally.failures.length === 0 && tally.passed > 0 ? 0 : 1;
