import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { PLACE_WAIT_MS } from "../../../core/orchestrator/drain.ts";
import { PROGRESS_DEADLINE_DEFAULT_MS } from "../../../core/orchestrator/progress-deadline.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { isTaskDead, taskStateAtLeast } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  aNode,
  anAgent,
  aService,
  aState,
  liveTasks,
  runningTasks,
  runToQuiet,
  scaleTo,
  type ServiceOptions,
  setAvailability,
  setImage,
  stoppingIn,
  type TestCluster,
  updateSpec,
} from "../../fixtures/cluster.ts";

const planners = PLANNERS;
const SECOND_NS = 1_000_000_000;

/** Starts all replicas on n1, adds the nodes `others`, and drains n1. */
function drained(wish: ServiceOptions, others = ["n2", "n3"]) {
  const service = aService("web", { replicas: 6, ...wish });
  const cluster = aState({ nodes: [aNode({ id: "n1" })], services: [service] });
  const nowMs = runToQuiet(cluster, { planners });
  for (const id of others) {
    const node = aNode({ id });
    cluster.apply([{ type: "create", table: "node", object: node }], nowMs);
  }
  setAvailability(cluster, "n1", "drain", nowMs);
  return { cluster, nowMs };
}

/** Runs to completion and returns the minimum and maximum number of running tasks. */
function watched(cluster: TestCluster, nowMs: number, onRound?: (view: ClusterView) => void) {
  const seen = { fewest: Number.POSITIVE_INFINITY, most: 0 };
  runToQuiet(cluster, {
    planners,
    nowMs,
    agent: stoppingIn(200),
    roundMs: 10,
    onRound: (view) => {
      const count = runningTasks(view, "web").length;
      seen.fewest = Math.min(seen.fewest, count);
      seen.most = Math.max(seen.most, count);
      onRound?.(view);
    },
  });
  return seen;
}

const countOn = (cluster: TestCluster, nodeId: string) =>
  liveTasks(cluster.view, "web").filter((task) => task.nodeId === nodeId).length;

