import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { PLANNERS } from "../../../core/leader/planners.ts";
import {
  maxUnavailableProblem,
  maxUnavailableWarning,
} from "../../../core/objects/max-unavailable.ts";
import { moveSlot } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { heldTasksOf } from "../../../core/orchestrator/held-tasks.ts";
import { unavailabilityWait } from "../../../core/placement/availability.ts";
import {
  type AgentModel,
  aNode,
  anAgent,
  aService,
  aServiceSpec,
  aState,
  runningTasks,
  runToQuiet,
  type ServiceOptions,
  set,
  setAvailability,
  setImage,
  setNodeState,
  stoppingIn,
  updateSpec,
} from "../../fixtures/cluster.ts";
import { IS_FULL } from "../../fixtures/full.ts";

const STATEFUL = { "shoal.stateful": "true" };
const ONE = { "shoal.max-unavailable": "1" };
const isNew = (task: Task) => task.spec.ContainerSpec.Image === "db:2";

/** Runs three replicas of `db`, one on each of n1 to n3. n4 is empty. */
function started(options: ServiceOptions) {
  const nodes = ["n1", "n2", "n3", "n4"].map((id) => aNode({ id, labels: { db: "yes" } }));
  const cluster = aState({ nodes, services: [aService("db", { replicas: 3, ...options })] });
  let nowMs = runToQuiet(cluster, { planners: PLANNERS });
  const service = () => cluster.view.service("db") ?? expect.unreachable();
  const running = () => runningTasks(cluster.view, "db").toSorted((a, b) => a.slot - b.slot);
  const nodeIds = running().map(({ nodeId = "" }) => nodeId);
  const nodeOf = (slot: number) => nodeIds[slot - 1] ?? "";
  return {
    cluster,
    service,
    running,
    nodeOf,
    nowMs: () => nowMs,
    status: () => service().updateStatus ?? expect.unreachable(),
    drain: (slot: number) => setAvailability(cluster, nodeOf(slot), "drain", nowMs),
    activate: (slot: number) => setAvailability(cluster, nodeOf(slot), "active", nowMs),
    update: (image = "db:2") => updateSpec(cluster, "db", (spec) => setImage(spec, image), nowMs),
    /** Runs the cluster, and returns the lowest number of running tasks. */
    run: (forMs = 120_000, agent: AgentModel = anAgent(), isTogether = false) => {
      let fewest = running().length;
      const onRound = () => {
        fewest = Math.min(fewest, running().length);
      };
      const untilMs = nowMs + forMs;
      nowMs = runToQuiet(cluster, {
        planners: PLANNERS,
        nowMs,
        untilMs,
        onRound,
        isTogether,
        roundMs: 50,
        agent: stoppingIn(200, agent),
      });
      return fewest;
    },
  };
}

/** Returns an agent whose matching tasks never become healthy. */
const stuckIf = (matches: (task: Task) => boolean) =>
  ((task, nowMs) => {
    const status = anAgent()(task, nowMs);
    if (status?.state !== "running" || !matches(task)) return status;
    return task.status.state === "starting" ? undefined : { ...status, state: "starting" };
  }) satisfies AgentModel;

function crash(db: ReturnType<typeof started>, slots: number[]) {
  for (const { id, slot, status } of db.running()) {
    if (slots.includes(slot))
      set(db.cluster, "task", id, { status: { ...status, state: "failed" } }, db.nowMs());
  }
}

