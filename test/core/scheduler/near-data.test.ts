/** Placement of tasks with local volumes, with all planners running together as on the leader. */
import { automaticRollbackObstacle } from "../../../core/orchestrator/rollback-obstacle.ts";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import { refuseUnwrittenCopy } from "../../../agent/specs/validate/existing-volumes.ts";
import { describe, expect, test } from "bun:test";
import { whyReport } from "../../../agent/api/routes/monitoring/why.ts";
import { createEntryBuilder } from "../../../agent/features/monitoring/event-log/entries.ts";
import { completeSlot } from "../../../agent/features/volumes/backups/restore-result.ts";
import { mountingPaths } from "../../../agent/specs/stacks/image-volumes.ts";
import { splitVolumeWarnings } from "../../../agent/specs/stacks/split-volumes.ts";
import {
  createServiceAction,
  rollbackAction,
  updateAction,
} from "../../../agent/specs/validate/service-change.ts";
import { takeoverWait, withTakeovers } from "../../../core/scheduler/takeover.ts";
import { volumeWarnings } from "../../../agent/specs/validate/volume-warnings.ts";
import { planAcceptance } from "../../../core/inventory/choose-copy.ts";
import { IDENTITY_LEVEL, VOLUMES_LEVEL } from "../../../core/store/levels.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { RestoreDetails } from "../../../core/objects/backup.ts";
import { volumeLock } from "../../../core/objects/operation.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { moveSlot } from "../../../core/objects/stateful.ts";
import { volumeId } from "../../../core/objects/volume.ts";
import { dataNotice } from "../../../core/placement/data-notice.ts";
import { findDataPlaces } from "../../../core/placement/data-places.ts";
import { volumeObstacles } from "../../../core/placement/volume-obstacles.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { handOver, putVolume } from "../../../core/operations/hand-over.ts";
import { volumesOf, writersOf } from "../../../core/volumes/task-volumes.ts";
import {
  type AgentModel,
  anAgent,
  aNode,
  aServiceSpec,
  aState,
  liveTasks,
  runningTasks,
  runToQuiet,
  type ServiceOptions,
  START_MS,
  set,
  setAvailability,
  setImage,
  setNodeState,
  stoppingIn,
  updateSpec,
} from "../../fixtures/cluster.ts";

const STATEFUL = { "shoal.stateful": "true" };
const PER_SLOT = "data-{{.Task.Slot}}";

function withVolume(name: string, volume: string, options: ServiceOptions = {}): ServiceSpec {
  const spec = aServiceSpec(name, { replicas: 1, ...options });
  spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source: volume, Target: "/data" }];
  return spec;
}

const withReplicas = (Replicas: number) => (spec: ServiceSpec) => ({
  ...spec,
  Mode: { Replicated: { Replicas } },
});

/** A cluster of three nodes whose agents take time to stop a task, and report the volumes of their tasks. */
function aWorld({ isReporting = true } = {}) {
  const cluster = aState({ nodes: ["n1", "n2", "n3"].map((id) => aNode({ id })) });
  const { view } = cluster;
  let nowMs = START_MS;
  let createdCount = 0;
  let writersMax = 0;
  let copyWritersMax = 0;
  const slowAgent = stoppingIn(
    20,
    anAgent(({ spec }) => (spec.ContainerSpec.Image === "crashing" ? "failed" : undefined)),
  );
  const container = { id: "c", pid: 1, exitCode: 0 };
  const agent: AgentModel = (task, atMs) => {
    const status = slowAgent(task, atMs);
    return status && { ...status, container };
  };
  const onRound = () => {
    const writers = new Map<string, number>();
    for (const task of view.tasks()) {
      const node = view.node(task.nodeId ?? "");
      if (!node || task.status.state !== "running") continue;
      for (const { name } of volumesOf(task, node)) {
        const key = `${task.serviceName}.${task.slot} ${node.id} ${name}`;
        writers.set(key, (writers.get(key) ?? 0) + 1);
        if (isReporting && !view.volume(volumeId({ nodeId: node.id, name })))
          cluster.apply([putVolume(view, node, name, {})], nowMs);
      }
    }
    writersMax = Math.max(writersMax, ...writers.values());
    for (const copy of view.volumes())
      copyWritersMax = Math.max(copyWritersMax, writersOf(view, copy).length);
  };
  const settle = () => {
    const options = { planners: PLANNERS, agent, onRound, isTogether: true };
    nowMs = runToQuiet(cluster, { ...options, nowMs, untilMs: nowMs + 60_000 });
  };
  const service = (name: string) => view.serviceByName(name) ?? expect.unreachable();
  const apply = (...actions: StoreAction[]) => expect(cluster.apply(actions, nowMs)).toBe(0);
  const creation = (spec: ServiceSpec): StoreAction => {
    createdCount += 1;
    return { type: "create", table: "service", object: { id: `s${createdCount}`, spec } };
  };
  const newest = (name: string, slot = 1) =>
    view
      .tasksByService(service(name).id)
      .filter((task) => task.slot === slot)
      .toSorted((a, b) => a.createdAtMs - b.createdAtMs)
      .at(-1) ?? expect.unreachable();
  const after =
    <Args extends unknown[]>(change: (...args: Args) => void) =>
    (...args: Args) => {
      change(...args);
      settle();
    };
  return {
    view,
    service,
    newest,
    creation,
    nowMs: () => nowMs,
    wait: () => {
      nowMs += 60_000;
      settle();
    },
    writersMax: () => writersMax,
    copyWritersMax: () => copyWritersMax,
    /** Applies the actions, but does not let the cluster react yet. */
    propose: apply,
    apply: after(apply),
    create: after((...specs: ServiceSpec[]) => apply(...specs.map(creation))),
    remove: after((name: string) =>
      apply({ type: "remove", table: "service", id: service(name).id }),
    ),
    update: after(
      (
        name: string,
        change: (spec: ServiceSpec) => ServiceSpec = (spec) => setImage(spec, `i:${nowMs}`),
      ) => updateSpec(cluster, service(name).id, change, nowMs),
    ),
    setAvailability: after((id: string, to: "active" | "pause" | "drain") =>
      setAvailability(cluster, id, to, nowMs),
    ),
    setState: after((id: string, to: "ready" | "unknown" | "down") =>
      setNodeState(cluster, id, to, nowMs),
    ),
    setSlots: after((name: string, slots: ReturnType<typeof moveSlot>) =>
      set(cluster, "service", service(name).id, { slots }, nowMs),
    ),
    accept: after((id: string) => {
      const options = { newId: `accepted-${nowMs}`, isForced: false, isAllowed: () => true };
      apply(...planAcceptance(view, view.volume(id) ?? expect.unreachable(), options).actions);
    }),
    /** Makes `nodeId` the node that spreading would choose last. */
    crowd: after((nodeId: string) => {
      const placement = { Constraints: [`node.id==${nodeId}`] };
      apply(creation(aServiceSpec(`crowd${createdCount}`, { replicas: 3, placement })));
    }),
    nodesOf: (name: string) =>
      runningTasks(view, service(name).id)
        .toSorted((a, b) => a.slot - b.slot)
        .map(({ nodeId }) => nodeId),
    notes: (name: string) => whyReport(view, name, nowMs).notes,
  };
}

const fence = (nodeId: string, name: string): StoreAction => ({
  type: "create",
  table: "operation",
  object: {
    id: "op",
    details: { kind: "retire" } as never,
    title: "test",
    state: "running",
    message: "",
    locks: [],
    fenced: [{ nodeId, name }],
  },
});
const END_FENCE: StoreAction = {
  type: "update",
  table: "operation",
  id: "op",
  set: { state: "done" },
};

