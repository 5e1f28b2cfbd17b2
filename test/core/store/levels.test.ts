import { describe, expect, test } from "bun:test";
import { clusterLevel, commonLevel, OWN_LEVEL, requireLevel } from "../../../core/store/levels.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { applyOrThrow, clusterDraft, create, DESCRIPTION, nodeDraft } from "./objects.ts";

const manager = (id: string, index: number, level?: number) =>
  create(
    "node",
    nodeDraft(id, index, {
      role: "manager",
      spec: { Labels: {}, Role: "manager", Availability: "active" },
      description: { ...DESCRIPTION, Hostname: `host-${id}` },
      ...(level === undefined ? {} : { level }),
    }),
  );
function rowsOf(...actions: StoreAction[]) {
  const rows = createMemoryRows();
  applyOrThrow(rows, create("cluster", clusterDraft()), ...actions);
  return rows;
}

describe("feature levels", () => {
  test("a cluster or manager without a level is at the first level", () => {
    const rows = rowsOf(manager("m1", 1), manager("m2", 2, 2));
    expect([clusterLevel(rows), commonLevel(rows)]).toEqual([1, 1]);
  });

  test("a feature that needs a higher level is refused, naming the outdated managers and the fix", () => {
    const rows = rowsOf(manager("m1", 1, 2), manager("m2", 2), manager("m3", 3));
    expect(() => requireLevel(rows, 2, "this")).toThrow(
      "Cannot use this yet, because the cluster has not enabled this feature (it needs feature level 2, the cluster has level 1): install this version of shoal on host-m2, host-m3, or remove managers that are permanently offline; the level then rises automatically",
    );
    applyOrThrow(rows, { type: "update", table: "cluster", id: "c1", set: { level: 2 } });
    expect(() => requireLevel(rows, 2, "this")).not.toThrow();
  });

  test("workers do not hold the level back, but a node being promoted does", () => {
    const rows = rowsOf(manager("m1", 1, OWN_LEVEL), create("node", nodeDraft("w1", 2)));
    expect(commonLevel(rows)).toBe(OWN_LEVEL);
    const spec = { Labels: {}, Role: "manager", Availability: "active" } as const;
    applyOrThrow(rows, { type: "update", table: "node", id: "w1", set: { spec } });
    expect(commonLevel(rows)).toBe(1);
  });
});
