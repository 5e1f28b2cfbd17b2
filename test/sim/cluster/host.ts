/** A simulated host. Its engine and disk persist while its agent crashes and restarts (lives.ts). */
import type { VolumeEvent } from "../../../agent/platform/engine/volume-markers.ts";
import type { Marker } from "../../../core/objects/volume.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import type { Session } from "../../../agent/node/session/session.ts";
import type { AssignmentItem, AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import type { Host as RaftHost } from "../../../core/raft/host.ts";
import type { StoredRaft } from "../../../core/raft/raft.ts";
import type { Random } from "../../../core/random.ts";
import type { MemoryRows } from "../../../core/store/memory-rows.ts";
import type { ManagerList } from "../../../core/threads/protocol.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { PeerIdentity } from "../../../net/rpc/peer.ts";
import { createDisk, type Disk } from "../disk.ts";
import type { CrashPoint } from "./crash-points.ts";
import type { SimEngine } from "./engine.ts";
import type { ClusterFaults } from "./faults.ts";
import { emptyJournal, type JournalFile } from "./journal.ts";
import type { SimNetwork } from "./network.ts";
import { emptyStateFile, type StateFile, type StateObserver } from "./state-store.ts";
import type { Clock, Process, VirtualTime } from "./virtual-time.ts";

export type SimVolume = { rows: number[]; marker?: Marker };

/** The contents of node.json and of the node's certificate. */
type Identity = {
  nodeId: string;
  role: NodeRole;
  managers: ManagerAddress[];
  named?: ManagerList;
};

export type SimHost = {
  readonly name: string;
  readonly addr: string;
  readonly clock: Clock;
  readonly engine: SimEngine;
  readonly volumes: Map<string, SimVolume>;
  /**
   * The feature level of the installed binary, which takes effect at the agent's next start. FIRST_LEVEL represents the
   * first release, which ignores feature levels.
   */
  level: number;
  /** Undefined until the host has joined the cluster. */
  identity: Identity | undefined;
  raftDisk: Disk;
  stateFile: StateFile;
  /** The Raft log has been discarded, and must be rebuilt from the other managers. */
  isRebuildPending: boolean;
  journal: JournalFile;
  /** The assignments passed to the host's mesh, by key. */
  meshTable: Map<string, AssignmentItem>;
  life: AgentRun | undefined;
  /** For a demoted manager: its Raft state at the time of demotion, from which a stale process can be started. */
  former: { nodeId: string; past: StoredRaft } | undefined;
  /** When the host was last cut off from all others (`silencesPerSecond` in faults.ts). */
  cutOffAtMs?: number;
  /** When the agent last started, and the highest Raft index that any host had stored by then. */
  lastStart?: { atMs: number; index: number };
};

/** One run of the agent, from its start to its exit. */
export type AgentRun = {
  process: Process;
  /** Makes the agent crash when it reaches this point. */
  arm(point: CrashPoint): void;
  manager(): Manager | undefined;
  raft(): RaftHost | undefined;
  rows(): MemoryRows | undefined;
  session(): Session | undefined;
  /** Stops the agent gracefully, like SIGTERM. */
  stop(): Promise<void>;
  /** Like `stop`, but the host is shutting down, so the agent first takes its tasks out of service. */
  shutDown(): Promise<void>;
  closeFiles(): void;
  /** Notifies the manager that the leader found its state to have diverged. */
  stateDiffers(): void;
  /** Tells the agent that the engine may have a new volume. */
  volumesChanged(event?: VolumeEvent): void;
  /** The highest Raft term from which this run has accepted a volume transfer. */
  transferTerm?: number;
};

export type HostContext = {
  time: VirtualTime;
  random: Random;
  faults: ClusterFaults;
  network: SimNetwork;
  hosts(): readonly SimHost[];
  observer(host: SimHost): StateObserver;
  assigned(host: SimHost, message: AssignmentsMessage): void;
  trace(host: SimHost, what: string): void;
  /** Reports whether to drop a former manager's message, because this host cannot yet know of its demotion. */
  isMoot(host: SimHost, peer: PeerIdentity): boolean;
};

export function createSimHost(
  name: string,
  engine: SimEngine,
  clock: Clock,
  level: number,
): SimHost {
  return {
    name,
    addr: `${name}:2377`,
    clock,
    engine,
    volumes: new Map(),
    level,
    identity: undefined,
    raftDisk: createDisk(),
    stateFile: emptyStateFile(),
    isRebuildPending: false,
    journal: emptyJournal(),
    meshTable: new Map(),
    life: undefined,
    former: undefined,
  };
}
