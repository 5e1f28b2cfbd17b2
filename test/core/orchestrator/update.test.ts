import { describe, expect, test } from "bun:test";
import type { ServiceSpec, UpdateConfig } from "../../../core/objects/service.ts";
import type { Task, TaskState } from "../../../core/objects/task.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { planReplicated } from "../../../core/orchestrator/replicated.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  type AgentModel,
  aNode,
  anAgent,
  aService,
  aState,
  liveTasks,
  runningTasks,
  runToQuiet,
  set,
  setImage,
  setNodeState,
  stoppingIn,
  type TestCluster,
  updateSpec,
} from "../../fixtures/cluster.ts";

const SECOND = 1e9;
const planners = PLANNERS;

/** Starts six replicas of busybox:1 on three nodes. */
function running(update: UpdateConfig, rollback?: UpdateConfig) {
  const service = aService("web", { replicas: 6, update, ...(rollback ? { rollback } : {}) });
  const cluster = aState({
    nodes: [aNode({ id: "n1" }), aNode({ id: "n2" }), aNode({ id: "n3" })],
    services: [service],
  });
  const nowMs = runToQuiet(cluster, { planners });
  return { cluster, nowMs };
}

/** An agent on which every task of this image ends in `state` as soon as it starts. */
function failing(image: string, state: TaskState = "failed") {
  return anAgent((task) => (task.spec.ContainerSpec.Image === image ? state : undefined));
}

function images(view: ClusterView): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const task of runningTasks(view, "web")) {
    const image = task.spec.ContainerSpec.Image;
    counts[image] = (counts[image] ?? 0) + 1;
  }
  return counts;
}

function updateTo(cluster: TestCluster, image: string, nowMs: number): void {
  updateSpec(cluster, "web", (spec) => setImage(spec, image), nowMs);
}

