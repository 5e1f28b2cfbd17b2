import { volumeId } from "../../../core/objects/volume.ts";
import { describe, expect, test } from "bun:test";
import { PLANNERS } from "../../../core/leader/planners.ts";
import {
  demotionProblem,
  planRetirement,
  slotNames,
} from "../../../core/maintenance/retire-plan.ts";
import type { Service } from "../../../core/objects/service.ts";
import { handOver, putVolume } from "../../../core/operations/hand-over.ts";
import {
  aNode,
  aService,
  aState,
  type NodeOptions,
  runToQuiet,
  type ServiceOptions,
  START_MS,
  setAvailability,
  setNodeState,
} from "../../fixtures/cluster.ts";

const STATEFUL = { "shoal.stateful": "true" };
const SHARED = { ...STATEFUL, "shoal.host-directories": "any" };

/** Returns a service with the given mounts. A source that starts with a slash is a host directory. */
function mounting(name: string, sources: string[], options: ServiceOptions = {}): Service {
  const service = aService(name, { replicas: 1, ...options });
  service.spec.TaskTemplate.ContainerSpec.Mounts = sources.map((Source, index) => ({
    Type: Source.startsWith("/") ? "bind" : "volume",
    Source,
    Target: `/mnt/${index}`,
  }));
  return service;
}

/** Starts the services on n1, which has the given volumes, and then adds the other nodes. */
function running(
  services: Service[],
  volumes: string[],
  others: NodeOptions[] = [{ id: "n2" }, { id: "n3" }],
) {
  const cluster = aState({ nodes: [aNode({ id: "n1", cpus: 16 })], services });
  const node = (id = "n1") => cluster.view.node(id) ?? expect.unreachable();
  const addVolume = (id: string, name: string) =>
    cluster.apply([putVolume(cluster.view, node(id), name, {})], START_MS);
  for (const name of volumes) addVolume("n1", name);
  const settle = () => runToQuiet(cluster, { planners: PLANNERS, isTogether: true });
  settle();
  for (const { id, ...options } of others) {
    const object = { ...aNode({ id, ...options }), level: 3 };
    cluster.apply([{ type: "create", table: "node", object }], START_MS);
  }
  cluster.apply([{ type: "update", table: "node", id: "n1", set: { level: 3 } }], START_MS);
  const plan = () => {
    const { moves, ...rest } = planRetirement(cluster.view, node(), START_MS);
    return {
      ...rest,
      moves: moves.map(
        (move) => `${slotNames(move.slots)} [${move.volumes.join()}] ${move.targetId}`,
      ),
    };
  };
  return { cluster, plan, addVolume, settle };
}

