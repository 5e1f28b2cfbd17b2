import { describe, expect, test } from "bun:test";
import type { NodeObject } from "../../../core/objects/node.ts";
import { NODE_LEFT_MESSAGE } from "../../../core/objects/node.ts";
import { isTaskDead, type Task } from "../../../core/objects/task.ts";
import { serviceStatus } from "../../../core/placement/service-status.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import {
  aNode,
  anAgent,
  aService,
  aState,
  liveTasks,
  type RunOptions,
  runningTasks,
  runToQuiet,
  scaleTo,
  type ServiceOptions,
  set,
  setAvailability,
  setImage,
  setNodeState,
  type TestCluster,
  updateSpec,
} from "../../fixtures/cluster.ts";

const DAY_MS = 86_400_000;
const NODES = ["n1", "n2", "n3"];

/** Starts a service `web` on three nodes and returns the cluster and its tasks. */
function running(wish: ServiceOptions = { replicas: 3 }) {
  const cluster = aState({
    nodes: NODES.map((id) => aNode({ id })),
    services: [aService("web", wish)],
  });
  const nowMs = runToQuiet(cluster, { planners: PLANNERS });
  return { cluster, nowMs, before: runningTasks(cluster.view, "web") };
}
const idsOf = (tasks: readonly Task[]) => tasks.map((task) => task.id).sort();
const goOn = (cluster: TestCluster, nowMs: number, options: Partial<RunOptions> = {}) =>
  runToQuiet(cluster, { planners: PLANNERS, nowMs, ...options });
const on = (tasks: readonly Task[], nodeId: string) =>
  tasks.filter((task) => task.nodeId === nodeId);
/** Returns true if none of these tasks has ended or been told to stop. */
function areUntouched(cluster: TestCluster, tasks: readonly Task[]): boolean {
  return tasks.every(({ id }) => {
    const task = cluster.view.task(id);
    return task?.desiredState === "running" && !isTaskDead(task.status.state);
  });
}

