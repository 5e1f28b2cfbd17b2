/** The parts of the profile `standby` that its files share. See ../DESIGN.md. */
import type { Manifest } from "../../../../agent/features/volumes/standby/protocol.ts";
import type { Manager } from "../../../../agent/manager/manager.ts";
import type { HeldLease } from "../../../../agent/runtime/fence/keeper.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { TaskState } from "../../../../core/objects/task.ts";
import type { StandbyRef } from "../../../../core/objects/volume.ts";
import type { Random } from "../../../../core/random.ts";
import type { GrantBook, GrantEntry } from "../../../../core/standby/grant-book.ts";
import type { Change, StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Clock, Process, VirtualTime } from "../../cluster/virtual-time.ts";
import type { Disk, Host, Sim, Token } from "../types.ts";

export const TICK_MS = 500;

/** The content of each volume of a subvolume. */
export type Contents = Map<string, Token | undefined>;

export type Pool = {
  /** The files of the volumes while the pool is not mounted. */
  hidden?: Map<string, Disk> | undefined;
  isFull: boolean;
  /** The snapshots of each assignment. A received one is absent until its stream has ended. */
  sent: Map<string, Set<string>>;
  held: Map<string, { manifest?: Manifest; snapshots: Map<string, Contents> }>;
};

/** One term of one leader. */
export type Term = {
  number: number;
  process: Process;
  manager: Pick<Manager, "read" | "readLocal" | "propose">;
  /** Set once it has lost its quorum, to the last state that it knows. */
  lastView?: ClusterView;
  applied(changes: readonly Change[]): void;
  /** When it has last heard from each host, on its monotonic clock. */
  heardAtMs: Map<Machine, number>;
};

export type Session = { term: Term; heardAtMs: number; isEnded?: boolean };

/** One process of an agent. */
export type Agent = {
  process: Process;
  session?: Session | undefined;
  /** When it lost its last session, on its monotonic clock. */
  aloneSinceMs: number;
  /** True once a leader has sent it assignments. */
  isAssigned?: boolean;
  /** The latest term from which it has had a request. */
  term: number;
  grants: GrantBook;
  inTurn<T>(subject: string, action: () => Promise<T>): Promise<T>;
  renewNow(): Promise<void>;
};

export type TaskRecord = {
  state: TaskState;
  /** True once the node has restarted the task without the managers. */
  isAgain?: boolean;
  isInterrupted?: boolean;
  hasEndedWithHost?: boolean;
};

export type Machine = Host & {
  clock: Clock;
  /** The lease files do not survive a boot. */
  boot?: { atMs: number; leases: Map<string, HeldLease> } | undefined;
  agent?: Agent | undefined;
  /** How much later than usual the watchdog kills. */
  lagMs: number;
  /** The directions in which nothing arrives. */
  cuts: { toLeader?: boolean; fromLeader?: boolean; toPeers?: boolean; fromPeers?: boolean };
  /** True while the reconciler is blocked in the engine. Leases are still renewed. */
  isBlocked?: boolean;
  records: Map<string, TaskRecord>;
  pool?: Pool | undefined;
  grants: Map<string, GrantEntry>;
  /** The assignment under which each volume was last sent. */
  sentTo: Map<string, StandbyRef>;
  farewell?: "restarts" | "shuts-down" | undefined;
  isShuttingDown?: boolean;
  /** The sum of the jumps by which its wall clock went back. */
  setBackMs: number;
};

/** `nowMs` is the true time, which no process of the product sees. */
export type Cluster = Omit<Sim, "hosts"> & {
  hosts: Machine[];
  time: VirtualTime;
  /** The process of the operator, the faults and the kernels. */
  outside: Process;
  term?: Term | undefined;
  commit(actions: StoreAction[], mode: "all" | "each"): void;
  /** Lets a fault strike at this moment. It returns a delay for the response in flight. */
  at(moment: "step" | "grant", host?: Machine): number;
};

export const unavailable = (text: string) => new ClusterError("unavailable", text);

export const between = ({ random }: { random: Random }, from: number, to: number) =>
  from + random.next() * (to - from);

/** Any two clocks differ by less than the 1% that the design allows. */
export const newClock = (random: Random): Clock => ({
  offsetMs: 0,
  rate: 0.9951 + 0.0098 * Math.round(random.next()),
});

export const isAwake = ({ time }: Cluster, { isAlive, pausedUntilMs }: Process) =>
  isAlive && pausedUntilMs <= time.world.nowMs;

export const uptimeMs = (cluster: Cluster, { boot, clock }: Machine) =>
  (cluster.nowMs() - (boot?.atMs ?? 0)) * clock.rate;

/**
 * Runs `work` in another process, and passes its outcome back unless `replyMs` returns undefined. Like a request over
 * a network, it never settles if either end dies.
 */
export function send<T>(
  { time, random }: Cluster,
  [from, to]: [Process, Process],
  work: () => Promise<T>,
  replyMs: () => number | undefined,
): Promise<T> {
  const { promise, resolve, reject } = Promise.withResolvers<T>();
  const reply = (settle: () => void) => {
    const delayMs = replyMs();
    if (delayMs !== undefined) time.post(from, delayMs, settle);
  };
  time.post(to, 20 * random.next(), () => {
    work().then(
      (result) => reply(() => resolve(result)),
      (error: unknown) => reply(() => reject(error)),
    );
  });
  return promise;
}
