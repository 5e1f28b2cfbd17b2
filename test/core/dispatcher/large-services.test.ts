import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { type AssignmentItem, unnamedId } from "../../../core/dispatcher/assignment.ts";
import {
  acknowledge,
  createDispatch,
  dispatchRound,
  dropReceiver,
} from "../../../core/dispatcher/dispatch.ts";
import { FOUND_PER_SERVICE_MAX } from "../../../core/dispatcher/endpoint-search.ts";
import { createRecentChanges } from "../../../core/dispatcher/recent.ts";
import { findEndpoints } from "../../../core/dispatcher/shared-table.ts";
import { DRAIN_MS, isHeld } from "../../../core/dispatcher/withdrawal.ts";
import { formatIpv4 } from "../../../core/ipv4.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { isLarge, subsetSizeOf } from "../../../core/objects/subset.ts";
import type { Change, Draft, StoreAction } from "../../../core/store/action.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  applyNext,
  clusterDraft,
  create,
  DESCRIPTION,
  networkDraft,
  nodeDraft,
  serviceDraft,
  taskDraft,
  taskSpec,
  taskStatus,
} from "../store/objects.ts";
import { deliver, type SimulatedNode, simulatedNode } from "./simulated-node.ts";
import { assignmentsFor } from "./assignment-sets.ts";

const ENDPOINT = { specVersion: 0, mode: "vip" as const, ports: [], virtualIps: [] };
const READY = { state: "ready", message: "", addr: "" } as const;

const peer = (id: string, index: number) =>
  create("node", nodeDraft(id, index, { description: DESCRIPTION, status: READY }));
const service = (id: string, spec: Partial<ServiceSpec>) =>
  create("service", serviceDraft(id, spec, { endpoint: ENDPOINT }));
const respec = (id: string, spec: Partial<ServiceSpec>): StoreAction => {
  return { type: "update", table: "service", id, set: { spec: serviceDraft(id, spec).spec } };
};
const sized = (Replicas: number, Labels: Record<string, string> = {}) => ({
  Labels,
  Mode: { Replicated: { Replicas } },
});
/** The n-th address of net1, or of net2, which has IPv6. */
const leg = (network: 1 | 2, n: number) => ({
  networkId: `net${network}`,
  address: formatIpv4(0x0a000000 + network * 0x10000 + n),
  ...(network === 2 ? { address6: `fd00:2::${n.toString(16)}` } : {}),
  aliases: [],
});
const running = (n: number, set: Partial<Draft<"task">> = {}) => {
  const container = { id: `c0ffee${String(n).padStart(6, "0")}ff`, pid: 1, exitCode: 0 };
  const status = taskStatus("running", { container });
  const networks = [leg(1, n + 1), leg(2, n + 5)];
  return create(
    "task",
    taskDraft(`t${n}`, "web", { nodeId: "n1", slot: n, status, networks, ...set }),
  );
};
const upTo = (count: number) => Array.from({ length: count }, (_, at) => at + 1);

/** Three managers that apply the same log, of which one leads. Time advances by a second with each round. */
function cluster(...world: StoreAction[]) {
  const rows = createMemoryRows();
  const histories = [createRecentChanges(), createRecentChanges(), createRecentChanges(8, 4)];
  const nodes = new Map<string, SimulatedNode>();
  let changes: Change[] = [];
  let nowMs = 0;
  const commit = (...actions: StoreAction[]) => {
    const { outcome, changes: made } = applyNext(rows, actions, { mode: "each" });
    const outcomes = [{ proposalId: `p${rows.index}`, outcome }];
    for (const history of histories) history.take({ outcomes, changes: made });
    changes = changes.concat(made);
  };
  commit(
    create("cluster", clusterDraft()),
    ...upTo(2).map((n) => create("network", networkDraft(`net${n}`))),
    ...world,
  );
  const lead = (at: number) => {
    changes = [];
    return createDispatch(rows, histories[at] ?? createRecentChanges(), nowMs);
  };
  const self = {
    rows,
    nodes,
    commit,
    dispatch: lead(0),
    elect: (at: number) => {
      self.dispatch = lead(at);
    },
    connect: (id: string, level: number) => {
      const node = simulatedNode(id, level);
      nodes.set(id, node);
      node.open(self.dispatch);
      return node;
    },
    round: (passedMs = 1_000) => {
      nowMs += passedMs;
      const round = dispatchRound(self.dispatch, rows, changes.splice(0), nowMs);
      deliver(round, nodes);
      return round;
    },
  };
  return self;
}

