import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import type { Observed, ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import {
  NETWORK_LINGER_MS,
  planNetworks,
  planTasks,
  type PlanInput,
} from "../../../../agent/runtime/reconciler/plan.ts";
import type { Attempt, EngineStep } from "../../../../agent/runtime/reconciler/task-step.ts";
import {
  type DesiredState,
  isTaskDead,
  type Task,
  TASK_STATE_ORDER,
  type TaskState,
} from "../../../../core/objects/task.ts";
import { aContainer, aNetwork, aTask } from "./wanted.ts";

const network = aNetwork("neta", { name: "alpha" });
const networks = new Map([[network.id, network]]);
const present = new Map([["neta", { dockerId: "d1", name: "alpha", networkId: "neta" }]]);
const attached = { networks: [{ networkId: "neta", address: "10.77.1.9", aliases: [] }] };

function planInput(set: Partial<PlanInput> = {}): PlanInput {
  return {
    tasks: new Map(),
    networks,
    records: new Map(),
    attempts: new Map(),
    busyTaskIds: new Set(),
    attachedNetworkIds: new Set(),
    observed: { containers: new Map(), networks: new Map() },
    dockerNetworkName: (network) => network.spec.Name,
    nowMs: 1_000,
    ...set,
  };
}

/** The events that fast-check can generate between two plans. */
type Happening =
  | { type: "desire"; task: number; desired: DesiredState }
  | { type: "exit"; task: number; exitCode: number }
  | { type: "vanish"; task: number }
  | { type: "health"; task: number; health: "healthy" | "unhealthy" }
  | { type: "unassign"; task: number }
  | { type: "agent-restart" }
  | { type: "settle"; fails: number };

const taskIndex = fc.nat({ max: 2 });
const desired = fc.constantFrom<DesiredState>("ready", "running", "complete", "shutdown", "remove");
const happening: fc.Arbitrary<Happening> = fc.oneof(
  { weight: 4, arbitrary: fc.record({ type: fc.constant("settle"), fails: fc.nat({ max: 31 }) }) },
  fc.record({ type: fc.constant("desire"), task: taskIndex, desired }),
  fc.record({ type: fc.constant("exit"), task: taskIndex, exitCode: fc.constantFrom(0, 1, 137) }),
  fc.record({ type: fc.constant("vanish"), task: taskIndex }),
  fc.record({
    type: fc.constant("health"),
    task: taskIndex,
    health: fc.constantFrom("healthy", "unhealthy"),
  }),
  fc.record({ type: fc.constant("unassign"), task: taskIndex }),
  fc.record({ type: fc.constant("agent-restart") }),
);

/** A model of a node with an in-memory engine. It counts the actions that must not be repeated. */
function modelNode(hasHealthcheck: boolean) {
  const ids = ["a", "b", "c"];
  const tasks = new Map<string, Task>(ids.map((id) => [id, aTask(id, attached)]));
  const records = new Map<string, TaskRecord>();
  const attempts = new Map<string, Attempt>();
  const containers = new Map<string, ObservedContainer>();
  const counts = new Map<string, number>();
  let nowMs = 1_000;
  let nextContainer = 1;
  const count = (key: string) => counts.set(key, (counts.get(key) ?? 0) + 1);

  const execute = (step: EngineStep, fails: boolean) => {
    const container = containers.get(step.taskId);
    if (fails) {
      const isFatal = step.type === "prepare" || step.type === "start";
      const last = attempts.get(step.taskId);
      attempts.set(step.taskId, {
        step: step.type,
        message: "no",
        isFatal,
        isEngineAway: false,
        count: (last?.count ?? 0) + 1,
        firstAtMs: nowMs,
        atMs: nowMs,
      });
      return;
    }
    attempts.delete(step.taskId);
    if (step.type === "prepare") {
      count(`create ${step.taskId}`);
      containers.set(
        step.taskId,
        aContainer({
          id: `c${nextContainer++}`,
          taskId: step.taskId,
          state: "created",
          ...(hasHealthcheck ? { health: "starting" } : {}),
        }),
      );
    } else if (step.type === "start" && container) {
      count(`start ${step.taskId}`);
      containers.set(step.taskId, { ...container, state: "running" });
    } else if (step.type === "stop" && container) {
      containers.set(step.taskId, {
        ...container,
        state: "exited",
        exitCode: 137,
        finishedAtMs: nowMs,
        ...(hasHealthcheck ? { health: "unhealthy" } : {}),
      });
    } else if (step.type === "remove") {
      expect(tasks.has(step.taskId)).toBe(false);
      expect(container?.state).not.toBe("running");
      containers.delete(step.taskId);
    }
  };

  /** Plans and executes until the plan is empty. The bits of `failBits` select the engine steps that fail. */
  const settle = (failBits: number) => {
    let bits = failBits;
    for (let round = 0; round < 100; round++) {
      const observed: Observed = { containers: new Map(containers), networks: present };
      const input = planInput({ tasks, records, attempts, observed, nowMs });
      const plan = planTasks(input);
      const again = planTasks({
        ...input,
        busyTaskIds: new Set(plan.steps.map((step) => step.taskId)),
      });
      expect(again.steps).toEqual([]);
      if (plan.steps.length === 0) {
        if (plan.wakeAtMs === undefined) return;
        nowMs = plan.wakeAtMs;
        continue;
      }
      for (const step of plan.steps) {
        if (step.type === "report") {
          const before = records.get(step.taskId)?.status.state ?? "assigned";
          const after = step.record.status.state;
          expect(TASK_STATE_ORDER[after]).toBeGreaterThanOrEqual(TASK_STATE_ORDER[before]);
          if (isTaskDead(before)) expect(after).toBe(before);
          records.set(step.taskId, step.record);
        } else if (step.type === "forget") {
          records.delete(step.taskId);
        } else {
          execute(step, (bits & 1) === 1);
          bits >>= 1;
        }
      }
    }
    throw new Error("The plan does not come to rest");
  };

  const happen = (what: Happening) => {
    if (what.type === "settle") settle(what.fails);
    if (what.type === "agent-restart") attempts.clear();
    if (!("task" in what)) return;
    const id = ids[what.task] ?? "";
    const task = tasks.get(id);
    const container = containers.get(id);
    if (what.type === "desire" && task) tasks.set(id, { ...task, desiredState: what.desired });
    if (what.type === "unassign") tasks.delete(id);
    if (what.type === "vanish") {
      containers.delete(id);
      // A container that never ran may be created again.
      if (container?.state === "created") counts.delete(`create ${id}`);
    }
    if (what.type === "exit" && container?.state === "running") {
      containers.set(id, { ...container, state: "exited", exitCode: what.exitCode });
    }
    if (what.type === "health" && container?.state === "running" && hasHealthcheck) {
      containers.set(id, { ...container, health: what.health });
    }
  };
  return { tasks, records, containers, counts, happen, settle };
}

describe("planTasks()", () => {
  test("always converges, only moves states forward, and creates and starts a container once", async () => {
    await fc.assert(
      fc.property(fc.array(happening, { maxLength: 30 }), fc.boolean(), (happenings, health) => {
        const node = modelNode(health);
        for (const what of happenings) node.happen(what);
        node.settle(0);
        for (const [key, value] of node.counts) expect([key, value]).toEqual([key, 1]);
        for (const [id, container] of node.containers) {
          const task = node.tasks.get(id);
          const state = node.records.get(id)?.status.state;
          // Every container has a task, and a running container has a live task that should run.
          expect(task).toBeDefined();
          if (container.state === "running") {
            expect(["starting", "running"]).toContain(state ?? "");
            expect(["shutdown", "remove"]).not.toContain(task?.desiredState ?? "");
          }
        }
        for (const id of node.records.keys()) expect(node.tasks.has(id)).toBe(true);
      }),
      { numRuns: 300 },
    );
  });

  test("does not start a stateful task while another container of its slot runs here", () => {
    const stateful = { serviceLabels: { "shoal.stateful": "true" }, slot: 3 };
    const old = aTask("old", { ...stateful, desiredState: "shutdown" });
    const next = aTask("next", stateful);
    const record = { status: { state: "starting" as const, atMs: 1, message: "" } };
    const created = aContainer({ taskId: "next", state: "created" });
    const startsWith = (
      tasks: readonly Task[],
      running?: ObservedContainer,
      busy: readonly string[] = [],
    ) => {
      const containers = [created, ...(running ? [running] : [])];
      const { steps } = planTasks(
        planInput({
          tasks: new Map(tasks.map((task) => [task.id, task])),
          records: new Map([["next", record]]),
          busyTaskIds: new Set(busy),
          observed: {
            containers: new Map(containers.map((one) => [one.taskId, one])),
            networks: present,
          },
        }),
      );
      return steps.some(({ type, taskId }) => type === "start" && taskId === "next");
    };
    const running = aContainer({ taskId: "old", state: "running", name: "web.3.old" });
    expect(startsWith([next, old], running)).toBe(false);
    // The old container was just started and has not been observed since.
    const starting = { ...running, state: "created" as const };
    expect(startsWith([next], starting, ["old"])).toBe(false);
    expect(startsWith([next], starting)).toBe(true);
    // The old task is no longer assigned.
    expect(startsWith([next], running)).toBe(false);
    expect(startsWith([next, old], { ...running, state: "exited" })).toBe(true);
    expect(startsWith([next], { ...running, name: "web.31.old" })).toBe(true);
    expect(startsWith([{ ...next, serviceLabels: {} }, old], running)).toBe(true);
    // A plain task with a volume waits only for a container that is stopping, or whose task is unknown.
    const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
    const plain = aTask("next", { slot: 3, container: { Mounts } });
    expect(startsWith([plain, { ...old, desiredState: "running" }], running)).toBe(true);
    expect(startsWith([plain, old], running)).toBe(false);
    expect(startsWith([plain], running)).toBe(false);
    created.volumes = ["data"];
    const renamed = { ...running, name: "former.3.old" };
    expect(startsWith([plain], { ...renamed, volumes: ["other"] })).toBe(true);
    expect(startsWith([plain], { ...renamed, volumes: ["data"] })).toBe(false);
  });

  test("a task waits, for a limited time, while an ended task's container has its host port", () => {
    const bound = (id: string, PublishedPort: number, desiredState: DesiredState) =>
      aTask(id, {
        desiredState,
        ports: [{ Protocol: "tcp", TargetPort: 80, PublishMode: "host", PublishedPort }],
      });
    const planBeside = (old: Task, state: ObservedContainer["state"], nowMs = 1_000) => {
      const containers = new Map([
        ["next", aContainer({ taskId: "next", state: "created" })],
        ["old", aContainer({ taskId: "old", state })],
      ]);
      const { steps, wakeAtMs } = planTasks(
        planInput({
          tasks: new Map([old, bound("next", 80, "running")].map((task) => [task.id, task])),
          records: new Map([["next", { status: { state: "starting", atMs: 1, message: "" } }]]),
          busyTaskIds: new Set(["old"]),
          observed: { containers, networks: present },
          nowMs,
        }),
      );
      return { starts: steps.some(({ type }) => type === "start"), wakeAtMs };
    };
    const ended = bound("old", 80, "shutdown");
    const { starts, wakeAtMs } = planBeside(ended, "running");
    expect(starts).toBe(false);
    expect(planBeside(ended, "running", wakeAtMs).starts).toBe(true);
    expect(planBeside(ended, "exited").starts).toBe(true);
    expect(planBeside(bound("old", 81, "shutdown"), "running").starts).toBe(true);
    expect(planBeside(bound("old", 80, "running"), "running").starts).toBe(true);
  });

  test("after a power failure, a task starts once its dependency is serving, or after a minute", () => {
    const db = aTask("db", { serviceName: "db" });
    const labels = { "shoal.depends-on": "db:healthy" };
    const shop = aTask("shop", { serviceName: "shop", serviceLabels: labels });
    const ended = { status: { state: "failed" as const, atMs: 1, message: "" } };
    const exited = ["db", "shop"].map((taskId) => aContainer({ taskId, state: "exited" }));
    const isStarted = (set: Partial<TaskRecord>, nowMs: number, dbState: TaskState = "failed") => {
      const { steps, wakeAtMs } = planTasks(
        planInput({
          tasks: new Map([db, shop].map((task) => [task.id, task])),
          records: new Map<string, TaskRecord>([
            ["db", { status: { ...ended.status, state: dbState } }],
            ["shop", { ...ended, ...set }],
          ]),
          observed: {
            containers: new Map(exited.map((one) => [one.taskId, one])),
            networks: present,
          },
          elsewhere: [],
          aloneFromMs: 10_000,
          nowMs,
        }),
      );
      const isOnItsWay = steps.some(({ type, taskId }) => type === "report" && taskId === "shop");
      if (!isOnItsWay) expect(wakeAtMs).toBe(70_000);
      return isOnItsWay;
    };
    const withHost = { hasEndedWithHost: true } as const;
    expect(isStarted(withHost, 20_000)).toBe(false);
    expect(isStarted(withHost, 20_000, "running")).toBe(true);
    expect(isStarted(withHost, 70_000)).toBe(true);
    // As with the managers, an ordinary failure is restarted regardless of its dependencies.
    expect(isStarted({}, 20_000)).toBe(true);
  });

  test("skips tasks that have a step in progress", () => {
    const tasks = new Map([["a", aTask("a")]]);
    expect(planTasks(planInput({ tasks, busyTaskIds: new Set(["a"]) })).steps).toEqual([]);
  });
});

describe("planNetworks()", () => {
  const idle = (lastUsedMs: number, nowMs: number) =>
    planNetworks({
      ...planInput({ nowMs, observed: { containers: new Map(), networks: present } }),
      lastUsedMs: new Map([["neta", lastUsedMs]]),
    });

  test("creates the missing networks of a live task", () => {
    const tasks = new Map([["a", aTask("a", attached)]]);
    const plan = planNetworks({ ...planInput({ tasks }), lastUsedMs: new Map() });
    expect(plan.create).toEqual([network]);
  });

  test("creates no network for a dead or stopping task", () => {
    for (const set of [
      { status: { state: "failed", atMs: 1, message: "" } },
      { desiredState: "shutdown" },
    ] as Partial<Task>[]) {
      const tasks = new Map([["a", aTask("a", { ...attached, ...set })]]);
      const plan = planNetworks({ ...planInput({ tasks }), lastUsedMs: new Map() });
      expect(plan.create).toEqual([]);
    }
  });

  test("removes an unused network only after the delay", () => {
    expect(idle(1_000, 1_000 + NETWORK_LINGER_MS - 1)).toMatchObject({
      remove: [],
      wakeAtMs: 1_000 + NETWORK_LINGER_MS,
    });
    expect(idle(1_000, 1_000 + NETWORK_LINGER_MS).remove).toEqual(["neta"]);
  });

  test("removes a network at once if a new network needs its name, then creates the new network", () => {
    const tasks = new Map([["a", aTask("a", attached)]]);
    const old = { dockerId: "d9", name: network.spec.Name, networkId: "gone" };
    const plan = planNetworks({
      ...planInput({
        tasks,
        nowMs: 1_000,
        observed: { containers: new Map(), networks: new Map([["gone", old]]) },
      }),
      lastUsedMs: new Map([["gone", 1_000]]),
    });
    expect([plan.remove, plan.create]).toEqual([["gone"], []]);
  });

  test("removes the bridge of a deleted network at once, and before creating a network that needs its subnet", () => {
    const tasks = new Map([["a", aTask("a", attached)]]);
    const old = { dockerId: "d9", name: "before", networkId: "gone" };
    const planned = (subnet: string) =>
      planNetworks({
        ...planInput({
          tasks,
          nowMs: 1_000,
          observed: {
            containers: new Map(),
            networks: new Map([["gone", { ...old, subnets: [subnet] }]]),
          },
        }),
        lastUsedMs: new Map([["gone", 1_000]]),
      });
    const inTheWay = planned(network.subnet ?? "");
    expect([inTheWay.remove, inTheWay.create]).toEqual([["gone"], []]);
    const elsewhere = planned("192.168.5.0/24");
    expect([elsewhere.remove, elsewhere.create]).toEqual([["gone"], [network]]);
  });

  test("removes a local-driver network as soon as it is unused", () => {
    const local = new Map([
      ["netm", { dockerId: "d2", name: "mv", networkId: "netm", isLocal: true as const }],
    ]);
    const plan = planNetworks({
      ...planInput({ nowMs: 1_000, observed: { containers: new Map(), networks: local } }),
      lastUsedMs: new Map([["netm", 1_000]]),
    });
    expect(plan.remove).toEqual(["netm"]);
  });

  test("keeps a network while an unassigned task's container uses it", () => {
    const containers = new Map([["gone", aContainer({ taskId: "gone" })]]);
    const plan = planNetworks({
      ...planInput({ nowMs: 1_000_000, observed: { containers, networks: present } }),
      lastUsedMs: new Map([["neta", 0]]),
    });
    expect(plan.remove).toEqual([]);
  });
});
