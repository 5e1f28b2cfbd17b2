import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import type { LocalStore } from "../../../../agent/runtime/reconciler/local-store.ts";
import { createTaskRecords } from "../../../../agent/runtime/reconciler/task-records.ts";
import type { TaskState } from "../../../../core/objects/task.ts";

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

/** Returns records that have a backlog and have just sent a batch. */
function setUp() {
  const batches: string[][] = [];
  const store: Pick<LocalStore, "records" | "putRecord"> = {
    records: () => new Map(),
    putRecord: () => undefined,
  };
  const records = createTaskRecords(store as LocalStore, (output) => {
    if (output.type === "statuses") batches.push(output.statuses.map(({ taskId }) => taskId));
  });
  const report = (taskId: string, state: TaskState) =>
    records.report(taskId, { status: { state, atMs: 0, message: state } });
  records.setBacklog(true);
  report("first", "preparing");
  jest.advanceTimersByTime(1);
  expect(batches.splice(0)).toEqual([["first"]]);
  return { records, report, batches };
}

test("during a backlog, the statuses of half a second form one batch", () => {
  const { report, batches } = setUp();
  for (const taskId of ["a", "b", "c"]) {
    report(taskId, "running");
    jest.advanceTimersByTime(170);
  }
  expect(batches).toEqual([["a", "b", "c"]]);
});

test("a failed task does not wait for the backlog's batch", () => {
  const { report, batches } = setUp();
  report("a", "running");
  report("b", "failed");
  jest.advanceTimersByTime(50);
  expect(batches).toEqual([["a", "b"]]);
});

test("waiting statuses are sent when the backlog ends", () => {
  const { records, report, batches } = setUp();
  report("a", "running");
  records.setBacklog(false);
  jest.advanceTimersByTime(50);
  expect(batches).toEqual([["a"]]);
});
