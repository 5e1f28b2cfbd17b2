/**
 * The Raft thread. It runs the loop from loop.ts, using raft.db for storage and a real timer for ticks. It exchanges
 * messages (core/threads/protocol.ts) with the main thread and the state worker.
 *
 * On `init`, it waits for the state worker's `opened` message, opens raft.db and responds with `ready`. It then runs
 * until `stop`. Inputs that arrive together are processed in one iteration and share one fsync.
 *
 * Time is measured only in ticks. A late tick means that this thread was stalled, so unread messages may be waiting.
 * Such a tick is flagged, and never starts an election or makes a leader step down.
 */
import { closeSync } from "node:fs";
import { performance } from "node:perf_hooks";
import { clearTimeout, setImmediate, setTimeout } from "node:timers";
import type { MessagePort } from "node:worker_threads";
import { crc32 as nativeCrc32 } from "node:zlib";
import { assert } from "../assert.ts";
import { ClusterError } from "../errors.ts";
import type { RaftIndex } from "../ids.ts";
import { packEntries } from "../threads/packed-entries.ts";
import type {
  ConsensusResponse,
  ConsensusInput,
  ConsensusOutput,
  ConsensusToState,
  RaftTransport,
  RaftTransportEvents,
  StateToConsensus,
} from "../threads/protocol.ts";
import type { Random } from "../random.ts";
import type { DiskFullOptions } from "../sqlite-disk-full.ts";
import { createRowSealer } from "../sqlite-seal.ts";
import { serveWorker, type WorkerServer } from "../threads/worker-server.ts";
import { useNativeCrc32 } from "./checksum.ts";
import { concat } from "./host.ts";
import { type ConsensusLoop, startConsensusLoop } from "./loop.ts";
import { raftStatus } from "./raft.ts";
import {
  recoveryBatch,
  bootstrapBatch,
  forceNewClusterBatch,
  openSqliteLog,
  type SqliteLog,
} from "./sqlite-log.ts";

type Init = Extract<ConsensusInput, { type: "init" }>;

type CreateRaftTransport = (events: RaftTransportEvents) => RaftTransport;

type Worker = {
  transport: RaftTransport | undefined;
  server: WorkerServer<ConsensusOutput>;
  state: MessagePort;
  log: SqliteLog;
  loop: ConsensusLoop;
  tickTimer: NodeJS.Timeout | undefined;
};

type ConsensusWorkerDeps = {
  /** Creates direct connections from this thread to its peers. Without it, the main thread sends all messages. */
  createTransport?: CreateRaftTransport;
  /** Validates a received snapshot, and returns the problem if there is one. By default, all snapshots are valid. */
  snapshotFault?: (data: Uint8Array) => string | undefined;
};

/** Starts the consensus worker in this thread, and handles the main thread's `ConsensusInput` messages. */
export function startConsensusWorker(deps: ConsensusWorkerDeps = {}): void {
  useNativeCrc32(nativeCrc32);
  let worker: Worker | undefined;
  const begin = async (init: Init, port: MessagePort): Promise<ConsensusResponse> => {
    worker = await open(init, port, server, deps);
    const { lost } = worker.log;
    const status = raftStatus(worker.loop.host.raft);
    return { type: "ready", status, ...(lost === undefined ? {} : { lost }) };
  };
  const server: WorkerServer<ConsensusOutput> = serveWorker<
    ConsensusInput,
    ConsensusResponse,
    ConsensusOutput
  >((input, port) => {
    if (input.type === "init") {
      assert(!worker, "The consensus worker received init twice");
      assert(
        port,
        "The consensus worker's init message lacks the message port to the state worker",
      );
      return begin(input, port);
    }
    return worker ? handle(worker, input) : handleEarly(server, input);
  });
}

