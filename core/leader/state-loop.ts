/**
 * The state worker's message loop. It applies committed Raft entries to the store, reports the results to the main and
 * consensus threads, and runs the leader's duties (worker-leader.ts) while this manager is the leader.
 *
 * The store, clocks, timers and message ports are injected, so worker.ts and the cluster simulator run the same code.
 */
import { chooseMeshIdentities } from "../allocator/node-index.ts";
import { assert, unreachable } from "../assert.ts";
import { createRecentChanges, type RecentChanges } from "../dispatcher/recent.ts";
import { ClusterError } from "../errors.ts";
import type { Random } from "../random.ts";
import { clusterLevel } from "../store/levels.ts";
import type { Planner } from "../store/plan.ts";
import type { Entry } from "../store/action.ts";
import type { Snapshot, StateDigest, StateStore } from "../store/sqlite-store.ts";
import type { Steps } from "../store/steps.ts";
import type {
  ConsensusToState,
  StateResponse,
  StateInput,
  StateOutput,
  StateToConsensus,
} from "../threads/protocol.ts";
import { createPublisher, type Publisher } from "./publisher.ts";
import { type Leader, type LeaderTime, startLeader } from "./worker-leader.ts";

/**
 * The maximum number of log entries applied per transaction. A longer backlog, such as the log replay at startup, is
 * split into several transactions.
 */
const ENTRIES_PER_TRANSACTION_MAX = 1_000;

export type LoopStore = Omit<StateStore, "applyEntries" | "snapshot">;

export type StateLoopDeps = {
  store: LoopStore;
  /** The highest cluster feature level (protocol version) that this binary supports. */
  levelMax: number;
  planners: readonly Planner[];
  random: Random;
  time: LeaderTime;
  toMain(output: StateOutput): void;
  toConsensus(message: StateToConsensus, transfer?: ArrayBuffer[]): void;
  /** Ends the thread, once the response to `stop` has been sent. */
  exit(): void;
  /** Called just before this manager starts or stops running the leader's control loops and dispatcher. */
  onLeadershipChange?(isLeader: boolean): void;
};

export type StateLoop = {
  /**
   * Handles a message from the main thread. The `init` message is not passed here: the caller handles it by opening the
   * store and starting this loop.
   */
  fromMain(input: LoopInput): Promise<StateResponse> | StateResponse | undefined;
  fromConsensus(message: ConsensusToState): void;
};

type LoopInput = Exclude<StateInput, { type: "init" }>;

type Loop = StateLoopDeps & {
  publisher: Publisher;
  recent: RecentChanges;
  leader: Leader | undefined;
  leaderTerm: number;
  /**
   * True while a request on the main thread is waiting for a log entry to be applied. Entries are then reported
   * immediately instead of being batched.
   */
  isAwaited: boolean;
  /** How far this host's clock is ahead of the clocks of most managers. */
  aheadMs: number;
  /**
   * True while the disk is nearly full. The leader's control loops cannot write then: their Raft proposals are dropped,
   * and are made again later.
   */
  isHeld: boolean;
  /**
   * True once the cluster requires a newer version than this binary (see `halt`). Messages from the Raft thread are
   * then ignored.
   */
  isOutdated: boolean;
  /** Cancels each snapshot and hash that is between two steps. */
  cancels: Set<() => void>;
};

/** Starts the loop over an open store, and sends the store's applied index to the consensus thread. */
export function startStateLoop(deps: StateLoopDeps): StateLoop {
  const loop: Loop = {
    ...deps,
    publisher: createPublisher(deps),
    recent: createRecentChanges(),
    leader: undefined,
    leaderTerm: 0,
    isAwaited: false,
    aheadMs: 0,
    isHeld: false,
    isOutdated: false,
    cancels: new Set(),
  };
  deps.toConsensus({ type: "opened", appliedIndex: deps.store.appliedIndex });
  const level = clusterLevel(deps.store.rows);
  if (level > deps.levelMax) halt(loop, level);
  return {
    fromMain: (input) => handleMain(loop, input),
    fromConsensus: (message) => handleConsensus(loop, message),
  };
}

function handleMain(loop: Loop, input: LoopInput): ReturnType<StateLoop["fromMain"]> {
  const { leader, store } = loop;
  switch (input.type) {
    case "session-open": {
      const { type: _, nowMs: __, held, ...session } = input;
      return { type: "session", ...requireLeader(loop).openSession(session, held) };
    }
    case "session-close":
      leader?.closeSession(input.sessionId);
      return { type: "done" };
    case "heartbeat": {
      const { sessionId } = input;
      if (leader) leader.heartbeat(input);
      else loop.toMain({ type: "session-end", sessionId, reason: "leadership lost" });
      return undefined;
    }
    case "assignments-applied":
      leader?.assignmentsApplied(input);
      return undefined;
    case "choose-places":
      return { type: "places", places: chooseMeshIdentities(store.rows, input.count) };
    case "farewell":
      requireLeader(loop).farewell(input);
      return { type: "done" };
    case "shutdown-progress":
      return {
        type: "shutdown-progress",
        progress: requireLeader(loop).shutdownProgress(input.nodeId),
      };
    case "find-endpoints":
      return { type: "endpoints", endpoints: requireLeader(loop).findEndpoints(input.query) };
    case "pulse":
      leader?.pulse();
      return undefined;
    case "clock":
      loop.aheadMs = input.aheadMs;
      return undefined;
    case "silent-members":
      leader?.silentMembers(input.nodeIds);
      return undefined;
    case "awaited":
      loop.isAwaited = input.isAwaited;
      if (loop.isAwaited) loop.publisher.publish();
      return undefined;
    case "report-status":
      return requireLeader(loop)
        .report(input)
        .then(() => ({ type: "done" }));
    case "hold":
      loop.isHeld = input.isHeld;
      return undefined;
    case "snapshot":
      return new Promise((resolve, reject) => {
        const done = (snapshot: Snapshot) => resolve({ type: "snapshot", ...snapshot });
        runSteps(loop, store.snapshotInSteps(), done, reject);
      });
    case "stop":
      for (const cancel of loop.cancels) cancel();
      loop.publisher.stop();
      stopLeading(loop);
      store.close();
      loop.exit();
      return { type: "done" };
    default:
      return unreachable(input);
  }
}

