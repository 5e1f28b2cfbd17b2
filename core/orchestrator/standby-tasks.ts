/**
 * Creates and removes the standby tasks of cron jobs (core/objects/standby.ts). A replicated job has up to
 * STANDBYS_PER_SLOT for each completion, on different nodes. A global job has one on every eligible node.
 *
 * A standby task on a down node is kept however long the node is down, because the node may be using it. It does not
 * count towards the number, so another node gets one too.
 */
import { newId, type NodeId } from "../ids.ts";
import { hasSundayRange } from "../objects/cron.ts";
import { isScheduled, SCHEDULE_LABEL } from "../objects/job-schedule.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { completionsOf, type Service } from "../objects/service.ts";
import { isStandbyRunning } from "../objects/standby.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { stopsAfterMs } from "../objects/when-silent.ts";
import { findDataPlaces } from "../placement/data-places.ts";
import { failedFilter, requirementsOf } from "../placement/filters.ts";
import { nodeFit } from "../placement/node-fit.ts";
import { type NodeInfo, observeNodes } from "../placement/node-info.ts";
import {
  closeDraft,
  openDraft,
  type PlanDraft,
  updateTask,
  isWithin,
} from "../placement/plan-draft.ts";
import { compareTasks, newTaskFields, shouldRun } from "../placement/slot.ts";
import {
  clusterLevel,
  nodeLevel,
  STANDBY_TASKS_LEVEL,
  SUNDAY_RANGE_LEVEL,
} from "../store/levels.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf } from "../volumes/task-volumes.ts";
import { jobPlaces } from "../placement/job-places.ts";
import { matchesConstraints } from "../placement/constraint.ts";

export const STANDBYS_PER_SLOT = 3;
/** Larger replicated jobs get no standby tasks, because each one takes a container and an address per network. */
const COMPLETIONS_MAX = 10;
/** How long a standby task that could not be prepared is kept before it is replaced, which retries the image pull. */
const RETRY_AFTER_MS = 300_000;

export const planStandbyTasks: Planner = (input) => {
  const draft = openDraft(input);
  const { view, nowMs } = input;
  if (clusterLevel(view) < STANDBY_TASKS_LEVEL) return closeDraft(draft);
  let infos: Map<NodeId, NodeInfo> | undefined;
  const hasRoom = (task: Task, node: NodeObject) => {
    infos ??= observeNodes(view, nowMs, () => true);
    const info = infos.get(node.id);
    return info !== undefined && !failedFilter(requirementsOf(task, view), info);
  };
  for (const service of view.services()) {
    const slots = slotsWithStandbys(service);
    const kept = view.standbysByService(service.id).filter((task) => {
      if (!shouldRun(task)) return false;
      if (slots.includes(task.slot) && isUsable(draft, service, task)) return true;
      return !retire(draft, task);
    });
    for (const slot of slots) {
      const standbys = kept.filter((task) => task.slot === slot);
      planSlot(draft, { service, slot, standbys, hasRoom });
    }
  }
  return closeDraft(draft);
};

/** Returns the reason why a cron job has no standby tasks, or undefined if it can have them. */
export function standbyObstacle({ spec }: Service): string | undefined {
  const { RestartPolicy, Resources, ContainerSpec, PluginSpec } = spec.TaskTemplate;
  if (RestartPolicy?.Condition === "none") return "its restart condition is none";
  if (stopsAfterMs(spec.Labels) !== undefined) return "it has the label shoal.when-silent=stop";
  if (PluginSpec) return "it installs a plugin";
  if (ContainerSpec.EngineOptions?.Addresses) return "it has a fixed IP address";
  if (Resources?.Reservations?.GenericResources?.length) return "it reserves generic resources";
  if ((completionsOf(spec)?.totalCount ?? 0) > COMPLETIONS_MAX) {
    return `it has more than ${COMPLETIONS_MAX} completions`;
  }
  return undefined;
}

/** Returns the slot numbers that need standby tasks. The only slot number of a global job is 0. */
function slotsWithStandbys(service: Service): number[] {
  if (!isScheduled(service.spec) || standbyObstacle(service) !== undefined) return [];
  const count = completionsOf(service.spec)?.totalCount;
  return count === undefined ? [0] : Array.from({ length: count }, (_, index) => index + 1);
}

