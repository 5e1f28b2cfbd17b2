/** The scheduler's view of each node: its free resources and its tasks. */
import type { NodeId, RaftIndex, ServiceId, TaskId, UnixMs } from "../ids.ts";
import { type GenericResource, readGenericResources } from "../objects/generic-resource.ts";
import type { NodeObject } from "../objects/node.ts";
import { isTaskDead, type Task, type TaskSpec, taskStateAtLeast } from "../objects/task.ts";
import { isDisconnected } from "./disconnected-tasks.ts";
import type { ClusterView } from "../store/view.ts";

/** Failures older than this do not count against a node. Source: SwarmKit scheduler, monitorFailures. */
export const FAILURE_WINDOW_MS = 5 * 60_000;
/**
 * The scheduler prefers other nodes once this many tasks of the same service version have recently failed on a node.
 */
export const FAILURES_MAX = 5;

/** Resource amounts, keyed by `nanoCpus`, `memoryBytes` or `generic/<Kind>`. */
export type Amounts = ReadonlyMap<string, number>;

/** Capacity reserved on a node for a stateful slot that is pinned to it (scheduler/reserved-capacity.ts). */
export type SlotReservation = {
  serviceId: ServiceId;
  serviceName: string;
  slot: number;
  amounts: Amounts;
  hostPorts: readonly string[];
};

/** A node's free resources and task counts during one scheduler run. They are updated as tasks are placed. */
export type NodeInfo = {
  node: NodeObject;
  free: Map<string, number>;
  /** The unassigned named generic resources, by kind. */
  freeNames: Map<string, string[]>;
  /** `<protocol>/<port>` of host-mode ports in use. */
  hostPorts: Set<string>;
  /** The number of tasks that should run on the node, by service and in total. */
  countByService: Map<ServiceId, number>;
  count: number;
  /**
   * The node's old tasks that an update is about to replace, mapped to their service IDs. They keep running only until
   * their replacements are ready to start. They are not included in `count` or `countByService`.
   */
  replaced: Map<TaskId, ServiceId>;
  /** The number of recent task failures on the node, keyed by `<service id>/<spec version>` (see `failureKey`). */
  failures: Map<string, number>;
  /**
   * The capacity reserved for stateful replicas that are pinned to this node. The reserved resources are already
   * deducted from `free`, and the reserved ports are already in `hostPorts`.
   */
  slotReservations: Map<string, SlotReservation>;
};

const NO_AMOUNTS: Amounts = new Map();
const GENERIC_PREFIX = "generic/";

export function failureKey(serviceId: ServiceId, specVersion: RaftIndex): string {
  return `${serviceId}/${specVersion}`;
}

/** The maximum length of a task's `recentFailures`. The newest are kept. */
const FAILURES_KEPT_MAX = 32;

/**
 * Returns the recent failures to record on a task's replacement: the task's own failure, plus those that it inherited
 * from earlier tasks.
 */
export function failuresUpTo(
  task: Pick<Task, "id" | "nodeId" | "status" | "recentFailures">,
  nowMs: UnixMs,
): NonNullable<Task["recentFailures"]> {
  const { nodeId, status, recentFailures } = task;
  const hasFailed =
    (status.state === "failed" || status.state === "rejected") && !status.isInterrupted;
  if (recentFailures === undefined && !hasFailed) return [];
  const failures = [...(recentFailures ?? [])];
  if (hasFailed && nodeId !== undefined)
    failures.push({ taskId: task.id, nodeId, atMs: status.atMs });
  return failures.filter(({ atMs }) => atMs > nowMs - FAILURE_WINDOW_MS).slice(-FAILURES_KEPT_MAX);
}

/** Builds the NodeInfo of every node from the tasks for which `isCounted` is true. It runs in O(nodes + tasks). */
export function observeNodes(
  view: ClusterView,
  nowMs: UnixMs,
  isCounted: (task: Task) => boolean,
): Map<NodeId, NodeInfo> {
  const infos = new Map<NodeId, NodeInfo>();
  for (const node of view.nodes()) {
    infos.set(node.id, {
      node,
      free: new Map(capacityOf(node)),
      freeNames: namesOf(node),
      hostPorts: new Set(),
      countByService: new Map(),
      count: 0,
      replaced: new Map(),
      failures: new Map(),
      slotReservations: new Map(),
    });
  }
  // Deduplicate failures, since each is recorded by the failed task and again by its successors.
  const seen = new Set<string>();
  const tasks = view.tasks().filter((task) => !task.isStandby);
  const replaced = new Set(tasks.filter(isWaitingToStart).map((task) => task.replaces));
  for (const task of tasks) {
    for (const { taskId, nodeId } of failuresUpTo(task, nowMs)) {
      const failures = infos.get(nodeId)?.failures;
      if (!failures || seen.has(taskId)) continue;
      seen.add(taskId);
      const key = failureKey(task.serviceId, task.specVersion);
      failures.set(key, (failures.get(key) ?? 0) + 1);
    }
    const info = task.nodeId === undefined ? undefined : infos.get(task.nodeId);
    if (info === undefined || !taskStateAtLeast(task.status.state, "assigned")) continue;
    if (isTaskDead(task.status.state) || !isCounted(task)) continue;
    const isReplaced = replaced.has(task.id) && shouldRun(task) && !isDisconnected(view, task);
    if (isReplaced) info.replaced.set(task.id, task.serviceId);
    occupy(view, info, isReplaced ? { ...task, desiredState: "shutdown" } : task);
  }
  return infos;
}

