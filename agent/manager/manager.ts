/**
 * A manager's main thread: the consensus and state workers, and what is done over them. Proposals are proposer.ts's,
 * linearizable reads read-barrier.ts's, and who is heard membership-status.ts's. What others may ask of a manager by
 * RPC is in manager-handlers.ts; who becomes a manager, in role-manager.ts.
 */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { MessageChannel, type MessagePort } from "node:worker_threads";
import { assert, unreachable } from "../../core/assert.ts";
import type { ClusterError } from "../../core/errors.ts";
import { newId, type NodeId, type RaftIndex } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import { createRowSealer } from "../../core/sqlite-seal.ts";
import type { Proposal, StoreAction } from "../../core/store/action.ts";
import { clusterLevel, FIRST_LEVEL, outdated } from "../../core/store/levels.ts";
import { CLEAR_ROWS, sealedRows } from "../../core/store/sqlite-row-form.ts";
import { openStateReader, type StateReader } from "../../core/store/sqlite-store.ts";
import type { ClusterView } from "../../core/store/view.ts";
import {
  type ConsensusAnswer,
  type ConsensusInput,
  type ConsensusOutput,
  type MembershipChange,
  type NamedManagers,
  PULSE_MS,
  type RaftStatus,
  type StateAnswer,
  type StateInput,
  type StateOutput,
} from "../../core/threads/protocol.ts";
import { type ClockError, clusterTimeMs, type TlsIdentity } from "../../net/pki/identity.ts";
import type { Logger } from "../host/logger.ts";
import { type SpawnWorker, type WorkerClient, workerClient } from "../host/worker-client.ts";
import { createApplied } from "./applied.ts";
import type { DiskSpace } from "./disk-space.ts";
import { STALE_AFTER_MS } from "./leader-watch.ts";
import { createPeerRoutes, type PeerRoutes } from "./peer-routes.ts";
import { createProposer, type Leader, PROPOSE_TIMEOUT_MS } from "./proposer.ts";
import { createReadBarrier } from "./read-barrier.ts";
import type { Staleness } from "./stale.ts";
import { createStanding, type Standing } from "./membership-status.ts";

/** How often the log tells of the same broken manager. */
const FAULT_LOG_MS = 60_000;
const STATUS_TIMEOUT_MS = 2_000;
const HANDOVER_TIMEOUT_MS = 5_000;
/** How long a backup may take: the cluster may be big, and the disk slow. */
const SNAPSHOT_TIMEOUT_MS = 60_000;

export type ManagerOptions = {
  nodeId: NodeId;
  dataDir: string;
  bootstrap?: { addr: string };
  forceNewCluster?: { addr: string };
  log: Logger;
  random: Random;
  /** Seals raft.db and state.db. */
  storageKey?: Uint8Array;
  /** What the consensus thread shows to peers; absent, all that it sends goes by sendRaft. */
  tls?: TlsIdentity;
  /** Brings consensus bytes to a peer to which that thread has no line; false when they were dropped. */
  sendRaft(to: NodeId, addr: string, data: Uint8Array): boolean;
  /**
   * Former members that consensus hears nothing of any more: they were cut off by force, do not know
   * it, and would go on as if they could outvote this node.
   */
  isOutcast?(nodeId: NodeId): boolean;
  /** Where a node was known to be, for one that is not in the own configuration (yet): a joining
   * node answers a leader of whose membership it has no entry. */
  lastKnownAddr(nodeId: NodeId): string | undefined;
  /** The managers as a leader has named them last, over this node's session. */
  namedManagers(): NamedManagers;
  /** Consensus has heard from a node that takes no part in it, as far as is known here. */
  onStranger(nodeId: NodeId): void;
  /** Brings an encoded proposal to the leader of that term; resolves when it is committed there. */
  forwardProposal(leader: Leader, data: Uint8Array, timeoutMs: number): Promise<void>;
  onStateOutput(output: StateOutput): void;
  onStatus(status: RaftStatus): void;
  /** This node was taken out of the membership. */
  onRemoved(): void;
  /** A thread stands still for want of room on disk, or goes on. */
  onDiskFull?(isFull: boolean): void;
  /** May be removed when a write finds the disk full. */
  ballastPath?: string;
  /** As consensus's: this node is the only manager, and takes what is left of its log. */
  acceptLoss?: boolean;
  /** A worker ended unasked. */
  onCrash(name: string, code: number, error: Error | undefined): void;
};

