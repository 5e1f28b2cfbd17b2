import { describe, expect, test } from "bun:test";
import type { RestartPolicy, Task, TaskState } from "../../../core/objects/task.ts";
import { mayRestart } from "../../../core/placement/may-restart.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import {
  aCluster,
  aNode,
  anAgent,
  aService,
  aState,
  aTask,
  runToQuiet,
  set,
  setAvailability,
  setImage,
  setNodeState,
  START_MS,
  type TestCluster,
  updateSpec,
} from "../../fixtures/cluster.ts";

const SECOND = 1e9;
const planners = PLANNERS;

/** Returns how many tasks one slot gets within `forMs` if each ends in the state `end` as soon as it starts. */
function attempts(restart: RestartPolicy, end: TaskState, forMs: number, historyLimit = 5): number {
  const cluster = aState({
    cluster: aCluster({
      spec: { ...aCluster().spec, Orchestration: { TaskHistoryRetentionLimit: historyLimit } },
    }),
    nodes: [aNode({ id: "n1" })],
    services: [aService("web", { replicas: 1, restart })],
  });
  const seen = new Set<string>();
  runToQuiet(cluster, {
    planners,
    agent: anAgent(() => end),
    untilMs: START_MS + forMs,
    onRound: (view) => {
      for (const task of view.tasks()) if (task.status.state === end) seen.add(task.id);
    },
  });
  return seen.size;
}

