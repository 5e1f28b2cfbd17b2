import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { putVolume } from "../../../core/operations/hand-over.ts";
import { expect, test } from "bun:test";
import { readBackupPolicy } from "../../../core/objects/backup-labels.ts";
import type { VerifyDetails } from "../../../core/objects/backup.ts";
import type { Operation } from "../../../core/objects/operation.ts";
import {
  FINISHED_OPERATIONS_MAX,
  planOperationReaping,
} from "../../../core/orchestrator/operation-reaper.ts";
import {
  planScheduledBackups,
  volumeBackupOperation,
} from "../../../core/orchestrator/scheduled-backups.ts";
import { aBackedUpService, policyOf } from "../../fixtures/backups.ts";
import { aCluster, aNode, aState, set, START_MS, updateSpec } from "../../fixtures/cluster.ts";

const HOUR_MS = 3_600_000;
/** START_MS is 22:13:20 UTC. */
const FIRST_MS = Date.parse("2023-11-14T23:00:00Z");
const hourlyService = () => aBackedUpService({ labels: { "shoal.backup.schedule": "@hourly" } });

function scheduled(objects: Parameters<typeof aState>[0] = { services: [hourlyService()] }) {
  const cluster = aState(objects);
  const { view, random } = cluster;
  const plan = (nowMs: number) => planScheduledBackups({ view, random, nowMs });
  const runAt = (nowMs: number) => {
    cluster.apply(plan(nowMs).actions, nowMs);
    expect(plan(nowMs).actions).toEqual([]);
    return view.operations().filter(({ details }) => details.kind !== "repository-check").length;
  };
  const finish = () => {
    for (const { id } of view.operations())
      set(cluster, "operation", id, { state: "done" }, START_MS);
  };
  runAt(START_MS);
  return { cluster, plan, runAt, finish };
}

test("a backup starts at its time, and not again after its operation is reaped", () => {
  const { cluster, plan, runAt } = scheduled();
  expect(plan(START_MS).wakeAtMs).toBe(FIRST_MS);
  expect(runAt(FIRST_MS - 1)).toBe(0);
  expect(runAt(FIRST_MS)).toBe(1);
  cluster.apply(
    cluster.view.operations().map(({ id }) => ({ type: "remove", table: "operation", id })),
    FIRST_MS,
  );
  expect(runAt(FIRST_MS + 1_000)).toBe(0);
  expect(runAt(FIRST_MS + HOUR_MS)).toBe(1);
});

test("two leaders that plan the same run create one operation", () => {
  const { cluster, plan, finish } = scheduled();
  const [first, second] = [plan(FIRST_MS), plan(FIRST_MS + 5_000)];
  cluster.apply(first.actions, FIRST_MS);
  finish();
  cluster.apply(second.actions, FIRST_MS + 5_000);
  expect(cluster.view.operations().map(({ state }) => state)).toEqual(["done"]);
});

test("runs never overlap, and missed runs are made up once", () => {
  const { runAt, finish } = scheduled();
  runAt(FIRST_MS);
  expect(runAt(FIRST_MS + 5 * HOUR_MS)).toBe(1);
  finish();
  expect(runAt(FIRST_MS + 5 * HOUR_MS + 1)).toBe(2);
  finish();
  expect(runAt(FIRST_MS + 5 * HOUR_MS + 2)).toBe(2);
});

test("the timer follows the labels", () => {
  const { cluster, plan, runAt } = scheduled();
  const relabel = (labels: Record<string, string>) =>
    updateSpec(cluster, "db", () => aBackedUpService({ labels }).spec, START_MS);
  relabel({ "shoal.backup.schedule": "0 3 * * *", "shoal.backup.timezone": "Europe/Berlin" });
  expect(runAt(FIRST_MS)).toBe(0);
  expect(plan(FIRST_MS).wakeAtMs).toBe(Date.parse("2023-11-15T02:00:00Z"));
  relabel({});
  runAt(FIRST_MS);
  expect(cluster.view.service("db")?.backupTimer).toBeUndefined();
});