describe("a replacement task", () => {
  const hostPort = [{ TargetPort: 80, PublishedPort: 80, PublishMode: "host" as const }];
  test.each<[string, ServiceOptions]>([
    ["by default", {}],
    ["although the old task holds the host port", { ports: hostPort }],
    ["although the old task holds the memory", { reserve: { memoryBytes: 6 * 2 ** 30 } }],
    ["with one replica per node", { placement: { MaxReplicas: 1 } }],
    ["with start-first and a host port", { ports: hostPort, update: { Order: "start-first" } }],
  ])("stays with its volume %s", (_title, options) => {
    const world = aWorld();
    world.create(withVolume("db", "data", options));
    world.crowd("n1");
    world.update("db");
    world.update("db", (spec) => ({
      ...spec,
      TaskTemplate: { ...spec.TaskTemplate, ForceUpdate: 1 },
    }));
    expect(world.nodesOf("db")).toEqual(["n1"]);
    expect(world.service("db").updateStatus?.state).toBe("completed");
    expect([world.writersMax(), world.notes("db")]).toEqual([1, []]);
  });

  test("stays with its volume on a node that does not report volumes", () => {
    const world = aWorld({ isReporting: false });
    world.create(withVolume("db", "data"));
    world.crowd("n1");
    world.update("db");
    expect([world.nodesOf("db"), world.view.volumes()]).toEqual([["n1"], []]);
  });

  test("waits while the agent of its node restarts", () => {
    const world = aWorld();
    world.create(withVolume("db", "data"));
    world.setState("n1", "unknown");
    world.update("db");
    expect(world.newest("db").status.err).toStartWith(
      "waiting for node host-n1, which holds volume data",
    );
    world.setState("n1", "ready");
    expect(world.nodesOf("db")).toEqual(["n1"]);
  });

  test("waits a minute for the Docker Engine on the node with its data", () => {
    const world = aWorld();
    world.create(withVolume("db", "data"));
    world.update("db", withReplicas(0));
    const { status, description } = world.view.node("n1") ?? expect.unreachable();
    const engineOutage = { reason: "unreachable", detail: "" };
    const down = {
      status: { ...status, state: "unknown" as const },
      description: { ...(description ?? expect.unreachable()), engineOutage },
    };
    world.apply({ type: "update", table: "node", id: "n1", set: down });
    world.update("db", withReplicas(1));
    world.apply();
    const { updatedAtMs } = world.view.node("n1") ?? expect.unreachable();
    expect(world.newest("db").nodeId).toMatch(/n[23]/);
    expect(world.newest("db").status.atMs - updatedAtMs).toBeGreaterThanOrEqual(60_000);
  });

  test("waits through an update for a down node, with when-silent=stay", () => {
    const world = aWorld();
    world.create(withVolume("db", "data", { labels: { "shoal.when-silent": "stay" } }));
    world.setState("n1", "down");
    world.update("db");
    expect(world.newest("db").status.err).toContain("drain it to move the task without its data");
    world.setState("n1", "ready");
    expect(world.nodesOf("db")).toEqual(["n1"]);
  });

  test("announces that a start-first update has two writers", () => {
    const world = aWorld();
    const spec = withVolume("db", "data", { update: { Order: "start-first" } });
    expect(volumeWarnings(world.view, spec)).toEqual([expect.stringContaining("at the same time")]);
    world.create(spec);
    world.update("db");
    expect(world.writersMax()).toBe(2);
    expect(world.notes("db")).toEqual([
      expect.stringContaining("previous task still writes to volume data"),
    ]);
  });

  test.each([
    [{ device: "/srv//db/" }, "/srv/db"],
    [{ type: "nfs", o: "rw,addr=nas", device: ":/db" }, "nas:/db"],
  ])(
    "waits for a removed service that writes to %j under another volume name",
    (Options, storage) => {
      const world = aWorld();
      const withDevice = (name: string) => {
        const spec = withVolume(name, name);
        const VolumeOptions = {
          DriverConfig: {
            Options: { ...Options, device: `${Options.device}${name === "db" ? "" : "/pg"}` },
          },
        };
        spec.TaskTemplate.ContainerSpec.Mounts = [
          { Type: "volume", Source: name, Target: "/data", VolumeOptions },
        ];
        return spec;
      };
      world.create(withDevice("db"));
      const former = world.newest("db");
      const next = { ...former, serviceId: "postgres", spec: withDevice("postgres").TaskTemplate };
      const obstacle = (isRemoved: boolean) => {
        const view = {
          ...world.view,
          tasks: () => [{ ...former, desiredState: "remove" as const }],
          service: (id: string) => (isRemoved ? undefined : world.view.service(id)),
        };
        return volumeObstacles(view, next)?.(aNode({ id: "n2" }))?.text;
      };
      // A service that has only been scaled down shares the storage on purpose.
      expect(obstacle(false)).toBeUndefined();
      expect(obstacle(true)).toBe(`device ${storage} is still in use by a task of service db`);
    },
  );

  test("does not take a job's next run for a second writer", () => {
    const world = aWorld();
    world.create(withVolume("db", "data"));
    const task = world.newest("db");
    const node = world.view.node(task.nodeId ?? "") ?? expect.unreachable();
    const notice = (fields: object) =>
      dataNotice(world.view, findDataPlaces(world.view), { ...task, id: "next", ...fields }, node);
    expect(notice({})).toContain("previous task still writes");
    expect(notice({ jobIteration: 2 })).toBeUndefined();
  });

  test("announces a new volume in the warnings, the report and the event log, and never returns", () => {
    const world = aWorld();
    world.create(withVolume("db", "data"));
    const elsewhere = withVolume("db", "data", { placement: { Constraints: ["node.id==n2"] } });
    expect(volumeWarnings(world.view, world.service("db").spec)).toEqual([]);
    expect(volumeWarnings(world.view, elsewhere)).toEqual([
      expect.stringContaining("volume data is on host-n1, which fails the constraint filter"),
    ]);

    world.setAvailability("n1", "drain");
    const notice = "starts on a new, empty volume data on host-n2; its data is on host-n1";
    const decision = expect.stringContaining('"shoal volume accept data --node host-n2"');
    expect(world.notes("db")).toEqual([expect.stringContaining(notice), decision]);
    const task = world.newest("db");
    const object = { ...task, status: { ...task.status, state: "assigned" as const } };
    const change = { index: 1, kind: "update", table: "task", id: task.id, object } as const;
    const build = createEntryBuilder();
    expect([build(change)?.text, build(change)]).toEqual([notice, undefined]);

    world.setAvailability("n1", "active");
    world.update("db");
    expect(world.nodesOf("db")).toEqual(["n2"]);
    expect(world.notes("db")).toEqual([
      expect.stringContaining("left data behind in volume data on host-n1"),
    ]);
    world.setAvailability("n3", "drain");
    world.setAvailability("n2", "drain");
    expect(world.nodesOf("db")).toEqual([]);
    expect(world.newest("db").status.err).toEndWith("(shoal volume accept data --node host-n1)");
    world.setAvailability("n1", "drain");
    expect(() => world.accept("n1.data")).toThrow("would start on another without the data");
    world.setAvailability("n1", "active");
    world.accept("n1.data");
    expect([world.nodesOf("db"), world.notes("db")]).toEqual([["n1"], []]);
  });

  test("returns to its volume if it becomes stateful after a time without one", () => {
    const world = aWorld();
    world.create(withVolume("db", "data"));
    world.crowd("n1");
    world.update("db", () => aServiceSpec("db", { replicas: 1 }));
    expect(world.nodesOf("db")).not.toEqual(["n1"]);
    world.update("db", () => withVolume("db", "data", { labels: STATEFUL }));
    expect(world.nodesOf("db")).toEqual(["n1"]);
  });

  test("does not become the writer of a copy that it has got while it only read", () => {
    const world = aWorld();
    world.apply({
      type: "update",
      table: "cluster",
      id: "cluster",
      set: { level: IDENTITY_LEVEL },
    });
    const reader = withVolume("db", "data");
    reader.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "volume", Source: "data", Target: "/data", ReadOnly: true },
    ];
    world.create(withVolume("db", "data"));
    world.update("db", () => reader);
    world.setAvailability("n1", "drain");
    world.setAvailability("n1", "active");
    const check = () =>
      refuseUnwrittenCopy(
        world.view,
        withVolume("db", "data", { labels: STATEFUL }),
        world.service("db"),
      );
    expect(check).toThrow("while db has its data on");
    world.accept(`${world.nodesOf("db")[0]}.data`);
    expect(check).not.toThrow();
  });

  test("that only reads has an alert while it lacks the writer's data, and returns to that", () => {
    const world = aWorld();
    world.apply({
      type: "update",
      table: "cluster",
      id: "cluster",
      set: { level: IDENTITY_LEVEL },
    });
    const reader = withVolume("web", "data");
    reader.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "volume", Source: "data", Target: "/data", ReadOnly: true },
    ];
    world.create(withVolume("db", "data", { labels: STATEFUL }));
    world.create(reader);
    const alerts = () =>
      findUndecided(world.view, world.view.volumes()).map(({ service }) => service.spec.Name);
    for (const _outage of [1, 2]) {
      world.setState("n1", "down");
      expect([world.nodesOf("web").includes("n2"), alerts()]).toEqual([true, ["web"]]);
      world.setState("n1", "ready");
      expect([world.nodesOf("web"), alerts()]).toEqual([["n1"], []]);
    }
  });

  describe("a service that is added while the node of the volume it shares is down", () => {
    function addWorker(Constraints: string[] = [], follower?: ServiceSpec) {
      const world = aWorld();
      const set = { level: IDENTITY_LEVEL };
      world.apply({ type: "update", table: "cluster", id: "cluster", set });
      world.create(withVolume("db", "data", { labels: STATEFUL }));
      world.setState("n1", "down");
      const worker = withVolume("worker", "data");
      worker.TaskTemplate.Placement = { Constraints };
      world.create(worker);
      if (follower) world.create(follower);
      world.setState("n1", "ready");
      return { world, alerts: () => findUndecided(world.view, world.view.volumes()) };
    }

    test("has an alert, whose advice takes it to the data", () => {
      const { world, alerts } = addWorker();
      expect(alerts().map(({ fix }) => fix)).toEqual([
        expect.stringContaining("shoal volume accept data --node host-n1 --force"),
      ]);
      const copy = world.view.volume("n1.data") ?? expect.unreachable();
      const options = { newId: "new", isForced: true, isAllowed: () => true };
      world.apply(...planAcceptance(world.view, copy, options).actions);
      expect([world.nodesOf("worker"), alerts()]).toEqual([["n1"], []]);
    });

    test("takes along a service that has followed it", () => {
      const { world, alerts } = addWorker([], withVolume("second", "data"));
      expect(alerts().map(({ service }) => service.spec.Name)).toEqual(["worker", "second"]);
      const copy = world.view.volume("n1.data") ?? expect.unreachable();
      const options = { newId: "new", isForced: true, isAllowed: () => true };
      world.apply(...planAcceptance(world.view, copy, options).actions);
      expect([world.nodesOf("second"), alerts()]).toEqual([["n1"], []]);
    });

    test("has none if its constraints exclude that node", () => {
      const { world, alerts } = addWorker(["node.id!=n1"]);
      expect([world.nodesOf("worker").length, alerts()]).toEqual([1, []]);
    });
  });

  test.each(
    ["n1", "n2", "n3"].flatMap(
      (id) =>
        [
          [id, "volume"],
          [id, "bound directory"],
        ] as const,
    ),
  )("that is new joins the writer on %s, not other readers of the %s", (id, kind) => {
    const world = aWorld();
    const level = IDENTITY_LEVEL;
    world.apply({ type: "update", table: "cluster", id: "cluster", set: { level } });
    const reader = (name: string, replicas: number) => {
      const spec = withVolume(name, "data", { replicas });
      const mount = { Type: "volume", Source: "data", Target: "/data", ReadOnly: true };
      spec.TaskTemplate.ContainerSpec.Mounts = [mount];
      return spec;
    };
    world.create(reader("web", 3));
    world.create(withVolume("app", "data", { placement: { Constraints: [`node.id==${id}`] } }));
    const set = { hasDevice: true } as const;
    for (const copy of kind === "volume" ? [] : world.view.volumes())
      world.apply({ type: "update", table: "volume", id: copy.id, set });
    world.create(reader("backup", 1));
    expect(world.nodesOf("backup")).toEqual([id]);
  });

  function aProject() {
    const world = aWorld();
    const stack = {
      id: "s",
      spec: { Name: "s" },
      revisions: [{ model: { services: [], keepsReplicas: true } }],
    };
    world.apply(
      { type: "update", table: "cluster", id: "cluster", set: { level: IDENTITY_LEVEL } },
      { type: "create", table: "stack", object: stack as never },
    );
    return world;
  }

  function projectReader(options: ServiceOptions) {
    const spec = withVolume("web", "data", { ...options, labels: { [STACK_LABEL]: "s" } });
    const mount = { Type: "volume", Source: "data", Target: "/data", ReadOnly: true };
    spec.TaskTemplate.ContainerSpec.Mounts = [mount];
    return spec;
  }

  test("of a project's reader joins a writer whose node was paused when the reader started", () => {
    const world = aProject();
    world.create(withVolume("app", "data", { placement: { Constraints: ["node.id==n2"] } }));
    world.setAvailability("n2", "pause");
    world.create(projectReader({ replicas: 2 }));
    expect(world.nodesOf("web")).toEqual(["n1", "n3"]);
    world.setAvailability("n2", "active");
    expect(world.nodesOf("web")).toEqual(["n2", "n2"]);
  });

  test.each(["drained", "down"])(
    "of a project's reader follows the writer off a %s node",
    (how) => {
      const world = aProject();
      world.create(withVolume("app", "data"), projectReader({ replicas: 3 }));
      expect(world.nodesOf("web")).toEqual(["n1", "n1", "n1"]);
      if (how === "down") world.setState("n1", "down");
      else world.setAvailability("n1", "drain");
      const [nodeId] = world.nodesOf("app");
      expect(world.nodesOf("web")).toEqual([nodeId, nodeId, nodeId]);
      const ids = () => runningTasks(world.view, world.service("web").id).map(({ id }) => id);
      const before = ids();
      if (how === "down") world.setState("n1", "ready");
      else world.setAvailability("n1", "active");
      expect([world.nodesOf("app"), ids()]).toEqual([[nodeId], before]);
    },
  );

  test("of a project's readers with a host port is not restarted when the writer's node returns", () => {
    const world = aProject();
    world.create(withVolume("app", "data", { placement: { Constraints: ["node.id==n2"] } }));
    world.setAvailability("n2", "pause");
    const port = {
      Protocol: "tcp",
      TargetPort: 80,
      PublishedPort: 80,
      PublishMode: "host",
    } as const;
    world.create(projectReader({ replicas: 2, ports: [port] }));
    const ids = () => runningTasks(world.view, world.service("web").id).map(({ id }) => id);
    const before = ids();
    world.setAvailability("n2", "active");
    expect([before.length, ids()]).toEqual([2, before]);
  });

  test("may return to a volume that it only reads", () => {
    const world = aWorld();
    const spec = withVolume("web", "static");
    spec.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "volume", Source: "static", Target: "/s", ReadOnly: true },
    ];
    world.setAvailability("n3", "drain");
    world.create(spec);
    world.setAvailability("n1", "drain");
    world.setAvailability("n1", "active");
    world.setAvailability("n2", "drain");
    world.update("web");
    expect([world.nodesOf("web"), world.notes("web")]).toEqual([["n1"], []]);
  });

  test.each([
    [IDENTITY_LEVEL, "n2"],
    [VOLUMES_LEVEL, "n1"],
  ])("at feature level %i, runs on %s after its first node has returned", (level, nodeId) => {
    const world = aWorld();
    world.apply({ type: "update", table: "cluster", id: "cluster", set: { level } });
    world.create(withVolume("db", "data"));
    world.setState("n1", "down");
    expect(world.nodesOf("db")).toEqual(["n2"]);
    world.setState("n1", "ready");
    world.update("db");
    expect(world.nodesOf("db")).toEqual([nodeId]);
  });
});

