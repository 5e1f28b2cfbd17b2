/**
 * What `shoal why` says of tasks on hosts that are not heard. Their last word may be that they run; by which rule they
 * are waited for or made elsewhere, and what a user can do about it, is said here. Pure.
 */
import { WAVE_MESSAGE } from "../../../core/dispatcher/absence.ts";
import type { UnixMs } from "../../../core/ids.ts";
import {
  describeOutage,
  engineOutageOf,
  outageRemedy,
} from "../../../core/objects/engine-outage.ts";
import { DOWN_AFTER_LABEL } from "../../../core/objects/node-absence.ts";
import { mayServe, type NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import {
  REPLACE_AFTER_LABEL,
  replaceAfterMs,
  STATEFUL_LABEL,
} from "../../../core/objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../../../core/objects/task.ts";
import {
  staysWhenSilent,
  stopsAfterMs,
  WHEN_SILENT_LABEL,
} from "../../../core/objects/when-silent.ts";
import { isAway } from "../../../core/placement/disconnected-tasks.ts";
import { isWanted } from "../../../core/placement/slot.ts";
import { homeOf } from "../../../core/placement/stateful.ts";
import { moveCommand } from "../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nodeName } from "../../specs/request/lookup.ts";

/** The host of a task that nobody can ask now; undefined for one that can be asked, or has no host yet. */
export function silentHostOf(view: ClusterView, task: Task): NodeObject | undefined {
  const { state } = task.status;
  if (isTaskDead(state) || !taskStateAtLeast(state, "assigned")) return undefined;
  const node = view.node(task.nodeId ?? "");
  return mayServe(node) ? undefined : node;
}

/** `silent, …`: as users are told of a host elsewhere. */
export function silenceOf({ status }: NodeObject): string {
  return status.state === "down" ? "down" : "silent";
}

/** A sentence for each host, with the rule that holds there. `tasks`: those that are wanted. */
export function silentHostNotes(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
  nowMs: UnixMs,
): string[] {
  const byHost = Map.groupBy(tasks, (task) => silentHostOf(view, task));
  return [...byHost].flatMap(([node, here]) => {
    const [first] = here;
    if (!node || !first) return [];
    const [what, are] =
      here.length === 1 ? ["1 task is", "it is"] : [`${here.length} tasks are`, "they are"];
    const isHome = homeOf(view, service, first.slot, nowMs) === node.id;
    const rule =
      node.status.state === "down" ? ruleOf(service, node, isHome && first) : patienceWith(node);
    const end = rule ?? `${are} in service again if it returns`;
    return [`${what} on ${nameOf(node)}, which is ${silenceOf(node)}: ${end}`];
  });
}

/** Returns a note for each node that has one of these tasks and whose engine is down. */
export function engineOutageNotes(view: ClusterView, tasks: readonly Task[]): string[] {
  const byNode = Map.groupBy(tasks, ({ nodeId = "" }) => view.node(nodeId));
  return [...byNode].flatMap(([node, here]) => {
    const outage = engineOutageOf(node);
    if (!node || !outage || !mayServe(node)) return [];
    const running = here.filter(({ status }) => status.state === "running" && !status.hasExited);
    const isHeld = (task: Task) =>
      isWanted(task) && isTaskDead(task.status.state) && staysWhenSilent(task.serviceLabels);
    return [
      [
        `On ${nameOf(node)}, the ${describeOutage(outage)}, so no task can start or stop there`,
        ...(running.length > 0 ? [`Tasks still running there: ${running.length}`] : []),
        ...(here.some(isHeld)
          ? [`Its tasks are not replaced elsewhere (label ${WHEN_SILENT_LABEL}=stay)`]
          : []),
        `To fix this, ${outageRemedy(nameOf(node))}`,
      ].join(". "),
    ];
  });
}

/** Why a task that is held back for a time is. */
export function delayOf(view: ClusterView, task: Task): string {
  const { serviceLabels: labels, serviceId, slot } = task;
  const isForSilence =
    stopsAfterMs(labels) !== undefined &&
    view.tasksByService(serviceId).some((other) => other.slot === slot && isAway(view, other));
  return isForSilence
    ? `until then its host before may run it (label ${WHEN_SILENT_LABEL}=${labels[WHEN_SILENT_LABEL]})`
    : "the restart delay of the service";
}

/** Of a host that is silent and not given up yet. */
function patienceWith({ spec, status }: NodeObject): string {
  const label = spec.Labels[DOWN_AFTER_LABEL];
  const until =
    status.message === WAVE_MESSAGE || label === undefined
      ? "a minute, since a large part of the nodes fell silent at once"
      : `${label} (its label ${DOWN_AFTER_LABEL})`;
  return `no requests go there until it answers, and it is given up after ${until}`;
}

/** Undefined where others run instead at once. `atHome`: a task whose slot keeps to that host. */
function ruleOf({ spec }: Service, node: NodeObject, atHome: Task | false): string | undefined {
  const { Labels: labels = {}, Name: name, TaskTemplate: template } = spec;
  const host = nameOf(node);
  if (atHome) {
    const move = `give the slot another home, without its data: ${moveCommand(name, atHome.slot)}`;
    const rule = Number.isFinite(replaceAfterMs(labels))
      ? `another host has the slot after ${labels[REPLACE_AFTER_LABEL]} (label ${REPLACE_AFTER_LABEL})`
      : `nobody runs instead (label ${STATEFUL_LABEL})`;
    return `${rule}. Start ${host}, or ${move}`;
  }
  if (staysWhenSilent(labels)) {
    return `nobody runs instead (label ${WHEN_SILENT_LABEL}=stay). Start ${host}, or if it is gone for good: docker node rm ${host}`;
  }
  if (stopsAfterMs(labels) !== undefined) {
    return `others run instead once it must have stopped its own (label ${WHEN_SILENT_LABEL}=${labels[WHEN_SILENT_LABEL]})`;
  }
  return template.RestartPolicy?.Condition === "none"
    ? `nobody runs instead (restart condition none). Start ${host}`
    : undefined;
}

function nameOf(node: NodeObject): string {
  return nodeName(node) || node.id;
}
