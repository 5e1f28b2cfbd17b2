import { expect, test } from "bun:test";
import type { SharedUpdate } from "../../../core/dispatcher/assignment.ts";
import { packUpdate, unpackUpdate } from "../../../core/leader/worker-update.ts";

const updateOf = (count: number): SharedUpdate => ({
  from: "1.a",
  to: "2.b",
  put: [],
  removed: Array.from({ length: count }, (_, at) => `endpoint/some-task-${at}`),
});

test("updates of any size survive packing, and large ones are compressed", () => {
  for (const count of [0, 3, 5_000]) {
    expect(unpackUpdate(packUpdate(updateOf(count)), new Map())?.update).toEqual(updateOf(count));
  }
  const large = updateOf(5_000);
  expect(packUpdate(large).length).toBeLessThan(JSON.stringify(large).length / 4);
});

test("unreadable bytes unpack to undefined", () => {
  const packed = packUpdate(updateOf(5_000));
  for (const bytes of [packed.subarray(0, 100), new Uint8Array(), Uint8Array.of(0x28, 1, 2)]) {
    expect(unpackUpdate(bytes, new Map())).toBeUndefined();
  }
});