describe("planSlotRestart()", () => {
  test("waits 5 s by default, and Delay when given", () => {
    expect(attempts({}, "failed", 4_900)).toBe(1);
    expect(attempts({}, "failed", 5_100)).toBe(2);
    expect(attempts({ Delay: 20 * SECOND }, "failed", 19_900)).toBe(1);
    expect(attempts({ Delay: 20 * SECOND }, "failed", 20_100)).toBe(2);
  });

  test("follows the condition", () => {
    expect(attempts({ Condition: "none" }, "failed", 60_000)).toBe(1);
    expect(attempts({ Condition: "on-failure" }, "complete", 60_000)).toBe(1);
    expect(attempts({ Condition: "on-failure" }, "failed", 11_000)).toBe(3);
    expect(attempts({ Condition: "any" }, "complete", 11_000)).toBe(3);
  });

  for (const historyLimit of [0, 1, 5]) {
    test(`gives up after MaxAttempts with a history of ${historyLimit}`, () => {
      expect(attempts({ MaxAttempts: 3 }, "failed", 600_000, historyLimit)).toBe(4);
      expect(attempts({ Condition: "on-failure" }, "complete", 600_000, historyLimit)).toBe(1);
    });
  }

  test("counts attempts within Window only", () => {
    const restart = { MaxAttempts: 2, Delay: 10 * SECOND, Window: 15 * SECOND };
    expect(attempts(restart, "failed", 100_000)).toBe(10);
    expect(attempts({ ...restart, Window: 60 * SECOND }, "failed", 100_000)).toBe(3);
  });

  test("a replacement task is prepared during the restart delay and started after it", () => {
    const cluster = aState({
      nodes: [aNode({ id: "n1" })],
      services: [aService("web", { replicas: 1 })],
    });
    runToQuiet(cluster, {
      planners,
      agent: anAgent(() => "failed"),
      untilMs: START_MS + 3_000,
    });
    const held = cluster.view.tasks().find((task) => task.desiredState === "ready");
    expect(held?.status.state).toBe("ready");
    expect(held?.startAfterMs).toBeGreaterThanOrEqual(START_MS + 5_000);
  });

  test("a new task inherits the listening ports seen in earlier tasks, even if the last one died early", () => {
    const cluster = aState({
      nodes: [aNode({ id: "n1" })],
      services: [aService("web", { replicas: 1 })],
    });
    const portsSeen = [{ port: "80/tcp", isOpen: true }];
    const obedient = anAgent(() => "failed");
    const isFirst = ({ portsSeenBefore }: Task) => portsSeenBefore === undefined;
    runToQuiet(cluster, {
      planners,
      agent: (task, nowMs) => {
        const status = obedient(task, nowMs);
        return status?.state === "failed" && isFirst(task) ? { ...status, portsSeen } : status;
      },
      untilMs: START_MS + 12_000,
    });
    const known = cluster.view.tasks().map(({ portsSeenBefore }) => portsSeenBefore);
    expect(known.filter((ports) => ports === undefined)).toHaveLength(1);
    const told = known.filter((ports) => ports !== undefined);
    expect(told.length).toBeGreaterThan(1);
    expect(told).toEqual(told.map(() => portsSeen));
  });

  test("waits no longer than the delay from now when the clock was set back", () => {
    const cluster = aState({
      nodes: [aNode({ id: "n1" })],
      services: [aService("web", { replicas: 1 })],
    });
    let hasFailed = false;
    const agent = anAgent(() => {
      if (hasFailed) return undefined;
      hasFailed = true;
      return "failed";
    });
    runToQuiet(cluster, { planners, agent, untilMs: START_MS + 1_000 });
    const backMs = START_MS - 3_600_000;
    const isRunning = () => cluster.view.tasks().some((task) => task.status.state === "running");
    runToQuiet(cluster, { planners, agent, nowMs: backMs, untilMs: backMs + 4_900 });
    expect(isRunning()).toBe(false);
    runToQuiet(cluster, { planners, agent, nowMs: backMs + 4_900, untilMs: backMs + 5_100 });
    expect(isRunning()).toBe(true);
  });

  test("a task that is rejected while held is replaced only after its delay", () => {
    const cluster = aState({
      nodes: [aNode({ id: "n1" })],
      services: [aService("web", { replicas: 1 })],
    });
    const obedient = anAgent();
    const seen = new Set<string>();
    runToQuiet(cluster, {
      planners,
      agent: (task, nowMs) =>
        task.status.state === "assigned"
          ? { state: "rejected", atMs: nowMs, message: "" }
          : obedient(task, nowMs),
      untilMs: START_MS + 60_000,
      onRound: (view) => {
        for (const task of view.tasks()) seen.add(task.id);
      },
    });
    // One task at the start, then one every 5 s.
    expect(seen.size).toBe(13);
  });

  test("a lost node uses up no attempts", () => {
    const cluster = aState({
      nodes: [aNode({ id: "n1" }), aNode({ id: "n2" })],
      services: [aService("web", { replicas: 1, restart: { MaxAttempts: 1 } })],
    });
    let nowMs = runToQuiet(cluster, { planners });
    for (let round = 0; round < 4; round += 1) {
      const nodeId = cluster.view.tasks().find((task) => task.desiredState === "running")?.nodeId;
      setNodeState(cluster, nodeId ?? "", "down", nowMs);
      nowMs = runToQuiet(cluster, { planners, nowMs });
      setNodeState(cluster, nodeId ?? "", "ready", nowMs);
      nowMs = runToQuiet(cluster, { planners, nowMs });
    }
    const running = cluster.view.tasks().filter((task) => task.desiredState === "running");
    expect(running.map((task) => task.status.state)).toEqual(["running"]);
  });
});

