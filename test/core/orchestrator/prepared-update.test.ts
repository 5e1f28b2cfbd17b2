import { describe, expect, test } from "bun:test";
import { PLANNERS as planners } from "../../../core/leader/planners.ts";
import { defaultClusterSpec } from "../../../core/objects/cluster.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { isTaskDead, taskStateAtLeast } from "../../../core/objects/task.ts";
import { FIRST_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  aCluster,
  type AgentModel,
  anAgent,
  aNode,
  aService,
  aState,
  liveTasks,
  runningTasks,
  runToQuiet,
  set,
  setAvailability,
  setImage,
  setNodeState,
  START_MS,
  stoppingIn,
  type TestCluster,
  updateSpec,
} from "../../fixtures/cluster.ts";

const PULL_MS = 120_000;
const ROUND_MS = 2_000;
const HOST_PORT = {
  Protocol: "tcp",
  TargetPort: 80,
  PublishedPort: 8080,
  PublishMode: "host",
} as const;
type Wish = NonNullable<Parameters<typeof aService>[1]>;

/** An agent that takes two minutes to pull `busybox:2` and two seconds to stop a container. */
function pulling(after: AgentModel = stoppingIn(2_000)): AgentModel {
  const sinceMs = new Map<string, number>();
  return (task, nowMs) => {
    const { state } = task.status;
    const isPulling =
      task.spec.ContainerSpec.Image === "busybox:2" &&
      ["ready", "running"].includes(task.desiredState) &&
      taskStateAtLeast(state, "assigned") &&
      !taskStateAtLeast(state, "ready");
    if (!isPulling) return after(task, nowMs);
    const beganMs = sinceMs.get(task.id) ?? nowMs;
    sinceMs.set(task.id, beganMs);
    if (nowMs - beganMs >= PULL_MS) return after(task, nowMs);
    return { state: "preparing", atMs: nowMs, message: "preparing" };
  };
}

/** An agent that stays silent during the pull, because the cluster never settles while a pull reports progress. */
function stuckPulling(): AgentModel {
  const agent = pulling();
  return (task, atMs) => (task.status.state === "preparing" ? undefined : agent(task, atMs));
}

/** An agent that fails to pull `busybox:2`. */
const rejecting: AgentModel = (task, atMs) =>
  task.spec.ContainerSpec.Image === "busybox:2" && !isTaskDead(task.status.state)
    ? { state: "rejected", atMs, message: "preparing", err: "No such image: busybox:2" }
    : anAgent()(task, atMs);

function running(wish: Wish = { replicas: 3 }, level?: number) {
  const cluster = aState({
    ...(level === undefined ? {} : { cluster: aCluster({ level }) }),
    nodes: [aNode({ id: "n1" }), aNode({ id: "n2" }), aNode({ id: "n3" })],
    services: [aService("web", wish)],
  });
  const nowMs = runToQuiet(cluster, { planners });
  updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs);
  return { cluster, nowMs };
}

/** Runs the cluster and returns how long the service had fewer running tasks than desired. */
function play(
  cluster: TestCluster,
  nowMs: number,
  { agent = pulling(), forMs = 3_600_000, wanted = 3 } = {},
) {
  let shortMs = 0;
  let fewest = wanted;
  const endMs = runToQuiet(cluster, {
    planners,
    nowMs,
    agent,
    roundMs: ROUND_MS,
    untilMs: nowMs + forMs,
    onRound: (view) => {
      const count = runningTasks(view, "web").length;
      fewest = Math.min(fewest, count);
      if (count < wanted) shortMs += ROUND_MS;
      const slots = liveTasks(view, "web").map((task) => task.slot || task.nodeId);
      expect(new Set(slots).size).toBe(slots.length);
    },
  });
  return { shortMs, fewest, endMs };
}

const imagesOf = (view: ClusterView) =>
  runningTasks(view, "web")
    .map((task) => task.spec.ContainerSpec.Image)
    .toSorted();
const [OLD, NEW] = [Array(3).fill("busybox:1"), Array(3).fill("busybox:2")];
const stateOf = ({ view }: TestCluster) => view.service("web")?.updateStatus?.state;

