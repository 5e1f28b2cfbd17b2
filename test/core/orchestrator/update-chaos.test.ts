/** Runs updates against the real planners while random events happen, one scenario per seed. */
import { expect, test } from "bun:test";
import { PLANNERS as planners } from "../../../core/leader/planners.ts";
import { replicasOf } from "../../../core/objects/service.ts";
import { taskStateAtLeast } from "../../../core/objects/task.ts";
import {
  type AgentModel,
  aNode,
  aService,
  aState,
  liveTasks,
  runningTasks,
  runToQuiet,
  scaleTo,
  setAvailability,
  setImage,
  setNodeState,
  START_MS,
  stoppingIn,
  updateSpec,
} from "../../fixtures/cluster.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { IS_FULL } from "../../fixtures/full.ts";

const NODES = ["n1", "n2", "n3", "n4"];
/** The last four are regression seeds in which a node returns with a task that the update had skipped. */
const SEEDS = [
  ...Array.from({ length: IS_FULL ? 100 : 20 }, (_, index) => index + 1),
  110,
  942,
  1528,
  2902,
];
const STEPS = 8;
const ROUND_MS = 1_000;

/** An agent that takes `pullMs` for the first pull of each image on each node. */
function pullingFor(pullMs: number, after: AgentModel): AgentModel {
  const beganMs = new Map<string, number>();
  return (task, nowMs) => {
    const { state } = task.status;
    const isPreparing = taskStateAtLeast(state, "assigned") && !taskStateAtLeast(state, "ready");
    if (!isPreparing || !["ready", "running"].includes(task.desiredState))
      return after(task, nowMs);
    const key = `${task.nodeId} ${task.spec.ContainerSpec.Image}`;
    const sinceMs = beganMs.get(key) ?? nowMs;
    beganMs.set(key, sinceMs);
    if (nowMs - sinceMs >= pullMs) return after(task, nowMs);
    return { state: "preparing", atMs: nowMs, message: "preparing" };
  };
}

test.each(SEEDS)("an update completes despite random events (seed %i)", (seed) => {
  const random = seededRandom(seed);
  const pick = <T>(values: readonly [T, ...T[]]): T =>
    values[Math.floor(random.next() * values.length)] ?? values[0];
  const gib = pick([0, 1, 3, 5]);
  const limit = pick([0, 0, 1, 2]);
  const cluster = aState({
    seed,
    nodes: NODES.map((id) => aNode({ id })),
    services: [
      aService("web", {
        ...(random.next() < 0.25 ? {} : { replicas: 3 }),
        update: { Parallelism: pick([0, 1, 2]) },
        placement: { MaxReplicas: limit },
        reserve: { memoryBytes: gib * 2 ** 30 },
      }),
    ],
  });
  const agent = pullingFor(pick([1_000, 30_000, 100_000]), stoppingIn(pick([1_000, 8_000])));
  /** False once a node was unreachable, because its running tasks are then unknown. */
  let isAllHeard = true;
  const happened: string[] = [];
  const play = (nowMs: number, untilMs: number, model: AgentModel) =>
    runToQuiet(cluster, {
      planners,
      isTogether: true,
      agent: model,
      nowMs,
      untilMs,
      roundMs: ROUND_MS,
      onRound: (view) => {
        if (!isAllHeard) return;
        const tasks = liveTasks(view, "web");
        const slots = new Set(tasks.map((task) => task.slot || task.nodeId));
        expect(slots.size, `one task in a slot, after ${happened.join(", ")}`).toBe(tasks.length);
        for (const id of limit === 0 ? [] : NODES) {
          const there = runningTasks(view, "web").filter((task) => task.nodeId === id);
          expect(there.length, `on ${id}, after ${happened.join(", ")}`).toBeLessThanOrEqual(limit);
        }
      },
    });

  let nowMs = play(START_MS, START_MS + 600_000, agent);
  for (let step = 0; step < STEPS; step++) {
    const node = pick(["n1", "n2", "n3", "n4"]);
    const what = pick([
      "image",
      "image",
      "scale",
      "drain",
      "active",
      "down",
      "unknown",
      "ready",
    ] as const);
    const number = pick([1, 2, 3, 4]);
    happened.push(`${what} ${node} ${number}`);
    if (what === "image")
      updateSpec(cluster, "web", (spec) => setImage(spec, `busybox:${number}`), nowMs);
    else if (what === "scale") {
      const isGlobal = cluster.view.service("web")?.spec.Mode.Global !== undefined;
      if (!isGlobal) updateSpec(cluster, "web", (spec) => scaleTo(spec, number), nowMs);
    } else if (what === "drain" || what === "active") setAvailability(cluster, node, what, nowMs);
    else {
      isAllHeard &&= what === "ready";
      setNodeState(cluster, node, what, nowMs);
    }
    const endMs = nowMs + pick([1_000, 5_000, 20_000, 60_000]);
    play(nowMs, endMs, (task, atMs) => (atMs < endMs ? agent(task, atMs) : undefined));
    nowMs = endMs;
  }
  for (const id of NODES) {
    setNodeState(cluster, id, "ready", nowMs);
    setAvailability(cluster, id, "active", nowMs);
  }
  play(nowMs, nowMs + 3_600_000, agent);

  const service = cluster.view.service("web");
  const image = service?.spec.TaskTemplate.ContainerSpec.Image;
  const wanted = (service && replicasOf(service.spec)) ?? NODES.length;
  const images = liveTasks(cluster.view, "web").map((task) => task.spec.ContainerSpec.Image);
  expect(images, happened.join(", ")).toEqual(Array(wanted).fill(image));
  expect(service?.updateStatus?.state ?? "completed", happened.join(", ")).toBe("completed");
});
