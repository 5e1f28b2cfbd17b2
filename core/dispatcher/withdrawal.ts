/**
 * Withdraws a task from service before it is stopped: the task is removed from every node's load balancer, the nodes
 * acknowledge that, the drain time passes, and only then is the task's node told to stop it. Clients are thus never
 * sent to a stopping task, and open connections get time to finish.
 *
 * 1. A withdrawal begins when a load-balanced task is due to stop. Its endpoint becomes not ready, but its own node
 *    still sees the desired state `running` (`isHeld`).
 * 2. The drain time starts when all sessions have acknowledged, or after ACK_WAIT_MS. The withdrawal ends early if the
 *    task dies, or if the task or its service is removed, unless another service has taken over its route.
 * 3. Withdrawals exist only in the leader's memory. A new leader waits ACK_WAIT_MS for every stopping task that it
 *    finds. A node that has already been told to stop a task continues to stop it.
 * 4. Unless the service sets a drain time, the node then waits for the task's open connections (`connectionDrainMs`).
 */
import type { ServiceId, TaskId } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import { pathsUpFrom } from "../ingress/former-pages.ts";
import { declaredRoutes, hasRouteLabels, routeName } from "../ingress/labels.ts";
import { mayServe } from "../objects/node.ts";
import type { Labels } from "../objects/object-meta.ts";
import { isTaskAlive, type Task } from "../objects/task.ts";
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { isBehindPollingProxy, PROXY_DRAIN_MS } from "./polling-proxy.ts";
import { endpointIdsOf } from "./task-endpoint.ts";
import { isStoppedForShutdown } from "../placement/host-shutdown.ts";

/**
 * The longest wait for all nodes to acknowledge that they have removed a task from their load balancers. That usually
 * takes 50 to 150 ms, or seconds on an overloaded host. A dead node's session expires sooner (after 4 s by default).
 */
export const ACK_WAIT_MS = 5_000;
/**
 * The default delay between the removal of a task from all load balancers and the request to stop it. It covers
 * connections that are still being established, which the task's node cannot see yet.
 */
export const DRAIN_MS = 300;
/** The drain time for `--endpoint-mode dnsrr`, where clients cache task addresses for the DNS TTL (LIST_TTL_S). */
export const DRAIN_MS_DNSRR = 3_300;
/**
 * How long a node waits for a task's open connections to close before stopping it. A busy long-lived connection delays
 * every stop by this much.
 */
export const CONNECTION_DRAIN_MS = 3_000;
export const DRAIN_LABEL = "shoal.drain";
export const DRAIN_MS_MAX = 3_600_000;

/** Tasks whose withdrawal began together and that have the same drain time. A rollout can stop many thousands. */
type Batch = {
  taskIds: Set<TaskId>;
  /**
   * The sessions that have not yet acknowledged the tasks' removal from their load balancers. Each value is the
   * sequence number of the removal message. Undefined until that message is sent. Batches removed by the same message
   * share one map.
   */
  waiting: Map<string, number> | undefined;
  drainMs: number;
  ackDueMs: number;
  /**
   * When the tasks' nodes may be told to stop them. It is set once all nodes have acknowledged the tasks' removal from
   * their load balancers, or the wait for them has timed out.
   */
  stopAtMs: number | undefined;
};
export type Withdrawals = { batches: Set<Batch>; byTask: Map<TaskId, Batch> };

export function createWithdrawals(): Withdrawals {
  return { batches: new Set(), byTask: new Map() };
}

/** Reports whether the task is still draining, in which case its node must not be told to stop it yet. */
export function isHeld(withdrawals: Withdrawals, taskId: TaskId): boolean {
  return withdrawals.byTask.has(taskId);
}

/**
 * Starts draining those of the tasks that are due to stop but may still get traffic, unless they are draining already.
 *
 * Pass `isToldLater` if the nodes have not yet been told to remove the tasks from their load balancers. The caller must
 * then call `awaitSessions` after telling them.
 */
