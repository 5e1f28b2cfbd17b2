/** What hosts and tasks use, as the hosts say (../../usage): all of them now, or one with its last hours. */
import { Hono } from "hono";
import type { NodeUse, TaskUse } from "../../../net/rpc/methods.ts";
import { findNode } from "../../specs/request/lookup.ts";
import { currentCaller } from "../request/caller.ts";
import type { ApiContext } from "./context.ts";
import { findOwnService, findOwnTask, isOwnTask } from "../authz/stack-scope.ts";

export function useRoutes({ ports }: ApiContext): Hono {
  const app = new Hono();
  /** Those that the caller may see. */
  const ownTasks = async (tasks: readonly TaskUse[]): Promise<readonly TaskUse[]> => {
    if (!currentCaller()?.stacks) return tasks;
    return ports.read((view) =>
      tasks.filter(({ taskId }) => {
        const task = view.task(taskId);
        return task !== undefined && isOwnTask(task);
      }),
    );
  };

  /** Of each node only what tasks of this service use. @throws {ClusterError} as findOwnService */
  const ofService = (all: readonly NodeUse[], ref: string): Promise<NodeUse[]> =>
    ports.read((view) => {
      const { id } = findOwnService(view, ref);
      const own = new Set(view.tasksByService(id).map((task) => task.id));
      return all.map((node) => ({
        ...node,
        tasks: node.tasks.filter(({ taskId }) => own.has(taskId)),
      }));
    });

  app.get("/use", async (c) => {
    const all = await ports.use({});
    const ref = c.req.query("service");
    const nodes = ref === undefined ? all : await ofService(all, ref);
    const own = new Set(await ownTasks(nodes.flatMap(({ tasks }) => tasks)));
    return c.json(
      nodes.map((node) => ({ ...node, tasks: node.tasks.filter((task) => own.has(task)) })),
    );
  });

  app.get("/nodes/:id/use", async (c) => {
    const { id: nodeId } = await ports.read((view) => findNode(view, c.req.param("id")));
    const [node] = await ports.use({ nodeId, past: "host" });
    const own = await ownTasks(node?.tasks ?? []);
    return c.json({ ...answerOf(node, node?.host), tasks: own });
  });

  app.get("/tasks/:id/use", async (c) => {
    const { id, nodeId } = await ports.read((view) => findOwnTask(view, c.req.param("id")));
    if (nodeId === undefined) return c.json({ past: [], problem: "it is on no node yet" });
    const [node] = await ports.use({ nodeId, past: id });
    return c.json(
      answerOf(
        node,
        node?.tasks.find(({ taskId }) => taskId === id),
      ),
    );
  });
  return app;
}

/** `now` is absent where there is none: of a task that does not run, or that has only just begun. */
function answerOf(node: NodeUse | undefined, now: object | undefined) {
  const { past = [], problem } = node ?? {};
  return { ...(now ? { now } : {}), past, ...(problem === undefined ? {} : { problem }) };
}
