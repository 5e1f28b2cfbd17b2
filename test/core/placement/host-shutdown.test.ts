import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { assert } from "../../../core/assert.ts";
import { createWithdrawals } from "../../../core/dispatcher/withdrawal.ts";
import { shutdownProgress } from "../../../core/dispatcher/shutdown-progress.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { ShutdownPhase } from "../../../core/objects/host-shutdown.ts";
import { absenceProblem } from "../../../core/objects/node-absence.ts";
import type { NodeObject, NodeState } from "../../../core/objects/node.ts";
import { ORPHAN_AFTER_MS } from "../../../core/orchestrator/reaper.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import {
  type AgentModel,
  aNode,
  anAgent,
  aService,
  aState,
  runningTasks,
  runToQuiet,
  type ServiceOptions,
  set,
  setAvailability,
  setImage,
  stoppingIn,
  updateSpec,
} from "../../fixtures/cluster.ts";

/** Starts the service `web` on n1, then adds the nodes `others`. */
function world(options: ServiceOptions & { hasVolume?: boolean }, others = ["n2"]) {
  const service = aService("web", { replicas: 1, ...options });
  const { ContainerSpec: container } = service.spec.TaskTemplate;
  if (options.hasVolume) container.Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
  const first = aNode({ id: "n1", labels: { disk: "ssd" } });
  const cluster = aState({ nodes: [first], services: [service] });
  const { view } = cluster;
  let nowMs = runToQuiet(cluster, { planners: PLANNERS });
  for (const id of others) {
    cluster.apply(
      [{ type: "create", table: "node", object: aNode({ id, labels: { disk: "ssd" } }) }],
      nowMs,
    );
  }
  const run = (extra: { agent?: AgentModel; forMs?: number; onRound?: () => void } = {}) => {
    const { forMs = 1_000, ...rest } = extra;
    nowMs = runToQuiet(cluster, { planners: PLANNERS, nowMs, untilMs: nowMs + forMs, ...rest });
  };
  const setN1 = (state: NodeState, shutdown?: ShutdownPhase) => {
    const node = view.node("n1");
    assert(node?.description !== undefined, "n1 must have a description");
    const { shutdown: _, ...rest } = node.description;
    const description = { ...rest, ...(shutdown ? { shutdown } : {}) };
    set(cluster, "node", "n1", { description, status: { ...node.status, state } }, nowMs);
  };
  const shutDown = () => {
    for (const [state, phase] of [
      ["unknown", "moving"],
      ["disconnected", "stopping"],
      ["down", "stopping"],
    ] as const) {
      setN1(state, phase);
      run();
    }
  };
  /** Fails the running tasks of n1, as its agent does after a boot or an engine restart. */
  const interrupt = () => {
    for (const { id, status } of view.tasksByNode("n1")) {
      if (status.state !== "running") continue;
      const failed = { state: "failed", message: "", atMs: nowMs, isInterrupted: true } as const;
      set(cluster, "task", id, { status: failed }, nowMs);
    }
    run();
  };
  return {
    view,
    run,
    setN1,
    shutDown,
    interrupt,
    boot: () => {
      interrupt();
      setN1("ready");
      run();
    },
    update: () => updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs),
    changeN1: (fields: Partial<NodeObject>) => set(cluster, "node", "n1", fields, nowMs),
    drain: () => setAvailability(cluster, "n1", "drain", nowMs),
    awaited: () => shutdownProgress(view, createWithdrawals(), "n1").services,
    desiredNodes: () =>
      view.tasksByService("web").flatMap((task) => (shouldRun(task) ? [task.nodeId] : [])),
    runningNodes: () => runningTasks(view, "web").map(({ nodeId }) => nodeId),
  };
}

describe("before a host shuts down", () => {
  test("its tasks move by their update config, and it waits until all replacements run", async () => {
    const order = fc.constantFrom("start-first" as const, "stop-first" as const);
    const sizes = [fc.integer({ min: 1, max: 3 }), fc.integer({ min: 1, max: 6 })] as const;
    await fc.assert(
      fc.property(order, ...sizes, (Order, Parallelism, replicas) => {
        const w = world({ replicas, update: { Order, Parallelism } });
        w.setN1("unknown", "moving");
        const onRound = () => {
          const least = replicas - (Order === "start-first" ? 0 : Parallelism);
          expect(w.runningNodes().length).toBeGreaterThanOrEqual(least);
          const movedCount = w.runningNodes().filter((id) => id === "n2").length;
          if (movedCount < replicas) expect(w.awaited()).toEqual(["web"]);
        };
        w.run({ agent: stoppingIn(20), onRound });
        expect(w.runningNodes()).toEqual(Array.from({ length: replicas }, () => "n2"));
        expect(w.awaited()).toEqual([]);
      }),
      { numRuns: 40 },
    );
  });

  test.each([
    ["a local volume", { hasVolume: true }],
    ["shoal.when-silent=stay", { labels: { "shoal.when-silent": "stay" } }],
    ["shoal.stateful=true", { labels: { "shoal.stateful": "true" } }],
    ["restart condition none", { restart: { Condition: "none" } }],
    ["job mode", { job: { total: 1, max: 1 } }],
  ] as const)("a task with %s is neither moved nor awaited", (_name, options) => {
    const w = world(options);
    w.setN1("unknown", "moving");
    expect(w.awaited()).toEqual([]);
    w.run();
    expect(w.desiredNodes()).toEqual(["n1"]);
  });

  test("tasks that fit nowhere else stay desired, are not awaited, and return after the boot", () => {
    const w = world({ replicas: 3 }, []);
    w.setN1("unknown", "moving");
    w.run();
    expect(w.awaited()).toEqual([]);
    w.shutDown();
    expect(w.desiredNodes().filter((id) => id === "n1")).toHaveLength(3);
    w.boot();
    expect(w.desiredNodes()).toEqual(["n1", "n1", "n1"]);
    expect(w.runningNodes()).toHaveLength(3);
  });

  test("a replacement that does not start stays awaited", () => {
    const w = world({ update: { Order: "start-first" } });
    w.setN1("unknown", "moving");
    const agent: AgentModel = (task, nowMs) =>
      task.nodeId === "n2" ? undefined : anAgent()(task, nowMs);
    w.run({ agent });
    expect(w.awaited()).toEqual(["web"]);
    expect(w.runningNodes()).toEqual(["n1"]);
  });
});