describe("a stop-first update to an image that takes minutes to pull", () => {
  test.each<[string, Wish]>([
    ["replicated", { replicas: 3 }],
    ["one replica a node", { replicas: 3, placement: { MaxReplicas: 1 } }],
    ["global", {}],
  ])("%s: each task serves until its replacement is prepared", (_what, wish) => {
    const { cluster, nowMs } = running(wish);
    const { shortMs, fewest } = play(cluster, nowMs);
    expect(imagesOf(cluster.view)).toEqual(NEW);
    expect(stateOf(cluster)).toBe("completed");
    expect(fewest).toBe(2);
    // A few seconds for each of the three tasks.
    expect(shortMs).toBeLessThan(30_000);
  });

  test.each<[string, Wish]>([
    ["a host port", { replicas: 3, ports: [HOST_PORT] }],
    ["most of each node reserved", { replicas: 3, reserve: { memoryBytes: 5 * 2 ** 30 } }],
  ])("%s: the old task stops first, because both do not fit", (_what, wish) => {
    const { cluster, nowMs } = running(wish);
    const { shortMs, fewest } = play(cluster, nowMs);
    expect(imagesOf(cluster.view)).toEqual(NEW);
    expect(fewest).toBe(2);
    expect(shortMs).toBeGreaterThan(3 * PULL_MS);
  });

  test("a failed pull stops no task", () => {
    const { cluster, nowMs } = running();
    const { fewest } = play(cluster, nowMs, { agent: rejecting, forMs: 60_000 });
    expect(fewest).toBe(3);
    expect(imagesOf(cluster.view)).toEqual(OLD);
    expect(stateOf(cluster)).toBe("paused");
    // The image is available now, so the slot that the update had started on is finished.
    play(cluster, nowMs + 61_000);
    expect(imagesOf(cluster.view)).toEqual(["busybox:1", "busybox:1", "busybox:2"]);
  });

  test("reverting the image during the pull leaves all tasks untouched", () => {
    const { cluster, nowMs } = running();
    const before = runningTasks(cluster.view, "web").map(({ id }) => id);
    const { endMs } = play(cluster, nowMs, { agent: stuckPulling(), forMs: 30_000 });
    updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:1"), endMs);
    play(cluster, endMs);
    expect(runningTasks(cluster.view, "web").map(({ id }) => id)).toEqual(before);
  });

  test("a task that dies during the pull is replaced by the task being prepared", () => {
    const { cluster, nowMs } = running({ replicas: 1 });
    const agent = pulling();
    const dying: AgentModel = (task, atMs) =>
      task.status.state === "running" && task.spec.ContainerSpec.Image === "busybox:1"
        ? atMs > nowMs + 60_000
          ? { state: "failed", atMs, message: "started", err: "task: non-zero exit (1)" }
          : undefined
        : agent(task, atMs);
    play(cluster, nowMs, { agent: dying, wanted: 1 });
    expect(imagesOf(cluster.view)).toEqual(["busybox:2"]);
    expect(cluster.view.tasksByService("web").length).toBe(2);
  });

  test.each<[string, Wish]>([
    ["replicated", { replicas: 1 }],
    ["global", {}],
  ])("%s: the prepared task never starts if the old one dies during a revert", (_what, wish) => {
    const { cluster, nowMs } = running(wish);
    const { endMs } = play(cluster, nowMs, { agent: stuckPulling(), forMs: 30_000 });
    const before = imagesOf(cluster.view);
    const prepared = cluster.view.tasks().find(({ replaces }) => replaces !== undefined);
    const status = { state: "failed", atMs: endMs, message: "started" } as const;
    set(cluster, "task", prepared?.replaces ?? "", { status }, endMs);
    updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:1"), endMs);
    const desired = new Set<string | undefined>();
    runToQuiet(cluster, {
      planners,
      nowMs: endMs,
      onRound: (view) => desired.add(view.task(prepared?.id ?? "")?.desiredState),
    });
    expect(desired).toContain("shutdown");
    expect(desired).not.toContain("running");
    expect(imagesOf(cluster.view)).toEqual(before);
  });

  test("an agent restart during the update does not stop its tasks early", () => {
    const { cluster, nowMs } = running({ replicas: 1 });
    const [{ nodeId = "" } = {}] = runningTasks(cluster.view, "web");
    setNodeState(cluster, nodeId, "unknown", nowMs);
    runToQuiet(cluster, { planners, nowMs, agent: () => undefined, untilMs: nowMs + 1_000 });
    expect(runningTasks(cluster.view, "web").length).toBe(1);
    setNodeState(cluster, nodeId, "ready", nowMs + 1_000);
    const { shortMs } = play(cluster, nowMs + 1_000, { wanted: 1 });
    expect(imagesOf(cluster.view)).toEqual(["busybox:2"]);
    expect(shortMs).toBeLessThan(10_000);
  });

  test("shoal.pull=always: the same tag may refer to a new image", () => {
    const { cluster, nowMs } = running({ replicas: 1 });
    const laterMs = runToQuiet(cluster, { planners, nowMs });
    const again = (spec: ServiceSpec) => {
      spec.TaskTemplate.ContainerSpec.EngineOptions = { PullPolicy: "always" };
      return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ForceUpdate: 1 } };
    };
    updateSpec(cluster, "web", again, laterMs);
    const { shortMs } = play(cluster, laterMs, { wanted: 1 });
    expect(stateOf(cluster)).toBe("completed");
    expect(shortMs).toBeLessThan(10_000);
  });

  test("a task is not stopped if that would not free enough capacity", () => {
    const cluster = aState({
      nodes: [aNode({ id: "n1" })],
      services: [aService("web", { replicas: 2 })],
    });
    const nowMs = runToQuiet(cluster, { planners });
    const limit = (spec: ServiceSpec) => {
      spec.TaskTemplate.Placement = { MaxReplicas: 1 };
      return setImage(spec, "busybox:2");
    };
    updateSpec(cluster, "web", limit, nowMs);
    const { fewest } = play(cluster, nowMs, { wanted: 2 });
    expect(fewest).toBe(2);
    expect(stateOf(cluster)).toBe("paused");
  });

  test("no node exceeds MaxReplicas, whichever pull finishes first", () => {
    const nodes = ["n1", "n2", "n3", "n4"].map((id) => aNode({ id }));
    const wish = { replicas: 3, placement: { MaxReplicas: 1 }, update: { Parallelism: 0 } };
    const cluster = aState({ nodes, services: [aService("web", wish)] });
    setAvailability(cluster, "n1", "drain", START_MS);
    const nowMs = runToQuiet(cluster, { planners });
    setAvailability(cluster, "n1", "active", nowMs);
    updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs);
    // Only the node that was free has a slow link.
    const [poor, quick] = [pulling(), stoppingIn(2_000)];
    let mostOnNode = 0;
    runToQuiet(cluster, {
      planners,
      nowMs,
      roundMs: ROUND_MS,
      agent: (task, atMs) => (task.nodeId === "n1" ? poor : quick)(task, atMs),
      onRound: (view) => {
        const byNode = Map.groupBy(runningTasks(view, "web"), ({ nodeId }) => nodeId);
        mostOnNode = Math.max(mostOnNode, ...[...byNode.values()].map(({ length }) => length));
      },
    });
    expect(imagesOf(cluster.view)).toEqual(NEW);
    expect(mostOnNode).toBe(1);
  });

  test("a slot with no restart attempts left stays unchanged, even with a short task history", () => {
    const spec = defaultClusterSpec();
    const cluster = aState({
      cluster: aCluster({
        spec: { ...spec, Orchestration: { ...spec.Orchestration, TaskHistoryRetentionLimit: 1 } },
      }),
      nodes: [aNode({ id: "n1" })],
      services: [
        aService("web", {
          replicas: 1,
          restart: { Condition: "any", MaxAttempts: 2, Delay: 0 },
          update: { FailureAction: "continue" },
        }),
      ],
    });
    const nowMs = runToQuiet(cluster, { planners });
    updateSpec(cluster, "web", (old) => setImage(old, "busybox:2"), nowMs);
    const tried = new Set<string>();
    runToQuiet(cluster, {
      planners,
      nowMs,
      agent: rejecting,
      onRound: (view) => {
        for (const task of view.tasks()) if (task.specVersion > 1) tried.add(task.id);
      },
    });
    expect(imagesOf(cluster.view)).toEqual(["busybox:1"]);
    expect(stateOf(cluster)).toBe("completed");
    expect(tried.size).toBe(3);
  });

  test("at the feature level of 0.1.0, each task stops before the pull", () => {
    const { cluster, nowMs } = running({ replicas: 3 }, FIRST_LEVEL);
    const { shortMs } = play(cluster, nowMs);
    expect(imagesOf(cluster.view)).toEqual(NEW);
    expect(shortMs).toBeGreaterThan(3 * PULL_MS);
  });
});
