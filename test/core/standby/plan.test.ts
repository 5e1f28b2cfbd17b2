/** The decisions about a set whose source is n1 and whose standby is on n2. */
import { beforeEach, expect, test } from "bun:test";
import type { MoveRun } from "../../../agent/features/volumes/move/attempts.ts";
import {
  driveAnyMove,
  type StandbyMoveDeps,
} from "../../../agent/features/volumes/standby/drivers.ts";
import { type DutyDeps, startDuties } from "../../../agent/features/volumes/standby/duties.ts";
import type { ControllerContext } from "../../../agent/manager/controller.ts";
import { ClusterError } from "../../../core/errors.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { planLeases, sharingServiceIds } from "../../../core/leases/decide.ts";
import { newVolumeMove } from "../../../core/operations/move-request.ts";
import { heldTasksOf } from "../../../core/orchestrator/held-tasks.ts";
import { planReaping } from "../../../core/orchestrator/reaper.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { NodeState } from "../../../core/objects/node.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import { leaseWait } from "../../../core/scheduler/silent-nodes.ts";
import { keptStandbyText } from "../../../core/standby/advice.ts";
import { failOver, newFailover } from "../../../core/standby/failover.ts";
import { endAssignments, moveIntoPool, planDisposal } from "../../../core/standby/plan.ts";
import { chooseTarget, standbySets } from "../../../core/standby/sets.ts";
import { statusOf } from "../../../core/standby/status.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf } from "../../../core/volumes/task-volumes.ts";
import {
  aCluster,
  aNode,
  aService,
  aState,
  aTask,
  runningTasks,
  runToQuiet,
  setAvailability,
  setNodeState,
  START_MS,
  type TestCluster,
} from "../../fixtures/cluster.ts";
import { seededRandom } from "../../fixtures/random.ts";

const data = { id: "history", epoch: 1 };
const USER = { serviceName: "db", slot: 1 };
const COPY = { snapshot: "group-1", volumes: [{ name: "data", data }] };

let cluster: TestCluster;
const apply = (...actions: StoreAction[]) => expect(cluster.apply(actions, START_MS)).toBe(0);
const nodeIs = (id: string, state: NodeState) => setNodeState(cluster, id, state, START_MS);
const theSet = () => standbySets(cluster.view)[0] ?? expect.unreachable();
const change = (set: Partial<Volume>, unset: string[] = []) =>
  apply({ type: "update", table: "volume", id: "n1.data", set, unset });
const addCopy = (nodeId: string, fields: Partial<Volume>) => {
  const object = { id: `${nodeId}.data`, nodeId, name: "data", hostname: nodeId, users: [] };
  apply({ type: "create", table: "volume", object: { ...object, ...fields } });
};
const volumesToKeep = (...args: Parameters<typeof planDisposal>) => planDisposal(...args)?.kept;
const isEnded = () => endAssignments(cluster.view, standbySets(cluster.view)).actions.length > 0;
const failover = (flags = {}) =>
  newFailover(cluster.view, theSet(), { id: "op", nowMs: START_MS, ...flags });

function start(labels: Record<string, string> = {}) {
  const standby = { "shoal.stateful": "true", "shoal.standby.interval": "15s", ...labels };
  const service = aService("db", { replicas: 1, labels: standby });
  service.spec.TaskTemplate.ContainerSpec.Mounts = [
    { Type: "volume", Source: "data", Target: "/d" },
  ];
  cluster = aState({
    cluster: { ...aCluster({ level: OWN_LEVEL }), hasLeases: true },
    nodes: ["n1", "n2", "n3"].map((id) => ({ ...aNode({ id }), level: OWN_LEVEL, hasPool: true })),
    services: [{ ...service, slots: { 1: { nodeId: "n1" } } }],
  });
  addCopy("n1", {
    users: [USER],
    data,
    poolGroup: "group",
    standby: { id: "s", nodeId: "n2", data },
  });
}

beforeEach(() => start());

