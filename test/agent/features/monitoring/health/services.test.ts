import { describe, expect, test } from "bun:test";
import {
  alertsBySubject,
  nodeStatus,
  serviceStatus,
  taskStatus,
} from "../../../../../agent/features/monitoring/health/status.ts";
import type {
  OverviewJob,
  OverviewService,
  OverviewUpdate,
} from "../../../../../agent/specs/overview.ts";
import {
  createPoller,
  DAY,
  evaluate,
  failure,
  MINUTE,
  NOW,
  node,
  oldService,
  outline,
  service,
  task,
  titles,
} from "./fixtures.ts";

const update = (state: string, set: Partial<OverviewUpdate> = {}): OverviewUpdate => ({
  state,
  message: state,
  startedAtMs: NOW - MINUTE,
  updated: 1,
  total: 2,
  ...set,
});
const job = (
  result: NonNullable<OverviewJob["lastRun"]>["result"],
  set: Partial<OverviewService> = {},
  cron: OverviewJob = {},
) =>
  service("job", {
    mode: "replicated-job",
    running: 0,
    wanted: 1,
    job: { lastRun: { startedAtMs: NOW - DAY, result }, ...cron },
    ...set,
  });
const loop = { firstAtMs: NOW - 15_000, lastAtMs: NOW - 1_000, replicas: 2 };

describe("services", () => {
  test("raise no alert while they start, update, rest or have finished", () => {
    const services = [
      service("web"),
      service("new", { running: 0 }),
      service("empty", { running: 0, changedAtMs: NOW }),
      service("off", { running: 0, wanted: 0, repeatedExits: loop }),
      service("rolling", { running: 1, update: update("updating") }),
      service("canary", {
        update: update("updating", { startedAtMs: NOW - DAY, isAwaitingPromotion: true }),
      }),
      service("setup", { running: 0, idle: 2 }),
      service("rebooted", { running: 1, failures: [failure(1, { isInterrupted: true })] }),
      service("port", { running: 1 }),
      service("exited", { running: 0, wanted: 1 }),
      service("ordered", { running: 1 }),
      job("succeeded"),
    ];
    const tasks = [
      task("new.1", "preparing"),
      task("rolling.1", "ready"),
      task("rebooted.1", "starting"),
      task("exited.1", "running"),
      task("ordered.1", "running", { sinceMs: NOW }),
      task("port.1", "pending"),
      task("port.1", "running", { desired: "shutdown" }),
    ];
    expect(evaluate({ services, tasks })).toEqual({ alerts: [], unknown: [] });
  });

  test("are unavailable once a task has waited too long", () => {
    const services = [service("web", { running: 1 })];
    const waiting = (state: string, agoMs: number) =>
      evaluate({
        services,
        tasks: [task("web.2", state, { sinceMs: NOW - agoMs, message: "no suitable node" })],
      }).alerts;
    expect(waiting("pending", 29_000)).toEqual([]);
    expect(waiting("pending", 31_000)).toMatchObject([
      { title: "web has 1 of 2 tasks running", reason: "web.2: no suitable node" },
    ]);
    expect(waiting("starting", 4 * MINUTE)).toEqual([]);
    expect(waiting("starting", 6 * MINUTE)).toHaveLength(1);
  });

  test("stay unavailable until their tasks run", () => {
    const poll = createPoller();
    const services = [service("web", { running: 0 })];
    poll({ services, tasks: [task("web.1", "pending")] });
    expect(
      outline(poll({ services, tasks: [task("web.1", "preparing", { sinceMs: NOW })] })),
    ).toEqual(["critical: web is not running"]);
    expect(outline(poll({ services: [service("web")] }))).toEqual([]);
  });

  test.each<[string, Partial<OverviewService>, string[]]>([
    ["a paused update", { update: update("paused") }, []],
    ["a lack of memory", { failures: [failure(1_000, { isOomKilled: true })] }, []],
    ["an outage", { running: 0, update: update("paused") }, ["critical: web is not running"]],
    ["a lost task", { running: 1, update: update("paused") }, ["critical: web is not running"]],
  ])("that an update restarts after %s are unavailable only if they were", (_, set, expected) => {
    const poll = createPoller();
    expect(poll({ services: [service("web", set)] }).alerts).toHaveLength(1);
    const services = [service("web", { running: 0, update: update("updating") })];
    const tasks = [task("web.1", "starting", { sinceMs: NOW })];
    expect(outline(poll({ services, tasks }, 1_000))).toEqual(expected);
    expect(outline(poll({ services, tasks }, 6 * MINUTE))).toEqual([
      "critical: web is not running",
    ]);
  });

  test("are unavailable when the restart policy has given up", () => {
    expect(
      evaluate({ services: [service("web", { running: 0, failures: [failure(DAY)] })] }).alerts,
    ).toMatchObject([
      {
        severity: "critical",
        reason: expect.stringMatching(/^web.1 on h3: task: non-zero.*no further attempt/),
        failedTaskId: `t${DAY}`,
      },
    ]);
  });

  test("a task that a backup has held back gets a moment to be scheduled", () => {
    const poll = createPoller();
    poll({
      services: [service("db", { running: 1, idle: 1 })],
      tasks: [task("db.1", "pending", { isIdle: true })],
    });
    const released = {
      services: [service("db", { running: 1 })],
      tasks: [task("db.1", "pending")],
    };
    expect(outline(poll(released, 1_000))).toEqual([]);
    expect(outline(poll(released, 11_000))).toHaveLength(1);
  });

  test("stopping a failing slot ends its alert", () => {
    const poll = createPoller();
    poll({ services: [service("db", { running: 1 })], tasks: [task("db.1", "pending")] });
    const tasks = [task("db.1", "pending", { isIdle: true })];
    expect(outline(poll({ services: [service("db", { running: 1, idle: 1 })], tasks }))).toEqual(
      [],
    );
  });

  test("a service that waits for a dependency is that dependency's consequence", () => {
    const web = service("web", { running: 0, dependsOn: ["job"] });
    const tasks = [task("web.1", "pending", { message: "waits for job to complete" })];
    expect(titles({ services: [web, job("running")], tasks })).toEqual([]);
    expect(titles({ services: [web, job("failed")], tasks })).toEqual([
      "critical: Job job failed",
      "  critical: web is not running",
    ]);
    expect(titles({ services: [web], tasks })).toEqual(["critical: web is not running"]);
  });
});

