/** The monitor, the overview and the routes, over the real store. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { CALLER_HEADER } from "../../../../../agent/api/request/caller.ts";
import { renderAlerts } from "../../../../../agent/client/cli/monitoring/alerts.ts";
import { createHealthReader } from "../../../../../agent/client/health-reader.ts";
import type { HealthReport } from "../../../../../agent/features/monitoring/health/alert.ts";
import { createHealthMonitor } from "../../../../../agent/features/monitoring/health/monitor.ts";
import {
  type DeliveryStatus,
  deliveryStatus,
} from "../../../../../agent/features/monitoring/notifications/destinations.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { readBackupPolicy } from "../../../../../core/objects/backup-labels.ts";
import type { Service } from "../../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../../core/objects/stack.ts";
import type { Task, TaskStatus } from "../../../../../core/objects/task.ts";
import { FINISHED_OPERATIONS_MAX } from "../../../../../core/orchestrator/operation-reaper.ts";
import { volumeBackupOperation } from "../../../../../core/orchestrator/scheduled-backups.ts";
import {
  makeNode,
  makeTask,
  monitorPorts,
  NODE_ID,
  notManager,
  START_MS,
} from "../../../api/fake-ports.ts";
import { type ApiLab, createLab } from "../../../api/lab.ts";
import { aBackedUpService, policyOf } from "../../../../fixtures/backups.ts";
import { DAY, MINUTE, outline, usage } from "./fixtures.ts";

let lab: ApiLab;
let clockMs: number;
let taskCount: number;
beforeEach(() => {
  lab = createLab();
  clockMs = START_MS + 60 * MINUTE;
  taskCount = 0;
  lab.ports.nowMs = () => clockMs;
});
afterEach(() => lab.engine.stop());

const newMonitor = () => createHealthMonitor(monitorPorts(lab.ports), () => clockMs);
const titles = async () => outline(await newMonitor().report());
const overviewOf = async ({ id }: Service) =>
  (await newMonitor().overview()).services.find((each) => each.id === id);

async function addService(
  spec: Record<string, unknown> = {},
  set: Partial<Service> = {},
): Promise<Service> {
  const created = lab.ports.rows.service(
    await lab.createService({ Mode: { Replicated: { Replicas: 1 } }, ...spec }),
  );
  if (!created) throw new Error("The service was not created");
  const service = { ...created, ...set };
  lab.ports.put("service", service);
  return service;
}

function addTask(
  service: Service,
  status: Partial<TaskStatus> = {},
  set: Partial<Task> = {},
): void {
  const { state = "running" } = status;
  taskCount += 1;
  const task = makeTask(service, `task${taskCount}`, {
    createdAtMs: START_MS + taskCount,
    desiredState: ["failed", "complete"].includes(state) ? "shutdown" : "running",
    status: { state, atMs: clockMs - 40_000, message: state, ...status },
    ...(service.jobStatus ? { jobIteration: service.jobStatus.iteration } : {}),
    ...set,
  });
  if (state === "pending") delete task.nodeId;
  lab.ports.put("task", task);
}

function addCrashes(
  service: Service,
  status: Partial<TaskStatus> = {},
  set: Partial<Task> = {},
): void {
  for (const agoMs of [15_000, 10_000, 5_000])
    addTask(
      service,
      { state: "failed", err: "exit 1", atMs: clockMs - agoMs, ...status },
      { startAfterMs: clockMs - agoMs - 1_000, ...set },
    );
}

const addDownNode = () =>
  lab.ports.put(
    "node",
    makeNode("node2", "beta", { status: { state: "down", message: "", addr: "" } }),
  );

describe("the task history", () => {
  test("shows a crash loop of many replicas, although the overview lists only five failures", async () => {
    const web = await addService({ Mode: { Replicated: { Replicas: 8 } } });
    for (let slot = 1; slot <= 8; slot++) addCrashes(web, {}, { slot });
    expect(await titles()).toEqual(["critical: web is in a crash loop"]);
  });

  test("shows a crash loop whose tasks were reaped, and one that spans a scaling", async () => {
    const recentFailures = [1, 2, 3].map((n) => ({
      taskId: `gone${n}`,
      nodeId: NODE_ID,
      atMs: clockMs - n,
    }));
    addTask(await addService(), {}, { recentFailures });
    addCrashes(await addService({ Name: "api" }), {}, { specVersion: 1 });
    expect(await titles()).toEqual([
      "critical: api is in a crash loop",
      "critical: web is in a crash loop",
    ]);
  });

  test("keeps a global service desired between its tasks, and while its only node is down", async () => {
    const crashing = await addService({ Mode: { Global: {} } });
    addCrashes(crashing, {}, { slot: 0 });
    addTask(crashing, { state: "ready" }, { slot: 0, desiredState: "ready" });
    addDownNode();
    addTask(
      await addService({ Name: "gpu", Mode: { Global: {} } }),
      {},
      { slot: 0, nodeId: "node2" },
    );
    expect(await titles()).toEqual([
      "critical: beta is down",
      "  critical: gpu is not running",
      "critical: web is in a crash loop",
    ]);
  });

  test("does not count the failures of a rolled-back spec, or of a host shutdown", async () => {
    const updateStatus = {
      state: "rollback_completed",
      startedAtMs: clockMs - MINUTE,
      message: "",
    } as const;
    const web = await addService({}, { updateStatus });
    addTask(web, {}, { specVersion: 1 });
    addCrashes(
      web,
      { isOomKilled: true },
      { specVersion: 2, spec: { ContainerSpec: { Image: "bad" } } },
    );
    addCrashes(web, { isInterrupted: true });
    expect(await titles()).toEqual([]);
    expect((await overviewOf(web))?.update).toMatchObject({ updated: 1, total: 1 });
  });

  test("tells finished, periodic and stopped replicas from failing ones", async () => {
    const once = await addService({
      Name: "once",
      template: { RestartPolicy: { Condition: "on-failure" } },
    });
    addTask(once, { state: "complete" });
    const periodic = await addService({
      Name: "periodic",
      template: { RestartPolicy: { Delay: 3_600e9 } },
    });
    addCrashes(periodic, { state: "complete" });
    addTask(periodic, { state: "ready", atMs: START_MS }, { desiredState: "ready" });
    const stopped = await addService(
      { Name: "db", Labels: { "shoal.stateful": "true" } },
      { slots: { 1: { isStopped: true } } },
    );
    addTask(stopped, { state: "pending", err: "stopped" });
    expect(await titles()).toEqual([]);
    addCrashes(await addService({ Name: "exits" }), { state: "complete" });
    expect(await titles()).toEqual(["critical: exits is in a crash loop"]);
  });

  test("does not count tasks on a dead engine as running, and sums reservations", async () => {
    const Reservations = { NanoCPUs: 1e8, MemoryBytes: 1e7 };
    const web = await addService({
      Mode: { Replicated: { Replicas: 3 } },
      template: { Resources: { Reservations } },
    });
    const beta = makeNode("node2", "beta", { status: { state: "unknown", message: "", addr: "" } });
    if (beta.description) beta.description.engineOutage = { reason: "unreachable", detail: "" };
    lab.ports.put("node", beta);
    for (const slot of [1, 2, 3]) addTask(web, {}, { slot, nodeId: "node2" });
    const { services, nodes } = await newMonitor().overview();
    expect(services).toMatchObject([{ running: 0 }]);
    expect(nodes).toMatchObject([
      { reservedCpus: 0 },
      { reservedCpus: 0.3, reservedMemoryBytes: 3e7 },
    ]);
  });

  test("blames a down node for a task that only this node could run", async () => {
    addDownNode();
    const placed = (host: string) => ({
      Name: host,
      template: { Placement: { Constraints: [`node.hostname==${host}`] } },
    });
    addTask(await addService(placed("beta")), { state: "pending", err: "no suitable node" });
    addTask(await addService(placed("gamma")), { state: "pending", err: "no suitable node" });
    expect(await titles()).toEqual([
      "critical: beta is down",
      "  critical: beta is not running",
      "critical: gamma is not running",
    ]);
  });

  test("a job without replicas has nothing left to run", async () => {
    const Mode = { ReplicatedJob: { MaxConcurrent: 0, TotalCompletions: 0 } };
    const job = await addService({ Name: "manual", Mode });
    expect((await overviewOf(job))?.job?.lastRun?.result).toBe("succeeded");
  });

  test("describes a cron job and its last run", async () => {
    const spec = {
      Mode: { ReplicatedJob: {} },
      Labels: { "shoal.schedule": "0 3 * * *", "shoal.schedule.timezone": "Europe/Berlin" },
      template: { RestartPolicy: { Condition: "none" } },
    };
    const fresh = await addService({ ...spec, Name: "fresh" });
    expect((await overviewOf(fresh))?.job).toEqual({
      schedule: "0 3 * * *",
      timeZone: "Europe/Berlin",
      nextRunAtMs: Date.UTC(2026, 10, 23, 2),
    });
    const jobStatus = { iteration: 1, lastExecutionAtMs: START_MS };
    const good = await addService({ ...spec, Name: "good" }, { jobStatus });
    addTask(good, { state: "complete" }, { desiredState: "complete" });
    addTask(await addService({ ...spec, Name: "bad" }, { jobStatus }), {
      state: "failed",
      err: "exit 1",
    });
    expect((await overviewOf(good))?.job?.lastRun).toEqual({
      startedAtMs: START_MS,
      endedAtMs: clockMs - 40_000,
      result: "succeeded",
    });
    expect(await titles()).toEqual(["warning: Job bad failed"]);
  });
});

describe("backups", () => {
  const Labels = {
    "shoal.backup.repository": "/backups",
    "shoal.backup.password-secret": "password",
    "shoal.backup.schedule": "0 3 * * *",
  };
  const runAtMs = Date.UTC(2026, 10, 22, 3);
  async function addBackedUp(Name: string): Promise<Service> {
    const plain = await addService({ Name, Mode: { Replicated: { Replicas: 0 } } });
    const backupTimer = { schedule: "", setAtMs: runAtMs, dueAtMs: runAtMs + DAY };
    const service = { ...plain, spec: { ...plain.spec, Labels }, backupTimer };
    lab.ports.put("service", service);
    return service;
  }
  async function finish(
    service: Service,
    id: string,
    state: "done" | "failed",
    isCancelled = false,
    only?: string,
  ) {
    const policy = readBackupPolicy(Labels);
    if (typeof policy !== "object") throw new Error(policy);
    const object = {
      ...volumeBackupOperation(id, service, policy, only === undefined ? {} : { only }),
      state,
      ...(isCancelled ? { isCancelled } : {}),
    };
    await lab.ports.propose([{ type: "create", table: "operation", object }]);
  }

  test("the latest finished run decides, unless it was cancelled", async () => {
    const db = await addBackedUp("db");
    const monitor = newMonitor();
    const now = async () => outline(await monitor.report());
    expect(await now()).toEqual([]);
    await finish(db, "first", "failed");
    expect(await now()).toEqual(["warning: The backup of db failed"]);
    await finish(db, "second", "done");
    await finish(db, "third", "failed", true);
    expect(await now()).toEqual([]);
  });

  test("the backup of one slot does not end the alert about all", async () => {
    const db = await addBackedUp("db");
    lab.ports.put("service", {
      ...db,
      spec: { ...db.spec, Mode: { Replicated: { Replicas: 2 } } },
    });
    await finish(db, "all", "failed");
    await finish(db, "one", "done", false, "1");
    expect(await titles()).toContain("warning: The backup of db failed");
    await finish(db, "again", "done");
    expect(await titles()).not.toContain("warning: The backup of db failed");
  });

  test("a failure is not forgotten when other backups displace its operation", async () => {
    await addBackedUp("db");
    const busy = await addBackedUp("busy");
    for (let run = 0; run < FINISHED_OPERATIONS_MAX; run++) await finish(busy, `run${run}`, "done");
    expect(await titles()).toEqual(["warning: The backup of db failed"]);
    const lastBackup = { atMs: runAtMs + MINUTE, snapshotId: "a" };
    const object = {
      id: `${NODE_ID}.data`,
      nodeId: NODE_ID,
      name: "data",
      hostname: "alpha",
      users: [{ serviceName: "db", slot: 1 }],
      lastBackup,
    };
    await lab.ports.propose([{ type: "create", table: "volume", object }]);
    expect(await titles()).toEqual([]);
  });
});

describe("the monitor", () => {
  test("is not delayed by nodes or managers that never respond", async () => {
    const hang = () => new Promise<never>(() => undefined);
    Object.assign(lab.ports, { use: hang, managers: hang, clusterStatus: hang });
    addDownNode();
    const { alerts, unknown } = await newMonitor().report();
    expect(alerts).toMatchObject([{ kind: "node-down" }]);
    expect(unknown.flatMap(({ kinds }) => kinds)).toContainValues(["disk-full", "quorum-at-risk"]);
  });

  test("reports everything as unknown if the state cannot be read", async () => {
    lab.ports.failure = new ClusterError("unavailable", "its state has diverged");
    expect(await newMonitor().report()).toMatchObject({
      alerts: [],
      unknown: [{ reason: expect.stringContaining("diverged") }],
    });
  });

  test("asks the nodes once a minute, and bridges a missed response", async () => {
    let requests = 0;
    lab.ports.use = async () => {
      requests += 1;
      return [
        {
          ...(requests === 1 ? usage(NODE_ID, 0.92) : { nodeId: NODE_ID, problem: "timeout" }),
          tasks: [],
        },
      ];
    };
    const monitor = newMonitor();
    const full = ["warning: The disk of alpha is nearly full"];
    for (let second = 0; second < 170; second++, clockMs += 1_000)
      expect(outline(await monitor.report({ shouldWait: true }))).toEqual(full);
    expect(requests).toBe(3);
    clockMs += MINUTE;
    expect(await monitor.report({ shouldWait: true })).toMatchObject({
      alerts: [],
      unknown: [{ subject: { name: "alpha" } }],
    });
  });

  test("reuses the overview and the report until something changes", async () => {
    const monitor = newMonitor();
    const [report, overview] = [
      await monitor.report({ shouldWait: true }),
      await monitor.overview(),
    ];
    expect(await monitor.report()).toBe(report);
    expect(await monitor.overview()).toBe(overview);
    await lab.createService({});
    expect(await monitor.report()).not.toBe(report);
  });

  test("continues the alerts of a previous leader", async () => {
    lab.ports.use = async () => [{ ...usage(NODE_ID, 0.87), tasks: [] }];
    const monitor = newMonitor();
    expect((await monitor.report({ shouldWait: true })).alerts).toEqual([]);
    const subject = { type: "node", id: NODE_ID, name: "alpha" } as const;
    monitor.resume([{ id: `disk/${NODE_ID}`, kind: "disk-full", severity: "warning", subject }]);
    expect((await monitor.report()).alerts).toHaveLength(1);
  });
});

describe("the API", () => {
  const asShop = {
    [CALLER_HEADER]: encodeURIComponent(
      JSON.stringify({ name: "eve", access: "look", stacks: ["shop"] }),
    ),
  };
  beforeEach(async () => {
    addDownNode();
    const inStack = (stack: string, name: string) =>
      addService({ Name: `${stack}_${name}`, Labels: { [STACK_LABEL]: stack } });
    addTask(await inStack("bank", "db"), {}, { nodeId: "node2" });
    addTask(await inStack("shop", "db"), {}, { nodeId: "node2" });
    addTask(await inStack("shop", "web"), {
      state: "pending",
      err: "port 80 is held by bank_db.1\u001b[2J",
    });
    addCrashes(await inStack("bank", "api"));
  });

  test("shows a stack's users nothing of other stacks", async () => {
    expect((await lab.call("GET", "/shoal/v1/alerts")).text).toContain("bank_api");
    const { text, body } = await lab.call("GET", "/shoal/v1/alerts", undefined, asShop);
    expect(outline(body as HealthReport)).toEqual([
      "critical: beta is down",
      "  critical: shop_db is not running",
      "critical: shop_web is not running",
    ]);
    expect(text).not.toContain("bank");
  });

  test("counts alerts in a fixed number of series", async () => {
    const series = async (headers?: Record<string, string>) =>
      (await lab.call("GET", "/shoal/v1/metrics", undefined, headers)).text
        .split("\n")
        .filter((line) => line.startsWith("shoal_alert"));
    const [all, shop] = [await series(), await series(asShop)];
    expect(all).toContain('shoal_alerts{kind="node-down",severity="critical"} 1');
    expect(all).toContain('shoal_alert_consequences{kind="service-unavailable"} 2');
    expect(shop).toContain('shoal_alert_consequences{kind="service-unavailable"} 1');
    expect(shop).toHaveLength(all.length);
  });

  test("rejects an invalid parameter, and a request to a worker", async () => {
    expect((await lab.call("GET", "/shoal/v1/alerts?wait=yes")).status).toBe(400);
    lab.ports.local = { ...lab.ports.local, isManager: false };
    lab.ports.failure = notManager();
    expect((await lab.call("GET", "/shoal/v1/alerts")).status).toBe(503);
    expect((await lab.call("GET", "/shoal/v1/metrics")).text).not.toContain("shoal_alerts");
  });

  test("a client evaluates the overview of a manager without the route", async () => {
    const read = createHealthReader({
      json: async (path) => {
        if (path.includes("alerts"))
          throw new ClusterError("docker", "page not found", { details: { status: 404 } });
        return (await lab.call("GET", path)).body;
      },
    });
    const report = await read({ shouldWait: true });
    expect(outline(report)).toContainValues([
      "critical: beta is down",
      "  critical: shop_db is not running",
    ]);
    expect(report.unknown.map(({ reason }) => reason).join()).toContain("older shoal version");
  });

  test("shoal alerts indents consequences and removes terminal escapes", async () => {
    const text = renderAlerts(
      (await lab.call("GET", "/shoal/v1/alerts")).body as HealthReport,
      clockMs,
    );
    expect(text).toMatch(
      /^SEVERITY +ALERT +SINCE +REASON\ncritical {2}beta is down +\d+ min ago.*\ncritical {4}└ /,
    );
    expect(text).not.toContain("\u001b");
    expect(renderAlerts({ alerts: [], unknown: [] }, 0)).toBe("No alerts.");
  });
});

test("an image that is used or kept has an alert once no node of the cluster has a copy", async () => {
  const monitor = newMonitor();
  const lost = async () =>
    (await monitor.report()).alerts.filter(({ kind }) => kind === "image-lost");
  addDownNode();
  expect(await lost()).toEqual([]);
  const store = (digit: string, repository: string, set: { isKept: boolean; stack?: string }) => {
    const config = { digest: `sha256:${digit.repeat(64)}`, size: 1 };
    const content = {
      architecture: "amd64",
      config,
      layers: [],
      copies: ["node2"],
      usedAtMs: clockMs,
    };
    const object = {
      id: digit.repeat(64),
      repository,
      tags: [`${repository}:1`],
      ...content,
      ...set,
    };
    return lab.ports.propose([{ type: "create", table: "image", object }]);
  };
  await store("a", "kept", { isKept: true, stack: "shop" });
  await store("b", "used", { isKept: false });
  await store("c", "expiring", { isKept: false });
  const Image = `shoal.internal/amd64/used:1@sha256:${"b".repeat(64)}`;
  await lab.createService({
    Mode: { Replicated: { Replicas: 0 } },
    TaskTemplate: { ContainerSpec: { Image } },
  });
  expect(await lost()).toEqual([]);

  await lab.ports.propose([{ type: "remove", table: "node", id: "node2" }]);
  expect((await lost()).map(({ remedy }) => remedy)).toEqual([
    expect.stringMatching(/"shoal image push --stack shop kept:1".*"shoal image rm a{12}"/),
    expect.stringContaining('"shoal deploy"'),
  ]);
  expect(outline(await monitor.report({ stacks: ["shop"] }))).toEqual([
    "warning: No node stores the image kept:1 of stack shop",
  ]);
  await lab.ports.propose([
    { type: "remove", table: "image", id: "a".repeat(64) },
    { type: "update", table: "image", id: "b".repeat(64), set: { copies: [NODE_ID] } },
  ]);
  expect(await lost()).toEqual([]);
});

test("with autolock, the alert for a down manager suggests unlocking it first", async () => {
  const status = { state: "down", message: "", addr: "" } as const;
  const spec = { Labels: {}, Role: "manager", Availability: "active" } as const;
  lab.ports.put("node", makeNode("node3", "gamma", { status, spec, role: "manager" }));
  addDownNode();
  const remedies = async () => (await newMonitor().report()).alerts.map(({ remedy }) => remedy);
  expect((await remedies()).join()).not.toContain("unlock");
  const cluster = lab.ports.rows.cluster() ?? expect.unreachable();
  const EncryptionConfig = { AutoLockManagers: true };
  lab.ports.put("cluster", { ...cluster, spec: { ...cluster.spec, EncryptionConfig } });
  const unlockFirst = expect.stringMatching(/^[^"]*"docker swarm unlock"/);
  expect(await remedies()).toEqual([expect.not.stringContaining("unlock"), unlockFirst]);
  lab.ports.local.leaderLostMs = MINUTE;
  expect(await remedies()).toEqual([unlockFirst]);
});

test("a heartbeat that keeps failing has an alert until one is delivered", async () => {
  const monitor = newMonitor();
  const reasons = async () =>
    (await monitor.report()).alerts.flatMap((it) =>
      it.kind === "delivery-failed" ? it.reason : [],
    );
  const [id, ledger] = ["watchdog", { sequence: 0, firing: [] }];
  const object = { id, name: id, sealedEndpoint: "", settings: { intervalSeconds: 60 }, ledger };
  const record = (set: DeliveryStatus) =>
    lab.ports.propose([{ type: "update", table: "destination", id, set }]);
  await lab.ports.propose([
    { type: "create", table: "destination", object: { ...object, type: "heartbeat" } },
  ]);
  await record(deliveryStatus(undefined, clockMs));
  clockMs += MINUTE;
  await record(deliveryStatus("not found", clockMs));
  expect(await reasons()).toEqual([]);
  clockMs += 2 * MINUTE;
  expect(await reasons()).toEqual(["not found"]);
  await record(deliveryStatus(undefined, clockMs));
  clockMs += MINUTE;
  expect(await reasons()).toEqual([]);
});

test.each(["webhook", "slack", "ntfy", "alertmanager"] as const)(
  "a failing %s destination is never reported as healthy, and has an alert after two minutes",
  async (type) => {
    const monitor = newMonitor();
    const kinds = async () => {
      const { alerts, unknown } = await monitor.report();
      const isOwn = (kind: string) => kind === "delivery-failed";
      return [alerts.some((it) => isOwn(it.kind)), unknown.some((it) => it.kinds.some(isOwn))];
    };
    const [id, ledger] = ["pager", { sequence: 0, firing: [] }];
    const object = { id, name: id, type, sealedEndpoint: "", settings: {}, ledger };
    await lab.ports.propose([{ type: "create", table: "destination", object }]);
    const after = async (minutes: number, error?: string) => {
      clockMs += minutes * MINUTE;
      const set = deliveryStatus(error, clockMs);
      await lab.ports.propose([{ type: "update", table: "destination", id, set }]);
      return kinds();
    };
    expect(await after(0)).toEqual([false, false]);
    expect(await after(60, "status 500")).toEqual([false, true]);
    expect(await after(1, "status 500")).toEqual([false, true]);
    expect(await after(1, "status 500")).toEqual([true, false]);
    expect(await after(1)).toEqual([false, false]);
  },
);

describe("a restore that has fenced a volume", () => {
  async function fence(nodeId: string, status: Partial<TaskStatus>): Promise<void> {
    const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
    const db = await addService({
      Name: "db",
      TaskTemplate: { ContainerSpec: { Image: "pg", Mounts } },
    });
    addTask(db, status);
    const policy = policyOf(aBackedUpService());
    lab.ports.put("operation", {
      ...volumeBackupOperation("op", db, policy),
      details: {
        kind: "restore",
        serviceId: db.id,
        serviceName: "db",
        policy,
        pending: [],
        results: [],
      },
      fenced: [{ nodeId, name: "data" }],
      version: 1,
      createdAtMs: clockMs,
      updatedAtMs: clockMs,
    });
  }

  test("counts as an outage once it has stalled, although the state stays the same", async () => {
    await fence(NODE_ID, { state: "pending" });
    const monitor = newMonitor();
    const seen: string[] = [];
    for (let minute = 0; minute <= 7; minute++, clockMs += MINUTE)
      seen.push(outline(await monitor.report()).join());
    expect([seen[4], seen[7]]).toEqual(["", "critical: db is not running"]);
  });

  test("does not excuse a task on another node", async () => {
    await fence("node2", { state: "preparing", atMs: clockMs - 30 * MINUTE });
    expect(await titles()).toEqual(["critical: db is not running"]);
  });
});