test("a standby avoids the only manager, and a node where a slot uses the same name", () => {
  apply({ type: "update", table: "node", id: "n2", set: { role: "manager" } });
  expect(chooseTarget(cluster.view, theSet(), START_MS)).toMatchObject({ id: "n3" });
  addCopy("n3", { users: [{ ...USER, slot: 2 }] });
  expect(chooseTarget(cluster.view, theSet(), START_MS)).toMatchObject({ id: "n2" });
  expect(chooseTarget(cluster.view, theSet(), START_MS, "n2")).toContain("uses another volume");
});

test("a service that is created again while its node is down keeps its standby", () => {
  const service = cluster.view.service("db") ?? expect.unreachable();
  apply({ type: "remove", table: "service", id: "db" });
  expect(endAssignments(cluster.view, [])).toMatchObject({
    actions: [],
    unneeded: [{ id: "n1.data" }],
  });
  nodeIs("n1", "down");
  expect(isEnded()).toBe(false);
  const { slots: _slots, ...again } = service;
  apply({ type: "create", table: "service", object: again });
  expect(failover().details).toMatchObject({ targetId: "n2", standby: { id: "s" } });
});

test.each<[string, Partial<Volume>]>([
  ["its slot has left it", { users: [{ ...USER, hasLeft: true, isAccepted: true }] }],
  ["a restore has replaced it", { stale: { reason: "replaced" } }],
  ["a restore has given it another epoch", { data: { ...data, epoch: 2 } }],
])("the standby of a copy on a node that is down is set aside once %s", (_title, set) => {
  nodeIs("n1", "down");
  apply({ type: "update", table: "service", id: "db", set: { slots: { 1: { nodeId: "n3" } } } });
  change(set);
  expect(isEnded()).toBe(true);
  expect(volumesToKeep(cluster.view, "n2", COPY, () => true)).toEqual(["data"]);
});

test("a former standby copy goes only once the source and the next standby have its data", () => {
  const kept = (isReplaced: boolean) => volumesToKeep(cluster.view, "n3", COPY, () => isReplaced);
  expect([kept(false), kept(true)]).toEqual([undefined, []]);
  const spare = [{ nodeId: "n1", name: "data", data }];
  expect(planDisposal(cluster.view, "n3", COPY, () => true)).toEqual({ kept: [], spare });
  nodeIs("n1", "unknown");
  expect(kept(true)).toBeUndefined();
  nodeIs("n1", "ready");
  change({ loss: "missing" });
  expect(kept(true)).toEqual(["data"]);
});

test("a failover needs a source that is lost, and a lease or force", () => {
  expect(failover).toThrow("wait until it is ready or down");
  start({ "shoal.standby.lease": "none" });
  nodeIs("n1", "down");
  expect(failover).toThrow("holds no lease");
  expect(failover({ isForced: true }).fenced).toHaveLength(2);
  nodeIs("n2", "down");
  expect(() => failover({ isForced: true })).toThrow("is down");
});

function addTask(fields: Partial<Task>) {
  const service = cluster.view.service("db") ?? expect.unreachable();
  const status = { state: "running", atMs: START_MS, message: "" } as const;
  const serviceLabels = service.spec.Labels ?? {};
  const object = { ...aTask(service, { nodeId: "n1" }), slot: 1, serviceLabels, status, ...fields };
  apply({ type: "create", table: "task", object });
  return () => cluster.view.task(object.id);
}
const LEASE = { id: 0, stamp: 0, ms: 30_000, hasStandby: true } as const;
const reap = () => runToQuiet(cluster, { planners: [planReaping], nowMs: START_MS });

test.each(["shutdown", "remove"] as const)(
  "the removal of its node does not let a task without a lease fail over (%s)",
  (desiredState) => {
    const task = addTask({ desiredState, lease: { ...LEASE, id: 7 } });
    apply({ type: "remove", table: "node", id: "n1" });
    reap();
    expect(task()?.status.state).toBe("orphaned");
    expect(failover).toThrow("holds no lease");
    expect(failover({ isForced: true }).details).toMatchObject({ targetId: "n2" });
    change({}, ["standby"]);
    reap();
    expect(task() === undefined).toBe(desiredState === "remove");
  },
);