function shouldRun({ desiredState }: Task): boolean {
  return desiredState !== "shutdown" && desiredState !== "remove";
}

function isWaitingToStart({ desiredState, status }: Task): boolean {
  return desiredState === "ready" && !isTaskDead(status.state);
}

/**
 * Deducts a task's resources and host ports from the node's free capacity, and adds the task to the node's task counts.
 * If the task is stopping or its node is down, its resources are deducted but the counts stay unchanged.
 */
export function occupy(view: ClusterView, info: NodeInfo, task: Task): void {
  for (const [kind, amount] of reservationsOf(task.spec)) {
    info.free.set(kind, (info.free.get(kind) ?? 0) - amount);
  }
  for (const resource of task.genericResources ?? []) {
    if (!("NamedResourceSpec" in resource)) continue;
    const { Kind, Value } = resource.NamedResourceSpec;
    const names = info.freeNames.get(Kind)?.filter((name) => name !== Value);
    if (names) info.freeNames.set(Kind, names);
  }
  for (const port of hostPortsOf(task)) info.hostPorts.add(port);
  if (!shouldRun(task) || isDisconnected(view, task)) return;
  info.count += 1;
  info.countByService.set(task.serviceId, (info.countByService.get(task.serviceId) ?? 0) + 1);
}

/** Returns the task's fixed host-mode ports as `<protocol>/<port>`. Ports that the engine chooses cannot conflict. */
export function hostPortsOf(task: Pick<Task, "ports">): string[] {
  return (task.ports ?? [])
    .filter((port) => port.PublishMode === "host" && port.PublishedPort !== 0)
    .map((port) => `${port.Protocol}/${port.PublishedPort}`);
}

/**
 * Chooses the generic resources to assign to a task on this node. The task must fit on the node. It gets named
 * resources if the node has them, and otherwise just an amount.
 */
export function takeGenericResources(info: NodeInfo, task: Task): GenericResource[] {
  const taken: GenericResource[] = [];
  for (const [kind, amount] of reservationsOf(task.spec)) {
    if (!kind.startsWith(GENERIC_PREFIX)) continue;
    const Kind = kind.slice(GENERIC_PREFIX.length);
    const names = info.freeNames.get(Kind);
    if (names === undefined) taken.push({ DiscreteResourceSpec: { Kind, Value: amount } });
    for (const Value of names?.slice(0, amount) ?? []) {
      taken.push({ NamedResourceSpec: { Kind, Value } });
    }
  }
  return taken;
}

/** Returns the node's total resources. */
export function capacityOf(node: NodeObject): Amounts {
  const resources = node.description?.Resources;
  return new Map([
    ["nanoCpus", resources?.NanoCPUs ?? 0],
    ["memoryBytes", resources?.MemoryBytes ?? 0],
    ...genericAmounts(resources?.GenericResources ?? []),
  ]);
}

/** Returns the spec's resource reservations, omitting zero amounts. */
export function reservationsOf(spec: TaskSpec): Amounts {
  const reservations = spec.Resources?.Reservations;
  if (!reservations) return NO_AMOUNTS;
  const amounts = new Map<string, number>();
  if (reservations.NanoCPUs) amounts.set("nanoCpus", Number(reservations.NanoCPUs));
  if (reservations.MemoryBytes) amounts.set("memoryBytes", Number(reservations.MemoryBytes));
  for (const [kind, amount] of genericAmounts(reservations.GenericResources ?? [])) {
    amounts.set(kind, amount);
  }
  return amounts;
}

/** Sums generic resources by kind. Each named resource counts as one. */
function genericAmounts(resources: readonly unknown[]): Map<string, number> {
  const amounts = new Map<string, number>();
  for (const resource of readGenericResources(resources)) {
    const isNamed = "NamedResourceSpec" in resource;
    const { Kind } = isNamed ? resource.NamedResourceSpec : resource.DiscreteResourceSpec;
    const amount = isNamed ? 1 : resource.DiscreteResourceSpec.Value;
    const kind = `${GENERIC_PREFIX}${Kind}`;
    amounts.set(kind, (amounts.get(kind) ?? 0) + amount);
  }
  return amounts;
}

/** Returns the node's named generic resources, by kind. */
export function namesOf(node: NodeObject): Map<string, string[]> {
  const names = new Map<string, string[]>();
  const resources = node.description?.Resources.GenericResources ?? [];
  for (const resource of readGenericResources(resources)) {
    if (!("NamedResourceSpec" in resource)) continue;
    const { Kind, Value } = resource.NamedResourceSpec;
    const existing = names.get(Kind) ?? [];
    if (!existing.includes(Value)) names.set(Kind, [...existing, Value]);
  }
  return names;
}

/** Returns the node as it would be once the task has stopped. */
export function withoutTask(info: NodeInfo, task: Task): NodeInfo {
  const free = new Map(info.free);
  for (const [kind, amount] of reservationsOf(task.spec)) {
    free.set(kind, (free.get(kind) ?? 0) + amount);
  }
  const isCounted = shouldRun(task) && !info.replaced.has(task.id);
  const count = (info.countByService.get(task.serviceId) ?? 0) - (isCounted ? 1 : 0);
  return {
    ...info,
    free,
    hostPorts: info.hostPorts.difference(new Set(hostPortsOf(task))),
    countByService: new Map(info.countByService).set(task.serviceId, count),
  };
}
