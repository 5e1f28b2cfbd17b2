/** What the HTTP faces need of the node; node/api-deps.ts provides it, tests fake it. */
import type { Network } from "../../../core/objects/network.ts";
import type { Socket } from "node:net";
import type { NodeAvailability } from "../../../core/objects/node.ts";
import type { ClusterSpec } from "../../../core/objects/cluster.ts";
import type { RaftIndex, UnixMs } from "../../../core/ids.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { Random } from "../../../core/random.ts";
import type { Change, StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type {
  ManagerMethod,
  NetReport,
  NodeConnections,
  NodeUse,
  RpcMethods,
} from "../../../net/rpc/methods.ts";
import type { CertificateStatus } from "../certificates/certificate.ts";
import type { ManagerLine } from "./manager-status.ts";
import type { ResolvConfs } from "../local/resolv-confs.ts";
import type { JournalEntry } from "../../event-log/entry.ts";
import type { LogPorts } from "../../logs/collect.ts";
import type { ComposeInput, ComposeResult } from "../../stacks/compose/model.ts";
import type { Vault } from "../../sealing/vault.ts";
import type { ClusterEvents } from "../../manager/cluster-events.ts";
import type { SpecVersions } from "../../manager/spec-versions.ts";

/** The time from which the API cannot be reached by TLS any more, and the file that says so. */
export type ApiCertificateEnd = { notAfterMs: number; path: string };

export type LocalNode = {
  /** As Docker's LocalNodeState. */
  state: "inactive" | "pending" | "active" | "error" | "locked";
  error?: string;
  nodeId?: string;
  clusterId?: string;
  /** Advertised address without port. */
  nodeAddr?: string;
  isManager: boolean;
  managers: { nodeId: string; addr: string }[];
  /** Managers: for so long no leader has been known. Absent while one is, or only just lost. */
  leaderLostMs?: number;
  /** Managers: the file system of the data directory. */
  disk?: { state: "ok" | "low" | "critical"; freeBytes: number };
  /** While the node has one. */
  certificate?: CertificateStatus;
  /** By how much this host's clock is ahead of the cluster's time; absent while it is right. */
  clockAheadMs?: number;
  /** While the API is served to other machines. */
  apiCertificate?: ApiCertificateEnd;
};

/** InitRequest of POST /swarm/init, in Docker's shape. */
export type InitRequest = {
  ListenAddr?: string;
  AdvertiseAddr?: string;
  DataPathAddr?: string;
  DataPathPort?: number;
  ForceNewCluster?: boolean;
  Spec?: Partial<ClusterSpec>;
  AutoLockManagers?: boolean;
  Availability?: NodeAvailability;
  DefaultAddrPool?: string[];
  SubnetSize?: number;
};

/** POST /shoal/v1/restore; the addresses are as those of `docker swarm init`. */
export type RestoreRequest = {
  /** A backup file that is not encrypted. */
  backup: Uint8Array;
  ListenAddr?: string;
  AdvertiseAddr?: string;
  DataPathAddr?: string;
  Availability?: NodeAvailability;
};
export type RestoreResult = {
  nodeId: string;
  clusterId: string;
  /** What the backup held besides. */
  services: number;
  workers: number;
  formerManagers: number;
};

export type JoinRequest = {
  ListenAddr?: string;
  AdvertiseAddr?: string;
  DataPathAddr?: string;
  RemoteAddrs: string[];
  JoinToken: string;
  Availability?: NodeAvailability;
};

export type ApiPorts = {
  engineSocket: string;
  /** shoal's version, for /version and /info. */
  version: string;
  localNode(): LocalNode;
  /**
   * Runs `read` over a linearizable view (ReadIndex barrier first); without a leader over what is
   * applied here, when the request may be answered so (stale.ts).
   * @throws {ClusterError} unavailable with Docker's texts when this node is no manager or there is no leader.
   */
  read<T>(read: (view: ClusterView) => T): Promise<T>;
  /**
   * Proposes all actions as one, forwarded to the leader when another node leads; resolves when
   * applied on this node. `by`: whose wish it is, for the journals.
   * @throws {ClusterError} the refusal's code and message; no-quorum, deadline (outcome unknown).
   */
  propose(actions: StoreAction[], by?: string): Promise<{ index: RaftIndex }>;
  /** As the leader sees it, for ManagerStatus. */
  clusterStatus(): Promise<RaftStatus>;
  /** What each of the managers says of itself. @throws {ClusterError} unavailable on a node that is none. */
  managers(): Promise<ManagerLine[]>;
  /** Resolves with the node id. */
  init(request: InitRequest): Promise<string>;
  join(request: JoinRequest): Promise<void>;
  leave(options: { force: boolean }): Promise<void>;
  /**
   * Goes on with the start of a manager that is locked; resolves when it manages.
   * @throws {ClusterError} unauthenticated for another key, name-conflict when it is not locked.
   */
  unlock(unlockKey: Uint8Array): Promise<void>;
  /**
   * An address on an overlay network for a user's container here. @throws {ClusterError} as
   * agent/node/local/attachments.ts
   */
  attach(request: RpcMethods["attach"]["params"]): Promise<RpcMethods["attach"]["result"]>;
  /**
   * The cluster's network of that id, name or beginning of an id; undefined when there is none. For nodes that do not
   * manage. @throws {ClusterError} unavailable, deadline; not-implemented from a leader of an older version.
   */
  findNetwork(ref: string): Promise<Network | undefined>;
  /**
   * Whether the network of that attachment stays in the engine, if it is there: not before the reconciler knows of it.
   * @throws {ClusterError} deadline
   */
  keepsNetworkOf(id: string): Promise<boolean>;
  /** Whether a container was made with the address of that id. */
  attached(id: string, isMade: boolean): void;
  /** Updates the DNS thread after a plain container was created, connected or disconnected. Never rejects. */
  refreshContainerDns(isAttached: boolean): Promise<void>;
  /** Of users' containers; a file goes when no container has it mounted. */
  resolvConfs: Pick<ResolvConfs, "write" | "isOwn">;
  /**
   * All nodes look at their network, or the named one; without a leader, and on a worker, this node alone.
   * @throws {ClusterError} unavailable outside of a cluster; not-found for a node that is not there.
   */
  netDoctor(request: { node?: string }): Promise<NetReport>;
  /**
   * Calls a method on the leader, which may be this node (net/rpc/DESIGN.md). The default timeout is 10 s.
   * @throws {ClusterError} unavailable without a leader; deadline; failed-precondition if the leader lacks the method.
   */
  callLeader<M extends ManagerMethod>(
    method: M,
    params: RpcMethods[M]["params"],
    options?: { timeoutMs?: number },
  ): Promise<RpcMethods[M]["result"]>;
  /** Open connections to published ports, by the node that they came to. @throws {ClusterError} unavailable, deadline */
  connections(): Promise<NodeConnections[]>;
  /**
   * What every node and its tasks use now; or one of them, with the last hours of the `host` or of a task.
   * @throws {ClusterError} unavailable, deadline; failed-precondition while the leader is of an older version.
   */
  use(wish: RpcMethods["use"]["params"]): Promise<NodeUse[]>;
  /** The bytes of a backup file, not encrypted. @throws {ClusterError} as read. */
  backup(): Promise<Uint8Array>;
  /**
   * Makes this node the only manager of the backup's cluster.
   * @throws {ClusterError} unavailable when it is in a cluster; as backup/backup.ts and init. Nothing is made then.
   */
  restore(request: RestoreRequest): Promise<RestoreResult>;
  /**
   * A stream of bytes to another node, which answers calls of its tasks' containers there (agent/streams).
   * @throws {ClusterError} unavailable, deadline, busy; failed-precondition where its shoal is too old.
   */
  openLine(nodeId: string): Promise<Socket>;
  /**
   * Calls back with what is applied here; without changes, all of the state may be new. Gives the way to stop it.
   */
  onChanges(handler: (changes?: readonly Change[]) => void): () => void;
  /** Writes into this manager's journal; elsewhere it is lost. */
  note(entry: JournalEntry): void;
  /** What has happened, from oldest to newest. @throws {ClusterError} unavailable on a node that is no manager. */
  journal(span: { sinceMs: UnixMs; untilMs: UnixMs }): Promise<JournalEntry[]>;
  /** What a log collection needs (agent/logs). */
  logs: LogPorts;
  /**
   * Begins to replace the key by which secrets are sealed (agent/sealing/data-keys.ts).
   * @throws {ClusterError} as propose.
   */
  rotateDataKey(): Promise<void>;
  /**
   * Has a certificate signed for this manager, and throws it away.
   * @throws {ClusterError} unavailable saying why none of these external CAs signs by that root.
   */
  proveExternalCa(urls: readonly string[], rootPem: string): Promise<void>;
  /** What compose files mean, read in a thread of its own. @throws {ClusterError} as local/compose-thread.ts */
  readCompose(input: ComposeInput): Promise<ComposeResult>;
  /** Seals what is not to lie anywhere in clear (agent/sealing/vault.ts); without keys on a node that is no manager. */
  vault: Vault;
  /** Empty on a node that is no manager. */
  clusterEvents: ClusterEvents;
  specVersions: SpecVersions;
  /** Prometheus text; needs no quorum (agent/node/metrics.ts). */
  metrics(): Promise<string>;
  /** A handler failed in a way that nobody foresaw: the caller gets a 500, the log the cause. */
  reportBug(where: string, error: unknown): void;
  nowMs(): UnixMs;
  random: Random;
};
