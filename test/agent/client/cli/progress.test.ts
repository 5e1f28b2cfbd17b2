import { expect, jest, test } from "bun:test";
import { resolve } from "node:path";
import { createProgress } from "../../../../agent/client/progress.ts";
import { openTerminal } from "./terminal.ts";

const CLI = resolve(import.meta.dir, "../../../../agent/client/cli");

/** Runs `code` on a terminal, below one line of earlier output. `p` is the display. */
function run(code: string, size = { columns: 40, rows: 10 }, term = "screen") {
  const program = `
    const { createProgress } = await import("${CLI}/../progress.ts");
    const { printError } = await import("${CLI}/common/print.ts");
    const p = createProgress();
    const pause = () => Bun.sleep(150);
    const forever = () => Bun.sleep(600000);
    ${code}`;
  const script = `trap : INT; echo earlier; TERM=${term} "$0" -e "$1"; echo "exit $?"; sleep 600`;
  return openTerminal(["sh", "-c", script, process.execPath, program], size);
}

test("a terminal shows one line per step, below the logged text", async () => {
  using terminal = run(`
    p.update("a", "web: starting"); p.update("b", "db: pulling", "1 MB"); await pause();
    p.log("warning"); p.update("a", "web: \\u001b[2Jready"); p.update("b", "db: ready"); p.end();
    p.update("a", "second block"); p.end();`);
  expect(await terminal.waitFor("exit")).toEqual([
    "earlier",
    "warning",
    "web:  [2Jready",
    "db: ready",
    "second block",
    "exit 0",
  ]);
});

test("wide lines are cut while live, and complete at the end", async () => {
  using terminal = run(
    `for (const n of [1, 2, 3]) { p.update("a", n + "漢".repeat(12)); p.update("b", "ab" + "漢".repeat(12)); await pause(); }
    p.update("c", "drawn");
    for await (const _ of console) break;
    p.end();`,
    { columns: 20, rows: 10 },
  );
  expect(await terminal.waitFor("drawn")).toEqual([
    "earlier",
    expect.stringMatching(/^3漢+…$/),
    expect.stringMatching(/^ab漢+…$/),
    "drawn",
  ]);
  terminal.press("C-d");
  expect((await terminal.waitFor("exit")).join("")).toBe(
    `earlier3${"漢".repeat(12)}ab${"漢".repeat(12)}drawnexit 0`,
  );
});

test("a short terminal shows the steps that changed last, and all of them after it grows", async () => {
  using terminal = run(
    `for (let n = 0; n < 8; n++) p.update("k" + n, "step " + n);
    await pause(); p.update("k1", "step 1 again"); await forever();`,
    { columns: 40, rows: 5 },
  );
  expect(await terminal.waitFor("again")).toEqual([
    "earlier",
    "step 1 again",
    "step 6",
    "step 7",
    "… and 5 more",
  ]);
  terminal.resize({ columns: 40, rows: 20 });
  expect(await terminal.waitFor("step 5")).toHaveLength(9);
});

test("narrowing the terminal keeps earlier output, and Ctrl-C leaves a usable cursor", async () => {
  using terminal = run(`p.update("a", "x".repeat(35)); await forever();`);
  await terminal.waitFor("xxx");
  terminal.resize({ columns: 20, rows: 10 });
  await terminal.waitFor("…");
  terminal.press("C-c");
  const screen = await terminal.waitFor("exit 130");
  expect([screen[0], screen.at(-2)]).toEqual(["earlier", `${"x".repeat(18)}…`]);
  expect(terminal.isCursorVisible()).toBe(true);
});

test("a pending redraw does not erase an error", async () => {
  using terminal = run(
    `p.update("a", "1"); p.update("a", "2"); printError("failed"); await pause();`,
  );
  expect(await terminal.waitFor("exit")).toEqual(["earlier", "2", "failed", "exit 0"]);
});

test("a dumb terminal gets one line per change", async () => {
  using terminal = run(`p.update("a", "1"); p.update("a", "2"); p.end();`, undefined, "dumb");
  expect(await terminal.waitFor("exit")).toEqual(["earlier", "1", "2", "exit 0"]);
});

test("a burst of updates is drawn once", async () => {
  using terminal = run(`
    let writes = 0;
    const write = process.stdout.write.bind(process.stdout);
    process.stdout.write = (text) => (writes++, write(text));
    for (let n = 0; n <= 10000; n++) p.update("a", "sent", String(n));
    await pause(); console.log("writes", writes);`);
  expect(await terminal.waitFor("exit")).toEqual(["earlier", "sent  10000", "writes 2", "exit 0"]);
});

test("without a terminal, a change of only the detail is printed every three seconds", () => {
  jest.useFakeTimers();
  try {
    const lines: string[] = [];
    const stream = { write: (line: string) => lines.push(line) };
    const progress = createProgress(stream as unknown as NodeJS.WriteStream);
    for (let second = 0; second < 8; second += 1) {
      progress.update("a", "sending", `${second} MB`);
      progress.update("b", "waiting");
      jest.advanceTimersByTime(1_000);
    }
    progress.update("a", "sent");
    expect(lines.join("")).toBe("sending  0 MB\nwaiting\nsending  3 MB\nsending  6 MB\nsent\n");
  } finally {
    jest.useRealTimers();
  }
});
