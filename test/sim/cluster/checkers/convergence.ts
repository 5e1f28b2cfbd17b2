/**
 * Checks that the cluster has converged after the faults ended. Each service runs the desired number of containers, one
 * per slot and on eligible nodes. No container lacks a task, every node is ready and has the right assignments, and
 * every manager is up to date.
 */
import { TASK_ID_LABEL } from "../../../../agent/platform/host/engine-labels.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import type { Task, TaskSpec } from "../../../../core/objects/task.ts";
import type { History } from "../history.ts";
import type { SimHost } from "../host.ts";
import { dependencyWaitOf } from "../../../../core/placement/start-order.ts";
import { assignmentDifferences } from "./assignments.ts";
import { START_FIRST_LABEL } from "./slots.ts";
import { isDead, isPlaced } from "./task-rules.ts";

/** Returns the remaining differences from the desired state. An empty list means that the cluster has converged. */
export function convergenceDifferences(history: History, hosts: readonly SimHost[]): string[] {
  const members = hosts.filter((host) => history.nodes.has(host.identity?.nodeId ?? ""));
  const differences: string[] = [];
  for (const host of members) {
    const node = history.nodes.get(host.identity?.nodeId ?? "");
    if (!node) continue;
    if (node.status.state !== "ready") differences.push(`${host.name} is ${node.status.state}`);
    if (node.role !== node.spec.Role) differences.push(`${host.name} is still ${node.role}`);
    const isManager = host.life?.manager() !== undefined;
    if (isManager !== (node.role === "manager")) differences.push(`${host.name} acts otherwise`);
    if (isManager && !node.managerAddr) differences.push(`${host.name} is not in raft yet`);
    const rows = host.life?.rows();
    if (rows && rows.index < history.lastIndex()) {
      differences.push(`${host.name} has applied ${rows.index} of ${history.lastIndex()}`);
    }
    const told = new Map([...host.meshTable, ...host.journal.items]);
    const checked = { nodeId: node.id, level: host.level };
    for (const difference of assignmentDifferences(history, checked, told)) {
      differences.push(`${host.name} ${difference}`);
    }
  }
  for (const { state, title } of members.flatMap((host) => host.life?.rows()?.operations() ?? [])) {
    if (state === "running") differences.push(`operation "${title}" is still running`);
  }
  differences.push(...containerDifferences(history, members));
  return differences;
}

function containerDifferences(history: History, members: readonly SimHost[]): string[] {
  const differences: string[] = [];
  // Skip nodes whose join response was lost: they have no host and stay down.
  const nodes = members
    .map((host) => history.nodes.get(host.identity?.nodeId ?? ""))
    .filter((node) => node !== undefined);
  const bySlot = new Map<string, string[]>();
  const countByService = new Map<string, number>();
  for (const host of members) {
    const nodeId = host.identity?.nodeId ?? "";
    for (const container of host.engine.containers.values()) {
      const task = history.tasks.get(container.labels[TASK_ID_LABEL] ?? "");
      if (!task) {
        differences.push(`${host.name} has ${container.name} (${container.state}) without a task`);
        continue;
      }
      if (container.state !== "running") continue;
      const service = history.services.get(task.serviceId);
      const node = history.nodes.get(nodeId);
      if (!service || !node) {
        differences.push(`${container.name} runs on ${host.name} for no service`);
        continue;
      }
      if (!isAllowed(task.spec, node) && !mayStay(task, { service, node, nodes })) {
        differences.push(`${container.name} runs on ${host.name}, which is not allowed to run it`);
      }
      if (isDead(task) || task.desiredState !== "running") {
        differences.push(
          `${container.name} runs although its desired state is ${task.desiredState}`,
        );
      }
      const key = `${service.spec.Name}/${task.slot > 0 ? task.slot : nodeId}`;
      bySlot.set(key, [...(bySlot.get(key) ?? []), container.name]);
      countByService.set(service.id, (countByService.get(service.id) ?? 0) + 1);
    }
  }
  for (const [key, names] of bySlot) {
    if (names.length > 1) differences.push(`slot ${key} runs ${names.join(" and ")}`);
  }
  const view = members
    .map((host) => host.life?.rows())
    .find((rows) => rows !== undefined && rows.index >= history.lastIndex());
  for (const service of history.services.values()) {
    const wanted = wantedCount(service, nodes);
    // A dependency may never become ready, and a waiting update does not replace drained or crashed tasks.
    if (view && dependencyWaitOf(view, service)) wanted.min = 0;
    // With this restart policy, exited tasks are not replaced.
    if (service.spec.TaskTemplate.RestartPolicy?.Condition === "none") wanted.min = 0;
    // A paused update leaves slots on an older spec, which may be unschedulable.
    const isPaused = service.updateStatus?.state.endsWith("paused") === true;
    if (isPaused) wanted.min -= placelessCount(history, service, nodes);
    const found = countByService.get(service.id) ?? 0;
    if (found < wanted.min || found > wanted.max) {
      const order = service.spec.Labels?.[START_FIRST_LABEL] === undefined ? "" : " (start-first)";
      const waiting = [...history.tasks.values()]
        .filter((task) => task.serviceId === service.id && !isDead(task))
        .map(
          (task) =>
            `${task.slot} ${task.status.state}>${task.desiredState} ${task.status.err ?? ""}`,
        );
      differences.push(
        `${service.spec.Name}${order} runs ${found} of ${wanted.max}: ${waiting.join(", ")}`,
      );
    }
  }
  for (const task of history.tasks.values()) {
    if (!history.services.has(task.serviceId)) {
      differences.push(`task ${task.id} has no service but is ${task.status.state}`);
    } else if (isPlaced(task) && task.status.state !== "running") {
      differences.push(`task ${task.id} is still ${task.status.state}`);
    }
  }
  return differences;
}

