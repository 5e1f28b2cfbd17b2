import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { Relocation } from "../../../core/maintenance/balance.ts";
import { planRebalance } from "../../../core/maintenance/rebalance-plan.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import { newRelocation } from "../../../core/orchestrator/relocation.ts";
import { observeCapacity } from "../../../core/scheduler/reserved-capacity.ts";
import {
  aNode,
  anAgent,
  aService,
  aState,
  aTask,
  runningTasks,
  runToQuiet,
  type ServiceOptions,
  set,
  START_MS,
  type TestCluster,
} from "../../fixtures/cluster.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";

/** A service and the number of the node on which each of its replicas runs. */
type Placed = [Service, number[]];

const nodesOf = (count: number, zones = 1) =>
  Array.from({ length: count }, (_, i) =>
    aNode({ id: `n${i + 1}`, labels: { zone: `z${i % zones}` } }),
  );
const placed = (name: string, on: number[], options: ServiceOptions = {}): Placed => [
  aService(name, { replicas: on.length, ...options }),
  on,
];
const times = <T>(count: number, make: (index: number) => T) =>
  Array.from({ length: count }, (_, i) => make(i));
const BY_ZONE = { Preferences: [{ Spread: { SpreadDescriptor: "node.labels.zone" } }] };

function stateOf(nodes: NodeObject[], services: Placed[]): TestCluster {
  const tasks = services.flatMap(([service, on]) =>
    on.map((node, index) => aTask(service, { slot: index + 1, nodeId: `n${node}` })),
  );
  return aState({ nodes, services: services.map(([service]) => service), tasks });
}

const planOf = ({ view }: TestCluster) => planRebalance(view, view.services(), START_MS);

/** Returns the state that results from the moves. */
function after({ view }: TestCluster, moves: Relocation[]): TestCluster {
  const targets = new Map(moves.map(({ task, targetId }) => [task.id, targetId]));
  const tasks = view
    .tasks()
    .map((task) => ({ ...task, nodeId: targets.get(task.id) ?? task.nodeId ?? "" }));
  return aState({ nodes: [...view.nodes()], services: [...view.services()], tasks });
}

const loadsOf = ({ view }: TestCluster) =>
  view.nodes().map(({ id }) => view.tasksByNode(id).length);