describe("a crash loop", () => {
  const crashing = (running: number) => ({
    services: [service("web", { running, repeatedExits: loop, failures: [failure(1_000)] })],
  });

  test("does not flap while its tasks run briefly, and ends after two quiet minutes", () => {
    const poll = createPoller();
    const first = poll(crashing(0));
    expect(outline(first)).toEqual(["critical: web is in a crash loop"]);
    expect(poll(crashing(2), 5_000)).toEqual(first);
    expect(poll(crashing(1), MINUTE)).toEqual(first);
    expect(poll(crashing(2), 2 * MINUTE).alerts).toEqual([]);
  });

  test.each([
    ["warning", 1, NOW + 30_000],
    ["critical", 2, loop.firstAtMs],
  ])("that is %s passes its age to a paused update only as an outage", (severity, replicas, ms) => {
    const poll = createPoller();
    const repeatedExits = { ...loop, replicas };
    expect(poll({ services: [service("web", { repeatedExits })] }).alerts).toMatchObject([
      { kind: "crash-loop", severity },
    ]);
    const paused = service("web", { update: update("paused"), changedAtMs: NOW + 30_000 });
    expect(poll({ services: [paused] }, MINUTE).alerts).toMatchObject([
      { kind: "update-stuck", sinceMs: ms },
    ]);
  });

  test("that is slow lasts beyond the gap between its exits", () => {
    const repeatedExits = { firstAtMs: NOW - 12 * MINUTE, lastAtMs: NOW - 4 * MINUTE, replicas: 1 };
    expect(titles({ services: [service("web", { repeatedExits })] })).toEqual([
      "warning: web is in a crash loop",
    ]);
  });

  test("continues the alert of an OOM kill", () => {
    const failures = [failure(1_000, { isOomKilled: true })];
    const once = evaluate({ services: [service("web", { failures })] }).alerts;
    const often = evaluate({
      services: [service("web", { failures, repeatedExits: loop })],
    }).alerts;
    expect(once).toMatchObject([{ id: "service/web", kind: "oom-kill", severity: "warning" }]);
    expect(often).toMatchObject([{ id: "service/web", kind: "oom-kill", severity: "critical" }]);
    expect(
      titles({
        services: [service("web", { failures: [failure(11 * MINUTE, { isOomKilled: true })] })],
      }),
    ).toEqual([]);
  });
});

