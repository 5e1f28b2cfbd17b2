import { describe, expect, test } from "bun:test";
import { stopForShutdown } from "../../../../agent/runtime/reconciler/host-shutdown.ts";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import {
  type HostShutdown,
  stepTask,
  type TaskSituation,
} from "../../../../agent/runtime/reconciler/task-step.ts";
import type { TaskState } from "../../../../core/objects/task.ts";
import { aContainer, aTask } from "./wanted.ts";

const inState = (state: TaskState, marks: Partial<TaskRecord> = {}): TaskRecord => ({
  status: { state, atMs: 1, message: state },
  ...marks,
});
const exited = (exitCode: number) => aContainer({ state: "exited", pid: 0, exitCode });
const job = aTask("t1", { jobIteration: 0, desiredState: "complete" });

function stepOf(given: Partial<TaskSituation>) {
  const networks = { wantedDockerNetworks: [], missingDockerNetworks: [] };
  return stepTask("t1", { task: aTask("t1"), ...networks, nowMs: 100_000, ...given }).step;
}
function statusOf(given: Partial<TaskSituation>) {
  const step = stepOf(given);
  return step?.type === "report" ? step.record.status : undefined;
}

describe("while the host shuts down", () => {
  const hostShutdown = "stopping";

  test("a running container is marked and then stopped, and its exit is not reported", () => {
    const container = aContainer({});
    const record = inState("running");
    expect(stepOf({ hostShutdown: "draining", record, container })).toBeUndefined();
    const marked = { ...record, isStoppedForHost: true } as const;
    expect(stepOf({ hostShutdown, record, container })).toMatchObject({ record: marked });
    expect(stepOf({ hostShutdown, record: marked, container })?.type).toBe("stop");
    expect(stepOf({ hostShutdown, record: marked, container: exited(0) })).toBeUndefined();
  });

  test("no container is created, started or restarted", () => {
    const container = aContainer({ state: "created", pid: 0 });
    expect(stepOf({ hostShutdown, record: inState("preparing") })).toBeUndefined();
    expect(stepOf({ hostShutdown, record: inState("starting"), container })).toBeUndefined();
    const offline = { record: inState("failed"), container: exited(1), aloneFromMs: 0 };
    expect(statusOf(offline)?.state).toBe("starting");
    expect(stepOf({ ...offline, hostShutdown })).toBeUndefined();
  });

  test("a job that finishes by itself is complete", () => {
    const given = { task: job, record: inState("running"), container: exited(0) };
    expect(statusOf({ ...given, hostShutdown })?.state).toBe("complete");
  });

  test("the wait ends at once if the engine is down, and names the containers that still run", async () => {
    const stages: HostShutdown[] = [];
    const containers: ObservedContainer[] = [aContainer({ name: "web.1", stopGraceSeconds: 600 })];
    const left = await stopForShutdown({
      set: {
        now: () => ({
          tasks: new Map(),
          networks: new Map(),
          secrets: new Map(),
          configs: new Map(),
        }),
      },
      running: () => containers,
      isBusy: () => false,
      isOffline: () => false,
      isEngineDown: () => true,
      drainConnections: undefined,
      enter: (stage) => stages.push(stage),
    });
    expect({ left, stages }).toEqual({ left: ["web.1"], stages: ["draining", "stopping"] });
  });
});

describe("after the boot", () => {
  const interrupted = { state: "failed", isInterrupted: true };

  test.each(["starting", "running"] as const)(
    "a %s task that was stopped fails despite exit code 0",
    (state) => {
      for (const marks of [{ isStoppedForHost: true }, { hasEndedWithHost: true }] as const) {
        const given = { record: inState(state, marks), container: exited(0) };
        expect(statusOf(given)).toMatchObject(interrupted);
      }
    },
  );

  test("a job with exit code 0 fails only if the node is known to have stopped it", () => {
    const after = (marks: Partial<TaskRecord>, exitCode: number) =>
      statusOf({ task: job, record: inState("running", marks), container: exited(exitCode) });
    expect(after({ isStoppedForHost: true }, 0)).toMatchObject(interrupted);
    expect(after({ hasEndedWithHost: true }, 255)).toMatchObject(interrupted);
    expect(after({ hasEndedWithHost: true }, 0)?.state).toBe("complete");
  });

  test("a task that restarts without a manager forgets the shutdown", () => {
    const status = { state: "failed", atMs: 99_999, message: "", isInterrupted: true } as const;
    const record = { status, isStoppedForHost: true } as const;
    const step = stepOf({ record, container: exited(0), aloneFromMs: 0 });
    expect(step).toMatchObject({ record: { status: { state: "starting" } } });
    expect(JSON.stringify(step)).not.toMatch(/isInterrupted|isStoppedForHost/);
  });
});
