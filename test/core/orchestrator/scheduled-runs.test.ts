import { describe, expect, test } from "bun:test";
import type { TaskState } from "../../../core/objects/task.ts";
import { nextRunAtMs } from "../../../core/orchestrator/scheduled-runs.ts";
import { EARLIER_RUNS_MAX } from "../../../core/placement/job-runs.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import {
  aNode,
  anAgent,
  aService,
  aState,
  runToQuiet,
  type ServiceOptions,
  set,
  setImage,
  START_MS,
} from "../../fixtures/cluster.ts";

const planners = PLANNERS;
const HOUR_MS = 3_600_000;
/** START_MS is 22:13:20 UTC. */
const FIRST_MS = Date.parse("2023-11-14T23:00:00Z");

/** Creates an hourly job. Its tasks end in the state `end` one round after they start, or keep running with "never". */
function hourly(wish: ServiceOptions = {}, end: TaskState | "never" = "complete") {
  const labels = { "shoal.schedule": "@hourly", ...wish.labels };
  const cluster = aState({
    nodes: ["n1", "n2"].map((id) => aNode({ id })),
    services: [aService("job", { job: { total: 2, max: 1 }, ...wish, labels })],
  });
  const fates = { end };
  const agent = anAgent((task) =>
    task.status.state === "running" && fates.end !== "never" ? fates.end : undefined,
  );
  const until = (untilMs: number, nowMs: number) =>
    runToQuiet(cluster, { planners, agent, nowMs, untilMs });
  const service = () => {
    const found = cluster.view.service("job");
    if (!found) throw new Error("No job");
    return found;
  };
  return { cluster, fates, until, service, run: () => service().jobStatus };
}
const states = ({ cluster }: ReturnType<typeof hourly>) =>
  cluster.view
    .tasksByService("job")
    .map(({ jobIteration, status }) => `${jobIteration} ${status.state}`)
    .sort();

