/**
 * The node's lifecycle states as types. A `Member` always has a certificate, a connection pool and running reconciler,
 * mesh and DNS threads, and `ManagerComponents` always holds a running manager. Only lifecycle steps (context.ts)
 * change the state.
 */
import type { NodeRole } from "../../../core/objects/node.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { StateOutput } from "../../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { ManagerAddress, ManagerMethod, RpcMethods } from "../../../net/rpc/methods.ts";
import type { RpcPool } from "../../../net/rpc/pool.ts";
import type { RpcHandlers, RpcServer } from "../../../net/rpc/server.ts";
import type { NodeIdentity } from "../../platform/host/identity.ts";
import type { HealthMonitor } from "../../features/monitoring/health/monitor.ts";
import type { EventLog } from "../../features/monitoring/event-log/event-log.ts";
import type { LogRelay } from "../../features/monitoring/logs/legacy-relay.ts";
import type { ControllerRunner } from "../../manager/controller.ts";
import type { Departures } from "../../manager/departures.ts";
import type { Relays } from "../../manager/relays.ts";
import type { DiskWatch } from "../../manager/disk-space.ts";
import type { ManagerRpc } from "../../manager/manager-handlers.ts";
import type { Manager } from "../../manager/manager.ts";
import type { RaftMember } from "../../manager/raft-member.ts";
import type { Streams } from "../../platform/streams/streams.ts";
import type { CertificateRenewer } from "../identity/renewal.ts";
import type { LocalComponents } from "../local/components.ts";
import type { Session } from "../session/session.ts";
import type { ShutdownPhase } from "../../../core/objects/host-shutdown.ts";

/** The content of node.json. */
export type Identity = Omit<NodeIdentity, "formatVersion">;

export type NodeState =
  | { type: "out" }
  /** node.json exists, but nothing runs: the node is about to start, or is leaving. */
  | { type: "idle"; identity: Identity }
  | LockedState
  | Member;

/**
 * The state of a node that is waiting for its unlock key, or for a shoal version that can read its files. Only the task
 * reconciler, overlay networking and DNS threads run.
 */
export type LockedState = { type: "locked"; identity: Identity; local: LocalComponents };

/** An active cluster member. The object is obsolete once `LifecycleState.state` no longer refers to it. */
export type Member = {
  readonly type: "member";
  /**
   * The content of node.json. Change it only through `updateIdentity` and `updateIdentityBestEffort`, which persist it.
   */
  identity: Identity;
  tls: TlsIdentity;
  readonly local: LocalComponents;
  readonly pool: RpcPool;
  readonly certificates: CertificateRenewer;
  readonly raft: RaftMember;
  /** The node's session with the leader. Undefined until startup has finished. */
  session: Session | undefined;
  /** True if an earlier agent has created or joined the cluster. */
  isResumed?: true;
  /** Set once the host has begun to shut down. */
  shutdown?: ShutdownPhase;
  /**
   * The role that the managers last assigned to this node. It may change again while an earlier promotion or demotion
   * is still in progress.
   */
  wantedRole: NodeRole | undefined;
  duty: Duty;
};

export type Duty =
  /** The node runs no manager. During a promotion, its certificate may already have the manager role. */
  | { type: "worker" }
  /**
   * The node's Raft log was corrupt. The node is waiting to be removed from Raft so that it can rejoin
   * (manager/rebuild.ts).
   */
  | { type: "rebuilding" }
  | { type: "manager"; parts: ManagerComponents };

export type ManagerComponents = {
  readonly manager: Manager;
  readonly rpc: ManagerRpc;
  readonly server: ManagerServer;
  readonly departures: Departures;
  readonly relays: Relays;
  readonly disk: Pick<DiskWatch, "space">;
  readonly services: ManagerServices;
  /** Byte streams to other nodes. */
  readonly streams: Streams;
  /**
   * The cluster's feature level, as stored on this manager. The level identifies the features that all managers
   * support.
   */
  level: number;
  /** Stops all components. Call it only once. */
  stop(): Promise<void>;
};

export type ManagerMethods = {
  [M in ManagerMethod]: (params: RpcMethods[M]["params"]) => Promise<RpcMethods[M]["result"]>;
};

/** A manager's RPC server. */
export type ManagerServer = Pick<RpcServer, "connections" | "end" | "setTls">;

/** The background services that run alongside a manager. */
export type ManagerServices = {
  /** Additional RPC methods that other managers may call. */
  handlers: RpcHandlers;
  logs: LogRelay;
  controllers: ControllerRunner;
  /**
   * Reinitializes the manager's background services from the full cluster state. Called at startup and after a Raft
   * snapshot is installed.
   */
  seed(): void;
  take(output: StateOutput): void;
  /** Call when the cluster object may have changed. */
  clusterChanged(): void;
  statusChanged(status: RaftStatus): void;
  /** The event log. Absent in the simulator. */
  eventLog?: Pick<EventLog, "read" | "write" | "cursor">;
  /**
   * The RPC handlers that this manager's own API calls directly when it is the leader. Absent in the test simulator.
   */
  methods?: ManagerMethods;
  /** Loads the health monitor. Absent in the simulator. */
  health?(): Promise<HealthMonitor>;
  stop(): void | Promise<void>;
};

/** Returns the running manager's components, or undefined if the node runs no manager. */
export function managerOf(state: NodeState): ManagerComponents | undefined {
  return state.type === "member" && state.duty.type === "manager" ? state.duty.parts : undefined;
}

/** Returns the node's identity, or undefined if it is in no cluster. */
export function identityOf(state: NodeState): Identity | undefined {
  return state.type === "out" ? undefined : state.identity;
}

/** Returns the last known managers other than this node. */
export function otherManagers({ managers, nodeId }: Identity): ManagerAddress[] {
  return managers.filter((manager) => manager.nodeId !== nodeId);
}
