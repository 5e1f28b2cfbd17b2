/**
 * The main-thread side of a manager: starts the Raft and state workers and exposes operations on them. See proposer.ts
 * for writes, read-barrier.ts for linearizable reads, membership-status.ts for leadership, manager-handlers.ts for RPC
 * and role-manager.ts for promotions.
 */
import { closeSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { MessageChannel, type MessagePort } from "node:worker_threads";
import { assert, unreachable } from "../../core/assert.ts";
import { ClusterError, toErrorBody } from "../../core/errors.ts";
import { newId, type NodeId, type RaftIndex } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import { createRowSealer } from "../../core/sqlite-seal.ts";
import type { Proposal, StoreAction } from "../../core/store/action.ts";
import { clusterLevel, FIRST_LEVEL, outdatedBinaryError } from "../../core/store/levels.ts";
import { PLAINTEXT_ROWS, sealedRows } from "../../core/store/sqlite-row-form.ts";
import { openStateReader, type StateReader } from "../../core/store/sqlite-store.ts";
import { createUnwrittenChanges } from "../../core/store/unwritten-changes.ts";
import type { ClusterView } from "../../core/store/view.ts";
import {
  type ConsensusResponse,
  type ConsensusInput,
  type ConsensusOutput,
  type MembershipChange,
  type ManagerList,
  PULSE_MS,
  type RaftStatus,
  type StateResponse,
  type StateInput,
  type StateOutput,
} from "../../core/threads/protocol.ts";
import { lowestEpochOf } from "../../core/raft/peer-filter.ts";
import { type ClockError, clusterTimeMs, type TlsIdentity } from "../../net/pki/identity.ts";
import type { Logger } from "../platform/host/logger.ts";
import {
  type SpawnWorker,
  type WorkerClient,
  workerClient,
} from "../platform/host/worker-client.ts";
import { createApplyTracker } from "./applied.ts";
import type { DiskSpace } from "./disk-space.ts";
import { STALE_AFTER_MS } from "./leader-watch.ts";
import { createPeerRoutes, type PeerRoutes } from "./peer-routes.ts";
import { createProposer, type Leader, PROPOSE_TIMEOUT_MS, type Proposer } from "./proposer.ts";
import { createReadBarrier } from "./read-barrier.ts";
import type { Staleness } from "./stale.ts";
import { createMembershipStatus, type MembershipStatus } from "./membership-status.ts";

/** Exported for tests that assert that no rebuild was logged. */
export const STATE_REBUILD_MESSAGE = "Rebuilding state.db from the Raft snapshot and log";

/** Minimum interval between log messages about the same faulty manager. */
const FAULT_LOG_MS = 60_000;
const STATUS_TIMEOUT_MS = 2_000;
const HANDOVER_TIMEOUT_MS = 5_000;
/** Timeout for a backup snapshot, allowing for a large cluster on a slow disk. */
const SNAPSHOT_TIMEOUT_MS = 60_000;

export type ManagerOptions = {
  nodeId: NodeId;
  dataDir: string;
  bootstrap?: { addr: string };
  forceNewCluster?: { addr: string };
  log: Logger;
  random: Random;
  /** Encrypts raft.db and state.db. */
  storageKey?: Uint8Array;
  /**
   * The TLS identity with which the Raft thread connects directly to other managers. If absent, all Raft messages go
   * through `sendRaft`.
   */
  tls?: TlsIdentity;
  /** Sends Raft data to a peer that the Raft thread has no connection to. Returns false if the data was dropped. */
  sendRaft(to: NodeId, addr: string, data: Uint8Array): boolean;
  /**
   * Returns true if the node was evicted by `--force-new-cluster`. Raft ignores evicted nodes, because they do not know
   * about the eviction and could otherwise outvote this manager.
   */
  isEvicted?(nodeId: NodeId): boolean;
  /**
   * Returns the address of a node that is not in the local Raft configuration. A joining node needs it to respond to
   * the leader before it has received the membership.
   */
  lastKnownAddr(nodeId: NodeId): string | undefined;
  /** Returns the Raft members according to the most recent list that this node received from the leader. */
  namedManagers(): ManagerList;
  /**
   * Checks a manager that has connected to the Raft thread but is not one of its peers.
   * @throws {ClusterError} if the manager must be disconnected.
   */
  admitPeer?(nodeId: NodeId, level: number): void;
  /** Called when Raft receives a message from a node that is not a known member. */
  onUnknownPeer(nodeId: NodeId): void;
  /**
   * Forwards an encoded proposal to the given leader, valid only for that leader's term. Resolves when the leader has
   * committed it.
   */
  forwardProposal(leader: Leader, data: Uint8Array, timeoutMs: number): Promise<void>;
  onStateOutput(output: StateOutput): void;
  onStatus(status: RaftStatus): void;
  /** Called when this node has been removed from the Raft membership. */
  onRemoved(): void;
  /** Called when a thread blocks on a full disk, and when it resumes. */
  onDiskFull?(isFull: boolean): void;
  /** A file that may be deleted when a write finds the disk full. */
  ballastPath?: string;
  /**
   * If true, a manager with a corrupt Raft log starts from the readable part and loses the rest. Use only for a
   * cluster's sole manager.
   */
  acceptLoss?: boolean;
  /** Called when a worker thread exits unexpectedly. */
  onCrash(name: string, code: number, error: Error | undefined): void;
};

export type Manager = {
  /**
   * Returns the last known Raft status. While there is no leader, each member's `isReachable` says whether this manager
   * has recently heard from it.
   */
  status(): RaftStatus;
  /** Queries the Raft worker for its current status, which on the leader includes reachability. */
  freshStatus(): Promise<RaftStatus>;
  /** Proposes store actions. `by` names the requesting user for the event log. */
  propose(
    actions: StoreAction[],
    mode?: Proposal["mode"],
    by?: string,
  ): Promise<{ index: RaftIndex }>;
  proposeRaw(proposal: Proposal): Promise<{ index: RaftIndex }>;
  /**
   * Appends an encoded proposal to the Raft log as the leader of `term`, which defaults to the current term. Resolves
   * when the entry is committed.
   * @throws {ClusterError} with code `not-leader` if this manager is not the leader of that term. Other failures have
   * code `proposal-dropped` or `busy`.
   */
  proposeAsLeader(data: Uint8Array, term?: number): Promise<RaftIndex>;
  /**
   * Runs `read` on up-to-date state (a linearizable read). If the cluster has had no leader for too long, the read
   * fails. If `onStale` is given, it instead uses the local state after STALE_AFTER_MS, and calls `onStale`.
   * @throws {ClusterError} with code `no-quorum` (the message names the missing managers) or `deadline`.
   */
  read<T>(read: (view: ClusterView) => T, onStale?: (staleness: Staleness) => void): Promise<T>;
  /**
   * Returns how long there has been no leader, with an error that explains why. Returns undefined if there is a leader,
   * or if it was lost only moments ago.
   */
  leaderLost(): { lostMs: number; error: ClusterError } | undefined;
  /** Returns why this manager has stopped participating in Raft, or undefined if it participates normally. */
  withdrawalReason(): ClusterError | undefined;
  /** Stops participating in Raft, and rejects further requests with the error `reason`. */
  withdraw(reason: ClusterError): void;
  /**
   * Returns a snapshot of the whole cluster state. If there is no leader, the snapshot may be outdated and `onStale` is
   * called.
   */
  snapshot(
    onStale: (staleness: Staleness) => void,
  ): Promise<{ index: RaftIndex; data: Uint8Array }>;
  /**
   * Call when the leader has sent a new list of managers. The list is then read again from the `namedManagers` option.
   */
  onManagerListChanged(): void;
  /** Call when the disk space state has changed. */
  setDiskSpace(space: DiskSpace): void;
  /** Call when the node's certificate has changed. */
  setTls(tls: TlsIdentity): void;
  /** Reads the locally applied state, which may be stale. */
  readLocal<T>(read: (view: ClusterView) => T): T;
  changeMembership(change: MembershipChange): Promise<void>;
  /** Lets a joining manager accept the log. `leaderStatus` is the response to a linearizable `cluster-status`. */
  beginJoin(leaderStatus: RaftStatus): void;
  transferLeadership(to?: NodeId): Promise<void>;
  /** Passes a peer's message to Raft. `fromHost` is the source address of its connection. */
  receiveRaft(from: NodeId, data: Uint8Array, fromHost?: string): void;
  /** Gives the Raft thread an accepted socket (net/rpc/divert.ts). */
  acceptRaftSocket(fd: number): void;
  /** Tells Raft that the transport failed to reach a peer. */
  reportUnreachable(nodeId: NodeId): void;
  state: WorkerClient<StateInput, StateResponse, StateOutput>;
  stop(): Promise<void>;
};

/** A manager's two worker threads, and the main thread's reader of the state database. */
export type ManagerWorkers = {
  consensus: WorkerClient<ConsensusInput, ConsensusResponse, ConsensusOutput>;
  state: WorkerClient<StateInput, StateResponse, StateOutput>;
  /**
   * The two ends of the message channel between the state and Raft threads. Each thread receives its end in its `init`
   * message.
   */
  channel: { state: MessagePort; consensus: MessagePort };
  raftDir: string;
  stateDir: string;
  /** Opens the state database for reading on the main thread. Called once both threads are ready. */
  openReader(): StateReader;
};

export function startManager(options: ManagerOptions, spawn: SpawnWorker): Promise<Manager> {
  const raftDir = join(options.dataDir, "raft");
  const stateDir = join(options.dataDir, "state");
  mkdirSync(raftDir, { recursive: true, mode: 0o700 });
  mkdirSync(stateDir, { recursive: true, mode: 0o700 });
  const { port1, port2 } = new MessageChannel();
  return startManagerWithWorkers(options, {
    consensus: workerClient(spawn("consensus"), "consensus"),
    state: workerClient(spawn("state"), "state"),
    channel: { state: port1, consensus: port2 },
    raftDir,
    stateDir,
    openReader: () =>
      openStateReader(
        join(stateDir, "state.db"),
        (error) => options.onCrash("state", 0, error),
        options.storageKey ? sealedRows(createRowSealer(options.storageKey), true) : PLAINTEXT_ROWS,
      ),
  });
}

/** Starts a manager on worker threads that already exist. The test simulator uses this to supply its own workers. */
export async function startManagerWithWorkers(
  options: ManagerOptions,
  workers: ManagerWorkers,
): Promise<Manager> {
  const { nodeId, log } = options;
  const { consensus, state } = workers;
  /** The main thread's reader of the state database. Undefined during startup and after `stop`. */
  let reader: StateReader | undefined;
  const unwritten = createUnwrittenChanges();
  const readIfOpen = <T>(read: (view: ClusterView) => T) => reader?.read(read);
  const membership = createMembershipStatus({
    nodeId,
    nameOf: (id) => readIfOpen((view) => view.node(id)?.description?.Hostname),
    isEvicted: options.isEvicted,
    log,
  });
  const applied = createApplyTracker({
    onAwaited: (isAwaited) => {
      for (const worker of [state, consensus]) worker.notify({ type: "awaited", isAwaited });
    },
  });
  const routes = createPeerRoutes({
    nodeId,
    consensus,
    membership,
    tls: options.tls,
    lastKnownAddr: options.lastKnownAddr,
    sendRaft: options.sendRaft,
    level: () => readIfOpen(clusterLevel) ?? FIRST_LEVEL,
  });
  const barrier = createReadBarrier({ consensus, membership, applied });
  const { forwardProposal } = options;
  const proposer = createProposer({
    nodeId,
    consensus,
    membership,
    applied,
    barrier,
    forwardProposal,
  });
  const clusterChanged = () => {
    setCompaction(consensus, readIfOpen);
    routes.syncPeers();
  };
  membership.listen(() => {
    routes.syncPeers();
    options.onStatus(membership.status());
  });
  handleStateOutput(options, workers, (output) => {
    if (output.type === "outdated") {
      membership.withdraw(outdatedBinaryError(output.level));
      return;
    }
    if (output.type === "applied" || output.type === "restored") unwritten.take(output);
    applied.take(output);
    const isClusterChanged =
      output.type === "restored" ||
      (output.type === "applied" && output.changes.some((change) => change.table === "cluster"));
    if (isClusterChanged) clusterChanged();
    options.onStateOutput(output);
  });
  handleConsensusOutput(options, workers, { membership, routes, proposer });

  const ready = await initThreads(options, workers);
  applied.begin(ready.appliedIndex);
  // Use the status from the `init` response only if no `status-changed` event has arrived yet, because such an event is
  // newer.
  if (membership.status().members.length === 0) membership.begin(ready.status);
  const sendManagerList = () =>
    consensus.notify({ type: "named", managers: options.namedManagers() });
  sendManagerList();
  const file = workers.openReader();
  const stateReader: StateReader = {
    read: (read) => file.read((view) => read(unwritten.over(view))),
    close: file.close,
  };
  reader = stateReader;
  clusterChanged();
  let isStopping = false;
  let clock: ClockError | undefined;
  const updateClock = (next: ClockError | undefined) => {
    if (next?.aheadMs === clock?.aheadMs) return;
    clock = next;
    state.notify({ type: "clock", aheadMs: next?.aheadMs ?? 0 });
  };
  updateClock(options.tls?.clock);
  const pulse = setInterval(() => {
    if (membership.status().isLeader) state.notify({ type: "pulse" });
  }, PULSE_MS);

  return {
    ...consensusOperations(consensus),
    status: membership.shownStatus,
    propose: (actions, mode = "all", by) => {
      const actor = by === undefined ? {} : { by };
      const id = newId(options.random);
      return proposer.propose({ id, atMs: clusterTimeMs(clock), mode, actions, ...actor });
    },
    proposeRaw: proposer.propose,
    proposeAsLeader: proposer.proposeAsLeader,
    read: async (read, onStale) => {
      const leaderLostMs = await barrier.wait(onStale !== undefined);
      return stateReader.read((view) => {
        if (leaderLostMs !== undefined) onStale?.({ index: view.index, leaderLostMs });
        return read(view);
      });
    },
    readLocal: stateReader.read,
    withdrawalReason: membership.withdrawalReason,
    withdraw: membership.withdraw,
    leaderLost: () => {
      const lostMs = membership.watch.lostMs();
      if (lostMs === undefined || lostMs < STALE_AFTER_MS) return undefined;
      return { lostMs, error: membership.withdrawalReason() ?? membership.watch.error() };
    },
    snapshot: async (onStale) => {
      const leaderLostMs = await barrier.wait(true);
      const response = await state.request(
        { type: "snapshot" },
        { timeoutMs: SNAPSHOT_TIMEOUT_MS },
      );
      assert(response.type === "snapshot", "unexpected response to snapshot");
      const { index, data } = response;
      if (leaderLostMs !== undefined) onStale({ index, leaderLostMs });
      return { index, data };
    },
    setTls: (tls) => {
      routes.setTls(tls);
      updateClock(tls.clock);
    },
    onManagerListChanged: sendManagerList,
    beginJoin: (leaderStatus) =>
      consensus.notify({ type: "lowest-epoch", epoch: lowestEpochOf(leaderStatus, nodeId) }),
    setDiskSpace: (space) => {
      membership.setDiskSpace(space);
      routes.syncPeers();
      state.notify({ type: "hold", isHeld: space.state !== "ok" });
    },
    reportUnreachable: (peer) => {
      routes.failed(peer);
      consensus.notify({ type: "peer-unreachable", nodeId: peer });
    },
    receiveRaft: routes.receive,
    acceptRaftSocket: (fd) => {
      // A thread that has stopped, or is blocked on a full disk, would never close the descriptor.
      if (isStopping || !membership.isInRaft()) closeSync(fd);
      else consensus.notify({ type: "accept", fd });
    },
    state,
    stop: async () => {
      isStopping = true;
      clearInterval(pulse);
      proposer.stop();
      await consensus.stop({ type: "stop" });
      await state.stop({ type: "stop" });
      barrier.stop();
      // Clear `reader` before closing it. Requests that are still finishing use it to look up node names for their
      // error messages.
      reader = undefined;
      stateReader.close();
    },
  };
}

/** Implements the manager operations that are simply forwarded to the Raft worker thread. */
function consensusOperations(
  consensus: ManagerWorkers["consensus"],
): Pick<Manager, "freshStatus" | "changeMembership" | "transferLeadership"> {
  return {
    freshStatus: async () => {
      const response = await consensus.request(
        { type: "status" },
        { timeoutMs: STATUS_TIMEOUT_MS },
      );
      assert(response.type === "status", "unexpected response to status");
      return response.status;
    },
    changeMembership: async (change) => {
      const limits = { timeoutMs: PROPOSE_TIMEOUT_MS };
      await consensus.request({ type: "change-membership", change }, limits);
    },
    transferLeadership: async (to) => {
      await consensus.request(
        { type: "transfer-leadership", ...(to === undefined ? {} : { to }) },
        { timeoutMs: HANDOVER_TIMEOUT_MS },
      );
    },
  };
}

/** Handles the state thread's exit, disk and warning events, and passes all other output to `onOutput`. */
function handleStateOutput(
  options: ManagerOptions,
  { state }: ManagerWorkers,
  onOutput: (output: StateOutput) => void,
): void {
  state.onExit((exit) => {
    if (!exit.wasAsked) options.onCrash("state", exit.code, exit.error);
  });
  state.onOutput((output) => {
    if (output.type === "disk-full") options.onDiskFull?.(output.isFull);
    else if (output.type === "warning") options.log.warn(output.message);
    else onOutput(output);
  });
}

function handleConsensusOutput(
  options: ManagerOptions,
  { consensus }: ManagerWorkers,
  {
    membership,
    routes,
    proposer,
  }: { membership: MembershipStatus; routes: PeerRoutes; proposer: Proposer },
): void {
  consensus.onExit((exit) => {
    if (!exit.wasAsked) options.onCrash("consensus", exit.code, exit.error);
  });
  const logFault = faultLog(options.log);
  consensus.onOutput((output) => {
    switch (output.type) {
      case "send":
        routes.send(output.to, output.data);
        return;
      case "status-changed":
        membership.update(output.status);
        return;
      case "append-failed":
        proposer.appendFailed(output.ticket, output.error);
        return;
      case "peer-seen":
        routes.seen(output.nodeId, output.host);
        return;
      case "unknown-peer-message":
        try {
          options.admitPeer?.(output.from, output.level);
          routes.receive(output.from, output.data, output.host);
        } catch (error) {
          if (!(error instanceof ClusterError)) throw error;
          consensus.notify({ type: "disconnect", nodeId: output.from, error: toErrorBody(error) });
        }
        return;
      case "line-failed":
        routes.failed(output.nodeId);
        return;
      case "disk-full":
        options.onDiskFull?.(output.isFull);
        return;
      case "rejected":
        if (output.fault === undefined) options.onUnknownPeer(output.nodeId);
        else logFault(output.nodeId, output.fault);
        return;
      case "removed":
        options.onRemoved();
        return;
      default:
        unreachable(output);
    }
  });
}

/** Returns a rate-limited logger for protocol violations by other managers. */
function faultLog(log: Logger) {
  const loggedAtMs = new Map<NodeId, number>();
  return (peer: NodeId, fault: string): void => {
    const nowMs = performance.now();
    if (nowMs - (loggedAtMs.get(peer) ?? Number.NEGATIVE_INFINITY) < FAULT_LOG_MS) return;
    // This map stays small, because faults are reported only for Raft members.
    loggedAtMs.set(peer, nowMs);
    log.error(
      { peer, fault },
      "Rejected an invalid Raft message from a manager. Check that host's memory and disk, then remove the node and join it again",
    );
  };
}

/** Applies the cluster's log compaction settings (`docker swarm update --snapshot-interval`). */
function setCompaction(
  consensus: ManagerWorkers["consensus"],
  read: <T>(read: (view: ClusterView) => T) => T | undefined,
): void {
  const spec = read((view) => view.cluster()?.spec.Raft);
  if (!spec?.SnapshotInterval) return;
  consensus.notify({
    type: "set-compaction",
    snapshotEntries: Number(spec.SnapshotInterval),
    tailEntries: Number(spec.LogEntriesForSlowFollowers),
  });
}

/**
 * Initializes the state and Raft threads.
 * @throws {ClusterError} if either fails to start. Both threads are then stopped.
 */
async function initThreads(
  options: ManagerOptions,
  { consensus, state, channel: line, raftDir, stateDir }: ManagerWorkers,
): Promise<{ appliedIndex: RaftIndex; status: RaftStatus }> {
  const { nodeId, log, ballastPath, storageKey } = options;
  const shared = {
    type: "init" as const,
    nodeId,
    ...(ballastPath === undefined ? {} : { ballastPath }),
    ...(storageKey ? { storageKey } : {}),
  };
  const [stateReady, consensusReady] = await Promise.all([
    state.request({ ...shared, dir: stateDir }, { port: line.state }),
    consensus.request(
      {
        ...shared,
        dir: raftDir,
        ...(options.acceptLoss ? { acceptLoss: true } : {}),
        ...(options.bootstrap ? { bootstrap: options.bootstrap } : {}),
        ...(options.forceNewCluster ? { forceNewCluster: options.forceNewCluster } : {}),
        electionTicks: 10,
        tickMs: 100,
      },
      { port: line.consensus },
    ),
  ]).catch(async (error: unknown) => {
    // Stop both threads, so that their files are closed when rebuild.ts restarts the manager.
    await Promise.all([consensus.stop({ type: "stop" }), state.stop({ type: "stop" })]);
    throw error;
  });
  assert(
    stateReady.type === "ready" && consensusReady.type === "ready",
    "unexpected response to init",
  );
  const { status, lost } = consensusReady;
  const { appliedIndex, rebuiltBecause } = stateReady;
  if (lost !== undefined) {
    log.error({ lost }, "The Raft log was corrupt: acknowledged changes may have been lost");
  }
  const { commitIndex } = status;
  if (rebuiltBecause !== undefined || (appliedIndex === 0 && commitIndex > 1)) {
    log.warn(
      { because: rebuiltBecause ?? "it was empty or missing", commitIndex },
      STATE_REBUILD_MESSAGE,
    );
  }
  return { appliedIndex, status };
}
