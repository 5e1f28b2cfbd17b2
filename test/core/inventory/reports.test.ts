import { expect, test } from "bun:test";
import { assert } from "../../../core/assert.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { planVolumeReport } from "../../../core/inventory/reports.ts";
import { RECORDS_PER_NODE_MAX, type VolumeReport } from "../../../core/objects/volume-report.ts";
import { volumeReport } from "../../../net/rpc/volume-schemas.ts";
import { aState, START_MS } from "../../fixtures/cluster.ts";
import { aHost, operationOn, record } from "./fixture.ts";

function setUp(...actions: StoreAction[]) {
  const cluster = aState({ nodes: [aHost("h1", { id: "n1" }), aHost("h2", { id: "n2" })] });
  const { view } = cluster;
  expect(cluster.apply(actions, START_MS)).toBe(0);
  const report = (names: string[], over: Partial<VolumeReport> = {}) => {
    const node = view.node("n1");
    assert(node, "n1 exists");
    const volumes = names.map((name) => ({ name }));
    const plan = planVolumeReport(
      view,
      node,
      { volumes, listedAfter: view.index, ...over },
      { newId: "new", nowMs: START_MS },
    );
    expect(cluster.apply(plan.actions, START_MS)).toBe(0);
    return plan;
  };
  return { view, report, ids: () => view.volumes().map(({ id }) => id) };
}

test("a report creates and removes only its own node's records, and a repeat writes nothing", () => {
  const { report, ids } = setUp(record("n1", "gone"), record("n2", "other"));
  report(["new", "new"]);
  expect(ids()).toEqual(["n1.new", "n2.other"]);
  expect(report(["new"]).actions).toEqual([]);
});

test("a report follows the pool, but not from a listing that is older than the record", () => {
  const { view, report } = setUp(record("n1", "data", { poolGroup: "moved" }));
  expect(report(["data"], { listedAfter: 0, hasPool: true }).isUnsettled).toBe(true);
  expect([view.node("n1")?.hasPool, view.volume("n1.data")?.poolGroup]).toEqual([true, "moved"]);
  report([], { volumes: ["data", "new"].map((name) => ({ name, poolGroup: "g" })), hasPool: true });
  expect(view.volumes().map(({ poolGroup }) => poolGroup)).toEqual(["g", "g"]);
  report(["data"]);
  expect(view.node("n1")).not.toHaveProperty("hasPool");
  expect(view.volume("n1.data")).not.toHaveProperty("poolGroup");
});

test("a report follows the stack label, and keeps the users, the stale mark and the last backup", () => {
  const kept = {
    users: [{ serviceName: "db", slot: 1 }],
    stale: { reason: "incomplete" },
    lastBackup: { atMs: 1, snapshotId: "abc" },
  } satisfies Parameters<typeof record>[2];
  const { view, report } = setUp(record("n1", "data", kept));
  report([], { volumes: [{ name: "data", stack: "shop" }] });
  expect(view.volume("n1.data")).toMatchObject({ ...kept, stack: "shop" });
  report(["data"]);
  expect(view.volume("n1.data")).toMatchObject(kept);
  expect(view.volume("n1.data")?.stack).toBeUndefined();
});

test("a report keeps the records that a running operation locks or fences", () => {
  const on = (name: string) => ({ nodeId: "n1", name });
  const { report, ids } = setUp(
    ...["ended", "fenced", "locked"].map((name) => record("n1", name)),
    operationOn(on("ended"), { state: "done" }),
    operationOn(on("fenced"), { locks: [], fenced: [on("fenced")] }),
    operationOn(on("locked")),
  );
  expect(report([]).kept).toEqual(["fenced", "locked"]);
  expect(ids()).toEqual(["n1.fenced", "n1.locked"]);
});

test("a listing that is older than a record does not remove it", () => {
  const { view, report, ids } = setUp(record("n1", "moved-here"));
  expect(report([], { listedAfter: view.index - 1 }).kept).toEqual(["moved-here"]);
  expect(ids()).toEqual(["n1.moved-here"]);
  report([]);
  expect(ids()).toEqual([]);
});

test("a listing that is older than a deletion does not bring the record back", () => {
  const { view, report, ids } = setUp(
    operationOn({ nodeId: "n1", name: "old" }, { state: "done" }),
  );
  expect(report(["old"], { listedAfter: view.index - 1 }).isUnsettled).toBe(true);
  expect(ids()).toEqual([]);
  report(["old"]);
  expect(ids()).toEqual(["n1.old"]);
});

test("a truncated report removes only the volumes that it names as absent", () => {
  const { view, report, ids } = setUp(record("n1", "gone"), record("n1", "omitted"));
  expect(report(["new"], { truncated: { absent: ["gone"] } }).kept).toEqual(["omitted"]);
  expect(ids()).toEqual(["n1.new", "n1.omitted"]);
  expect(view.node("n1")?.volumeReport).toBe("truncated");
});

test("truncated reports cannot grow a node's records without bound", () => {
  const { report, ids } = setUp();
  for (const round of [1, 2, 3]) {
    const names = Array.from({ length: 900 }, (_, index) => `v${round}-${index}`);
    report(names, { truncated: { absent: [] } });
  }
  expect(ids()).toHaveLength(RECORDS_PER_NODE_MAX);
});

test("the schema rejects invalid names and oversized reports", () => {
  const isValid = (names: string[]) =>
    volumeReport.safeParse({ volumes: names.map((name) => ({ name })), listedAfter: 0 }).success;
  expect(isValid(["shop_data-1.x"])).toBe(true);
  for (const name of ["", "../x", "-x", "a b", "a\n", "x".repeat(256)]) {
    expect(isValid([name]), name).toBe(false);
  }
  expect(isValid(Array.from({ length: 1_001 }, (_, index) => `v${index}`))).toBe(false);
});
