/**
 * The container that a user means by `web.2`, `web.2.<task id>`, `agent.<host>` (of a global service) or the id of a
 * container, wherever in the cluster it is. Pure.
 */
import type { NodeId } from "../../../core/ids.ts";
import { shownSlot, type Task, taskName } from "../../../core/objects/task.ts";
import { isWanted as isWantedSoon } from "../../../core/placement/slot.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nodeName, namesOf } from "../../specs/request/lookup.ts";

export type FoundContainer = {
  containerId: string;
  serviceId: string;
  taskId: string;
  nodeId: string;
  /** `web.2` on `h3`, for people. */
  name: string;
  nodeName: string;
};

/** `hint`: why there is none under what seems to be a name of the cluster's. */
export type Finding = { found: FoundContainer } | { hint: string } | undefined;

/** By the name of a task, with or without its id. Names of services have no dots. */
export function findByName(view: ClusterView, ref: string): Finding {
  const [serviceName = "", slot, taskId, ...more] = ref.split(".");
  const service = view.serviceByName(serviceName);
  if (!service || more.length > 0) return hintOfId(view, ref);
  const tasks = view.tasksByService(service.id);
  if (slot === undefined) {
    const wanted = [...new Set(tasks.filter(isWanted).map((task) => shortName(view, task)))];
    const names = wanted.toSorted(byNumber.compare);
    const some = names.length > 3 ? [...names.slice(0, 3), "…"] : names;
    return {
      hint: `it is a service, with ${some.length > 0 ? `the tasks ${some.join(", ")}` : "no tasks"}`,
    };
  }
  const inSlot = tasks.filter(
    (task) => isSlot(view, task, slot) && (taskId === undefined || task.id === taskId),
  );
  const [last] = inSlot.toSorted(newestFirst);
  const task = inSlot.filter((one) => one.status.container).toSorted(newestFirst)[0];
  if (task) return foundOf(view, task);
  if (!last) return { hint: `service ${serviceName} has no task ${slot}` };
  const why = last.status.err ?? last.status.message;
  return { hint: `that task has no container yet, it is ${last.status.state}: ${why}` };
}

/** By the whole id of a container or its beginning. Looks at every task. */
export function findById(view: ClusterView, ref: string): Finding {
  const tasks = view.tasks().filter((task) => task.status.container?.id.startsWith(ref));
  const [only, other] = tasks;
  if (other) return { hint: "several containers have ids that begin so" };
  return only ? foundOf(view, only) : undefined;
}

/** What is wanted under a name such as `web.2`, or was last, with a container or without. */
export function findByPlace(view: ClusterView, ref: string): Task | undefined {
  const [serviceName = "", place = "", ...more] = ref.split(".");
  const service = more.length === 0 ? view.serviceByName(serviceName) : undefined;
  const tasks = service ? view.tasksByService(service.id) : [];
  const inOrder = tasks
    .filter((task) => isSlot(view, task, place))
    .toSorted((one, other) => one.createdAtMs - other.createdAtMs);
  return inOrder.findLast(isWantedSoon) ?? inOrder.at(-1);
}

/** By its engine's name or by its id, of a container of this node. Looks at the node's tasks alone. */
export function findHere(
  view: ClusterView,
  ref: string,
  nodeId: NodeId,
): FoundContainer | undefined {
  const task = view
    .tasksByNode(nodeId)
    .find((one) => one.status.container?.id.startsWith(ref) || taskName(one) === ref);
  const finding = task && foundOf(view, task);
  return finding && "found" in finding ? finding.found : undefined;
}

/** The id of a task stays what `docker inspect` shows the task by. */
function hintOfId(view: ClusterView, ref: string): Finding {
  const task = view.task(ref);
  return task && { hint: `it is the id of a task: write ${shortName(view, task)}` };
}

function foundOf(view: ClusterView, task: Task): Finding {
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

/** `web.2` before `web.10`. */
const byNumber = new Intl.Collator("en", { numeric: true });

const isWanted = (task: Task) =>
  task.desiredState === "running" || task.desiredState === "complete";

/** Running before ended, then the youngest. */
function newestFirst(one: Task, other: Task): number {
  const isRunning = (task: Task) => Number(task.status.state === "running");
  return isRunning(other) - isRunning(one) || other.createdAtMs - one.createdAtMs;
}

function isSlot(view: ClusterView, task: Task, slot: string): boolean {
  const number = shownSlot(task);
  if (number !== undefined) return String(number) === slot;
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return task.nodeId === slot || (node !== undefined && namesOf(node).includes(slot));
}

/** What a user writes to mean the task that runs there now. */
function shortName(view: ClusterView, task: Task): string {
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return `${task.serviceName}.${shownSlot(task) ?? (node ? nodeName(node) : "?")}`;
}
