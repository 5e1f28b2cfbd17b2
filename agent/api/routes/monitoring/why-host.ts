/**
 * Builds the explanations that `shoal why` prints for tasks on unreachable nodes, whose last reported state may still
 * be "running". They say when the tasks will be rescheduled and what the user can do. No I/O.
 */
import { mayShareData } from "../../../../core/objects/local-data.ts";
import { MASS_DISCONNECT_MESSAGE } from "../../../../core/dispatcher/absence.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import {
  describeOutage,
  engineOutageOf,
  outageRemedy,
} from "../../../../core/objects/engine-outage.ts";
import { DOWN_AFTER_LABEL } from "../../../../core/objects/node-absence.ts";
import { mayServe, type NodeObject } from "../../../../core/objects/node.ts";
import type { Service } from "../../../../core/objects/service.ts";
import {
  REPLACE_AFTER_LABEL,
  replaceAfterMs,
  STATEFUL_LABEL,
} from "../../../../core/objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../../../../core/objects/task.ts";
import {
  staysOnDisconnect,
  stopsAfterMs,
  WHEN_SILENT_LABEL,
} from "../../../../core/objects/when-silent.ts";
import { isDisconnected } from "../../../../core/placement/disconnected-tasks.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { pinnedNodeOf } from "../../../../core/placement/stateful.ts";
import { moveAdvice, moveCommand } from "../../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { shutdownPhaseOf } from "../../../../core/objects/host-shutdown.ts";
import { waitsForHost } from "../../../../core/placement/host-shutdown.ts";

/** Returns the task's node if it is unreachable or down. Returns undefined for unassigned and finished tasks. */
export function unreachableNodeOf(view: ClusterView, task: Task): NodeObject | undefined {
  const { state } = task.status;
  if (isTaskDead(state) || !taskStateAtLeast(state, "assigned")) return undefined;
  const node = view.node(task.nodeId ?? "");
  return mayServe(node) ? undefined : node;
}

/** Describes the state of a node that is out of contact. */
export function describeUnreachable(node: NodeObject): string {
  if (node.status.state === "down") return "down";
  return shutdownPhaseOf(node) === undefined ? "unreachable" : "shutting down";
}

/**
 * Returns one message for each unreachable node that has any of these `tasks`. The message says whether and when the
 * tasks will be rescheduled.
 */
export function unreachableNodeNotes(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
  nowMs: UnixMs,
): string[] {
  const byHost = Map.groupBy(tasks, (task) => unreachableNodeOf(view, task));
  return [...byHost].flatMap(([node, nodeTasks]) => {
    const [first] = nodeTasks;
    if (!node || !first) return [];
    const [subject, are] =
      nodeTasks.length === 1
        ? ["1 task is", "it is"]
        : [`${nodeTasks.length} tasks are`, "they are"];
    const isPinnedHere = pinnedNodeOf(view, service, first.slot, nowMs) === node.id;
    const host = nameOf(node);
    const rule =
      !isPinnedHere && waitsForHost(node, first)
        ? `tasks with local data wait for ${shutdownPhaseOf(node) ? "a host that was shut down" : "their host"}. Start ${host}, or move them without their data: docker node update --availability drain ${host}`
        : node.status.state === "down" || shutdownPhaseOf(node) !== undefined
          ? describeReschedulingRule(service, node, isPinnedHere && first)
          : describeDownTimeout(node);
    const outlook = rule ?? `${are} put back in service if the node returns`;
    return [`${subject} on ${host}, which is ${describeUnreachable(node)}: ${outlook}`];
  });
}

/** Returns a note for each node whose Docker Engine is down. Only the nodes of `tasks` are checked. */
export function engineOutageNotes(view: ClusterView, tasks: readonly Task[]): string[] {
  const byNode = Map.groupBy(tasks, ({ nodeId = "" }) => view.node(nodeId));
  return [...byNode].flatMap(([node, nodeTasks]) => {
    const outage = engineOutageOf(node);
    if (!node || !outage || !mayServe(node)) return [];
    const running = nodeTasks.filter(
      ({ status }) => status.state === "running" && !status.hasExited,
    );
    const isHeld = (task: Task) =>
      shouldRun(task) && isTaskDead(task.status.state) && staysOnDisconnect(task.serviceLabels);
    return [
      [
        `On ${nameOf(node)}, the ${describeOutage(outage)}, so no task can start or stop there`,
        ...(running.length > 0 ? [`Tasks still running there: ${running.length}`] : []),
        ...(nodeTasks.some(isHeld)
          ? [`The node's tasks are not rescheduled (label ${WHEN_SILENT_LABEL}=stay)`]
          : []),
        `To fix this, ${outageRemedy(nameOf(node))}`,
      ].join(". "),
    ];
  });
}

/** Explains why a task's start is delayed. */
export function delayOf(view: ClusterView, task: Task): string {
  const { serviceLabels: labels, serviceId, slot } = task;
  const waitsForDisconnectedTask =
    stopsAfterMs(labels) !== undefined &&
    view
      .tasksByService(serviceId)
      .some((other) => other.slot === slot && isDisconnected(view, other));
  return waitsForDisconnectedTask
    ? `its previous node may still be running the old task until then (label ${WHEN_SILENT_LABEL}=${labels[WHEN_SILENT_LABEL]})`
    : "waiting for the service's restart delay";
}

/** Explains when an unreachable node will be marked down. */
function describeDownTimeout({ spec, status }: NodeObject): string {
  const label = spec.Labels[DOWN_AFTER_LABEL];
  const until =
    status.message === MASS_DISCONNECT_MESSAGE || label === undefined
      ? "a minute, because many nodes became unreachable at once"
      : `${label} (node label ${DOWN_AFTER_LABEL})`;
  return `the node gets no traffic until it reconnects, and is marked down after ${until}`;
}

/**
 * Explains why a service's tasks on a down node are not rescheduled immediately. Returns undefined if they are.
 * `pinnedTask` is a stateful task that is pinned to that node, if there is one.
 */
function describeReschedulingRule(
  { spec }: Service,
  node: NodeObject,
  pinnedTask: Task | false,
): string | undefined {
  const { Labels: labels = {}, Name: name, TaskTemplate: template } = spec;
  const host = nameOf(node);
  if (pinnedTask) {
    const move = mayShareData(pinnedTask.spec)
      ? moveAdvice(pinnedTask, node)
      : `move the slot to another node without its data: ${moveCommand(name, pinnedTask.slot)}`;
    const rule = Number.isFinite(replaceAfterMs(labels))
      ? `the slot moves to another node after ${labels[REPLACE_AFTER_LABEL]} (label ${REPLACE_AFTER_LABEL})`
      : `stateful tasks are not rescheduled (label ${STATEFUL_LABEL})`;
    return `${rule}. Start ${host}, or ${move}`;
  }
  if (staysOnDisconnect(labels)) {
    return `its tasks are not rescheduled (label ${WHEN_SILENT_LABEL}=stay). Start ${host}, or if it is permanently lost, run docker node rm ${host}`;
  }
  if (stopsAfterMs(labels) !== undefined) {
    return `replacements start once the node has had time to stop its tasks (label ${WHEN_SILENT_LABEL}=${labels[WHEN_SILENT_LABEL]})`;
  }
  return template.RestartPolicy?.Condition === "none"
    ? `its tasks are not rescheduled (restart condition none). Start ${host}`
    : undefined;
}

function nameOf(node: NodeObject): string {
  return nodeName(node) || node.id;
}