describe("services", () => {
  test.each(["removed", "scaled to 0"])("wait for the writer of one that is %s", (how) => {
    const world = aWorld();
    world.create(withVolume("db", "data"));
    const { id, spec } = world.service("db");
    const change: StoreAction =
      how === "removed"
        ? { type: "remove", table: "service", id }
        : { type: "update", table: "service", id, set: { spec: withReplicas(0)(spec) } };
    world.apply(change, world.creation(withVolume("postgres", "data")));
    expect([world.nodesOf("postgres"), world.copyWritersMax()]).toEqual([["n1"], 1]);
  });

  test("that share a volume start on one node, and move together", () => {
    const world = aWorld();
    world.create(withVolume("app", "files"), withVolume("proxy", "files"));
    expect([world.nodesOf("app"), world.nodesOf("proxy")]).toEqual([["n1"], ["n1"]]);
    world.setAvailability("n1", "drain");
    expect(world.nodesOf("proxy")).toEqual(world.nodesOf("app"));
    world.create(withVolume("migrate", "files", { job: { total: 1, max: 1 } }));
    expect([world.newest("migrate").nodeId]).toEqual(world.nodesOf("app"));
  });

  test("spread their replicas, which then keep their own copies", () => {
    const world = aWorld();
    world.create(withVolume("web", "cache"));
    world.update("web", (spec) => ({ ...spec, Mode: { Replicated: { Replicas: 3 } } }));
    expect([world.nodesOf("web"), world.notes("web")]).toEqual([["n1", "n2", "n3"], []]);
    world.update("web");
    expect([world.nodesOf("web"), world.notes("web")]).toEqual([["n1", "n2", "n3"], []]);
  });

  test("find a volume that a user has prepared", () => {
    const world = aWorld();
    world.apply(putVolume(world.view, aNode({ id: "n3" }), "data", {}));
    world.create(withVolume("db", "data"));
    expect(world.nodesOf("db")).toEqual(["n3"]);
  });
});