describe("a stateful update", () => {
  test("waits while another member's node is drained, says why, and then continues", () => {
    const db = started({ labels: STATEFUL });
    db.drain(1);
    db.update();
    db.run();
    expect(db.running().map(isNew)).toEqual([false, false]);
    expect(db.status().message).toStartWith(
      `update in progress; waiting for db.1 (node host-${db.nodeOf(1)} is drained) to become available`,
    );
    db.activate(1);
    expect(db.run()).toBe(2);
    expect(db.running().map(isNew)).toEqual([true, true, true]);
    expect(db.status().message).toBe("update completed");
  });

  test("pauses at the progress deadline, and names the member", () => {
    const db = started({ labels: STATEFUL });
    setNodeState(db.cluster, db.nodeOf(2), "down", db.nowMs());
    db.update();
    db.run(3_600_000);
    expect(db.status().state).toBe("paused");
    expect(db.status().message).toContain("no progress for 10m: waiting for db.2 (node");
    expect(db.running().map(({ slot }) => slot)).toEqual([1, 3]);
  });

  test("replaces the broken member first", () => {
    const db = started({ labels: STATEFUL });
    const agent = stuckIf((task) => !isNew(task));
    crash(db, [1]);
    db.run(60_000, agent);
    db.update();
    expect(db.run(120_000, agent)).toBe(2);
    expect(db.status().state).toBe("completed");
  });

  test("repairs members that are all broken and only become healthy with a quorum", () => {
    const db = started({ labels: { ...STATEFUL, ...ONE } });
    const agent = stuckIf(
      (task) => !isNew(task) || db.cluster.view.tasksByService("db").filter(isNew).length < 2,
    );
    crash(db, [1, 2, 3]);
    db.run(60_000, agent);
    db.update();
    db.run(120_000, agent);
    expect(db.running().map(isNew)).toEqual([true, true, true]);
  });

  test("rolls back a version that never becomes healthy", () => {
    const db = started({ labels: { ...STATEFUL, ...ONE }, update: { FailureAction: "rollback" } });
    db.update();
    expect(db.run(3_600_000, stuckIf(isNew))).toBe(2);
    expect(db.status().state).toBe("rollback_completed");
    expect(db.running().map(isNew)).toEqual([false, false, false]);
  });

  test("does not restart all members because their nodes are briefly unreachable", () => {
    const db = started({ labels: STATEFUL });
    for (const slot of [1, 2, 3])
      setNodeState(db.cluster, db.nodeOf(slot), "disconnected", db.nowMs());
    db.update();
    expect(db.run(5_000)).toBe(2);
  });

  test.each([
    [{}, 2, 1],
    [{}, 0, 0],
    [ONE, 3, 2],
  ])(
    "with labels %j and parallelism %d keeps %d members running",
    (labels, Parallelism, fewest) => {
      const db = started({ labels: { ...STATEFUL, ...labels }, update: { Parallelism } });
      db.update();
      expect(db.run()).toBe(fewest);
      expect(db.status().state).toBe("completed");
    },
  );

  test("with a limit of 2 updates the other members while one node is drained", () => {
    const db = started({ labels: { ...STATEFUL, "shoal.max-unavailable": "2" } });
    db.drain(3);
    db.update();
    expect(db.run()).toBe(1);
    expect(db.running().map(isNew)).toEqual([true, true]);
  });
});