describe("updates", () => {
  test("are stuck when paused, or without progress for five minutes beyond their timeout", () => {
    const of = (state: string, set?: Partial<OverviewUpdate>) =>
      titles({ services: [service("web", { update: update(state, set) })] });
    expect(of("paused")).toEqual(["warning: The update of web is paused"]);
    expect(of("rollback_paused")).toEqual(["warning: The rollback of web is paused"]);
    const startedAtMs = NOW - 16 * MINUTE;
    expect(of("updating", { startedAtMs })).toEqual(["warning: The update of web is stuck"]);
    expect(of("updating", { startedAtMs, progressTimeoutMs: 60 * MINUTE })).toEqual([]);
    expect(
      of("updating", { startedAtMs, batches: [{ atMs: NOW - MINUTE, count: 1, tasks: [] }] }),
    ).toEqual([]);
  });

  test("that could not be rolled back are not advised to be", () => {
    const remedyOf = (set?: Partial<OverviewUpdate>) =>
      evaluate({ services: [service("web", { update: update("paused", set) })] }).alerts[0]?.remedy;
    expect(remedyOf()).toContain("docker service rollback");
    expect(remedyOf({ isRollbackRefused: true })).not.toContain("docker service rollback");
  });

  test("a failed deployment is reported only while a service is broken", () => {
    const deployments = [
      { stack: "shop", revision: 2, atMs: NOW, message: "web exited", serviceIds: ["web"] },
    ];
    expect(titles({ services: [service("web")], deployments })).toEqual([]);
    const report = evaluate({ services: [service("web", { repeatedExits: loop })], deployments });
    expect(outline(report)).toEqual([
      "critical: The deployment of stack shop failed",
      "  critical: web is in a crash loop",
    ]);
    expect(alertsBySubject(report).get("web")?.kind).toBe("crash-loop");
  });

  test("a failed rollback does not advise another", () => {
    const failed = { stack: "shop", revision: 3, atMs: NOW, message: "", serviceIds: ["web"] };
    const remedies = [failed, { ...failed, isRollback: true as const }].map(
      (it) =>
        evaluate({ services: [service("web", { repeatedExits: loop })], deployments: [it] })
          .alerts[0]?.remedy,
    );
    expect(remedies).toEqual([
      'Fix the cause and deploy again, or run "shoal stack rollback shop"',
      "Fix the cause and deploy again",
    ]);
  });
});

describe("jobs", () => {
  test("a failure lasts through the next run, until it succeeds", () => {
    const poll = createPoller();
    expect(outline(poll({ services: [job("running")] }))).toEqual([]);
    expect(outline(poll({ services: [job("failed", { failures: [failure(DAY)] })] }))).toEqual([
      "warning: Job job failed",
    ]);
    expect(outline(poll({ services: [job("running")] }))).toEqual([
      "warning: Job job has not succeeded yet",
    ]);
    expect(outline(poll({ services: [job("succeeded")] }))).toEqual([]);
  });

  test("endless retries and an unschedulable task are alerts", () => {
    expect(titles({ services: [job("running", { repeatedExits: loop })] })).toEqual([
      "warning: Job job keeps failing",
    ]);
    expect(titles({ services: [job("running")], tasks: [task("job.0", "pending")] })).toEqual([
      "warning: Job job cannot start",
    ]);
  });

  test("a missed run is an alert, or the consequence of the node that it needs", () => {
    const due = (minutes: number) => ({
      schedule: "* * * * *",
      nextRunAtMs: NOW - minutes * MINUTE,
    });
    const missed = "warning: Job job missed its schedule";
    expect(titles({ services: [job("succeeded", {}, due(4))] })).toEqual([]);
    expect(titles({ services: [job("succeeded", {}, due(6))] })).toEqual([missed]);
    expect(titles({ services: [job("running", {}, due(59))] })).toEqual([]);
    expect(titles({ services: [job("running", {}, due(61))] })).toEqual([missed]);
    const nodes = [node("h2", { state: "down" })];
    expect(
      titles({ nodes, services: [job("succeeded", { awaitedNodeId: "h2" }, due(6))] }),
    ).toEqual(["critical: h2 is down", `  ${missed}`]);
  });
});

