/**
 * The state worker thread. It opens state.db and connects the state loop (state-loop.ts) to the thread's message ports
 * and the system's clocks.
 *
 * An error outside a request terminates the thread, and with it the process. Memory may then be ahead of state.db, so
 * the next start replays the log from the index stored in the file. A full disk is not an error: the thread blocks
 * until space is free (sqlite-disk-full.ts), while other threads can still read.
 */
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { performance } from "node:perf_hooks";
import { clearTimeout, setTimeout } from "node:timers";
import type { MessagePort } from "node:worker_threads";
import { assert } from "../assert.ts";
import { TIMER_MS_MAX } from "../back-off.ts";
import type { Random } from "../random.ts";
import type { DiskFullOptions } from "../sqlite-disk-full.ts";
import { createRowSealer } from "../sqlite-seal.ts";
import { OWN_LEVEL } from "../store/levels.ts";
import type { Planner } from "../store/plan.ts";
import { PLAINTEXT_ROWS, sealedRows } from "../store/sqlite-row-form.ts";
import { openOrRebuildStateStore } from "../store/sqlite-store.ts";
import { unpackEntries } from "../threads/packed-entries.ts";
import type {
  ConsensusToState,
  StateResponse,
  StateInput,
  StateOutput,
} from "../threads/protocol.ts";
import { serveWorker } from "../threads/worker-server.ts";
import { PLANNERS } from "./planners.ts";
import { type StateLoop, startStateLoop } from "./state-loop.ts";
import type { LeaderTime } from "./worker-leader.ts";

/** Serves the parent thread as the state worker. Tests can replace `planners`. */
export function startStateWorker(planners: readonly Planner[] = PLANNERS): void {
  let loop: StateLoop | undefined;

  const server = serveWorker<StateInput, StateResponse, StateOutput>((input, port) => {
    if (input.type === "init") return init(input, port);
    if (loop) return loop.fromMain(input);
    // `stop` is the only valid message here: the manager sends it even if `init` has failed.
    assert(input.type === "stop", `The state worker received ${input.type} before init`);
    exit();
    return { type: "done" };
  });

  // Deferred, so that the response to `stop` is sent first.
  const exit = () => void setImmediate(() => server.exit());

  const init = (
    { dir, ballastPath, storageKey }: Extract<StateInput, { type: "init" }>,
    port: MessagePort | undefined,
  ): StateResponse => {
    assert(!loop, "The state worker received init twice");
    assert(port, "The state worker's init message lacks the message port to the consensus thread");
    const diskFullOptions: DiskFullOptions = {
      ...(ballastPath === undefined ? {} : { ballastPath }),
      onFull: (isFull) => server.notify({ type: "disk-full", isFull }),
    };
    const encoding = storageKey ? sealedRows(createRowSealer(storageKey)) : PLAINTEXT_ROWS;
    const { store, rebuiltBecause } = openOrRebuildStateStore(
      join(dir, "state.db"),
      diskFullOptions,
      encoding,
    );
    loop = startStateLoop({
      store,
      levelMax: OWN_LEVEL,
      planners,
      random: SYSTEM_RANDOM,
      time: SYSTEM_TIME,
      toMain: (output) => {
        // Stored objects are JSON, but the list of changed tasks is a Map.
        if (output.type === "applied" && !output.tasks) server.notifyAsJson(output);
        else server.notify(output);
      },
      toConsensus: (message, transfer = []) => port.postMessage(message, transfer),
      exit,
    });
    const { fromConsensus } = loop;
    port.on("message", (message: ConsensusToState | Uint8Array) =>
      fromConsensus(
        message instanceof Uint8Array
          ? { type: "apply", entries: unpackEntries(message) }
          : message,
      ),
    );
    return {
      type: "ready",
      appliedIndex: store.appliedIndex,
      ...(rebuiltBecause === undefined ? {} : { rebuiltBecause }),
    };
  };
}

const SYSTEM_TIME: LeaderTime = {
  // oxlint-disable-next-line no-restricted-globals -- the proposer's clock, read only here
  wallMs: () => Date.now(),
  monotonicMs: () => performance.now(),
  after: (delayMs, run) => {
    const timer = setTimeout(run, Math.min(delayMs, TIMER_MS_MAX));
    return () => clearTimeout(timer);
  },
};

const SYSTEM_RANDOM: Random = {
  next: () => randomBytes(4).readUInt32BE() / 0x1_0000_0000,
  bytes: (count) => randomBytes(count),
};