/** Derives the compact format from the named one, without the dispatcher's table or its encoding. */
function compact(view: ClusterView, named: Iterable<AssignmentItem>): AssignmentItem[] {
  const subsetOf = (id: string) => {
    const spec = view.service(id)?.spec;
    return spec && isLarge(spec, view.nodes().length) ? subsetSizeOf(spec.Labels) : undefined;
  };
  return [...named].map((item) => {
    if (item.kind !== "service" && item.kind !== "endpoint") return item;
    const subset = subsetOf(item.body.serviceId);
    if (subset === undefined) return item;
    if (item.kind === "service") return { ...item, body: { ...item.body, subset } };
    const { aliases: _, hostnames: __, ...body } = item.body;
    const taskId = body.addresses.map(unnamedId)[0] ?? "";
    const unnamed = { ...body, taskId, name: "", isUnnamed: true as const };
    return { key: `endpoint/${taskId}`, kind: "endpoint", body: unnamed };
  });
}

function expectCurrent({ rows, dispatch }: Cluster, id: string, node: SimulatedNode): void {
  const named = assignmentsFor(rows, id, (taskId) => isHeld(dispatch.withdrawals, taskId));
  const byKey = (items: Iterable<AssignmentItem>) =>
    Object.fromEntries(
      [...items].map(({ key, kind, body }) => [key, kind === "task" ? body.desiredState : body]),
    );
  const wanted = node.sessionLevel < 3 ? named.values() : compact(rows, named.values());
  expect(byKey(node.items().values())).toEqual(byKey(wanted));
}
type Cluster = ReturnType<typeof cluster>;

const pick = <const T>(...values: T[]) => fc.constantFrom(...values);
const serviceId = pick("a", "b");
const nodeNumber = fc.integer({ min: 1, max: 5 });
const spec = fc.record({
  Labels: pick<Record<string, string>>(
    { "shoal.subset": "2" },
    { "shoal.subset": "2" },
    { "shoal.subset": "3" },
    { "shoal.subset": "2", "shoal.balance.affinity": "client" },
    { "shoal.subset": "off" },
  ),
  Mode: pick<ServiceSpec["Mode"]>({ Global: {} }, sized(1).Mode, sized(9).Mode, sized(9).Mode),
});
const legs = fc.uniqueArray(fc.tuple(pick(1, 2), fc.integer({ min: 1, max: 4 })), {
  selector: ([network]) => network,
});
const state = pick("assigned", "starting", "running", "running", "failed");

/** Each event gets the tasks created so far. Few addresses exist, so they are often reused. */
type Event = (taskIds: string[], rows: ClusterView) => StoreAction;
const someTask = (taskIds: string[], n: number) => taskIds.at(-1 - (n % taskIds.length)) ?? "none";
const event: fc.Arbitrary<Event> = fc.oneof(
  {
    weight: 8,
    arbitrary: fc
      .tuple(serviceId, nodeNumber, legs, state)
      .map(([id, node, list, at]) => (taskIds: string[]) => {
        taskIds.push(`t${taskIds.length}`);
        const networks = list.map(([network, n]) => leg(network, n));
        const set = { nodeId: `n${node}`, networks, status: taskStatus(at) };
        return create("task", taskDraft(someTask(taskIds, 0), id, set));
      }),
  },
  {
    weight: 8,
    arbitrary: fc.tuple(fc.nat(7), state, fc.boolean()).map(
      ([n, at, flag]): Event =>
        (taskIds, rows) => {
          const id = someTask(taskIds, n);
          const status = taskStatus(at, {
            container: { id: `container-${id}`, pid: 1, exitCode: 0 },
            ...(flag ? { isAwaitingPorts: true } : {}),
          });
          return { type: "task-status", id, nodeId: rows.task(id)?.nodeId ?? "", status };
        },
    ),
  },
  {
    weight: 5,
    arbitrary: fc.tuple(fc.nat(7), fc.boolean()).map(
      ([n, isRemoved]): Event =>
        (taskIds) => {
          const task = { table: "task", id: someTask(taskIds, n) } as const;
          if (isRemoved) return { type: "remove", ...task };
          return { type: "update", ...task, set: { desiredState: "shutdown" } };
        },
    ),
  },
  {
    weight: 2,
    arbitrary: fc.tuple(serviceId, spec).map(
      ([id, set]) =>
        () =>
          respec(id, set),
    ),
  },
  {
    weight: 3,
    arbitrary: fc.tuple(nodeNumber, fc.nat(5), nodeNumber).map(
      ([n, kind, index]): Event =>
        () => {
          const node = { table: "node", id: `n${n}` } as const;
          if (kind === 0 && n > 3) return { type: "remove", ...node };
          if (kind === 1) return peer(node.id, index);
          if (kind === 2) return create("node", nodeDraft(node.id, index));
          const status = { ...READY, state: kind === 3 ? "down" : "ready" } as const;
          return { type: "update", ...node, set: { status, description: DESCRIPTION } };
        },
    ),
  },
  fc.tuple(serviceId, spec, fc.boolean()).map(
    ([id, set, isRemoved]): Event =>
      () =>
        isRemoved ? { type: "remove", table: "service", id } : service(id, set),
  ),
);