test("a task that could not start without its lease needs no force after its node's removal", () => {
  addTask({ lease: LEASE, status: { state: "starting", atMs: START_MS, message: "" } });
  apply({ type: "remove", table: "node", id: "n1" });
  reap();
  expect(failover).not.toThrow();
});

test("a failover keeps the old copy, and starts a history without its backups", () => {
  const { view } = cluster;
  change({ lastBackup: { atMs: 1, snapshotId: "later" }, repository: "/backups" });
  nodeIs("n1", "down");
  const target = view.node("n2") ?? expect.unreachable();
  apply(...failOver(view, theSet(), { target, newId: "op", stamps: new Map() }));
  expect(view.volume("n1.data")).toMatchObject({ stale: { reason: "replaced" }, data });
  expect(view.volume("n2.data")).toMatchObject({
    data: { id: "op", epoch: 2 },
    repository: "/backups",
  });
  expect(view.volume("n2.data")).not.toHaveProperty("lastBackup");
  expect(view.service("db")?.slots?.[1]?.nodeId).toBe("n2");
  expect(volumesToKeep(view, "n2", { ...COPY, group: "op" }, () => false)).toEqual([]);
});

test("a stateful slot that shares a volume gets the same lease", () => {
  const { spec } = cluster.view.service("db") ?? expect.unreachable();
  const Labels = { "shoal.stateful": "true" };
  const app = {
    ...aService("app"),
    spec: { ...spec, Name: "app", Labels },
    slots: { 1: { nodeId: "n1" } },
  };
  const task = aTask(app, { nodeId: "n1", serviceLabels: Labels });
  apply(
    { type: "create", table: "service", object: app },
    { type: "create", table: "task", object: task },
  );
  const leaseAfterPlan = () => {
    apply(...planLeases(cluster.view, ["app"], new Map(), 0).actions);
    return cluster.view.task(task.id)?.lease;
  };
  expect(sharingServiceIds(cluster.view)).toContain("app");
  expect(leaseAfterPlan()).toMatchObject({ ms: 30_000, hasStandby: true });
  apply({ type: "remove", table: "service", id: "db" });
  expect(leaseAfterPlan()).toBeUndefined();
});

test("a failover spares the volume that another replica had before a rename", () => {
  const service = cluster.view.service("db") ?? expect.unreachable();
  const spec = { ...service.spec, Mode: { Replicated: { Replicas: 2 } } };
  apply({ type: "update", table: "service", id: "db", set: { spec } });
  change({ users: [USER, { serviceName: "former", slot: 1 }] });
  addCopy("n2", { users: [{ serviceName: "former", slot: 2 }] });
  nodeIs("n1", "down");
  expect(() => failover({ isForced: true })).toThrow("slot 2 uses another volume named data");
});

test("other data in one volume ends the assignment of the whole set", () => {
  const standby = { id: "s", nodeId: "n2", data };
  addCopy("n1", { id: "n1.log", name: "log", users: [USER], data: { ...data, epoch: 2 }, standby });
  expect(endAssignments(cluster.view, standbySets(cluster.view)).actions).toHaveLength(2);
});

function dutiesWith(overrides: Partial<DutyDeps>) {
  const pending = () => new Promise<never>(() => {});
  const deps: DutyDeps = {
    manager: {
      readLocal: (read) => read(cluster.view),
      propose: async (actions) => apply(...actions) as never,
    },
    nodes: { pull: pending },
    standby: { call: pending, transfer: pending },
    random: seededRandom(1),
    nowMs: () => START_MS,
    monotonicMs: () => 0,
    ...overrides,
  };
  const context = {
    signal: new AbortController().signal,
    wake() {},
    onChanges() {},
    log: { debug() {}, warn() {} },
  };
  return startDuties(deps, context as unknown as ControllerContext);
}

