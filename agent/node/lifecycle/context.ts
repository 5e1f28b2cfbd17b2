/**
 * The context shared by all lifecycle steps: the node's mutable state, the queue that serializes the steps, and the
 * host dependencies. The agent supplies real dependencies (node/host-deps.ts) and the simulator its own
 * (test/sim/cluster/host.ts).
 *
 * 1. Every step that starts or stops components runs inside `exclusive`.
 * 2. Writing node.json is the commit point (host/identity.ts): a step that fails before it rolls back.
 */
import { isDeepStrictEqual } from "node:util";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { isSystemError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { NodeDescription, NodeRole } from "../../../core/objects/node.ts";
import type { Random } from "../../../core/random.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { NamedManagers } from "../../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { PoolOptions, RpcPool } from "../../../net/rpc/pool.ts";
import type { RpcServerOptions } from "../../../net/rpc/server.ts";
import type { Logger } from "../../host/logger.ts";
import { type AskManagers, createAskManagers } from "../../manager/ask-managers.ts";
import type { DataKeyController, DataKeyDeps } from "../../manager/data-key-controller.ts";
import type { DiskWatch } from "../../manager/disk-space.ts";
import type { ManagerRpc } from "../../manager/manager-handlers.ts";
import type { Manager, ManagerOptions } from "../../manager/manager.ts";
import type { SignCertificate } from "../../sealing/certificate-signer.ts";
import type { CertificateRenewer, CertificateDeps } from "../certificates/certificate.ts";
import type { ManagerServices, Identity, ManagerServer, Member, NodeState } from "./state.ts";

/** The node's mutable lifecycle state. */
export type LifecycleState = {
  state: NodeState;
  /** An init, join or restore is in progress. */
  isEntering: boolean;
  /** The process is shutting down, so no new step starts. */
  isStopping: boolean;
  /** A user-facing reason why the node cannot work: the managers reject it, or its startup is blocked. */
  trouble: string | undefined;
  /** When this manager was last rebuilt for diverged state, by `performance.now()`. */
  stateRebuiltAtMs: number;
};

export type LifecycleCore = {
  readonly now: LifecycleState;
  /** Runs the step after all earlier steps have succeeded or failed. */
  exclusive<T>(step: () => Promise<T>): Promise<T>;
  /** Sends a request to the cluster's managers. */
  readonly ask: AskManagers;
  readonly log: Logger;
  readonly random: Random;
};

export type Lifecycle = LifecycleCore & { readonly deps: LifecycleDeps };

export type LifecycleDeps = {
  files: NodeFiles;
  /** The highest feature level that this binary supports, and how to read the cluster's (core/store/levels.ts). */
  levels: { max: number; of(view: ClusterView): number };
  readCertificate(tls: TlsIdentity): { role: NodeRole; notAfterMs: UnixMs };
  createCertificateRenewer(ports: CertificateDeps): CertificateRenewer;
  sign: SignCertificate;
  /** Absent in the simulator, which encrypts nothing. */
  createDataKeyController?(ports: Omit<DataKeyDeps, "vault">): DataKeyController;
  createPool(options: PoolOptions): RpcPool;
  /** Connects to a manager for the node's session. */
  connect(member: Member, addr: string): Promise<RpcConnection>;
  describe(member: Member): Promise<NodeDescription>;
  /** Passes assignments to consumers other than the local worker threads. */
  onAssignments(message: AssignmentsMessage): void;
  startThreads(member: Member, options: ThreadsOptions): Promise<ManagerThreads>;
  /** Creates the manager's RPC handlers. */
  serve(life: Lifecycle, member: Member, manager: Manager): ManagerRpc;
  startServices(
    life: Lifecycle,
    member: Member,
    parts: { manager: Manager; rpc: ManagerRpc },
  ): ManagerServices;
  /** Opens the manager's RPC port. @throws {ClusterError} unavailable if that fails. */
  listen(member: Member, options: ListenOptions): Promise<ManagerServer & { close(): unknown }>;
};

/** Operations on the node's files. Each is complete when the call returns. */
export type NodeFiles = {
  saveIdentity(identity: Identity): void;
  saveCertificate(tls: TlsIdentity, role: NodeRole): void;
  /** Deletes the Raft log and state left from an earlier time as manager. */
  removeManagerState(): void;
  /** Deletes everything that a worker must not have (demote.ts). */
  removeManagerData(member: Member): void;
  /** This and the next two methods are the steps of manager/rebuild.ts. */
  isRebuildPending(): boolean;
  putLogAside(): void;
  clearForRebuild(): void;
};

/** Options for starting a manager other than by resuming its log. */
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
  Pick<RpcServerOptions, "handlers" | "notes" | "admit" | "onConnection" | "onStream">
>;

export function createLifecycleCore({
  log,
  random,
}: Pick<LifecycleCore, "log" | "random">): LifecycleCore {
  const now: LifecycleState = {
    state: { type: "out" },
    isEntering: false,
    isStopping: false,
    trouble: undefined,
    stateRebuiltAtMs: Number.NEGATIVE_INFINITY,
  };
  let last: Promise<unknown> = Promise.resolve();
  return {
    now,
    exclusive: (step) => {
      const result = last.then(step, step);
      last = result.catch(() => undefined);
      return result;
    },
    ask: createAskManagers({
      pool: () => (now.state.type === "member" ? now.state.pool : undefined),
      isStopping: () => now.isStopping,
    }),
    log,
    random,
  };
}

/** Saves the identity, then adopts it. Does nothing if the node has left the cluster meanwhile. */
export function updateIdentity(
  { now, deps: ports }: Lifecycle,
  member: Member,
  identity: Identity,
): void {
  if (now.state !== member) return;
  ports.files.saveIdentity(identity);
  member.identity = identity;
}

/**
 * Adopts the identity immediately and saves it best effort, with retries. A full disk must not stop the node, and this
 * information can be learned again after a restart.
 */
export function updateIdentityBestEffort(
  life: Lifecycle,
  member: Member,
  identity: Identity,
): void {
  if (life.now.state !== member) return;
  member.identity = identity;
  try {
    life.deps.files.saveIdentity(identity);
  } catch (error) {
    if (!isSystemError(error)) throw error;
    life.log.warn({ err: error.message }, "Failed to write node.json; will retry");
    const again = () => {
      if (member.identity === identity) updateIdentityBestEffort(life, member, identity);
    };
    setTimeout(again, SAVE_RETRY_MS).unref();
  }
}
const SAVE_RETRY_MS = 2_000;

/** Stores the current manager addresses, which the node uses to reconnect. */
export function storeManagers(life: Lifecycle, member: Member, managers: ManagerAddress[]): void {
  const { identity } = member;
  if (managers.length === 0 || isDeepStrictEqual(identity.managers, managers)) return;
  updateIdentityBestEffort(life, member, { ...identity, managers });
}

/** Stores the Raft members as the leader last listed them. */
export function storeRaftMembers(life: Lifecycle, member: Member, named: NamedManagers): void {
  if (isDeepStrictEqual(member.identity.named, named)) return;
  updateIdentityBestEffort(life, member, { ...member.identity, named });
  if (member.duty.type === "manager") member.duty.parts.manager.managersNamed();
}
