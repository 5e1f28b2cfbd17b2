/** `shoal top`: a live terminal view of the cluster, with keys for logs, shells and actions. */
import { emitKeypressEvents } from "node:readline";
import { ClusterError } from "../../../core/errors.ts";
import type { NodeUsage } from "../../../net/rpc/methods.ts";
import { act } from "../console/server/act.ts";
import type { ClusterApi } from "../api-client.ts";
import { emptyClusterState, snapshotOfState, applyUpdate } from "../console/cluster-state.ts";
import { openLog } from "../console/server/log-lines.ts";
import { openShell } from "../console/shell.ts";
import {
  type Effect,
  FIRST_STATE,
  pressKey,
  renderPlain,
  renderTop,
  rowsOf,
} from "../console/top.ts";
import { type UsageIndex, indexUsage } from "../console/usage.ts";
import { createWatch } from "../console/watch.ts";
import { print } from "./print.ts";

const ENTER_ALTERNATE_SCREEN = "\u001b[?1049h\u001b[?25l";
const LEAVE_ALTERNATE_SCREEN = "\u001b[?25h\u001b[?1049l";
const LOG_LINES = 200;
const USAGE_PERIOD_MS = 2_000;

type Key = { name?: string; ctrl?: boolean };

/** Runs until the user presses q. Without a terminal, prints the current alerts once. */
export async function runTop(api: ClusterApi): Promise<void> {
  // Test the connection before switching to the terminal's alternate screen, so that an error stays visible.
  await api.json("/shoal/v1/picture");
  const cluster = emptyClusterState();
  const { stdin, stdout } = process;
  if (!stdin.isTTY || !stdout.isTTY) {
    const first = Promise.withResolvers<void>();
    const stop = createWatch(api).follow((update) => {
      applyUpdate(cluster, update);
      if (cluster.cluster) first.resolve();
    });
    await first.promise;
    stop();
    print(renderPlain(snapshotOfState(cluster), Date.now()));
    return;
  }

  let state = FIRST_STATE;
  /** The handler for keyboard input while a log or shell is open. Undefined while the lists are shown. */
  let inputHandler: ((bytes: Uint8Array) => void) | undefined;
  let usage: UsageIndex | undefined;
  const rows = () => rowsOf(state, snapshotOfState(cluster), Date.now(), usage);
  const draw = () => {
    if (inputHandler) return;
    const size = { rows: stdout.rows, columns: stdout.columns };
    const lines = renderTop(state, rows(), snapshotOfState(cluster), {
      failure: cluster.failure,
      size,
    });
    stdout.write(`\u001b[H${lines.map((line) => `${line}\u001b[K`).join("\r\n")}`);
  };
  const ended = Promise.withResolvers<void>();
  const run = async (effect: Effect) => {
    if (effect.type === "quit") ended.resolve();
    else if (effect.type === "act") {
      await act(api, effect.action);
      state = { ...state, message: "Done" };
    } else {
      stdout.write(`${LEAVE_ALTERNATE_SCREEN}\u001b[2J\u001b[H`);
      const view = effect.type === "log" ? showLog(api, effect) : showShell(api, effect.container);
      inputHandler = view.input;
      await view.ended;
      inputHandler = undefined;
      stdout.write(ENTER_ALTERNATE_SCREEN);
    }
  };
  const onKey = (text: string | undefined, key: Key) => {
    if (inputHandler) return;
    const name = key.ctrl && key.name === "c" ? "q" : (key.name ?? text ?? "");
    const next = pressKey(state, name, rows(), snapshotOfState(cluster));
    state = next.state;
    draw();
    if (!next.effect) return;
    run(next.effect)
      .catch((error: unknown) => {
        if (!(error instanceof ClusterError)) throw error;
        state = { ...state, message: error.message };
      })
      .finally(draw);
  };

  // Register this handler before the keypress decoder. Otherwise the key that opens a log or shell would also be sent
  // to that log or shell as input.
  stdin.on("data", (bytes: Uint8Array) => inputHandler?.(bytes));
  emitKeypressEvents(stdin);
  stdin.setRawMode(true);
  stdin.on("keypress", onKey);
  stdout.on("resize", draw);
  stdout.write(ENTER_ALTERNATE_SCREEN);
  const stop = createWatch(api).follow((update) => {
    applyUpdate(cluster, update);
    draw();
  });
  const refreshUsage = async () => {
    // Skip the request while the screen shows the alerts, a log or a shell, because none of them displays resource
    // usage.
    if (!inputHandler && state.list !== "alerts") usage = await fetchUsage(api);
    draw();
  };
  const usageTimer = setInterval(() => void refreshUsage(), USAGE_PERIOD_MS);
  await ended.promise;
  clearInterval(usageTimer);
  stop();
  stdin.setRawMode(false);
  stdin.pause();
  stdout.write(LEAVE_ALTERNATE_SCREEN);
}

/**
 * Fetches the cluster's resource usage. On failure it returns undefined and prints nothing, because the screen already
 * reports an unreachable manager.
 */
async function fetchUsage(api: ClusterApi): Promise<UsageIndex | undefined> {
  try {
    return indexUsage((await api.json("/shoal/v1/use")) as NodeUsage[]);
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

type FullScreenView = { input(bytes: Uint8Array): void; ended: Promise<void> };

/** Follows a log until a key is pressed. */
function showLog(api: ClusterApi, { kind, id }: { kind: string; id: string }): FullScreenView {
  const abort = new AbortController();
  const ended = Promise.withResolvers<void>();
  const run = async () => {
    const log = await openLog(api, { kind, id, tail: LOG_LINES, follow: true }, abort.signal);
    for await (const lines of log) {
      for (const { at, text } of lines) process.stdout.write(`${at.slice(11, 19)} ${text}\r\n`);
    }
    process.stdout.write("End of log. Press any key to return\r\n");
  };
  run().catch((error: unknown) => {
    if (!abort.signal.aborted)
      process.stdout.write(`${String(error)}. Press any key to return\r\n`);
  });
  return {
    input: () => {
      abort.abort();
      ended.resolve();
    },
    ended: ended.promise,
  };
}

/** Attaches the terminal to a shell in the container until the shell exits. */
function showShell(api: ClusterApi, container: string): FullScreenView {
  const ended = Promise.withResolvers<void>();
  const { stdout } = process;
  const shell = openShell(api, container, {
    send: (bytes) => void stdout.write(bytes),
    waitingBytes: () => stdout.writableLength,
    close: () => ended.resolve(),
  });
  const resize = () => shell.resize({ rows: stdout.rows, columns: stdout.columns });
  resize();
  stdout.on("resize", resize);
  return {
    input: (bytes) => shell.input(bytes),
    ended: ended.promise.finally(() => stdout.off("resize", resize)),
  };
}
