import { afterEach, beforeEach, expect, jest, spyOn, test } from "bun:test";
import { pino } from "pino";
import {
  type Controller,
  type ControllerContext,
  createControllerRunner,
  type Pass,
} from "../../../agent/manager/controller.ts";
import { AssertionError } from "../../../core/assert.ts";
import * as crashing from "../../../core/threads/crash.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { Change } from "../../../core/store/action.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { advance } from "./run-controller.ts";

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

/** Runs one controller on a follower, and records its starts, its passes and the errors that are logged. */
function setUp(fields: Partial<Controller> = {}, pass: Pass = () => {}) {
  const raft = { term: 1, isLeader: false, commitIndex: 1, appliedIndex: 1, members: [] };
  const starts: ControllerContext[] = [];
  const passesAtMs: number[] = [];
  const errors: string[] = [];
  const bugs: unknown[] = [];
  const beginMs = performance.now();
  const controller: Controller = {
    name: "test",
    runsOn: "leader",
    failure: "Failed to test",
    wakesOn: ({ table }) => table === "network",
    ...fields,
    start: async (context) => {
      starts.push(context);
      await fields.start?.(context);
      return () => {
        passesAtMs.push(Math.round(performance.now() - beginMs));
        return pass();
      };
    },
  };
  const runner = createControllerRunner([controller], {
    manager: { status: () => raft, readLocal: (read) => read(createMemoryRows()) },
    log: pino({ level: "info" }, { write: (line) => void errors.push(line) }),
    onBug: (error) => void bugs.push(error),
  });
  runner.statusChanged();
  return {
    runner,
    starts,
    passesAtMs,
    errors,
    bugs,
    aborted: () => starts.map(({ signal }) => signal.aborted),
    setRaft: (term: number, isLeader: boolean) => {
      Object.assign(raft, { term, isLeader });
      runner.statusChanged();
    },
    change: (table: Change["table"]) =>
      runner.take({ type: "applied", index: 1, outcomes: [], changes: [{ table } as Change] }),
  };
}

/** Returns a pass that runs until the test ends it. */
function heldPass() {
  let held = Promise.withResolvers<void>();
  return {
    pass: () => (held = Promise.withResolvers()).promise,
    finish: () => held.resolve(),
    fail: (error: Error) => held.reject(error),
  };
}

function failing(error: () => Error | undefined): Pass {
  return () => {
    const thrown = error();
    if (thrown) throw thrown;
  };
}

test("a follower neither starts a leader's controller nor sets a timer for it", async () => {
  const t = setUp({ periodMs: 100, wakesOnRaftStatus: true });
  t.change("network");
  t.setRaft(2, false);
  t.runner.take({ type: "restored", index: 2 });
  expect(jest.getTimerCount()).toBe(0);
  await advance(200);
  expect(t.starts).toEqual([]);
});

test("a controller starts once per term, and runs in every period until the term ends", async () => {
  const t = setUp({ periodMs: 100 });
  t.setRaft(1, true);
  await advance(150);
  t.setRaft(1, true);
  await advance(100);
  expect(t.aborted()).toEqual([false]);
  t.setRaft(2, false);
  expect(t.aborted()).toEqual([true]);
  await advance(300);
  expect(t.passesAtMs).toEqual([0, 100, 200]);
});

test("leadership that is lost and regained between two statuses starts a new instance", async () => {
  const t = setUp();
  t.setRaft(1, true);
  await advance(5);
  t.setRaft(3, true);
  await advance(5);
  expect(t.aborted()).toEqual([true, false]);
});

test("a controller of every manager outlives elections and snapshots", async () => {
  const t = setUp({ runsOn: "manager" });
  t.setRaft(2, true);
  t.setRaft(3, false);
  await advance(5);
  t.runner.take({ type: "restored", index: 2 });
  await advance(5);
  expect(t.aborted()).toEqual([false]);
  expect(t.passesAtMs).toHaveLength(2);
});

