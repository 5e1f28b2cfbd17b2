/** Keeps a node's leases: arms them, renews them and gives them up. It has no timers. See core/leases/DESIGN.md. */
import type { RaftIndex, TaskId } from "../../../core/ids.ts";
import type { LeaseRequest, LeaseVerdict } from "../../../core/leases/request.ts";
import type { Lease } from "../../../core/objects/task.ts";

const RENEWALS_PER_LEASE = 15;
const PERIOD_MS_MIN = 1_000;
const PERIOD_MS_MAX = 30_000;
const WATCHDOG_RETRY_MS = 30_000;
/** A container that started with less time left would be killed at once. */
const START_MARGIN_MS = 2_000;

/** A lease as the watchdog enforces it. It outlives the agent, but not a boot. */
export type HeldLease = {
  taskId: TaskId;
  containerId: string;
  id: RaftIndex;
  /** On the boot clock. */
  untilMs: number;
  /** True if the leader's last answer was a refusal, which a standby's node must not overrule. */
  isRefused: boolean;
};

export type FenceHost = {
  /** The time since the boot, including suspends. */
  nowMs(): number;
  load(): HeldLease[];
  /** Returns once the watchdog goes by this lease. The kernel's rule follows. */
  put(lease: HeldLease): void;
  /** Ends the enforcement. The watchdog exits with the last lease. */
  remove(lease: HeldLease): void;
  hasProcesses(containerId: string): boolean;
  /** Starts the watchdog unless it is running. Returns why it is not. */
  watch(): Promise<string | undefined>;
};

export type KeeperDeps = {
  host: FenceHost;
  /** Resolves within a bounded time, with undefined if the leader is unreachable. */
  askLeader(requests: LeaseRequest[]): Promise<LeaseVerdict[] | undefined>;
  /** Resolves within a bounded time. */
  askStandby(taskId: TaskId, leaseMs: number): Promise<boolean>;
  onProblem(problem: string | undefined): void;
};

/** The tasks that are starting, running or stopping. `lease` is from the assignment, which may be stale. */
export type ActiveTasks = ReadonlyMap<TaskId, { containerId: string; lease: Lease | undefined }>;

export type LeaseKeeper = {
  /** Arms new leases, and gives up those of tasks that have ended. Returns true if one awaits its first request. */
  sync(tasks: ActiveTasks): boolean;
  /** Renews all leases. Returns the delay until the next call, or undefined if none is needed. Calls must not overlap. */
  renew(): Promise<number | undefined>;
  /** For a task that has or had a lease. */
  mayStart(taskId: TaskId): boolean;
  held: ReadonlyMap<TaskId, HeldLease>;
};

export function createLeaseKeeper(deps: KeeperDeps): LeaseKeeper {
  const { host } = deps;
  const held = new Map(host.load().map((lease) => [lease.taskId, lease]));
  /** The leases that no leader can take for armed, because they were never requested. */
  const unasked = new Set<TaskId>();
  /** The leases that are not enforced although the assignment has them, and until when. */
  const waived = new Map<TaskId, { id: RaftIndex; untilMs: number }>();
  let active: ActiveTasks = new Map();
  let problem: string | undefined;

  const put = (lease: HeldLease) => {
    host.put(lease);
    held.set(lease.taskId, lease);
  };
  const drop = (lease: HeldLease, waivedUntilMs?: number) => {
    host.remove(lease);
    held.delete(lease.taskId);
    unasked.delete(lease.taskId);
    if (waivedUntilMs) waived.set(lease.taskId, { id: lease.id, untilMs: waivedUntilMs });
  };
  /** Returns the lease as it is now, unless it was given up or replaced while the request was in flight. */
  const currentOf = ({ taskId, id }: HeldLease) => {
    const lease = held.get(taskId);
    return lease?.id === id ? lease : undefined;
  };

  const sync = (tasks: ActiveTasks) => {
    active = tasks;
    for (const lease of held.values())
      if (!tasks.has(lease.taskId) && !host.hasProcesses(lease.containerId)) drop(lease);
    for (const [taskId, { id, untilMs }] of waived)
      if (tasks.get(taskId)?.lease?.id !== id || untilMs <= host.nowMs()) waived.delete(taskId);
    for (const [taskId, { containerId, lease }] of tasks) {
      const known = held.get(taskId);
      const id = lease?.id ?? known?.id;
      if (id === undefined || waived.has(taskId)) continue;
      if (known) {
        if (known.id === id && known.containerId === containerId) continue;
        // The leader waits only for the new lease's length, and its first answer may be lost.
        const limitMs = lease && known.id !== id ? host.nowMs() + lease.ms : Infinity;
        put({ ...known, id, containerId, untilMs: Math.min(known.untilMs, limitMs) });
        continue;
      }
      // A container that ran before it had a lease gets one length in which to obtain it.
      const untilMs = host.hasProcesses(containerId) ? host.nowMs() + (lease?.ms ?? 0) : 0;
      put({ taskId, containerId, id, untilMs, isRefused: false });
      unasked.add(taskId);
    }
    return unasked.size > 0;
  };

  const askStandby = async (asked: HeldLease) => {
    const { hasStandby, ms = 0 } = active.get(asked.taskId)?.lease ?? {};
    const untilMs = host.nowMs() + ms;
    if (!hasStandby || asked.isRefused || !(await deps.askStandby(asked.taskId, ms))) return;
    const lease = currentOf(asked);
    if (lease && untilMs > lease.untilMs) put({ ...lease, untilMs });
  };

  const ask = async (asked: HeldLease[]) => {
    for (const { taskId } of asked) unasked.delete(taskId);
    const sentAtMs = host.nowMs();
    const verdicts = await deps.askLeader(asked.map(({ taskId, id }) => ({ taskId, id })));
    if (!verdicts) await Promise.all(asked.map(askStandby));
    for (const [index, lease] of asked.map(currentOf).entries()) {
      const verdict = verdicts?.[index];
      if (!lease || verdict === undefined) continue;
      if (verdict === "released") drop(lease, Number.POSITIVE_INFINITY);
      else if (verdict === "refused") put({ ...lease, isRefused: true });
      else put({ ...lease, untilMs: sentAtMs + verdict, isRefused: false });
    }
    return verdicts?.includes("refused") === true;
  };

  const renew = async () => {
    if (held.size === 0) return waived.size > 0 && problem ? WATCHDOG_RETRY_MS : undefined;
    const found = await host.watch();
    if (found !== problem) deps.onProblem(found);
    problem = found;
    for (const lease of problem === undefined ? [] : held.values()) {
      const isRelied = !unasked.has(lease.taskId) || active.get(lease.taskId)?.lease?.isArmed;
      if (!isRelied) drop(lease, host.nowMs() + WATCHDOG_RETRY_MS);
    }
    if (held.size === 0) return WATCHDOG_RETRY_MS;
    const isRefused = await ask([...held.values()]);
    if (isRefused) return PERIOD_MS_MIN;
    const leftMs = Math.min(...held.values().map(({ untilMs }) => untilMs - host.nowMs()));
    return Math.min(Math.max(leftMs / RENEWALS_PER_LEASE, PERIOD_MS_MIN), PERIOD_MS_MAX);
  };

  return {
    held,
    sync,
    renew,
    mayStart: (taskId) => {
      const lease = held.get(taskId);
      if (!lease) return waived.has(taskId);
      return problem === undefined && lease.untilMs > host.nowMs() + START_MARGIN_MS;
    },
  };
}