test("every node's table equals the one computed from scratch, across sessions, leaders and versions", async () => {
  const round = fc.record({ events: fc.array(event, { maxLength: 5 }), chance: fc.nat(15) });
  let unnamedCount = 0;
  let resumedCount = 0;
  await fc.assert(
    fc.property(fc.array(round, { minLength: 10, maxLength: 30 }), (rounds) => {
      const labels = { "shoal.subset": "2" };
      const world = cluster(
        ...upTo(3).map((n) => peer(`n${n}`, n)),
        // Many items keep a catch-up below the size at which the whole table is sent.
        ...upTo(30).map((n) => create("network", networkDraft(`other${n}`))),
        service("a", sized(9, labels)),
        service("b", sized(1, labels)),
      );
      const { rows, nodes } = world;
      const flaky = world.connect("n1", 3);
      world.connect("n2", 3);
      world.connect("n3", 2);
      const taskIds: string[] = [];
      let leaderLevel = 3;
      let isAway = false;
      for (const { events, chance } of rounds) {
        for (const make of events) world.commit(make(taskIds, rows));
        if (chance < 4) {
          leaderLevel = chance === 3 ? 2 : 3;
          world.elect(chance % 3);
          for (const node of nodes.values()) node.open(world.dispatch, leaderLevel);
          isAway = false;
        } else if (chance < 10) {
          isAway = !isAway;
          if (isAway) dropReceiver(world.dispatch, "n1");
          else flaky.open(world.dispatch, leaderLevel);
        }
        const first = flaky.messages.length;
        world.round();
        if (chance < 10 && flaky.messages[first]?.removed.some((key) => key.includes("@"))) {
          resumedCount += 1;
        }
        for (const [id, node] of nodes) if (!isAway || id !== "n1") expectCurrent(world, id, node);
        unnamedCount += [...flaky.items().keys()].filter((key) => key.includes("@")).length;
        // The search index is built in the first round of each leader, and maintained from then on.
        for (const { address } of upTo(4).map((n) => leg(1, n))) {
          const holders = [...assignmentsFor(rows, "n1").values()].flatMap(({ kind, body }) =>
            kind === "endpoint" &&
            world.dispatch.table.large.has(body.serviceId) &&
            body.addresses.some((one) => one.address === address)
              ? [body]
              : [],
          );
          expect(findEndpoints(world.dispatch.table, { address })).toEqual(holders);
        }
      }
    }),
    { numRuns: 100 },
  );
  expect(unnamedCount).toBeGreaterThan(100);
  expect(resumedCount).toBeGreaterThan(10);
});

