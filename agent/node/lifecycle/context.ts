/**
 * What all life steps of a node share: the state that they change, the queue in which they take turns, and the ports
 * through which they reach the host. The agent has real ports (node/host-deps.ts), the simulator its own
 * (test/sim/cluster/host.ts); the steps between them are the same code.
 *
 * 1. One step at a time: whatever starts or stops parts of the node runs in `exclusive`.
 * 2. node.json is the commit point (host/identity.ts): a step that fails before it undoes what it made.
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

/** The facts that change. */
export type LifeNow = {
  state: NodeState;
  /** An init, join or restore is under way. */
  isEntering: boolean;
  /** The process ends: nothing is begun any more. */
  isStopping: boolean;
  /** What keeps the node from its work, in words for the user: the managers refuse it, or its start waits. */
  trouble: string | undefined;
  /** When a manager was rebuilt because its state differed, by `performance.now()`. */
  stateRebuiltAtMs: number;
};

export type LifeCore = {
  readonly now: LifeNow;
  /** Runs the step once all before it have ended, however they did. */
  exclusive<T>(step: () => Promise<T>): Promise<T>;
  /** Asks the managers of the cluster. */
  readonly ask: AskManagers;
  readonly log: Logger;
  readonly random: Random;
};

export type Life = LifeCore & { readonly ports: LifePorts };

export type LifePorts = {
  files: NodeFiles;
  /** What this program understands of feature levels (core/store/levels.ts). */
  levels: { max: number; of(view: ClusterView): number };
  readCertificate(tls: TlsIdentity): { role: NodeRole; notAfterMs: UnixMs };
  keepCertificate(ports: CertificatePorts): CertificateKeeper;
  sign: SignCertificate;
  /** Absent where nothing is sealed. */
  keepDataKeys?(ports: Omit<DataKeyPorts, "vault">): DataKeyKeeper;
  createPool(options: PoolOptions): RpcPool;
  /** For the node's session. */
  connect(member: Member, addr: string): Promise<RpcConnection>;
  describe(member: Member): Promise<NodeDescription>;
  /** What the leader wants of this node, beside what its local parts do with it. */
  onAssignments(message: AssignmentsMessage): void;
  startThreads(member: Member, options: ThreadsOptions): Promise<ManagerThreads>;
  /** What others may ask of the manager. */
  serve(life: Life, member: Member, manager: Manager): ManagerRpc;
  startBeside(life: Life, member: Member, parts: { manager: Manager; rpc: ManagerRpc }): Beside;
  /** @throws {ClusterError} unavailable when the port cannot be listened on. */
  listen(member: Member, options: ListenOptions): Promise<ManagerPort & { close(): unknown }>;
};

/** What of the node lies on disk; each is there, or gone, when the call returns. */
export type NodeFiles = {
  saveIdentity(identity: Identity): void;
  saveCertificate(tls: TlsIdentity, role: NodeRole): void;
  /** What an earlier time as manager has left of the cluster. */
  removeManagerState(): void;
  /** All that a worker must not have (demote.ts). */
  ceaseManaging(member: Member): void;
  /** The steps of manager/rebuild.ts. */
  isRebuildPending(): boolean;
  putLogAside(): void;
  clearForRebuild(): void;
};

/** How a manager begins, unless it goes on with its log. */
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

/** Written down before it counts. What is heard after the node has left the cluster changes nothing. */
export function updateIdentity({ now, ports }: Life, member: Member, identity: Identity): void {
  if (now.state !== member) return;
  ports.files.saveIdentity(identity);
  member.identity = identity;
}

/**
 * What the node has heard, or found out by itself. It counts also while it cannot be written down: a full disk ends
 * nothing, and what is lost with the agent is heard again.
 */
export function noteIdentity(life: Life, member: Member, identity: Identity): void {
  if (life.now.state !== member) return;
  member.identity = identity;
  try {
    life.ports.files.saveIdentity(identity);
  } catch (error) {
    if (!isSystemError(error)) throw error;
    life.log.warn({ err: error.message }, "What this node knows of its cluster was not written");
    const again = () => {
      if (member.identity === identity) noteIdentity(life, member, identity);
    };
    setTimeout(again, SAVE_RETRY_MS).unref();
  }
}
const SAVE_RETRY_MS = 2_000;

/** The managers as they are named now, by which the node finds its cluster again. */
export function keepManagers(life: Life, member: Member, managers: ManagerAddress[]): void {
  const { identity } = member;
  if (managers.length === 0 || isDeepStrictEqual(identity.managers, managers)) return;
  noteIdentity(life, member, { ...identity, managers });
}

/** Who takes part in consensus, as a leader has named them. */
export function keepNamed(life: Life, member: Member, named: NamedManagers): void {
  if (isDeepStrictEqual(member.identity.named, named)) return;
  noteIdentity(life, member, { ...member.identity, named });
  if (member.duty.type === "manager") member.duty.parts.manager.managersNamed();
}