export type Manager = {
  /** Without a leader, `isReachable` is whether this manager hears the member itself. */
  status(): RaftStatus;
  /** From the consensus worker itself, with reachability on the leader. */
  freshStatus(): Promise<RaftStatus>;
  /** `by`: whose wish it is, for the journals. */
  propose(
    actions: StoreAction[],
    mode?: Proposal["mode"],
    by?: string,
  ): Promise<{ index: RaftIndex }>;
  proposeRaw(proposal: Proposal): Promise<{ index: RaftIndex }>;
  /**
   * Appends encoded bytes as the leader of `term` (the one known here, when undefined); resolves when
   * committed. @throws {ClusterError} not-leader (also in another term), proposal-dropped, busy.
   */
  proposeAsLeader(data: Uint8Array, term?: number): Promise<RaftIndex>;
  /**
   * Linearizable. With `onStale` a read that finds no leader for STALE_AFTER_MS is answered all the
   * same, and `onStale` is called; without, it fails.
   * @throws {ClusterError} no-quorum, naming the managers missed; deadline.
   */
  read<T>(read: (view: ClusterView) => T, onStale?: (staleness: Staleness) => void): Promise<T>;
  /** Why there is no leader, and since when; undefined while one is known or for a short moment. */
  leaderLost(): { lostMs: number; error: ClusterError } | undefined;
  /** Why this manager takes no part any more, with what to do; undefined while it does. */
  aside(): ClusterError | undefined;
  /** From now on it takes no part, and answers with that error. */
  standAside(why: ClusterError): void;
  /** Everything at one applied index; linearizable unless `onStale` was called. */
  snapshot(
    onStale: (staleness: Staleness) => void,
  ): Promise<{ index: RaftIndex; data: Uint8Array }>;
  /** `namedManagers` gives others now. */
  managersNamed(): void;
  /** Called when the free space has changed its kind. */
  useDisk(space: DiskSpace): void;
  /** The node's certificate is another one now. */
  setTls(tls: TlsIdentity): void;
  /** Without a barrier: what this node has applied. For checks that may be stale. */
  readLocal<T>(read: (view: ClusterView) => T): T;
  changeMembership(change: MembershipChange): Promise<void>;
  transferLeadership(to?: NodeId): Promise<void>;
  /** `fromHost`: the address that the peer's connection came from. */
  receiveRaft(from: NodeId, data: Uint8Array, fromHost?: string): void;
  /** The transport could not reach this peer. */
  reportUnreachable(nodeId: NodeId): void;
  state: WorkerClient<StateInput, StateAnswer, StateOutput>;
  stop(): Promise<void>;
};

/** The two threads behind a manager, and the way to the state beside them. */
export type ManagerWorkers = {
  consensus: WorkerClient<ConsensusInput, ConsensusAnswer, ConsensusOutput>;
  state: WorkerClient<StateInput, StateAnswer, StateOutput>;
  /** The line between the two, one end for each; given to them in `init`. */
  line: { state: MessagePort; consensus: MessagePort };
  raftDir: string;
  stateDir: string;
  /** Called once both are ready. */
  openReader(): StateReader;
};

export function startManager(options: ManagerOptions, spawn: SpawnWorker): Promise<Manager> {
  const raftDir = join(options.dataDir, "raft");
  const stateDir = join(options.dataDir, "state");
  mkdirSync(raftDir, { recursive: true, mode: 0o700 });
  mkdirSync(stateDir, { recursive: true, mode: 0o700 });
  const { port1, port2 } = new MessageChannel();
  return startManagerOver(options, {
    consensus: workerClient(spawn("consensus"), "consensus"),
    state: workerClient(spawn("state"), "state"),
    line: { state: port1, consensus: port2 },
    raftDir,
    stateDir,
    openReader: () =>
      openStateReader(
        join(stateDir, "state.db"),
        (error) => options.onCrash("state", 0, error),
        options.storageKey ? sealedRows(createRowSealer(options.storageKey), true) : CLEAR_ROWS,
      ),
  });
}

