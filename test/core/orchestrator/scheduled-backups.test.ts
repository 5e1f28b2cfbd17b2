import { expect, test } from "bun:test";
import { planScheduledBackups } from "../../../core/orchestrator/scheduled-backups.ts";
import { aBackedUpService, policyOf } from "../../fixtures/backups.ts";
import { aCluster, aState, set, START_MS, updateSpec } from "../../fixtures/cluster.ts";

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
    return view.operations().length;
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
