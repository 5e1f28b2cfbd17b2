/** The node interface that the HTTP API uses. node/api-deps.ts implements it, and tests fake it. */
import type { Network } from "../../../core/objects/network.ts";
import type { Socket } from "node:net";
import type { NodeAvailability } from "../../../core/objects/node.ts";
import type { Cluster, ClusterSpec } from "../../../core/objects/cluster.ts";
import type { RaftIndex, UnixMs } from "../../../core/ids.ts";
import type { ChangedTasks, RaftStatus } from "../../../core/threads/protocol.ts";
import type { RecoveryRequest } from "../../../core/backups/recovery.ts";
import type { AdoptedHost } from "../../../core/inventory/first-report.ts";
import type { Random } from "../../../core/random.ts";
import type { Change, StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type {
  ManagerStatus,
  ManagerMethod,
  NetReport,
  NodeConnections,
  NodeUsage,
  RpcMethods,
} from "../../../net/rpc/methods.ts";
import type { CertificateStatus } from "../identity/renewal.ts";
import type { ResolvConfs } from "../local/resolv-confs.ts";
import type { EventLogEntry } from "../../features/monitoring/event-log/entry.ts";
import type { EventLog } from "../../features/monitoring/event-log/event-log.ts";
import type { HealthMonitor } from "../../features/monitoring/health/monitor.ts";
import type { LogDeps } from "../../features/monitoring/logs/collect.ts";
import type { ComposeInput, ConvertedStack } from "../../specs/stacks/compose/model.ts";
import type { Vault } from "../../platform/sealing/vault.ts";
import type { ClusterEvents } from "../../manager/cluster-events.ts";
import type { SpecVersions } from "../../manager/spec-versions.ts";
import type { DeclaredVolumes } from "../../features/images/store/declared-volumes.ts";
import type { createReceiver } from "../../features/images/store/receive.ts";
import type { ImageStore } from "../../features/images/store/store.ts";

/** The earliest expiry among the API's TLS certificates, and the file that contains that certificate. */
export type ApiCertificateExpiry = { notAfterMs: number; path: string };

/** A manager's status, or the reason (`problem`) why it sent none. */
export type ManagerReport = { nodeId: string; status?: ManagerStatus; problem?: string };

export type LocalNode = {
  /** Docker's LocalNodeState. */
  state: "inactive" | "pending" | "active" | "error" | "locked";
  error?: string;
  nodeId?: string;
  clusterId?: string;
  /** Advertised address without port. */
  nodeAddr?: string;
  isManager: boolean;
  managers: { nodeId: string; addr: string }[];
  /**
   * On managers: how long there has been no leader. Absent if there is a leader, or if it was lost only moments ago.
   */
  leaderLostMs?: number;
  /** On managers: free space in the data directory. */
  disk?: { state: "ok" | "low" | "critical"; freeBytes: number };
  /** The expiry and renewal status of the node's certificate. Absent while the node has no certificate. */
  certificate?: CertificateStatus;
  /** How far this host's clock is ahead of the cluster's time. Absent if it is correct. */
  clockAheadMs?: number;
  /** The expiry of the API's TLS certificate. Present only while the API is served over TLS. */
  apiCertificate?: ApiCertificateExpiry;
};

/** The body of Docker's POST /swarm/init. */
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
  /** A root CA and its key, to use instead of a generated one. */
  rootCa?: Cluster["rootCa"];
};

/** The request of POST /shoal/v1/restore. The addresses mean the same as in `docker swarm init`. */
export type RestoreRequest = {
  /** An unencrypted backup file. */
  backup: Uint8Array;
  recovery?: RecoveryRequest;
  ListenAddr?: string;
  AdvertiseAddr?: string;
  DataPathAddr?: string;
  Availability?: NodeAvailability;
};
export type RestoreResult = {
  nodeId: string;
  clusterId: string;
  /** Number of services in the backup. */
  services: number;
  workers: number;
  formerManagers: number;
  /** Present if this host was a node of the backup: that node, and the stateful slots taken over from it. */
  adopted?: AdoptedHost;
};

export type JoinRequest = {
  ListenAddr?: string;
  AdvertiseAddr?: string;
  DataPathAddr?: string;
  RemoteAddrs: string[];
  JoinToken: string;
  Availability?: NodeAvailability;
};

