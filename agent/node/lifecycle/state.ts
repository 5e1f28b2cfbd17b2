/**
 * What a node is at the moment, as a type: whoever has a `Member` has its certificate, its connections and its local
 * parts, and whoever has `ManagerParts` has a manager that runs. Only the life steps (context.ts) change it.
 */
import type { NodeRole } from "../../../core/objects/node.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { StateOutput } from "../../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { ManagerAddress, ManagerMethod, RpcMethods } from "../../../net/rpc/methods.ts";
import type { RpcPool } from "../../../net/rpc/pool.ts";
import type { RpcHandlers, RpcServer } from "../../../net/rpc/server.ts";
import type { NodeIdentity } from "../../host/identity.ts";
import type { Journal } from "../../event-log/event-log.ts";
import type { LogRelay } from "../../logs/legacy-relay.ts";
import type { Departures } from "../../manager/departures.ts";
import type { Relays } from "../../manager/relays.ts";
import type { DiskWatch } from "../../manager/disk-space.ts";
import type { ManagerRpc } from "../../manager/manager-handlers.ts";
import type { Manager } from "../../manager/manager.ts";
import type { RaftMember } from "../../manager/raft-member.ts";
import type { Streams } from "../../streams/streams.ts";
import type { CertificateKeeper } from "../certificates/certificate.ts";
import type { LocalParts } from "../local/components.ts";
import type { Session } from "../session/session.ts";

/** What node.json holds. */
export type Identity = Omit<NodeIdentity, "formatVersion">;

export type NodeState =
  | { type: "out" }
  /** There is a node.json, but nothing of the node runs: it is about to start, or leaves. */
  | { type: "idle"; identity: Identity }
  | Waiting
  | Member;

/** The local parts run from their journals; all else waits for the unlock key, or for the program that can read it. */
export type Waiting = { type: "locked"; identity: Identity; local: LocalParts };

/** A node that takes part in its cluster. Once it does not any more, `LifeNow.state` is another one. */
export type Member = {
  readonly type: "member";
  /** Changed by `updateIdentity` and `noteIdentity` alone, which write it down. */
  identity: Identity;
  tls: TlsIdentity;
  readonly local: LocalParts;
  readonly pool: RpcPool;
  readonly certificates: CertificateKeeper;
  readonly raft: RaftMember;
  /** Absent until all of its parts run. */
  session: Session | undefined;
  /** What the managers said last; it may change while an earlier word is still being followed. */
  wantedRole: NodeRole | undefined;
  duty: Duty;
};

export type Duty =
  /** It runs no manager; its certificate may say already that it is to be one. */
  | { type: "worker" }
  /** Its log was damaged, and the others are asked to let it begin anew (manager/rebuild.ts). */
  | { type: "rebuilding" }
  | { type: "manager"; parts: ManagerParts };

export type ManagerParts = {
  readonly manager: Manager;
  readonly rpc: ManagerRpc;
  readonly server: ManagerPort;
  readonly departures: Departures;
  readonly relays: Relays;
  readonly roles: { wake(): void };
  readonly disk: Pick<DiskWatch, "space">;
  readonly beside: Beside;
  /** The way to containers on other nodes. */
  readonly streams: Streams;
  /** The cluster's feature level, as applied here. */
  level: number;
  /** All of it ends; may be called once. */
  stop(): Promise<void>;
};

export type ManagerMethods = {
  [M in ManagerMethod]: (params: RpcMethods[M]["params"]) => Promise<RpcMethods[M]["result"]>;
};

/** The port on which a manager is heard. */
export type ManagerPort = Pick<RpcServer, "connections" | "end" | "setTls">;

/** What works beside a manager for as long as it manages. */
export type Beside = {
  /** Further methods that other managers may call. */
  handlers: RpcHandlers;
  logs: LogRelay;
  /** All of the state may be new: at the start, and after a snapshot was installed. */
  seed(): void;
  take(output: StateOutput): void;
  /** The cluster object may have changed. */
  clusterChanged(): void;
  statusChanged(status: RaftStatus): void;
  /** What has happened; absent where nothing is written down. */
  journal?: Pick<Journal, "read" | "write">;
  /** The handlers that `callLeader` uses when this manager is the leader. Absent in the simulator. */
  methods?: ManagerMethods;
  stop(): void | Promise<void>;
};

/** What runs of a manager in this state; undefined unless the node manages. */
export function managerOf(state: NodeState): ManagerParts | undefined {
  return state.type === "member" && state.duty.type === "manager" ? state.duty.parts : undefined;
}

/** Undefined while the node is in no cluster. */
export function identityOf(state: NodeState): Identity | undefined {
  return state.type === "out" ? undefined : state.identity;
}

/** The managers known last, without this node. */
export function otherManagers({ managers, nodeId }: Identity): ManagerAddress[] {
  return managers.filter((manager) => manager.nodeId !== nodeId);
}