describe("planUpdate()", () => {
  test("stop-first with parallelism 2 has at most 2 slots down and never two tasks in a slot", () => {
    const { cluster, nowMs } = running({ Parallelism: 2, Delay: 10 * SECOND });
    updateTo(cluster, "busybox:2", nowMs);
    let fewest = 6;
    const end = runToQuiet(cluster, {
      planners,
      nowMs,
      agent: stoppingIn(200),
      roundMs: 10,
      onRound: (view) => {
        const tasks = runningTasks(view, "web");
        const live = liveTasks(view, "web");
        expect(new Set(live.map((task) => task.slot)).size).toBe(live.length);
        fewest = Math.min(fewest, tasks.length);
      },
    });
    expect(fewest).toBe(4);
    expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
    expect(cluster.view.service("web")?.updateStatus).toMatchObject({
      state: "completed",
      message: "update completed",
      startedAtMs: nowMs,
    });
    // Three pairs with the delay between them, then monitoring for the delay plus 1 s.
    expect(end - nowMs).toBeGreaterThanOrEqual(31_000);
    expect(end - nowMs).toBeLessThan(33_000);
  });

  test("start-first never has fewer than all replicas running", () => {
    const { cluster, nowMs } = running({ Parallelism: 2, Order: "start-first" });
    updateTo(cluster, "busybox:2", nowMs);
    let most = 0;
    runToQuiet(cluster, {
      planners,
      nowMs,
      onRound: (view) => {
        const count = runningTasks(view, "web").length;
        expect(count).toBeGreaterThanOrEqual(6);
        most = Math.max(most, count);
      },
    });
    expect(most).toBe(8);
    expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
  });

  describe("start-first where no node has room for both tasks of a slot", () => {
    const HOST_PORT = { TargetPort: 80, PublishedPort: 8080, PublishMode: "host" } as const;
    test.each<[string, Parameters<typeof aService>[1]]>([
      ["one replica a node", { replicas: 3, placement: { MaxReplicas: 1 } }],
      ["most of each node reserved", { replicas: 3, reserve: { memoryBytes: 5 * 2 ** 30 } }],
      ["a host port", { replicas: 3, ports: [{ Protocol: "tcp", ...HOST_PORT }] }],
      ["a host port of a global service", { ports: [{ Protocol: "tcp", ...HOST_PORT }] }],
    ])(
      "%s: the old task stops first, one slot at a time, and the update status says so",
      (_what, wish) => {
        const update: UpdateConfig = { Parallelism: 0, Order: "start-first" };
        const cluster = aState({
          nodes: [aNode({ id: "n1" }), aNode({ id: "n2" }), aNode({ id: "n3" })],
          services: [aService("web", { ...wish, update })],
        });
        const nowMs = runToQuiet(cluster, { planners });
        expect(images(cluster.view)).toEqual({ "busybox:1": 3 });
        updateTo(cluster, "busybox:2", nowMs);
        const messages = new Set<string>();
        let fewest = 3;
        runToQuiet(cluster, {
          planners,
          nowMs,
          agent: stoppingIn(2_000),
          roundMs: 100,
          untilMs: nowMs + 120_000,
          onRound: (view) => {
            fewest = Math.min(fewest, runningTasks(view, "web").length);
            messages.add(view.service("web")?.updateStatus?.message ?? "");
          },
        });
        expect(images(cluster.view)).toEqual({ "busybox:2": 3 });
        expect(fewest).toBe(2);
        expect([...messages].join("\n")).toMatch(
          /update in progress: (slot|node) \w+ is updated stop-first, because no node can hold both its old and new task: no suitable node/,
        );
        expect(cluster.view.service("web")?.updateStatus?.message).toBe("update completed");
      },
    );

    test("no task is stopped for a spec that fits on no node anyway", () => {
      const { cluster, nowMs } = running({ Parallelism: 0, Order: "start-first" });
      const change = (spec: ServiceSpec) => {
        spec.TaskTemplate.Placement = { Constraints: ["node.labels.none == 1"], MaxReplicas: 2 };
        return setImage(spec, "busybox:2");
      };
      updateSpec(cluster, "web", change, nowMs);
      runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 120_000 });
      expect(images(cluster.view)).toEqual({ "busybox:1": 6 });
    });
  });

  test("waits for the service's stop grace period", () => {
    const service = aService("web", { replicas: 1 });
    service.spec.TaskTemplate.ContainerSpec.StopGracePeriod = 110 * SECOND;
    const cluster = aState({ nodes: [aNode({ id: "n1" })], services: [service] });
    const nowMs = runToQuiet(cluster, { planners });
    updateTo(cluster, "busybox:2", nowMs);
    runToQuiet(cluster, {
      planners,
      nowMs,
      agent: stoppingIn(109_000),
      roundMs: 1_000,
      // Two live tasks would write to the same volume.
      onRound: (view) => expect(liveTasks(view, "web").length).toBeLessThanOrEqual(1),
    });
    expect(images(cluster.view)).toEqual({ "busybox:2": 1 });
  });

  test("parallelism 0 updates all slots at once", () => {
    const { cluster, nowMs } = running({ Parallelism: 0 });
    updateTo(cluster, "busybox:2", nowMs);
    let fewest = 6;
    runToQuiet(cluster, {
      planners,
      nowMs,
      onRound: (view) => {
        fewest = Math.min(fewest, runningTasks(view, "web").length);
      },
    });
    expect(fewest).toBe(0);
    expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
  });

  test("completes only after the monitor period", () => {
    const { cluster, nowMs } = running({ Parallelism: 0, Monitor: 20 * SECOND });
    updateTo(cluster, "busybox:2", nowMs);
    const midMs = runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 19_000 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("updating");
    runToQuiet(cluster, { planners, nowMs: midMs });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
  });

  test("a broken image stops the update at its first slot, even if the next leader's clock is behind", () => {
    const { cluster, nowMs } = running({ Parallelism: 1, Delay: 2 * SECOND });
    updateTo(cluster, "busybox:bad", nowMs);
    const changeMs = runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 2_500 });
    expect(images(cluster.view)["busybox:bad"]).toBeGreaterThan(0);
    const before = images(cluster.view)["busybox:1"] ?? 0;
    const backMs = changeMs - 30_000;
    runToQuiet(cluster, {
      planners,
      nowMs: backMs,
      untilMs: backMs + 60_000,
      agent: anAgent((task) =>
        task.spec.ContainerSpec.Image === "busybox:bad" && task.status.state !== "running"
          ? "failed"
          : undefined,
      ),
    });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("paused");
    expect(images(cluster.view)["busybox:1"]).toBeGreaterThanOrEqual(before - 1);
  });

  test("an update in progress does not fail when the clock is set back", () => {
    const { cluster, nowMs } = running({ Parallelism: 1, Delay: 2 * SECOND });
    updateTo(cluster, "busybox:2", nowMs);
    const changeMs = runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 2_500 });
    runToQuiet(cluster, { planners, nowMs: changeMs - 3_600_000 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
    expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
  });

  for (const state of ["failed", "rejected"] as const) {
    test(`pauses when a new task is ${state}, and leaves the other slots alone`, () => {
      const { cluster, nowMs } = running({ Parallelism: 1, FailureAction: "pause" });
      updateTo(cluster, "busybox:bad", nowMs);
      runToQuiet(cluster, {
        planners,
        nowMs,
        untilMs: nowMs + 30_000,
        agent: failing("busybox:bad", state),
      });
      const status = cluster.view.service("web")?.updateStatus;
      expect(status?.state).toBe("paused");
      expect(status?.message).toMatch(
        /^update paused due to failure or early termination of task /,
      );
      expect(images(cluster.view)).toEqual({ "busybox:1": 5 });
    });
  }

  test("records the error that failed the update, since the task may be pruned", () => {
    const { cluster, nowMs } = running({ Parallelism: 1, FailureAction: "pause" });
    updateTo(cluster, "busybox:bad", nowMs);
    const plain = failing("busybox:bad", "failed");
    const agent: AgentModel = (task, atMs) => {
      const status = plain(task, atMs);
      return status?.state === "failed" ? { ...status, err: "task: non-zero exit (3)" } : status;
    };
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 30_000, agent });
    expect(cluster.view.service("web")?.updateStatus?.message).toMatch(
      /^update paused due to failure or early termination of task \w+: task: non-zero exit \(3\)$/,
    );
  });

  test.each(["port", "secret"])(
    "pauses instead of rolling back when the previous spec's %s is no longer available",
    (kind) => {
      const { cluster, nowMs } = running({ Parallelism: 1, FailureAction: "rollback" });
      const Secrets = [{ SecretID: "old", SecretName: "old" }];
      const secret = { id: "old", spec: { Name: "old", Labels: {} } };
      cluster.apply([{ type: "create", table: "secret", object: secret }], nowMs);
      const used = (spec: ServiceSpec) => {
        spec.EndpointSpec = { Ports: [{ TargetPort: 80, PublishedPort: 8080 }] };
        spec.TaskTemplate.ContainerSpec.Secrets = Secrets;
        return spec;
      };
      updateSpec(cluster, "web", used, nowMs);
      const usedMs = runToQuiet(cluster, { planners, nowMs });
      updateSpec(
        cluster,
        "web",
        (spec) => {
          spec.EndpointSpec = { Ports: [] };
          delete spec.TaskTemplate.ContainerSpec.Secrets;
          return setImage(spec, "busybox:bad");
        },
        usedMs,
      );
      // Let the allocator release the port first.
      const agent = failing("busybox:bad", "failed");
      const waiting = (task: Task, atMs: number) =>
        atMs < usedMs + 1_000 ? undefined : agent(task, atMs);
      runToQuiet(cluster, { planners, nowMs: usedMs, untilMs: usedMs + 900, agent: waiting });
      const other = aService("other", {
        replicas: 1,
        ports: [{ TargetPort: 80, PublishedPort: 8080 }],
      });
      const taken =
        kind === "port"
          ? ({ type: "create", table: "service", object: other } as const)
          : ({ type: "remove", table: "secret", id: "old" } as const);
      expect(cluster.apply([taken], usedMs + 950)).toBe(0);
      runToQuiet(cluster, { planners, nowMs: usedMs + 1_000, untilMs: usedMs + 60_000, agent });
      const { state, message } = cluster.view.service("web")?.updateStatus ?? {};
      const why = {
        port: "port 8080/tcp now belongs to service other",
        secret: "secret old, which the previous spec uses, has been removed",
      }[kind];
      expect([state, message]).toEqual([
        "paused",
        expect.stringMatching(
          new RegExp(`^update paused due to .*; it cannot be rolled back: ${why}$`),
        ),
      ]);
    },
  );

  test("a paused update resumes with the next spec", () => {
    const { cluster, nowMs } = running({ Parallelism: 1 });
    updateTo(cluster, "busybox:bad", nowMs);
    const agent = failing("busybox:bad");
    const midMs = runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 30_000, agent });
    updateTo(cluster, "busybox:3", midMs);
    runToQuiet(cluster, { planners, nowMs: midMs, agent });
    expect(images(cluster.view)).toEqual({ "busybox:3": 6 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
  });

  test("rolls back when a new task fails within the monitor period", () => {
    const { cluster, nowMs } = running({
      Parallelism: 2,
      FailureAction: "rollback",
      Order: "start-first",
    });
    updateTo(cluster, "busybox:bad", nowMs);
    const agent = anAgent((task, atMs) =>
      task.spec.ContainerSpec.Image === "busybox:bad" &&
      task.status.state === "running" &&
      atMs - task.status.atMs >= 3_000
        ? "failed"
        : undefined,
    );
    runToQuiet(cluster, { planners, nowMs, agent, roundMs: 500 });
    const service = cluster.view.service("web");
    expect(service?.updateStatus).toMatchObject({
      state: "rollback_completed",
      message: "rollback completed",
    });
    expect(service?.spec.TaskTemplate.ContainerSpec.Image).toBe("busybox:1");
    expect(service?.previousSpec).toBeUndefined();
    expect(images(cluster.view)).toEqual({ "busybox:1": 6 });
  });

  test("does not count a failure after the monitor period", () => {
    const { cluster, nowMs } = running({
      Parallelism: 1,
      Delay: 20 * SECOND,
      Monitor: 5 * SECOND,
      FailureAction: "pause",
    });
    updateTo(cluster, "busybox:2", nowMs);
    const agent = anAgent((task, atMs) =>
      task.slot === 1 &&
      task.spec.ContainerSpec.Image === "busybox:2" &&
      task.status.state === "running" &&
      atMs - task.status.atMs > 8_000 &&
      atMs - nowMs < 15_000
        ? "failed"
        : undefined,
    );
    runToQuiet(cluster, { planners, nowMs, agent, roundMs: 1_000 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
    expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
  });

  test("tolerates failures up to MaxFailureRatio", () => {
    const config: UpdateConfig = { Parallelism: 1, FailureAction: "pause", MaxFailureRatio: 0.4 };
    const { cluster, nowMs } = running(config);
    updateTo(cluster, "busybox:2", nowMs);
    const doomed = new Set([1, 4]);
    const agent = anAgent((task) =>
      doomed.has(task.slot) &&
      task.spec.ContainerSpec.Image === "busybox:2" &&
      doomed.delete(task.slot)
        ? "failed"
        : undefined,
    );
    runToQuiet(cluster, { planners, nowMs, agent });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
    expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
  });

  test("failure action continue proceeds even though every new task fails", () => {
    const { cluster, nowMs } = running({ Parallelism: 2, FailureAction: "continue" });
    updateTo(cluster, "busybox:bad", nowMs);
    runToQuiet(cluster, {
      planners,
      nowMs,
      untilMs: nowMs + 60_000,
      agent: failing("busybox:bad"),
    });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
    expect(images(cluster.view)).toEqual({});
  });

  test("start-first tries a slot once and keeps the old task when the new one may not restart", () => {
    const { cluster, nowMs } = running({ FailureAction: "continue", Order: "start-first" });
    updateSpec(
      cluster,
      "web",
      (spec) => {
        setImage(spec, "busybox:bad").TaskTemplate.RestartPolicy = { Condition: "none" };
        return spec;
      },
      nowMs,
    );
    runToQuiet(cluster, { planners, nowMs, agent: failing("busybox:bad") });
    expect(images(cluster.view)).toEqual({ "busybox:1": 6 });
    const bad = cluster.view.tasks().filter((task) => task.status.state === "failed");
    expect(bad.map((task) => task.slot).sort((a, b) => a - b)).toEqual([1, 2, 3, 4, 5, 6]);
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
  });

  test("a paused start-first update keeps the old task until a new one outlasts the monitor", () => {
    const { cluster, nowMs } = running({ Order: "start-first" });
    updateTo(cluster, "busybox:bad", nowMs);
    const run = (agent: ReturnType<typeof anAgent>, fromMs: number, seconds: number) =>
      runToQuiet(cluster, { planners, nowMs: fromMs, agent, untilMs: fromMs + seconds * 1_000 });
    const isUp = () => images(cluster.view)["busybox:bad"] === 1;
    let atMs = run(failing("busybox:bad"), nowMs, 2);
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("paused");
    for (let count = 0; count < 60 && !isUp(); count++)
      atMs = Math.max(run(anAgent(), atMs, 1), atMs + 1_000);
    expect(images(cluster.view)).toEqual({ "busybox:1": 6, "busybox:bad": 1 });
    run(anAgent(), atMs, 60);
    expect(images(cluster.view)).toEqual({ "busybox:1": 5, "busybox:bad": 1 });
  });

  test("a failing rollback pauses", () => {
    const { cluster, nowMs } = running({ FailureAction: "rollback" });
    updateTo(cluster, "busybox:bad", nowMs);
    // The old image is now broken too: its new tasks fail.
    const agent = anAgent((task, atMs) =>
      task.createdAtMs > nowMs || task.spec.ContainerSpec.Image === "busybox:bad"
        ? atMs >= nowMs
          ? "failed"
          : undefined
        : undefined,
    );
    runToQuiet(cluster, { planners, nowMs, agent, untilMs: nowMs + 30_000 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("rollback_paused");
    expect(images(cluster.view)).toEqual({ "busybox:1": 5 });
  });

  test("a manual rollback uses the rollback config", () => {
    const { cluster, nowMs } = running({ Parallelism: 1 }, { Parallelism: 0 });
    updateTo(cluster, "busybox:2", nowMs);
    const midMs = runToQuiet(cluster, { planners, nowMs });
    updateTo(cluster, "busybox:1", midMs);
    const service = cluster.view.service("web");
    cluster.apply(
      [
        {
          type: "update",
          table: "service",
          id: "web",
          set: {
            updateStatus: {
              state: "rollback_started",
              startedAtMs: midMs,
              message: "manually requested rollback",
            },
          },
        },
      ],
      midMs,
    );
    expect(service).toBeDefined();
    let fewest = 6;
    runToQuiet(cluster, {
      planners,
      nowMs: midMs,
      onRound: (view) => {
        fewest = Math.min(fewest, runningTasks(view, "web").length);
      },
    });
    expect(fewest).toBe(0);
    expect(images(cluster.view)).toEqual({ "busybox:1": 6 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("rollback_completed");
  });

  test("a change of labels, replicas, update settings or placement redeploys nothing", () => {
    const { cluster, nowMs } = running({ Parallelism: 1 });
    const ids = cluster.view.tasks().map((task) => task.id);
    updateSpec(
      cluster,
      "web",
      (spec) => ({
        ...spec,
        Labels: { a: "b" },
        UpdateConfig: { Parallelism: 3 },
        TaskTemplate: { ...spec.TaskTemplate, Placement: { Constraints: ["node.role == worker"] } },
      }),
      nowMs,
    );
    runToQuiet(cluster, { planners, nowMs });
    expect(cluster.view.tasks().map((task) => task.id)).toEqual(ids);
    expect(cluster.view.service("web")?.updateStatus).toBeUndefined();
  });

  test("a placement change moves only the tasks whose node no longer matches", () => {
    const { cluster, nowMs } = running({ Parallelism: 1 });
    const ids = new Set(cluster.view.tasks().map((task) => task.id));
    updateSpec(
      cluster,
      "web",
      (spec) => {
        spec.TaskTemplate.Placement = { Constraints: ["node.id != n2"] };
        return spec;
      },
      nowMs,
    );
    runToQuiet(cluster, { planners, nowMs });
    const after = runningTasks(cluster.view, "web");
    expect(after.length).toBe(6);
    expect(after.filter((task) => ids.has(task.id)).length).toBe(4);
    expect(after.some((task) => task.nodeId === "n2")).toBe(false);
  });

  test("waits for a new task that cannot be scheduled, and starts no other slot", () => {
    const { cluster, nowMs } = running({ Parallelism: 1 });
    updateSpec(
      cluster,
      "web",
      (spec) => {
        setImage(spec, "busybox:2").TaskTemplate.Placement = { Constraints: ["node.id == n9"] };
        return spec;
      },
      nowMs,
    );
    runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 599_000 });
    expect(images(cluster.view)).toEqual({ "busybox:1": 6 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("updating");
  });

  describe("progress deadline", () => {
    const LABELS = { "shoal.update.progress-deadline": "1m" };
    /** Updates to a working image with a constraint that no node satisfies. */
    function updateToNowhere(cluster: TestCluster, nowMs: number, labels = LABELS) {
      updateSpec(
        cluster,
        "web",
        (spec) => {
          setImage(spec, "busybox:2").TaskTemplate.Placement = { Constraints: ["node.id == n9"] };
          return { ...spec, Labels: labels };
        },
        nowMs,
      );
    }
    const statusOf = (cluster: TestCluster) => cluster.view.service("web")?.updateStatus;

    test("pauses an update whose new task cannot be scheduled, and reports the task and the reason", () => {
      const { cluster, nowMs } = running({ Parallelism: 2 });
      updateToNowhere(cluster, nowMs);
      runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 59_000 });
      expect(statusOf(cluster)?.state).toBe("updating");
      runToQuiet(cluster, { planners, nowMs: nowMs + 59_000 });
      expect(statusOf(cluster)?.state).toBe("paused");
      expect(statusOf(cluster)?.message).toMatch(
        /^update paused due to no progress for 1m: task \w+ is pending: no suitable node \(scheduling constraints not satisfied on 3 nodes\)$/,
      );
      // No old task is stopped, even much later.
      runToQuiet(cluster, { planners, nowMs: nowMs + 3_600_000 });
      expect(images(cluster.view)).toEqual({ "busybox:1": 6 });
    });

    test("rolls back when the failure action says so", () => {
      const { cluster, nowMs } = running({ Parallelism: 1, FailureAction: "rollback" });
      updateToNowhere(cluster, nowMs);
      const messages = new Set<string>();
      runToQuiet(cluster, {
        planners,
        nowMs,
        onRound: () => messages.add(statusOf(cluster)?.message ?? ""),
      });
      expect(
        [...messages].some((text) => text.startsWith("update rolled back due to no progress")),
      ).toBe(true);
      expect(statusOf(cluster)?.state).toBe("rollback_completed");
      expect(images(cluster.view)).toEqual({ "busybox:1": 6 });
    });

    test("pauses a rollback that makes no progress", () => {
      const { cluster, nowMs } = running({ Parallelism: 1 });
      updateToNowhere(cluster, nowMs);
      const startedAtMs = nowMs;
      const updateStatus = { state: "rollback_started", startedAtMs, message: "" } as const;
      set(cluster, "service", "web", { updateStatus }, nowMs);
      runToQuiet(cluster, { planners, nowMs });
      expect(statusOf(cluster)).toMatchObject({
        state: "rollback_paused",
        message: expect.stringContaining("rollback paused due to no progress for 1m"),
      });
    });

    test("counts from the last progress, delays not included", () => {
      const { cluster, nowMs } = running({ Parallelism: 1, Delay: 50 * SECOND });
      updateSpec(
        cluster,
        "web",
        (spec) => ({ ...setImage(spec, "busybox:2"), Labels: LABELS }),
        nowMs,
      );
      // Each new task takes 50 s to become healthy, so the update takes 10 minutes.
      const agent = anAgent();
      const slow: typeof agent = (task, atMs) => {
        const next = agent(task, atMs);
        if (next?.state !== "running" || task.spec.ContainerSpec.Image !== "busybox:2") return next;
        return atMs - task.status.atMs >= 50_000 ? next : undefined;
      };
      let atMs = nowMs;
      for (let step = 0; step < 900; step += 1) {
        atMs = runToQuiet(cluster, { planners, nowMs: atMs, untilMs: atMs + 1_000, agent: slow });
        atMs = nowMs + (step + 1) * 1_000;
      }
      expect(statusOf(cluster)?.state).toBe("completed");
      expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
    });

    test("does not fail an update whose node has not yet connected to a new leader", () => {
      const { cluster, nowMs } = running({ Parallelism: 1 });
      updateSpec(
        cluster,
        "web",
        (spec) => ({ ...setImage(spec, "busybox:2"), Labels: LABELS }),
        nowMs,
      );
      const stuck = anAgent();
      const agent: typeof stuck = (task, atMs) =>
        task.spec.ContainerSpec.Image === "busybox:2" ? undefined : stuck(task, atMs);
      runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 30_000, agent });
      const nodeId = cluster.view
        .tasks()
        .find((task) => task.spec.ContainerSpec.Image === "busybox:2")?.nodeId;
      const laterMs = nowMs + 3_600_000;
      setNodeState(cluster, nodeId ?? "", "unknown", laterMs);
      runToQuiet(cluster, { planners, nowMs: laterMs, agent, untilMs: laterMs + 1 });
      expect(statusOf(cluster)?.state).toBe("updating");
      setNodeState(cluster, nodeId ?? "", "ready", laterMs + 10);
      runToQuiet(cluster, { planners, nowMs: laterMs + 10 });
      expect(statusOf(cluster)?.state).toBe("completed");
    });

    test("pauses a start-first update to a host port that another service uses", () => {
      const portsOf = (PublishedPort: number) => [
        { TargetPort: 80, PublishedPort, PublishMode: "host" as const },
      ];
      const update: UpdateConfig = { Order: "start-first", Parallelism: 1 };
      const cluster = aState({
        nodes: [aNode({ id: "n1" }), aNode({ id: "n2" })],
        services: [
          aService("web", { ports: portsOf(80), update }),
          aService("other", { ports: portsOf(81) }),
        ],
      });
      const nowMs = runToQuiet(cluster, { planners });
      const change = (spec: ServiceSpec) => {
        spec.EndpointSpec = { Ports: portsOf(81) };
        return setImage(spec, "busybox:2");
      };
      updateSpec(cluster, "web", change, nowMs);
      const endMs = runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 700_000 });
      expect(endMs - nowMs).toBeGreaterThanOrEqual(600_000);
      expect(statusOf(cluster)?.message).toMatch(
        /^update paused due to no progress for 10m: .*host-mode port already in use on 1 node\)$/,
      );
      expect(images(cluster.view)).toEqual({ "busybox:1": 2 });
    });

    test("none: waits forever", () => {
      const { cluster, nowMs } = running({ Parallelism: 1 });
      updateToNowhere(cluster, nowMs, { "shoal.update.progress-deadline": "none" });
      runToQuiet(cluster, { planners, nowMs, untilMs: nowMs + 86_400_000 });
      runToQuiet(cluster, { planners, nowMs: nowMs + 86_400_000 });
      expect(statusOf(cluster)?.state).toBe("updating");
    });
  });

  test("continues under a new leader that plans from the stored state alone", () => {
    const { cluster, nowMs } = running({ Parallelism: 1, Delay: 1 * SECOND });
    updateTo(cluster, "busybox:2", nowMs);
    let atMs = nowMs;
    for (let leader = 1; leader <= 20; leader += 1) {
      atMs = runToQuiet(cluster, { planners, nowMs: atMs, untilMs: atMs + 1_000 }) + 500;
    }
    expect(images(cluster.view)).toEqual({ "busybox:2": 6 });
    expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
  });
});

