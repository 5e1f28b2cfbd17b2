/** The move driver with the real planners, a virtual clock and nodes that only record their calls. */
import { expect, test } from "bun:test";
import type { MoveRun } from "../../../../../agent/features/volumes/move/attempts.ts";
import { driveMove } from "../../../../../agent/features/volumes/move/driver.ts";
import type { MoveNodes } from "../../../../../agent/features/volumes/move/nodes.ts";
import type { Volume } from "../../../../../core/objects/volume.ts";
import { ClusterError, reasonOf, refusal } from "../../../../../core/errors.ts";
import { PLANNERS } from "../../../../../core/leader/planners.ts";
import { newVolumeMove } from "../../../../../core/operations/move-request.ts";
import { VOLUMES_LEVEL } from "../../../../../core/store/levels.ts";
import { putVolume } from "../../../../../core/operations/hand-over.ts";
import {
  aNode,
  aService,
  aState,
  liveTasks,
  runToQuiet,
  START_MS,
  setAvailability,
} from "../../../../fixtures/cluster.ts";

const GIB = 2 ** 30;
const lost = () => new ClusterError("unavailable", "connection lost");

function aMove() {
  const service = aService("db", { replicas: 1, labels: { "shoal.stateful": "true" } });
  service.spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source: "a", Target: "/a" }];
  service.slots = { 1: { nodeId: "n1" } };
  const both = ["n1", "n2"].map((id) => ({ ...aNode({ id }), level: VOLUMES_LEVEL }));
  const cluster = aState({ nodes: both, services: [service] });
  const { view } = cluster;
  let nowMs = START_MS;
  const settle = () => {
    nowMs = runToQuiet(cluster, { planners: PLANNERS, isTogether: true, nowMs, untilMs: nowMs });
  };
  settle();
  cluster.apply([putVolume(view, both[0] ?? expect.unreachable(), "a", {})], nowMs);
  const object = newVolumeMove(view, {
    id: "op",
    sourceId: "n1",
    targetId: "n2",
    names: ["a"],
    nowMs,
  });
  cluster.apply([{ type: "create", table: "operation", object }], nowMs);

  const operation = () => view.operation("op") as MoveRun["operation"];
  const run: MoveRun = {
    get operation() {
      return operation();
    },
    signal: new AbortController().signal,
    cancelled: new AbortController().signal,
    read: (read) => read(view),
    commit: async (build) => {
      const { actions = [], ...set } =
        typeof build === "function" ? build(view, operation()) : build;
      const update = { type: "update", table: "operation", id: "op", set } as const;
      expect(cluster.apply([update, ...actions], nowMs)).toBe(0);
      if (set.fenced) settle();
    },
    until: async (check, timeoutMs = Infinity) => {
      for (const endMs = nowMs + timeoutMs; ; nowMs += 1_000) {
        await new Promise((resolve) => setImmediate(resolve));
        const result = check(view);
        if (result !== undefined && result !== false) return result;
        if (nowMs >= endMs) return undefined;
      }
    },
  };
  const writers = () => liveTasks(view, "db").map(({ nodeId }) => nodeId);
  const passes: string[] = [];
  const volume = { labels: {}, usedBytes: GIB, largestBytes: GIB, apparentBytes: GIB };
  const world = {
    cluster,
    passes,
    writers,
    freeBytes: 3 * GIB,
    hasTargetVolume: false,
    isWrittenDuringPull: false,
    /** Runs in each pass, and may throw. */
    onPass: (_pass: string, _signal: AbortSignal): unknown => undefined,
    differences: [] as string[],
    elapsedMs: () => nowMs - START_MS,
    /** Runs the driver as the runner does, and returns the operation's last message. */
    drive: async () => {
      await driveMove(run, { nodes, nowMs: () => nowMs }).catch((error: unknown) => {
        if (!(error instanceof ClusterError)) throw error;
        return run.commit({ state: "failed", message: reasonOf(error) });
      });
      settle();
      return operation().message;
    },
  };
  let hasLateWrites = false;
  const nodes: MoveNodes = {
    inspect: async ({ nodeId, marker }) => {
      if (marker?.copy === "emptied") throw refusal("volume a is lost");
      const isFound = nodeId === "n1" || world.hasTargetVolume;
      const facts = { freeBytes: world.freeBytes, idMapping: "" };
      return isFound ? { ...facts, volume: { ...volume, hasLateWrites } } : facts;
    },
    pull: async () => {
      expect(writers()).toEqual(["n1"]);
      hasLateWrites = world.isWrittenDuringPull;
    },
    create: async () => expect(view.volume("n2.a")?.stale).toEqual({ reason: "incomplete" }),
    copy: async (_transfer, { isFinal, isChecksummed }, signal) => {
      expect(writers()).toEqual(isFinal ? [] : ["n1"]);
      const pass = `${isFinal ? "final" : "first"}${isChecksummed ? "+checksum" : ""}`;
      passes.push(pass);
      await world.onPass(pass, signal);
      return nowMs;
    },
    stamp: async () => ({ copy: "stamped", generation: passes.length, epoch: 0 }),
    verify: async () => world.differences.shift(),
  };
  return world;
}

test("a move copies twice, and then starts the task on the target", async () => {
  const move = aMove();
  expect(await move.drive()).toContain("shoal volume rm a --node host-n1");
  expect(move.passes).toEqual(["first", "final"]);
  expect(move.writers()).toEqual(["n2"]);
  expect(move.cluster.view.volume("n1.a")?.stale?.reason).toBe("moved");
});

