/**
 * Compares a node's assignments with the committed state: its own tasks, and all peers, networks, services and
 * endpoints. That applies only after the faults have ended. `tableProblems` applies after every message.
 */
import { unreachable } from "../../../../core/assert.ts";
import type { AssignmentItem } from "../../../../core/dispatcher/assignment.ts";
import { SUBSET_LABEL } from "../../../../core/objects/subset.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { COMPACT_UPDATES_LEVEL } from "../../../../core/store/levels.ts";
import type { History } from "../history.ts";
import { isDead, isPlaced } from "./task-rules.ts";

/** Checks that a node's endpoints are unnamed exactly for large services, and that no two share an address. */
export function tableProblems(items: ReadonlyMap<string, AssignmentItem>): string[] {
  const problems: string[] = [];
  const holders = new Map<string, string>();
  for (const { key, kind, body } of items.values()) {
    if (kind !== "endpoint") continue;
    const service = items.get(`service/${body.serviceId}`);
    if (service?.kind === "service" && "subset" in service.body !== (body.isUnnamed === true)) {
      problems.push(`has ${key} in the wrong form`);
    }
    for (const { networkId, address } of body.addresses) {
      const other = holders.get(`${networkId}/${address}`);
      if (other) problems.push(`has ${key} and ${other} at ${address}`);
      holders.set(`${networkId}/${address}`, key);
    }
  }
  return problems;
}

type CheckedNode = { nodeId: string; level: number };

/** Returns the differences between the node's assignments and the expected ones. */
export function assignmentDifferences(
  history: History,
  node: CheckedNode,
  items: ReadonlyMap<string, AssignmentItem>,
): string[] {
  const differences: string[] = [];
  const expected = expectedItems(history, node);
  for (const [key, text] of expected) {
    const item = items.get(key);
    if (!item) differences.push(`lacks ${key}`);
    else if (factsOf(item) !== text) differences.push(`${key} is ${factsOf(item)}, not ${text}`);
  }
  for (const key of items.keys()) {
    if (!expected.has(key) && !key.startsWith("settings/")) differences.push(`still has ${key}`);
  }
  return differences;
}

/** Returns the expected assignment keys, each with a summary of the fields to compare. */
function expectedItems(history: History, { nodeId, level }: CheckedNode): Map<string, string> {
  const items = new Map<string, string>();
  const subsetOf = (serviceId: string) =>
    level < COMPACT_UPDATES_LEVEL ? undefined : expectedSubset(history, serviceId);
  for (const node of history.nodes.values()) {
    // A node is not a peer until its first session has verified its address.
    if (node.description) items.set(`peer/${node.id}`, node.dataPathAddr);
  }
  for (const network of history.networks.values()) {
    items.set(`network/${network.id}`, network.subnet ?? "");
  }
  for (const service of history.services.values()) {
    if (!service.endpoint) continue;
    const vips = service.endpoint.virtualIps.map((vip) => vip.address);
    items.set(`service/${service.id}`, `${vips.join()} ${subsetOf(service.id)}`);
  }
  for (const task of history.tasks.values()) {
    const isForgotten = task.desiredState === "remove" && isDead(task);
    const wasPlaced = isPlaced(task) || (isDead(task) && task.nodeId !== undefined);
    if (task.nodeId === nodeId && wasPlaced && !isForgotten) {
      items.set(`task/${task.id}`, taskFacts(task));
    }
    const first = task.networks?.find(({ address }) => address);
    if (!isPlaced(task) || !first) continue;
    const isNamed = subsetOf(task.serviceId) === undefined;
    const id = isNamed ? task.id : `${first.address}@${first.networkId}`;
    items.set(`endpoint/${id}`, `${task.serviceId} ${task.nodeId} ${addressesOf(task)}`);
  }
  return items;
}

/** Simulated services are small, so only their label can make them large. */
function expectedSubset(history: History, serviceId: string): number | undefined {
  const spec = history.services.get(serviceId)?.spec;
  const limit = Number(spec?.Labels?.[SUBSET_LABEL]);
  const size = spec?.Mode.Global ? history.nodes.size : (spec?.Mode.Replicated?.Replicas ?? 1);
  return size > limit ? limit : undefined;
}

function factsOf(item: AssignmentItem): string {
  switch (item.kind) {
    case "peer":
      return item.body.dataPathAddr;
    case "network":
      return item.body.subnet ?? "";
    case "service":
      return `${item.body.virtualIps.map((vip) => vip.address).join()} ${item.body.subset}`;
    case "task":
      return taskFacts(item.body);
    case "endpoint": {
      const { serviceId, nodeId, addresses } = item.body;
      return `${serviceId} ${nodeId} ${addresses.map(({ address }) => address).join()}`;
    }
    case "settings":
    case "secret":
    case "config":
    case "mesh-keys":
      return "";
    default:
      return unreachable(item);
  }
}

function taskFacts(task: Task): string {
  return `${task.desiredState} ${addressesOf(task)} ${task.spec.ContainerSpec.Image}`;
}

function addressesOf(task: Task): string {
  return (task.networks ?? []).flatMap(({ address }) => address ?? []).join();
}
