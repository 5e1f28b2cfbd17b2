/** Which slots have a holder. test/lab/volumes/volume-identity.test.ts checks that a holder stops a real prune. */
import { beforeEach, expect, test } from "bun:test";
import type { Holder, Holders } from "../../../../agent/platform/engine/holders.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import { createVolumeHolds } from "../../../../agent/runtime/reconciler/volume-holds.ts";
import { refusal } from "../../../../core/errors.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { aContainer, aTask } from "./wanted.ts";

type Entry = [Task["desiredState"], ObservedContainer["state"] | "pruned"];

const Mounts = [{ Type: "volume" as const, Source: "data", Target: "/data" }];

let engine: { holders: Holder[]; moved: string[]; isBroken: boolean; starts: number };
let nowMs: number;
beforeEach(() => {
  engine = { holders: [], moved: [], isBroken: false, starts: 0 };
  nowMs = 0;
});

const holders: Holders = {
  list: async () => engine.holders,
  isAtRisk: async (volume) => !engine.moved.includes(volume),
  start: async (volume, slot) => {
    engine.starts += 1;
    await Promise.resolve();
    if (engine.isBroken) throw refusal("the runtime is missing");
    engine.holders.push({ volume, slot, isRunning: true });
  },
  remove: async (volume) => {
    engine.holders = engine.holders.filter((it) => it.volume !== volume);
  },
};

function aNode(isGuarded = true) {
  const failures: string[] = [];
  const holds = createVolumeHolds({
    holders,
    nowMs: () => nowMs,
    onFailure: (message) => failures.push(message),
    onSettled: () => {},
  });
  const observe = (...entries: Entry[]) => {
    const tasks = entries.map(([desiredState], index) => ({
      ...aTask(`t${index}`, { desiredState, container: { Mounts } }),
      ...(isGuarded && { holdsVolumes: true as const }),
    }));
    const containers = entries.flatMap(([, state], index) =>
      state === "pruned"
        ? []
        : aContainer({ taskId: `t${index}`, state, volumes: ["data"], startedAtMs: 1 }),
    );
    holds.sync(
      new Map(tasks.map((it) => [it.id, it])),
      new Map(containers.map((it) => [it.taskId, it])),
    );
    return tasks;
  };
  /** Lets a check period pass, and returns the volumes that are held afterwards. */
  const heldWith = async (...entries: Entry[]) => {
    nowMs += 10_000;
    observe(...entries);
    // The engine above answers without a timer.
    await Bun.sleep(0);
    return engine.holders.map(({ volume }) => volume);
  };
  return { holds, observe, heldWith, failures };
}

test("a task stops only once its volume is held, which lasts until the next one runs", async () => {
  const { holds, observe, heldWith } = aNode();
  expect(await heldWith(["running", "running"])).toEqual([]);
  await holds.beforeStop(observe(["shutdown", "running"])[0]);
  expect(engine.holders).toMatchObject([{ slot: "web.1", volume: "data" }]);
  expect(await heldWith(["shutdown", "pruned"], ["ready", "pruned"])).toEqual(["data"]);
  expect(await heldWith(["shutdown", "pruned"], ["running", "running"])).toEqual([]);
  expect([engine.starts, holds.isEmpty()]).toEqual([1, true]);
});

test("other services, and the tasks of removed slots, get no holder", async () => {
  expect(await aNode(false).heldWith(["shutdown", "exited"])).toEqual([]);
  expect(await aNode().heldWith(["remove", "running"])).toEqual([]);
});

test("a task that has crashed gets one, which goes with its service or when its data has moved", async () => {
  const { heldWith } = aNode();
  expect(await heldWith(["running", "exited"])).toEqual(["data"]);
  expect(await heldWith()).toEqual([]);
  expect(await heldWith(["shutdown", "exited"])).toEqual(["data"]);
  engine.moved.push("data");
  expect(await heldWith(["shutdown", "exited"])).toEqual([]);
  expect(await heldWith(["shutdown", "exited"])).toEqual([]);
  engine.moved = [];
  expect(await heldWith(["shutdown", "exited"])).toEqual(["data"]);
});

test("a holder outlasts the agent, unless nothing needs it any more", async () => {
  await aNode().heldWith(["shutdown", "exited"]);
  engine.holders.push({ slot: "gone.1", volume: "old", isRunning: true });
  expect(await aNode().heldWith(["shutdown", "pruned"])).toEqual(["data"]);
});

test("a stopped holder is replaced, even if the containers of its slot have been pruned", async () => {
  engine.holders.push({ slot: "web.1", volume: "data", isRunning: false });
  await aNode().heldWith(["shutdown", "pruned"]);
  expect(engine.holders).toEqual([{ slot: "web.1", volume: "data", isRunning: true }]);
});

test("a holder that a user has removed stays away", async () => {
  const { heldWith } = aNode();
  await heldWith(["shutdown", "exited"]);
  engine.holders = [];
  expect(await heldWith(["shutdown", "exited"])).toEqual([]);
});

test("a holder that cannot start is reported once, tried until it does, and keeps no task from stopping", async () => {
  const { holds, observe, heldWith, failures } = aNode();
  engine.isBroken = true;
  await holds.beforeStop(observe(["shutdown", "running"])[0]);
  for (let round = 0; round < 8; round++) await heldWith(["shutdown", "exited"]);
  expect(failures).toEqual(["the runtime is missing"]);
  engine.isBroken = false;
  expect(await heldWith(["shutdown", "exited"])).toEqual(["data"]);
});
