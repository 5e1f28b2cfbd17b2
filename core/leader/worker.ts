/**
 * The shell of the state worker: messages in, messages out. It applies what consensus has committed
 * (sqlite-store.ts), tells everybody, and while this manager leads runs worker-leader.ts.
 *
 * An error here that no request waits for ends the thread, and with it the process: memory may then
 * be ahead of state.db, and a restart replays the log from what the file says. A full disk is none: the
 * thread stands still until there is room (core/sqlite-disk-full.ts), reads of others go on.
 */
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { performance } from "node:perf_hooks";
import { clearTimeout, setTimeout } from "node:timers";
import type { MessagePort } from "node:worker_threads";
import { chooseNodePlaces } from "../allocator/node-index.ts";
import { assert, unreachable } from "../assert.ts";
import { ClusterError } from "../errors.ts";
import type { RaftIndex } from "../ids.ts";
import { clusterLevel, OWN_LEVEL } from "../store/levels.ts";
import { createRecent } from "../dispatcher/recent.ts";
import type { Planner } from "../store/plan.ts";
import { PLANNERS } from "./planners.ts";
import type {
  ConsensusToState,
  StateAnswer,
  StateInput,
  StateOutput,
  StateToConsensus,
} from "../threads/protocol.ts";
import type { Random } from "../random.ts";
import type { Room } from "../sqlite-disk-full.ts";
import { createRowSealer } from "../sqlite-seal.ts";
import { serveWorker } from "../threads/worker-server.ts";
import { CLEAR_ROWS, sealedRows } from "../store/sqlite-row-form.ts";
import {
  type AppliedBatch,
  openOrRebuildStateStore,
  type StateStore,
} from "../store/sqlite-store.ts";
import { type Leader, type LeaderTime, startLeader } from "./worker-leader.ts";

/** A longer backlog (replay after a start) is applied in several transactions. */
const ENTRIES_PER_TRANSACTION_MAX = 1_000;
/**
 * Consensus is told how far the state is at most this often: it bounds its backlog and cuts its log by
 * it, and each word costs its thread a turn. It has many more entries than these under way.
 */
const APPLIED_REPORT_MS = 20;
const APPLIED_REPORT_ENTRIES = 1_000;
/**
 * While nobody waits for it, state.db is written so often, or after so many entries: objects that change often are
 * written once. A task does so four times until it runs, and a thousand of them at once.
 */
const PERSIST_MS = 50;
const PERSIST_ENTRIES = 1_000;

