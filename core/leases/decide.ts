/** The leader's decisions about leases. See DESIGN.md. */
import type { NodeId, RaftIndex, ServiceId, TaskId } from "../ids.ts";
import { newLease } from "../objects/lease.ts";
import { isDownOrRemoved } from "../objects/node.ts";
import { isTaskDead, type Lease, type Task } from "../objects/task.ts";
import { shouldRun } from "../placement/slot.ts";
import { sharedLeaseMs, standbySets, statefulUsersOf } from "../standby/sets.ts";
import type { StoreAction } from "../store/action.ts";
import { clusterLevel, LEASES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import type { LeaseRequest, LeaseVerdict } from "./request.ts";

/** How much slower a node's clock may run than the leader's. */
export const DRIFT_MAX = 0.01;
/** The time that the watchdog has to notice an expiry and to kill the container. */
export const KILL_MARGIN_MS = 3_000;

const update = ({ id, version }: Task) =>
  ({ type: "update", table: "task", id, ifVersion: version }) as const;

const withLease = (task: Task, lease: Lease): StoreAction => ({
  ...update(task),
  set: { lease: { ...lease, stamp: task.version } },
});

function isAway(view: ClusterView, { nodeId = "" }: Task): boolean {
  return isDownOrRemoved(view.node(nodeId));
}

function sharedLease(view: ClusterView, task: Task): Lease | undefined {
  const ms = sharedLeaseMs(view, task);
  return ms === undefined
    ? undefined
    : { id: task.version, stamp: task.version, ms, hasStandby: true };
}

/** Returns the services whose tasks may need the lease of another service's standby. */
export const sharingServiceIds = (view: ClusterView) =>
  standbySets(view).flatMap((set) => statefulUsersOf(set).map(({ service }) => service.id));

/** Returns the change that the task's lease needs now, apart from those that follow a wait. */
function stepLease(view: ClusterView, task: Task): StoreAction | undefined {
  if (isTaskDead(task.status.state) || clusterLevel(view) < LEASES_LEVEL) return undefined;
  const service = view.service(task.serviceId);
  const wanted = service
    ? (newLease(service.spec, task.version) ?? sharedLease(view, task))
    : task.lease;
  if (!task.lease) return wanted && shouldRun(task) ? withLease(task, wanted) : undefined;
  if (!wanted) return { ...update(task), set: {}, unset: ["lease"] };
  const { state, longerMs = 0, ...lease } = task.lease;
  const former = longerMs > 0 && { longerMs };
  if (lease.isArmed && isAway(view, task))
    return state ? undefined : withLease(task, { ...lease, ...former, state: "revoked" });
  if (state === "revoked" || (state && lease.hasStandby && shouldRun(task)))
    return withLease(task, { ...lease, ...former });
  // The task cannot have started, or its node would have reported its end.
  if (state)
    return shouldRun(task) ? { ...update(task), set: { desiredState: "shutdown" } } : undefined;
  // Until the node has confirmed the new lease, it may still be asking its standby.
  if (lease.hasStandby && !wanted.hasStandby) return withLease(task, wanted);
  if (wanted.ms === lease.ms && wanted.hasStandby === lease.hasStandby) return undefined;
  const longestMs = Math.max(lease.ms, longerMs);
  const longer = longestMs > wanted.ms && { longerMs: longestMs };
  return withLease(task, { ...lease, ...wanted, id: lease.id, ...longer });
}

/**
 * Answers a node's request, which also confirms that it enforces these leases. `view` must come from a linearizable
 * read. Once `actions` are applied, deciding again may grant more.
 */
export function decideRenewal(
  view: ClusterView,
  nodeId: NodeId,
  requests: readonly LeaseRequest[],
): { verdicts: LeaseVerdict[]; actions: StoreAction[] } {
  const actions: StoreAction[] = [];
  const verdicts = requests.map(({ taskId, id }): LeaseVerdict => {
    const task = view.task(taskId);
    if (task?.nodeId !== nodeId || isTaskDead(task.status.state)) return "refused";
    const { lease } = task;
    const isArming = lease?.id === id && !lease.isArmed && !isAway(view, task);
    const action =
      stepLease(view, task) ?? (isArming && withLease(task, { ...lease, isArmed: true }));
    if (action) actions.push(action);
    if (!lease) return "released";
    return lease.id === id && lease.isArmed && !lease.state ? lease.ms : "refused";
  });
  const cluster = view.cluster();
  if (actions.length > 0 && cluster && !cluster.hasLeases)
    actions.unshift({ type: "update", table: "cluster", id: cluster.id, set: { hasLeases: true } });
  return { verdicts, actions };
}

/** When this leader first saw each lease as it is now, on its monotonic clock. */
export type LeaseWaits = ReadonlyMap<TaskId, { stamp: RaftIndex; sinceMs: number }>;

/**
 * Plans the changes to the leases of these services' tasks. `nowMs` is monotonic, and must be read after the view was
 * opened. Pass the returned `waits` to the next call of the same term.
 */
export function planLeases(
  view: ClusterView,
  serviceIds: Iterable<ServiceId>,
  before: LeaseWaits,
  nowMs: number,
): { actions: StoreAction[]; waits: LeaseWaits; dueInMs: number } {
  const actions: StoreAction[] = [];
  const waits = new Map<TaskId, { stamp: RaftIndex; sinceMs: number }>();
  let dueInMs = Number.POSITIVE_INFINITY;
  for (const task of [...serviceIds].flatMap((id) => view.tasksByService(id))) {
    const action = stepLease(view, task);
    if (action) actions.push(action);
    if (action || !task.lease || isTaskDead(task.status.state)) continue;
    const { longerMs = 0, ...lease } = task.lease;
    if (lease.state !== "revoked" && longerMs === 0) continue;
    const known = before.get(task.id);
    const wait = known?.stamp === lease.stamp ? known : { stamp: lease.stamp, sinceMs: nowMs };
    waits.set(task.id, wait);
    const waitMs = Math.max(lease.ms, longerMs) * (1 + DRIFT_MAX) + KILL_MARGIN_MS;
    const leftMs = wait.sinceMs + waitMs - nowMs;
    if (leftMs > 0) dueInMs = Math.min(dueInMs, leftMs);
    else actions.push(withLease(task, { ...lease, ...(lease.state && { state: "expired" }) }));
  }
  return { actions, waits, dueInMs };
}