describe("shoal.max-unavailable", () => {
  test("holds the second drain of a stateful service until the first member is back", () => {
    const db = started({ labels: { ...STATEFUL, ...ONE } });
    db.drain(1);
    db.drain(2);
    expect(db.run(86_400_000)).toBe(2);
    const wait = `waiting for db.1 (node host-${db.nodeOf(1)} is drained) to become available, because shoal.max-unavailable is 1`;
    expect([...heldTasksOf(db.cluster.view, db.service()).values()]).toEqual([
      `keeps running although its node is being drained: ${wait}`,
    ]);
    expect([1, 3].map((slot) => unavailabilityWait(db.cluster.view, db.service(), slot))).toEqual([
      undefined,
      wait,
    ]);
    db.activate(1);
    expect(db.run()).toBe(2);
    expect(db.running().map(({ slot }) => slot)).toEqual([1, 3]);
  });

  test("is needed to limit drains", () => {
    const db = started({ labels: STATEFUL });
    db.drain(1);
    db.drain(2);
    expect(db.run()).toBe(1);
  });

  test("holds a slot that was pinned to another node", () => {
    const db = started({ labels: { ...STATEFUL, ...ONE } });
    db.drain(1);
    set(db.cluster, "service", "db", { slots: moveSlot(db.service(), 2, "n4") }, db.nowMs());
    expect(db.run()).toBe(2);
    db.activate(1);
    expect(db.run()).toBe(2);
    expect(db.running()[1]?.nodeId).toBe("n4");
  });

  test.each(["stop-first", "start-first"] as const)(
    "keeps %s tasks on drained nodes while their replacements fit nowhere",
    (Order) => {
      const db = started({ labels: ONE, update: { Order, Parallelism: 0 } });
      setAvailability(db.cluster, "n4", "pause", db.nowMs());
      for (const slot of [1, 2, 3]) db.drain(slot);
      expect(db.run(86_400_000)).toBe(2);
      setAvailability(db.cluster, "n4", "active", db.nowMs());
      expect(db.run()).toBe(2);
      expect(db.running().map(({ nodeId }) => nodeId)).toEqual(["n4", "n4", "n4"]);
    },
  );

  test("evicts one task at a time from nodes that no longer meet a constraint", () => {
    const db = started({ labels: ONE, placement: { Constraints: ["node.labels.db==yes"] } });
    for (const slot of [1, 2, 3]) {
      const spec = { Labels: {}, Role: "worker", Availability: "active" } as const;
      set(db.cluster, "node", db.nodeOf(slot), { spec }, db.nowMs());
    }
    expect(db.run()).toBe(2);
    expect(db.running().map(({ nodeId }) => nodeId)).toEqual(["n4", "n4", "n4"]);
  });

  test("holds through any sequence of updates and drains, which all finish in the end", async () => {
    const step = fc.record({
      action: fc.constantFrom("drain", "activate", "update", "force"),
      slot: fc.integer({ min: 1, max: 3 }),
      isAwaited: fc.boolean(),
    });
    const options = fc.record({
      isStateful: fc.boolean(),
      isTogether: fc.boolean(),
      Parallelism: fc.integer({ min: 0, max: 3 }),
      Order: fc.constantFrom("stop-first", "start-first"),
      MaxReplicas: fc.constantFrom(0, 1),
    });
    await fc.assert(
      fc.property(options, fc.array(step, { maxLength: 8 }), (chosen, steps) => {
        const { isStateful, isTogether, MaxReplicas, ...update } = chosen;
        const labels = { ...ONE, ...(isStateful ? STATEFUL : {}) };
        const db = started({ labels, update, placement: { MaxReplicas } });
        const run = () => expect(db.run(70_000, anAgent(), isTogether)).toBeGreaterThanOrEqual(2);
        for (const [index, { action, slot, isAwaited }] of steps.entries()) {
          if (action === "update") db.update(`db:v${index}`);
          else if (action === "force") {
            const force = { ...db.service().spec.TaskTemplate, ForceUpdate: index + 1 };
            updateSpec(db.cluster, "db", (spec) => ({ ...spec, TaskTemplate: force }), db.nowMs());
          } else db[action](slot);
          if (isAwaited) run();
        }
        for (const slot of [1, 2, 3]) db.activate(slot);
        db.update();
        run();
        expect(db.running().map(isNew)).toEqual([true, true, true]);
      }),
      { numRuns: IS_FULL ? 100 : 20 },
    );
  });

  test("is validated", () => {
    const problem = (value: string, options: ServiceOptions = { replicas: 3 }) =>
      maxUnavailableProblem(
        aServiceSpec("db", { ...options, labels: { "shoal.max-unavailable": value } }),
      );
    expect(problem("2")).toBeUndefined();
    for (const value of ["", "0", "-1", "1.5", "01", " 1", "50%", "1e3", "100001"]) {
      expect(problem(value)).toContain(`"${value}" is not valid`);
    }
    expect(problem("1", {})).toContain("does not apply to a global service");
    expect(problem("1", { job: { total: 1, max: 1 } })).toContain("does not apply");
    const spec = aServiceSpec("db", { replicas: 3, labels: ONE, update: { Parallelism: 2 } });
    expect(maxUnavailableWarning(spec)).toStartWith("update parallelism 2 is limited to 1");
  });
});
