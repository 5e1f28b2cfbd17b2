/** Which volumes have a holder. test/lab/volumes/volume-identity.test.ts checks that a holder stops a real prune. */
import { beforeEach, expect, test } from "bun:test";
import type { Holder, Holders } from "../../../../agent/platform/engine/holders.ts";
import { createVolumeHolds } from "../../../../agent/runtime/reconciler/volume-holds.ts";
import { refusal } from "../../../../core/errors.ts";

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
  keepReserve: async () => {},
  isAtRisk: async (volume) => engine.volumes.includes(volume) || undefined,
  start: async (volume) => {
    engine.starts += 1;
    await Promise.resolve();
    if (engine.isBroken) throw refusal("the runtime is missing");
    engine.holders = engine.holders.filter((it) => it.volume !== volume);
    engine.holders.push({ volume, state: "running" });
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
  const observe = () => holds.sync(guardedVolumes);
  /** Lets a check period pass, and returns the volumes that are held afterwards. */
  const held = async () => {
    nowMs += 10_000;
    observe();
    // The engine above answers without a timer.
    await Bun.sleep(0);
    return engine.holders.filter(({ state }) => state === "running").map(({ volume }) => volume);
  };
  return { holds, observe, held, failures };
}

test("a volume has a holder for as long as it is guarded", async () => {
  const { holds, held } = aNode();
  expect([await held(), await held()]).toEqual([["data"], ["data"]]);
  guardedVolumes = [];
  expect(await held()).toEqual([]);
  expect([engine.starts, holds.isSettled()]).toEqual([1, true]);
});

test("a task that is to stop waits for the holder", async () => {
  const { holds, observe } = aNode();
  observe();
  await holds.beforeStop(["data"]);
  expect(engine.holders).toMatchObject([{ volume: "data" }]);
});

test("a task that ends while its holder is being removed waits for another", async () => {
  const { holds, observe, held } = aNode();
  await held();
  const { promise, resolve } = Promise.withResolvers<void>();
  engine.removal = promise;
  guardedVolumes = [];
  await held();
  guardedVolumes = ["data"];
  observe();
  const stop = holds.beforeStop(["data"]);
  resolve();
  await stop;
  expect([engine.starts, engine.holders.length]).toEqual([2, 1]);
});

test("a missing volume gets none, because that would create it", async () => {
  const { holds, observe, held } = aNode();
  engine.volumes = [];
  expect(await held()).toEqual([]);
  engine.volumes = ["data"];
  expect(observe()).toBe(nowMs + 500);
  nowMs += 500;
  observe();
  await holds.beforeStop(["data"]);
  expect(engine.holders).toMatchObject([{ volume: "data" }]);
});

test("a new volume is held for a while without the managers", async () => {
  const { holds, held } = aNode();
  guardedVolumes = [];
  await holds.holdNew("data");
  expect([await held(), await held()]).toEqual([["data"], ["data"]]);
  nowMs += 20_000;
  expect(await held()).toEqual([]);
});

test("a holder outlasts the agent, unless nothing needs it any more", async () => {
  await aNode().held();
  engine.holders.push({ volume: "old", state: "running" });
  expect([await aNode().held(), engine.starts]).toEqual([["data"], 1]);
});

test("a holder that someone has stopped or removed is replaced at the next check", async () => {
  const { observe, held } = aNode();
  await held();
  for (const left of [[{ volume: "data", state: "stopped" as const }], []]) {
    engine.holders = left;
    expect(observe()).toBe(nowMs + 10_000);
    expect(await held()).toEqual(["data"]);
  }
});

test("a holder that cannot start is reported once, tried until it does, and keeps no task from stopping", async () => {
  const { holds, observe, held, failures } = aNode();
  engine.isBroken = true;
  observe();
  await holds.beforeStop(["data"]);
  for (let round = 0; round < 8; round++) await held();
  expect(failures).toEqual(["the runtime is missing"]);
  engine.isBroken = false;
  expect(await held()).toEqual(["data"]);
});

test("a stopped holder stays while it cannot start, until nothing needs it any more", async () => {
  const { holds, held } = aNode();
  Object.assign(engine, { isBroken: true, holders: [{ volume: "data", state: "stopped" }] });
  expect([await held(), await held(), engine.holders.length]).toEqual([[], [], 1]);
  guardedVolumes = [];
  await held();
  expect([engine.holders, holds.isSettled()]).toEqual([[], true]);
});

test("a volume whose disk is missing keeps its holder, and is soon looked for less often", async () => {
  const { observe, held } = aNode();
  Object.assign(engine, { volumes: [], holders: [{ volume: "data", state: "stopped" }] });
  for (let round = 0; round < 5; round++) await held();
  expect([engine.holders.length, engine.starts, observe()]).toEqual([1, 0, nowMs + 10_000]);
});

test("a host that has joined again keeps its holders until the managers know its volumes", async () => {
  await aNode().held();
  const { holds, held } = aNode();
  guardedVolumes = [];
  holds.sync(["other"], true);
  await Bun.sleep(0);
  expect(engine.holders).toMatchObject([{ volume: "data" }]);
  expect(await held()).toEqual([]);
});