describe("a new task records which host its slot left, and why", () => {
  /** Applies `change` to the task's node and returns the reason recorded on the replacement task. */
  const reasonAfter = (change: (cluster: TestCluster, nodeId: string, nowMs: number) => void) => {
    const cluster = aState({
      nodes: ["n1", "n2"].map((id) => aNode({ id, labels: { zone: "a" } })),
      services: [
        aService("web", { replicas: 1, placement: { Constraints: ["node.labels.zone==a"] } }),
      ],
    });
    const nowMs = runToQuiet(cluster, { planners });
    const [first] = cluster.view.tasks();
    expect(first?.movedFrom).toBeUndefined();
    const nodeId = first?.nodeId ?? "";
    change(cluster, nodeId, nowMs);
    runToQuiet(cluster, { planners, nowMs });
    const next = cluster.view.tasks().find(({ id }) => id !== first?.id);
    expect(next?.status.state).toBe("running");
    if (next?.movedFrom) expect(next.movedFrom.nodeId).toBe(nodeId);
    return next?.movedFrom?.why.replace(nodeId, "HOST");
  };

  test("when the host is down, drained, removed or no longer has a required label", () => {
    expect(reasonAfter((cluster, id, nowMs) => setNodeState(cluster, id, "down", nowMs))).toBe(
      "host-HOST is down",
    );
    expect(reasonAfter((cluster, id, nowMs) => setAvailability(cluster, id, "drain", nowMs))).toBe(
      "host-HOST is drained",
    );
    const remove = (cluster: TestCluster, id: string, nowMs: number) =>
      void cluster.apply([{ type: "remove", table: "node", id }], nowMs);
    expect(reasonAfter(remove)).toBe("node HOST was removed");
    const unlabel = (cluster: TestCluster, id: string, nowMs: number) => {
      const spec = { Labels: {}, Role: "worker", Availability: "active" } as const;
      set(cluster, "node", id, { spec }, nowMs);
    };
    expect(reasonAfter(unlabel)).toBe("host-HOST: assigned node no longer meets constraints");
  });

  test("but not when the task exited or its service was updated", () => {
    const fail = (cluster: TestCluster, id: string, nowMs: number) => {
      const [task] = cluster.view.tasks();
      const status = { state: "failed", atMs: nowMs, message: "exit 1" } as const;
      cluster.apply([{ type: "task-status", id: task?.id ?? "", nodeId: id, status }], nowMs);
    };
    expect(reasonAfter(fail)).toBeUndefined();
    const update = (cluster: TestCluster, _id: string, nowMs: number) =>
      updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs);
    expect(reasonAfter(update)).toBeUndefined();
  });
});

test("a task that completed is not replaced under on-failure, even if the clock went back", () => {
  for (const backMs of [0, 20_000, 3_600_000]) {
    const service = aService("web", {
      replicas: 1,
      restart: { Condition: "on-failure", Delay: 0 },
    });
    const cluster = aState({ nodes: [aNode({ id: "n1" })], services: [service] });
    const nowMs = runToQuiet(cluster, { planners: PLANNERS });
    const runs = new Set<string>();
    const agent = anAgent((task) => {
      if (task.status.state !== "running") return undefined;
      runs.add(task.id);
      return runs.size === 1 ? "failed" : "complete";
    });
    runToQuiet(cluster, { planners, agent, nowMs: nowMs - backMs });
    expect(runs.size).toBe(2);
  }
});

describe("mayRestart()", () => {
  const service = aService("web", { replicas: 1 });
  const dead = (id: string, atMs: number, specVersion = 1) =>
    aTask(service, { id, state: "failed", atMs, specVersion });

  test("counts only failures of the same spec version", () => {
    const last = dead("c", 3_000, 2);
    const history = [dead("a", 1_000), dead("b", 2_000), last];
    expect(mayRestart({ MaxAttempts: 1 }, last, history)).toBe(true);
    expect(mayRestart({ MaxAttempts: 1 }, dead("c", 3_000), history)).toBe(false);
  });

  test("does not count failures with a timestamp far in the future as within the window", () => {
    const policy = { MaxAttempts: 1, Window: 60e9 };
    expect(mayRestart(policy, dead("c", 3_000), [dead("a", 3_600_000)])).toBe(true);
    expect(mayRestart(policy, dead("c", 3_000), [dead("a", 4_000)])).toBe(false);
  });

  test("a task that a manager shut down may be replaced unless the condition is none", () => {
    const stopped = aTask(service, { state: "shutdown" });
    expect(mayRestart({ Condition: "on-failure" }, stopped, [stopped])).toBe(true);
    expect(mayRestart({ Condition: "none" }, stopped, [stopped])).toBe(false);
  });
});