describe("a rebalancing plan", () => {
  test.each<[string, number, Placed[], number, number[]]>([
    ["one service", 3, [placed("web", [1, 1, 1, 1, 1, 1])], 4, [2, 2, 2]],
    ["single replicas", 3, times(7, (i) => placed(`s${i}`, [1])), 4, [3, 2, 2]],
    ["a difference of one", 3, [placed("web", [1, 1, 2, 3])], 0, [2, 1, 1]],
    ["two services with even totals", 2, [placed("a", [1, 1]), placed("b", [2, 2])], 2, [2, 2]],
    [
      "a constraint",
      3,
      [placed("web", [1, 1, 1, 1], { placement: { Constraints: ["node.id!=n2"] } })],
      2,
      [2, 0, 2],
    ],
    [
      "reservations",
      2,
      [
        placed("web", [1, 1, 1, 1], { reserve: { cpus: 1 } }),
        placed("db", [2], { reserve: { cpus: 3 }, labels: { "shoal.stateful": "true" } }),
      ],
      1,
      [3, 2],
    ],
  ])("handles %s", (_name, nodeCount, services, moveCount, loads) => {
    const cluster = stateOf(nodesOf(nodeCount), services);
    const { moves } = planOf(cluster);
    expect(moves.length).toBe(moveCount);
    expect(loadsOf(after(cluster, moves))).toEqual(loads);
  });

  test("ranks spread preferences above the nodes' counts", () => {
    // n1 and n3 are in one zone, and n2 is alone in the other.
    const cluster = stateOf(nodesOf(3, 2), [
      placed(
        "web",
        times(8, () => 1),
        { placement: BY_ZONE },
      ),
    ]);
    expect(loadsOf(after(cluster, planOf(cluster).moves))).toEqual([2, 4, 2]);
  });

  test("leaves services that cannot move safely, and says why", () => {
    const data = placed("data", [1, 1]);
    data[0].spec.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "volume", Source: "v", Target: "/v" },
    ];
    const host = placed("host", [1, 1]);
    host[0].spec.TaskTemplate.ContainerSpec.EngineOptions = { NetworkMode: "host" };
    const bind = placed("bind", [1, 1]);
    bind[0].spec.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "bind", Source: "/srv", Target: "/v" },
    ];
    const updating = placed("updating", [1, 1]);
    updating[0].updateStatus = { state: "paused", startedAtMs: START_MS, message: "" };
    const { moves, skipped } = planOf(
      stateOf(nodesOf(2), [
        data,
        host,
        bind,
        updating,
        [aService("global"), [1]],
        placed("single-run", [1, 1], { restart: { Condition: "none" } }),
        placed("stay", [1, 1], { labels: { "shoal.when-silent": "stay" } }),
        placed("db", [1, 1], { labels: { "shoal.stateful": "true" } }),
        placed("once", [1, 1], { labels: { "shoal.when-silent": "stop:1m" } }),
        placed("job", [1, 1], { job: { total: 2, max: 2 } }),
        placed("proxy", [1], {
          ports: [{ TargetPort: 80, PublishedPort: 80, PublishMode: "host" }],
        }),
      ]),
    );
    expect(moves).toEqual([]);
    expect(Object.fromEntries(skipped.map(({ service, reason }) => [service.id, reason]))).toEqual({
      data: expect.stringContaining("local volume"),
      host: expect.stringContaining("host network"),
      bind: expect.stringContaining("writable host directory"),
      global: "it is a global service",
      "single-run": "its restart condition is none",
      stay: expect.stringContaining("stay on their nodes"),
      updating: "its update is paused",
      db: "it is stateful",
      once: expect.stringContaining("never run twice"),
      job: "it is a job",
      proxy: expect.stringContaining("host-mode port"),
    });
  });

  test.each(["one service", "single replicas"])(
    "of %s has the fewest possible moves",
    async (kind) => {
      await fc.assert(
        fc.property(fc.array(fc.nat(9), { minLength: 1, maxLength: 40 }), (counts) => {
          const on = counts.flatMap((count, index) => times(count, () => index + 1));
          const services =
            kind === "one service"
              ? [placed("web", on)]
              : on.map((node, i) => placed(`s${i}`, [node]));
          const [share, extra] = [Math.floor(on.length / counts.length), on.length % counts.length];
          const surplus = counts
            .toSorted((a, b) => b - a)
            .map((count, i) => Math.max(0, count - share - Number(i < extra)));
          expect(planOf(stateOf(nodesOf(counts.length), services)).moves.length).toBe(
            surplus.reduce((a, b) => a + b),
          );
        }),
      );
    },
  );

  test("obeys the placement rules, and leaves nothing for a second plan", async () => {
    const service = fc.record({
      on: fc.array(fc.integer({ min: 1, max: 4 }), { maxLength: 50 }),
      cpus: fc.constantFrom(0, 0, 1),
      MaxReplicas: fc.constantFrom(0, 0, 2),
      Constraints: fc.constantFrom<string[]>([], ["node.id!=n5"]),
      isSpread: fc.boolean(),
    });
    await fc.assert(
      fc.property(
        fc.constantFrom(5, 7, 40),
        fc.array(service, { maxLength: 6 }),
        (nodeCount, all) => {
          const services = all.map(({ on, cpus, isSpread, ...placement }, i) =>
            placed(`s${i}`, on, {
              reserve: { cpus },
              placement: { ...placement, ...(isSpread ? BY_ZONE : {}) },
            }),
          );
          const cluster = stateOf(nodesOf(nodeCount, 3), services);
          const { moves } = planOf(cluster);
          const result = after(cluster, moves);
          const infos = observeCapacity(result.view, START_MS);
          for (const { task, targetId } of moves) {
            const { Constraints = [], MaxReplicas } = task.spec.Placement ?? {};
            const info = infos.get(targetId) ?? expect.unreachable();
            if (Constraints.length > 0) expect(targetId).not.toBe("n5");
            if (MaxReplicas) expect(info.countByService.get(task.serviceId)).toBeLessThanOrEqual(2);
            if (task.spec.Resources?.Reservations?.NanoCPUs)
              expect(info.free.get("nanoCpus")).toBeGreaterThanOrEqual(0);
          }
          expect(planOf(result).moves).toEqual([]);
        },
      ),
      { numRuns: 300 },
    );
  });

  test.each([
    [1, {}],
    [500, {}],
    [500, BY_ZONE],
    [10_000, {}],
  ])(
    "for 10,000 tasks of %d services with placement %j on 1,000 nodes is quick",
    (count, placement) => {
      const each = 10_000 / count;
      const services = times(count, (i) =>
        placed(
          `s${i}`,
          times(each, (slot) => 1 + ((i * each + slot) % 500)),
          { placement },
        ),
      );
      const cluster = stateOf(nodesOf(1_000, 4), services);
      const startMs = performance.now();
      const { moves } = planOf(cluster);
      expect(performance.now() - startMs).toBeLessThan(scaledForLoad(3_000));
      expect(moves.length).toBeLessThan(5_100);
      expect(Math.max(...loadsOf(after(cluster, moves)))).toBeLessThanOrEqual(11);
    },
  );
});

describe("a relocated task", () => {
  function relocating() {
    const cluster = aState({ nodes: nodesOf(2), services: [aService("web", { replicas: 1 })] });
    const nowMs = runToQuiet(cluster, { planners: PLANNERS });
    const { view, random } = cluster;
    const [[service], [old]] = [view.services(), view.tasks()];
    const object = service && old && newRelocation({ view, nowMs, random }, service, old, "n2");
    if (!object) throw new Error("no replacement");
    cluster.apply([{ type: "create", table: "task", object }], nowMs);
    const running = () => runningTasks(view, "web").map(({ nodeId }) => nodeId);
    const onRound = () => expect(running()).not.toEqual([]);
    return { cluster, old, running, options: { planners: PLANNERS, nowMs, onRound } };
  }

  test("stops only once its replacement is running, although the service is stop-first", () => {
    const { cluster, running, options } = relocating();
    runToQuiet(cluster, options);
    expect(running()).toEqual(["n2"]);
  });

  test("keeps running if its replacement fails, which is not retried", () => {
    const { cluster, running, options } = relocating();
    const agent = anAgent(({ nodeId }) => (nodeId === "n2" ? "failed" : undefined));
    runToQuiet(cluster, { ...options, agent });
    expect(running()).toEqual(["n1"]);
    expect(cluster.view.tasks().length).toBe(2);
  });

  test("that dies meanwhile leaves the slot to its replacement", () => {
    const { cluster, old, running, options } = relocating();
    set(cluster, "task", old.id, { status: { ...old.status, state: "failed" } }, options.nowMs);
    runToQuiet(cluster, { planners: PLANNERS, nowMs: options.nowMs });
    expect(running()).toEqual(["n2"]);
  });
});
