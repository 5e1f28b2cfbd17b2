/** Checks that large rollouts take work in proportion to their size. The tests count reads and writes, not time. */
import { describe, expect, test } from "bun:test";
import { planAll } from "../../../core/leader/merge-plans.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import {
  aNode,
  aService,
  aServiceSpec,
  aState,
  aTask,
  runningTasks,
  START_MS,
  scaleTo,
  setImage,
  updateSpec,
} from "../../fixtures/cluster.ts";
import { memoryStore, startRollout } from "../../fixtures/rollout.ts";

const WISH = { networks: ["big"], ports: [{ TargetPort: 80 }], update: { Parallelism: 0 } };

/** Starts a rollout on a store that counts how often a node, or the list of all nodes, is read. */
function countedRollout(nodeCount: number) {
  const rows = createMemoryRows();
  const reads = { nodes: 0, nodeLists: 0 };
  const { node, nodes } = rows;
  rows.nodes = () => {
    reads.nodeLists += 1;
    return nodes();
  };
  rows.node = (id) => {
    reads.nodes += 1;
    return node(id);
  };
  return { ...startRollout({ nodeCount, store: memoryStore(rows) }), reads };
}

describe("a large rollout", () => {
  test("writes each task once before its node starts it, in bounded rounds, and spreads them evenly", () => {
    const { view, counts, createService, round, settle } = startRollout({ nodeCount: 10 });
    const id = createService(aServiceSpec("web", { ...WISH, replicas: 4_500 }));
    round();
    expect(runningTasks(view, id)).toHaveLength(4_000);
    settle();
    expect(counts.taskWrites).toBe(2 * 4_500);
    expect(view.nodes().map((node) => view.tasksByNode(node.id).length)).toEqual(
      Array(10).fill(450),
    );
    expect(new Set(view.tasks().map((task) => task.networks?.[0]?.address)).size).toBe(4_500);
    expect(new Set(view.tasks().map((task) => task.spec)).size).toBe(1);
  });

  test("is not planned again while only another service changes", () => {
    const { view, reads, createService, round, settle } = countedRollout(10);
    createService(aServiceSpec("web", { ...WISH, replicas: 1_000 }));
    settle();
    reads.nodes = 0;
    round();
    expect(reads.nodes).toBe(0);
    const id = createService(aServiceSpec("small", { replicas: 2 }));
    round();
    expect(runningTasks(view, id)).toHaveLength(2);
    // The scheduler counts the nodes' tasks in the round that places a task, and in no other.
    reads.nodes = 0;
    settle();
    expect(reads.nodes).toBeLessThan(100);
  });

  test("is updated, scaled down and removed with the same work per task at any size", () => {
    const workPerTask = (replicas: number) => {
      const { view, counts, reads, createService, updateService, write, settle } =
        countedRollout(10);
      const id = createService(aServiceSpec("web", { ...WISH, replicas }));
      settle();
      updateService(id, (spec) => setImage(spec, "busybox:2"));
      settle();
      expect(view.service(id)?.updateStatus?.state).toBe("completed");
      updateService(id, (spec) => scaleTo(spec, replicas / 2));
      settle();
      expect(runningTasks(view, id)).toHaveLength(replicas / 2);
      write([{ type: "remove", table: "service", id }]);
      settle();
      expect(view.tasks()).toEqual([]);
      expect(reads.nodeLists / counts.rounds).toBeLessThan(10);
      return { writes: counts.taskWrites / replicas, reads: reads.nodes / replicas };
    };
    const [small, large] = [workPerTask(100), workPerTask(400)];
    expect(large.writes).toBe(small.writes);
    expect(large.reads).toBeLessThanOrEqual(small.reads * 1.05);
  });
});

describe("a new task", () => {
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2" })];
  const plan = ({ view, random }: ReturnType<typeof aState>) =>
    planAll(PLANNERS, { view, nowMs: START_MS, random }).actions.map((action) =>
      action.type === "create" && action.table === "task"
        ? `create ${action.object.status.state}`
        : `${action.type} ${"table" in action ? action.table : ""}`,
    );

  test("is created on its node, after its service's endpoint", () => {
    const cluster = aState({ nodes, services: [aService("web", { replicas: 2 })] });
    expect(plan(cluster)).toEqual(["update service", "create assigned", "create assigned"]);
  });

  test("is created as pending if no node fits", () => {
    const web = aService("web", { replicas: 2, reserve: { cpus: 3 } });
    const cluster = aState({ nodes: nodes.slice(0, 1), services: [web] });
    expect(plan(cluster)).toEqual(["update service", "create assigned", "create pending"]);
  });

  test("is placed in a later round if its service is stateful", () => {
    const db = aService("db", { replicas: 1, labels: { "shoal.stateful": "true" } });
    expect(plan(aState({ nodes, services: [db] }))).toContain("create new");
  });

  test("is placed in a later round if this round stops a task of its service", () => {
    const web = aService("web", { replicas: 1 });
    const tasks = [aTask(web, { nodeId: "n1" })];
    const cluster = aState({ nodes, services: [web], tasks });
    const change = { ...web.spec, TaskTemplate: { ...web.spec.TaskTemplate, ForceUpdate: 1 } };
    updateSpec(cluster, "web", () => scaleTo(change, 2), START_MS);
    const creations = plan(cluster).filter((text) => text.startsWith("create"));
    expect(creations).toEqual(["create new", "create new"]);
  });
});