function handleConsensus(loop: Loop, message: ConsensusToState): void {
  if (loop.isOutdated) return;
  switch (message.type) {
    case "apply":
      applyCommitted(loop, message.entries);
      break;
    case "restore":
      restoreSnapshot(loop, message);
      break;
    case "leadership":
      if (loop.leader && message.isLeader && message.term === loop.leaderTerm) break;
      stopLeading(loop);
      if (message.isLeader) startLeading(loop, message.term);
      break;
    case "proposal-refused":
      loop.leader?.refused(message.id, message.error);
      break;
    case "take-snapshot":
      runSteps(loop, loop.store.snapshotInSteps(), ({ index, data }) =>
        loop.toConsensus({ type: "snapshot", index, data }, [data.buffer]),
      );
      break;
    default:
      unreachable(message);
  }
}

/** Runs one step now, and each further one after the waiting messages. Without `fail`, an error ends the thread. */
function runSteps<T>(
  loop: Loop,
  steps: Steps<T>,
  done: (result: T) => void,
  fail?: (error: unknown) => void,
): void {
  let result: IteratorResult<undefined, T>;
  try {
    result = steps.next();
  } catch (error) {
    if (!fail) throw error;
    return fail(error);
  }
  if (result.done) return done(result.value);
  const cancelTimer = loop.time.after(0, () => {
    loop.cancels.delete(cancel);
    runSteps(loop, steps, done, fail);
  });
  const cancel = () => {
    cancelTimer();
    const stoppable: Generator<undefined, unknown> = steps;
    stoppable.return(undefined);
    fail?.(new ClusterError("unavailable", "Cannot save the state: this manager is stopping"));
  };
  loop.cancels.add(cancel);
}

function applyCommitted(loop: Loop, entries: readonly Entry[]): void {
  for (let from = 0; from < entries.length; from += ENTRIES_PER_TRANSACTION_MAX) {
    const batch = loop.store.applyInMemory(entries.slice(from, from + ENTRIES_PER_TRANSACTION_MAX));
    loop.recent.take(batch);
    loop.publisher.add(batch, loop.isAwaited);
    loop.leader?.applied(batch);
    const report = (digest: StateDigest) => loop.toMain({ type: "digest", ...digest });
    batch.digests?.forEach(report);
    if (batch.pendingDigest) runSteps(loop, batch.pendingDigest, report);
    if (batch.neededLevel !== undefined) {
      halt(loop, batch.neededLevel);
      return;
    }
  }
}

function restoreSnapshot(loop: Loop, snapshot: Extract<ConsensusToState, { type: "restore" }>) {
  // Only followers receive snapshots, so this manager has lost any leadership it had.
  stopLeading(loop);
  // Persist and publish pending changes before the snapshot replaces the state.
  loop.publisher.flush();
  const { neededLevel } = loop.store.restore(snapshot.data, snapshot);
  loop.recent.clear();
  if (neededLevel === undefined) loop.publisher.restored();
  else halt(loop, neededLevel);
}

/** Stops leading and applying entries, because the cluster's feature level is higher than this binary supports. */
function halt(loop: Loop, level: number): void {
  loop.isOutdated = true;
  stopLeading(loop);
  loop.publisher.flush();
  loop.toMain({ type: "outdated", level });
}

function startLeading(loop: Loop, term: number): void {
  assert(!loop.leader, "The previous term's leader is still running");
  loop.leaderTerm = term;
  loop.publisher.flush();
  loop.onLeadershipChange?.(true);
  loop.leader = startLeader({
    view: loop.store.rows,
    planners: loop.planners,
    random: loop.random,
    recent: loop.recent,
    propose: (id, data) => {
      if (!loop.isHeld) loop.toConsensus({ type: "propose", id, data, term });
    },
    output: loop.toMain,
    time: { ...loop.time, wallMs: () => loop.time.wallMs() - loop.aheadMs },
  });
}

function stopLeading(loop: Loop): void {
  if (!loop.leader) return;
  loop.onLeadershipChange?.(false);
  loop.leader.stop();
  loop.leader = undefined;
}

function requireLeader({ leader }: Loop): Leader {
  if (leader) return leader;
  throw new ClusterError("not-leader", "This manager is not the leader");
}
