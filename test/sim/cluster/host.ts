/** One simulated host: an engine and a disk that stay, and an agent that lives, dies and begins again (lives.ts). */
import type { Manager } from "../../../agent/manager/manager.ts";
import type { Session } from "../../../agent/node/session/session.ts";
import type { AssignmentItem, AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import type { Host as RaftHost } from "../../../core/raft/host.ts";
import type { StoredRaft } from "../../../core/raft/raft.ts";
import type { Random } from "../../../core/random.ts";
import type { MemoryRows } from "../../../core/store/memory-rows.ts";
import type { NamedManagers } from "../../../core/threads/protocol.ts";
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

/** What node.json and the certificate say. */
type Identity = {
  nodeId: string;
  role: NodeRole;
  managers: ManagerAddress[];
  named?: NamedManagers;
};

export type SimHost = {
  readonly name: string;
  readonly addr: string;
  readonly clock: Clock;
  readonly engine: SimEngine;
  /**
   * What the installed program understands (core/store/levels.ts); its next life has it. One of FIRST_LEVEL is the first
   * release: it knows nothing of levels, neither the cluster's nor another's.
   */
  level: number;
  /** Absent: it has not joined. */
  identity: Identity | undefined;
  raftDisk: Disk;
  stateFile: StateFile;
  /** Its log was put aside, and is to be had from the others. */
  isRebuildPending: boolean;
  journal: JournalFile;
  /** What its mesh was told, by assignment key. */
  meshTable: Map<string, AssignmentItem>;
  life: AgentLife | undefined;
  /** It was a manager: what its disk held when it was demoted, from which it may be started again. */
  former: { nodeId: string; past: StoredRaft } | undefined;
  /** By a silence (faults.ts), the last one. */
  cutOffAtMs?: number;
};

/** One life of the agent. */
export type AgentLife = {
  process: Process;
  /** Dies when it passes there. */
  arm(point: CrashPoint): void;
  manager(): Manager | undefined;
  raft(): RaftHost | undefined;
  rows(): MemoryRows | undefined;
  session(): Session | undefined;
  /** As SIGTERM; the host is down afterwards. */
  stop(): Promise<void>;
  closeFiles(): void;
  /** The leader has found that its state is not the others' (agent/manager/state-check.ts). */
  stateDiffers(): void;
};

export type HostContext = {
  time: VirtualTime;
  random: Random;
  faults: ClusterFaults;
  network: SimNetwork;
  observer(host: SimHost): StateObserver;
  assigned(host: SimHost, message: AssignmentsMessage): void;
  trace(host: SimHost, what: string): void;
  /** It is a former manager that speaks, and this host need not know that it is none. */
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
