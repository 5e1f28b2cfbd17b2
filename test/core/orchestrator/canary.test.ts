import { describe, expect, test } from "bun:test";
import { promoteAction } from "../../../agent/specs/stacks/plan-canary.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import { isCanaryWaiting } from "../../../core/orchestrator/canary.ts";
import {
  aNetwork,
  aNode,
  anAgent,
  aService,
  aState,
  runningTasks,
  runToQuiet,
  scaleTo,
  type ServiceOptions,
  set,
  setAvailability,
  setImage,
  setNodeState,
  START_MS,
  updateSpec,
} from "../../fixtures/cluster.ts";

const DAY_MS = 86_400_000;
const imageOf = (task: Task) => task.spec.ContainerSpec.Image;

function start(services: Record<string, ServiceOptions>) {
  const cluster = aState({
    nodes: ["n1", "n2", "n3"].map((id) => aNode({ id })),
    networks: ["red", "blue"].map((name, index) =>
      aNetwork(name, { subnet: `10.0.${index + 1}.0/24`, gateway: `10.0.${index + 1}.1` }),
    ),
    services: Object.entries(services).map(([name, wish]) =>
      aService(name, { image: "old", ...wish }),
    ),
  });
  const doomed = new Set<string>();
  const agent = anAgent((task) =>
    doomed.has(task.id) || imageOf(task) === "bad" ? "failed" : undefined,
  );
  let nowMs = START_MS;
  const run = (forMs = 60_000) => {
    runToQuiet(cluster, { planners: PLANNERS, agent, nowMs, untilMs: nowMs + forMs });
    nowMs += forMs + 10_000;
  };
  const service = (name = "web") => cluster.view.service(name) ?? expect.unreachable();
  const tasks = (image?: string, name = "web") =>
    runningTasks(cluster.view, name).filter(
      (task) => image === undefined || imageOf(task) === image,
    );
  const change = (edit: (spec: ServiceSpec) => ServiceSpec, canaryTasks?: number | "all") => {
    updateSpec(cluster, "web", edit, nowMs, canaryTasks);
    run();
  };
  run();
  return {
    cluster,
    service,
    tasks,
    run,
    change,
    now: () => nowMs,
    deploy: (image: string, canaryTasks?: number | "all") =>
      change((spec) => setImage(spec, image), canaryTasks),
    counts: () =>
      Object.fromEntries(
        [...Map.groupBy(tasks(), imageOf)].map(([image, all]) => [image, all.length]),
      ),
    isWaiting: (name = "web") => isCanaryWaiting(service(name)),
    crash: (victims: readonly Task[]) => {
      for (const { id } of victims) doomed.add(id);
      run();
    },
    promote: () => {
      expect(cluster.apply([promoteAction(service(), nowMs)], nowMs)).toBe(0);
      run();
    },
  };
}

describe.each(["stop-first", "start-first"] as const)("a %s canary", (Order) => {
  const waiting = (update: ServiceOptions["update"] = {}) => {
    const web = start({ web: { replicas: 5, update: { Order, ...update } } });
    web.deploy("new", 2);
    return web;
  };

  test("waits without a deadline, and promotion updates the other tasks", () => {
    const web = waiting();
    web.run(DAY_MS);
    expect([web.isWaiting(), web.counts()]).toEqual([true, { new: 2, old: 3 }]);
    expect(web.service().updateStatus?.message).toContain("shoal stack promote");
    const canaries = web.tasks("new");
    web.promote();
    expect(web.counts()).toEqual({ new: 5 });
    expect(web.tasks()).toEqual(expect.arrayContaining(canaries));
    expect(web.service().updateStatus?.state).toBe("completed");
    expect(web.service().lastConverged).toBeUndefined();
  });

  test("keeps its size when tasks crash, and nodes are drained or lost", () => {
    const web = waiting();
    const expectUnchanged = () => {
      web.run();
      expect([web.isWaiting(), web.counts()]).toEqual([true, { new: 2, old: 3 }]);
    };
    for (let round = 0; round < 7; round += 1) {
      web.crash(web.tasks());
      expectUnchanged();
    }
    for (const id of ["n1", "n2", "n3"]) {
      setAvailability(web.cluster, id, "drain", web.now());
      expectUnchanged();
      expect(web.tasks().map(({ nodeId }) => nodeId)).not.toContain(id);
      setAvailability(web.cluster, id, "active", web.now());
    }
    for (const id of ["n1", "n2", "n3"]) {
      setNodeState(web.cluster, id, "down", web.now());
      expectUnchanged();
      setNodeState(web.cluster, id, "ready", web.now());
      expectUnchanged();
    }
  });

  test("keeps its size when the service is scaled", () => {
    const web = waiting();
    for (const [replicas, counts] of [
      [8, { new: 2, old: 6 }],
      [3, { new: 2, old: 1 }],
      [0, {}],
      [4, { new: 2, old: 2 }],
    ] as const) {
      web.change((spec) => scaleTo(spec, replicas));
      expect([web.isWaiting(), web.counts()]).toEqual([true, counts]);
    }
  });

  test("gives a further update only to the same slots, and ends when the old spec is restored", () => {
    const web = waiting();
    const stable = web.tasks("old");
    web.deploy("newer");
    expect([web.isWaiting(), web.counts()]).toEqual([true, { newer: 2, old: 3 }]);
    web.deploy("old");
    expect([web.service().canary, web.counts()]).toEqual([undefined, { old: 5 }]);
    expect(web.tasks()).toEqual(expect.arrayContaining(stable));
  });

  test("that fails is rolled back without touching the other tasks", () => {
    const web = waiting({ FailureAction: "rollback" });
    const stable = web.tasks("old");
    web.deploy("bad");
    expect([web.service().canary, web.counts()]).toEqual([undefined, { old: 5 }]);
    expect(web.tasks()).toEqual(expect.arrayContaining(stable));
  });
});