test("the free space must also hold a second version of the largest file", async () => {
  const move = aMove();
  move.freeBytes = 2 * GIB;
  expect(await move.drive()).toContain("of free disk space, but the move needs");
  expect(move.cluster.view.volume("n2.a")).toBeUndefined();
});

test("a volume that the target has not reported yet is not overwritten", async () => {
  const move = aMove();
  move.hasTargetVolume = true;
  expect(await move.drive()).toContain("never overwrites data");
  expect(move.passes).toEqual([]);
});

test("an earlier copy is not overwritten if it gets writes while the image is pulled", async () => {
  const move = Object.assign(aMove(), { hasTargetVolume: true, isWrittenDuringPull: true });
  const { view, apply } = move.cluster;
  const stale = { reason: "moved", movedTo: "host-n1" } as const;
  apply([putVolume(view, view.node("n2") ?? expect.unreachable(), "a", { stale })], START_MS);
  expect(await move.drive()).toContain("has been written to since");
  expect(move.passes).toEqual([]);
});

test("an earlier copy stays complete if the source has a loss that it has not reported", async () => {
  const move = Object.assign(aMove(), { hasTargetVolume: true });
  const { view, apply } = move.cluster;
  const stale = { reason: "moved", movedTo: "host-n1" } as const;
  const marker = { copy: "emptied", generation: 1, epoch: 1 };
  const put = (id: string, set: Partial<Volume>) =>
    putVolume(view, view.node(id) ?? expect.unreachable(), "a", set);
  apply([put("n1", { marker }), put("n2", { stale })], START_MS);
  expect(await move.drive()).toContain("volume a is lost");
  expect(view.volume("n2.a")?.stale).toEqual(stale);
});

test("an interrupted pass is repeated with checksums", async () => {
  const move = aMove();
  move.onPass = (pass) => (pass.includes("+") ? undefined : Promise.reject(lost()));
  await move.drive();
  expect(move.passes).toEqual(["first", "first+checksum", "final", "final+checksum"]);
  expect(move.writers()).toEqual(["n2"]);
});

test("the next leader resumes at the final pass, with checksums", async () => {
  const move = aMove();
  move.onPass = (pass) => (pass === "final" ? Promise.reject(new Error("deposed")) : undefined);
  expect(await move.drive().catch(String)).toContain("deposed");
  await move.drive();
  expect(move.passes).toEqual(["first", "final", "final+checksum"]);
  expect(move.writers()).toEqual(["n2"]);
});

test("a move back keeps the marker of its target's copy through a change of leader", async () => {
  const move = Object.assign(aMove(), { hasTargetVolume: true });
  const { view, apply } = move.cluster;
  const stale = { reason: "moved", movedTo: "host-n1" } as const;
  const marker = { copy: "left", generation: 5, epoch: 2 };
  apply(
    [putVolume(view, view.node("n2") ?? expect.unreachable(), "a", { stale, marker })],
    START_MS,
  );
  const set = { data: { id: "history", epoch: 3 } };
  apply([{ type: "update", table: "volume", id: "n1.a", set }], START_MS);
  move.onPass = () => Promise.reject(new Error("deposed"));
  for (const _ of ["first", "second"]) {
    expect(await move.drive().catch(String)).toContain("deposed");
    expect(view.volume("n2.a")).toMatchObject({ stale: { reason: "incomplete" }, marker });
  }
});

test.each([
  [1, "Moved volume a", "n2"],
  [2, "differs from the source: size", "n1"],
])("after %d failed verifications: %s", async (count, message, nodeId) => {
  const move = aMove();
  move.differences = Array.from({ length: count }, () => "size");
  expect(await move.drive()).toContain(message);
  expect(move.passes).toEqual(["first", "final", "final+checksum"]);
  expect(move.writers()).toEqual([nodeId]);
});

test.each([
  ["first", 600_000],
  ["final", 60_000],
])("a %s pass that keeps failing ends the move after %d ms", async (failing, limitMs) => {
  const move = aMove();
  move.onPass = (pass) => (pass.startsWith(failing) ? Promise.reject(lost()) : undefined);
  expect(await move.drive()).toMatch(/connection lost.*The data stays on host-n1/);
  expect(move.elapsedMs()).toBeWithin(limitMs, limitMs + 10_000);
  expect(move.writers()).toEqual(["n1"]);
  expect(move.cluster.view.volume("n2.a")?.stale).toEqual({ reason: "incomplete" });
});

test("a final pass that hangs is aborted at the deadline", async () => {
  const move = aMove();
  move.onPass = (pass, signal) =>
    pass === "final" && new Promise((_, reject) => signal.addEventListener("abort", reject));
  expect(await move.drive()).toContain("did not finish within its time limit");
  expect(move.writers()).toEqual(["n1"]);
});

test.each(["first", "final"])(
  "a target that is drained in the %s pass gets no task",
  async (at) => {
    const move = aMove();
    move.onPass = (pass) => pass === at && setAvailability(move.cluster, "n2", "drain", START_MS);
    expect(await move.drive()).toContain("host-n2 cannot run db.1");
    expect(move.passes.at(-1)).toBe(at);
    expect(move.writers()).toEqual(["n1"]);
  },
);

test("the advice after a failure holds for a source whose loss is not recorded yet", async () => {
  const move = aMove();
  const pruned = new ClusterError("failed-precondition", "volume a was removed during the move");
  move.onPass = (pass) => pass === "final" && Promise.reject(pruned);
  expect(await move.drive()).toContain(
    "unless its volume was removed or replaced there: then keep the incomplete copy on host-n2",
  );
});
