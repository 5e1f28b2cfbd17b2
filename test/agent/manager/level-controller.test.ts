import { expect, jest, test } from "bun:test";
import { RAISE_AFTER_MS, levelController } from "../../../agent/manager/level-controller.ts";
import { clusterLevel, OWN_LEVEL } from "../../../core/store/levels.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { applyOrThrow, clusterDraft, create, nodeDraft } from "../../core/store/objects.ts";
import { advance, runController } from "./run-controller.ts";

test("the leader raises the level once all managers have had it for a while", async () => {
  const rows = createMemoryRows();
  const spec = { Labels: {}, Role: "manager", Availability: "active" } as const;
  const manager = (id: string, index: number) =>
    create("node", nodeDraft(id, index, { role: "manager", spec, level: OWN_LEVEL }));
  applyOrThrow(rows, create("cluster", clusterDraft()), manager("m1", 1), manager("m2", 2));
  const setLevel = (level: number) =>
    applyOrThrow(rows, { type: "update", table: "node", id: "m2", set: { level } });
  let nowMs = 0;
  let isLeader = false;
  jest.useFakeTimers();
  const controller = levelController({
    manager: {
      readLocal: (read) => read(rows),
      propose: async (actions: StoreAction[]) => {
        applyOrThrow(rows, ...actions);
        return { index: rows.index };
      },
    },
    nowMs: () => nowMs,
  });
  const runner = runController(controller, {
    status: () => ({ term: 1, isLeader, commitIndex: 1, appliedIndex: 1, members: [] }),
    readLocal: (read) => read(rows),
  });
  const lookAt = async (atMs: number) => {
    nowMs = atMs;
    runner.statusChanged();
    await advance(controller.periodMs ?? 0);
    return clusterLevel(rows);
  };
  try {
    await lookAt(0);
    expect(await lookAt(2 * RAISE_AFTER_MS)).toBe(1);
    isLeader = true;
    nowMs = 0;
    await lookAt(0);
    // One manager is rolled back, which restarts the delay.
    setLevel(1);
    await lookAt(RAISE_AFTER_MS / 2);
    setLevel(OWN_LEVEL);
    expect(await lookAt(RAISE_AFTER_MS)).toBe(1);
    expect(await lookAt(2 * RAISE_AFTER_MS - 1)).toBe(1);
    expect(await lookAt(2 * RAISE_AFTER_MS)).toBe(OWN_LEVEL);
  } finally {
    runner.stop();
    jest.useRealTimers();
  }
});
