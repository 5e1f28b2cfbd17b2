/** Which volumes have a holder. test/lab/volumes/volume-identity.test.ts checks that a holder stops a real prune. */
import { beforeEach, expect, test } from "bun:test";
import type { Holder, Holders } from "../../../../agent/platform/engine/holders.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import { createVolumeHolds } from "../../../../agent/runtime/reconciler/volume-holds.ts";
import { refusal } from "../../../../core/errors.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { aContainer, aSettings, aTask } from "./wanted.ts";

type Entry = [Task["desiredState"], ObservedContainer["state"]];

let engine: {
  holders: Holder[];
  volumes: string[];
  isBroken: boolean;
  starts: number;
  removal?: Promise<void>;
};
let guardedVolumes: string[];
let nowMs: number;
beforeEach(() => {
  engine = { holders: [], volumes: ["data"], isBroken: false, starts: 0 };
  guardedVolumes = ["data"];
  nowMs = 0;
});

const holders: Holders = {
  list: async () => engine.holders,
  isAtRisk: async (volume) => engine.volumes.includes(volume),
  start: async (volume) => {
    engine.starts += 1;
    await Promise.resolve();
    if (engine.isBroken) throw refusal("the runtime is missing");
    engine.holders.push({ volume, isRunning: true });
  },
  remove: async (volume) => {
    await engine.removal;
    engine.holders = engine.holders.filter((it) => it.volume !== volume);
  },
};

function aNode() {
  const failures: string[] = [];
  const holds = createVolumeHolds({
    holders,
    nowMs: () => nowMs,
    onFailure: (message) => failures.push(message),
    onSettled: () => {},
  });
  const observe = (...entries: Entry[]) => {
    const tasks = entries.map(([desiredState], index) => aTask(`t${index}`, { desiredState }));
    const containers = entries.map(([, state], index) =>
      aContainer({ taskId: `t${index}`, state, volumes: ["data"] }),
    );
    return holds.sync(
      { settings: aSettings({ guardedVolumes }), tasks: new Map(tasks.map((it) => [it.id, it])) },
      new Map(containers.map((it) => [it.taskId, it])),
    );
  };
  /** Lets a check period pass, and returns the volumes that are held afterwards. */
  const heldWith = async (...entries: Entry[]) => {
    nowMs += 10_000;
    observe(...entries);
    // The engine above answers without a timer.
    await Bun.sleep(0);
    return engine.holders.filter(({ isRunning }) => isRunning).map(({ volume }) => volume);
  };
  return { holds, observe, heldWith, failures };
}

test.each(["shutdown", "remove"] as const)(
  "a task that is to %s waits for a holder, which lasts until the next one runs",
  async (desired) => {
    const { holds, observe, heldWith } = aNode();
    expect(await heldWith(["running", "running"])).toEqual([]);
    observe([desired, "running"]);
    await holds.beforeStop(["data"]);
    expect(engine.holders).toMatchObject([{ volume: "data" }]);
    expect(await heldWith()).toEqual(["data"]);
    expect(await heldWith(["running", "created"])).toEqual(["data"]);
    expect(await heldWith(["running", "running"])).toEqual([]);
    expect([engine.starts, holds.isEmpty()]).toEqual([1, true]);
  },
);

test("a task that ends while its holder is being removed waits for another", async () => {
  const { holds, observe, heldWith } = aNode();
  await heldWith();
  const { promise, resolve } = Promise.withResolvers<void>();
  engine.removal = promise;
  await heldWith(["running", "running"]);
  observe(["remove", "running"]);
  const stop = holds.beforeStop(["data"]);
  resolve();
  await stop;
  expect([engine.starts, engine.holders.length]).toEqual([2, 1]);
});

test("a task that has crashed gets one, which goes when the volume is no longer guarded", async () => {
  const { heldWith } = aNode();
  expect(await heldWith(["running", "exited"])).toEqual(["data"]);
  guardedVolumes = [];
  expect(await heldWith(["running", "exited"])).toEqual([]);
});

test("a missing volume gets none, because that would create it", async () => {
  const { heldWith } = aNode();
  engine.volumes = [];
  expect(await heldWith()).toEqual([]);
  engine.volumes = ["data"];
  expect(await heldWith()).toEqual(["data"]);
});

test("a new volume is held for a while without the managers", async () => {
  const { holds, heldWith } = aNode();
  guardedVolumes = [];
  await holds.holdNew("data");
  expect([await heldWith(), await heldWith()]).toEqual([["data"], ["data"]]);
  nowMs += 20_000;
  expect(await heldWith()).toEqual([]);
});

test("a holder outlasts the agent, unless nothing needs it any more", async () => {
  await aNode().heldWith();
  engine.holders.push({ volume: "old", isRunning: true });
  expect([await aNode().heldWith(), engine.starts]).toEqual([["data"], 1]);
});

test("a holder that someone has stopped or removed is replaced at the next check", async () => {
  const { observe, heldWith } = aNode();
  await heldWith();
  for (const left of [[{ volume: "data", isRunning: false }], []]) {
    engine.holders = left;
    expect(observe()).toBe(nowMs + 10_000);
    expect(await heldWith()).toEqual(["data"]);
  }
});

test("a holder that cannot start is reported once, tried until it does, and keeps no task from stopping", async () => {
  const { holds, observe, heldWith, failures } = aNode();
  engine.isBroken = true;
  observe(["shutdown", "running"]);
  await holds.beforeStop(["data"]);
  for (let round = 0; round < 8; round++) await heldWith(["shutdown", "exited"]);
  expect(failures).toEqual(["the runtime is missing"]);
  engine.isBroken = false;
  expect(await heldWith(["shutdown", "exited"])).toEqual(["data"]);
});
