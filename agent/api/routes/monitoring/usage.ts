/** Routes that report the resource usage of nodes and tasks, both current and for the last hours. */
import type { NodeUsage, TaskUsage } from "../../../../net/rpc/methods.ts";
import { findNode } from "../../../specs/request/lookup.ts";
import { currentCaller } from "../../request/caller.ts";
import type { ApiContext } from "../common/context.ts";
import { findScopedService, findScopedTask, isTaskInScope } from "../../authz/stack-scope.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const USAGE_HISTORY = json(
  "now: current usage, as in /shoal/v1/use. past: two-minute samples, oldest first; atMs is the end of a sample. problem: why the node sent no data.",
);

export const USAGE_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/use",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getUse",
      summary: "Get the current resource usage of every node and its tasks (managers only)",
      query: { service: "Include only the tasks of this service (ID or name)" },
      responses: {
        200: json(
          "One entry per node. nodeId. host: cpus (0.5 is half a CPU), memoryBytes, memoryLimitBytes, diskBytesPerS, networkBytesPerS, space. tasks: the same figures with a taskId. problem: why the node sent no data.",
          { type: "array" },
        ),
      },
    },
    handler: async (c, { deps }) => {
      const all = await deps.use({});
      const ref = c.req.query("service");
      const nodes = ref === undefined ? all : await onlyService(deps, all, ref);
      const visible = new Set(
        await visibleTasks(
          deps,
          nodes.flatMap(({ tasks }) => tasks),
        ),
      );
      return c.json(
        nodes.map((node) => ({ ...node, tasks: node.tasks.filter((task) => visible.has(task)) })),
      );
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/nodes/:id/use",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getNodeUse",
      summary: "Get a node's current resource usage and that of the last hours (managers only)",
      responses: { 200: USAGE_HISTORY },
    },
    handler: async (c, { deps }) => {
      const { id: nodeId } = await deps.read((view) => findNode(view, c.req.param("id")));
      const [node] = await deps.use({ nodeId, past: "host" });
      const visible = await visibleTasks(deps, node?.tasks ?? []);
      return c.json({ ...usageResponse(node, node?.host), tasks: visible });
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/tasks/:id/use",
    role: "look",
    scope: "object",
    openapi: {
      operationId: "getTaskUse",
      summary: "Get a task's current resource usage and that of the last hours (managers only)",
      responses: { 200: USAGE_HISTORY },
    },
    handler: async (c, { deps }) => {
      const { id, nodeId } = await deps.read((view) => findScopedTask(view, c.req.param("id")));
      if (nodeId === undefined)
        return c.json({ past: [], problem: "the task is not assigned to a node yet" });
      const [node] = await deps.use({ nodeId, past: id });
      return c.json(
        usageResponse(
          node,
          node?.tasks.find(({ taskId }) => taskId === id),
        ),
      );
    },
  }),
];

/** Drops the tasks that the caller may not see. */
async function visibleTasks(
  deps: ApiContext["deps"],
  tasks: readonly TaskUsage[],
): Promise<readonly TaskUsage[]> {
  if (!currentCaller()?.stacks) return tasks;
  return deps.read((view) =>
    tasks.filter(({ taskId }) => {
      const task = view.task(taskId);
      return task !== undefined && isTaskInScope(task);
    }),
  );
}

/**
 * Filters each node's usage down to the tasks of one service.
 * @throws {ClusterError} with code `not-found` if the service does not exist, or `invalid-argument` if `ref` is
 * ambiguous.
 */
function onlyService(
  deps: ApiContext["deps"],
  nodes: readonly NodeUsage[],
  ref: string,
): Promise<NodeUsage[]> {
  return deps.read((view) => {
    const { id } = findScopedService(view, ref);
    const taskIds = new Set(view.tasksByService(id).map((task) => task.id));
    return nodes.map((node) => ({
      ...node,
      tasks: node.tasks.filter(({ taskId }) => taskIds.has(taskId)),
    }));
  });
}

/** Builds a usage response. `now` is omitted for a task that is not running or has only just started. */
function usageResponse(node: NodeUsage | undefined, now: object | undefined) {
  const { past = [], problem } = node ?? {};
  return { ...(now ? { now } : {}), past, ...(problem === undefined ? {} : { problem }) };
}
