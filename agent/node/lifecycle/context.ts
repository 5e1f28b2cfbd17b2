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
import type { DataKeyKeeper, DataKeyPorts } from "../../manager/data-key-controller.ts";
import type { DiskWatch } from "../../manager/disk-space.ts";
import type { ManagerRpc } from "../../manager/manager-handlers.ts";
import type { Manager, ManagerOptions } from "../../manager/manager.ts";
import type { SignCertificate } from "../../sealing/certificate-signer.ts";
import type { CertificateKeeper, CertificatePorts } from "../certificates/certificate.ts";
import type { Beside, Identity, ManagerPort, Member, NodeState } from "./state.ts";

/** The node's mutable lifecycle state. */
export type LifeNow = {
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

export type LifeCore = {
  readonly now: LifeNow;
  /** Runs the step after all earlier steps have succeeded or failed. */
  exclusive<T>(step: () => Promise<T>): Promise<T>;
  /** Sends a request to the cluster's managers. */
  readonly ask: AskManagers;
  readonly log: Logger;
  readonly random: Random;
};

export type Life = LifeCore & { readonly ports: LifePorts };

export type LifePorts = {
  files: NodeFiles;
  /** The highest feature level that this binary supports, and how to read the cluster's (core/store/levels.ts). */
  levels: { max: number; of(view: ClusterView): number };
  readCertificate(tls: TlsIdentity): { role: NodeRole; notAfterMs: UnixMs };
  keepCertificate(ports: CertificatePorts): CertificateKeeper;
  sign: SignCertificate;
  /** Absent in the simulator, which encrypts nothing. */
  keepDataKeys?(ports: Omit<DataKeyPorts, "vault">): DataKeyKeeper;
  createPool(options: PoolOptions): RpcPool;
  /** Connects to a manager for the node's session. */
  connect(member: Member, addr: string): Promise<RpcConnection>;
  describe(member: Member): Promise<NodeDescription>;
  /** Passes assignments to consumers other than the local worker threads. */
  onAssignments(message: AssignmentsMessage): void;
  startThreads(member: Member, options: ThreadsOptions): Promise<ManagerThreads>;
  /** Creates the manager's RPC handlers. */
  serve(life: Life, member: Member, manager: Manager): ManagerRpc;
  startBeside(life: Life, member: Member, parts: { manager: Manager; rpc: ManagerRpc }): Beside;
  /** Opens the manager's RPC port. @throws {ClusterError} unavailable if that fails. */
  listen(member: Member, options: ListenOptions): Promise<ManagerPort & { close(): unknown }>;
};

/** Operations on the node's files. Each is complete when the call returns. */
export type NodeFiles = {
  saveIdentity(identity: Identity): void;
  saveCertificate(tls: TlsIdentity, role: NodeRole): void;
  /** Deletes the Raft log and state left from an earlier time as manager. */
  removeManagerState(): void;
  /** Deletes everything that a worker must not have (demote.ts). */
  ceaseManaging(member: Member): void;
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
    | "isOutcast"
    | "lastKnownAddr"
    | "namedManagers"
    | "onStranger"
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
  Pick<RpcServerOptions, "handlers" | "notes" | "admit" | "onConnection" | "onLine">
>;

export function createLifeCore({ log, random }: Pick<LifeCore, "log" | "random">): LifeCore {
  const now: LifeNow = {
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
export function updateIdentity({ now, ports }: Life, member: Member, identity: Identity): void {
  if (now.state !== member) return;
  ports.files.saveIdentity(identity);
  member.identity = identity;
}

/**
 * Adopts the identity immediately and saves it best effort, with retries. A full disk must not stop the node, and this
 * information can be learned again after a restart.
 */
export function noteIdentity(life: Life, member: Member, identity: Identity): void {
  if (life.now.state !== member) return;
  member.identity = identity;
  try {
    life.ports.files.saveIdentity(identity);
  } catch (error) {
    if (!isSystemError(error)) throw error;
    life.log.warn({ err: error.message }, "Failed to write node.json; will retry");
    const again = () => {
      if (member.identity === identity) noteIdentity(life, member, identity);
    };
    setTimeout(again, SAVE_RETRY_MS).unref();
  }
}
const SAVE_RETRY_MS = 2_000;

/** Stores the current manager addresses, which the node uses to reconnect. */
export function keepManagers(life: Life, member: Member, managers: ManagerAddress[]): void {
  const { identity } = member;
  if (managers.length === 0 || isDeepStrictEqual(identity.managers, managers)) return;
  noteIdentity(life, member, { ...identity, managers });
}

/** Stores the Raft members as the leader last listed them. */
export function keepNamed(life: Life, member: Member, named: NamedManagers): void {
  if (isDeepStrictEqual(member.identity.named, named)) return;
  noteIdentity(life, member, { ...member.identity, named });
  if (member.duty.type === "manager") member.duty.parts.manager.managersNamed();
}
