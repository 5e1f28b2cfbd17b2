import { expect, test } from "bun:test";
import { createPublisher } from "../../../core/leader/publisher.ts";
import type { Change } from "../../../core/store/action.ts";
import type { StateOutput } from "../../../core/threads/protocol.ts";
import { manualTime } from "../manual-time.ts";

function start() {
  const time = manualTime();
  const written: number[] = [];
  const reportedToRaft: unknown[] = [];
  const outputs: StateOutput[] = [];
  const store = { appliedIndex: 0, persist: () => void written.push(store.appliedIndex) };
  const publisher = createPublisher({
    store,
    time,
    toMain: (output) => outputs.push(output),
    toConsensus: (message) => reportedToRaft.push(message),
  });
  const add = (table: "config" | "task", isAwaited: boolean) => {
    const index = ++store.appliedIndex;
    const object = { serviceId: "s", spec: { Data: "content" }, status: { state: "new" } };
    const change = { index, kind: "create", table, id: `id${index}`, object } as unknown as Change;
    publisher.add({ outcomes: [], changes: [change] }, isAwaited);
  };
  return { time, written, reportedToRaft, outputs, add };
}

test("an awaited change is reported whole at once, and Raft hears of it only after it is written", () => {
  const { time, written, reportedToRaft, outputs, add } = start();
  add("config", true);
  expect(outputs).toMatchObject([
    { index: 1, writtenIndex: 0, changes: [{ object: { spec: { Data: "content" } } }] },
  ]);
  expect([written, reportedToRaft]).toEqual([[], []]);
  time.advance(50);
  expect([written, reportedToRaft]).toEqual([[1], [{ type: "applied", index: 1 }]]);
  expect(outputs).toHaveLength(1);
});

test("a task is written before it is reported", () => {
  const { written, outputs, add } = start();
  add("task", false);
  add("config", true);
  expect(written).toEqual([2]);
  expect(outputs).toMatchObject([{ index: 2 }]);
  expect(outputs[0]).not.toHaveProperty("writtenIndex");
});

test("a steady stream of changes is written a few times a second", () => {
  const { time, written, add } = start();
  for (let count = 0; count < 200; count++) {
    add("task", false);
    time.advance(10);
  }
  expect(written).toEqual([25, 50, 75, 100, 125, 150, 175, 200]);
});

test("a burst is written before Raft's limit on unapplied entries is reached", () => {
  const { written, add } = start();
  for (let count = 0; count < 8_000; count++) add("config", false);
  expect(written).toEqual([5_000]);
});