test("a snapshot restarts a leader's controller", async () => {
  const t = setUp();
  t.setRaft(1, true);
  await advance(5);
  t.runner.take({ type: "restored", index: 2 });
  expect(t.aborted()).toEqual([true, false]);
});

test("the first pass can be delayed, and a pass can choose the next delay", async () => {
  const delays = [30];
  const t = setUp({ periodMs: 100, firstAfterMs: 50 }, () => delays.pop());
  t.setRaft(1, true);
  await advance(200);
  expect(t.passesAtMs).toEqual([50, 80, 180]);
});

test("only the chosen changes and statuses wake a controller", async () => {
  const [plain, watching] = [setUp(), setUp({ wakesOnRaftStatus: true })];
  for (const t of [plain, watching]) t.setRaft(1, true);
  await advance(5);
  plain.change("service");
  for (const t of [plain, watching]) t.setRaft(1, true);
  await advance(5);
  expect([plain.passesAtMs.length, watching.passesAtMs.length]).toEqual([1, 2]);
  plain.change("network");
  await advance(5);
  expect(plain.passesAtMs).toHaveLength(2);
  expect(jest.getTimerCount()).toBe(0);
});

test("wake-ups during a pass cause exactly one more pass, after it", async () => {
  const { pass, finish } = heldPass();
  const t = setUp({ periodMs: 100 }, pass);
  t.setRaft(1, true);
  await advance(5);
  t.change("network");
  t.change("network");
  await advance(300);
  expect(t.passesAtMs).toHaveLength(1);
  finish();
  await advance(5);
  expect(t.passesAtMs).toHaveLength(2);
  finish();
  await advance(50);
  expect(t.passesAtMs).toHaveLength(2);
});

test("the earliest of several requested passes counts", async () => {
  const t = setUp();
  t.setRaft(1, true);
  await advance(10);
  for (const afterMs of [80, 20, 50]) t.starts[0]?.wake(afterMs);
  await advance(200);
  expect(t.passesAtMs).toEqual([0, 30]);
});

test("a new term waits for the pass of the previous one, and ignores its error", async () => {
  const { pass, fail } = heldPass();
  const t = setUp({}, pass);
  t.setRaft(1, true);
  await advance(5);
  t.setRaft(2, true);
  await advance(50);
  expect(t.aborted()).toEqual([true]);
  fail(new TypeError("what it used is gone"));
  await advance(5);
  expect(t.aborted()).toEqual([true, false]);
  expect(t.passesAtMs).toHaveLength(2);
  expect(t.errors).toEqual([]);
});

test("a term that ends during the start gets no pass", async () => {
  const t = setUp();
  t.setRaft(1, true);
  t.setRaft(2, false);
  await advance(5);
  expect(t.aborted()).toEqual([true]);
  expect(t.passesAtMs).toEqual([]);
});

test("the back-off after a ClusterError doubles up to its bound, and a success resets it", async () => {
  const failures = [true, true, true, true, false, true, false];
  const error = new ClusterError("no-quorum", "cut off");
  const pass = failing(() => (failures.shift() ? error : undefined));
  const t = setUp({ periodMs: 10, retryMsMax: 50 }, pass);
  t.setRaft(1, true);
  await advance(145);
  expect(t.passesAtMs).toEqual([0, 10, 30, 70, 120, 130, 140]);
  expect(t.errors).toEqual([]);
  expect(t.starts).toHaveLength(1);
});

test("a controller can ask for one warning per reason", async () => {
  const reasons = ["disk full", "no leader", "no leader"];
  const pass = failing(() => new ClusterError("unavailable", reasons.pop() ?? "disk full"));
  const t = setUp({ runsOn: "manager", warnsOnFailure: true, retryMsMax: 10 }, pass);
  await advance(50);
  expect(t.errors.map((line) => JSON.parse(line))).toMatchObject([
    { level: 40, err: "no leader" },
    { level: 40, err: "disk full" },
  ]);
});