test.each([
  ["leaves", true, "n3"],
  ["stays, if its source has lost the data, on", false, "n2"],
])("a standby %s the node to which another replica has moved", async (_title, hasData, nodeId) => {
  const service = cluster.view.service("db") ?? expect.unreachable();
  const spec = { ...service.spec, Mode: { Replicated: { Replicas: 2 } } };
  apply({ type: "update", table: "service", id: "db", set: { spec } });
  change({ marker: { copy: "copy", generation: 1, epoch: 1 } });
  addCopy("n2", { users: [{ ...USER, slot: 2 }] });
  const call = async (_nodeId: string, name: string) => {
    if (name === "confirm" && hasData) return {} as never;
    throw new Error("no such volume");
  };
  const duties = dutiesWith({ standby: { call, transfer: () => expect.unreachable() } });
  await duties.pass();
  await Bun.sleep(0);
  await duties.pass();
  expect(theSet().standby?.nodeId).toBe(nodeId);
});

test("the leader keeps looking for the first volume of a service that asks for a standby", async () => {
  apply({ type: "remove", table: "volume", id: "n1.data" });
  for (const { id } of cluster.view.nodes()) nodeIs(id, "unknown");
  expect(await dutiesWith({}).pass()).toBeNumber();
});

/** The lease of the task on n1 has expired, which leaves the grants of n2. */
function cutOff() {
  nodeIs("n1", "down");
  addTask({ desiredState: "shutdown", lease: { ...LEASE, isArmed: true, state: "expired" } });
  return () =>
    leaseWait(cluster.view, nextTaskOf(cluster.view.service("db") ?? expect.unreachable(), 1))?.fix;
}

test("a slot that waits for a host that has joined again names its former node", () => {
  const wait = cutOff();
  apply({ type: "update", table: "service", id: "db", set: { slots: { 1: { nodeId: "n3" } } } });
  const description = aNode({ id: "n1" }).description ?? expect.unreachable();
  const host = { description, engineId: "engine" };
  apply({ type: "update", table: "node", id: "n1", set: host });
  expect(wait()).toContain("bring host-n1 back");
  apply({ type: "update", table: "node", id: "n3", set: host });
  expect(wait()).toStartWith("remove that node (docker node rm n1)");
});

test("a slot that is moved away from a cut-off task waits until the grants have ended", async () => {
  const wait = cutOff();
  expect(wait()).toBeUndefined();
  apply({ type: "update", table: "service", id: "db", set: { slots: { 1: { nodeId: "n3" } } } });
  change({ stale: { reason: "replaced" } });
  let refusal = {};
  const call = async (_nodeId: string, name: string) =>
    (name === "refuse" ? refusal : { copies: [] }) as never;
  const duties = dutiesWith({ standby: { call, transfer: () => expect.unreachable() } });
  for (refusal of [{ waitMs: 0 }, { waitMs: 1, copy: COPY }, { waitMs: 0, copy: COPY }]) {
    expect(wait()).toContain("docker node rm n1");
    expect(isEnded()).toBe(false);
    await duties.pass();
    await Bun.sleep(0);
  }
  expect(wait()).toBeUndefined();
  expect(isEnded()).toBe(true);
});

test("after a failover, which has waited for the grants, the slot does not wait again", () => {
  const wait = cutOff();
  const target = cluster.view.node("n2") ?? expect.unreachable();
  apply(...failOver(cluster.view, theSet(), { target, newId: "op", stamps: new Map() }));
  expect(wait()).toBeUndefined();
});

function startCutover() {
  const request = { id: "op", sourceId: "n1", targetId: "n2", names: ["data"], nowMs: START_MS };
  const move = newVolumeMove(cluster.view, request);
  const fenced = [...move.fenced, { nodeId: "n1", name: "data" }];
  apply({ type: "create", table: "operation", object: { ...move, fenced } });
}

test.each([
  ["its switch stops it", startCutover],
  ["it has no standby", () => change({}, ["standby"])],
])("a drain leaves a task running until %s", (_title, release) => {
  const { view } = cluster;
  const settle = () => runToQuiet(cluster, { planners: PLANNERS, nowMs: START_MS });
  settle();
  const [{ id } = expect.unreachable()] = runningTasks(view, "db");
  setAvailability(cluster, "n1", "drain", START_MS);
  settle();
  expect(view.tasksByService("db")).toMatchObject([{ id, desiredState: "running" }]);
  const service = view.service("db") ?? expect.unreachable();
  expect(heldTasksOf(view, service).get(id)).toContain("until it has switched");
  release();
  settle();
  expect(view.task(id)?.desiredState).toBe("shutdown");
});

