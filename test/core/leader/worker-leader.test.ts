/** Tests the leader loop with the real planners and store. The test provides the clock and stands in for Raft. */
import { describe, expect, test } from "bun:test";
import { createRecentChanges } from "../../../core/dispatcher/recent.ts";
import { ClusterError } from "../../../core/errors.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import type { TaskStatus } from "../../../core/objects/task.ts";
import type { Planner } from "../../../core/store/plan.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { StateOutput } from "../../../core/threads/protocol.ts";
import { encodeProposal, PROPOSAL_BYTES_MAX } from "../../../core/store/proposal.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { applyEntry } from "../../../core/store/apply.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { startLeader } from "../../../core/leader/worker-leader.ts";
import { seededRandom } from "../../fixtures/random.ts";
import {
  AT_MS,
  applyOrThrow,
  clusterDraft,
  create,
  DESCRIPTION,
  nodeDraft,
  serviceDraft,
  taskDraft,
  taskStatus,
} from "../store/objects.ts";

/** Starts a leader whose proposals commit after a short delay, unless Raft would reject them. */
function lead(world: StoreAction[], planners: readonly Planner[] = PLANNERS) {
  const rows = createMemoryRows();
  applyOrThrow(rows, ...world);
  const timers: { atMs: number; run: () => void }[] = [];
  const dead = new Set<string>();
  const clock = { aheadMs: 0 };
  let nowMs = 0;
  let isBusy = false;
  let isMainBusy = false;
  const outputs: StateOutput[] = [];
  const after = (delayMs: number, run: () => void) => {
    const timer = { atMs: nowMs + delayMs, run };
    timers.push(timer);
    return () => {
      const at = timers.indexOf(timer);
      if (at >= 0) timers.splice(at, 1);
    };
  };
  const refusalOf = (data: Uint8Array) => {
    if (isBusy) return { code: "busy", message: "Too much waits" } as const;
    const code = "invalid-argument" as const;
    return data.length > PROPOSAL_BYTES_MAX ? { code, message: "Too many bytes" } : undefined;
  };
  const commit = (data: Uint8Array) => {
    const { proposalId, outcome, changes } = applyEntry(rows, { index: rows.index + 1, data });
    const outcomes = proposalId && outcome ? [{ proposalId, outcome }] : [];
    recent.take({ outcomes, changes });
    leader.applied({ outcomes, changes });
  };
  const recent = createRecentChanges();
  const leader = startLeader({
    view: rows,
    planners,
    random: seededRandom(1),
    recent,
    propose: (id, data) => {
      after(2, () => {
        const refusal = refusalOf(data);
        if (refusal) leader.refused(id, refusal);
        else commit(data);
      });
    },
    output: (output) => outputs.push(output),
    time: { wallMs: () => AT_MS + nowMs + clock.aheadMs, monotonicMs: () => nowMs, after },
  });
  return {
    rows,
    leader,
    outputs,
    clock,
    /** Advances the clock without running timers, as a slow planner does. */
    spend: (ms: number) => {
      nowMs += ms;
    },
    /** Nodes that have stopped sending heartbeats. */
    dead,
    /** Simulates a blocked main thread, which reads no messages from nodes. */
    setMainBusy: (value: boolean) => {
      isMainBusy = value;
    },
    setBusy: (value: boolean) => {
      isBusy = value;
    },
    /** Advances the clock. Nodes with an open session keep sending heartbeats. */
    pass: (ms: number) => {
      const untilMs = nowMs + ms;
      for (;;) {
        timers.sort((a, b) => a.atMs - b.atMs);
        const next = timers[0];
        if (!next || next.atMs > untilMs) break;
        timers.shift();
        nowMs = next.atMs;
        // Heartbeats and the main thread's own pulse both pass through the main thread.
        if (!isMainBusy) {
          leader.pulse();
          for (const { id: nodeId } of rows.nodes()) {
            const isHeard = rows.node(nodeId)?.description && !dead.has(nodeId);
            if (isHeard) leader.heartbeat({ nodeId, sessionId: nodeId });
          }
        }
        next.run();
      }
      nowMs = untilMs;
    },
    open: (nodeId: string, set: { description?: object; dataPathAddr?: string } = {}) =>
      leader.openSession({
        sessionId: nodeId,
        nodeId,
        description: { ...DESCRIPTION, Hostname: `host-${nodeId}`, ...set.description },
        addr: "192.0.2.1",
        dataPathAddr: set.dataPathAddr ?? `192.0.2.${nodeId.slice(1)}`,
        level: OWN_LEVEL,
      }),
    commit: (...actions: StoreAction[]) => {
      commit(encodeProposal({ id: `test-${nowMs}`, atMs: AT_MS + nowMs, mode: "all", actions }));
    },
  };
}