/** A node reads the schedule itself while it has no manager. */
function canRunStandby(node: NodeObject, { spec }: Service): boolean {
  const isNewSyntax = hasSundayRange(spec.Labels?.[SCHEDULE_LABEL] ?? "");
  return nodeLevel(node) >= (isNewSyntax ? SUNDAY_RANGE_LEVEL : STANDBY_TASKS_LEVEL);
}

function isUsable(draft: PlanDraft, service: Service, task: Task): boolean {
  const node = draft.view.node(task.nodeId ?? "");
  if (!node || !canRunStandby(node, service)) return false;
  if (task.specVersion !== service.specVersion || nodeFit(service, node) === "barred") return false;
  if (node.spec.Availability === "pause") return false;
  if (!dataFilter(draft.view, service, task.slot)(node.id)) return false;
  if (!isTaskDead(task.status.state)) return true;
  return isWithin(draft, task.updatedAtMs, RETRY_AFTER_MS);
}

/**
 * Removes a standby task, unless it is in the middle of a run on a node that is not drained. Returns true if it is
 * removed.
 */
function retire(draft: PlanDraft, task: Task): boolean {
  const node = draft.view.node(task.nodeId ?? "");
  const mayFinish = node?.status.state === "ready" && node.spec.Availability !== "drain";
  if (mayFinish && isStandbyRunning(task)) return false;
  updateTask(draft, task, { desiredState: "remove" });
  return true;
}

function planSlot(
  draft: PlanDraft,
  options: {
    service: Service;
    slot: number;
    standbys: readonly Task[];
    hasRoom(task: Task, node: NodeObject): boolean;
  },
): void {
  const { service, slot, standbys, hasRoom } = options;
  const { view } = draft;
  const wanted = slot === 0 ? Number.POSITIVE_INFINITY : STANDBYS_PER_SLOT;
  const counted = standbys
    .filter(({ nodeId = "" }) => view.node(nodeId)?.status.state !== "down")
    .sort(compareTasks);
  for (const task of counted.slice(wanted)) retire(draft, task);
  let missing = wanted - counted.length;
  if (missing <= 0) return;
  const holders = new Set(standbys.map(({ nodeId }) => nodeId));
  const holdsData = dataFilter(view, service, slot);
  const candidates = view
    .nodes()
    .filter((node) => !holders.has(node.id) && canRunStandby(node, service))
    .filter((node) => nodeFit(service, node) === "open" && holdsData(node.id));
  const template = {
    ...newTaskFields(draft, service),
    slot,
    jobIteration: 0,
    isStandby: true,
    desiredState: "ready",
  } as const;
  for (const node of leastLoadedFirst(view, candidates)) {
    if (missing === 0) return;
    if (!hasRoom({ ...template, id: "", version: 0, createdAtMs: 0, updatedAtMs: 0 }, node))
      continue;
    missing -= 1;
    const object = { ...template, id: newId(draft.random), nodeId: node.id };
    draft.actions.push({ type: "create", table: "task", object });
  }
}

/**
 * Returns a filter for the nodes that hold the slot's data. Elsewhere, a standby task would create an empty volume and
 * run on it unannounced. A global job has its own volume on each node.
 */
function dataFilter(view: ClusterView, service: Service, slot: number): (id: NodeId) => boolean {
  if (slot === 0) return () => true;
  const [all, task] = [findDataPlaces(view), nextTaskOf(service, slot)];
  const constraints = task.spec.Placement?.Constraints ?? [];
  const owned = jobPlaces(view, all, { jobIteration: 0, ...task }).filter(({ nodeId }) => {
    const node = view.node(nodeId);
    return !node || matchesConstraints(constraints, node);
  });
  if (owned.length + localVolumeMounts(task.spec).length === 0) return () => true;
  const places = owned.length > 0 ? owned : all.of(task);
  const best = places.filter(({ kind }) => kind === places[0]?.kind);
  return (id) => best.some(({ nodeId }) => nodeId === id);
}

function leastLoadedFirst(view: ClusterView, nodes: readonly NodeObject[]): NodeObject[] {
  const loadOf = ({ id }: NodeObject) => view.tasksByNode(id).length;
  return nodes.toSorted((a, b) => loadOf(a) - loadOf(b));
}
