/**
 * The context shared by all lifecycle steps (init, join, leave, promotion and so on): the node's mutable state, the
 * queue that runs the steps one at a time, and the host dependencies. The agent supplies real dependencies
 * (node/host-deps.ts), and the test simulator supplies its own (test/sim/cluster/host.ts).
 *
 * 1. Every step that starts or stops components runs inside `exclusive`.
 * 2. A step takes effect when it writes node.json (platform/host/identity.ts). A step that fails before that is rolled
 *    back.
 */
import { isDeepStrictEqual } from "node:util";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { isSystemError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { NodeDescription, NodeRole } from "../../../core/objects/node.ts";
import type { Random } from "../../../core/random.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { ManagerList } from "../../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { PoolOptions, RpcPool } from "../../../net/rpc/pool.ts";
import type { RpcServerOptions } from "../../../net/rpc/server.ts";
import { oneAtATime } from "../../../net/wait.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { type AskManagers, createAskManagers } from "../../manager/ask-managers.ts";
import type { DataKeyController, DataKeyDeps } from "../../manager/data-key-controller.ts";
import type { DiskWatch } from "../../manager/disk-space.ts";
import type { ManagerRpc } from "../../manager/manager-handlers.ts";
import type { Manager, ManagerOptions } from "../../manager/manager.ts";
import type { SignCertificate } from "../../platform/sealing/identity-signer.ts";
import type { CertificateRenewer, CertificateDeps } from "../identity/renewal.ts";
import type { ManagerServices, Identity, ManagerServer, Member, NodeState } from "./state.ts";

/** The node's mutable lifecycle state. */
export type LifecycleState = {
  state: NodeState;
  /** True while an init, join or restore is in progress. */
  isEntering: boolean;
  /** True once the process is shutting down. No new lifecycle step starts after that. */
  isStopping: boolean;
  /** A user-facing reason why the node cannot work: the managers reject it, or its startup is blocked. */
  blockingError: string | undefined;
  /**
   * The `performance.now()` time at which this manager was last rebuilt because its state had diverged from the other
   * managers.
   */
  stateRebuiltAtMs: number;
};

export type LifecycleCore = {
  readonly now: LifecycleState;
  /**
   * Queues a lifecycle step, such as a join or promotion. The step runs after all earlier steps have succeeded or
   * failed.
   */
  exclusive<T>(step: () => Promise<T>): Promise<T>;
  /** Sends a request to the cluster's managers. */
  readonly ask: AskManagers;
  readonly log: Logger;
  readonly random: Random;
};

export type Lifecycle = LifecycleCore & { readonly deps: LifecycleDeps };

export type LifecycleDeps = {
  files: NodeFiles;
  /**
   * `max` is the highest feature level that this binary supports, and `of` reads the cluster's current level. A feature
   * level identifies the features that all managers support (core/store/levels.ts).
   */
  levels: { max: number; of(view: ClusterView): number };
  readCertificate(tls: TlsIdentity): { role: NodeRole; notAfterMs: UnixMs };
  createCertificateRenewer(deps: CertificateDeps): CertificateRenewer;
  sign: SignCertificate;
  /** Creates the controller for the keys that encrypt secrets. Absent in the test simulator, which encrypts nothing. */
  createDataKeyController?(deps: Omit<DataKeyDeps, "vault">): DataKeyController;
  createPool(options: PoolOptions): RpcPool;
  /** Connects to a manager for the node's session. */
  connect(member: Member, addr: string): Promise<RpcConnection>;
  describe(member: Member): Promise<NodeDescription>;
  /**
   * Passes assignments from the leader to their consumers on the main thread. The worker threads receive them
   * separately.
   */
  onAssignments(message: AssignmentsMessage): void;
  startThreads(member: Member, options: ThreadsOptions): Promise<ManagerThreads>;
  /** Creates the manager's RPC handlers. */
  serve(lifecycle: Lifecycle, member: Member, manager: Manager): ManagerRpc;
  startServices(
    lifecycle: Lifecycle,
    member: Member,
    parts: { manager: Manager; rpc: ManagerRpc },
  ): ManagerServices;
  /**
   * Opens the manager's RPC port.
   * @throws {ClusterError} with code `unavailable` if the port cannot be opened.
   */
  listen(member: Member, options: ListenOptions): Promise<ManagerServer & { close(): unknown }>;
};

/** Operations on the files in the node's data directory. All of them are synchronous. */
export type NodeFiles = {
  saveIdentity(identity: Identity): void;
  saveCertificate(tls: TlsIdentity, role: NodeRole): void;
  /** Deletes the Raft log and cluster state that remain from when this node was last a manager. */
  removeManagerState(): void;
  /** Deletes all data that only a manager may hold: the Raft log, the cluster state and their keys (demote.ts). */
  removeManagerData(member: Member): void;
  /**
   * Returns true if a rebuild of a corrupt Raft log has started but not finished. This and the next two methods are
   * implemented in manager/rebuild.ts.
   */
  isRebuildPending(): boolean;
  putLogAside(): void;
  clearForRebuild(): void;
};

/**
 * Options for starting a manager in a special way: for a new cluster, with `--force-new-cluster`, or from a corrupt
 * log.
 */
export type ManagerStart = Pick<ManagerOptions, "bootstrap" | "forceNewCluster" | "acceptLoss">;
export type ThreadsOptions = ManagerStart &
  Pick<
    ManagerOptions,
    | "nodeId"
    | "random"
    | "sendRaft"
    | "isEvicted"
    | "lastKnownAddr"
    | "namedManagers"
    | "admitPeer"
    | "onUnknownPeer"
    | "forwardProposal"
    | "onStateOutput"
    | "onStatus"
    | "onRemoved"
  >;
export type ManagerThreads = {
  manager: Manager;
  disk: Pick<DiskWatch, "space">;
  stop(): Promise<void>;
};
export type ListenOptions = Required<
  Pick<
    RpcServerOptions,
    "handlers" | "notes" | "admit" | "onConnection" | "onStream" | "onRaftSocket"
  >
>;

export function createLifecycleCore({
  log,
  random,
}: Pick<LifecycleCore, "log" | "random">): LifecycleCore {
  const now: LifecycleState = {
    state: { type: "out" },
    isEntering: false,
    isStopping: false,
    blockingError: undefined,
    stateRebuiltAtMs: Number.NEGATIVE_INFINITY,
  };
  return {
    now,
    exclusive: oneAtATime(),
    ask: createAskManagers({
      pool: () => (now.state.type === "member" ? now.state.pool : undefined),
      isStopping: () => now.isStopping,
    }),
    log,
    random,
  };
}

/**
 * Writes the identity to node.json, then updates it in memory. Does nothing if the node has left the cluster meanwhile.
 */
export function updateIdentity({ now, deps }: Lifecycle, member: Member, identity: Identity): void {
  if (now.state !== member) return;
  deps.files.saveIdentity(identity);
  member.identity = identity;
}

/**
 * Updates the node's identity in memory immediately, and then writes it to node.json. A failed write is retried and
 * does not throw, because a full disk must not stop the node. Use this only for information that the node can learn
 * again after a restart.
 */
export function updateIdentityBestEffort(
  lifecycle: Lifecycle,
  member: Member,
  identity: Identity,
): void {
  if (lifecycle.now.state !== member) return;
  member.identity = identity;
  try {
    lifecycle.deps.files.saveIdentity(identity);
  } catch (error) {
    if (!isSystemError(error)) throw error;
    lifecycle.log.warn(
      { err: error.message },
      "Failed to save this node's cluster membership and addresses to node.json; will retry",
    );
    const retry = () => {
      if (member.identity === identity) updateIdentityBestEffort(lifecycle, member, identity);
    };
    setTimeout(retry, SAVE_RETRY_MS).unref();
  }
}
const SAVE_RETRY_MS = 2_000;

/** Stores the current manager addresses, which the node uses to reconnect. */
export function storeManagers(
  lifecycle: Lifecycle,
  member: Member,
  managers: ManagerAddress[],
): void {
  const { identity } = member;
  if (managers.length === 0 || isDeepStrictEqual(identity.managers, managers)) return;
  updateIdentityBestEffort(lifecycle, member, { ...identity, managers });
}

/** Saves the leader's latest list of Raft members (`named`) in node.json. */
export function storeRaftMembers(lifecycle: Lifecycle, member: Member, named: ManagerList): void {
  if (isDeepStrictEqual(member.identity.named, named)) return;
  updateIdentityBestEffort(lifecycle, member, { ...member.identity, named });
  if (member.duty.type === "manager") member.duty.parts.manager.onManagerListChanged();
}