async function open(
  init: Init,
  state: MessagePort,
  server: WorkerServer<ConsensusOutput>,
  { createTransport, snapshotFault }: ConsensusWorkerDeps,
): Promise<Worker> {
  const stateChannel = await waitForStateOpened(state);
  const { appliedIndex } = stateChannel;
  const holder: { worker?: Worker } = {};
  const diskFullOptions: DiskFullOptions = {
    ...(init.ballastPath === undefined ? {} : { ballastPath: init.ballastPath }),
    onFull: (isFull) => reportDiskFull(server, holder.worker, isFull),
  };
  let log = openLog(init, diskFullOptions);
  const last = log.stored.base.index + log.stored.entries.length;
  if (appliedIndex > last && isLossAcceptable(init)) {
    log = await recoverFromState(log, stateChannel, state, () => {
      // Reopen without `forceNewCluster`, because the first openLog call has already appended the single-member
      // configuration.
      const { forceNewCluster: _, ...rest } = init;
      return openLog({ ...rest, acceptLoss: true }, diskFullOptions);
    });
  } else if (appliedIndex > last) {
    log.close();
    throw new ClusterError(
      "failed-precondition",
      `Cannot start this manager: its cluster state in state.db is at entry ${appliedIndex}, but raft.db in "${init.dir}" ends at ${last}; the files must match, so restore both or delete both`,
      // The log has lost its last entries, and possibly a vote, so treat it as corrupt.
      { details: { isDamaged: true } },
    );
  }
  const transport = createTransport?.({
    onFailure: (nodeId) => {
      loop.push({ type: "peer-unreachable", nodeId });
      server.notify({ type: "line-failed", nodeId });
    },
    onFrame: (from, frame) => loop.push({ type: "peer-frame", from, frame }),
    toMain: server.notify,
  });
  const loop = startConsensusLoop({
    options: {
      nodeId: init.nodeId,
      electionTicks: init.electionTicks,
      heartbeatTicks: 1,
      random: systemRandom(),
      ...(snapshotFault ? { snapshotFault: (pieces) => snapshotFault(concat(pieces)) } : {}),
    },
    stored: log.stored,
    appliedIndex,
    storage: log,
    send: (to, data) => {
      if (transport?.send(to, data) !== true) server.notify({ type: "send", to, data });
    },
    toMain: server.notify,
    toState: (message) => postToState(state, message),
    soon: (run) => void setImmediate(run),
    after: (delayMs, run) => {
      const timer = setTimeout(run, delayMs);
      return () => clearTimeout(timer);
    },
  });
  const worker: Worker = { transport, server, state, log, loop, tickTimer: undefined };
  holder.worker = worker;
  stateChannel.serve(loop.fromState);
  startTicks(worker, init);
  return worker;
}

type StateChannel = {
  appliedIndex: RaftIndex;
  /**
   * Sets the handler for all messages that the state worker sends after `opened`. Messages that are already queued are
   * passed to the handler too.
   */
  serve(handler: (message: StateToConsensus) => void): void;
};

/**
 * Waits for the state worker's first message, `opened`. One listener stays on the port throughout, because a port can
 * lose messages while listeners are swapped.
 */
function waitForStateOpened(state: MessagePort): Promise<StateChannel> {
  return new Promise((resolve) => {
    const queued: StateToConsensus[] = [];
    let handler: ((message: StateToConsensus) => void) | undefined;
    let isOpened = false;
    const serve = (next: (message: StateToConsensus) => void) => {
      handler = next;
      for (const message of queued.splice(0)) next(message);
    };
    state.on("message", (message: StateToConsensus) => {
      if (!isOpened) {
        assert(
          message.type === "opened",
          `The state worker's first message must be "opened", but was "${message.type}"`,
        );
        isOpened = true;
        resolve({ appliedIndex: message.appliedIndex, serve });
      } else if (handler) {
        handler(message);
      } else {
        queued.push(message);
      }
    });
  });
}

/**
 * Tells the main thread that the disk is full or has space again. On a full disk this thread is about to block, so it
 * also tells the state worker that this node is no longer the leader.
 */
function reportDiskFull(
  server: WorkerServer<ConsensusOutput>,
  worker: Worker | undefined,
  isFull: boolean,
): void {
  server.notify({ type: "disk-full", isFull });
  if (!worker) return;
  const { host } = worker.loop;
  const status = raftStatus(host.raft);
  if (!isFull) {
    server.notify({ type: "status-changed", status });
    return;
  }
  const { leaderId: _, ...rest } = status;
  server.notify({ type: "status-changed", status: { ...rest, isLeader: false } });
  if (!host.reportedLeadership.isLeader) return;
  // Report a loss of leadership while the write is blocked. If this node is still the leader afterwards, the Raft loop
  // reports that again.
  host.reportedLeadership = { isLeader: false, term: status.term, leaderId: undefined };
  host.deps.state.leadership(host.reportedLeadership);
}

/**
 * Recovers a cluster's only manager when its Raft log has lost entries. The state database has already applied those
 * entries, so the log restarts from a snapshot of that database and no data is lost.
 */