describe("a drained node", () => {
  test.each([
    [undefined, 5],
    [{ Parallelism: 2 }, 4],
    [{ Parallelism: 4 }, 2],
    [{ Parallelism: 0 }, 0],
  ])(
    "moves its tasks according to the update config %j: at least %d keep running",
    (update, least) => {
      const { cluster, nowMs } = drained(update ? { update } : {});
      const seen = watched(cluster, nowMs, (view) => {
        const slots = liveTasks(view, "web").map((task) => task.slot);
        expect(new Set(slots).size).toBe(slots.length);
      });
      expect(seen.fewest).toBe(least);
      expect(runningTasks(cluster.view, "web").length).toBe(6);
      expect(countOn(cluster, "n1")).toBe(0);
    },
  );

  test("with start-first keeps all replicas running throughout", () => {
    const { cluster, nowMs } = drained({ update: { Order: "start-first", Parallelism: 2 } });
    const seen = watched(cluster, nowMs);
    expect(seen.fewest).toBe(6);
    expect(seen.most).toBeLessThanOrEqual(8);
    expect(runningTasks(cluster.view, "web").length).toBe(6);
    expect(countOn(cluster, "n1")).toBe(0);
  });

  describe("whose replacement tasks take a minute to pull the image", () => {
    const PULL_MS = 60_000;
    /** Runs the drain and returns the minimum number of running tasks and the final cluster. */
    const pulled = (outcome: "ready" | "rejected") => {
      const { cluster, nowMs } = drained({ replicas: 3, restart: { Delay: SECOND_NS } });
      const after = stoppingIn(200);
      const untilMs = nowMs + 5 * PULL_MS;
      let fewest = 3;
      const endMs = runToQuiet(cluster, {
        planners,
        nowMs,
        roundMs: 2_000,
        untilMs,
        agent: (task, atMs) => {
          if (atMs > untilMs) return undefined;
          const { state } = task.status;
          const isPreparing =
            taskStateAtLeast(state, "assigned") && !taskStateAtLeast(state, "ready");
          if (task.nodeId === "n1" || !isPreparing || !shouldRun(task)) return after(task, atMs);
          if (atMs - task.createdAtMs < PULL_MS) {
            return { state: "preparing", atMs, message: "preparing" };
          }
          if (outcome === "ready") return after(task, atMs);
          return { state: "rejected", atMs, message: "preparing", err: "No such image" };
        },
        onRound: (view) => {
          fewest = Math.min(fewest, runningTasks(view, "web").length);
        },
      });
      return { fewest, cluster, endMs };
    };

    test("keeps each task until the image is pulled", () => {
      const { fewest, cluster } = pulled("ready");
      expect(fewest).toBe(2);
      expect(countOn(cluster, "n1")).toBe(0);
      expect(runningTasks(cluster.view, "web").length).toBe(3);
    });

    test("keeps all tasks if the pull fails, also after the node is active again", () => {
      const { fewest, cluster, endMs } = pulled("rejected");
      expect(fewest).toBe(3);
      setAvailability(cluster, "n1", "active", endMs);
      runToQuiet(cluster, { planners, nowMs: endMs });
      expect(countOn(cluster, "n1")).toBe(3);
      expect(liveTasks(cluster.view, "web").length).toBe(3);
    });
  });

  test("keeps its tasks once the replacements have used up their attempts, and no more are created", () => {
    for (const Order of ["stop-first", "start-first"] as const) {
      const restart = { Delay: 5 * SECOND_NS, MaxAttempts: 3 };
      const { cluster, nowMs } = drained({ replicas: 1, restart, update: { Order } });
      const after = anAgent();
      // This terminates because the planners run out of work.
      runToQuiet(cluster, {
        planners,
        nowMs,
        agent: (task, atMs) =>
          task.nodeId === "n1" || isTaskDead(task.status.state)
            ? after(task, atMs)
            : { state: "rejected", atMs, message: "preparing", err: "No such image" },
      });
      expect(countOn(cluster, "n1")).toBe(1);
      expect(cluster.view.tasksByService("web").length).toBeLessThanOrEqual(5);
    }
  });

  test("keeps a task whose updated replacement cannot be scheduled", () => {
    const { cluster, nowMs } = drained({ replicas: 1 });
    updateSpec(
      cluster,
      "web",
      (spec) => {
        const { TaskTemplate } = setImage(spec, "busybox:2");
        return {
          ...spec,
          TaskTemplate: { ...TaskTemplate, Placement: { Constraints: ["node.hostname==none"] } },
        };
      },
      nowMs,
    );
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + PLACE_WAIT_MS / 2 });
    expect(countOn(cluster, "n1")).toBe(1);
  });

  test("is emptied slot by slot, each after a timeout, if no other node is available", () => {
    const { cluster, nowMs } = drained({ replicas: 3 }, []);
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + PLACE_WAIT_MS - 1_000 });
    expect(countOn(cluster, "n1")).toBe(2);
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 3 * PLACE_WAIT_MS });
    expect(countOn(cluster, "n1")).toBe(0);
    expect(cluster.view.service("web")?.updateStatus).toBeUndefined();
  });

  test("keeps a task that start-first cannot start elsewhere, until the progress deadline", () => {
    const { cluster, nowMs } = drained({ replicas: 2, update: { Order: "start-first" } }, []);
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + PROGRESS_DEADLINE_DEFAULT_MS - 1_000 });
    expect(countOn(cluster, "n1")).toBe(2);
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 3 * PROGRESS_DEADLINE_DEFAULT_MS });
    expect(countOn(cluster, "n1")).toBe(0);
  });

  test("that becomes active again keeps its tasks, and pending replacements are stopped", () => {
    const { cluster, nowMs } = drained({ replicas: 2, update: { Order: "start-first" } }, []);
    const laterMs = runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 1_000 });
    expect(cluster.view.tasksByService("web").length).toBe(3);
    setAvailability(cluster, "n1", "active", laterMs);
    runToQuiet(cluster, { planners, nowMs: laterMs });
    expect(countOn(cluster, "n1")).toBe(2);
    expect(runningTasks(cluster.view, "web").length).toBe(2);
  });

  test("is not blocked by a task that keeps failing", () => {
    const { cluster, nowMs } = drained({ restart: { Delay: 0, Condition: "any" } });
    const failing = anAgent((task) =>
      task.slot === 1 && task.nodeId !== "n1" ? "failed" : undefined,
    );
    runToQuiet(cluster, {
      planners,
      nowMs,
      untilMs: nowMs + 20_000,
      agent: (task, atMs) => (atMs < nowMs + 20_000 ? failing(task, atMs) : undefined),
      roundMs: 100,
    });
    expect(countOn(cluster, "n1")).toBe(0);
    expect(runningTasks(cluster.view, "web").length).toBe(5);
  });

  test("stops tasks that the restart policy does not replace, even with start-first", () => {
    const { cluster, nowMs } = drained({
      restart: { Condition: "none" },
      update: { Order: "start-first" },
    });
    runToQuiet(cluster, { planners, nowMs });
    expect(liveTasks(cluster.view, "web")).toEqual([]);
    expect(cluster.view.tasksByService("web").length).toBe(6);
  });

  test("shares the parallelism with an update in progress", () => {
    const { cluster, nowMs } = drained({ update: { Parallelism: 2, Monitor: SECOND_NS } });
    updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs);
    expect(watched(cluster, nowMs).fewest).toBe(4);
    expect(countOn(cluster, "n1")).toBe(0);
    expect(
      runningTasks(cluster.view, "web").every(
        (task) => task.spec.ContainerSpec.Image === "busybox:2",
      ),
    ).toBeTrue();
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
  });

  test("is emptied even while an update is stuck on a task that cannot be scheduled", () => {
    const { cluster, nowMs } = drained({ replicas: 3 });
    const fitsNowhere = (spec: ServiceSpec) => {
      spec.TaskTemplate.Placement = { Constraints: ["node.labels.zone==none"] };
      return spec;
    };
    updateSpec(cluster, "web", fitsNowhere, nowMs);
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 5 * PLACE_WAIT_MS });
    expect(countOn(cluster, "n1")).toBe(0);
  });

  test("never has fewer running tasks than the settings allow, in random scenarios", async () => {
    const order = fc.constantFrom("stop-first" as const, "start-first" as const);
    await fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 3 }),
        order,
        fc.integer({ min: 1, max: 8 }),
        fc.integer({ min: 1, max: 40 }),
        fc.boolean(),
        (Parallelism, Order, replicas, atRound, isUpdated) => {
          const update = { Parallelism, Order, Monitor: SECOND_NS };
          const service = aService("web", { replicas, update });
          const nodes = ["n1", "n2", "n3"].map((id) => aNode({ id }));
          const cluster = aState({ nodes, services: [service] });
          let nowMs = runToQuiet(cluster, { planners });
          setAvailability(cluster, "n1", "drain", nowMs);
          let rounds = 0;
          const options = {
            planners,
            agent: stoppingIn(50),
            roundMs: 10,
            onRound: (view: ClusterView, atMs: number) => {
              rounds += 1;
              const least = replicas - (Order === "start-first" ? 0 : Parallelism);
              expect(runningTasks(view, "web").length).toBeGreaterThanOrEqual(least);
              if (rounds !== atRound) return;
              // The second node is drained before the first is empty, possibly during an update.
              setAvailability(cluster, "n2", "drain", atMs);
              if (isUpdated) updateSpec(cluster, "web", (spec) => setImage(spec, "b:2"), atMs);
            },
          };
          // A change made in the last round is planned in a second run.
          nowMs = runToQuiet(cluster, { ...options, nowMs });
          const left = rounds < atRound ? ["n2", "n3"] : ["n3"];
          rounds = Math.max(rounds, atRound);
          runToQuiet(cluster, { ...options, nowMs });
          const tasks = runningTasks(cluster.view, "web");
          expect(tasks.length).toBe(replicas);
          expect(tasks.every((task) => left.includes(task.nodeId ?? ""))).toBeTrue();
        },
      ),
      { numRuns: 60 },
    );
  });

  test("lets a service be scaled meanwhile", () => {
    const { cluster, nowMs } = drained({});
    const laterMs = runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 1 });
    updateSpec(cluster, "web", (spec) => scaleTo(spec, 2), laterMs);
    runToQuiet(cluster, { planners, nowMs: laterMs });
    expect(runningTasks(cluster.view, "web").length).toBe(2);
    expect(countOn(cluster, "n1")).toBe(0);
  });
});