const WORLD = [
  create("cluster", clusterDraft()),
  create("node", nodeDraft("n1", 1)),
  create("node", nodeDraft("n2", 2)),
  create("node", nodeDraft("n3", 3)),
];
/** Creates a service and returns whether its task is scheduled within 2 s. */
const newServiceStarts = (world: ReturnType<typeof lead>) => {
  world.commit(create("service", serviceDraft("s1")));
  world.pass(2_000);
  const [task] = world.rows.tasksByService("s1");
  return task && task.nodeId !== undefined && task.desiredState === "running";
};
const refusalOf = (run: () => unknown) => {
  try {
    run();
    return "no refusal";
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return `${error.code}: ${error.message}`;
  }
};

describe("the leader loop", () => {
  test("a node description too large for a log entry does not block new services", () => {
    const world = lead(WORLD);
    // In production the transport rejects a description this large (net/rpc/schemas.ts).
    const Labels = { big: "x".repeat(PROPOSAL_BYTES_MAX) };
    world.open("n1", { description: { Engine: { EngineVersion: "28", Labels } } });
    world.open("n2");
    world.pass(100);
    expect(world.rows.node("n1")?.status.state).toBe("unknown");
    expect(world.rows.node("n2")?.status.state).toBe("ready");
    expect(newServiceStarts(world)).toBe(true);
    const warnings = world.outputs.filter((output) => output.type === "warning");
    expect(warnings.map(({ message }) => message)).toEqual([
      expect.stringMatching(/^Cannot store node n1: the change is 4\d{6} bytes/),
    ]);
  });

  test("a node with another node's data path address is refused, and the error names that node", () => {
    const world = lead(WORLD);
    world.open("n1");
    world.pass(100);
    const refusal = refusalOf(() => world.open("n2", { dataPathAddr: "192.0.2.1" }));
    expect(refusal).toContain("failed-precondition: Cannot take this node into the cluster");
    expect(refusal).toContain("data path address 192.0.2.1, which node host-n1 (n1) already uses");
    expect(newServiceStarts(world)).toBe(true);
    expect(world.rows.node("n1")?.dataPathAddr).toBe("192.0.2.1");
  });

  test("the second of two new nodes with the same address is refused, even before either is stored", () => {
    const world = lead(WORLD);
    world.open("n1", { dataPathAddr: "192.0.2.9" });
    expect(refusalOf(() => world.open("n2", { dataPathAddr: "192.0.2.9" }))).toContain("host-n1");
  });

  test("a host that rejoined gets its address once its old node is down", () => {
    const world = lead(WORLD);
    world.open("n1");
    world.pass(100);
    const status = { state: "down", message: "left", addr: "" } as const;
    world.commit({ type: "update", table: "node", id: "n1", set: { status } });
    world.leader.closeSession("n1");
    expect(refusalOf(() => world.open("n2", { dataPathAddr: "192.0.2.1" }))).toBe("no refusal");
  });

  test("nodes that already share an address may keep it", () => {
    const twin = { dataPathAddr: "192.0.2.1", description: DESCRIPTION };
    const world = lead([
      WORLD[0] ?? create("cluster", clusterDraft()),
      create("node", nodeDraft("n1", 1, twin)),
      create("node", nodeDraft("n2", 2, twin)),
    ]);
    for (const id of ["n1", "n2"]) {
      expect(refusalOf(() => world.open(id, { dataPathAddr: "192.0.2.1" }))).toBe("no refusal");
    }
  });

  test("nodes behind different NATs may have the same address", () => {
    const world = lead(WORLD);
    const at = (behind: string) => ({ dataPathAddr: "10.0.0.5", description: { behind } });
    world.open("n1", at("198.51.100.1"));
    expect(refusalOf(() => world.open("n2", at("198.51.100.2")))).toBe("no refusal");
    expect(refusalOf(() => world.open("n3", at("198.51.100.1")))).toContain("host-n1");
  });

  test("a node that moved may take the address of a node that is not connected", () => {
    const world = lead(WORLD);
    world.open("n1");
    world.open("n2");
    world.pass(100);
    const move = () => world.open("n2", { dataPathAddr: "192.0.2.1" });
    expect(refusalOf(move)).toContain("host-n1");
    world.leader.closeSession("n1");
    expect(refusalOf(move)).toBe("no refusal");
    world.pass(100);
    expect(world.rows.node("n2")?.dataPathAddr).toBe("192.0.2.1");
  });

  test("clamps a node's timestamps to the task's lifetime on the leader's clock", async () => {
    const world = lead(WORLD);
    world.open("n1");
    world.pass(100);
    expect(newServiceStarts(world)).toBe(true);
    const [task] = world.rows.tasksByService("s1");
    const report = async (status: TaskStatus) => {
      const statuses = [{ taskId: task?.id ?? "", status }];
      const done = world.leader.report({ nodeId: "n1", sessionId: "n1", statuses });
      world.pass(50);
      await done;
      return world.rows.task(task?.id ?? "")?.status.atMs ?? 0;
    };
    const firstMs = task?.createdAtMs ?? 0;
    const told = await report(taskStatus("preparing", { atMs: 1e300 }));
    expect(told).toBeGreaterThan(firstMs);
    expect(told).toBeLessThan(firstMs + 10_000);
    const index = world.rows.index;
    // The same report, repeated after a reconnect, causes no write.
    expect(await report(taskStatus("preparing", { atMs: 1e300 }))).toBe(told);
    expect(world.rows.index).toBe(index);
    expect(await report(taskStatus("running", { atMs: -1e300 }))).toBeGreaterThanOrEqual(told);
    // A skew of a few seconds is tolerated, and so is an exit that is reported late.
    expect(await report(taskStatus("complete", { atMs: firstMs + 3 }))).toBe(firstMs + 3);
  });

  test("plans again soon after Raft rejects a proposal, and fails status reports immediately", async () => {
    const world = lead(WORLD);
    world.open("n1");
    world.pass(100);
    expect(newServiceStarts(world)).toBe(true);
    const taskId = world.rows.tasksByService("s1")[0]?.id ?? "";
    world.setBusy(true);
    const statuses = [{ taskId, status: taskStatus("preparing", { atMs: AT_MS + 2_000 }) }];
    const report = world.leader.report({ nodeId: "n1", sessionId: "n1", statuses });
    const refusal = report.then(
      () => "taken",
      (error: unknown) => (error instanceof ClusterError ? error.code : "bug"),
    );
    world.pass(50);
    expect(await refusal).toBe("busy");
    world.commit(create("service", serviceDraft("s2")));
    world.pass(5_000);
    expect(world.rows.tasksByService("s2")).toEqual([]);
    world.setBusy(false);
    world.pass(1_000);
    expect(world.rows.tasksByService("s2")).toHaveLength(1);
  });

  test("does not expire sessions while its main thread is blocked, and detects dead nodes afterwards", () => {
    const nodeIds = ["n1", "n2", "n3", "n4", "n5"];
    const world = lead([
      create("cluster", clusterDraft()),
      ...nodeIds.map((id, at) => create("node", nodeDraft(id, at + 1))),
    ]);
    const down = () =>
      world.rows.nodes().flatMap(({ id, status }) => (status.state === "ready" ? [] : [id]));
    for (const id of nodeIds) world.open(id);
    world.pass(2_000);
    world.setMainBusy(true);
    world.dead.add("n5");
    world.pass(20_000);
    expect(down()).toEqual([]);
    world.setMainBusy(false);
    world.pass(3_000);
    expect(down()).toEqual([]);
    world.pass(3_000);
    expect(down()).toEqual(["n5"]);
  });

  test("a node that returns before its tasks are replaced keeps them", async () => {
    const down = { state: "down", message: "heartbeat failure", addr: "" } as const;
    const world = lead([
      create("cluster", clusterDraft()),
      create("node", nodeDraft("n1", 1, { status: down })),
      create("node", nodeDraft("n2", 2)),
      create("service", serviceDraft("s1")),
      create("task", taskDraft("t1", "s1", { nodeId: "n1", status: taskStatus("running") })),
    ]);
    // The node reconnects before the leader's first round.
    world.open("n1");
    const told = { nodeId: "n1", sessionId: "n1", statuses: [], hasToldAll: true };
    await world.leader.report(told);
    world.open("n2");
    world.pass(5_000);
    expect(world.rows.node("n1")?.status.state).toBe("ready");
    expect(world.rows.tasksByService("s1").map(({ id }) => id)).toEqual(["t1"]);
  });

  test("after a slow round, delays the next one for starting tasks, but not for a failure", () => {
    let roundCount = 0;
    const task = taskDraft("t1", "s1", { nodeId: "n1", status: taskStatus("assigned") });
    const world = [...WORLD, create("service", serviceDraft("s1")), create("task", task)];
    const cluster = lead(world, [
      () => {
        roundCount += 1;
        cluster.spend(100);
        return { actions: [], reasons: [] };
      },
    ]);
    const report = (state: TaskStatus["state"]) =>
      cluster.commit({ type: "task-status", id: "t1", nodeId: "n1", status: taskStatus(state) });
    cluster.pass(100);
    report("starting");
    cluster.pass(800);
    expect(roundCount).toBe(1);
    cluster.pass(200);
    expect(roundCount).toBe(2);
    report("running");
    report("failed");
    cluster.pass(200);
    expect(roundCount).toBe(3);
  });

  test("plans immediately when the wall clock jumps", () => {
    const plannedAtMs: number[] = [];
    const world = lead(WORLD, [
      ({ nowMs }) => {
        plannedAtMs.push(nowMs);
        return { actions: [], reasons: [] };
      },
    ]);
    for (const id of ["n1", "n2", "n3"]) world.open(id);
    world.pass(2_000);
    const count = plannedAtMs.length;
    world.pass(5_000);
    expect(plannedAtMs.length).toBe(count);
    world.clock.aheadMs = -3_600_000;
    world.pass(500);
    expect(plannedAtMs.length).toBeGreaterThan(count);
    expect(plannedAtMs.slice(count).every((ms) => ms < AT_MS)).toBe(true);
  });
});
