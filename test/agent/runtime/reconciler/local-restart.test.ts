import { describe, expect, test } from "bun:test";
import {
  planLocalRestart,
  reportedStatus,
} from "../../../../agent/runtime/reconciler/local-restart.ts";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import { createRebootDetector } from "../../../../agent/runtime/reconciler/reboot-detection.ts";
import { aContainer, aTask } from "./wanted.ts";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
/** 02:00 UTC. */
const MADE_MS = Date.parse("2026-05-04T02:00:00Z");

describe("planLocalRestart()", () => {
  const job = aTask("job", {
    jobIteration: 1,
    desiredState: "complete",
    createdAtMs: MADE_MS,
    serviceLabels: { "shoal.schedule": "0 3 * * *" },
  });
  const over = (set: Partial<TaskRecord>): TaskRecord => ({
    status: { state: "complete", atMs: MADE_MS + 5_000, message: "finished" },
    ...set,
  });
  /** `timeMs` is the cluster's time. */
  const at = (timeMs: number, aheadMs: number) => ({
    fromMs: 0,
    nowMs: timeMs + aheadMs,
    aheadMs,
    container: aContainer({ taskId: "job", state: "exited" }),
  });

  test.each([
    ["right", 0],
    ["at 1970", -MADE_MS],
    ["years ahead", 800 * DAY_MS],
    ["an hour ahead, as of another time zone", HOUR_MS],
  ])("a cron job runs on schedule on a host whose clock is %s", (_, aheadMs) => {
    const record = over({ overAtMs: MADE_MS + 5_000 });
    const dueMs = MADE_MS + HOUR_MS;
    expect(planLocalRestart(job, record, at(MADE_MS + 10_000, aheadMs))).toEqual({
      atMs: dueMs + aheadMs,
    });
    const begun = planLocalRestart(job, record, at(dueMs, aheadMs));
    expect(begun).toMatchObject({
      record: {
        again: { runAtMs: dueMs },
        status: { startedAgain: { why: "the scheduled run was due" } },
      },
    });
    // The end time is cleared until the new run has finished.
    expect(begun).not.toHaveProperty("record.overAtMs");
  });

  test("a task stopped by a reboot restarts at once without using an attempt; a failed task keeps its delay", () => {
    const policy = { Condition: "on-failure", MaxAttempts: 1, Delay: 60_000_000_000 } as const;
    const base = aTask("web");
    const web = { ...base, spec: { ...base.spec, RestartPolicy: policy } };
    const failed = { status: { state: "failed", atMs: MADE_MS, message: "started" } } as const;
    const now = at(MADE_MS, 0);
    expect(planLocalRestart(web, failed, now)).toEqual({ atMs: MADE_MS + 60_000 });
    const withHost = { ...failed, hasEndedWithHost: true } as const;
    const again = planLocalRestart(web, withHost, now);
    expect(again).toMatchObject({
      record: {
        again: { startsMs: [] },
        status: { startedAgain: { why: "the host rebooted" } },
      },
    });
    expect(again).not.toHaveProperty("record.hasEndedWithHost");
    // After a reboot the exit code is ignored, except for a job.
    const done = { ...withHost, status: { ...failed.status, state: "complete" } } as const;
    expect(planLocalRestart(web, done, now)).toHaveProperty("record");
    expect(planLocalRestart({ ...web, jobIteration: 1 }, done, now)).toBeUndefined();
    const never = { ...web, spec: { ...web.spec, RestartPolicy: { Condition: "none" } } } as const;
    expect(planLocalRestart(never, withHost, now)).toBeUndefined();
  });

  test("after a boot, a stateful task on network storage waits for the managers", () => {
    const status = { state: "failed", atMs: MADE_MS, message: "started" } as const;
    const serviceLabels = { "shoal.stateful": "true" };
    const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
    const container = { Mounts: [{ Type: "volume", Source: "data", VolumeOptions }] };
    const tasks = [
      aTask("nfs", { serviceLabels, container }),
      aTask("bound", { serviceLabels, expectedVolumes: [{ name: "d", epoch: 1, isRemote: true }] }),
      aTask("local", { serviceLabels, expectedVolumes: [{ name: "d", epoch: 1 }] }),
      aTask("stateless", { container }),
    ];
    const restarted = (record: TaskRecord) =>
      tasks.filter((it) => planLocalRestart(it, record, at(MADE_MS, 0))).map(({ id }) => id);
    expect(restarted({ status, hasEndedWithHost: true })).toEqual(["local", "stateless"]);
    expect(restarted({ status })).toHaveLength(4);
    const all = new Map<string, TaskRecord>([["crashed", { status }]]);
    createRebootDetector({ all, put: (id, record) => void all.set(id, record) });
    expect(restarted(all.get("crashed") ?? expect.unreachable())).toEqual(["local", "stateless"]);
  });

  test.each([
    [["/var/lib/mysql"], false],
    [["/backups"], true],
  ])(
    "after a boot, a database server with the remote paths %j restarts: %p",
    (remoteTargets, restarts) => {
      const status = { state: "failed", atMs: MADE_MS, message: "started", remoteTargets } as const;
      const Mounts = ["/var/lib/mysql", "/backups"].map((Target) => ({
        Type: "bind",
        Source: `/mnt${Target}`,
        Target,
      }));
      const task = aTask("db", { container: { Mounts } });
      const decision = planLocalRestart(task, { status, hasEndedWithHost: true }, at(MADE_MS, 0));
      expect(decision !== undefined).toBe(restarts);
    },
  );

  test("a task that the managers have started to withdraw is not restarted", () => {
    const web = aTask("web");
    const record = {
      status: { state: "failed", atMs: MADE_MS, message: "started" },
      hasEndedWithHost: true,
    } as const;
    expect(planLocalRestart(web, record, at(MADE_MS, 0))).toHaveProperty("record");
    // Its slot and addresses may belong to another task by now.
    expect(planLocalRestart({ ...web, isLeaving: true }, record, at(MADE_MS, 0))).toBeUndefined();
  });

  test.each([
    ["started", { state: "running", hasExited: true }],
    ["starting", { state: "starting" }],
  ])("a restarting task that failed with the message %p is reported as %j", (message, reported) => {
    const failed = over({ status: { state: "failed", atMs: MADE_MS, message } });
    const decision = planLocalRestart(aTask("web"), failed, at(MADE_MS + HOUR_MS, 0));
    const { record } = decision as { record: TaskRecord };
    expect(reportedStatus(record)).toMatchObject(reported);
    const running = { ...record.status, state: "running" } as const;
    expect(reportedStatus({ ...record, status: running })).not.toHaveProperty("hasExited");
  });

  test("a last run in the future, after the clock was set back, counts as now", () => {
    const record = over({ overAtMs: MADE_MS + 800 * DAY_MS });
    const again = planLocalRestart(job, record, at(MADE_MS, 0));
    expect(again).toEqual({ record: { ...record, overAtMs: MADE_MS } });
    const { record: next } = again as { record: TaskRecord };
    expect(planLocalRestart(job, next, at(MADE_MS, 0))).toEqual({ atMs: MADE_MS + HOUR_MS });
  });
});