/** A manager over threads that exist already; the simulator has its own. */
export async function startManagerOver(
  options: ManagerOptions,
  workers: ManagerWorkers,
): Promise<Manager> {
  const { nodeId, log } = options;
  const { consensus, state } = workers;
  /** Open from the end of the start to that of the manager. */
  let reader: StateReader | undefined;
  const readIfOpen = <T>(read: (view: ClusterView) => T) => reader?.read(read);
  const standing = createStanding({
    nodeId,
    nameOf: (id) => readIfOpen((view) => view.node(id)?.description?.Hostname),
    isOutcast: options.isOutcast,
    log,
  });
  const applied = createApplied({
    onAwaited: (isAwaited) => state.notify({ type: "awaited", isAwaited }),
  });
  const routes = createPeerRoutes({
    nodeId,
    consensus,
    standing,
    tls: options.tls,
    lastKnownAddr: options.lastKnownAddr,
    sendRaft: options.sendRaft,
    level: () => readIfOpen(clusterLevel) ?? FIRST_LEVEL,
  });
  const barrier = createReadBarrier({ consensus, standing, applied });
  const { forwardProposal } = options;
  const proposer = createProposer({
    nodeId,
    consensus,
    standing,
    applied,
    barrier,
    forwardProposal,
  });
  const clusterChanged = () => {
    setCompaction(consensus, readIfOpen);
    routes.tell();
  };
  standing.listen(() => {
    routes.tell();
    options.onStatus(standing.status());
  });
  hearState(options, workers, (output) => {
    if (output.type === "outdated") {
      standing.standAside(outdated(output.level));
      return;
    }
    applied.take(output);
    const isClusterChanged =
      output.type === "restored" ||
      (output.type === "applied" && output.changes.some((change) => change.table === "cluster"));
    if (isClusterChanged) clusterChanged();
    options.onStateOutput(output);
  });
  hearConsensus(options, workers, standing, routes);

  const ready = await initThreads(options, workers);
  applied.begin(ready.appliedIndex);
  // A status-changed that came before the answer is newer.
  if (standing.status().members.length === 0) standing.begin(ready.status);
  const tellNamed = () => consensus.notify({ type: "named", managers: options.namedManagers() });
  tellNamed();
  const stateReader = workers.openReader();
  reader = stateReader;
  clusterChanged();
  let clock: ClockError | undefined;
  const followClock = (next: ClockError | undefined) => {
    if (next?.aheadMs === clock?.aheadMs) return;
    clock = next;
    state.notify({ type: "clock", aheadMs: next?.aheadMs ?? 0 });
  };
  followClock(options.tls?.clock);
  const pulse = setInterval(() => {
    if (standing.status().isLeader) state.notify({ type: "pulse" });
  }, PULSE_MS);

  return {
    ...overConsensus(consensus),
    status: standing.shownStatus,
    propose: (actions, mode = "all", by) => {
      const whose = by === undefined ? {} : { by };
      const id = newId(options.random);
      return proposer.propose({ id, atMs: clusterTimeMs(clock), mode, actions, ...whose });
    },
    proposeRaw: proposer.propose,
    proposeAsLeader: proposer.proposeAsLeader,
    read: async (read, onStale) => {
      const leaderLostMs = await barrier.pass(onStale !== undefined);
      return stateReader.read((view) => {
        if (leaderLostMs !== undefined) onStale?.({ index: view.index, leaderLostMs });
        return read(view);
      });
    },
    readLocal: stateReader.read,
    aside: standing.aside,
    standAside: standing.standAside,
    leaderLost: () => {
      const lostMs = standing.watch.lostMs();
      if (lostMs === undefined || lostMs < STALE_AFTER_MS) return undefined;
      return { lostMs, error: standing.aside() ?? standing.watch.error() };
    },
    snapshot: async (onStale) => {
      const leaderLostMs = await barrier.pass(true);
      const answer = await state.request({ type: "snapshot" }, { timeoutMs: SNAPSHOT_TIMEOUT_MS });
      assert(answer.type === "snapshot", "snapshot is answered by snapshot");
      const { index, data } = answer;
      if (leaderLostMs !== undefined) onStale({ index, leaderLostMs });
      return { index, data };
    },
    setTls: (tls) => {
      routes.setTls(tls);
      followClock(tls.clock);
    },
    managersNamed: tellNamed,
    useDisk: (space) => {
      standing.useDisk(space);
      routes.tell();
      state.notify({ type: "hold", isHeld: space.state !== "ok" });
    },
    reportUnreachable: (peer) => {
      routes.failed(peer);
      consensus.notify({ type: "peer-unreachable", nodeId: peer });
    },
    receiveRaft: (from, data, fromHost) => {
      if (!standing.takesPartWith(from)) return;
      standing.watch.hear(from);
      if (fromHost !== undefined) routes.seen(from, fromHost);
      consensus.notify({ type: "peer-message", from, data });
    },
    state,
    stop: async () => {
      clearInterval(pulse);
      proposer.stop();
      await consensus.stop({ type: "stop" });
      await state.stop({ type: "stop" });
      barrier.stop();
      // Names for messages are still asked for by calls that end now.
      reader = undefined;
      stateReader.close();
    },
  };
}

