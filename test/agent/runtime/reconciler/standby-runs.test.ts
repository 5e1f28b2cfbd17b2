import { describe, expect, test } from "bun:test";
import { reportedStatus } from "../../../../agent/runtime/reconciler/local-restart.ts";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import { planTasks } from "../../../../agent/runtime/reconciler/plan.ts";
import { jobReports } from "../../../../agent/runtime/reconciler/standby-runs.ts";
import type { AssignedTask } from "../../../../core/dispatcher/assignment.ts";
import type { JobReport } from "../../../../core/objects/standby.ts";
import { aContainer, aTask } from "./wanted.ts";

const DUE_MS = Date.parse("2026-05-04T03:00:00Z");
const DAY_MS = 86_400_000;
const job = aTask("t2", { jobIteration: 0, serviceLabels: { "shoal.schedule": "0 3 * * *" } });
const standby: AssignedTask = {
  ...job,
  isStandby: true,
  desiredState: "ready",
  standby: { lastRunAtMs: DUE_MS - DAY_MS, nodeIds: ["peer"] },
};
const ready: TaskRecord = { status: { state: "ready", atMs: 0, message: "prepared" } };
const finished: TaskRecord = {
  status: { state: "complete", atMs: DUE_MS + 1_000, message: "finished" },
  again: { endedAtMs: 0, startsMs: [], runAtMs: DUE_MS, isStandby: true },
  overAtMs: DUE_MS + 1_000,
};
const peer = (set: Partial<JobReport>): JobReport[] => [
  { serviceId: job.serviceId, slot: 1, isActive: false, lastRunAtMs: 0, ...set },
];

/** Returns the task's next record, if it changes. `jobs` is the peer's report. */
function next(
  jobs: JobReport[] | undefined,
  { task = standby, record = ready, nowMs = DUE_MS, isOffline = true } = {},
) {
  const state = record.again ? "exited" : "created";
  const [step] = planTasks({
    tasks: new Map([[task.id, task]]),
    records: new Map([[task.id, record]]),
    networks: new Map(),
    attempts: new Map(),
    busyTaskIds: new Set(),
    attachedNetworkIds: new Set(),
    observed: {
      containers: new Map([[task.id, aContainer({ taskId: task.id, state })]]),
      networks: new Map(),
    },
    dockerNetworkName: ({ id }) => id,
    nowMs,
    aloneFromMs: isOffline ? 0 : undefined,
    peerJobs: new Map(jobs ? [["peer", jobs]] : []),
  }).steps;
  return step?.type === "report" ? step.record : undefined;
}

describe("a standby task", () => {
  test.each([
    ["is unreachable", []],
    ["has a higher rank", peer({ rank: "t3" })],
    ["cannot start its task", peer({})],
    ["runs another slot", peer({ slot: 2, rank: "t1", isActive: true })],
  ])("starts on time if its peer %s", (_, jobs) => {
    expect(next(jobs, { nowMs: DUE_MS - 1 })).toBeUndefined();
    expect(next(jobs)?.again).toMatchObject({ runAtMs: DUE_MS });
  });

  test.each([
    ["is up but reports no jobs, as with managers or an older version", undefined],
    ["has a lower rank", peer({ rank: "t1" })],
    ["is still running the job", peer({ rank: "t3", isActive: true })],
  ])("does not start if its peer %s", (_, jobs) => {
    expect(next(jobs)).toBeUndefined();
  });

  test("does not start while a manager is reachable, or if it could not be prepared", () => {
    expect(next([], { isOffline: false })).toBeUndefined();
    const record = { status: { ...ready.status, state: "rejected" } } as const;
    expect(next([], { record })).toBeUndefined();
  });

  test("does not repeat a run of its own or of another node, unless the other clock is far off", () => {
    const nowMs = DUE_MS + 60_000;
    expect(next([], { record: finished, nowMs })).toBeUndefined();
    expect(next([], { record: finished, nowMs: DUE_MS + DAY_MS })?.status.state).toBe("starting");
    expect(next([], { record: { ...ready, otherRunAtMs: DUE_MS }, nowMs })).toBeUndefined();
    expect(next([], { record: { ...ready, otherRunAtMs: DUE_MS + 400 * DAY_MS } })).toBeDefined();
  });

  test("retries its failed run, and counts as active meanwhile", () => {
    const record = { ...finished, status: { ...finished.status, state: "failed" } } as const;
    const local = { tasks: new Map([["t2", standby]]), records: new Map([["t2", record]]) };
    expect(jobReports({ ...local, nowMs: DUE_MS + 2_000 })).toMatchObject([{ isActive: true }]);
    expect(next([], { record, nowMs: DUE_MS + 60_000 })?.again?.runAtMs).toBe(DUE_MS);
  });

  test("is reported as ready after a run, until it is removed", () => {
    expect(reportedStatus(finished).state).toBe("ready");
    const record = next([], { task: { ...standby, desiredState: "remove" }, record: finished });
    expect(record && reportedStatus(record).state).toBe("shutdown");
  });
});

test("the task of the last run repeats it only if the job has no standby task", () => {
  const task: AssignedTask = { ...job, jobIteration: 1, desiredState: "complete" };
  const record = { status: finished.status, overAtMs: DUE_MS - DAY_MS };
  expect(next(undefined, { task, record })?.again?.runAtMs).toBe(DUE_MS);
  expect(next([], { task: { ...task, hasStandby: true }, record })).toBeUndefined();
});

test("a standby task does not start on a host whose clock is far behind the last run", () => {
  expect(next([], { nowMs: DUE_MS - 30 * DAY_MS })).toBeUndefined();
});
