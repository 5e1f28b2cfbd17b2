import { describe, expect, test } from "bun:test";
import { whyReport } from "../../../agent/api/routes/monitoring/why.ts";
import { ownAssignments } from "../../../core/dispatcher/assignments.ts";
import { nodesWithStandbyPlans } from "../../../core/dispatcher/standby-plans.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { NodeState } from "../../../core/objects/node.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { TaskStatus } from "../../../core/objects/task.ts";
import { planScheduledRuns } from "../../../core/orchestrator/scheduled-runs.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import {
  aCluster,
  aNode,
  anAgent,
  aService,
  aState,
  runToQuiet,
  type ServiceOptions,
  set,
  setAvailability,
  setImage,
  setNodeState,
  START_MS,
  updateSpec,
} from "../../fixtures/cluster.ts";

const HOUR_MS = 3_600_000;
/** START_MS is 22:13:20 UTC. */
const FIRST_MS = Date.parse("2023-11-14T23:00:00Z");
const NODES = ["n1", "n2", "n3", "n4"];

/** Creates an hourly job on four nodes of 4 CPUs, and lets the planners settle. */
function hourly(options: ServiceOptions = {}, levels: { cluster?: number; n1?: number } = {}) {
  const labels = { "shoal.schedule": "@hourly", ...options.labels };
  const cluster = aState({
    cluster: aCluster({ level: levels.cluster ?? OWN_LEVEL }),
    nodes: NODES.map((id) => ({
      ...aNode({ id }),
      level: (id === "n1" && levels.n1) || OWN_LEVEL,
    })),
    services: [aService("job", { job: { total: 1, max: 1 }, ...options, labels })],
  });
  const { view } = cluster;
  const agent = anAgent((task) => (task.status.state === "running" ? "complete" : undefined));
  const settle = (nowMs: number, forMs = 1_000) =>
    runToQuiet(cluster, { planners: PLANNERS, agent, nowMs, untilMs: nowMs + forMs });
  const standbyOn = (nodeId: string) => {
    const task = view.standbysByService("job").find((each) => each.nodeId === nodeId);
    if (!task) throw new Error(`No standby task on ${nodeId}`);
    return task;
  };
  settle(START_MS);
  return {
    cluster,
    view,
    settle,
    standbyOn,
    holders: () =>
      view
        .standbysByService("job")
        .map(({ nodeId = "" }) => nodeId)
        .sort(),
    iteration: () => view.service("job")?.jobStatus?.iteration,
    setAll: (state: NodeState, nowMs: number) => {
      for (const id of NODES) setNodeState(cluster, id, state, nowMs);
    },
    report: (nodeId: string, status: Partial<TaskStatus>, nowMs: number) => {
      const task = standbyOn(nodeId);
      set(cluster, "task", task.id, { status: { ...task.status, ...status } }, nowMs);
    },
  };
}
const ranAt = (atMs: number) => ({ startedAgain: { count: 1, atMs, why: "due" } });