describe("a task with local data", () => {
  test("waits for its host however long it is off, and restarts there", () => {
    const w = world({ hasVolume: true, replicas: 2 });
    w.shutDown();
    w.run({ forMs: 2 * ORPHAN_AFTER_MS });
    expect(w.desiredNodes()).toEqual(["n1", "n1"]);
    w.boot();
    expect(w.runningNodes()).toEqual(["n1", "n1"]);
    expect(w.view.tasksByNode("n2")).toEqual([]);
  });

  test("restarts on its node after an engine restart", () => {
    const w = world({ hasVolume: true, replicas: 2 });
    w.setN1("unknown");
    w.interrupt();
    w.setN1("ready");
    w.run();
    expect(w.runningNodes()).toEqual(["n1", "n1"]);
  });

  test.each(["start-first", "stop-first"] as const)(
    "stays through a %s update while its host is off",
    (Order) => {
      const w = world({ hasVolume: true, update: { Order } });
      w.shutDown();
      w.update();
      w.run();
      w.boot();
      expect(runningTasks(w.view, "web")).toMatchObject([
        { nodeId: "n1", spec: { ContainerSpec: { Image: "busybox:2" } } },
      ]);
      expect(w.view.tasksByNode("n2")).toEqual([]);
    },
  );

  test("stays if its first start after the boot is rejected", () => {
    const w = world({ hasVolume: true });
    w.shutDown();
    w.interrupt();
    w.setN1("ready");
    let attempts = 0;
    w.run({ agent: anAgent(() => (++attempts === 1 ? "rejected" : undefined)), forMs: 60_000 });
    expect(w.view.tasksByService("web").map(({ nodeId }) => nodeId)).toEqual(["n1", "n1", "n1"]);
    expect(w.runningNodes()).toEqual(["n1"]);
  });

  test("stays if the engine stops again before the task has started", () => {
    const w = world({ hasVolume: true });
    w.shutDown();
    w.interrupt();
    w.setN1("ready");
    const agent = () => undefined;
    w.run({ agent });
    const { description, status } = aNode({ id: "n1", state: "unknown" });
    assert(description !== undefined, "n1 must have a description");
    const engineOutage = { reason: "unreachable", detail: "" };
    w.changeN1({ status, description: { ...description, engineOutage } });
    w.run({ agent, forMs: 120_000 });
    expect(w.desiredNodes()).toEqual(["n1"]);
  });

  test("says why it waits for a paused node, and moves when the node no longer matches", () => {
    const w = world({ hasVolume: true, placement: { Constraints: ["node.labels.disk==ssd"] } });
    const spec = { Role: "worker", Availability: "pause", Labels: { disk: "ssd" } } as const;
    w.changeN1({ spec });
    w.shutDown();
    w.boot();
    expect(w.view.tasksByService("web").find(shouldRun)?.status.err).toMatch(
      /^waiting for its previous node host-n1, which is paused: activate it/,
    );
    w.changeN1({ spec: { ...spec, Availability: "active", Labels: {} } });
    w.run({ forMs: 60_000 });
    expect(w.runningNodes()).toEqual(["n2"]);
  });

  test("of a stateful service moves when replace-after expires", () => {
    const labels = { "shoal.stateful": "true", "shoal.stateful.replace-after": "1m" };
    const w = world({ hasVolume: true, labels });
    w.shutDown();
    w.run({ forMs: 120_000 });
    expect(w.runningNodes()).toEqual(["n2"]);
  });

  test("moves when the node that is off is drained", () => {
    const w = world({ hasVolume: true });
    w.shutDown();
    w.drain();
    w.run();
    expect(w.desiredNodes()).toEqual(["n2"]);
  });

  test("is replaced when its node fails without a shutdown", () => {
    const w = world({ hasVolume: true });
    w.setN1("down");
    w.run();
    expect(w.desiredNodes()).toContain("n2");
  });
});

test("a task with shoal.when-silent=stay returns to its node after a reboot", () => {
  const w = world({ labels: { "shoal.when-silent": "stay" } });
  w.shutDown();
  w.boot();
  expect(w.runningNodes()).toEqual(["n1"]);
});

test("interruptions use up no restart attempts and cause no restart delay", () => {
  const restart = { Condition: "on-failure", MaxAttempts: 1, Delay: 3_600e9 } as const;
  const w = world({ restart }, []);
  for (let count = 0; count < 8; count += 1) {
    w.interrupt();
    expect(w.runningNodes()).toEqual(["n1"]);
  }
});

test("shoal.shutdown-wait accepts durations up to 20 minutes", () => {
  const problem = (value: string) => absenceProblem({ "shoal.shutdown-wait": value });
  for (const value of ["0s", "90s", "20m"]) expect(problem(value)).toBeUndefined();
  for (const value of ["", "soon", "21m", "-1s"]) expect(problem(value)).toContain("at most 20m");
});
