import { describe, expect, test } from "bun:test";
import { defaultClusterSpec } from "../../../core/objects/cluster.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { planSchedule } from "../../../core/scheduler/schedule.ts";
import {
  aCluster,
  anAgent,
  aNetwork,
  aNode,
  aService,
  aState,
  aTask,
  runningTasks,
  runToQuiet,
  set,
  START_MS,
} from "../../fixtures/cluster.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { seededRandom } from "../../fixtures/random.ts";

function pending(service: Service, count: number, over: Partial<Task> = {}): Task[] {
  return Array.from({ length: count }, (_, index) =>
    aTask(service, {
      id: `${service.id}-${String(index + 1).padStart(4, "0")}`,
      slot: index + 1,
      state: "pending",
      ...over,
    }),
  );
}

/** Runs the scheduler and returns each task's node ID, or its error, in task order. */
function schedule(nodes: NodeObject[], tasks: Task[], services: Service[]): string[] {
  const cluster = aState({ nodes, services, tasks });
  const input = { view: cluster.view, nowMs: START_MS, random: seededRandom(1) };
  expect(cluster.apply(planSchedule(input).actions, START_MS)).toBe(0);
  expect(planSchedule(input).actions).toEqual([]);
  return tasks
    .filter((task) => task.status.state === "pending")
    .map((task) => {
      const { nodeId, status } = cluster.view.task(task.id) ?? task;
      return status.state === "assigned" ? (nodeId ?? "") : (status.err ?? "");
    });
}

function counts(ids: readonly string[]): Record<string, number> {
  const result: Record<string, number> = {};
  for (const id of ids) result[id] = (result[id] ?? 0) + 1;
  return result;
}

