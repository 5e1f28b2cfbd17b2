import { describe, expect, test } from "bun:test";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { PROXY_LABEL } from "../../../core/objects/ingress.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  aCluster,
  aNode,
  anAgent,
  aService,
  aState,
  runningTasks,
  runToQuiet,
  set,
  setAvailability,
  setImage,
  setNodeState,
  updateSpec,
} from "../../fixtures/cluster.ts";

const planners = PLANNERS;
const threeNodes = () => [aNode({ id: "n1" }), aNode({ id: "n2" }), aNode({ id: "n3" })];

function nodesOf(view: ClusterView): string[] {
  return runningTasks(view, "agent")
    .map((task) => task.nodeId ?? "")
    .sort();
}

describe("planGlobal()", () => {
  test("runs one task on each ready and active node", () => {
    const cluster = aState({
      nodes: [
        ...threeNodes(),
        aNode({ id: "n4", availability: "drain" }),
        aNode({ id: "n5", availability: "pause" }),
        aNode({ id: "n6", state: "down" }),
      ],
      services: [aService("agent")],
    });
    runToQuiet(cluster, { planners });
    expect(nodesOf(cluster.view)).toEqual(["n1", "n2", "n3"]);
    expect(cluster.view.tasks().every((task) => task.slot === 0)).toBe(true);
    expect(cluster.view.tasks()[0]?.spec.ContainerSpec.Image).toBe("busybox:1");
  });

  test("follows constraints as labels come and go", () => {
    const cluster = aState({
      nodes: [aNode({ id: "n1", labels: { disk: "ssd" } }), aNode({ id: "n2" })],
      services: [aService("agent", { placement: { Constraints: ["node.labels.disk == ssd"] } })],
    });
    let nowMs = runToQuiet(cluster, { planners });
    expect(nodesOf(cluster.view)).toEqual(["n1"]);
    const label = (id: string, Labels: Record<string, string>) =>
      set(cluster, "node", id, { spec: { Labels, Role: "worker", Availability: "active" } }, nowMs);
    label("n1", {});
    label("n2", { disk: "ssd" });
    nowMs = runToQuiet(cluster, { planners, nowMs });
    expect(nodesOf(cluster.view)).toEqual(["n2"]);
    label("n1", { disk: "ssd" });
    runToQuiet(cluster, { planners, nowMs });
    expect(nodesOf(cluster.view)).toEqual(["n1", "n2"]);
  });

  test("stops its task on a drained node, starts a new one when the node is active, and keeps a down node's task", () => {
    const cluster = aState({ nodes: threeNodes(), services: [aService("agent")] });
    let nowMs = runToQuiet(cluster, { planners });
    const [kept] = cluster.view.tasksByNode("n1");
    setNodeState(cluster, "n1", "down", nowMs);
    setAvailability(cluster, "n2", "drain", nowMs);
    nowMs = runToQuiet(cluster, { planners, nowMs });
    const wanted = cluster.view.tasks().filter((task) => task.desiredState === "running");
    expect(new Set(wanted.map((task) => task.nodeId))).toEqual(new Set(["n1", "n3"]));
    expect(nodesOf(cluster.view)).toEqual(["n3"]);
    setNodeState(cluster, "n1", "ready", nowMs);
    setAvailability(cluster, "n2", "active", nowMs);
    runToQuiet(cluster, {
      planners,
      nowMs,
      onRound: (view) => {
        const nodes = view
          .tasks()
          .filter((task) => task.status.state === "running")
          .map((task) => task.nodeId);
        expect(new Set(nodes).size).toBe(nodes.length);
      },
    });
    expect(nodesOf(cluster.view)).toEqual(["n1", "n2", "n3"]);
    expect(cluster.view.tasksByNode("n1").map((task) => task.id)).toEqual([kept?.id ?? ""]);
  });

  test("keeps a paused node's task and creates no new one there", () => {
    const cluster = aState({ nodes: threeNodes(), services: [aService("agent")] });
    let nowMs = runToQuiet(cluster, { planners });
    setAvailability(cluster, "n1", "pause", nowMs);
    updateSpec(cluster, "agent", (spec) => setImage(spec, "busybox:2"), nowMs);
    nowMs = runToQuiet(cluster, { planners, nowMs });
    const onPaused = runningTasks(cluster.view, "agent").find((task) => task.nodeId === "n1");
    expect(onPaused?.spec.ContainerSpec.Image).toBe("busybox:1");
    setAvailability(cluster, "n1", "active", nowMs);
    runToQuiet(cluster, { planners, nowMs });
    const images = runningTasks(cluster.view, "agent").map((t) => t.spec.ContainerSpec.Image);
    expect(images).toEqual(["busybox:2", "busybox:2", "busybox:2"]);
  });

  test("deletes the tasks of a removed node and starts one on a new node", () => {
    const cluster = aState({ nodes: threeNodes(), services: [aService("agent")] });
    const nowMs = runToQuiet(cluster, { planners });
    cluster.apply(
      [
        { type: "remove", table: "node", id: "n1" },
        { type: "create", table: "node", object: aNode({ id: "n4" }) },
      ],
      nowMs,
    );
    runToQuiet(cluster, { planners, nowMs });
    expect(nodesOf(cluster.view)).toEqual(["n2", "n3", "n4"]);
    expect(cluster.view.tasks().length).toBe(3);
  });

  test("updates node by node", () => {
    const service = aService("agent", { update: { Parallelism: 1, Order: "start-first" } });
    const cluster = aState({ nodes: threeNodes(), services: [service] });
    const nowMs = runToQuiet(cluster, { planners });
    updateSpec(cluster, "agent", (spec) => setImage(spec, "busybox:2"), nowMs);
    runToQuiet(cluster, {
      planners,
      nowMs,
      onRound: (view) => {
        const count = runningTasks(view, "agent").length;
        expect(count).toBeGreaterThanOrEqual(3);
        expect(count).toBeLessThanOrEqual(4);
      },
    });
    expect(nodesOf(cluster.view)).toEqual(["n1", "n2", "n3"]);
    expect(cluster.view.service("agent")?.updateStatus?.state).toBe("completed");
  });

  test.each(["unknown", "disconnected", "down"] as const)(
    "an update waits two minutes for a node that it has reached, if that is %s",
    (state) => {
      const cluster = aState({ nodes: threeNodes(), services: [aService("agent")] });
      const startMs = runToQuiet(cluster, { planners });
      const run = (fromMs: number, forMs: number) =>
        runToQuiet(cluster, {
          planners,
          agent: (task, atMs) => (task.nodeId === "n1" ? undefined : anAgent()(task, atMs)),
          nowMs: startMs + fromMs,
          untilMs: startMs + fromMs + forMs,
        });
      const updated = () =>
        runningTasks(cluster.view, "agent").filter(
          (it) => it.spec.ContainerSpec.Image !== "busybox:1",
        );
      updateSpec(cluster, "agent", (spec) => setImage(spec, "busybox:2"), startMs);
      run(0, 1_000);
      setNodeState(cluster, "n1", state, startMs + 1_000);
      run(1_000, 1_000);
      updateSpec(cluster, "agent", (spec) => setImage(spec, "busybox:3"), startMs + 2_000);
      run(2_000, 109_000);
      expect(updated()).toHaveLength(0);
      run(111_000, 60_000);
      expect(updated()).toHaveLength(2);
    },
  );

  test("new constraints do not let an update go past the node that it has reached", () => {
    const cluster = aState({ nodes: threeNodes(), services: [aService("agent")] });
    let nowMs = runToQuiet(cluster, { planners });
    const run = () =>
      runToQuiet(cluster, {
        planners,
        agent: (task, atMs) =>
          task.nodeId === "n1" && task.desiredState === "shutdown"
            ? undefined
            : anAgent()(task, atMs),
        nowMs,
        untilMs: nowMs + 20_000,
      });
    const updated = () =>
      runningTasks(cluster.view, "agent").filter(
        (it) => it.spec.ContainerSpec.Image === "busybox:2",
      );
    updateSpec(cluster, "agent", (spec) => setImage(spec, "busybox:2"), nowMs);
    nowMs = run();
    const Placement = { Constraints: ["node.id!=n3"] };
    updateSpec(
      cluster,
      "agent",
      (spec) => ({ ...spec, TaskTemplate: { ...spec.TaskTemplate, Placement } }),
      nowMs,
    );
    nowMs = run();
    expect(updated()).toHaveLength(0);
    runToQuiet(cluster, { planners, nowMs });
    expect([nodesOf(cluster.view), updated().length]).toEqual([["n1", "n2"], 2]);
  });

  test("a prepared proxy waits for its predecessor's stop, however long that takes", () => {
    const proxy = aService("agent", { labels: { [PROXY_LABEL]: "true" } });
    const nodes = [{ ...aNode({ id: "n1" }), level: OWN_LEVEL }];
    const cluster = aState({ cluster: aCluster(), nodes, services: [proxy] });
    const nowMs = runToQuiet(cluster, { planners });
    updateSpec(cluster, "agent", (spec) => setImage(spec, "busybox:2"), nowMs);
    const untilMs = nowMs + 300_000;
    const agent: ReturnType<typeof anAgent> = (task, atMs) =>
      task.desiredState === "shutdown" ? undefined : anAgent()(task, atMs);
    runToQuiet(cluster, { planners, agent, nowMs, untilMs });
    const states = () => cluster.view.tasksByService("agent").map(({ status }) => status.state);
    expect(states().sort()).toEqual(["ready", "running"]);
    runToQuiet(cluster, { planners, nowMs: untilMs });
    expect(states().sort()).toEqual(["running", "shutdown"]);
  });

  test("does not replace a finished task when the restart policy forbids it", () => {
    const service = aService("agent", { restart: { Condition: "on-failure" } });
    const cluster = aState({ nodes: threeNodes(), services: [service] });
    runToQuiet(cluster, { planners, agent: anAgent(() => "complete") });
    expect(cluster.view.tasks().map((task) => task.status.state)).toEqual([
      "complete",
      "complete",
      "complete",
    ]);
  });
});
