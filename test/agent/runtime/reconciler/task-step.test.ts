import { describe, expect, test } from "bun:test";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import {
  type Attempt,
  PREPARE_WAIT_MS,
  RATE_LIMIT_WAIT_MS,
  stepTask,
} from "../../../../agent/runtime/reconciler/task-step.ts";
import type { DesiredState, TaskState } from "../../../../core/objects/task.ts";
import { aContainer, aTask } from "./wanted.ts";

const NOW_MS = 100_000;

function anAttempt(step: Attempt["step"], set: Partial<Attempt> = {}): Attempt {
  const times = { firstAtMs: NOW_MS - 100, atMs: NOW_MS - 100 };
  return { step, message: "no", isFatal: false, isEngineAway: false, count: 1, ...times, ...set };
}

type Given = {
  missingDockerNetworks?: string[];
  state: TaskState;
  desired?: DesiredState;
  container?: Partial<ObservedContainer>;
  attempt?: Attempt;
  isUnhealthy?: boolean;
};

/** Formats stepTask()'s decision as one short line. */
function decide({
  state,
  desired = "running",
  container,
  attempt,
  isUnhealthy,
  missingDockerNetworks = [],
}: Given): string {
  const record: TaskRecord = {
    status: {
      state,
      atMs: 1,
      message: `in ${state}`,
      ...(container ? { container: { id: "c1", pid: 7, exitCode: 0 } } : {}),
    },
    ...(isUnhealthy ? { isUnhealthy } : {}),
  };
  const { step, wakeAtMs } = stepTask("t1", {
    task: aTask("t1", { desiredState: desired }),
    record,
    container: container ? aContainer(container) : undefined,
    attempt,
    wantedDockerNetworks: ["alpha"],
    missingDockerNetworks,
    nowMs: NOW_MS,
  });
  if (wakeAtMs !== undefined) return `wait ${wakeAtMs - NOW_MS}`;
  if (step?.type !== "report") return step?.type ?? "nothing";
  const { status } = step.record;
  const mark = step.record.isUnhealthy && !isUnhealthy ? " (marked unhealthy)" : "";
  const text = [status.state, status.message, status.err].filter(Boolean).join(" | ");
  return `report ${text}${mark}`;
}

const created = { state: "created", pid: 0 } as const;
const exited = (exitCode: number) =>
  ({ state: "exited", pid: 0, exitCode, finishedAtMs: 50 }) as const;