describe("planSchedule()", () => {
  const nodes = () => [aNode({ id: "n1" }), aNode({ id: "n2" }), aNode({ id: "n3" })];

  test("spreads by the service's task count, then by the total task count", () => {
    const web = aService("web", { replicas: 7 });
    const other = aService("other", { replicas: 3 });
    const busy = [1, 2, 3].map((slot) => aTask(other, { slot, nodeId: slot < 3 ? "n1" : "n2" }));
    expect(schedule(nodes(), [...busy, ...pending(web, 2)], [web, other])).toEqual(["n3", "n2"]);
    expect(counts(schedule(nodes(), pending(web, 7), [web]))).toEqual({ n1: 3, n2: 2, n3: 2 });
  });

  test("writes the same messages as Docker Swarm", () => {
    const web = aService("web", { replicas: 1 });
    const global = aService("all");
    const cluster = aState({
      nodes: nodes(),
      services: [web, global],
      tasks: [...pending(web, 1), ...pending(global, 1, { slot: 0, nodeId: "n2" })],
    });
    const { actions } = planSchedule({
      view: cluster.view,
      nowMs: START_MS,
      random: seededRandom(1),
    });
    cluster.apply(actions, START_MS);
    expect(cluster.view.task("web-0001")?.status.message).toBe("scheduler assigned task to node");
    expect(cluster.view.task("all-0001")?.status.message).toBe(
      "scheduler confirmed task can run on preassigned node",
    );
  });

  test("never exceeds resources, and says how many nodes lack them", () => {
    const web = aService("web", { replicas: 9, reserve: { cpus: 1.5 } });
    const result = schedule([...nodes(), aNode({ id: "n4", state: "down" })], pending(web, 8), [
      web,
    ]);
    expect(counts(result)).toEqual({
      n1: 2,
      n2: 2,
      n3: 2,
      "no suitable node (insufficient resources on 3 nodes; 1 node not available for new tasks)": 2,
    });
  });

  test("a task that was told to stop keeps its resources until it is dead", () => {
    const web = aService("web", { replicas: 1, reserve: { cpus: 4 } });
    const old = aTask(web, { id: "old", nodeId: "n1", desiredState: "shutdown" });
    expect(schedule([aNode({ id: "n1" })], [old, ...pending(web, 1)], [web])).toEqual([
      "no suitable node (insufficient resources on 1 node)",
    ]);
    const dead = { ...old, status: { ...old.status, state: "shutdown" as const } };
    expect(schedule([aNode({ id: "n1" })], [dead, ...pending(web, 1)], [web])).toEqual(["n1"]);
  });

  test("counts generic resources", () => {
    const web = aService("web", { replicas: 2 });
    web.spec.TaskTemplate.Resources = {
      Reservations: { GenericResources: [{ DiscreteResourceSpec: { Kind: "gpu", Value: 1 } }] },
    };
    const generic = [{ NamedResourceSpec: { Kind: "gpu", Value: "0" } }];
    const gpuNodes = [aNode({ id: "n1" }), aNode({ id: "n2", generic })];
    expect(schedule(gpuNodes, pending(web, 2), [web])).toEqual([
      "n2",
      "no suitable node (insufficient resources on 2 nodes)",
    ]);
  });

  test("assigns each named generic resource to one live task, and amounts of discrete ones", () => {
    const web = aService("web", { replicas: 3 });
    const wanted = [
      { DiscreteResourceSpec: { Kind: "gpu", Value: 2 } },
      { DiscreteResourceSpec: { Kind: "ssd", Value: 1 } },
    ];
    web.spec.TaskTemplate.Resources = { Reservations: { GenericResources: wanted } };
    const gpu = (Value: string) => ({ NamedResourceSpec: { Kind: "gpu", Value } });
    const ssd = (Value: number) => ({ DiscreteResourceSpec: { Kind: "ssd", Value } });
    const generic = ["a", "b", "c", "d", "e"].map(gpu);
    const node = aNode({ id: "n1", generic: [...generic, ssd(8)] });
    const gone = aTask(web, {
      id: "gone",
      slot: 8,
      nodeId: "n1",
      state: "shutdown",
      desiredState: "shutdown",
      genericResources: [gpu("a"), gpu("b"), ssd(1)],
    });
    const alive = aTask(web, {
      id: "alive",
      slot: 9,
      nodeId: "n1",
      genericResources: [gpu("c"), gpu("b"), ssd(1)],
    });
    const cluster = aState({
      nodes: [node],
      services: [web],
      tasks: [gone, alive, ...pending(web, 2)],
    });
    const input = { view: cluster.view, nowMs: START_MS, random: seededRandom(1) };
    cluster.apply(planSchedule(input).actions, START_MS);
    expect(cluster.view.task("web-0001")?.genericResources).toEqual([gpu("a"), gpu("d"), ssd(1)]);
    // One named resource is left, and the task needs two.
    expect(cluster.view.task("web-0002")?.status.err).toBe(
      "no suitable node (insufficient resources on 1 node)",
    );
  });

  test("a slot whose tasks fail on one node moves after five failures, regardless of the history limit", () => {
    const web = aService("web", { replicas: 1, restart: { Delay: 1e9 } });
    const cluster = aState({
      cluster: aCluster({
        spec: { ...defaultClusterSpec(), Orchestration: { TaskHistoryRetentionLimit: 2 } },
      }),
      nodes: [aNode({ id: "n1" }), aNode({ id: "n2" })],
      services: [web],
    });
    const nodesOf: string[] = [];
    const seen = new Set<string>();
    runToQuiet(cluster, {
      planners: PLANNERS,
      untilMs: START_MS + 60_000,
      agent: anAgent((task) => (task.nodeId === "n1" ? "failed" : undefined)),
      onRound: (view) => {
        for (const task of view.tasks()) {
          if (task.nodeId === undefined || seen.has(task.id)) continue;
          seen.add(task.id);
          nodesOf.push(task.nodeId);
        }
      },
    });
    expect(nodesOf).toEqual(["n1", "n1", "n1", "n1", "n1", "n2"]);
    expect(runningTasks(cluster.view, "web")).toHaveLength(1);
  });

  test("places tasks of an encrypted network on nodes that can encrypt, and reports how many cannot", () => {
    const web = aService("web", { replicas: 1 });
    const net = aNetwork("net");
    const networks = [{ ...net, spec: { ...net.spec, Options: { encrypted: "" } } }];
    const says = (lack?: string) => ({ generations: [], keyIds: [], ...(lack ? { lack } : {}) });
    const place = (nodes: NodeObject[]) => {
      const tasks = pending(web, 1, { networks: [{ networkId: "net", aliases: [] }] });
      const cluster = aState({ nodes, networks, services: [web], tasks });
      const input = { view: cluster.view, nowMs: START_MS, random: seededRandom(1) };
      cluster.apply(planSchedule(input).actions, START_MS);
      const task = cluster.view.task("web-0001");
      return task?.nodeId ?? task?.status.err;
    };
    const silent = aNode({ id: "n1" });
    const lacking = { ...aNode({ id: "n2" }), encryption: says("kernel lacks ESP") };
    const able = { ...aNode({ id: "n3" }), encryption: says() };
    expect(place([silent, lacking, able])).toBe("n3");
    expect(place([silent, lacking])).toBe(
      "no suitable node (2 nodes cannot encrypt (kernel lacks ESP: load module esp4))",
    );
  });

  test("requires the plugins of volumes, log drivers and networks on nodes that report their plugins", () => {
    const plugins = [
      { Type: "Volume", Name: "local" },
      { Type: "Volume", Name: "nfs:latest" },
      { Type: "Log", Name: "json-file" },
      { Type: "Network", Name: "overlay" },
      { Type: "Network", Name: "weave" },
    ];
    const place = (
      needs: { volume?: string; log?: string; network?: string },
      nodePlugins = plugins,
    ) => {
      const web = aService("web", { replicas: 1 });
      const { volume, log, network } = needs;
      if (volume !== undefined) {
        const VolumeOptions = { DriverConfig: { Name: volume } };
        const mount = { Type: "volume", Target: "/x", VolumeOptions };
        web.spec.TaskTemplate.ContainerSpec.Mounts = [mount];
      }
      if (log !== undefined) web.spec.TaskTemplate.LogDriver = { Name: log };
      const networks = [aNetwork("net", { driver: network ?? "overlay" })];
      const tasks = pending(web, 1, { networks: [{ networkId: "net", aliases: [] }] });
      const nodes = [aNode({ id: "n1", plugins: nodePlugins })];
      const cluster = aState({ nodes, networks, services: [web], tasks });
      const input = { view: cluster.view, nowMs: START_MS, random: seededRandom(1) };
      cluster.apply(planSchedule(input).actions, START_MS);
      const task = cluster.view.task("web-0001");
      return task?.nodeId ?? task?.status.err;
    };
    const missing = "no suitable node (missing plugin on 1 node)";
    expect(place({ volume: "nfs", log: "json-file", network: "weave" })).toBe("n1");
    expect(place({ volume: "local", log: "none" })).toBe("n1");
    expect(place({ volume: "ceph" })).toBe(missing);
    expect(place({ log: "fluentd" })).toBe(missing);
    expect(place({ network: "macvlan" })).toBe(missing);
    expect(place({ log: "fluentd" }, [])).toBe("n1");
  });

  test("explains each filter with Docker Swarm's wording", () => {
    const explain = (wish: Parameters<typeof aService>[1], node: Parameters<typeof aNode>[0]) => {
      const web = aService("web", wish);
      const ports = (web.spec.EndpointSpec?.Ports ?? []).map((port) => ({
        Protocol: "tcp",
        TargetPort: port.TargetPort,
        PublishedPort: port.PublishedPort ?? 0,
        PublishMode: port.PublishMode ?? "ingress",
      }));
      const running = aTask(web, { id: "running", nodeId: "n1", ports });
      return schedule([aNode(node)], [running, ...pending(web, 1, { ports })], [web])[0];
    };
    const n1 = { id: "n1" };
    expect(explain({}, { ...n1, availability: "pause" })).toBe(
      "no suitable node (1 node not available for new tasks)",
    );
    expect(explain({ placement: { Constraints: ["node.id == x"] } }, n1)).toBe(
      "no suitable node (scheduling constraints not satisfied on 1 node)",
    );
    expect(
      explain({ placement: { Platforms: [{ Architecture: "arm64", OS: "linux" }] } }, n1),
    ).toBe("no suitable node (unsupported platform on 1 node)");
    expect(
      explain({ placement: { Platforms: [{ Architecture: "amd64", OS: "linux" }] } }, n1),
    ).toBe("n1");
    expect(
      explain({ ports: [{ TargetPort: 80, PublishedPort: 8080, PublishMode: "host" }] }, n1),
    ).toBe("no suitable node (host-mode port already in use on 1 node)");
    expect(explain({ placement: { MaxReplicas: 1 } }, n1)).toBe(
      "no suitable node (max replicas per node limit exceed)",
    );
  });

  test("a log driver needs its plugin only where plugins are listed", () => {
    const web = aService("web", { replicas: 2 });
    web.spec.TaskTemplate.LogDriver = { Name: "loki" };
    const plugins = [{ Type: "Log", Name: "json-file" }];
    const result = schedule([aNode({ id: "n1", plugins })], pending(web, 1), [web]);
    expect(result).toEqual(["no suitable node (missing plugin on 1 node)"]);
    expect(schedule([aNode({ id: "n1" })], pending(web, 1), [web])).toEqual(["n1"]);
  });

  test("reports when there is no node at all", () => {
    const web = aService("web", { replicas: 1 });
    expect(schedule([], pending(web, 1), [web])).toEqual(["no suitable node"]);
  });

  test("chooses a node with 5 recent failures of the service last", () => {
    const web = aService("web", { replicas: 1 });
    const failed = (atMs: number) =>
      [1, 2, 3, 4, 5].map((n) =>
        aTask(web, {
          id: `old${n}`,
          nodeId: "n1",
          state: "failed",
          desiredState: "shutdown",
          atMs,
        }),
      );
    const busy = aTask(web, { id: "busy", slot: 9, nodeId: "n2" });
    const two = [aNode({ id: "n1" }), aNode({ id: "n2" })];
    const recent = schedule(two, [...failed(START_MS - 1_000), busy, ...pending(web, 1)], [web]);
    expect(recent).toEqual(["n2"]);
    const longAgo = schedule(two, [...failed(START_MS - 400_000), busy, ...pending(web, 1)], [web]);
    expect(longAgo).toEqual(["n1"]);
  });

  test("balances over the branches of a preference tree, level by level", () => {
    const spread = (descriptor: string) => ({ Spread: { SpreadDescriptor: descriptor } });
    const web = aService("web", {
      replicas: 8,
      placement: { Preferences: [spread("node.labels.zone"), spread("node.labels.rack")] },
    });
    const zoned = [
      aNode({ id: "n1", labels: { zone: "a", rack: "1" } }),
      aNode({ id: "n2", labels: { zone: "a", rack: "1" } }),
      aNode({ id: "n3", labels: { zone: "a", rack: "2" } }),
      aNode({ id: "n4", labels: { zone: "b", rack: "1" } }),
    ];
    expect(counts(schedule(zoned, pending(web, 8), [web]))).toEqual({ n1: 1, n2: 1, n3: 2, n4: 4 });
  });

  test("skips a full branch, and treats nodes without the label as one branch", () => {
    const placement = {
      Preferences: [{ Spread: { SpreadDescriptor: "node.labels.zone" } }],
      MaxReplicas: 2,
    };
    const web = aService("web", { replicas: 6, placement });
    const zoned = [
      aNode({ id: "n1", labels: { zone: "a" } }),
      aNode({ id: "n2" }),
      aNode({ id: "n3" }),
    ];
    const result = counts(schedule(zoned, pending(web, 7), [web]));
    expect(result).toEqual({
      n1: 2,
      n2: 2,
      n3: 2,
      "no suitable node (max replicas per node limit exceed)": 1,
    });
  });

  test("an unschedulable task runs once a label is added", () => {
    const web = aService("web", {
      replicas: 1,
      placement: { Constraints: ["node.labels.disk == ssd"] },
    });
    const cluster = aState({ nodes: nodes(), services: [web] });
    const nowMs = runToQuiet(cluster, { planners: PLANNERS });
    expect(cluster.view.tasks()[0]?.status).toMatchObject({
      state: "pending",
      message: "pending task scheduling",
      err: "no suitable node (scheduling constraints not satisfied on 3 nodes)",
    });
    const spec = { Labels: { disk: "ssd" }, Role: "worker", Availability: "active" } as const;
    set(cluster, "node", "n2", { spec }, nowMs);
    runToQuiet(cluster, { planners: PLANNERS, nowMs });
    expect(runningTasks(cluster.view, "web").map((task) => task.nodeId)).toEqual(["n2"]);
    expect(cluster.view.tasks()[0]?.status.err).toBeUndefined();
  });

  test("places 1,000 tasks of 1 and of 1,000 services on 1,000 nodes within seconds", () => {
    const many = Array.from({ length: 1_000 }, (_, index) => aNode({ id: `n${index + 1}` }));
    const one = aService("web", {
      replicas: 1_000,
      placement: { Constraints: ["node.role == worker"] },
    });
    const each = many.map((_, index) =>
      aService(`s${index}`, { replicas: 1, placement: { Constraints: ["node.role == worker"] } }),
    );
    for (const [services, tasks] of [
      [[one], pending(one, 1_000)],
      [each, each.flatMap((service) => pending(service, 1))],
    ] as const) {
      const cluster = aState({ nodes: many, services: [...services], tasks: [...tasks] });
      const start = performance.now();
      const { actions } = planSchedule({
        view: cluster.view,
        nowMs: START_MS,
        random: seededRandom(1),
      });
      const tookMs = performance.now() - start;
      console.log(`planSchedule(): ${services.length} services: ${Math.round(tookMs)} ms`);
      const used = actions.map(
        (action) => action.type === "update" && "nodeId" in action.set && action.set.nodeId,
      );
      expect(new Set(used).size).toBe(1_000);
      // The target is 1 s.
      expect(tookMs).toBeLessThan(scaledForLoad(5_000));
    }
  });
});
