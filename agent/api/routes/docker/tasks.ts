/** Routes for /tasks. Source: Docker Engine API, tag Task; SwarmKit manager/controlapi/task.go. */
import { ClusterError } from "../../../../core/errors.ts";
import { TASK_STATE_ORDER, type Task, taskName } from "../../../../core/objects/task.ts";
import { isCanaryWaiting, stableServiceOf } from "../../../../core/orchestrator/canary.ts";
import { isTaskDirty } from "../../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { findScopedService, findScopedTask, isTaskInScope } from "../../authz/stack-scope.ts";
import {
  type Filters,
  matchesExactly,
  matchesLabels,
  matchesPrefix,
  parseFilters,
} from "../../../specs/request/filters.ts";
import { isTruthy } from "../../../specs/request/go-values.ts";
import { findNode } from "../../../specs/request/lookup.ts";
import { renderTask, shownDesiredState } from "../../../specs/render/render.ts";
import { drainWaits } from "./held-tasks.ts";
import { route } from "../common/route.ts";

const FILTERS = [
  "desired-state",
  "id",
  "label",
  "name",
  "node",
  "runtime",
  "service",
  "_up-to-date",
] as const;

export const TASK_ROUTES = [
  route({
    method: "GET",
    path: "/tasks",
    role: "look",
    scope: "filtered",
    handler: async (c, { deps }) => {
      const rawFilters = parseFilters(c.req.query("filters"), FILTERS);
      const states = rawFilters.get("desired-state");
      // States are case-insensitive, as in Swarm.
      const filters = states
        ? new Map([...rawFilters, ["desired-state", states.map((state) => state.toLowerCase())]])
        : rawFilters;
      const unknown = states?.find(
        (state) => !Object.hasOwn(TASK_STATE_ORDER, state.toLowerCase()),
      );
      if (unknown !== undefined) {
        throw new ClusterError("invalid-argument", `Invalid desired-state filter: '${unknown}'`);
      }
      const tasks = await deps.read((view) =>
        selectTasks(view, filters)
          .map(drainWaits(view).onTask)
          .map((task) => renderTask(task, view)),
      );
      return c.json(tasks);
    },
  }),

  route({
    method: "GET",
    path: "/tasks/:id",
    role: "look",
    scope: "object",
    handler: async (c, { deps }) => {
      const task = await deps.read((view) =>
        renderTask(drainWaits(view).onTask(findScopedTask(view, c.req.param("id"))), view),
      );
      return c.json(task);
    },
  }),
];

/**
 * Returns the tasks that match the filters.
 * @throws {ClusterError} with code `not-found` if a filter names an unknown service or node.
 */
function selectTasks(view: ClusterView, filters: Filters): readonly Task[] {
  const serviceIds = filters.get("service")?.map((ref) => findScopedService(view, ref).id);
  const nodeIds = filters.get("node")?.map((ref) => findNode(view, ref).id);
  let tasks: readonly Task[];
  if (serviceIds) {
    const found = [...new Set(serviceIds)].flatMap((id) => view.tasksByService(id));
    tasks = found.sort((a, b) => (a.id < b.id ? -1 : 1));
  } else if (nodeIds) tasks = [...new Set(nodeIds)].flatMap((id) => view.tasksByNode(id));
  else tasks = view.tasks();
  const onlyUpToDate = (filters.get("_up-to-date") ?? []).some(isTruthy);
  return tasks.filter((task) => {
    if (task.isStandby || (nodeIds && !nodeIds.includes(task.nodeId ?? ""))) return false;
    return (
      isTaskInScope(task) &&
      matchesPrefix(filters, "id", task.id) &&
      matchesPrefix(filters, "name", taskName(task)) &&
      matchesLabels(filters, "label", task.serviceLabels) &&
      matchesExactly(filters, "desired-state", shownDesiredState(view, task)) &&
      matchesExactly(filters, "runtime", task.spec.Runtime || "container") &&
      (!onlyUpToDate || isUpToDate(view, task))
    );
  });
}

function isUpToDate(view: ClusterView, task: Task): boolean {
  const service = view.service(task.serviceId);
  if (service === undefined || task.jobIteration !== service.jobStatus?.iteration) return false;
  // The Docker CLI waits until all tasks are up to date, which would otherwise last until the canary is promoted.
  const stable = isCanaryWaiting(service) ? stableServiceOf(service) : undefined;
  return [service, stable ?? service].some((version) => !isTaskDirty(view, version, task));
}