describe("stepTask()", () => {
  const table: [string, Given, string][] = [
    ["assigned", { state: "assigned" }, "report accepted | accepted"],
    ["accepted", { state: "accepted" }, "report preparing | preparing"],
    ["preparing, no container", { state: "preparing" }, "prepare"],
    ["preparing, created", { state: "preparing", container: created }, "report ready | prepared"],
    [
      "preparing, a network attachment is missing",
      { state: "preparing", container: { ...created, dockerNetworks: [] } },
      "prepare",
    ],
    [
      "preparing, adopted while it runs",
      { state: "preparing", container: {} },
      "report ready | prepared",
    ],
    [
      "preparing, failed for good",
      { state: "preparing", attempt: anAttempt("prepare", { isFatal: true, message: "No such" }) },
      "report rejected | in preparing | No such",
    ],
    [
      "preparing, waits for something",
      { state: "preparing", attempt: anAttempt("prepare") },
      "wait 400",
    ],
    [
      "preparing, has waited long enough",
      {
        state: "preparing",
        attempt: anAttempt("prepare", { firstAtMs: NOW_MS - PREPARE_WAIT_MS }),
      },
      "report rejected | in preparing | no",
    ],
    [
      "preparing, waits longer for a registry's rate limit",
      {
        state: "preparing",
        attempt: anAttempt("prepare", { isRateLimited: true, firstAtMs: NOW_MS - PREPARE_WAIT_MS }),
      },
      "wait 400",
    ],
    [
      "preparing, has waited long enough for a registry's rate limit",
      {
        state: "preparing",
        attempt: anAttempt("prepare", {
          isRateLimited: true,
          firstAtMs: NOW_MS - RATE_LIMIT_WAIT_MS,
        }),
      },
      "report rejected | in preparing | no",
    ],
    [
      "preparing, after a long engine outage",
      {
        state: "preparing",
        attempt: anAttempt("prepare", { isEngineAway: true, firstAtMs: 0, atMs: 0 }),
      },
      "prepare",
    ],
    ["ready, held back", { state: "ready", desired: "ready", container: created }, "nothing"],
    [
      "ready, desired running",
      { state: "ready", container: created },
      "report starting | starting",
    ],
    ["ready, container gone", { state: "ready", desired: "ready" }, "prepare"],
    [
      "ready, container gone and cannot be recreated",
      { state: "ready", attempt: anAttempt("prepare", { isFatal: true, message: "No such" }) },
      "report rejected | in ready | No such",
    ],
    [
      "starting, its network pruned",
      { state: "starting", container: created, missingDockerNetworks: ["alpha"] },
      "prepare",
    ],
    ["starting, created", { state: "starting", container: created }, "start"],
    [
      "starting, cannot be started",
      {
        state: "starting",
        container: created,
        attempt: anAttempt("start", { isFatal: true, message: "exec" }),
      },
      "report failed | in starting | exec",
    ],
    [
      "starting, container gone",
      { state: "starting" },
      "report failed | in starting | No such container: web.1.t1",
    ],
    [
      "starting, container gone before its start",
      { state: "starting", attempt: anAttempt("start", { isContainerGone: true }) },
      "prepare",
    ],
    ["starting, runs", { state: "starting", container: {} }, "report running | started"],
    [
      "starting, not healthy yet",
      { state: "starting", container: { health: "starting" } },
      "nothing",
    ],
    [
      "starting, healthy",
      { state: "starting", container: { health: "healthy" } },
      "report running | started",
    ],
    [
      "starting, unhealthy",
      { state: "starting", container: { health: "unhealthy" } },
      "report starting | in starting (marked unhealthy)",
    ],
    [
      "starting, marked unhealthy",
      { state: "starting", container: { health: "unhealthy" }, isUnhealthy: true },
      "stop",
    ],
    [
      "starting, has ended at once",
      { state: "starting", container: exited(0) },
      "report running | started",
    ],
    [
      "starting, has ended before it was healthy",
      { state: "starting", container: { ...exited(1), health: "unhealthy" } },
      "report failed | in starting | task: non-zero exit (1)",
    ],
    ["running", { state: "running", container: {} }, "nothing"],
    [
      "running, other pid",
      { state: "running", container: { pid: 8 } },
      "report running | in running",
    ],
    [
      "running, unhealthy",
      { state: "running", container: { health: "unhealthy" } },
      "report running | in running (marked unhealthy)",
    ],
    [
      "running, stopped for bad health",
      { state: "running", container: exited(137), isUnhealthy: true },
      "report failed | in running | task: non-zero exit (137): dockerexec: unhealthy container",
    ],
    [
      "running, stopped for bad health, exit 0",
      { state: "running", container: exited(0), isUnhealthy: true },
      "report failed | in running | dockerexec: unhealthy container",
    ],
    ["running, exit 0", { state: "running", container: exited(0) }, "report complete | finished"],
    [
      "running, exit 1",
      { state: "running", container: exited(1) },
      "report failed | in running | task: non-zero exit (1)",
    ],
    [
      "running, container gone",
      { state: "running" },
      "report failed | in running | No such container: web.1.t1",
    ],
    ["a job runs", { state: "running", desired: "complete", container: {} }, "nothing"],
    ["shutdown, runs", { state: "running", desired: "shutdown", container: {} }, "stop"],
    [
      "shutdown, a stop failed just now",
      { state: "running", desired: "shutdown", container: {}, attempt: anAttempt("stop") },
      "wait 400",
    ],
    [
      "shutdown, exited",
      { state: "running", desired: "shutdown", container: exited(0) },
      "report shutdown | shutdown",
    ],
    [
      "shutdown, an earlier start request may still take effect",
      { state: "starting", desired: "shutdown", container: created },
      "remove",
    ],
    [
      "shutdown, the container that might have started is gone",
      { state: "starting", desired: "shutdown" },
      "report shutdown | shutdown",
    ],
    [
      "shutdown, ran briefly and keeps its logs",
      { state: "starting", desired: "shutdown", container: exited(1) },
      "report shutdown | shutdown",
    ],
    [
      "shutdown, no start was requested",
      { state: "ready", desired: "shutdown", container: created },
      "report shutdown | shutdown",
    ],
    [
      "shutdown, never prepared",
      { state: "accepted", desired: "shutdown" },
      "report shutdown | shutdown",
    ],
    ["remove, runs", { state: "running", desired: "remove", container: {} }, "stop"],
    ["complete stays so when shut down", { state: "complete", desired: "shutdown" }, "nothing"],
    ["dead, kept", { state: "failed", container: exited(1) }, "nothing"],
    ["dead, but runs", { state: "failed", container: {} }, "stop"],
    ["orphaned, still runs", { state: "orphaned", container: {} }, "stop"],
  ];
  test.each(table)("%s", (_name, given, expected) => {
    expect(decide(given)).toBe(expected);
  });

  test("an exit is reported with the container's exit time", () => {
    const { step } = stepTask("t1", {
      task: aTask("t1"),
      record: { status: { state: "running", atMs: 1, message: "started" } },
      container: aContainer(exited(0)),
      wantedDockerNetworks: [],
      missingDockerNetworks: [],
      nowMs: NOW_MS,
    });
    expect(step).toMatchObject({ record: { status: { atMs: 50, container: { exitCode: 0 } } } });
  });

  test("the managers' status wins when it is more advanced than the local status", () => {
    const status = { state: "rejected", atMs: 5, message: "task rejected by constraint enforcer" };
    const { step } = stepTask("t1", {
      task: aTask("t1", { status: { ...status, state: "rejected" } }),
      record: { status: { state: "running", atMs: 1, message: "started" } },
      container: aContainer(),
      wantedDockerNetworks: [],
      missingDockerNetworks: [],
      nowMs: NOW_MS,
    });
    expect(step?.type).toBe("stop");
  });

  test("an unassigned task is stopped, removed and forgotten", () => {
    const steps = [aContainer(), aContainer(exited(0)), undefined].map(
      (container) =>
        stepTask("t1", {
          container,
          wantedDockerNetworks: [],
          missingDockerNetworks: [],
          nowMs: NOW_MS,
        }).step?.type,
    );
    expect(steps).toEqual(["stop", "remove", "forget"]);
  });
});