test("a leader whose clock was far ahead does not suspend the schedule", () => {
  const { runAt, finish } = scheduled();
  runAt(FIRST_MS + 10_000 * HOUR_MS);
  finish();
  runAt(FIRST_MS);
  expect(runAt(FIRST_MS + HOUR_MS)).toBe(2);
});

test("the cluster state has its own schedule", () => {
  const backup = { ...policyOf(hourlyService()), sealedKeys: "" };
  const { cluster, runAt } = scheduled({ cluster: aCluster({ backup }) });
  runAt(FIRST_MS);
  expect(cluster.view.operations().map(({ details }) => details.kind)).toEqual(["cluster-backup"]);
});

const MINUTE_MS = 60_000;

test.each([
  [0, 1],
  [1_000, 0],
])("after a service's backup, a state of index %d is saved %d more time", (index, runs) => {
  const backup = { ...policyOf(hourlyService()), sealedKeys: "", saved: { atMs: START_MS, index } };
  const { cluster, runAt, finish } = scheduled({
    cluster: aCluster({ backup, level: OWN_LEVEL }),
    services: [aBackedUpService()],
  });
  const lastBackup = { atMs: START_MS + 1, snapshotId: "a" };
  const users = [{ serviceName: "db", slot: 1 }];
  cluster.apply(
    [putVolume(cluster.view, aNode({ id: "n" }), "data", { users, lastBackup })],
    START_MS,
  );
  expect(runAt(START_MS + MINUTE_MS)).toBe(0);
  expect(runAt(START_MS + MINUTE_MS + 1)).toBe(runs);
  finish();
  expect(runAt(START_MS + 10 * MINUTE_MS)).toBe(runs);
});

test.each([
  ["a restore", "done", {}, 1],
  ["a failed restore", "failed", {}, 1],
  ["a restore into a new volume", "done", { newVolume: "copy" }, 0],
] as const)("after %s, a recovery must know which data is current", (_, state, more, runs) => {
  const service = aBackedUpService();
  const policy = policyOf(service);
  const backup = {
    ...policyOf(hourlyService()),
    sealedKeys: "",
    saved: { atMs: START_MS, index: 0 },
  };
  const { cluster, runAt, finish } = scheduled({ cluster: aCluster({ backup, level: OWN_LEVEL }) });
  const details = { kind: "restore" as const, serviceId: "db", serviceName: "db", policy, ...more };
  const object = {
    ...volumeBackupOperation("restore", service, policy),
    details: { ...details, pending: [], results: [] },
    state,
  };
  cluster.apply([{ type: "create", table: "operation", object }], START_MS + 1);
  expect(runAt(START_MS + MINUTE_MS)).toBe(1);
  expect(runAt(START_MS + MINUTE_MS + 1)).toBe(1 + runs);
  if (runs > 0) finish();
  expect(runAt(START_MS + 10 * MINUTE_MS)).toBe(1 + runs);
});

const DAY_MS = 24 * HOUR_MS;

/** The first run of the schedule has started at FIRST_MS. `end` ends whatever is running. */
function started(schedule = "0 23 * * *", labels: Record<string, string> = {}) {
  const service = aBackedUpService({ labels: { "shoal.backup.schedule": schedule, ...labels } });
  const world = scheduled({ services: [service] });
  const { view } = world.cluster;
  const running = () => view.operations().filter(({ state }) => state === "running");
  const end = (
    atMs: number,
    fields: Partial<Operation> = {},
    lasting: string[] = [],
    slots = ["1"],
  ) => {
    for (const { id, details } of running()) {
      const failed =
        details.kind === "backup" ? { ...details, failures: { slots, lasting } } : details;
      set(world.cluster, "operation", id, { state: "failed", details: failed, ...fields }, atMs);
    }
  };
  world.runAt(FIRST_MS);
  return { ...world, service, view, running, end };
}