describe("standby tasks", () => {
  test("are prepared on three nodes, and outlast the runs", () => {
    const job = hourly();
    const before = job.view.standbysByService("job");
    expect(before.map(({ status }) => status.state)).toEqual(["ready", "ready", "ready"]);
    expect(job.view.tasksByService("job")).toEqual([]);
    job.settle(FIRST_MS, 2 * HOUR_MS + 1_000);
    expect(job.iteration()).toBe(3);
    expect(job.view.standbysByService("job")).toEqual(before);
  });

  test("exist for each completion, and on every node for a global job", () => {
    expect(hourly({ job: { total: 2, max: 1 } }).holders()).toHaveLength(6);
    expect(hourly({ job: "global" }).holders()).toEqual(NODES);
  });

  test("reserve nothing, and do not count towards the replicas per node", () => {
    const job = hourly({
      job: { total: 4, max: 4 },
      reserve: { cpus: 4 },
      placement: { MaxReplicas: 1 },
    });
    job.settle(FIRST_MS);
    const states = job.view.tasksByService("job").map(({ status }) => status.state);
    expect(states).toEqual(["complete", "complete", "complete", "complete"]);
  });

  test("do not exist where they could not or must not run", () => {
    expect(hourly({ restart: { Condition: "none" } }).holders()).toEqual([]);
    expect(hourly({ labels: { "shoal.when-silent": "stop:1m" } }).holders()).toEqual([]);
    expect(hourly({ job: { total: 11, max: 1 } }).holders()).toEqual([]);
    expect(hourly({}, { cluster: 2 }).holders()).toEqual([]);
    expect(hourly({}, { n1: 2 }).holders()).toEqual(["n2", "n3", "n4"]);
    expect(hourly({ placement: { Constraints: ["node.id==n2"] } }).holders()).toEqual(["n2"]);
  });

  test("stay on a node that is down for days, and leave a drained node", () => {
    const job = hourly();
    setNodeState(job.cluster, "n1", "down", START_MS);
    const nowMs = job.settle(START_MS + 72 * HOUR_MS);
    expect(job.holders()).toEqual(NODES);
    setNodeState(job.cluster, "n1", "ready", nowMs);
    job.settle(nowMs);
    expect(job.holders()).toEqual(["n1", "n2", "n3"]);
    setAvailability(job.cluster, "n2", "drain", nowMs);
    job.settle(nowMs);
    expect(job.holders()).toEqual(["n1", "n3", "n4"]);
  });

  test("leave a paused node", () => {
    const job = hourly();
    setAvailability(job.cluster, "n1", "pause", START_MS);
    job.settle(START_MS);
    expect(job.holders()).toEqual(["n2", "n3", "n4"]);
  });

  test("are replaced by an update, but finish a run first", () => {
    const job = hourly();
    const imageOn = (nodeId: string) => job.standbyOn(nodeId).spec.ContainerSpec.Image;
    job.report("n1", { container: { id: "c", pid: 7, exitCode: 0 } }, START_MS);
    updateSpec(job.cluster, "job", (spec) => setImage(spec, "busybox:2"), START_MS);
    job.settle(START_MS + 2_000);
    expect(job.holders().map(imageOn)).toEqual(["busybox:1", "busybox:2", "busybox:2"]);
    job.report("n1", { container: { id: "c", pid: 0, exitCode: 0 } }, START_MS);
    job.settle(START_MS + 4_000);
    expect(job.holders().map(imageOn)).toEqual(["busybox:2", "busybox:2", "busybox:2"]);
  });

  test("that were rejected are shown by shoal why, and replaced after five minutes", () => {
    const job = hourly();
    const { id } = job.standbyOn("n1");
    job.report("n1", { state: "rejected", err: "No such image" }, START_MS);
    job.settle(START_MS, 290_000);
    expect(whyReport(job.view, "job", START_MS).notes.slice(1)).toEqual([
      "Standby tasks for running without managers are ready on host-n2, host-n3",
      "Standby tasks are not ready on host-n1: No such image",
    ]);
    job.settle(START_MS + 300_000);
    expect([job.view.task(id), job.holders().length]).toEqual([undefined, 3]);
  });

  test("are sent with the last run and the other nodes, and relieve the task of that run", () => {
    const job = hourly();
    job.settle(FIRST_MS);
    const [run] = job.view.tasksByService("job");
    const sent = (task = run) =>
      ownAssignments(job.view, task?.nodeId ?? "").get(`task/${task?.id}`)?.body;
    expect(sent()).toMatchObject({ hasStandby: true });
    const nodeIds = [...new Set(["n1", "n2", run?.nodeId ?? ""])]
      .filter((id) => id !== "n3")
      .sort();
    expect(sent(job.standbyOn("n3"))).toMatchObject({
      standby: { lastRunAtMs: FIRST_MS, nodeIds },
    });
  });

  test("leave no task that repeats the job on a copy which a restore has left incomplete", () => {
    const job = hourly();
    const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
    const mount = (spec: ServiceSpec) => {
      const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Mounts };
      return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
    };
    updateSpec(job.cluster, "job", mount, START_MS);
    job.settle(FIRST_MS);
    const { id, nodeId = "" } = job.view.tasksByService("job")[0] ?? expect.unreachable();
    const copy = { id: `${nodeId}.data`, nodeId, name: "data", hostname: nodeId, users: [] };
    const object = { ...copy, stale: { reason: "incomplete" as const } };
    job.cluster.apply([{ type: "create", table: "volume", object }], FIRST_MS);
    job.settle(FIRST_MS + 2_000);
    expect(job.holders()).not.toContain(nodeId);
    const sent = ownAssignments(job.view, nodeId).get(`task/${id}`)?.body;
    expect(sent).toMatchObject({ hasStandby: true });
    const stored = job.view.volume(copy.id) ?? expect.unreachable();
    const change = {
      index: 1,
      kind: "update",
      table: "volume",
      id: copy.id,
      object: stored,
    } as const;
    expect(nodesWithStandbyPlans(job.view, change)).toEqual([nodeId]);
  });
});

