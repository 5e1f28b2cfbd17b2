/** Runs `shoal top` from an interactive shell in a real pseudo-terminal. xterm.js interprets the output. */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "./fake-cluster.ts";
import { type LiveLog, useLiveLog } from "./live-log.ts";
import { type Relay, startRelay } from "./relay.ts";

type Screen = {
  write(bytes: Uint8Array): void;
  resize(cols: number, rows: number): void;
  buffer: {
    active: {
      type: string;
      length: number;
      getLine(row: number): { translateToString(trim: boolean): string };
    };
  };
};
// An import would add the package's types, and with them the DOM's, to every file outside the browser.
const { Terminal } = require("@xterm/xterm") as { Terminal: new (size: typeof SIZE) => Screen };

const MAIN = join(import.meta.dir, "../../../../agent/main.ts");
const [SHOW_CURSOR, HIDE_CURSOR] = ["\u001b[?25h", "\u001b[?25l"];
const SIZE = { cols: 110, rows: 24 };

let cluster: FakeCluster;
let relay: Relay;
let log: LiveLog;
let shell: Bun.Subprocess | undefined;
beforeAll(async () => {
  cluster = startFakeCluster();
  await fillCluster(cluster);
  log = useLiveLog(cluster);
  relay = startRelay(cluster.socket);
});
afterEach(async () => {
  shell?.terminal?.close();
  await shell?.exited;
  relay.set("up");
});
afterAll(async () => {
  relay.stop();
  await cluster.stop();
});

async function startTop() {
  const dir = dirname(cluster.socket);
  const [pidFile, preload] = [join(dir, "pid"), join(dir, "preload.js")];
  writeFileSync(
    preload,
    `require("fs").writeFileSync(${JSON.stringify(pidFile)}, String(process.pid));
     process.on("SIGUSR2", () => setTimeout(() => { throw new Error("injected " + "fault"); }));`,
  );
  const screen = new Terminal(SIZE);
  let output = "";
  // Unlike bash, dash does not repair the terminal's modes after a command.
  const child = Bun.spawn(["dash", "-i"], {
    env: { PATH: process.env["PATH"], TERM: "xterm-256color", PS1: "prompt> ", TZ: "Asia/Kolkata" },
    terminal: {
      ...SIZE,
      data: (_terminal, bytes) => {
        output += Buffer.from(bytes).toString("latin1");
        screen.write(Uint8Array.from(bytes));
      },
    },
  });
  shell = child;
  const terminal = child.terminal as Bun.Terminal;
  const text = () => {
    const { active } = screen.buffer;
    return Array.from({ length: active.length }, (_, row) =>
      active.getLine(row).translateToString(true),
    ).join("\n");
  };
  const shows = (expected: string | RegExp) =>
    waitFor(`${String(expected)} on the screen`, () => {
      if (typeof expected === "string" ? text().includes(expected) : expected.test(text()))
        return true;
      throw new Error(`The screen shows:\n${text()}`);
    });
  const type = (keys: string) => void terminal.write(keys);
  await shows("prompt>");
  const modes = () => [terminal.localFlags, terminal.inputFlags, terminal.outputFlags];
  const before = modes();
  type(`echo earlier-$((6*7))\r`);
  await shows("earlier-42");
  type(`${process.execPath} --preload ${preload} ${MAIN} top --socket ${relay.socket}\r`);
  await shows("30 nodes");
  expect(modes()).not.toEqual(before);
  return {
    pid: Number(readFileSync(pidFile, "utf8")),
    text,
    shows,
    type,
    resize: (cols: number, rows: number) => {
      screen.resize(cols, rows);
      terminal.resize(cols, rows);
    },
    /** Returns the command's exit status. */
    expectRestored: async () => {
      await shows(/prompt> ?\s*$/);
      type("echo status=$?\r");
      await shows(/status=\d+/);
      expect(modes()).toEqual(before);
      expect(screen.buffer.active.type).toBe("normal");
      expect(output.lastIndexOf(SHOW_CURSOR)).toBeGreaterThan(output.lastIndexOf(HIDE_CURSOR));
      expect(text()).toContain("earlier-42");
      expect(text()).not.toContain("30 nodes");
      return Number(/status=(\d+)/.exec(text())?.[1]);
    },
  };
}

test.each([
  ["q", "q"],
  ["Ctrl-C", "\u0003"],
])("%s restores the terminal, even while the manager hangs", async (_name, key) => {
  const top = await startTop();
  relay.set("hung");
  top.type(`2${key}`);
  expect(await top.expectRestored()).toBe(0);
});

test.each([
  ["SIGTERM", 143],
  ["SIGHUP", 129],
] as const)("%s restores the terminal", async (signal, status) => {
  const top = await startTop();
  process.kill(top.pid, signal);
  expect(await top.expectRestored()).toBe(status);
});

test("an exception restores the terminal, and stays visible", async () => {
  const top = await startTop();
  process.kill(top.pid, "SIGUSR2");
  expect(await top.expectRestored()).toBe(1);
  expect(top.text()).toContain("injected fault");
});

test("suspends and resumes, and exits when the terminal closes", async () => {
  const top = await startTop();
  top.type("\u001a");
  await top.expectRestored();
  top.type("fg\r");
  await top.shows("30 nodes");
  top.type("?");
  await top.shows("Invert the sort order");
  process.kill(top.pid, "SIGTSTP");
  await top.expectRestored();
  top.type("fg\r");
  await top.shows("Invert the sort order");
  shell?.terminal?.close();
  await waitFor("the exit", async () => {
    const stat = await Bun.file(`/proc/${top.pid}/stat`)
      .text()
      .catch(() => ") Z");
    return stat.includes(") Z");
  });
});

test("filters, scales, follows a log across a restart, and shows a lost manager", async () => {
  log.write("webtask1", "first line");
  const top = await startTop();
  top.type("3/WEB\r");
  await top.shows(/filter: WEB[^]*web +\w+ +6\/6/);
  expect(top.text()).not.toContain("orders");
  top.type("s8\r");
  await top.shows(/web +\w+ +6\/8/);

  top.type("l");
  await top.shows("17:30:01 web.1 first line");
  relay.set("down");
  await top.shows("Reconnecting");
  log.write("webtask2", "second line");
  relay.set("up");
  await top.shows(/Reconnected\s+17:30:02 web.2 second line/);
  expect(top.text().split("first line")).toHaveLength(2);
  top.type("x");
  await top.shows("30 nodes");

  top.resize(40, 8);
  await top.shows(/\n\? help.{33}…/);
  relay.set("down");
  await top.shows(/Disconnected[^]*web +Unknown/);
  top.resize(SIZE.cols, SIZE.rows);
  top.type("q");
  expect(await top.expectRestored()).toBe(0);
});