/** Serves the parent thread as the state worker; `planners` is for tests. */
export function startStateWorker(planners: readonly Planner[] = PLANNERS): void {
  let store: StateStore | undefined;
  let consensus: MessagePort | undefined;
  let leader: Leader | undefined;
  let leaderTerm = 0;
  const recent = createRecent();
  let isAwaited = false;
  /** Of this host's clock; its cluster goes by another time. */
  let aheadMs = 0;
  /** True while there is no room on disk: what planners and nodes propose is dropped, and proposed again later. */
  let isHeld = false;
  /** What consensus says is not heard any more, see `standStill`. */
  let isOutdated = false;

  const server = serveWorker<StateInput, StateAnswer, StateOutput>((input, port) => {
    switch (input.type) {
      case "init":
        return init(input, port);
      case "session-open": {
        const { type: _, nowMs: __, held, ...session } = input;
        return { type: "session", ...leading().openSession(session, held) };
      }
      case "session-close":
        leader?.closeSession(input.sessionId);
        return { type: "done" };
      case "heartbeat":
        if (leader) leader.heartbeat(input);
        else sessionEnd(input.sessionId);
        return undefined;
      case "assignments-applied":
        leader?.assignmentsApplied(input);
        return undefined;
      case "choose-places":
        assert(store, "init comes first");
        return { type: "places", places: chooseNodePlaces(store.rows, input.count) };
      case "farewell":
        leading().farewell(input);
        return { type: "done" };
      case "pulse":
        leader?.pulse();
        return undefined;
      case "clock":
        aheadMs = input.aheadMs;
        return undefined;
      case "silent-members":
        leader?.silentMembers(input.nodeIds);
        return undefined;
      case "awaited":
        isAwaited = input.isAwaited;
        if (isAwaited) persist();
        return undefined;
      case "report-status":
        return leading()
          .report(input)
          .then(() => ({ type: "done" }));
      case "hold":
        isHeld = input.isHeld;
        return undefined;
      case "snapshot": {
        assert(store, "init comes first");
        return { type: "snapshot", ...store.snapshot() };
      }
      case "stop":
        clearTimeout(reportTimer);
        clearTimeout(persistTimer);
        stopLeader();
        store?.close();
        // After the answer is written.
        setImmediate(() => server.exit());
        return { type: "done" };
      default:
        return unreachable(input);
    }
  });

  const init = (
    { dir, ballastPath, storageKey }: Extract<StateInput, { type: "init" }>,
    port: MessagePort | undefined,
  ): StateAnswer => {
    assert(!store, "init comes once");
    assert(port, "init brings the port to consensus");
    const room: Room = {
      ...(ballastPath === undefined ? {} : { ballastPath }),
      onFull: (isFull) => server.notify({ type: "disk-full", isFull }),
    };
    const form = storageKey ? sealedRows(createRowSealer(storageKey)) : CLEAR_ROWS;
    const opened = openOrRebuildStateStore(join(dir, "state.db"), room, form);
    store = opened.store;
    toldIndex = store.appliedIndex;
    consensus = port;
    port.on("message", receive);
    tell({ type: "opened", appliedIndex: store.appliedIndex });
    const level = clusterLevel(store.rows);
    if (level > OWN_LEVEL) standStill(level);
    const { rebuiltBecause } = opened;
    return {
      type: "ready",
      appliedIndex: store.appliedIndex,
      ...(rebuiltBecause === undefined ? {} : { rebuiltBecause }),
    };
  };

  /** The others have rules that this program lacks: its state stays as it is, and it leads nobody. */
  const standStill = (level: number) => {
    isOutdated = true;
    stopLeader();
    persist();
    server.notify({ type: "outdated", level });
  };

  const tell = (message: StateToConsensus, transfer: ArrayBuffer[] = []) => {
    assert(consensus, "init comes first");
    consensus.postMessage(message, transfer);
  };

  let reported = { index: 0, atMs: Number.NEGATIVE_INFINITY };
  let reportTimer: NodeJS.Timeout | undefined;
  const reportApplied = (index: RaftIndex) => {
    const waitMs = reported.atMs + APPLIED_REPORT_MS - performance.now();
    if (waitMs > 0 && index - reported.index < APPLIED_REPORT_ENTRIES) {
      reportTimer ??= setTimeout(() => {
        reportTimer = undefined;
        reportApplied(toldIndex);
      }, waitMs);
      return;
    }
    clearTimeout(reportTimer);
    reportTimer = undefined;
    reported = { index, atMs: performance.now() };
    tell({ type: "applied", index });
  };

  let untold: AppliedBatch = { outcomes: [], changes: [] };
  let toldIndex = 0;
  let persistTimer: NodeJS.Timeout | undefined;
  /** Brings what was applied to the file, where the main thread may read it, and says so. */
  const persist = () => {
    clearTimeout(persistTimer);
    persistTimer = undefined;
    if (!store || store.appliedIndex === toldIndex) return;
    store.persist();
    toldIndex = store.appliedIndex;
    server.notify({ type: "applied", index: toldIndex, ...untold });
    untold = { outcomes: [], changes: [] };
    reportApplied(toldIndex);
  };

  const receive = (message: ConsensusToState) => {
    assert(store, "init comes first");
    if (isOutdated) return;
    switch (message.type) {
      case "apply":
        for (let from = 0; from < message.entries.length; from += ENTRIES_PER_TRANSACTION_MAX) {
          const batch = store.takeEntries(
            message.entries.slice(from, from + ENTRIES_PER_TRANSACTION_MAX),
          );
          recent.take(batch);
          for (const outcome of batch.outcomes) untold.outcomes.push(outcome);
          for (const change of batch.changes) untold.changes.push(change);
          if (isAwaited || store.appliedIndex - toldIndex >= PERSIST_ENTRIES) persist();
          else persistTimer ??= setTimeout(persist, PERSIST_MS);
          leader?.applied(batch);
          for (const digest of batch.digests ?? []) server.notify({ type: "digest", ...digest });
          if (batch.neededLevel !== undefined) {
            standStill(batch.neededLevel);
            break;
          }
        }
        break;
      case "restore": {
        // Only a follower is sent a snapshot; a leader that sees one has lost its leadership.
        stopLeader();
        // What was applied before is told while it is known.
        persist();
        const { neededLevel } = store.restore(message.data, message);
        recent.clear();
        if (neededLevel !== undefined) {
          standStill(neededLevel);
          break;
        }
        toldIndex = store.appliedIndex;
        server.notify({ type: "restored", index: store.appliedIndex });
        tell({ type: "applied", index: store.appliedIndex });
        break;
      }
      case "leadership":
        if (leader && message.isLeader && message.term === leaderTerm) break;
        stopLeader();
        if (message.isLeader) {
          leaderTerm = message.term;
          persist();
          leader = startLeader({
            view: store.rows,
            planners,
            random: SYSTEM_RANDOM,
            recent,
            propose: (id, data) => {
              if (!isHeld) tell({ type: "propose", id, data });
            },
            output: (output) => server.notify(output),
            time: { ...SYSTEM_TIME, wallMs: () => SYSTEM_TIME.wallMs() - aheadMs },
          });
        }
        break;
      case "proposal-refused":
        leader?.refused(message.id, message.error);
        break;
      case "take-snapshot": {
        const { index, data } = store.snapshot();
        tell({ type: "snapshot", index, data }, [data.buffer]);
        break;
      }
      default:
        unreachable(message);
    }
  };

  const leading = (): Leader => {
    if (leader) return leader;
    throw new ClusterError("not-leader", "This manager does not lead");
  };
  const stopLeader = () => {
    leader?.stop();
    leader = undefined;
  };
  const sessionEnd = (sessionId: string) =>
    server.notify({ type: "session-end", sessionId, reason: "leadership lost" });
}

const SYSTEM_TIME: LeaderTime = {
  // oxlint-disable-next-line no-restricted-globals -- the proposer's clock, read only here
  wallMs: () => Date.now(),
  monotonicMs: () => performance.now(),
  after: (delayMs, run) => {
    const timer = setTimeout(run, delayMs);
    return () => clearTimeout(timer);
  },
};

const SYSTEM_RANDOM: Random = {
  next: () => randomBytes(4).readUInt32BE() / 0x1_0000_0000,
  bytes: (count) => randomBytes(count),
};
