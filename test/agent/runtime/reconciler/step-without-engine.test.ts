import { describe, expect, test } from "bun:test";
import {
  EXIT_CODE_WAIT_MS,
  JOB_EXIT_CODE_WAIT_MS,
  type ProcessSituation,
  stepWithoutEngine,
} from "../../../../agent/runtime/reconciler/step-without-engine.ts";
import { stepTask } from "../../../../agent/runtime/reconciler/task-step.ts";
import type { RestartPolicy, Task, TaskState } from "../../../../core/objects/task.ts";
import { aContainer, aTask } from "./wanted.ts";

function decide(task: Task, state: TaskState, given: Partial<ProcessSituation>): string {
  const record = { status: { state, atMs: 1, message: state }, process: { pid: 7, startedAt: "" } };
  const situation = {
    exitedForMs: undefined,
    isEngineDown: true,
    stopsContainers: false,
    nowMs: 9,
  };
  const next = stepWithoutEngine(task, record, { ...situation, ...given });
  if (!next) return "unchanged";
  return next.status.hasExited ? "withdrawn" : next.status.state;
}

const web = aTask("t1");
const job = aTask("t1", { jobIteration: 0, desiredState: "complete" });
const restarting = (Condition: NonNullable<RestartPolicy["Condition"]>): Task => ({
  ...web,
  spec: { ...web.spec, RestartPolicy: { Condition } },
});

describe("stepWithoutEngine()", () => {
  test("leaves a running process alone, even if the engine is about to stop it", () => {
    expect(decide(web, "running", { stopsContainers: true })).toBe("unchanged");
  });

  test("withdraws an exited task at once, and then fails it", () => {
    expect(decide(web, "running", { exitedForMs: 0 })).toBe("withdrawn");
    expect(decide(web, "running", { exitedForMs: 1_000 })).toBe("failed");
    expect(decide(web, "starting", { exitedForMs: 1_000 })).toBe("failed");
  });

  test("waits a limited time for a working engine to report the exit", () => {
    const after = (exitedForMs: number) =>
      decide(web, "running", { exitedForMs, isEngineDown: false });
    expect([0, 5_000, EXIT_CODE_WAIT_MS].map(after)).toEqual(["unchanged", "withdrawn", "failed"]);
  });

  test("waits for the exit code if the restart policy depends on it", () => {
    for (const task of [restarting("on-failure"), restarting("none")]) {
      expect(decide(task, "running", { exitedForMs: EXIT_CODE_WAIT_MS - 1 })).toBe("withdrawn");
      expect(decide(task, "running", { exitedForMs: EXIT_CODE_WAIT_MS })).toBe("failed");
    }
    expect(decide(job, "running", { exitedForMs: JOB_EXIT_CODE_WAIT_MS - 1 })).toBe("withdrawn");
    expect(decide(job, "running", { exitedForMs: JOB_EXIT_CODE_WAIT_MS })).toBe("failed");
  });

  test("does not wait for the exit code of a service that the engine stopped", () => {
    const stopped = { exitedForMs: 1_000, stopsContainers: true };
    expect(decide(restarting("on-failure"), "running", stopped)).toBe("failed");
    expect(decide(job, "running", stopped)).toBe("withdrawn");
    expect(decide(job, "running", { ...stopped, wasSignalled: true })).toBe("failed");
  });

  test("reports a task that a host shutdown stopped as interrupted, if the engine does not come up", () => {
    const status = { state: "running", atMs: 1, message: "started" } as const;
    const situation = { exitedForMs: 1_000, isEngineDown: true, stopsContainers: false, nowMs: 9 };
    const next = stepWithoutEngine(job, { status, isStoppedForHost: true }, situation);
    expect(next?.status).toMatchObject({ state: "failed", isInterrupted: true });
  });

  test("fails a container that started just before the engine stopped, but not one started after it", () => {
    const task = restarting("on-failure");
    const record = stepWithoutEngine(
      task,
      { status: { state: "starting", atMs: 1, message: "starting" } },
      { exitedForMs: undefined, isEngineDown: true, stopsContainers: true, nowMs: 500 },
    );
    if (!record) throw new Error("The engine's stop was not recorded");
    const endOf = (startedAtMs: number) => {
      const { step } = stepTask("t1", {
        task,
        record: { ...record, status: { ...record.status, state: "running" } },
        container: aContainer({ state: "exited", exitCode: 0, startedAtMs }),
        wantedDockerNetworks: [],
        missingDockerNetworks: [],
        nowMs: 900,
      });
      return step?.type === "report" ? step.record.status.state : step?.type;
    };
    expect([400, 600].map(endOf)).toEqual(["failed", "complete"]);
  });

  test("confirms a shutdown only if no container can be running", () => {
    const unwanted = aTask("t1", { desiredState: "shutdown" });
    expect(decide(unwanted, "ready", {})).toBe("shutdown");
    expect(decide(unwanted, "starting", {})).toBe("unchanged");
    expect(decide(unwanted, "running", {})).toBe("unchanged");
    expect(decide(unwanted, "running", { exitedForMs: 0 })).toBe("shutdown");
  });
});
