/** `shoal top`: a live terminal view of the cluster, with keys for logs, shells and actions. */
import { emitKeypressEvents, type Key } from "node:readline";
import { PassThrough } from "node:stream";
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeUsage } from "../../../../net/rpc/methods.ts";
import type { Overview } from "../../../specs/overview.ts";
import type { ClusterApi } from "../../api-client.ts";
import { applyUpdate, emptyClusterState, taskNameOf } from "../../console/model/cluster-state.ts";
import { act } from "../../console/server/act.ts";
import { type Effect, keyName, pressKey } from "../../console/top/keys.ts";
import { renderPlain, renderTop } from "../../console/top/render.ts";
import { rowsOf } from "../../console/top/rows.ts";
import { type Row, stateOfList, type View } from "../../console/top/state.ts";
import { openTerminal } from "../../console/top/terminal.ts";
import { type FullScreenView, showLog, showShell } from "../../console/top/views.ts";
import { indexUsage, type UsageIndex } from "../../console/model/usage.ts";
import { createWatch } from "../../console/watch.ts";
import { createHealthReader } from "../../health-reader.ts";
import { print } from "../common/print.ts";

const USAGE_PERIOD_MS = 2_000;

/** Runs until the user presses q. Without a terminal, prints the current alerts once. */
export async function runTop(api: ClusterApi): Promise<void> {
  // This also tests the connection before the terminal switches to its alternate screen, so an error stays visible.
  const overview = (await api.json("/shoal/v1/picture")) as Overview;
  if (process.stdin.isTTY && process.stdout.isTTY) await runScreen(api);
  else print(renderPlain(overview, await createHealthReader(api)({ overview, shouldWait: true })));
}

async function runScreen(api: ClusterApi): Promise<void> {
  const { stdin, stdout } = process;
  const cluster = emptyClusterState();
  const ended = Promise.withResolvers<void>();
  let state = stateOfList("alerts");
  let usage: UsageIndex | undefined;
  /** The log or shell that has the terminal. */
  let fullScreen: FullScreenView | undefined;
  /** Sorting 10,000 tasks again for every key press would make scrolling slow. */
  let cached: { view: View; rows: Row[] } | undefined;

  const rows = () => {
    if (cached?.view !== state.view)
      cached = { view: state.view, rows: rowsOf(state.view, cluster, usage) };
    return cached.rows;
  };
  const draw = () => {
    if (fullScreen) return;
    // A serial console reports a size of zero.
    const size = { rows: stdout.rows || 24, columns: stdout.columns || 80 };
    terminal.draw(renderTop(state, rows(), cluster, size));
  };
  const onData = () => {
    cached = undefined;
    draw();
  };
  const say = (message: string) => {
    state = { ...state, message };
    draw();
  };
  const run = async (effect: Effect) => {
    if (effect.type === "quit") ended.resolve();
    else if (effect.type === "suspend") terminal.suspend();
    else if (effect.type === "act") {
      say("Working…");
      await act(api, effect.action);
      say("Done");
    } else {
      terminal.useScreen("normal");
      fullScreen =
        effect.type === "log"
          ? showLog(api, effect, (id) => taskNameOf(cluster, id))
          : showShell(api, effect.container);
      const message = await fullScreen.ended;
      fullScreen.close();
      fullScreen = undefined;
      terminal.useScreen("alternate");
      say(message);
    }
  };

  // The decoder gets only the lists' input. Otherwise it would deliver the Escape that closes a log after a delay.
  const keys = new PassThrough();
  emitKeypressEvents(keys);
  keys.on("keypress", (text: string | undefined, key: Key) => {
    if (fullScreen) return;
    const next = pressKey(state, keyName(text, key), rows(), cluster);
    state = next.state;
    draw();
    if (!next.effect) return;
    run(next.effect).catch((error: unknown) =>
      error instanceof ClusterError ? say(error.message) : ended.reject(error),
    );
  });

  const terminal = openTerminal(draw);
  // An error must be printed after the alternate screen is gone.
  process.on("uncaughtException", ended.reject).on("unhandledRejection", ended.reject);
  stdin.on("data", (bytes: Uint8Array) =>
    fullScreen ? fullScreen.input(bytes) : keys.write(bytes),
  );
  stdin.on("end", ended.resolve);
  const stopWatch = createWatch(api).follow((update) => {
    applyUpdate(cluster, update);
    onData();
  });
  const stopUsage = pollUsage(
    api,
    () => !fullScreen && state.view.list !== "alerts",
    (next) => {
      if (next === usage) return;
      usage = next;
      onData();
    },
  );
  try {
    draw();
    await ended.promise;
  } finally {
    stopUsage();
    stopWatch();
    fullScreen?.close();
    terminal.close();
    process.off("uncaughtException", ended.reject).off("unhandledRejection", ended.reject);
  }
}

/**
 * Polls the resource usage while `isShown` returns true. A failure clears the usage without a message, because the
 * screen already reports an unreachable manager. Returns a function that stops polling.
 */
function pollUsage(
  api: ClusterApi,
  isShown: () => boolean,
  onUsage: (usage: UsageIndex | undefined) => void,
): () => void {
  let request: AbortController | undefined;
  const poll = async () => {
    if (request) return;
    request = new AbortController();
    try {
      const { signal } = request;
      onUsage(
        isShown()
          ? indexUsage((await api.json("/shoal/v1/use", { signal })) as NodeUsage[])
          : undefined,
      );
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      onUsage(undefined);
    } finally {
      request = undefined;
    }
  };
  const timer = setInterval(() => void poll(), USAGE_PERIOD_MS);
  return () => {
    clearInterval(timer);
    request?.abort();
  };
}
