import { describe, expect, test } from "bun:test";
import {
  addInflight,
  advanceMatch,
  becomeProbe,
  becomeReplicate,
  becomeSnapshot,
  canAppend,
  freeInflights,
  INFLIGHT_APPENDS_MAX,
  INFLIGHT_BYTES_MAX,
  newProgress,
  decreaseNextIndex,
} from "../../../core/raft/progress.ts";

function replicating(matchIndex: number) {
  const progress = newProgress(matchIndex + 1, 0, 1);
  advanceMatch(progress, matchIndex);
  becomeReplicate(progress);
  return progress;
}

describe("progress", () => {
  test("probes one append at a time", () => {
    const progress = newProgress(5, 0, 1);
    expect(canAppend(progress)).toBe(true);
    progress.isProbing = true;
    expect(canAppend(progress)).toBe(false);
    expect(decreaseNextIndex(progress, 4, 2)).toBe(true);
    expect([progress.nextIndex, canAppend(progress)]).toEqual([3, true]);
  });

  test("ignores a stale rejection and never moves back past the match index", () => {
    const probing = newProgress(5, 0, 1);
    expect(decreaseNextIndex(probing, 9, 0)).toBe(false);
    const progress = replicating(4);
    progress.nextIndex = 9;
    expect(decreaseNextIndex(progress, 3, 0)).toBe(false);
    expect(decreaseNextIndex(progress, 8, 0)).toBe(true);
    expect([progress.state, progress.nextIndex, progress.matchIndex]).toEqual(["probe", 5, 4]);
  });

  test("limits the appends and bytes in flight", () => {
    const progress = replicating(1);
    for (let i = 0; i < INFLIGHT_APPENDS_MAX; i++) {
      expect(canAppend(progress)).toBe(true);
      addInflight(progress, { lastIndex: 2 + i, sizeBytes: 1, sentTick: 0 });
    }
    expect(canAppend(progress)).toBe(false);
    freeInflights(progress, 2);
    expect(canAppend(progress)).toBe(true);
    addInflight(progress, { lastIndex: 999, sizeBytes: INFLIGHT_BYTES_MAX, sentTick: 0 });
    expect(canAppend(progress)).toBe(false);
    becomeProbe(progress);
    expect([progress.inflights.length, progress.inflightBytes]).toEqual([0, 0]);
  });

  test("sends no appends while a snapshot is in flight", () => {
    const progress = newProgress(1, 0, 1);
    becomeSnapshot(progress, { index: 7, pieceCount: 3 }, 11);
    expect(canAppend(progress)).toBe(false);
    expect(decreaseNextIndex(progress, 0, 0)).toBe(false);
    expect(advanceMatch(progress, 7)).toBe(true);
    becomeReplicate(progress);
    expect([progress.nextIndex, progress.snapshot]).toEqual([8, undefined]);
  });
});

test("a member whose disk has gone back gets its missing entries again", () => {
  const progress = replicating(9);
  becomeProbe(progress);
  expect(decreaseNextIndex(progress, 9, 4)).toBe(true);
  expect([progress.matchIndex, progress.nextIndex]).toEqual([0, 5]);
});