describe("the leader", () => {
  const BACK_MS = FIRST_MS + 600_000;
  /** Returns a job whose nodes were all down at its first time, just after one of them has reconnected. */
  const reconnecting = () => {
    const job = hourly();
    job.setAll("down", START_MS);
    job.settle(FIRST_MS);
    setNodeState(job.cluster, "n1", "ready", BACK_MS);
    job.settle(BACK_MS, 10_000);
    expect(job.iteration()).toBe(0);
    return job;
  };

  test("does not repeat a run that a node reports shortly after the first node has reconnected", () => {
    const job = reconnecting();
    job.report("n2", ranAt(FIRST_MS), BACK_MS + 10_000);
    job.settle(BACK_MS + 10_000, 60_000);
    expect(job.iteration()).toBe(0);
    expect(whyReport(job.view, "job", BACK_MS).summary).toStartWith(
      "Cron job job is idle; its last run started at 2023-11-14T23:00:00",
    );
    job.settle(FIRST_MS + HOUR_MS);
    expect(job.iteration()).toBe(1);
  });

  test("catches up on a run that no node reports", () => {
    const job = reconnecting();
    expect(whyReport(job.view, "job", BACK_MS).summary).toBe(
      "Cron job job is idle and has not run yet",
    );
    job.settle(BACK_MS + 15_000);
    expect(job.iteration()).toBe(1);
  });

  test("skips a run while a standby task is still running", () => {
    const job = hourly();
    job.report("n1", { container: { id: "c", pid: 7, exitCode: 0 } }, START_MS);
    job.settle(FIRST_MS);
    expect(job.iteration()).toBe(0);
  });

  test("does not catch up on a time that fell within a standby task's run", () => {
    const job = hourly();
    const endMs = FIRST_MS + 1.5 * HOUR_MS;
    job.report("n1", { ...ranAt(FIRST_MS), atMs: endMs }, endMs);
    job.settle(endMs, 60_000);
    expect(job.iteration()).toBe(0);
    job.settle(FIRST_MS + 2 * HOUR_MS);
    expect(job.iteration()).toBe(1);
  });

  test("stops a standby task's run when the next run replaces it", () => {
    const job = hourly({ labels: { "shoal.schedule.overlap": "replace" } });
    const { id } = job.standbyOn("n1");
    job.report("n1", { container: { id: "c", pid: 7, exitCode: 0 } }, START_MS);
    job.settle(FIRST_MS);
    expect([job.iteration(), job.view.task(id)]).toEqual([1, undefined]);
  });

  test("waits for reports after its election, but only with a run that was due before it", () => {
    const { view, cluster } = hourly();
    const plan = (nowMs: number) =>
      planScheduledRuns({ view, random: cluster.random, nowMs, leaderForMs: 1_000 });
    expect(plan(BACK_MS)).toMatchObject({ actions: [], wakeAtMs: BACK_MS + 14_000 });
    expect(plan(FIRST_MS).actions).toHaveLength(1);
  });
});

test("a node that cannot parse the schedule gets no standby task", () => {
  const withDays = (days: string) =>
    hourly({ labels: { "shoal.schedule": `0 * * * ${days}` } }, { n1: 3 });
  expect(withDays("mon-7").standbyOn("n1").isStandby).toBe(true);
  expect(() => withDays("mon-sun").standbyOn("n1")).toThrow("No standby task on n1");
});