describe("a service to which docker stack deploy gives another's volume", () => {
  const NFS = (Source: string) => ({
    DriverConfig: { Options: { type: "nfs", o: "addr=nas", device: `:/${Source}` } },
  });
  const STORAGE = [
    ["local", () => ({})],
    ["network", NFS],
  ] as const;

  /** Starts `db` on the volume `data`. `send` is a request of a deployment that began after that. */
  function aStack(labels: Record<string, string>, options: (name: string) => object = () => ({})) {
    const world = aWorld();
    const specOf = (name: string, volumes: string[], Image = "postgres:17") => {
      const spec = withVolume(name, "", { labels: { ...labels, [STACK_LABEL]: "shop" } });
      const Mounts = volumes.map((Source) => ({
        Type: "volume" as const,
        Source,
        Target: "/data",
        VolumeOptions: options(Source),
      }));
      Object.assign(spec.TaskTemplate.ContainerSpec, { Image, Mounts });
      return spec;
    };
    world.create(specOf("db", ["data"]));
    const deployment = (isByHand = false) => {
      const deploymentId = crypto.randomUUID();
      return (...args: Parameters<typeof specOf>) => {
        const spec = specOf(...args);
        const nowMs = world.nowMs();
        const waits = withTakeovers(world.view, spec, { deploymentId, isByHand, nowMs });
        const old = world.view.serviceByName(spec.Name);
        if (!old)
          return world.apply(createServiceAction(world.view, spec.Name, spec, nowMs, waits));
        const change = { version: old.version, nowMs, waits };
        return world.apply(updateAction(world.view, old, spec, change));
      };
    };
    const running = (name: string) =>
      runningTasks(world.view, world.service(name).id).flatMap(({ spec }) =>
        (spec.ContainerSpec.Mounts ?? []).map(({ Source }) => Source),
      );
    return { world, deployment, running, specOf };
  }

  test("a new name waits instead of starting on an empty volume that is named after it", () => {
    const own = ["{{.Service.Name}}-data"];
    const { world, deployment, running } = aStack(STATEFUL);
    deployment()("db", own);
    world.wait();
    const both = deployment();
    both("second", own, "postgres:17");
    both("db", own);
    world.wait();
    expect(running("second")).toEqual(own);
    world.apply({ type: "remove", table: "service", id: world.service("second").id });
    deployment()("pg", own, "postgis:17");
    world.apply({ type: "remove", table: "service", id: world.service("db").id });
    world.wait();
    deployment()("pg", own);
    expect(running("pg")).toEqual([]);
    expect(findUndecided(world.view, world.view.volumes())).toMatchObject([
      { isWaiting: true, text: expect.stringContaining("without its volume db-data") },
    ]);
    deployment()("pg", ["db-data"]);
    world.wait();
    expect(running("pg")).toEqual(["db-data"]);
  });

  test.each(["before", "after"])("it also waits if the former name is stopped %s", (when) => {
    const own = ["{{.Service.Name}}-data"];
    const { world, deployment, running, specOf } = aStack(STATEFUL);
    deployment()("db", own);
    world.wait();
    if (when === "after") deployment()("pg", own);
    const [db, nowMs] = [world.service("db"), world.nowMs()];
    const stopped = { ...specOf("db", own), Mode: { Replicated: { Replicas: 0 } } };
    const waits = withTakeovers(world.view, stopped, { nowMs });
    world.apply(updateAction(world.view, db, stopped, { version: db.version, nowMs, waits }));
    if (when === "before") deployment()("pg", own);
    world.wait();
    expect(running("pg")).toEqual([]);
    const both = deployment();
    both("pg", own);
    both("db", own);
    world.wait();
    expect(running("pg")).toEqual(own);
  });

  test("a former name that comes back does not return to the copy that its successor leaves", () => {
    const { world, deployment } = aStack({});
    const [home = ""] = world.nodesOf("db");
    world.apply({ type: "remove", table: "service", id: world.service("db").id });
    deployment()("pg", ["data"]);
    world.wait();
    const send = deployment();
    send("db", ["data"]);
    world.setState(home, "down");
    world.wait();
    const present = world.nodesOf("pg");
    world.setState(home, "ready");
    send("pg", []);
    world.wait();
    expect(present).not.toContain(home);
    expect(world.nodesOf("db")).toEqual(present);
    expect(findUndecided(world.view, world.view.volumes())).toMatchObject([
      { text: expect.stringContaining("db.1 left data behind") },
    ]);
  });

  describe.each(STORAGE)("on %s storage", (_, options) => {
    test("a rollback to a volume that the service has shared does not wait", () => {
      const { world, deployment, running, specOf } = aStack({}, options);
      const both = deployment();
      both("db", ["data"]);
      both("worker", ["data"]);
      world.wait();
      deployment()("db", ["other"]);
      world.wait();
      const [db, spec, nowMs] = [world.service("db"), specOf("db", ["data"]), world.nowMs()];
      expect(automaticRollbackObstacle(world.view, { ...db, previousSpec: spec })).toBeUndefined();
      const waits = withTakeovers(world.view, spec, { isRollback: true, nowMs });
      world.apply(updateAction(world.view, db, spec, { version: db.version, nowMs, waits }));
      world.wait();
      expect([running("worker"), running("db")]).toEqual([["data"], ["data"]]);
    });

    test.each([STATEFUL, {}])(
      "a rollback to a volume that has passed to another service waits (%j)",
      (labels) => {
        const { world, deployment, running, specOf } = aStack(labels, options);
        const send = deployment();
        send("db", ["other"]);
        send("pg", ["data"]);
        world.wait();
        const [db, spec, nowMs] = [world.service("db"), specOf("db", ["data"]), world.nowMs()];
        const request = { isRollback: true, nowMs };
        const waits = withTakeovers(world.view, spec, request);
        world.apply(updateAction(world.view, db, spec, { version: db.version, nowMs, waits }));
        world.wait();
        expect([running("pg"), running("db").includes("data")]).toEqual([["data"], false]);
        expect(findUndecided(world.view, world.view.volumes())).toMatchObject([
          { isWaiting: true, fix: expect.stringContaining("docker service rm pg") },
        ]);
      },
    );

    test.each([
      ["another program", {}, "timescale:2"],
      ["a stateful service", STATEFUL, "postgres:17"],
    ])("%s waits however late the other request is", (_name, labels, image) => {
      const { world, deployment, running } = aStack(labels, options);
      const former = world.newest("db").id;
      deployment()("pg", ["data"], image);
      for (let minutes = 0; minutes < 20; minutes += 1) world.wait();
      const send = deployment();
      send("pg", ["data"], image);
      expect(running("pg")).toEqual([]);
      expect(findUndecided(world.view, world.view.volumes())).toMatchObject([
        { isWaiting: true, fix: expect.stringContaining("docker service rm db") },
      ]);
      send("db", []);
      const { status } = world.view.task(former) ?? expect.unreachable();
      expect(status.state).toBe("shutdown");
      expect(running("pg")).toEqual(["data"]);
      expect(world.newest("pg").status.atMs).toBeGreaterThanOrEqual(status.atMs);
    });

    test.each(["before", "after"])(
      "an automatic rollback %s the request does not end the wait",
      (when) => {
        const { world, deployment, running, specOf } = aStack(STATEFUL, options);
        const [db, nowMs] = [world.service("db"), world.nowMs()];
        const crashing = specOf("db", ["data"], "crashing");
        crashing.UpdateConfig = { ...crashing.UpdateConfig, FailureAction: "rollback" };
        world.propose(updateAction(world.view, db, crashing, { version: db.version, nowMs }));
        const send = deployment();
        if (when === "before") world.wait();
        send("pg", ["data"]);
        world.wait();
        expect(world.service("db").updateStatus?.state).toBe("rollback_completed");
        expect([running("pg"), running("db")]).toEqual([[], ["data"]]);
        send("db", ["data"]);
        expect(running("pg")).toEqual(["data"]);
      },
    );

    test.each([
      ["db", "pg"],
      ["pg", "db"],
    ])("only a file with both %s and %s ends the wait", (first, second) => {
      const { deployment, running } = aStack(STATEFUL, options);
      for (const name of ["pg", "db", "db", "pg", "db"]) {
        deployment()(name, ["data"]);
        expect([running("pg"), running("db")]).toEqual([[], ["data"]]);
      }
      const send = deployment();
      for (const name of [first, second]) send(name, ["data"]);
      expect([running("pg"), running("db")]).toEqual([["data"], ["data"]]);
    });

    test("a routine update of the former name does not end the wait", () => {
      const { world, deployment, running, specOf } = aStack(STATEFUL, options);
      deployment()("pg", ["data"]);
      deployment()("db", ["data"]);
      const update = (spec: ServiceSpec, isRollback = false) => {
        const [db, nowMs] = [world.service("db"), world.nowMs()];
        const request = { isRollback, nowMs };
        const waits = withTakeovers(world.view, spec, request);
        const change = { version: db.version, nowMs, waits };
        const actionOf = () => updateAction(world.view, db, spec, change);
        world.apply(isRollback ? rollbackAction(world.view, db, change) : actionOf());
        world.wait();
        return running("pg");
      };
      const { spec } = world.service("db");
      const forced = { ...spec, TaskTemplate: { ...spec.TaskTemplate, ForceUpdate: 1 } };
      const labelled = { ...spec, Labels: { ...spec.Labels, team: "a" } };
      for (const next of [spec, forced, labelled, specOf("db", ["data"], "postgres:18")])
        expect(update(next)).toEqual([]);
      expect(update(labelled, true)).toEqual([]);
      expect(findUndecided(world.view, world.view.volumes())[0]?.fix).toContain(
        "--label-add shoal.run-beside=pg db)",
      );
      expect(update({ ...spec, Labels: { ...spec.Labels, "shoal.run-beside": "pg" } })).toEqual([
        "data",
      ]);
      update(spec);
      expect(takeoverWait(world.view, world.newest("pg"))).toBeUndefined();
    });

    test("a file ends two waits even if it sends the writer between them", () => {
      const { deployment, running } = aStack(STATEFUL, options);
      for (const names of [
        ["pg", "side"],
        ["pg", "db", "side"],
      ]) {
        const send = deployment();
        for (const name of names) send(name, ["data"]);
      }
      expect(["pg", "db", "side"].flatMap(running)).toEqual(["data", "data", "data"]);
    });

    test.each(["a file", "a command"])("the former name waits if %s scales it up", (how) => {
      const { world, deployment, running, specOf } = aStack(STATEFUL, options);
      const send = deployment();
      send("pg", ["data"]);
      const [db, nowMs] = [world.service("db"), world.nowMs()];
      const stopped = { ...specOf("db", ["data"]), Mode: { Replicated: { Replicas: 0 } } };
      world.apply(updateAction(world.view, db, stopped, { version: db.version, nowMs }));
      world.wait();
      deployment(how === "a command")("db", ["data"]);
      world.wait();
      expect([running("pg"), running("db")]).toEqual([["data"], []]);
    });

    test.each([
      ["waits", [], []],
      ["runs if one file has had both", ["db"], ["data"]],
    ])("a stopped name beside another program %s", (_name, also, expected) => {
      const { world, deployment, running, specOf } = aStack(STATEFUL, options);
      const send = deployment();
      for (const name of ["pg", ...also]) send(name, ["data"], `${name}:1`);
      for (const Replicas of [0, 1]) {
        const [db, nowMs] = [world.service("db"), world.nowMs()];
        const spec = { ...specOf("db", ["data"]), Mode: { Replicated: { Replicas } } };
        const waits = withTakeovers(world.view, spec, { nowMs });
        world.apply(updateAction(world.view, db, spec, { version: db.version, nowMs, waits }));
        world.wait();
      }
      expect([running("pg"), running("db")]).toEqual([["data"], expected]);
    });

    test.each(["a rollback", "the former file"])(
      "the next writer keeps waiting if %s ends an update that has stopped no task",
      (how) => {
        const { world, deployment, running, specOf } = aStack({}, options);
        const change = (spec: ServiceSpec, request: object) => {
          const [db, nowMs] = [world.service("db"), world.nowMs()];
          const waits = withTakeovers(world.view, spec, { ...request, nowMs });
          world.apply(updateAction(world.view, db, spec, { version: db.version, nowMs, waits }));
        };
        const [pg, nowMs] = [specOf("pg", ["data"]), world.nowMs()];
        const stuck = specOf("db", ["other"]);
        pg.Labels = { ...pg.Labels, ...STATEFUL };
        stuck.UpdateConfig = { ...stuck.UpdateConfig, Order: "start-first" };
        stuck.TaskTemplate.Placement = { Constraints: ["node.id==none"] };
        change(stuck, { deploymentId: "second" });
        const waits = withTakeovers(world.view, pg, { deploymentId: "second", nowMs });
        world.apply(createServiceAction(world.view, "pg", pg, nowMs, waits));
        expect([running("db"), running("pg")]).toEqual([["data"], []]);
        if (how === "a rollback") change(specOf("db", ["data"]), { isRollback: true });
        else deployment()("db", ["data"]);
        world.wait();
        expect([running("db"), running("pg")]).toEqual([["data"], []]);
        expect(findUndecided(world.view, world.view.volumes())).toMatchObject([
          { isWaiting: true, fix: expect.stringContaining("docker service rm pg") },
        ]);
        change(specOf("db", ["data"], "postgres:18"), {});
        world.wait();
        expect([running("db"), running("pg")]).toEqual([["data"], []]);
        const both = deployment();
        for (const name of ["pg", "db"]) both(name, ["data"]);
        expect([running("db"), running("pg")]).toEqual([["data"], ["data"]]);
      },
    );

    test.each([[["up"]], [["data"]]])(
      "having shared %j with another program does not let a former name return",
      (shared) => {
        const { world, deployment, running } = aStack(STATEFUL, options);
        const scale = (Replicas: number) => {
          const [old, nowMs] = [world.service("db"), world.nowMs()];
          const spec = { ...old.spec, Mode: { Replicated: { Replicas } } };
          const waits = withTakeovers(world.view, spec, { nowMs });
          world.apply(updateAction(world.view, old, spec, { version: old.version, nowMs, waits }));
          world.wait();
        };
        const both = deployment();
        both("db", ["data", "up"]);
        both("pg", shared, "busybox");
        scale(0);
        deployment()("pg", ["data"]);
        scale(1);
        expect([running("db"), running("pg")]).toEqual([[], ["data"]]);
      },
    );

    test("services that ran together start again after an interrupted deployment", () => {
      const { world, deployment, running } = aStack(STATEFUL, options);
      const send = deployment();
      for (const name of ["pg", "db"]) send(name, ["data"]);
      deployment()("pg", ["data"]);
      for (const Replicas of [0, 1])
        for (const name of ["db", "pg"]) {
          const [old, nowMs] = [world.service(name), world.nowMs()];
          const spec = { ...old.spec, Mode: { Replicated: { Replicas } } };
          const waits = withTakeovers(world.view, spec, { nowMs });
          world.apply(updateAction(world.view, old, spec, { version: old.version, nowMs, waits }));
          world.wait();
        }
      expect([running("pg"), running("db")]).toEqual([["data"], ["data"]]);
    });

    test("two services can swap their volumes", () => {
      const { world, deployment, running } = aStack({}, options);
      deployment()("pg", ["spare"]);
      const send = deployment();
      send("pg", ["data"]);
      expect(running("pg")).not.toContain("data");
      send("db", ["spare"]);
      world.wait();
      expect([running("pg"), running("db")]).toEqual([["data"], ["spare"]]);
      expect(world.copyWritersMax()).toBeLessThanOrEqual(1);
    });
  });

  test.each([["db pg"], ["pg db"]])("both run if both are sent with it, as %s", (order) => {
    const { world, deployment } = aStack(STATEFUL);
    const send = deployment();
    for (const name of order.split(" ")) send(name, ["data"]);
    expect(world.nodesOf("pg")).toEqual(world.nodesOf("db"));
  });
});