test("the advice for a set that cannot fail over names a command that works", () => {
  const advice = () => statusOf(cluster.view, theSet(), { sinceMs: 0 }, 0).reason;
  change({ stale: { reason: "incomplete" } }, ["standby"]);
  expect(advice()).toContain("shoal volume rm data --node n1 --force");
  nodeIs("n1", "down");
  expect(advice()).toContain("shoal slots move db 1 --node NODE --force");
});

test("a standby copy that has been set aside is named instead of a failover", () => {
  const advice = () => statusOf(cluster.view, theSet(), { sinceMs: 0 }, 0).reason;
  nodeIs("n1", "down");
  expect(advice()).toContain("shoal slots failover");
  addCopy("n3", { id: "n3.data-standby-s", name: "data-standby-s" });
  expect(advice()).toStartWith("n3 has set its standby copy aside as data-standby-s");
  expect(failover).toThrow("aside as data-standby-s");
});

test("a failover says how to get another replica's volume out of its way", () => {
  const service = cluster.view.service("db") ?? expect.unreachable();
  const spec = { ...service.spec, Mode: { Replicated: { Replicas: 2 } } };
  apply({ type: "update", table: "service", id: "db", set: { spec } });
  addCopy("n2", { users: [{ ...USER, slot: 2 }] });
  nodeIs("n1", "down");
  expect(failover).toThrow("shoal volume move data --from host-n2 --node NODE");
});

test("a restore names the volumes that the standby copy becomes", () => {
  expect(keptStandbyText(cluster.view, "n1", ["data"])).toEndWith("keeps it as data-standby-s");
  expect(keptStandbyText(cluster.view, "n1", ["other"])).toBe("");
});

test("a move into the pool is announced only if the node has one", () => {
  expect(moveIntoPool(cluster.view, theSet())).toBeUndefined();
  change({}, ["poolGroup", "standby"]);
  expect(moveIntoPool(cluster.view, theSet())).toEqual({});
  apply({ type: "update", table: "node", id: "n1", set: {}, unset: ["hasPool"] });
  expect(moveIntoPool(cluster.view, theSet())).toBeUndefined();
});

test("a switch whose target goes down gives the task back to the source without a wait", async () => {
  const standby = { id: "s" };
  const cutover = { copiedAtMs: [], deadlineMs: Infinity };
  const details = { sourceId: "n1", targetId: "n2", volumes: ["data"], standby, cutover };
  let nowMs = START_MS;
  const run = {
    operation: { id: "op", details },
    read: (read: (view: ClusterView) => unknown) => read(cluster.view),
    commit: async () => {},
    until: async (check: (view: ClusterView) => unknown, timeoutMs: number) => {
      await Bun.sleep(0);
      return check(cluster.view) || void (nowMs += timeoutMs);
    },
  } as unknown as MoveRun;
  const call = async () => {
    nodeIs("n2", "down");
    throw new ClusterError("unavailable", "the stream was closed");
  };
  const deps = { standby: { call }, random: seededRandom(1), nowMs: () => nowMs };
  await expect(driveAnyMove(run, deps as unknown as StandbyMoveDeps)).rejects.toThrow(
    "host-n2 is down",
  );
  expect(nowMs - START_MS).toBeLessThan(10_000);
});

test("an image that vanishes from the standby's node is noticed, without the registry", async () => {
  change({ marker: { copy: "copy", generation: 1, epoch: 1 } });
  const policies: unknown[] = [];
  let clockMs = 0;
  const answer = async () => ({ copies: [], labels: {} }) as never;
  const duties = dutiesWith({
    monotonicMs: () => clockMs,
    standby: { call: answer, transfer: answer },
    nodes: {
      pull: async (_nodeId, { EngineOptions }) => {
        if (policies.push(EngineOptions?.PullPolicy) > 1) throw new Error("No such image");
      },
    },
  });
  for (const state of ["current", "missing"]) {
    await duties.pass();
    await Bun.sleep(20);
    expect(duties.statuses()).toMatchObject([{ state }]);
    clockMs += 60_000;
  }
  expect(policies).toEqual([undefined, "missing"]);
});