test("the overview of version 0.2.0 gives the same verdicts", () => {
  const failures = [failure(5_000), failure(10_000), failure(15_000)];
  const asJob = { mode: "replicated-job", running: 0, wanted: 1 } as const;
  expect(
    titles({
      services: [
        oldService("web", { failures }),
        oldService("undone", {
          failures,
          update: update("rollback_completed", { startedAtMs: NOW - 4_000 }),
        }),
        oldService("setup", {
          running: 0,
          failures: [failure(DAY, { error: "finished", exitCode: 0 })],
        }),
        oldService("retried", {
          ...asJob,
          completed: 1,
          failures: [failure(1, { name: "retried.0" })],
        }),
        oldService("broken", { ...asJob, failures: [failure(1, { name: "broken.0" })] }),
      ],
      tasks: [task("retried.0", "complete", { desired: "complete" })],
    }),
  ).toEqual(["warning: web is in a crash loop", "warning: Job broken failed"]);
});

test("badges name the state", () => {
  const labels = [
    service("a"),
    service("a", { running: 1 }),
    service("a", { running: 0, wanted: 0 }),
    service("a", { running: 0, idle: 2, completed: 2 }),
    service("a", { update: update("updating") }),
    service("a", { update: update("updating"), isCanary: true }),
    service("a", { update: update("rollback_completed") }),
    job("succeeded"),
    job("succeeded", {}, { schedule: "0 * * * *" }),
    job("failed"),
  ].map((each) => serviceStatus(each, undefined).label);
  expect(labels.join()).toBe(
    "Running,Starting,Stopped,Completed,Updating,Canary,Rolled back,Completed,Scheduled,Failed",
  );
  const nodes = [
    node("h"),
    node("h", { state: "unknown", message: "its agent restarts" }),
    node("h", { state: "unknown", isEngineDown: true }),
    node("h", { state: "disconnected" }),
    node("h", { state: "down", isShutDown: true }),
  ];
  expect(nodes.map((each) => nodeStatus(each).label).join()).toBe(
    "Ready,Restarting,Engine down,Disconnected,Shut down",
  );
  expect(nodes.map((each) => taskStatus({ state: "running" }, each).label).join()).toBe(
    "Running,Running,Unknown,Unknown,Unknown",
  );
});

test("a service does not wait for the former entry of a host that has joined again", () => {
  const situation = (name: string, fields: { awaitedNodeId?: string }) => ({
    nodes: [node("h3", { state: "down" }), node(name, { id: "new" })],
    services: [service("db", { running: 0, wanted: 1, ...fields })],
    tasks: [
      task("db.1", "running", { nodeId: "h3", desired: "shutdown" }),
      task("db.1", "pending", { message: "no suitable node" }),
    ],
  });
  const reasonWith = (name: string, fields = {}) =>
    evaluate(situation(name, fields))
      .alerts.flatMap((it) => [it, ...it.consequences])
      .find(({ kind }) => kind === "service-unavailable")?.reason;
  expect(reasonWith("h4")).toBe("It is waiting for h3, which is down");
  expect(reasonWith("h3")).toBe("db.1: no suitable node");
  expect(reasonWith("h3", { awaitedNodeId: "h3" })).toBe("db.1: no suitable node");
});

test("a crash loop of one replica is critical if no other runs", () => {
  const severityWith = (others: number) => {
    const repeatedExits = { ...loop, replicas: 1 };
    const web = service("web", { running: others + 1, repeatedExits, failures: [failure(1_000)] });
    return evaluate({ services: [web], tasks: [task("web.1", "running")] }).alerts[0]?.severity;
  };
  expect([severityWith(1), severityWith(0)]).toEqual(["warning", "critical"]);
});