/** Returns the allowed range of running containers. It is exact unless some slots cannot be scheduled. */
function wantedCount(service: Service, nodes: readonly NodeObject[]): { min: number; max: number } {
  const allowed = nodes.filter((node) => isAllowed(service.spec.TaskTemplate, node));
  const { Global, Replicated } = service.spec.Mode;
  if (Global) return { min: allowed.length, max: allowed.length };
  const max = Replicated?.Replicas ?? 1;
  // A slot pinned to a drained node waits for it, and so do the higher slots.
  const isAway = (nodeId: string | undefined) =>
    nodes.some((node) => node.id === nodeId) && !allowed.some((node) => node.id === nodeId);
  const isWaiting =
    isStateful(service.spec) &&
    Object.values(service.slots ?? {}).some(({ nodeId }) => isAway(nodeId));
  return { min: allowed.length === 0 || isWaiting ? 0 : max, max };
}

function placelessCount(history: History, service: Service, nodes: readonly NodeObject[]): number {
  return [...history.tasks.values()].filter(
    (task) =>
      task.serviceId === service.id &&
      task.status.state === "pending" &&
      task.desiredState === "running" &&
      !nodes.some((node) => isAllowed(task.spec, node)),
  ).length;
}

/**
 * Reports whether a task may still run on a drained node. A start-first or outdated task does if no other node is
 * eligible, until the progress deadline, which is later than this check.
 */
function mayStay(
  task: Task,
  { service, node, nodes }: { service: Service; node: NodeObject; nodes: readonly NodeObject[] },
): boolean {
  const isStartFirst = task.serviceLabels[START_FIRST_LABEL] !== undefined;
  const isOutdated = task.specVersion !== service.specVersion;
  const isDrained = node.spec.Availability === "drain";
  const fitsNowhere = (spec: TaskSpec) => !nodes.some((other) => isAllowed(spec, other));
  const isPlaceless = [task.spec, service.spec.TaskTemplate].some(fitsNowhere);
  return (isStartFirst || isOutdated) && isDrained && isPlaceless;
}

/** Reports whether the node is eligible. The simulator uses only node label and role constraints. */
function isAllowed(spec: TaskSpec, node: NodeObject): boolean {
  if (node.spec.Availability !== "active") return false;
  return (spec.Placement?.Constraints ?? []).every((constraint) => {
    const [left = "", right = ""] = constraint.split("==");
    if (left === "node.role") return node.role === right;
    return node.spec.Labels[left.replace("node.labels.", "")] === right;
  });
}