describe("a stateful service", () => {
  const db = (volume: string, labels = {}) =>
    withVolume("db", volume, { replicas: 3, labels: { ...STATEFUL, ...labels } });

  test.each([PER_SLOT, "data"])("finds the volumes %s after it is recreated at once", (volume) => {
    const world = aWorld();
    world.crowd("n1");
    world.create(db(volume));
    const before = world.nodesOf("db");
    world.crowd("n2");
    world.crowd("n2");
    const removal = { type: "remove", table: "service", id: world.service("db").id } as const;
    world.apply(removal, world.creation(db(volume)));
    expect([world.nodesOf("db"), world.writersMax()]).toEqual([before, 1]);
  });

  test("waits for the node of its volume when it is recreated", () => {
    const world = aWorld();
    world.create(db(PER_SLOT));
    world.remove("db");
    world.setState("n1", "down");
    expect(volumeWarnings(world.view, db(PER_SLOT))).toEqual([
      expect.stringContaining("which is down, so a new task of db.1 will stay pending"),
    ]);
    world.create(db(PER_SLOT));
    expect(world.newest("db").status.err).toStartWith(
      "slot 1 is pinned to node host-n1, which is down",
    );
  });

  test("with on-node-removal=reschedule, starts elsewhere and says so when a node is removed", () => {
    const world = aWorld();
    world.create(db(PER_SLOT, { "shoal.stateful.on-node-removal": "reschedule" }));
    world.apply({ type: "remove", table: "node", id: "n1" });
    expect(world.nodesOf("db")).toHaveLength(3);
    expect(world.notes("db")).toEqual([
      expect.stringContaining("its data is on the removed node host-n1"),
      expect.stringContaining("db.1 left data behind in volume data-1 on host-n1"),
    ]);
  });

  test.each([{}, { "shoal.stateful.on-node-removal": "wait" }])(
    "waits for a user when a node is removed (labels: %j)",
    (labels) => {
      const world = aWorld();
      world.create(db(PER_SLOT, labels));
      world.apply({ type: "remove", table: "node", id: "n1" });
      expect(world.nodesOf("db")).toEqual(["n2", "n3"]);
      expect(world.newest("db").status.err).toStartWith("the node of slot 1 was removed");
      const slots = moveSlot(world.service("db"), 1, "n3");
      world.setSlots("db", slots);
      expect(world.newest("db").status.err).toContain("its volume data-1 is on the removed node");
      expect(volumeWarnings(world.view, db(PER_SLOT, labels))).toEqual([
        expect.stringContaining("a new task of db.1 will stay pending"),
      ]);
      world.setSlots("db", { ...slots, 1: { ...slots[1], mayLackData: true } });
      expect(world.nodesOf("db")).toEqual(["n3", "n2", "n3"]);
      expect(world.service("db").slots?.[1]).toEqual({ nodeId: "n3" });
    },
  );

  test("waits for a removed node's volume that it only reads", () => {
    const world = aWorld();
    const spec = withVolume("db", "data", { labels: STATEFUL });
    for (const mount of spec.TaskTemplate.ContainerSpec.Mounts ?? []) mount["ReadOnly"] = true;
    world.create(spec);
    world.apply({ type: "remove", table: "node", id: "n1" });
    expect(world.nodesOf("db")).toEqual([]);
    expect(findUndecided(world.view, world.view.volumes())).toMatchObject([
      { isWaiting: true, fix: expect.stringContaining("shoal slots move db 1") },
    ]);
  });

  test("does not follow a restored pin to a copy whose marker says that the slot has left", () => {
    const world = aWorld();
    world.create(withVolume("db", "data", { labels: STATEFUL }));
    world.apply({ type: "update", table: "volume", id: "n1.data", set: {}, unset: ["isUnlisted"] });
    const users = [{ serviceName: "db", slot: 1, hasLeft: true as const }];
    world.apply({ type: "update", table: "volume", id: "n1.data", set: { users } });
    expect(world.view.volume("n1.data")?.users).toEqual(users);
    world.update("db");
    expect(world.nodesOf("db")).toEqual([]);
    expect(world.newest("db").status.err).toContain("shoal volume accept data --node host-n1");
    world.accept("n1.data");
    expect(world.nodesOf("db")).toEqual(["n1"]);
  });

  const LEFT = { hasLeft: true, isAccepted: true } as const;
  const REPLACED = { stale: { reason: "replaced" } } as const;
  test.each([
    ["a replaced copy", {}, REPLACED],
    ["a replaced copy that it has left", LEFT, REPLACED],
    ["a copy that it has left", LEFT, {}],
  ])(
    "waits in a new cluster that knows only %s, until the current one is reported",
    (_, entry, state) => {
      const world = aWorld();
      const users = [{ serviceName: "db", slot: 1 }];
      const node = (id: string) => world.view.node(id) ?? expect.unreachable();
      const former = users.map((it) => ({ ...it, ...entry }));
      world.apply(putVolume(world.view, node("n2"), "data", { users: former, ...state }));
      world.create(withVolume("db", "data", { labels: STATEFUL }));
      expect(world.nodesOf("db")).toEqual([]);
      expect(world.newest("db").status.err).toContain("shoal volume accept data --node host-n2");
      world.apply(putVolume(world.view, node("n3"), "data", { users }));
      expect(world.nodesOf("db")).toEqual(["n3"]);
    },
  );

  test("starts slots that were pinned in advance on their nodes, in order", () => {
    const world = aWorld();
    world.create(withVolume("db", PER_SLOT, { replicas: 0, labels: STATEFUL }));
    world.setSlots("db", { 1: { nodeId: "n3", isNew: true }, 2: { nodeId: "n1", isNew: true } });
    world.setAvailability("n3", "drain");
    world.update("db", (spec) => ({ ...spec, Mode: { Replicated: { Replicas: 2 } } }));
    expect(world.nodesOf("db")).toEqual([]);
    world.setAvailability("n3", "active");
    expect(world.service("db").slots).toEqual({ 1: { nodeId: "n3" }, 2: { nodeId: "n1" } });
    expect(world.nodesOf("db")).toEqual(["n3", "n1"]);
  });

  test("stops and starts one slot, whatever its restart policy", () => {
    const world = aWorld();
    const options = { replicas: 3, labels: STATEFUL, restart: { Condition: "none" as const } };
    world.create(withVolume("db", PER_SLOT, options));
    const slots = world.service("db").slots ?? {};
    world.setSlots("db", { ...slots, 2: { ...slots[2], isStopped: true } });
    expect(world.nodesOf("db")).toEqual(["n1", "n3"]);
    expect(world.newest("db", 2).status.err).toContain("shoal slots start db 2");
    world.setSlots("db", slots);
    expect(world.nodesOf("db")).toEqual(["n1", "n2", "n3"]);
  });
});

