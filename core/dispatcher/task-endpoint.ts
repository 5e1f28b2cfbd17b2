/**
 * A task's endpoint as the leader keeps it: a reference to the task, its node and its state. The
 * named and the unnamed form are derived from it when they are sent.
 */
import type { NodeId } from "../ids.ts";
import { mayServe, type NodeDescription, type NodeObject } from "../objects/node.ts";
import { slotNameOf } from "../objects/stateful.ts";
import { hostnamesOf } from "../objects/task-hostnames.ts";
import { isTaskAlive, isTaskDead, type Task, taskName, taskStateAtLeast } from "../objects/task.ts";
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import type { AssignmentItem, EndpointEntry } from "./assignment.ts";
import type { EndpointState, UnnamedEndpoint } from "./unnamed-endpoints.ts";

export type TaskEndpoint = {
  task: Task;
  /** The node's index if the node is a peer, and otherwise its ID. */
  node: number | NodeId;
  state: EndpointState;
};

/**
 * Reports whether other nodes are told about this node. A node is not announced before its first session: only then is
 * its address checked for conflicts (`findAddressConflict` in sessions.ts).
 */
export function isPeer(node: NodeObject): node is NodeObject & { description: NodeDescription } {
  return Boolean(node.index && node.meshAddress && node.dataPathAddr && node.description);
}

/** Returns the task's endpoint, or undefined if it has none. */
export function taskEndpoint(view: ClusterView, task: Task): TaskEndpoint | undefined {
  const { nodeId, status } = task;
  if (nodeId === undefined || !taskStateAtLeast(status.state, "assigned")) return undefined;
  if (isTaskDead(status.state)) return undefined;
  // A task that is only on node-local networks (host, bridge) needs no routes or load balancing.
  if (!task.networks?.some(({ address }) => address)) return undefined;
  const node = view.node(nodeId);
  return { task, node: node && isPeer(node) ? node.index : nodeId, state: stateOf(task, node) };
}

function stateOf(task: Task, node: NodeObject | undefined): EndpointState {
  if (task.desiredState !== "running" && task.desiredState !== "complete") return "out-of-slot";
  if (!mayServe(node)) return "not-ready";
  if (isTaskAlive(task)) return "ready";
  return isAwaitingPorts(task) ? "awaiting-ports" : "not-ready";
}

function isAwaitingPorts({ status }: Task): boolean {
  return status.state === "starting" && status.isAwaitingPorts === true;
}

/** Returns the tasks whose endpoint the change may affect. An endpoint's readiness depends on the state of its node. */
export function endpointIdsOf(view: ClusterView, { table, id }: Pick<Change, "table" | "id">) {
  if (table === "task") return [id];
  return table === "node" ? view.tasksByNode(id).map((task) => task.id) : [];
}

/** Returns the task's addresses, without its node-local networks, which have none. */
export function overlayAddresses({ networks = [] }: Pick<Task, "networks">) {
  const addresses: EndpointEntry["addresses"] = [];
  for (const { networkId, address, address6 } of networks) {
    if (address)
      addresses.push(address6 ? { networkId, address, address6 } : { networkId, address });
  }
  return addresses;
}

/** Returns the endpoint with its task ID and DNS names. */
export function namedEntry({ task, state }: TaskEndpoint): EndpointEntry {
  const isWanted = state !== "out-of-slot";
  // A stopping task loses its DNS name `<service>-<slot>`. Otherwise, if its node is down, the name would resolve to
  // both this task and its replacement.
  const slotName = isWanted ? slotNameOf(task) : undefined;
  // Include the hostnames only once the container is running. Adding them earlier would cause an extra endpoint update,
  // and every update is sent to every node.
  const hasStarted = task.status.state === "running" || isAwaitingPorts(task);
  const hostnames = isWanted && hasStarted ? hostnamesOf(task) : [];
  return {
    taskId: task.id,
    serviceId: task.serviceId,
    name: taskName(task),
    nodeId: task.nodeId ?? "",
    addresses: overlayAddresses(task),
    ...(slotName === undefined ? {} : { aliases: [slotName] }),
    ...(hostnames.length === 0 ? {} : { hostnames }),
    isReady: state === "ready",
    ...(state === "awaiting-ports" ? { isAwaitingPorts: true } : {}),
    ...(isWanted ? {} : { isOutOfSlot: true }),
  };
}

export function namedItem(endpoint: TaskEndpoint): AssignmentItem {
  return { key: `endpoint/${endpoint.task.id}`, kind: "endpoint", body: namedEntry(endpoint) };
}

export function unnamedForm({ task, node, state }: TaskEndpoint): UnnamedEndpoint {
  return { serviceId: task.serviceId, node, addresses: overlayAddresses(task), state };
}
