import { describe, expect, test } from "bun:test";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { Task, TaskState } from "../../../core/objects/task.ts";
import {
  STARTING_STRANDED_AFTER_MS,
  STRANDED_AFTER_MS,
} from "../../../core/orchestrator/engine-outage.ts";
import {
  aNode,
  aService,
  aState,
  aTask,
  liveTasks,
  runToQuiet,
  type ServiceOptions,
  set,
  setAvailability,
  START_MS,
} from "../../fixtures/cluster.ts";

/** One task on n1, whose engine goes down at START_MS. The fixture's agents report nothing from such a node. */
function withOutage(wish: ServiceOptions, state: TaskState, over: Partial<Task> = {}) {
  const service = aService("web", wish);
  const serviceLabels = wish.labels ?? {};
  const task = aTask(service, { id: "old", nodeId: "n1", state, serviceLabels, ...over });
  const node = aNode({ id: "n1" });
  const { description, status } = node;
  if (!description) throw new Error("The fixture's node has no description");
  const cluster = aState({
    nodes: [node, aNode({ id: "n2" })],
    services: [service],
    tasks: [task],
  });
  const engineOutage = { reason: "unreachable", detail: "ENOENT" };
  const down = {
    description: { ...description, engineOutage },
    status: { ...status, state: "unknown" as const },
  };
  set(cluster, "node", "n1", down, START_MS);
  let nowMs = START_MS;
  return {
    cluster,
    desired: () => cluster.view.task("old")?.desiredState,
    /** Plans until this time after the outage began, and returns the nodes of the running tasks. */
    nodesAfter: (ms: number) => {
      nowMs = runToQuiet(cluster, { planners: PLANNERS, nowMs, untilMs: START_MS + ms });
      return liveTasks(cluster.view, "web").map(({ nodeId }) => nodeId);
    },
    recover: () => set(cluster, "node", "n1", { description, status }, nowMs),
    report: (next: TaskState) =>
      set(cluster, "task", "old", { status: { state: next, atMs: nowMs, message: "" } }, nowMs),
  };
}

const HOUR_MS = 3_600_000;
const STAY = { "shoal.when-silent": "stay" };
const STATEFUL = { "shoal.stateful": "true" };