/** What is asked of consensus as it is. */
function overConsensus(
  consensus: ManagerWorkers["consensus"],
): Pick<Manager, "freshStatus" | "changeMembership" | "transferLeadership"> {
  return {
    freshStatus: async () => {
      const answer = await consensus.request({ type: "status" }, { timeoutMs: STATUS_TIMEOUT_MS });
      assert(answer.type === "status", "status is answered by status");
      return answer.status;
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

/** Passes on what the state thread says, but for what concerns its host alone. */
function hearState(
  options: ManagerOptions,
  { state }: ManagerWorkers,
  hear: (output: StateOutput) => void,
): void {
  state.onExit((exit) => {
    if (!exit.wasAsked) options.onCrash("state", exit.code, exit.error);
  });
  state.onOutput((output) => {
    if (output.type === "disk-full") options.onDiskFull?.(output.isFull);
    else if (output.type === "warning") options.log.warn(output.message);
    else hear(output);
  });
}

function hearConsensus(
  options: ManagerOptions,
  { consensus }: ManagerWorkers,
  standing: Standing,
  routes: PeerRoutes,
): void {
  consensus.onExit((exit) => {
    if (!exit.wasAsked) options.onCrash("consensus", exit.code, exit.error);
  });
  const tellFault = faultLog(options.log);
  consensus.onOutput((output) => {
    switch (output.type) {
      case "send":
        routes.send(output.to, output.data);
        return;
      case "status-changed":
        standing.take(output.status);
        return;
      case "line-failed":
        routes.failed(output.nodeId);
        return;
      case "disk-full":
        options.onDiskFull?.(output.isFull);
        return;
      case "rejected":
        if (output.fault === undefined) options.onStranger(output.nodeId);
        else tellFault(output.nodeId, output.fault);
        return;
      case "removed":
        options.onRemoved();
        return;
      default:
        unreachable(output);
    }
  });
}

/** Each faulty manager now and then. */
function faultLog(log: Logger) {
  const toldAtMs = new Map<NodeId, number>();
  return (peer: NodeId, fault: string): void => {
    const nowMs = performance.now();
    if (nowMs - (toldAtMs.get(peer) ?? Number.NEGATIVE_INFINITY) < FAULT_LOG_MS) return;
    // Only members can be at fault: as small as the group.
    toldAtMs.set(peer, nowMs);
    log.error(
      { peer, fault },
      "A manager sends what no manager may: refused. Look at that host's memory and disk, then remove and join it again",
    );
  };
}

/** The log follows the cluster's spec (`docker swarm update --snapshot-interval`). */
function setCompaction(
  consensus: ManagerWorkers["consensus"],
  read: <T>(read: (view: ClusterView) => T) => T | undefined,
): void {
  const spec = read((view) => view.cluster()?.spec.Raft);
  if (!spec?.SnapshotInterval) return;
  consensus.notify({
    type: "set-compaction",
    snapshotEntries: spec.SnapshotInterval,
    tailEntries: spec.LogEntriesForSlowFollowers,
  });
}

/** @throws {ClusterError} what keeps one of them from starting; both have ended then. */
async function initThreads(
  options: ManagerOptions,
  { consensus, state, line, raftDir, stateDir }: ManagerWorkers,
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
    // Whoever starts this manager again (rebuild.ts) must find the files free.
    await Promise.all([consensus.stop({ type: "stop" }), state.stop({ type: "stop" })]);
    throw error;
  });
  assert(
    stateReady.type === "ready" && consensusReady.type === "ready",
    "workers answer init with ready",
  );
  const { status, lost } = consensusReady;
  const { appliedIndex, rebuiltBecause } = stateReady;
  if (lost !== undefined) {
    log.error({ lost }, "The log had rotted: acknowledged changes may be gone");
  }
  const { commitIndex } = status;
  if (rebuiltBecause !== undefined || (appliedIndex === 0 && commitIndex > 1)) {
    log.warn(
      { because: rebuiltBecause ?? "it was empty or missing", commitIndex },
      "state.db is rebuilt from snapshot and log",
    );
  }
  return { appliedIndex, status };
}