test("a failed backup is retried three times, after growing delays", () => {
  const { end, plan, runAt } = started();
  let nowMs = FIRST_MS;
  for (const [index, minutes] of [1, 10, 60].entries()) {
    end(nowMs);
    nowMs += minutes * MINUTE_MS;
    expect(plan(nowMs - 1).wakeAtMs).toBe(nowMs);
    expect([runAt(nowMs - 1), runAt(nowMs)]).toEqual([index + 1, index + 2]);
  }
  end(nowMs);
  expect(runAt(FIRST_MS + DAY_MS - 1)).toBe(4);
  expect(runAt(FIRST_MS + DAY_MS)).toBe(5);
  end(FIRST_MS + DAY_MS);
  expect(runAt(FIRST_MS + DAY_MS + MINUTE_MS)).toBe(6);
});

test.each([
  [{}, 2],
  [{ isFinal: true }, 1],
] as const)(
  "the cluster state's backup is retried, unless that would save no more (%j)",
  (more, count) => {
    const backup = { ...policyOf(hourlyService()), sealedKeys: "" };
    const { cluster, runAt } = scheduled({ cluster: aCluster({ backup }) });
    runAt(FIRST_MS);
    const failed = { state: "failed", details: { kind: "cluster-backup", ...more } } as const;
    set(cluster, "operation", cluster.view.operations()[0]?.id ?? "", failed, FIRST_MS);
    expect(runAt(FIRST_MS + MINUTE_MS)).toBe(count);
  },
);

test("there is no retry after a cancellation, a lasting failure or a user's backup", () => {
  const [cancelled, lasting, repeated] = [started(), started(), started()];
  cancelled.end(FIRST_MS, { isCancelled: true });
  lasting.end(FIRST_MS, {}, ["db.1: saved, but"], []);
  repeated.end(FIRST_MS);
  const manual = volumeBackupOperation("manual", repeated.service, policyOf(repeated.service));
  repeated.cluster.apply(
    [{ type: "create", table: "operation", object: { ...manual, state: "done" } }],
    FIRST_MS,
  );
  expect([cancelled, lasting, repeated].map(({ runAt }) => runAt(FIRST_MS + HOUR_MS))).toEqual([
    1, 1, 2,
  ]);
});

test("the next scheduled run replaces a retry, and saves all slots", () => {
  const { end, runAt, running } = started("@hourly");
  end(FIRST_MS + HOUR_MS - 30_000);
  expect(runAt(FIRST_MS + HOUR_MS + MINUTE_MS)).toBe(2);
  expect(running()[0]?.details).not.toHaveProperty("retried");
});

test("a retry saves only the failed slots, and cannot hide the lasting failures", () => {
  const { end, runAt, running } = started();
  end(FIRST_MS, {}, ["db.2: saved, but"]);
  runAt(FIRST_MS + MINUTE_MS);
  expect(running()).toMatchObject([
    { details: { retried: ["1"], results: ["db.2: saved, but"], hasFailed: true } },
  ]);
});

test("other backups do not displace a run that awaits its retry", () => {
  const { cluster, service, view, end, runAt } = started();
  end(FIRST_MS);
  for (let index = 0; index < FINISHED_OPERATIONS_MAX; index += 1) {
    const other = volumeBackupOperation(
      `other${index}`,
      { ...service, id: "other" },
      policyOf(service),
    );
    cluster.apply(
      [{ type: "create", table: "operation", object: { ...other, state: "done" } }],
      FIRST_MS,
    );
  }
  cluster.apply(planOperationReaping({ ...cluster, nowMs: FIRST_MS }).actions, FIRST_MS);
  runAt(FIRST_MS + MINUTE_MS);
  expect(view.operations().filter(({ state }) => state === "running")).toHaveLength(1);
});