describe("isAway()", () => {
  test("tasks with when-silent=stay are not replaced, however long their node is down", () => {
    const labels = { "shoal.when-silent": "stay" };
    const { cluster, nowMs, before } = running({ replicas: 3, labels });
    setNodeState(cluster, "n2", "down", nowMs);
    const laterMs = goOn(cluster, nowMs, { untilMs: nowMs + 3 * DAY_MS });
    expect(cluster.view.tasksByService("web")).toHaveLength(3);
    expect(areUntouched(cluster, before)).toBe(true);
    // An explicit drain still applies, and needs no response from the node.
    setAvailability(cluster, "n2", "drain", laterMs);
    const drainedMs = goOn(cluster, laterMs);
    expect(on(runningTasks(cluster.view, "web"), "n2")).toEqual([]);
    expect(runningTasks(cluster.view, "web")).toHaveLength(3);
    setNodeState(cluster, "n2", "ready", drainedMs);
    goOn(cluster, drainedMs);
    expect(liveTasks(cluster.view, "web")).toHaveLength(3);
  });

  test("a task with when-silent=stop is replaced only after its node must have stopped it", () => {
    const labels = { "shoal.when-silent": "stop:1m" };
    const { cluster, nowMs } = running({ replicas: 3, labels });
    setNodeState(cluster, "n2", "down", nowMs);
    const count = () => runningTasks(cluster.view, "web").length;
    goOn(cluster, nowMs, { untilMs: nowMs + 74_000 });
    expect(count()).toBe(2);
    goOn(cluster, nowMs + 74_000, { untilMs: nowMs + 80_000 });
    expect(count()).toBe(3);
  });

  for (const awayMs of [5_000, 3_600_000, 3 * DAY_MS]) {
    test(`a service keeps its tasks on nodes that return after ${awayMs / 1_000} s`, () => {
      const { cluster, nowMs, before } = running({ replicas: 6, restart: { Condition: "none" } });
      for (const id of ["n2", "n3"]) setNodeState(cluster, id, "down", nowMs);
      goOn(cluster, nowMs, { untilMs: nowMs + awayMs });
      for (const id of ["n2", "n3"]) setNodeState(cluster, id, "ready", nowMs + awayMs);
      goOn(cluster, nowMs + awayMs);
      expect(idsOf(runningTasks(cluster.view, "web"))).toEqual(idsOf(before));
    });
  }

  test("replacements run elsewhere meanwhile and are stopped when the node returns", () => {
    const { cluster, nowMs, before } = running({ replicas: 6 });
    for (const id of ["n2", "n3"]) setNodeState(cluster, id, "down", nowMs);
    const backMs = goOn(cluster, nowMs, { untilMs: nowMs + 3_600_000 });
    expect(on(runningTasks(cluster.view, "web"), "n1")).toHaveLength(6);
    expect(areUntouched(cluster, before)).toBe(true);
    const service = cluster.view.service("web");
    expect(service && serviceStatus(service, cluster.view)).toMatchObject({ RunningTasks: 6 });
    for (const id of ["n2", "n3"]) setNodeState(cluster, id, "ready", backMs);
    goOn(cluster, backMs);
    expect(idsOf(runningTasks(cluster.view, "web"))).toEqual(idsOf(before));
  });

  test("the replacement stays if the disconnected task died meanwhile", () => {
    const { cluster, nowMs, before } = running();
    setNodeState(cluster, "n2", "down", nowMs);
    const backMs = goOn(cluster, nowMs);
    const after = idsOf(runningTasks(cluster.view, "web"));
    const [lost] = on(before, "n2");
    const status = { state: "failed" as const, atMs: backMs, message: "started", err: "exit 1" };
    cluster.apply([{ type: "task-status", id: lost?.id ?? "", nodeId: "n2", status }], backMs);
    setNodeState(cluster, "n2", "ready", backMs);
    goOn(cluster, backMs);
    expect(idsOf(runningTasks(cluster.view, "web"))).toEqual(after);
  });

  test("a replacement that used up its restart attempts is not recreated, despite clock skew", () => {
    const { cluster, nowMs, before } = running({
      replicas: 1,
      restart: { MaxAttempts: 2, Delay: 0 },
    });
    const [lost] = before;
    setNodeState(cluster, lost?.nodeId ?? "", "down", nowMs);
    // The next leader's clock is an hour behind, so the disconnected task appears to be the newest.
    const failing = anAgent(() => "failed");
    goOn(cluster, nowMs - 3_600_000, { agent: failing });
    const failed = cluster.view.tasks().filter((task) => task.status.state === "failed");
    expect(failed).toHaveLength(3);
    expect(areUntouched(cluster, before)).toBe(true);
  });

  test("an update does not wait for a disconnected task, which is updated after it returns", () => {
    const { cluster, nowMs, before } = running();
    setNodeState(cluster, "n2", "down", nowMs);
    updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs);
    const backMs = goOn(cluster, nowMs);
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
    expect(runningTasks(cluster.view, "web")).toHaveLength(3);
    setNodeState(cluster, "n2", "ready", backMs);
    goOn(cluster, backMs);
    const images = runningTasks(cluster.view, "web").map((task) => task.spec.ContainerSpec.Image);
    expect(images).toEqual(["busybox:2", "busybox:2", "busybox:2"]);
    expect(areUntouched(cluster, on(before, "n2"))).toBe(false);
  });

  test("outdated tasks that return keep serving until they are replaced, slot by slot", () => {
    const here = { Constraints: ["node.id == n2"] };
    const { cluster, nowMs } = running({ replicas: 3, placement: here });
    setNodeState(cluster, "n2", "down", nowMs);
    updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs);
    const backMs = goOn(cluster, nowMs, { untilMs: nowMs + 60_000 });
    expect(runningTasks(cluster.view, "web")).toEqual([]);
    setNodeState(cluster, "n2", "ready", backMs);
    let fewest = 3;
    goOn(cluster, backMs, {
      roundMs: 100,
      onRound: (view) => {
        fewest = Math.min(fewest, runningTasks(view, "web").length);
      },
    });
    expect(fewest).toBe(2);
    const images = runningTasks(cluster.view, "web").map((task) => task.spec.ContainerSpec.Image);
    expect(images).toEqual(["busybox:2", "busybox:2", "busybox:2"]);
  });

  test("scaling down, draining and removing the service apply to a disconnected task", () => {
    for (const order of ["scale", "drain", "remove"] as const) {
      const { cluster, nowMs, before } = running();
      setNodeState(cluster, "n2", "down", nowMs);
      const atMs = goOn(cluster, nowMs);
      if (order === "scale") updateSpec(cluster, "web", (spec) => scaleTo(spec, 0), atMs);
      else if (order === "drain") setAvailability(cluster, "n2", "drain", atMs);
      else cluster.apply([{ type: "remove", table: "service", id: "web" }], atMs);
      goOn(cluster, atMs);
      expect([order, areUntouched(cluster, on(before, "n2"))]).toEqual([order, false]);
    }
  });

  test("tasks of a node that left the cluster are not expected to return", () => {
    const { cluster, nowMs, before } = running();
    const { status } = cluster.view.node("n2") as NodeObject;
    const left = { ...status, state: "down" as const, message: NODE_LEFT_MESSAGE };
    set(cluster, "node", "n2", { status: left }, nowMs);
    goOn(cluster, nowMs);
    expect(areUntouched(cluster, on(before, "n2"))).toBe(false);
  });

  test("a cron job whose run was lost with its node runs again at its next time", () => {
    const labels = { "shoal.schedule": "* * * * *" };
    const cluster = aState({
      nodes: NODES.map((id) => aNode({ id })),
      services: [
        aService("web", { job: { total: 1, max: 1 }, labels, restart: { Condition: "none" } }),
      ],
    });
    const nowMs = goOn(cluster, Date.UTC(2026, 0, 1), { untilMs: Date.UTC(2026, 0, 1, 0, 1) });
    const [run] = cluster.view.tasks();
    expect(run?.status.state).toBe("running");
    setNodeState(cluster, run?.nodeId ?? "", "down", nowMs);
    goOn(cluster, nowMs, { untilMs: nowMs + 60_000 });
    const next = cluster.view.tasks().find((task) => task.id !== run?.id);
    expect(next?.status.state).toBe("running");
  });
});