export function beginWithdrawals(
  withdrawals: Withdrawals,
  view: ClusterView,
  tasks: readonly Task[],
  { nowMs, isToldLater = false }: { nowMs: number; isToldLater?: boolean },
): void {
  const batches = new Map<number, Batch>();
  const hasServingTask = new Map<ServiceId, boolean>();
  for (const task of tasks) {
    if (!isLeaving(view, task) || isHeld(withdrawals, task.id)) continue;
    const drainMs = drainTimeMs(view, task, hasServingTask);
    const batch = batches.get(drainMs) ?? {
      taskIds: new Set(),
      waiting: isToldLater ? undefined : new Map(),
      drainMs,
      ackDueMs: nowMs + ACK_WAIT_MS,
      stopAtMs: undefined,
    };
    batches.set(drainMs, batch);
    batch.taskIds.add(task.id);
    withdrawals.batches.add(batch);
    withdrawals.byTask.set(task.id, batch);
  }
}

/**
 * Returns how long the task keeps running after its removal from the load balancers. It reads the service's current
 * labels, not the task's copy of them, because a label change does not replace tasks.
 */
function drainTimeMs(view: ClusterView, task: Task, cache: Map<ServiceId, boolean>): number {
  const service = view.service(task.serviceId);
  const labels = labelsOf(view, task);
  const explicitMs = drainMsOf(labels);
  if (explicitMs !== undefined) return explicitMs;
  if (isBehindPollingProxy(labels) && canProxySwitch(view, task, cache)) return PROXY_DRAIN_MS;
  return service?.endpoint?.mode === "dnsrr" ? DRAIN_MS_DNSRR : DRAIN_MS;
}

/**
 * Reports whether this task is still serving and a reverse proxy could switch to another task of the service. If there
 * is no other task, waiting for the proxy would only prolong the outage. An example is a stop-first update of a single
 * replica. `cache` remembers the services that were searched for another task.
 */
function canProxySwitch(view: ClusterView, task: Task, cache: Map<ServiceId, boolean>): boolean {
  const isUp = (replica: Task) =>
    isTaskAlive(replica) && replica.nodeId !== undefined && mayServe(view.node(replica.nodeId));
  if (!isUp(task) && !isStoppedForShutdown(view, task)) return false;
  const { serviceId } = task;
  const hasOther =
    cache.get(serviceId) ??
    view.tasksByService(serviceId).some((other) => other.desiredState === "running" && isUp(other));
  cache.set(serviceId, hasOther);
  return hasOther;
}

/** Returns how long the node may wait for open connections before it stops the task, or undefined for no wait. */
export function connectionDrainMs(view: ClusterView, task: Task): number | undefined {
  if (!isLeaving(view, task)) return undefined;
  const isExplicit = drainMsOf(labelsOf(view, task)) !== undefined;
  return isExplicit ? undefined : CONNECTION_DRAIN_MS;
}

/** Reports whether some draining tasks have not been removed from the nodes' load balancers yet. */
export function hasUnannounced({ batches }: Withdrawals): boolean {
  return batches.values().some(({ waiting }) => !waiting);
}

/**
 * Records that the nodes have been told about all withdrawals. `generations` maps each session to the sequence number
 * of the message that it must acknowledge.
 */
export function awaitSessions({ batches }: Withdrawals, generations: Map<string, number>): void {
  for (const batch of batches) batch.waiting ??= generations;
}

/**
 * Records that a session's node has applied all messages up to the sequence number `generation`. Pass Infinity for a
 * closed session. Returns true if a draining task was waiting only for this acknowledgement.
 */
export function acknowledgeWithdrawals(
  withdrawals: Withdrawals,
  session: { sessionId: string; generation: number },
): boolean {
  let isLast = false;
  for (const { waiting } of withdrawals.batches) {
    if (!waiting) continue;
    const wanted = waiting.get(session.sessionId);
    if (wanted === undefined || wanted > session.generation) continue;
    waiting.delete(session.sessionId);
    isLast ||= waiting.size === 0;
  }
  return isLast;
}

/**
 * Removes the tasks that have finished draining, or that no longer need to drain after `changes`. Returns these tasks,
 * which can now be stopped, and the time at which to call this function again.
 */
