import { expect, test } from "bun:test";
import { isUnfenced } from "../../../core/objects/lease.ts";
import type { Lease, TaskState } from "../../../core/objects/task.ts";
import { failedFailovers } from "../../../core/standby/plan.ts";
import type { StandbySet } from "../../../core/standby/sets.ts";
import type { ClusterView } from "../../../core/store/view.ts";

test("a lease that a node has not armed fences only a task that was created with it", () => {
  const task = (state: TaskState, lease: Pick<Lease, "id" | "isArmed">) => ({
    status: { state, atMs: 0, message: "" },
    lease: { ...lease, stamp: lease.id, ms: 30_000 },
  });
  expect(isUnfenced(task("starting", { id: 0 }))).toBe(false);
  expect(isUnfenced(task("running", { id: 0 }))).toBe(true);
  expect(isUnfenced(task("assigned", { id: 7 }))).toBe(true);
  expect(isUnfenced(task("running", { id: 7, isArmed: true }))).toBe(false);
});

test("failovers that failed before the source went down again cause no back-off", () => {
  const standby = { id: "a", failover: {} };
  const details = { kind: "move", sourceId: "n1", targetId: "n2", volumes: ["data"], standby };
  const view = {
    node: () => ({ version: 20 }),
    operations: () => [5, 10, 30].map((version) => ({ version, state: "failed", details })),
  } as unknown as ClusterView;
  const set = { sourceId: "n1", names: ["data"] } as StandbySet;
  expect(failedFailovers(view, set).map(({ version }) => version)).toEqual([30]);
});