async function recoverFromState(
  log: SqliteLog,
  stateChannel: StateChannel,
  state: MessagePort,
  reopen: () => SqliteLog,
): Promise<SqliteLog> {
  const snapshotRequest: ConsensusToState = { type: "take-snapshot" };
  state.postMessage(snapshotRequest);
  const { index, data } = await new Promise<Extract<StateToConsensus, { type: "snapshot" }>>(
    (resolve) => {
      stateChannel.serve((message) => {
        if (message.type === "snapshot") resolve(message);
      });
    },
  );
  log.persist(recoveryBatch(log.stored, index, data));
  log.close();
  return {
    ...reopen(),
    lost: `the end of the log was missing and was recovered from state.db, up to entry ${index}`,
  };
}

/** Reports whether data loss is acceptable: this is the only manager, or the operator is forcing a new cluster. */
function isLossAcceptable({ acceptLoss, forceNewCluster }: Init): boolean {
  return acceptLoss === true || forceNewCluster !== undefined;
}

function openLog(init: Init, diskFullOptions: DiskFullOptions): SqliteLog {
  const { dir, nodeId, bootstrap, forceNewCluster } = init;
  return openSqliteLog({
    dir,
    nodeId,
    diskFullOptions,
    ...(init.storageKey ? { sealer: createRowSealer(init.storageKey) } : {}),
    acceptLoss: isLossAcceptable(init),
    begin: (stored, isEmpty) => {
      if (bootstrap && isEmpty) return bootstrapBatch(nodeId, bootstrap.addr);
      if (!forceNewCluster) return undefined;
      if (isEmpty) {
        throw new ClusterError(
          "failed-precondition",
          `Cannot force a new cluster: "${dir}" has no Raft log; start without --force-new-cluster`,
        );
      }
      return forceNewClusterBatch(stored, nodeId, forceNewCluster.addr);
    },
  });
}

function postToState(state: MessagePort, message: ConsensusToState): void {
  if (message.type === "apply") state.postMessage(packEntries(message.entries));
  // A snapshot is in a buffer of its own (`concat`), which can be moved instead of copied.
  else if (message.type === "restore")
    state.postMessage(message, [message.data.buffer as ArrayBuffer]);
  else state.postMessage(message);
}

/** Handles inputs that arrive before the log is open. Peer messages are dropped, because peers retransmit them. */
function handleEarly(
  server: WorkerServer<ConsensusOutput>,
  input: Exclude<ConsensusInput, Init>,
): ConsensusResponse | undefined {
  if (["peer-message", "peer-unreachable", "lines"].includes(input.type)) return undefined;
  if (input.type === "stop") {
    setImmediate(() => server.exit());
    return { type: "done" };
  }
  throw new ClusterError(
    "unavailable",
    `Cannot handle the ${input.type} request: this manager is still opening its Raft log; try again shortly`,
  );
}

function handle(
  worker: Worker,
  input: Exclude<ConsensusInput, Init>,
): Promise<ConsensusResponse> | ConsensusResponse | undefined {
  const { transport } = worker;
  if (input.type === "stop") {
    stop(worker);
    return { type: "done" };
  }
  if (input.type === "lines") transport?.configure(input.settings);
  else if (input.type === "disconnect") transport?.disconnect(input.nodeId, input.error);
  else if (input.type !== "accept") return worker.loop.fromMain(input);
  else if (transport) transport.accept(input.fd);
  else closeSync(input.fd);
  return undefined;
}

function startTicks(worker: Worker, init: Init): void {
  const { tickMs, electionTicks } = init;
  const lateMs = (electionTicks * tickMs) / 2;
  let dueMs = performance.now() + tickMs;
  const tick = () => {
    const nowMs = performance.now();
    const isLate = nowMs - dueMs > lateMs;
    // A stall of any length counts as one tick, because no messages could be received during it.
    dueMs = isLate ? nowMs + tickMs : Math.max(dueMs + tickMs, nowMs);
    worker.loop.push(isLate ? { type: "tick", isLate } : { type: "tick" });
    worker.tickTimer = setTimeout(tick, Math.max(0, dueMs - nowMs));
  };
  worker.tickTimer = setTimeout(tick, tickMs);
}

function stop(worker: Worker): void {
  clearTimeout(worker.tickTimer);
  worker.loop.stop();
  worker.transport?.close();
  worker.state.close();
  // Exit on a later tick. The response to `stop` is posted from a microtask and must be sent first.
  setImmediate(() => {
    worker.log.close();
    worker.server.exit();
  });
}

function systemRandom(): Random {
  return {
    next: () => Math.random(),
    bytes: (count) => crypto.getRandomValues(new Uint8Array(count)),
  };
}