test.each([
  [{}, 7 * DAY_MS],
  [{ "shoal.backup.check-interval": "48h" }, 2 * DAY_MS],
])(
  "with the labels %j, the repository is checked at its interval, and daily after a failure",
  (labels, intervalMs) => {
    const { cluster, view, runAt, finish } = started("@yearly", labels);
    const checksAt = (nowMs: number) => {
      runAt(nowMs);
      return view.operations().length;
    };
    expect([checksAt(START_MS + intervalMs - 1), checksAt(START_MS + intervalMs)]).toEqual([0, 1]);
    finish();
    const { id = "", repositoryChecks: before = [] } = view.cluster() ?? {};
    const repositoryChecks = before.map((it) => ({ ...it, failure: { atMs: 0, message: "" } }));
    set(cluster, "cluster", id, { repositoryChecks }, START_MS);
    expect(checksAt(START_MS + intervalMs + DAY_MS)).toBe(2);
    updateSpec(cluster, "db", (spec) => ({ ...spec, Labels: {} }), START_MS);
    runAt(START_MS + intervalMs + DAY_MS);
    expect(view.cluster()?.repositoryChecks).toEqual([]);
  },
);

test("checks can be turned off, and need a schedule", () => {
  const off = started("@yearly", { "shoal.backup.check-interval": "off" });
  const unscheduled = scheduled({ services: [aBackedUpService()] });
  for (const { cluster, runAt } of [off, unscheduled]) {
    runAt(START_MS + 30 * DAY_MS);
    expect(cluster.view.operations()).toEqual([]);
  }
  const problemOf = (labels: object) =>
    readBackupPolicy({ ...aBackedUpService().spec.Labels, ...labels });
  expect(problemOf({ "shoal.backup.check-interval": "1h" })).toContain(
    "add label shoal.backup.schedule",
  );
  expect(problemOf({ "shoal.backup.check-interval": "1s" })).toContain("at least 1m, or off");
});

test("a service's last backup is not reaped if it has failed", () => {
  const service = aBackedUpService({});
  const cluster = aState({ services: [service] });
  const { view, random } = cluster;
  const finish = (id: string, serviceId: string, state: Operation["state"]) => {
    const object = {
      ...volumeBackupOperation(id, { ...service, id: serviceId }, policyOf(service)),
      state,
    };
    cluster.apply([{ type: "create", table: "operation", object }], START_MS);
  };
  const reaped = () =>
    planOperationReaping({ view, random, nowMs: START_MS }).actions.map(
      (it) => "id" in it && it.id,
    );
  finish("failed", service.id, "failed");
  for (let index = 0; index < FINISHED_OPERATIONS_MAX; index++)
    finish(`o${index}`, "other", "done");
  expect(reaped()).toEqual([]);
  finish("later", service.id, "done");
  expect(reaped()).toContain("failed");
});

test("a failed verification is not reaped until a pass has cleared it", () => {
  const service = aBackedUpService({});
  const cluster = aState({ services: [service] });
  const slot = { slot: 1, key: "1", nodeId: "n1", volumes: [], snapshotId: "a", snapshotAtMs: 1 };
  const finish = (id: string, passedKey?: string) => {
    const base = volumeBackupOperation(id, service, policyOf(service));
    const details: VerifyDetails = {
      kind: "verify",
      serviceId: service.id,
      serviceName: "db",
      policy: policyOf(service),
      results: [],
      pending: passedKey ? [] : [slot],
      passed: passedKey ? [{ key: passedKey, snapshotAtMs: 1 }] : [],
    };
    const object = { ...base, details, state: passedKey ? ("done" as const) : ("failed" as const) };
    cluster.apply([{ type: "create", table: "operation", object }], START_MS);
  };
  const reaped = () =>
    planOperationReaping({ ...cluster, nowMs: START_MS }).actions.map((it) => "id" in it && it.id);
  finish("failed");
  for (let index = 0; index < FINISHED_OPERATIONS_MAX; index++) finish(`o${index}`, "2");
  expect(reaped()).toEqual([]);
  finish("later", "1");
  expect(reaped()).toContain("failed");
});