describe.each<[string, ServiceOptions]>([
  ["a plain service", { restart: { Condition: "none" } }],
  ["a stateful service", { labels: STATEFUL }],
])("a fence on the volume of %s", (_title, options) => {
  const fenced = () => {
    const world = aWorld();
    world.create(withVolume("db", "data", options));
    world.apply(fence("n1", "data"));
    return world;
  };

  test("stops its task, holds new users, and lets them start there afterwards", () => {
    const world = fenced();
    world.create(withVolume("reader", "data"));
    expect(liveTasks(world.view, world.service("db").id)).toEqual([]);
    for (const name of ["db", "reader"]) {
      expect(world.newest(name).status.err).toContain("shoal operation cancel op");
    }
    world.apply(END_FENCE);
    expect([world.nodesOf("db"), world.nodesOf("reader")]).toEqual([["n1"], ["n1"]]);
  });

  test("names the present service in the advice for a restore that failed before a rename", () => {
    const world = fenced();
    const restore = { args: "former --slot 1", snapshotId: "4f2a91c0" };
    const stale = { reason: "incomplete", restore } as const;
    world.apply(putVolume(world.view, aNode({ id: "n1" }), "data", { stale }), END_FENCE);
    expect(world.newest("db").status.err).toContain("restore db --slot 1 --snapshot 4f2a91c0");
  });

  test("keeps its task waiting if a restore leaves the copy incomplete", () => {
    const world = fenced();
    const node = aNode({ id: "n1" });
    world.apply(
      putVolume(world.view, node, "data", { stale: { reason: "incomplete" } }),
      END_FENCE,
    );
    expect(world.newest("db").status.err).toContain("repeat the restore");
    world.apply(putVolume(world.view, node, "data", {}));
    expect(world.nodesOf("db")).toEqual(["n1"]);
  });

  test("ends with a handover, after which the stale copy is never used", () => {
    const world = fenced();
    const move = { sourceId: "n1", target: aNode({ id: "n3" }), names: ["data"], newId: "moved" };
    world.apply(...handOver(world.view, move), END_FENCE);
    expect([world.nodesOf("db"), world.notes("db")]).toEqual([["n3"], []]);
    world.setAvailability("n2", "drain");
    world.remove("db");
    world.setAvailability("n3", "drain");
    world.create(withVolume("db", "data", options));
    expect(world.newest("db").status.state).toBe("pending");
  });
});

