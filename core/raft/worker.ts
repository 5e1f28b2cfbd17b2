/**
 * The Raft thread. It runs the loop from host.ts, using raft.db for storage and a real timer for ticks. It exchanges
 * messages (core/threads/protocol.ts) with the main thread and the state worker.
 *
 * On `init`, it waits for the state worker's `opened` message, opens raft.db and responds with `ready`. It then runs
 * until `stop`. Inputs that arrive together are processed in one iteration and share one fsync.
 *
 * Time is measured only in ticks. A late tick means that this thread was stalled, so unread messages may be waiting.
 * Such a tick is flagged, and never starts an election or makes a leader step down.
 */
import { performance } from "node:perf_hooks";
import { clearTimeout, setImmediate, setTimeout } from "node:timers";
import type { MessagePort } from "node:worker_threads";
import { crc32 as nativeCrc32 } from "node:zlib";
import { assert, unreachable } from "../assert.ts";
import { ClusterError, fromErrorBody, toErrorBody } from "../errors.ts";
import type { NodeId, RaftIndex } from "../ids.ts";
import type {
  ConsensusResponse,
  ConsensusInput,
  ConsensusOutput,
  ConsensusToState,
  RaftTransport,
  StateToConsensus,
} from "../threads/protocol.ts";
import type { Random } from "../random.ts";
import type { DiskFullOptions } from "../sqlite-disk-full.ts";
import { createRowSealer } from "../sqlite-seal.ts";
import { serveWorker, type WorkerServer } from "../threads/worker-server.ts";
import { useNativeCrc32 } from "./checksum.ts";
import {
  concat,
  createHost,
  hasWork,
  type Host,
  type HostInput,
  pushInput,
  runIteration,
} from "./host.ts";
import { needsCommitNotice, raftStatus, type RaftResponse } from "./raft.ts";
import {
  recoveryBatch,
  bootstrapBatch,
  forceNewClusterBatch,
  openSqliteLog,
  type SqliteLog,
} from "./sqlite-log.ts";

/**
 * How long the leader waits before it sends a new commit index in a separate heartbeat. The commit index normally
 * travels with the next append; sending it immediately would double the number of messages under load.
 */
const COMMIT_NOTICE_MS = 1;

type Waiter = { resolve(response: ConsensusResponse): void; reject(error: Error): void };
type Init = Extract<ConsensusInput, { type: "init" }>;

type CreateRaftTransport = (failed: (nodeId: NodeId) => void) => RaftTransport;