describe("a node whose engine is down", () => {
  test("keeps a running task", () => {
    const { nodesAfter, desired } = withOutage({ replicas: 1 }, "running");
    expect([nodesAfter(HOUR_MS), desired()]).toEqual([["n1"], "running"]);
  });

  test("releases an unstarted task after the grace period, without using a restart attempt", () => {
    const one = withOutage({ replicas: 1, restart: { MaxAttempts: 1 } }, "assigned");
    one.nodesAfter(STRANDED_AFTER_MS - 1);
    expect(one.desired()).toBe("running");
    one.nodesAfter(STRANDED_AFTER_MS);
    expect(one.desired()).toBe("shutdown");
    one.report("shutdown");
    expect(one.nodesAfter(STRANDED_AFTER_MS + 100)).toEqual(["n2"]);
  });

  test("waits longer for a task whose container may be running", () => {
    const { nodesAfter, desired } = withOutage({ replicas: 1 }, "starting");
    nodesAfter(STARTING_STRANDED_AFTER_MS - 1);
    expect(desired()).toBe("running");
    nodesAfter(STARTING_STRANDED_AFTER_MS);
    expect(desired()).toBe("shutdown");
  });

  test.each<[string, ServiceOptions, Partial<Task>]>([
    ["global", {}, { slot: 0 }],
    ["stateful", { replicas: 1, labels: STATEFUL }, {}],
    ["stay", { replicas: 1, labels: STAY }, {}],
    ["never restarted", { replicas: 1, restart: { Condition: "none" } }, {}],
  ])("keeps an unstarted task that cannot move: %s", (_name, wish, over) => {
    const { nodesAfter, desired } = withOutage(wish, "assigned", over);
    nodesAfter(HOUR_MS);
    expect(desired()).toBe("running");
  });

  test.each([STAY, STATEFUL])(
    "replaces a dead task with %j only when the engine returns",
    (labels) => {
      const { nodesAfter, recover } = withOutage({ replicas: 1, labels }, "failed");
      expect(nodesAfter(HOUR_MS)).toEqual([]);
      recover();
      expect(nodesAfter(2 * HOUR_MS)).toHaveLength(1);
    },
  );

  test("loses a stateful slot after replace-after, but not while its container runs", () => {
    const labels = { ...STATEFUL, "shoal.stateful.replace-after": "10m" };
    const dead = withOutage({ replicas: 1, labels }, "failed");
    expect(dead.nodesAfter(599_000)).toEqual([]);
    expect(dead.nodesAfter(601_000)).toEqual(["n2"]);
    const alive = withOutage({ replicas: 1, labels }, "running");
    expect([alive.nodesAfter(HOUR_MS), alive.desired()]).toEqual([["n1"], "running"]);
  });

  test("counts replace-after from the container's exit, not from the start of the outage", () => {
    const labels = { ...STATEFUL, "shoal.stateful.replace-after": "10m" };
    const { cluster, nodesAfter } = withOutage({ replicas: 1, labels }, "running");
    nodesAfter(HOUR_MS);
    const atMs = START_MS + HOUR_MS;
    set(cluster, "task", "old", { status: { state: "failed", atMs, message: "" } }, atMs);
    const planUntil = (ms: number) => {
      runToQuiet(cluster, { planners: PLANNERS, nowMs: atMs, untilMs: atMs + ms });
      return cluster.view.services()[0]?.slots?.[1]?.nodeId;
    };
    expect(planUntil(599_000)).toBe("n1");
    expect(planUntil(601_000)).toBe("n2");
  });

  test("keeps the replacement when a down node returns with an exited task", () => {
    const { cluster, nodesAfter, desired } = withOutage({ replicas: 1 }, "running");
    const { status } = cluster.view.node("n1") ?? aNode({ id: "n1" });
    set(cluster, "node", "n1", { status: { ...status, state: "down" } }, START_MS);
    expect(nodesAfter(60_000)).toContain("n2");
    const exited = { state: "running" as const, atMs: START_MS, message: "", hasExited: true };
    set(cluster, "task", "old", { status: exited }, START_MS + 60_000);
    set(cluster, "node", "n1", { status }, START_MS + 60_000);
    nodesAfter(61_000);
    const kept = cluster.view.tasks().filter(({ desiredState }) => desiredState === "running");
    expect([desired(), kept.map(({ nodeId }) => nodeId)]).toEqual(["shutdown", ["n2"]]);
  });

  test("does not suspend the progress deadline of an update", () => {
    const { cluster, nodesAfter } = withOutage({ replicas: 1 }, "running", { nodeId: "n2" });
    const [service] = cluster.view.services();
    if (!service) throw new Error("The fixture has no service");
    const { spec, specVersion } = service;
    const Resources = { Reservations: { MemoryBytes: 2 ** 50 } };
    const next = { ...spec, TaskTemplate: { ...spec.TaskTemplate, Resources } };
    const update = { previousSpec: spec, specVersion: specVersion + 100, spec: next };
    set(cluster, "service", service.id, update, START_MS);
    nodesAfter(HOUR_MS);
    expect(cluster.view.service(service.id)?.updateStatus?.state).toBe("paused");
  });

  test("holds back the replacement of a task that must never run twice until it has exited", () => {
    const one = withOutage({ replicas: 1, labels: { "shoal.when-silent": "stop:1m" } }, "running");
    setAvailability(one.cluster, "n1", "drain", START_MS);
    expect(one.nodesAfter(HOUR_MS)).toEqual(["n1"]);
    one.report("shutdown");
    expect(one.nodesAfter(2 * HOUR_MS)).toEqual(["n2"]);
  });
});