describe("a restored replica that is not stateful", () => {
  const details = {
    kind: "restore",
    serviceId: "s1",
    serviceName: "db",
    policy: { repository: "/backups" },
  } as RestoreDetails;
  const aRestore = (sourceId: string, nodeId: string) => {
    const world = aWorld();
    world.create(withVolume("db", "data"));
    const copyOn = (id: string) => ({ nodeId: id, name: "data" });
    const locks = [...new Set([sourceId, nodeId])].map(copyOn).map(volumeLock);
    const object = { id: "op", details, title: "", message: "", locks, fenced: [copyOn(nodeId)] };
    const slot = { slot: 1, key: "1", nodeId, sourceId, volumes: ["data"] };
    const start = () =>
      world.apply(
        { type: "create", table: "operation", object: { ...object, state: "running" } },
        putVolume(world.view, aNode({ id: nodeId }), "data", { stale: { reason: "incomplete" } }),
      );
    const finish = () => {
      world.apply(
        ...completeSlot(
          world.view,
          details,
          { ...slot, snapshotId: "1", snapshotAtMs: 1 },
          "restored",
        ),
      );
      world.apply({ type: "update", table: "operation", id: "op", set: { state: "done" } });
    };
    const nodesUp = () =>
      world.nodesOf("db").filter((id = "") => world.view.node(id)?.status.state === "ready");
    return { world, start, finish, nodesUp };
  };

  test("waits for the restore if its node fails meanwhile", () => {
    const { world, start, finish, nodesUp } = aRestore("n1", "n3");
    start();
    world.setState("n1", "down");
    expect(nodesUp()).toEqual([]);
    finish();
    expect(nodesUp()).toEqual(["n3"]);
  });

  test("leaves an empty volume on which it has started since the restore was planned", () => {
    const { world, start, finish, nodesUp } = aRestore("n1", "n3");
    world.setState("n1", "down");
    expect(nodesUp()).toEqual(["n2"]);
    start();
    finish();
    expect(nodesUp()).toEqual(["n3"]);
    expect(world.view.volume("n2.data")?.stale).toBeUndefined();
  });

  test.each(["n1", "n3"])(
    "on %s does not decide for those who have failed over to its copy",
    (target) => {
      const { world, start, finish, nodesUp } = aRestore("n1", target);
      world.setAvailability("n3", "drain");
      world.update("db", withReplicas(2));
      world.crowd("n1");
      world.create(withVolume("sidecar", "data"));
      expect(world.nodesOf("sidecar")).toEqual(["n2"]);
      world.setState("n2", "down");
      expect(nodesUp()).toEqual(["n1", "n1"]);
      world.setAvailability("n3", "active");
      start();
      finish();
      world.setState("n2", "ready");
      expect([nodesUp(), world.nodesOf("sidecar")]).toEqual([[target, target], [target]]);
      for (const name of ["db", "sidecar"])
        expect(world.notes(name).at(-1)).toContain("left data behind in volume data on host-n2");
    },
  );

  // `restore --all` takes a copy without a backup for a new one, and would replace it after a deliberate return.
  test("leaves its former copy marked as backed up, and unused after a scale-up", () => {
    const { world, start, finish, nodesUp } = aRestore("n2", "n2");
    const lastBackup = { atMs: 1, snapshotId: "1" };
    world.apply({ type: "update", table: "volume", id: "n1.data", set: { lastBackup } });
    world.setAvailability("n3", "drain");
    for (const count of [2, 1]) world.update("db", withReplicas(count));
    world.setState("n1", "down");
    start();
    finish();
    world.setState("n1", "ready");
    world.update("db", withReplicas(2));
    expect(nodesUp()).toEqual(["n2", "n2"]);
    expect(world.view.volume("n1.data")?.lastBackup).toEqual(lastBackup);
  });

  test("keeps a service that shares its volume, but has failed over by way of another node", () => {
    const { world, start, finish, nodesUp } = aRestore("n3", "n3");
    world.create(withVolume("sidecar", "data"));
    world.update("db", withReplicas(2));
    world.setState("n1", "down");
    expect(nodesUp()).toEqual(["n3", "n2"]);
    expect(world.nodesOf("sidecar")).toContain("n2");
    world.setState("n2", "down");
    start();
    finish();
    for (const id of ["n1", "n2"]) world.setState(id, "ready");
    expect([nodesUp(), world.nodesOf("sidecar")]).toEqual([["n3", "n3"], ["n3"]]);
  });

  test.each(["during", "after"])(
    "keeps the restored copy if its first node returns %s the restore",
    (when) => {
      const { world, start, finish, nodesUp } = aRestore("n2", "n2");
      world.create(withVolume("sidecar", "data"));
      world.setState("n1", "down");
      start();
      if (when === "during") world.setState("n1", "ready");
      finish();
      world.setState("n1", "ready");
      expect(world.nodesOf("sidecar")).toEqual(["n2"]);
      expect(nodesUp()).toEqual(["n2"]);
    },
  );
});