test("while a failed canary is paused, other tasks restart with the old spec", () => {
  const web = start({ web: { replicas: 3 } });
  web.deploy("bad", 2);
  expect([web.isWaiting(), web.service().updateStatus?.state]).toEqual([false, "paused"]);
  web.crash(web.tasks("old"));
  expect(web.counts()).toEqual({ old: 2 });
});

test("a canary that covers every task still waits", () => {
  const web = start({ web: { replicas: 1 } });
  web.deploy("new", 3);
  expect([web.isWaiting(), web.counts()]).toEqual([true, { new: 1 }]);
  web.promote();
  expect(web.service().updateStatus?.state).toBe("completed");
});

test("a stateful canary takes the highest slots, and no others if the service is scaled", () => {
  const web = start({ web: { replicas: 3, labels: { "shoal.stateful": "true" } } });
  web.deploy("new", 1);
  expect(web.tasks("new").map(({ slot }) => slot)).toEqual([3]);
  const canaries = [2, 4, 0, 3].map((replicas) => {
    web.change((spec) => scaleTo(spec, replicas));
    expect([web.tasks().length, web.isWaiting()]).toEqual([replicas, true]);
    return web.tasks("new").map(({ slot }) => slot);
  });
  expect(canaries).toEqual([[], [3], [], [3]]);
  web.deploy("new", 2);
  expect(
    web
      .tasks("new")
      .map(({ slot }) => slot)
      .sort((a, b) => a - b),
  ).toEqual([2, 3]);
  web.change((spec) => scaleTo(spec, 1));
  web.deploy("newer", 1);
  expect(web.counts()).toEqual({ newer: 1 });
});

test("a global canary moves off a drained node, but not off one that is down", () => {
  const web = start({ web: {} });
  web.deploy("new", 1);
  const nodes = () => web.tasks("new").map(({ nodeId }) => nodeId);
  expect(nodes()).toEqual(["n1"]);
  setNodeState(web.cluster, "n1", "down", web.now());
  web.run();
  expect(web.counts()).toEqual({ old: 2 });
  setNodeState(web.cluster, "n1", "ready", web.now());
  setAvailability(web.cluster, "n1", "drain", web.now());
  web.run();
  setAvailability(web.cluster, "n1", "active", web.now());
  web.run();
  expect([nodes(), web.counts()]).toEqual([["n2"], { new: 1, old: 2 }]);
});

test("the old version keeps its networks, virtual IPs and secrets until the promotion", () => {
  const web = start({ web: { replicas: 2, networks: ["red"] } });
  const { cluster } = web;
  const secret = { id: "key", spec: { Name: "key", Labels: {} } };
  cluster.apply([{ type: "create", table: "secret", object: secret }], web.now());
  const withTemplate =
    (network: string, Secrets: Record<string, string>[]) => (spec: ServiceSpec) => ({
      ...spec,
      TaskTemplate: { ContainerSpec: { Image: network, Secrets }, Networks: [{ Target: network }] },
    });
  web.change(withTemplate("red", [{ SecretID: "key" }]));
  web.change(withTemplate("blue", []), 1);
  const vipNetworks = () => web.service().endpoint?.virtualIps.map(({ networkId }) => networkId);
  const removeSecret = () =>
    cluster.apply([{ type: "remove", table: "secret", id: "key" }], web.now());
  web.crash(web.tasks("red"));
  expect(web.tasks("red")).toMatchObject([
    {
      networks: [{ networkId: "red" }],
      spec: { ContainerSpec: { Secrets: [{ SecretID: "key" }] } },
    },
  ]);
  expect([vipNetworks(), removeSecret()]).toEqual([["blue", "red"], 1]);
  web.promote();
  expect([vipNetworks(), removeSecret()]).toEqual([["blue"], 0]);
});

describe("a canary with dependencies", () => {
  const labels = { "shoal.depends-on": "db:healthy" };

  test("starts once the canary of its dependency waits", () => {
    const web = start({ db: { replicas: 2 }, web: { replicas: 2, labels } });
    updateSpec(web.cluster, "db", (spec) => setImage(spec, "new"), web.now(), 1);
    web.deploy("new", 1);
    expect([web.isWaiting("db"), web.isWaiting()]).toEqual([true, true]);
  });

  test("does not delay the restart of an old task", () => {
    const web = start({ db: { replicas: 1 }, web: { replicas: 2, labels } });
    const updateStatus = { state: "updating", startedAtMs: web.now(), message: "" } as const;
    const Placement = { Constraints: ["node.labels.none==1"] };
    updateSpec(
      web.cluster,
      "db",
      (spec) => ({ ...spec, TaskTemplate: { ...spec.TaskTemplate, Placement } }),
      web.now(),
    );
    set(web.cluster, "service", "db", { updateStatus }, web.now());
    web.deploy("new", 1);
    web.crash(web.tasks().filter(({ slot }) => slot === 2));
    expect([web.isWaiting(), web.counts()]).toEqual([false, { old: 2 }]);
  });
});