test("planUpdate(): a task that returns with its node before its replacement started does not block the update", () => {
  const cluster = aState({
    nodes: [aNode({ id: "n1" }), aNode({ id: "n2" })],
    services: [aService("web", { replicas: 2, update: { Parallelism: 0 } })],
  });
  let nowMs = runToQuiet(cluster, { planners });
  setNodeState(cluster, "n1", "down", nowMs);
  updateTo(cluster, "busybox:2", nowMs);
  nowMs = runToQuiet(cluster, { planners, nowMs });
  expect(images(cluster.view)).toEqual({ "busybox:2": 2 });
  // The new tasks have no node yet, and the task on n1 matches the spec again.
  updateTo(cluster, "busybox:1", nowMs);
  runToQuiet(cluster, { planners: [planReplicated], nowMs, untilMs: nowMs + 1 });
  setNodeState(cluster, "n1", "ready", nowMs + 1_000);
  runToQuiet(cluster, { planners, nowMs: nowMs + 1_000, untilMs: nowMs + 3_600_000 });
  expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
  expect(images(cluster.view)).toEqual({ "busybox:1": 2 });
});

test("planUpdate(): a start-first replacement interrupted by another service change is finished", () => {
  const port = {
    Protocol: "tcp",
    TargetPort: 80,
    PublishedPort: 8080,
    PublishMode: "host",
  } as const;
  const update = { Parallelism: 0, Order: "start-first" } as const;
  const cluster = aState({
    nodes: [aNode({ id: "n1" }), aNode({ id: "n2" }), aNode({ id: "n3" })],
    services: [aService("web", { replicas: 3, ports: [port], update })],
  });
  const nowMs = runToQuiet(cluster, { planners });
  updateTo(cluster, "busybox:2", nowMs);
  // The first old task is stopped to free the port, and is slow to exit.
  runToQuiet(cluster, { planners, nowMs, agent: () => undefined, untilMs: nowMs + 10 });
  updateSpec(cluster, "web", (spec) => ({ ...spec, Labels: { a: "b" } }), nowMs + 10);
  runToQuiet(cluster, { planners, nowMs: nowMs + 10 });
  expect(images(cluster.view)).toEqual({ "busybox:2": 3 });
  expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
});

test("an update whose tasks keep failing finishes, however long its delay", () => {
  const update = { FailureAction: "continue", Delay: 60e9 } as const;
  const services = [aService("web", { replicas: 2, update })];
  const cluster = aState({ nodes: [aNode({ id: "n1" })], services });
  const nowMs = runToQuiet(cluster, { planners });
  updateSpec(cluster, "web", (spec) => setImage(spec, "broken"), nowMs);
  runToQuiet(cluster, { planners, agent: failing("broken"), nowMs, untilMs: nowMs + 600_000 });
  expect(cluster.view.service("web")?.updateStatus?.state).toBe("completed");
});