export function endWithdrawals(
  withdrawals: Withdrawals,
  view: ClusterView,
  changes: readonly Change[],
  nowMs: number,
): { ended: Task[]; wakeAtMs: number | undefined } {
  const { batches, byTask } = withdrawals;
  const ended: Task[] = [];
  const end = (id: TaskId) => {
    byTask.get(id)?.taskIds.delete(id);
    const task = view.task(id);
    if (byTask.delete(id) && task) ended.push(task);
  };
  for (const id of affectedTasks(withdrawals, view, changes)) {
    const task = view.task(id);
    if (!task || !isLeaving(view, task)) end(id);
  }
  let wakeAtMs: number | undefined;
  for (const batch of batches) {
    if (batch.waiting?.size === 0 || nowMs >= batch.ackDueMs) {
      batch.stopAtMs ??= nowMs + batch.drainMs;
    }
    const dueMs = batch.stopAtMs ?? batch.ackDueMs;
    if (batch.taskIds.size > 0 && nowMs < dueMs) {
      wakeAtMs = Math.min(dueMs, wakeAtMs ?? dueMs);
      continue;
    }
    for (const id of batch.taskIds) end(id);
    batches.delete(batch);
  }
  return { ended, wakeAtMs };
}

/** Returns the draining tasks for which the changes may alter the result of `isLeaving`. */
function affectedTasks({ byTask }: Withdrawals, view: ClusterView, changes: readonly Change[]) {
  if (byTask.size === 0) return [];
  if (changes.some(({ table, kind }) => table === "service" && kind === "remove")) {
    return [...byTask.keys()];
  }
  return changes.flatMap((change) => endpointIdsOf(view, change)).filter((id) => byTask.has(id));
}

function labelsOf(view: ClusterView, task: Task): Labels | undefined {
  const service = view.service(task.serviceId);
  return service ? service.spec.Labels : task.serviceLabels;
}

/** The tasks of a version have the same routes, and a service can have a thousand of each. */
const heirs = new WeakMap<readonly Service[], Map<string, boolean>>();

/** Reports whether a route of the task's removed service lives on or falls to one above it, so needs draining. */
function hasRouteHeir(view: ClusterView, task: Task): boolean {
  const { serviceLabels: Labels, ports: Ports = [], routeTargets = [] } = task;
  if (routeTargets.length === 0 && !hasRouteLabels(Labels)) return false;
  return heirs
    .getOrInsertComputed(view.services(), () => new Map())
    .getOrInsertComputed(`${task.serviceId} ${task.specVersion}`, () => {
      const { routes } = declaredRoutes({ Labels, EndpointSpec: { Ports } });
      const names = new Set(
        [...routes, ...routeTargets].flatMap(({ host, path }) =>
          pathsUpFrom(path).map((it) => routeName({ host, path: it })),
        ),
      );
      return view
        .services()
        .some((it) => it.routing?.routes.some((own) => names.has(routeName(own))));
    });
}

/** Reports whether the task is due to stop but may still get traffic. */
function isLeaving(view: ClusterView, task: Task): boolean {
  const isWanted = task.desiredState !== "shutdown" && task.desiredState !== "remove";
  if (isWanted && !isStoppedForShutdown(view, task)) return false;
  if (task.status.state !== "running") return false;
  if (!view.service(task.serviceId) && !hasRouteHeir(view, task)) return false;
  return task.networks?.some(({ address }) => address !== undefined) ?? false;
}

/**
 * Parses the `shoal.drain` label (such as `0s`, `1500ms`, `2m` or `1h`) into milliseconds. Returns undefined if the
 * label is absent, invalid or above DRAIN_MS_MAX.
 */
export function drainMsOf(labels: Labels | undefined): number | undefined {
  const match = /^(\d{1,9}(?:\.\d{1,3})?)(ms|s|m|h)$/.exec(labels?.[DRAIN_LABEL] ?? "");
  if (!match) return undefined;
  const [, count = "", unit = ""] = match;
  const ms = Math.round(Number(count) * (UNIT_MS.get(unit) ?? Number.NaN));
  return ms <= DRAIN_MS_MAX ? ms : undefined;
}

/** Validates the `shoal.drain` label. Returns an error message, or undefined if it is valid or absent. */
export function drainProblem(labels: Labels | undefined): string | undefined {
  const text = labels?.[DRAIN_LABEL];
  if (text === undefined || drainMsOf(labels) !== undefined) return undefined;
  return `label ${DRAIN_LABEL}: "${text}" is not a duration of at most 1h: use a value such as 500ms, 10s or 2m`;
}

const UNIT_MS = new Map([
  ["ms", 1],
  ["s", 1_000],
  ["m", 60_000],
  ["h", 3_600_000],
]);