describe("a service of 1,500 tasks", () => {
  const COUNT = 1_500;
  function rolledOut() {
    const world = cluster(peer("n1", 1), peer("n2", 2), service("web", sized(COUNT)));
    const node = world.connect("n2", 3);
    world.round();
    node.bytes = 0;
    world.commit(...upTo(COUNT).map((n) => running(n)));
    world.round();
    return { world, node };
  }
  const stop = (n: number): StoreAction => {
    return { type: "update", table: "task", id: `t${n}`, set: { desiredState: "remove" } };
  };
  const remove = (n: number): StoreAction => ({ type: "remove", table: "task", id: `t${n}` });
  const endpointsOf = (node: SimulatedNode) =>
    [...node.items().values()].flatMap(({ kind, body }) => (kind === "endpoint" ? [body] : []));

  test("takes less than a byte per task, and no named format is built", () => {
    const { world, node } = rolledOut();
    expectCurrent(world, "n2", node);
    expect(node.bytes).toBeLessThan(COUNT);
    expect([...world.dispatch.feeds.keys()]).toEqual(["compact"]);
  });

  test("is sent with names while an older node has a session", () => {
    const { world } = rolledOut();
    const old = world.connect("n1", 2);
    world.round();
    expectCurrent(world, "n1", old);
    dropReceiver(world.dispatch, "n1");
    world.commit(remove(1));
    world.round();
    expect([...world.dispatch.feeds.keys()]).toEqual(["compact"]);
  });

  test.each<[string, StoreAction]>([
    ["scaled down", respec("web", sized(3))],
    ["removed", { type: "remove", table: "service", id: "web" }],
  ])("is not sent with names while it is %s", (_, action) => {
    const { world, node } = rolledOut();
    const surplus = upTo(COUNT).slice(3);
    world.commit(action, ...surplus.map(stop));
    world.round();
    expect(endpointsOf(node).filter(({ isUnnamed }) => isUnnamed)).toHaveLength(COUNT);
    world.commit(...surplus.map(remove));
    world.round();
    expect(endpointsOf(node).map(({ taskId }) => taskId)).toEqual(["t1", "t2", "t3"]);
    expect(node.bytes).toBeLessThan(3 * COUNT);
  });

  test("stops a task only after nodes of both formats have acknowledged its withdrawal", () => {
    const { world, node } = rolledOut();
    const old = world.connect("n1", 2);
    world.round();
    world.commit(stop(7));
    world.round();
    const acknowledgeOn = (sessionId: string, { messages }: SimulatedNode) => {
      const asked = messages.findLast(({ isAckWanted }) => isAckWanted);
      expect(asked?.put.map(({ kind }) => kind)).toEqual(["endpoint"]);
      return acknowledge(world.dispatch, { sessionId, generation: asked?.generation ?? 0 });
    };
    expect(acknowledgeOn("n1", old)).toBe(false);
    world.round();
    expect(acknowledgeOn("n2", node)).toBe(true);
    world.round(0);
    expect(isHeld(world.dispatch.withdrawals, "t7")).toBe(true);
    world.round(DRAIN_MS);
    expect(old.items().get("task/t7")?.body).toMatchObject({ desiredState: "remove" });
  });
});

describe("findEndpoints()", () => {
  function searchable(count: number) {
    const labels = { "shoal.subset": "2", "shoal.stateful": "true" };
    const TaskTemplate = taskSpec(
      { Hostname: "Box" },
      { Networks: [{ Target: "net1", Aliases: ["www"] }] },
    );
    const world = cluster(
      peer("n1", 1),
      service("web", { ...sized(count, labels), TaskTemplate }),
      service("small", sized(1)),
      ...upTo(count).map((n) => running(n, { spec: TaskTemplate, serviceLabels: labels })),
      running(900, { serviceId: "small" }),
    );
    const find = (query: { name: string } | { address: string }) =>
      findEndpoints(world.dispatch.table, query).map(({ taskId }) => taskId);
    return { world, find };
  }

  test("finds a task by each of its names and addresses", () => {
    const { find } = searchable(3);
    for (const name of ["web.2.t2", "c0ffee000002", "web-2", "WWW-2"]) {
      expect(find({ name })).toEqual(["t2"]);
    }
    for (const address of ["10.1.0.3", "10.2.0.7", "fd00:2:0:0:0:0:0:7"]) {
      expect(find({ address })).toEqual(["t2"]);
    }
    expect(find({ name: "box" })).toEqual(["t1", "t2", "t3"]);
  });

  test("finds nothing for other names, or for a service that is not large", () => {
    const { find } = searchable(3);
    for (const name of ["", "t2", "web.1.t2", "web-4", "other-2", "web", "c0ffee000900"]) {
      expect(find({ name })).toEqual([]);
    }
  });

  test("follows the tasks as they stop", () => {
    const { world, find } = searchable(3);
    expect(find({ name: "web-1" })).toEqual(["t1"]);
    world.commit({ type: "update", table: "task", id: "t1", set: { desiredState: "shutdown" } });
    world.round();
    expect(find({ name: "web-1" })).toEqual([]);
    expect(find({ name: "box" })).toEqual(["t2", "t3"]);
    expect(find({ name: "web.1.t1" })).toEqual(["t1"]);
  });

  test("limits the tasks that share a hostname", () => {
    expect(searchable(200).find({ name: "box" })).toHaveLength(FOUND_PER_SERVICE_MAX);
  });
});