type Worker = {
  transport: RaftTransport | undefined;
  server: WorkerServer<ConsensusOutput>;
  state: MessagePort;
  log: SqliteLog;
  host: Host;
  waiters: Map<number, Waiter>;
  nextRequestId: number;
  isIterationScheduled: boolean;
  /**
   * True once the worker is stopping. The log is about to be closed, so an already scheduled loop iteration must not
   * run.
   */
  isStopped: boolean;
  noticeTimer: NodeJS.Timeout | undefined;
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
    const status = raftStatus(worker.host.raft);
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
  { createTransport: makeLines, snapshotFault }: ConsensusWorkerDeps,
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
  const transport = makeLines?.((nodeId) => {
    push(worker, { type: "peer-unreachable", nodeId });
    server.notify({ type: "line-failed", nodeId });
  });
  const worker: Worker = {
    transport,
    server,
    state,
    log,
    waiters: new Map(),
    nextRequestId: 1,
    isIterationScheduled: false,
    isStopped: false,
    noticeTimer: undefined,
    tickTimer: undefined,
    host: createHost(
      {
        nodeId: init.nodeId,
        electionTicks: init.electionTicks,
        heartbeatTicks: 1,
        random: systemRandom(),
        ...(snapshotFault ? { snapshotFault: (pieces) => snapshotFault(concat(pieces)) } : {}),
      },
      log.stored,
      {
        storage: log,
        send: (to, data) => {
          if (transport?.send(to, data) !== true) server.notify({ type: "send", to, data });
        },
        state: statePort(state),
        respond: (response) => settle(worker, response),
        statusChanged: (status) => server.notify({ type: "status-changed", status }),
        removed: () => server.notify({ type: "removed" }),
        rejected: ({ from, fault }) =>
          server.notify({
            type: "rejected",
            nodeId: from,
            ...(fault === undefined ? {} : { fault }),
          }),
      },
      appliedIndex,
    ),
  };
  holder.worker = worker;
  stateChannel.serve((message) => handleState(worker, message));
  startTicks(worker, init);
  scheduleIteration(worker);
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
  const { host } = worker;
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

function statePort(state: MessagePort) {
  const post = (message: ConsensusToState, transfer: ArrayBuffer[] = []) =>
    state.postMessage(message, transfer);
  return {
    apply: (entries: readonly { index: number; term: number; type: string; data: Uint8Array }[]) =>
      post({
        type: "apply",
        entries: entries.map(({ index, term, type, data }) => ({
          index,
          term,
          // Configuration entries concern only Raft, so the state machine receives them as no-ops.
          data: type === "normal" ? data : new Uint8Array(0),
        })),
      }),
    restore: (snapshot: { index: RaftIndex; term: number; data: Uint8Array<ArrayBuffer> }) =>
      post({ type: "restore", ...snapshot }, [snapshot.data.buffer]),
    leadership: (leadership: { isLeader: boolean; term: number; leaderId: string | undefined }) => {
      const { isLeader, term, leaderId } = leadership;
      post({ type: "leadership", isLeader, term, ...(leaderId === undefined ? {} : { leaderId }) });
    },
    takeSnapshot: () => post({ type: "take-snapshot" }),
  };
}

function handleState(worker: Worker, message: StateToConsensus): void {
  switch (message.type) {
    case "opened":
      assert(false, 'The state worker sent the "opened" message twice');
      break;
    case "applied":
      push(worker, { type: "state-applied", index: message.index });
      break;
    case "propose": {
      const { id, data } = message;
      request(worker, (requestId) =>
        push(worker, { type: "proposal", requestId, data: ownBytes(data) }),
      ).catch((error: unknown) => {
        const refused: ConsensusToState = {
          type: "proposal-refused",
          id,
          error: toErrorBody(error),
        };
        worker.state.postMessage(refused);
      });
      break;
    }
    case "snapshot":
      push(worker, { type: "state-snapshot", index: message.index, data: message.data });
      break;
    default:
      unreachable(message);
  }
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
  switch (input.type) {
    case "propose":
      return request(worker, (requestId) => {
        const { data, term } = input;
        push(worker, { type: "proposal", requestId, data: ownBytes(data), term });
      });
    case "read-index":
      return request(worker, (requestId) => push(worker, { type: "read-index", requestId }));
    case "change-membership": {
      const { change } = input;
      return request(worker, (requestId) => {
        push(worker, { type: "conf-change", requestId, change });
      });
    }
    case "transfer-leadership": {
      const { to } = input;
      return request(worker, (requestId) => {
        push(worker, { type: "transfer", requestId, ...(to === undefined ? {} : { to }) });
      });
    }
    case "status":
      return { type: "status", status: raftStatus(worker.host.raft) };
    case "peer-message":
      push(worker, { type: "peer-frame", from: input.from, frame: input.data });
      return undefined;
    case "set-compaction":
      worker.host.options.snapshotEntries = Math.max(1, input.snapshotEntries);
      worker.host.options.tailEntries = Math.max(0, input.tailEntries);
      return undefined;
    case "lines":
      worker.transport?.configure(input.settings);
      return undefined;
    case "peer-unreachable":
      push(worker, { type: "peer-unreachable", nodeId: input.nodeId });
      return undefined;
    case "named":
      push(worker, input);
      return undefined;
    case "stop":
      stop(worker);
      return { type: "done" };
    default:
      return unreachable(input);
  }
}

function request(worker: Worker, submit: (requestId: number) => void): Promise<ConsensusResponse> {
  return new Promise((resolve, reject) => {
    const requestId = worker.nextRequestId++;
    worker.waiters.set(requestId, { resolve, reject });
    submit(requestId);
  });
}

function settle(worker: Worker, response: RaftResponse): void {
  const waiter = worker.waiters.get(response.requestId);
  assert(waiter, `Request ${response.requestId} already has a response`);
  worker.waiters.delete(response.requestId);
  switch (response.type) {
    case "committed":
      waiter.resolve({ type: "committed", index: response.index });
      break;
    case "read-ready":
      waiter.resolve({ type: "read-ready", index: response.index });
      break;
    case "done":
      waiter.resolve({ type: "done" });
      break;
    case "refused":
      waiter.reject(fromErrorBody(response.refusal));
      break;
    default:
      unreachable(response);
  }
}

/**
 * Copies a view into its own buffer. Otherwise, posting it to another thread would copy the whole underlying buffer.
 */
function ownBytes(data: Uint8Array): Uint8Array {
  return data.byteLength === data.buffer.byteLength ? data : data.slice();
}

// ---- loop iterations and ticks ------------------------------------------------------------------

function push(worker: Worker, input: HostInput): void {
  pushInput(worker.host, input);
  scheduleIteration(worker);
}

/**
 * Schedules the next iteration of the Raft loop. It is deferred until the messages that have already arrived are
 * queued, so that they all share one fsync.
 */
function scheduleIteration(worker: Worker): void {
  if (worker.isIterationScheduled || worker.isStopped) return;
  worker.isIterationScheduled = true;
  setImmediate(() => {
    worker.isIterationScheduled = false;
    if (worker.isStopped) return;
    runIteration(worker.host);
    planCommitNotice(worker);
    if (hasWork(worker.host)) scheduleIteration(worker);
  });
}

function planCommitNotice(worker: Worker): void {
  const { raft } = worker.host;
  const { commitIndex } = raft.log;
  if (worker.noticeTimer || !needsCommitNotice(raft, commitIndex)) return;
  worker.noticeTimer = setTimeout(() => {
    worker.noticeTimer = undefined;
    if (needsCommitNotice(raft, commitIndex)) push(worker, { type: "commit-notice" });
    else planCommitNotice(worker);
  }, COMMIT_NOTICE_MS);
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
    push(worker, isLate ? { type: "tick", isLate } : { type: "tick" });
    worker.tickTimer = setTimeout(tick, Math.max(0, dueMs - nowMs));
  };
  worker.tickTimer = setTimeout(tick, tickMs);
}

function stop(worker: Worker): void {
  clearTimeout(worker.tickTimer);
  clearTimeout(worker.noticeTimer);
  worker.isStopped = true;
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