test("a container keeps its image's volumes if it has run, and no record says whether it was stateful", () => {
  const removal = (container: Partial<ObservedContainer>, record?: TaskRecord) =>
    stepTask("t1", {
      container: aContainer(container),
      record,
      wantedDockerNetworks: [],
      missingDockerNetworks: [],
      nowMs: NOW_MS,
    }).step;
  const plain = { type: "remove", taskId: "t1", containerId: "c1" } as const;
  const data = { unlistedPaths: ["/data"] };
  const status = { state: "shutdown", atMs: 1, message: "" } as const;
  expect(removal({ ...exited(0), ...data })).toEqual({ ...plain, keepsVolumes: true });
  expect(removal({ ...exited(0), ...data }, { status })).toEqual(plain);
  expect(removal({ ...created, ...data })).toEqual(plain);
  expect(removal(exited(0))).toEqual(plain);
});

test("a warning is shown as the error of a live task, but not of a dead task", () => {
  const record = (state: TaskState): TaskRecord => ({
    status: { state, atMs: 1, message: state },
    warning: "volume data is used as it is",
  });
  const next = (state: TaskState, container: Partial<ObservedContainer>) => {
    const { step } = stepTask("t1", {
      task: aTask("t1"),
      record: record(state),
      container: aContainer({ dockerNetworks: [], ...container }),
      wantedDockerNetworks: [],
      missingDockerNetworks: [],
      nowMs: NOW_MS,
    });
    return step?.type === "report" ? step.record.status : undefined;
  };
  const ready = next("preparing", { state: "created" });
  expect(ready).toMatchObject({ state: "ready", err: "volume data is used as it is" });
  const running = next("starting", { state: "running", health: "healthy" });
  expect(running).toMatchObject({ state: "running", err: "volume data is used as it is" });
  const ended = next("running", { state: "exited", exitCode: 0 });
  expect(ended?.state).toBe("complete");
  expect(ended).not.toHaveProperty("err");
});

test("an error that retries do not cure reaches the task's status", () => {
  const times = { firstAtMs: NOW_MS - 5_000, message: "Pool overlaps" };
  expect(decide({ state: "preparing", attempt: anAttempt("prepare", times) })).toContain(
    "Pool overlaps",
  );
  const container = { state: "created" as const, dockerNetworks: ["alpha"] };
  expect(decide({ state: "starting", container, attempt: anAttempt("start", times) })).toContain(
    "Pool overlaps",
  );
});

test("a running task reports that it has lost its network, and that it has it again", () => {
  let record: TaskRecord = { status: { state: "running", atMs: 1, message: "started" } };
  const lost = [["alpha"], [], ["alpha"]].map((dockerNetworks) => {
    const { step } = stepTask("t1", {
      task: aTask("t1"),
      record,
      container: aContainer({ dockerNetworks }),
      wantedDockerNetworks: ["alpha"],
      missingDockerNetworks: [],
      nowMs: NOW_MS,
    });
    if (step?.type === "report") record = step.record;
    return record.status.lostNetwork;
  });
  expect(lost).toEqual([undefined, "alpha", undefined]);
});