test("a change ends the back-off", async () => {
  const t = setUp(
    {},
    failing(() => new ClusterError("version-conflict", "changed")),
  );
  t.setRaft(1, true);
  await advance(5);
  t.change("network");
  await advance(5);
  expect(t.passesAtMs).toHaveLength(2);
});

test("an unexpected exception is logged once with its stack, and retried", async () => {
  const bug = new TypeError("bad object");
  const t = setUp(
    { periodMs: 10 },
    failing(() => bug),
  );
  t.setRaft(1, true);
  await advance(100);
  expect(t.passesAtMs).toEqual([0, 10, 30, 70]);
  expect(t.bugs).toEqual([bug]);
  expect(t.errors.map((line) => JSON.parse(line))).toMatchObject([
    { level: 50, component: "test", msg: "Failed to test", err: bug.stack },
  ]);
});

test("an I/O error is logged once as a warning", async () => {
  const error = Object.assign(new Error("no space left"), { errno: -28 });
  const t = setUp(
    { runsOn: "manager", periodMs: 10 },
    failing(() => error),
  );
  await advance(100);
  expect(t.errors.map((line) => JSON.parse(line))).toMatchObject([
    { level: 40, err: error.message },
  ]);
});

test("a failed assertion ends the agent", async () => {
  const crashed = spyOn(crashing, "crash").mockImplementation(() => {});
  const error = new AssertionError("broken");
  try {
    setUp(
      { runsOn: "manager" },
      failing(() => error),
    );
    await advance(1);
    expect(crashed.mock.calls).toEqual([[error]]);
  } finally {
    crashed.mockRestore();
  }
});

test("a failed start is aborted and repeated", async () => {
  const errors = [new ClusterError("no-quorum", "cut off")];
  const fail = failing(() => errors.pop());
  const start = async () => {
    await fail();
    return fail;
  };
  const t = setUp({ periodMs: 10, start });
  t.setRaft(1, true);
  await advance(15);
  expect(t.aborted()).toEqual([true, false]);
  expect(t.passesAtMs).toEqual([10]);
});

test("a subscriber gets the changes of its term, and is restarted if it throws", async () => {
  const t = setUp({ periodMs: 10 });
  const seen: string[] = [];
  t.setRaft(1, true);
  await advance(5);
  t.starts[0]?.onChanges(([change]) => {
    if (change?.table === "task") throw new TypeError("bad object");
    seen.push(change?.table ?? "");
  });
  for (const table of ["service", "task", "node"] as const) t.change(table);
  await advance(20);
  expect(seen).toEqual(["service"]);
  expect(t.aborted()).toEqual([true, false]);
  expect(t.bugs).toHaveLength(1);
});

test("a controller is started and has a timer only while it is needed", async () => {
  let isNeeded = false;
  const t = setUp({ periodMs: 10, isNeeded: () => isNeeded });
  t.setRaft(1, true);
  await advance(50);
  expect([t.starts.length, jest.getTimerCount()]).toEqual([0, 0]);
  isNeeded = true;
  t.change("network");
  await advance(5);
  expect(t.aborted()).toEqual([false]);
  isNeeded = false;
  t.change("network");
  await advance(5);
  expect(t.aborted()).toEqual([true]);
  expect(jest.getTimerCount()).toBe(0);
});

test("after a stop, nothing runs and no timer is left", async () => {
  const { pass, finish } = heldPass();
  const t = setUp({ runsOn: "manager", periodMs: 10 }, pass);
  await advance(5);
  t.change("network");
  t.runner.stop();
  expect(t.aborted()).toEqual([true]);
  finish();
  t.starts[0]?.wake();
  t.setRaft(2, true);
  await advance(0);
  expect(jest.getTimerCount()).toBe(0);
  expect([t.starts.length, t.passesAtMs.length]).toEqual([1, 1]);
});