describe("services that are connected through volumes", () => {
  const reader = (options: ServiceOptions = {}) => {
    const spec = withVolume("web", "shop", { labels: IN_STACK, ...options });
    const mountOf = (Source: string) => ({
      Type: "volume",
      Source,
      Target: `/${Source}`,
      ReadOnly: true,
    });
    spec.TaskTemplate.ContainerSpec.Mounts = ["shop", "blog"].map(mountOf);
    return spec;
  };
  const IN_STACK = { [STACK_LABEL]: "s" };
  const on = (id: string) => ({ placement: { Constraints: [`node.id==${id}`] } });
  const writer = (name: string, options: ServiceOptions = {}) =>
    withVolume(name, name, { labels: IN_STACK, ...options });
  const nodesOfAll = (world: ReturnType<typeof aWorld>) =>
    ["shop", "blog", "web"].flatMap(world.nodesOf);

  test("start on one node", () => {
    const world = aWorld();
    world.create(writer("shop"), writer("blog"), reader());
    expect(nodesOfAll(world)).toEqual(["n1", "n1", "n1"]);
    expect(splitVolumeWarnings(world.view, "s")).toEqual([]);
  });

  test("start on the node that the last of them needs", () => {
    const world = aWorld();
    world.create(writer("shop"), writer("blog"), reader(on("n3")));
    expect(nodesOfAll(world)).toEqual(["n3", "n3", "n3"]);
  });

  test("join the data of one that already runs", () => {
    const world = aWorld();
    world.create(writer("shop"));
    world.crowd("n1");
    world.create(writer("blog"), reader());
    expect(nodesOfAll(world)).toEqual(["n1", "n1", "n1"]);
  });

  test("get a warning if their constraints or their data separate them", () => {
    const world = aWorld();
    world.create(writer("shop", on("n1")), writer("blog", on("n2")), reader());
    expect(splitVolumeWarnings(world.view, "s")).toEqual([
      expect.stringContaining("services blog, shop, web share volumes, but no node meets"),
      expect.stringContaining("service web cannot see all the data that it shares"),
    ]);
  });

  test("start on one node if the volume is in memory", () => {
    const world = aWorld();
    const specs = ["php", "web"].map((name) => {
      const spec = withVolume(name, "sock", { labels: IN_STACK });
      const VolumeOptions = { DriverConfig: { Options: { type: "tmpfs", device: "tmpfs" } } };
      for (const mount of spec.TaskTemplate.ContainerSpec.Mounts ?? [])
        Object.assign(mount, { VolumeOptions });
      return spec;
    });
    world.create(...specs);
    expect(["php", "web"].flatMap(world.nodesOf)).toEqual(["n1", "n1"]);
  });

  test.each([
    [{}, 1],
    [on("n1"), 0],
  ])("that share a host directory, with %j, get %d warnings", (options, count) => {
    const world = aWorld();
    const specs = ["app", "web"].map((name) => {
      const spec = writer(name, options);
      spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "bind", Source: "/srv/d", Target: "/d" }];
      return spec;
    });
    world.create(...specs);
    expect(splitVolumeWarnings(world.view, "s")).toHaveLength(count);
  });

  test.each([
    ["/srv/www", {}, 1],
    ["/srv/www", on("n1"), 0],
    ["/var/log", {}, 0],
  ])("that only read %s, with %j, get %d warnings", (Source, options, count) => {
    const [world, spec] = [aWorld(), writer("web", options)];
    spec.TaskTemplate.ContainerSpec.Mounts = [
      {
        Type: "bind",
        Source,
        Target: "/d",
        ReadOnly: true,
        BindOptions: { CreateMountpoint: true },
      },
    ];
    world.create(spec);
    expect(splitVolumeWarnings(world.view, "s")).toHaveLength(count);
  });

  test("get a warning if one is global", () => {
    const world = aWorld();
    const web = withVolume("web", "shop", { labels: IN_STACK });
    world.create(writer("shop"), { ...web, Mode: { Global: {} } });
    expect(splitVolumeWarnings(world.view, "s")).toEqual([
      expect.stringContaining("service web runs on several nodes"),
    ]);
  });

  test("get a warning if replicas spread", () => {
    const world = aWorld();
    world.create(writer("shop"), withVolume("web", "shop", { labels: IN_STACK, replicas: 2 }));
    expect(splitVolumeWarnings(world.view, "s")).toContainEqual(
      expect.stringContaining(
        "service web: replicas on another node than shop do not see its data",
      ),
    );
  });
});

test("replicas stay on their nodes when an image's volume gets a name", () => {
  const world = aWorld();
  world.create(aServiceSpec("cache", { replicas: 2 }));
  const before = world.nodesOf("cache");
  world.crowd("n1");
  world.update("cache", (spec) => mountingPaths(spec, ["/data"], []));
  expect(world.view.volumes()).toHaveLength(2);
  expect(world.nodesOf("cache")).toEqual(before);
});

test("replicas that take over volumes named after their slots find them, also two on one node", () => {
  const world = aWorld();
  const placement = { Constraints: ["node.id==n1"] };
  world.create(withVolume("db", PER_SLOT, { replicas: 2, labels: STATEFUL, placement }));
  world.update("db", withReplicas(0));
  world.create(withVolume("db2", PER_SLOT, { replicas: 2, labels: STATEFUL }));
  expect(world.nodesOf("db2")).toEqual(["n1", "n1"]);
});

test("scaling down to one replica keeps the first slot, even while its node is away", () => {
  const world = aWorld();
  world.create(withVolume("app", "data", { replicas: 2, labels: { "shoal.when-silent": "stay" } }));
  const [first = ""] = world.nodesOf("app");
  world.setState(first, "down");
  world.update("app", withReplicas(1));
  world.setState(first, "ready");
  expect(world.nodesOf("app")).toEqual([first]);
});