describe("a retirement plan", () => {
  test("moves services that share volumes together, and lists the data that stays", () => {
    const { plan } = running(
      [
        mounting("a", ["one", "two"]),
        mounting("b", ["two"]),
        mounting("c", ["/srv/c"], { labels: SHARED }),
        aService("web", { replicas: 2 }),
        {
          ...mounting("agent", ["cache"]),
          spec: { ...mounting("agent", ["cache"]).spec, Mode: { Global: {} } },
        },
      ],
      ["one", "two", "old", "cache"],
    );
    expect(plan()).toEqual({
      moves: [expect.stringMatching(/^[ab]\.1, [ab]\.1 \[one,two\] n2$/), "c.1 [] n3"],
      drainedCount: 3,
      immovable: [],
      stranded: [],
      leftBehind: [
        "volume cache (this node's data of the global service agent)",
        "volume old (used by no service)",
        "host directory /srv/c (written by c)",
      ],
      warnings: [],
      problems: [],
    });
  });

  test("counts the capacity that earlier moves take", () => {
    const names = ["a", "b", "c"];
    const { moves, problems, immovable } = running(
      names.map((name) => mounting(name, [name], { reserve: { cpus: 3 } })),
      names,
    ).plan();
    expect(moves.map((move) => move.slice(-2))).toEqual(["n2", "n3"]);
    expect(immovable).toEqual([expect.stringMatching(/^([abc])\.1 with volume \1$/)]);
    expect(problems).toEqual([
      expect.stringContaining("cannot move: no suitable node (insufficient resources on 2 nodes)"),
    ]);
  });

  test("respects constraints, and never chooses a node with another volume of the same name", () => {
    const db = mounting("db", ["data"], { placement: { Constraints: ["node.id!=n2"] } });
    const { plan, addVolume } = running([db], ["data"]);
    expect(plan().moves).toEqual(["db.1 [data] n3"]);
    addVolume("n3", "data");
    expect(plan().problems).toEqual([
      expect.stringContaining("1 node has another volume of the same name"),
    ]);
  });

  test("moves the stopped slots of a node that is already drained", () => {
    const db = mounting("db", ["data-{{.Task.Slot}}"], { replicas: 2, labels: STATEFUL });
    const { cluster, plan, settle } = running([db], ["data-1", "data-2"]);
    setAvailability(cluster, "n1", "drain", START_MS);
    settle();
    expect(plan().moves).toEqual(["db.1 [data-1] n2", "db.2 [data-2] n3"]);
  });

  test("refuses a node that is down only if it has data in use", () => {
    const { cluster, plan } = running([mounting("db", ["data"], { labels: STATEFUL })], ["data"]);
    setNodeState(cluster, "n1", "down", START_MS);
    expect(plan().problems).toEqual([expect.stringContaining("host-n1 is down")]);
    const empty = running([aService("web", { replicas: 1 })], ["old"]);
    setNodeState(empty.cluster, "n1", "down", START_MS);
    expect(empty.plan().problems).toEqual([]);
  });

  test.each([
    {
      Type: "volume",
      VolumeOptions: { DriverConfig: { Options: { type: "nfs", device: ":/db" } } },
    },
    { Type: "volume", VolumeOptions: { DriverConfig: { Name: "plugin" } } },
    { Type: "bind", Source: "/mnt/nfs/db" },
  ])("refuses a node that is down while a stateful task may write to %j", (mount) => {
    const db = mounting("db", [], { labels: SHARED });
    db.spec.TaskTemplate.ContainerSpec.Mounts = [{ Source: "data", Target: "/data", ...mount }];
    const { cluster, plan } = running([db], []);
    const refusal = [expect.stringMatching(/db\.1 may still write .* power it off .*node rm n1/)];
    expect(plan().problems).toEqual([]);
    setNodeState(cluster, "n1", "down", START_MS);
    expect(plan().problems).toEqual(refusal);
    const set = { slots: { 1: { nodeId: "n2" } } };
    cluster.apply([{ type: "update", table: "service", id: db.id, set }], START_MS);
    expect(plan().problems).toEqual([]);
    cluster.apply([{ type: "remove", table: "service", id: db.id }], START_MS);
    expect(plan().problems).toEqual(refusal);
  });

  test("refuses to stop more replicas together than their limit allows", () => {
    const { plan } = running(
      [mounting("db", ["data"], { replicas: 2, labels: { "shoal.max-unavailable": "1" } })],
      ["data"],
    );
    expect(plan().problems).toEqual([expect.stringContaining("would stop together")]);
  });

  test("refuses to leave the last copy of a volume that has been lost since its move", () => {
    const { plan, cluster } = running([mounting("db", ["data"], { labels: STATEFUL })], ["data"]);
    const target = cluster.view.node("n2") ?? expect.unreachable();
    const move = { sourceId: "n1", target, names: ["data"], newId: "moved" };
    const stopped = cluster.view
      .tasks()
      .map(({ id }) => ({ type: "remove", table: "task", id }) as const);
    cluster.apply([...stopped, ...handOver(cluster.view, move)], START_MS);
    expect(plan().problems).toEqual([]);
    setNodeState(cluster, "n2", "down", START_MS);
    expect(plan().problems).toEqual([expect.stringContaining("out of reach")]);
    expect(plan().problems[0]).toContain('"shoal volume accept data --node host-n1 --force"');
    setNodeState(cluster, "n2", "ready", START_MS);
    const id = volumeId({ nodeId: "n2", name: "data" });
    cluster.apply([{ type: "update", table: "volume", id, set: { loss: "missing" } }], START_MS);
    expect(plan().problems).toEqual([expect.stringContaining("may be the last")]);
    // A failover from that copy decides nothing.
    const left = { serviceName: "db", slot: 1, hasLeft: true } as const;
    cluster.apply([{ type: "update", table: "volume", id, set: { users: [left] } }], START_MS);
    expect(plan().problems).toEqual([expect.stringContaining("may be the last")]);
    cluster.apply([{ type: "remove", table: "service", id: "db" }], START_MS);
    expect(plan().problems).toEqual([expect.stringContaining("may be the last")]);
  });

  test("names the command that drops a volume whose loss has been accepted", () => {
    const { plan, cluster } = running([mounting("db", ["data"], { labels: STATEFUL })], ["data"]);
    const id = volumeId({ nodeId: "n1", name: "data" });
    cluster.apply([{ type: "update", table: "volume", id, set: { isAbsent: true } }], START_MS);
    expect(plan().problems).toEqual([expect.stringContaining("shoal volume rm data --node")]);
  });

  test("warns about stateless tasks that fit nowhere else", () => {
    const { plan } = running([aService("big", { replicas: 1, reserve: { cpus: 8 } })], []);
    expect(plan()).toMatchObject({
      problems: [],
      warnings: [expect.stringContaining("big.1 will not run on another node")],
      stranded: [expect.stringContaining("big.1")],
    });
  });
});

test.each([
  [[true], "is the last manager"],
  [[true, true], undefined],
  [[true, true, false], "would lose its quorum"],
  [[false, true, true], undefined],
])(
  "the first of the managers with reachability %j has the demotion problem %p",
  (reachable, problem) => {
    const members = reachable.map((isReachable, i) => ({
      nodeId: `n${i + 1}`,
      addr: "",
      isLearner: false,
      isReachable,
    }));
    const nodes = members.map(({ nodeId: id }) => aNode({ id, role: "manager" }));
    const found = demotionProblem(aState({ nodes }).view, aNode({ id: "n1", role: "manager" }), {
      members,
    });
    expect(found).toEqual(problem && expect.stringContaining(problem));
  },
);