describe("a cron job", () => {
  test("does not run when created, and then runs to completion at each scheduled time", () => {
    const job = hourly();
    expect(nextRunAtMs(job.cluster.view, job.service(), START_MS)).toBe(FIRST_MS);
    let nowMs = job.until(FIRST_MS - 1, START_MS);
    expect(states(job)).toEqual([]);
    nowMs = job.until(FIRST_MS + 60_000, nowMs);
    expect(states(job)).toEqual(["1 complete", "1 complete"]);
    expect(job.run()).toEqual({ iteration: 1, lastExecutionAtMs: FIRST_MS });
    job.until(FIRST_MS + 2 * HOUR_MS + 60_000, nowMs);
    expect(job.run()).toEqual({ iteration: 3, lastExecutionAtMs: FIRST_MS + 2 * HOUR_MS });
    expect(states(job)).toEqual(["3 complete", "3 complete"]);
  });

  test("keeps a bounded history of its earlier runs", () => {
    const job = hourly({ restart: { Condition: "none" } });
    let nowMs = job.until(FIRST_MS + 60_000, START_MS);
    expect(job.service().earlierRuns).toBeUndefined();
    job.fates.end = "failed";
    nowMs = job.until(FIRST_MS + HOUR_MS + 60_000, nowMs);
    job.fates.end = "complete";
    nowMs = job.until(FIRST_MS + 2 * HOUR_MS + 60_000, nowMs);
    expect(job.service().earlierRuns).toMatchObject([
      { iteration: 2, result: "failed", completedTasks: 0, failedTasks: 2 },
      { iteration: 1, result: "succeeded", startedAtMs: FIRST_MS, completedTasks: 2 },
    ]);
    for (let hour = 3; hour < 25; hour++)
      nowMs = job.until(FIRST_MS + hour * HOUR_MS + 60_000, nowMs);
    expect(job.service().earlierRuns).toHaveLength(EARLIER_RUNS_MAX);
    expect(job.service().earlierRuns?.[0]?.iteration).toBe(24);
  });

  test("records a replaced run as stopped", () => {
    const job = hourly({ labels: { "shoal.schedule.overlap": "replace" } }, "never");
    job.until(FIRST_MS + HOUR_MS + 60_000, START_MS);
    expect(job.service().earlierRuns).toMatchObject([
      { iteration: 1, result: "stopped", endedAtMs: FIRST_MS + HOUR_MS },
    ]);
  });

  test("runs on each node if it is a global job", () => {
    const job = hourly({ job: "global" });
    job.until(FIRST_MS + 60_000, START_MS);
    expect(states(job)).toEqual(["1 complete", "1 complete"]);
  });

  test("runs at its next time after the clock briefly jumped a day ahead", () => {
    const job = hourly();
    const aheadMs = START_MS + 24 * HOUR_MS;
    job.until(aheadMs + 120_000, aheadMs);
    expect(job.run()?.iteration).toBe(1);
    const nowMs = job.until(FIRST_MS - 1, START_MS + 120_000);
    expect(job.run()).toEqual({ iteration: 1, lastExecutionAtMs: START_MS + 120_000 });
    job.until(FIRST_MS + 60_000, nowMs);
    expect(job.run()).toEqual({ iteration: 2, lastExecutionAtMs: FIRST_MS });
    expect(states(job)).toEqual(["2 complete", "2 complete"]);
  });

  test("catches up once for times missed while the cluster had no leader", () => {
    const job = hourly();
    const backMs = FIRST_MS + 5 * HOUR_MS + 1_234;
    job.until(backMs + 60_000, backMs);
    expect(job.run()).toEqual({ iteration: 1, lastExecutionAtMs: backMs });
    const nextMs = nextRunAtMs(job.cluster.view, job.service(), backMs + 60_000);
    expect(nextMs).toBe(FIRST_MS + 6 * HOUR_MS);
  });

  test("is left to its nodes while they are unreachable and no other node can run it", () => {
    const job = hourly();
    const firstMs = job.until(FIRST_MS + 60_000, START_MS);
    const setNodes = (state: "down" | "ready", atMs: number) => {
      for (const id of ["n1", "n2"]) {
        set(job.cluster, "node", id, { status: { state, message: "", addr: "" } }, atMs);
      }
    };
    setNodes("down", firstMs);
    const downMs = job.until(FIRST_MS + HOUR_MS + 60_000, firstMs);
    expect(job.run()?.iteration).toBe(1);
    // The nodes ran the job offline and report that before they become ready.
    const status = { state: "complete" as const, atMs: downMs, message: "finished" };
    for (const { id } of job.cluster.view.tasksByService("job")) {
      set(job.cluster, "task", id, { status }, downMs);
    }
    setNodes("ready", downMs);
    const backMs = job.until(FIRST_MS + 2 * HOUR_MS - 1, downMs);
    expect(job.run()?.iteration).toBe(1);
    job.until(FIRST_MS + 2 * HOUR_MS + 60_000, backMs);
    expect(job.run()?.iteration).toBe(2);
    // If another node can run the job, it does.
    set(job.cluster, "node", "n1", { status: { state: "down", message: "", addr: "" } }, backMs);
    job.until(FIRST_MS + 3 * HOUR_MS + 60_000, FIRST_MS + 2 * HOUR_MS + 60_000);
    expect(job.run()?.iteration).toBe(3);
  });

  test("catches up when the end of the previous run is reported late", () => {
    const job = hourly({ job: { total: 1, max: 1 }, restart: { Condition: "none" } }, "never");
    const nowMs = job.until(FIRST_MS + 60_000, START_MS);
    // The run ends now, but there is no leader until after the next scheduled time.
    const lateMs = FIRST_MS + 1.5 * HOUR_MS;
    for (const task of job.cluster.view.tasksByService("job")) {
      const status = { ...task.status, state: "complete" as const, atMs: nowMs };
      set(job.cluster, "task", task.id, { status }, lateMs);
    }
    job.fates.end = "complete";
    job.until(lateMs + 60_000, lateMs);
    expect(job.run()?.iteration).toBe(2);
  });

  test("skips times while a run is in progress, and resumes afterwards", () => {
    const job = hourly({}, "never");
    job.until(FIRST_MS + 60_000, START_MS);
    for (const hour of [1, 2, 3]) {
      const atMs = FIRST_MS + hour * HOUR_MS;
      job.until(atMs + 60_000, atMs);
      expect(states(job)).toEqual(["1 running"]);
    }
    job.fates.end = "complete";
    const lateMs = FIRST_MS + 3.5 * HOUR_MS;
    const nowMs = job.until(lateMs + 60_000, lateMs);
    expect(states(job)).toEqual(["1 complete", "1 complete"]);
    job.until(FIRST_MS + 4 * HOUR_MS + 60_000, nowMs);
    expect(job.run()).toEqual({ iteration: 2, lastExecutionAtMs: FIRST_MS + 4 * HOUR_MS });
  });

  test("stops a run for the next one with overlap=replace", () => {
    const job = hourly({ labels: { "shoal.schedule.overlap": "replace" } }, "never");
    job.until(FIRST_MS + HOUR_MS + 120_000, START_MS);
    expect(job.run()).toEqual({ iteration: 2, lastExecutionAtMs: FIRST_MS + HOUR_MS });
    expect(states(job)).toEqual(["2 running"]);
  });

  test("runs again after a run has failed permanently", () => {
    const job = hourly({ restart: { Condition: "none" } }, "failed");
    const nowMs = job.until(FIRST_MS + 60_000, START_MS);
    expect(states(job)).toEqual(["1 failed", "1 failed"]);
    job.fates.end = "complete";
    job.until(FIRST_MS + HOUR_MS + 60_000, nowMs);
    expect(states(job)).toEqual(["2 complete", "2 complete"]);
  });

  test("uses an updated spec from the next run", () => {
    const job = hourly();
    const nowMs = job.until(FIRST_MS + 60_000, START_MS);
    // Like the API, change the spec without starting a run.
    const spec = setImage(structuredClone(job.service().spec), "busybox:2");
    set(job.cluster, "service", "job", { spec }, nowMs);
    job.until(FIRST_MS + HOUR_MS - 1, nowMs);
    expect(states(job)).toEqual(["1 complete", "1 complete"]);
    job.until(FIRST_MS + HOUR_MS + 60_000, FIRST_MS + HOUR_MS - 1);
    const images = job.cluster.view.tasksByService("job").map((t) => t.spec.ContainerSpec.Image);
    expect(images).toEqual(["busybox:2", "busybox:2"]);
  });

  test("with a dependency waits for it in each run", () => {
    const job = hourly({ labels: { "shoal.depends-on": "db:healthy" } });
    const nowMs = job.until(FIRST_MS + HOUR_MS + 60_000, START_MS);
    expect(states(job)).toEqual(["1 pending"]);
    const object = aService("db", { replicas: 1 });
    job.cluster.apply([{ type: "create", table: "service", object }], nowMs);
    job.fates.end = "never";
    job.until(nowMs + 1_000, nowMs);
    expect(states(job)).toEqual(["1 running"]);
  });
});
