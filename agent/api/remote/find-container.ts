/**
 * Finds a task's container anywhere in the cluster. It accepts `<service>.<slot>`, `<service>.<slot>.<task id>`,
 * `<service>.<host>` (for a global service) or a container ID. No I/O.
 */
import type { NodeId } from "../../../core/ids.ts";
import { shownSlot, type Task, taskName, taskStateAtLeast } from "../../../core/objects/task.ts";
import { compareTasks, shouldRun as isWantedSoon } from "../../../core/placement/slot.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nodeName, namesOf } from "../../specs/request/lookup.ts";

export type FoundContainer = {
  containerId: string;
  serviceId: string;
  taskId: string;
  nodeId: string;
  /** Display name, such as `web.2`. */
  name: string;
  nodeName: string;
};

/**
 * The result of a lookup: the container, or undefined if nothing matches. If the reference names something else, such
 * as a service, `hint` explains that to the user.
 */
export type ContainerLookup = { found: FoundContainer } | { hint: string } | undefined;

/**
 * Finds a container by task name, such as `web.2` or `web.2.<task id>`. Splitting at dots is safe because service names
 * contain none.
 */
export function findByName(view: ClusterView, ref: string): ContainerLookup {
  const [serviceName = "", slot, taskId, ...extra] = ref.split(".");
  const service = view.serviceByName(serviceName);
  if (!service || extra.length > 0) return taskIdHint(view, ref);
  const tasks = view.tasksByService(service.id);
  if (slot === undefined) {
    const activeNames = [...new Set(tasks.filter(isDesired).map((task) => shortName(view, task)))];
    const names = activeNames.toSorted(byNumber.compare);
    const listedNames = names.length > 3 ? [...names.slice(0, 3), "…"] : names;
    return {
      hint: `this is a service with ${listedNames.length > 0 ? `the tasks ${listedNames.join(", ")}` : "no tasks"}`,
    };
  }
  const inSlot = tasks.filter(
    (task) => isSlot(view, task, slot) && (taskId === undefined || task.id === taskId),
  );
  const [last] = inSlot.toSorted((a, b) => compareTasks(b, a));
  const [task] = inSlot.filter((candidate) => candidate.status.container).toSorted(lastRunFirst);
  if (task) return containerOf(view, task);
  if (!last) return { hint: `service ${serviceName} has no task ${slot}` };
  const reason = last.status.err ?? last.status.message;
  return { hint: `the task has no container yet; its state is ${last.status.state}: ${reason}` };
}

/** Finds a container by ID or ID prefix. Scans all tasks. */
export function findById(view: ClusterView, ref: string): ContainerLookup {
  const tasks = view.tasks().filter((task) => task.status.container?.id.startsWith(ref));
  const [first, second] = tasks;
  if (second) return { hint: "the ID prefix matches several containers" };
  return first ? containerOf(view, first) : undefined;
}

/** Returns the current or most recent task for a name such as `web.2`, whether or not it has a container. */
export function findTaskBySlotName(view: ClusterView, ref: string): Task | undefined {
  const [serviceName = "", slot = "", ...extra] = ref.split(".");
  const service = extra.length === 0 ? view.serviceByName(serviceName) : undefined;
  const tasks = service ? view.tasksByService(service.id) : [];
  const inOrder = tasks
    .filter((task) => isSlot(view, task, slot))
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs);
  return inOrder.findLast(isWantedSoon) ?? inOrder.at(-1);
}

/** Finds a container of the given node by full container name or ID prefix. Scans only that node's tasks. */
export function findOnNode(
  view: ClusterView,
  ref: string,
  nodeId: NodeId,
): FoundContainer | undefined {
  const task = view
    .tasksByNode(nodeId)
    .find(
      (candidate) => candidate.status.container?.id.startsWith(ref) || taskName(candidate) === ref,
    );
  const finding = task && containerOf(view, task);
  return finding && "found" in finding ? finding.found : undefined;
}

/**
 * If `ref` is a task ID, returns a hint to use the task's name instead. A task ID must not resolve to a container, or
 * `docker inspect TASK_ID` would show the container rather than the task.
 */
function taskIdHint(view: ClusterView, ref: string): ContainerLookup {
  const task = view.task(ref);
  return task && { hint: `this is a task ID; use ${shortName(view, task)} instead` };
}

function containerOf(view: ClusterView, task: Task): ContainerLookup {
  const { nodeId, status } = task;
  if (nodeId === undefined || !status.container) return undefined;
  const node = view.node(nodeId);
  const name = shortName(view, task);
  return {
    found: {
      containerId: status.container.id,
      serviceId: task.serviceId,
      taskId: task.id,
      nodeId,
      name,
      nodeName: node ? nodeName(node) : nodeId,
    },
  };
}

/** Sorts `web.2` before `web.10`. */
const byNumber = new Intl.Collator("en", { numeric: true });

const isDesired = (task: Task) =>
  task.desiredState === "running" || task.desiredState === "complete";

/**
 * Sorts running tasks first, then tasks that have run, each newest first. During a restart delay, the slot's newest
 * container has been created but not started, so it has no logs and no exit code.
 */
function lastRunFirst(a: Task, b: Task): number {
  const rank = ({ status: { state } }: Task) =>
    state === "running" ? 2 : Number(taskStateAtLeast(state, "starting") && state !== "rejected");
  return rank(b) - rank(a) || compareTasks(b, a);
}

function isSlot(view: ClusterView, task: Task, slot: string): boolean {
  const number = shownSlot(task);
  if (number !== undefined) return String(number) === slot;
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return task.nodeId === slot || (node !== undefined && namesOf(node).includes(slot));
}

/** Returns the name by which users refer to the task's slot, such as `web.2`. */
function shortName(view: ClusterView, task: Task): string {
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return `${task.serviceName}.${shownSlot(task) ?? (node ? nodeName(node) : "?")}`;
}