export type ApiDeps = {
  engineSocket: string;
  /** shoal's version, for /version and /info. */
  version: string;
  localNode(): LocalNode;
  /**
   * Runs `read` on up-to-date cluster state (a linearizable read). If there is no leader and the current request allows
   * stale reads (manager/stale.ts), it uses the local state instead.
   * @throws {ClusterError} with code `unavailable` and Docker's message if this node is not a manager or there is no
   * leader.
   */
  read<T>(read: (view: ClusterView) => T): Promise<T>;
  /**
   * Proposes the actions atomically through the leader, and resolves when they are applied on this node. `by` names the
   * requesting user for the event log.
   * @throws {ClusterError} if the store rejects the actions. After an error with code `no-quorum` or `deadline`, the
   * actions may or may not have been applied.
   */
  propose(actions: StoreAction[], by?: string): Promise<{ index: RaftIndex }>;
  /** Returns the leader's Raft status, from which the API builds each node's `ManagerStatus` field. */
  clusterStatus(): Promise<RaftStatus>;
  /**
   * Returns each manager's own status report.
   * @throws {ClusterError} with code `unavailable` if this node is a worker.
   */
  managers(): Promise<ManagerReport[]>;
  /**
   * Returns this manager's health monitor (agent/features/monitoring/health), which is loaded on first use.
   * @throws {ClusterError} with code `unavailable` if this node is not a manager.
   */
  health(): Promise<HealthMonitor>;
  /** Initializes a cluster (`docker swarm init`), and resolves with this node's ID. */
  init(request: InitRequest): Promise<string>;
  join(request: JoinRequest): Promise<void>;
  leave(options: { force: boolean }): Promise<void>;
  /**
   * Resumes the startup of a locked manager, and resolves when the manager is running.
   * @throws {ClusterError} with code `unauthenticated` if the key is wrong, or `name-conflict` if the node is not
   * locked.
   */
  unlock(unlockKey: Uint8Array): Promise<void>;
  /**
   * Allocates an overlay network address for a standalone container on this node.
   * @throws {ClusterError} in the cases listed in agent/node/local/attachments.ts.
   */
  attach(request: RpcMethods["attach"]["params"]): Promise<RpcMethods["attach"]["result"]>;
  /**
   * Finds a cluster network by ID, name or ID prefix, for use on workers. Returns undefined if there is none.
   * @throws {ClusterError} with code `unavailable` or `deadline` if the request fails, or `not-implemented` if the
   * leader's version is too old.
   */
  findNetwork(ref: string): Promise<Network | undefined>;
  /**
   * Returns true once the task reconciler knows about this standalone container's network attachment. After that, the
   * reconciler will not remove the network as unused.
   * @throws {ClusterError} with code `deadline` on timeout.
   */
  keepsNetworkOf(id: string): Promise<boolean>;
  /**
   * Call after trying to create a container with the network attachment `id`. If the container was not created, the
   * attachment's address is released.
   */
  attached(id: string, wasCreated: boolean): void;
  /** Updates the DNS thread after a standalone container was created, connected or disconnected. Never rejects. */
  refreshContainerDns(isAttached: boolean): Promise<void>;
  /** The resolv.conf files of standalone containers. A file is deleted once no container mounts it. */
  resolvConfs: Pick<ResolvConfs, "write" | "isOwn">;
  /**
   * Runs the network checks on all nodes, or on the named node. If this node is a worker or there is no leader, only
   * this node is checked.
   * @throws {ClusterError} with code `unavailable` if this node is not in a cluster, or `not-found` if the named node
   * is unknown.
   */
  netDoctor(request: { node?: string }): Promise<NetReport>;
  /**
   * Calls a method on the leader, which may be this node (net/rpc/DESIGN.md). The default timeout is 10 s.
   * @throws {ClusterError} with code `unavailable` if there is no leader, `deadline` on timeout, or
   * `failed-precondition` if the leader lacks the method.
   */
  callLeader<M extends ManagerMethod>(
    method: M,
    params: RpcMethods[M]["params"],
    options?: { timeoutMs?: number },
  ): Promise<RpcMethods[M]["result"]>;
  /** Reports whether a task refuses a TCP connection from this node. */
  isRefused(target: { host: string; port: number }): Promise<boolean>;
  /**
   * Returns each node's open connections to published ports.
   * @throws {ClusterError} with code `unavailable` or `deadline` if the request fails.
   */
  connections(): Promise<NodeConnections[]>;
  /**
   * Returns the resource usage of all nodes and their tasks. The request can select a single node instead. It can then
   * also ask for the usage history of that host or of one of its tasks.
   * @throws {ClusterError} with code `unavailable` or `deadline` if the leader cannot be reached, or
   * `failed-precondition` if the leader's version is too old.
   */
  use(request: RpcMethods["use"]["params"]): Promise<NodeUsage[]>;
  /**
   * Returns an unencrypted backup file.
   * @throws {ClusterError} in the same cases as `read`.
   */
  backup(): Promise<Uint8Array>;
  /**
   * Restores a backup, with this node as the cluster's only manager. Nothing is changed on failure.
   * @throws {ClusterError} with code `unavailable` if the node is already in a cluster. For other errors, see
   * state-archive/archive.ts and `init`.
   */
  restore(request: RestoreRequest): Promise<RestoreResult>;
  /**
   * Opens a byte stream to another node. That node serves Docker API calls for its task containers over the stream
   * (agent/platform/streams).
   * @throws {ClusterError} with code `failed-precondition` if that node's version is too old. Other failures have code
   * `unavailable`, `deadline` or `busy`.
   */
  openLine(nodeId: string, user: string): Promise<Socket>;
  /**
   * Subscribes to changes of the cluster state, and returns a function that unsubscribes. The handler is called without
   * an argument when the whole state has been replaced.
   */
  onChanges(
    handler: (changes?: readonly Change[], tasks?: readonly ChangedTasks[]) => void,
  ): () => void;
  /**
   * Returns the receiving side of image pushes (agent/features/images/store), and the loader of stored images.
   * @throws {ClusterError} with code `unavailable` if this node is not a manager.
   */
  images(): Promise<{
    push: ReturnType<typeof createReceiver>;
    upload: ImageStore["upload"];
    load(reference: string): Promise<void>;
  }>;
  declaredVolumes: DeclaredVolumes;
  /** Returns the TCP ports on which programs of this host listen. */
  hostPorts(): Promise<number[]>;
  /** Appends to this manager's event log. Does nothing on a worker. */
  writeEventLog(entry: EventLogEntry): void;
  /**
   * Returns event log entries, oldest first.
   * @throws {ClusterError} with code `unavailable` if this node is a worker.
   */
  readEventLog: EventLog["read"];
  /** Returns the event log's current position, or undefined on a worker. */
  eventLogCursor(): string | undefined;
  /** Dependencies for collecting service logs (agent/features/monitoring/logs). */
  logs: LogDeps;
  /**
   * Starts a rotation of the key that encrypts secrets (agent/platform/sealing/data-keys.ts).
   * @throws {ClusterError} in the same cases as `propose`.
   */
  rotateDataKey(): Promise<void>;
  /**
   * Tests external CAs by requesting a certificate for this manager and discarding it.
   * @throws {ClusterError} with code `unavailable` if none of the `urls` returns a certificate signed by `rootPem`.
   */
  proveExternalCa(urls: readonly string[], rootPem: string): Promise<void>;
  /**
   * Parses Compose files in a separate thread.
   * @throws {ClusterError} in the cases described in local/compose-thread.ts.
   */
  readCompose(input: ComposeInput): Promise<ConvertedStack>;
  /**
   * Encrypts secrets before they are stored (agent/platform/sealing/vault.ts). On a worker node, the vault has no keys.
   */
  vault: Vault;
  /** The source of cluster events for `docker events`. It has no events on a worker. */
  clusterEvents: ClusterEvents;
  specVersions: SpecVersions;
  /** Returns the metrics in Prometheus text format. Works without a quorum (agent/node/metrics.ts). */
  metrics(): Promise<string>;
  /** Logs an unexpected exception from a handler. The client receives a 500. */
  reportBug(where: string, error: unknown): void;
  nowMs(): UnixMs;
  random: Random;
};
