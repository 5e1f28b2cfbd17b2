/** A recovery on new hosts, with all planners running together as on the leader. */
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { refuseOtherCluster } from "../../../agent/features/volumes/backups/restore-guards.ts";
import { replicasToRestore } from "../../../agent/features/volumes/backups/global-replicas.ts";
import { policyOf } from "../../fixtures/backups.ts";
import { planRestore } from "../../../agent/features/volumes/backups/restore-plan.ts";
import type { RestoreRequest } from "../../../agent/features/volumes/backups/restore-request.ts";
import { expect, test } from "bun:test";
import {
  replicaSeries,
  withoutSuperseded,
} from "../../../agent/features/volumes/backups/snapshot-tags.ts";
import {
  awaitsRecovery,
  beginRecovery,
  mapNodes,
  missingData,
  recoveryCaveats,
  releaseServices,
} from "../../../core/backups/recovery.ts";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import { lineageOf } from "../../../core/objects/recovery.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { putVolume } from "../../../core/operations/hand-over.ts";
import { distrustActions } from "../../../core/inventory/outdated-state.ts";
import { clusterBackupOperation } from "../../../core/orchestrator/scheduled-backups.ts";
import { nameOf } from "../../../core/scheduler/home.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import {
  anAgent,
  aNode,
  aServiceSpec,
  aState,
  runToQuiet,
  START_MS,
} from "../../fixtures/cluster.ts";

function withMount(spec: ServiceSpec, Type: string, Source: string): ServiceSpec {
  spec.TaskTemplate.ContainerSpec.Mounts = [{ Type, Source, Target: "/data" }];
  return spec;
}
const service = (name: string, labels: Record<string, string> = {}) =>
  aServiceSpec(name, { replicas: 1, labels });
const labelled = (node: NodeObject, Labels: Record<string, string>) => ({
  ...node,
  spec: { ...node.spec, Labels },
});

/** Runs the services on `old`, and begins their recovery on the nodes `fresh`. */
function aRecovery(
  specs: ServiceSpec[],
  { old = [aNode({ id: "o1" })], fresh = ["n1"], isRehearsal = false, volume = "data" } = {},
) {
  const cluster = aState({ nodes: old });
  const { view } = cluster;
  let nowMs = START_MS;
  const apply = (actions: StoreAction[]) => {
    expect(cluster.apply(actions, nowMs)).toBe(0);
    const options = { planners: PLANNERS, agent: anAgent(), isTogether: true };
    nowMs = runToQuiet(cluster, { ...options, nowMs, untilMs: nowMs + 60_000 });
  };
  apply(
    specs.map((spec) => ({ type: "create", table: "service", object: { id: spec.Name, spec } })),
  );
  const [first = expect.unreachable()] = old;
  apply([putVolume(view, first, volume, {})]);
  const request = { snapshotId: "", ...(isRehearsal && { isRehearsal: true as const }) };
  apply(beginRecovery(view, request, { selfId: "", managerIds: [], nowMs }));
  apply(fresh.map((id) => ({ type: "create", table: "node", object: aNode({ id }) })));
  apply(mapNodes(view));
  return {
    view,
    apply,
    propose: (actions: StoreAction[]) => cluster.apply(actions, nowMs),
    release: (withoutData: string[] = [], failed: string[] = []) =>
      apply(releaseServices(view, { withoutData, failed }, nowMs)),
    running: () =>
      view
        .tasks()
        .flatMap((it) => (it.status.state === "running" ? it.serviceName : []))
        .sort(),
  };
}

test("a step that a second command has planned earlier does not undo the release", () => {
  const { view, propose, release } = aRecovery([service("web")]);
  const outdated = mapNodes(view);
  release();
  propose(outdated);
  expect(view.cluster()?.recovery?.isRestoring).toBeUndefined();
});

test.each([{}, { "shoal.stateful": "true" }])(
  "with %j, a service starts without its volume only on request",
  (labels) => {
    const { view, release, running } = aRecovery([
      withMount(service("db", labels), "volume", "data"),
      service("web", { "shoal.depends-on": "db:healthy" }),
      service("other"),
    ]);
    expect(running()).toEqual([]);
    release();
    expect(running()).toEqual(["other"]);
    expect(missingData(view, view.service("db") ?? expect.unreachable())).toEqual([
      "volume data of host-o1",
    ]);
    expect(findUndecided(view, view.volumes()).map((it) => it.service.id)).toEqual(["db"]);
    release(["db"], ["db"]);
    expect(running()).toEqual(["other"]);
    release(["db"]);
    expect([running(), findUndecided(view, view.volumes())]).toEqual([["db", "other", "web"], []]);
  },
);

test("the volume of a slot that was scaled away is named, and so is autolock", () => {
  const spec = withMount(
    service("db", { "shoal.stateful": "true" }),
    "volume",
    "data{{.Task.Slot}}",
  );
  const withReplicas = (Replicas: number) => ({ ...spec, Mode: { Replicated: { Replicas } } });
  const { view, apply } = aRecovery([withReplicas(2)], { volume: "data2" });
  expect(recoveryCaveats(view)).toEqual([]);
  apply([{ type: "update", table: "service", id: "db", set: { spec: withReplicas(1) } }]);
  const unwanted = expect.stringMatching(/^volume data2 of host-o1 is not restored.* no backup$/);
  expect(recoveryCaveats(view)).toEqual([unwanted]);
  const cluster = view.cluster() ?? expect.unreachable();
  const set = { spec: { ...cluster.spec, EncryptionConfig: { AutoLockManagers: true } } };
  apply([{ type: "update", table: "cluster", id: cluster.id, set }]);
  expect(recoveryCaveats(view)).toEqual([
    unwanted,
    expect.stringContaining("docker swarm unlock-key"),
  ]);
});

test("a host directory counts as data, and a task that is never restarted still comes back", () => {
  const once = service("once");
  once.TaskTemplate.RestartPolicy = { Condition: "none" };
  const { release, running } = aRecovery([withMount(service("db"), "bind", "/srv/db"), once]);
  release();
  expect(running()).toEqual(["once"]);
});

test("former nodes pass their labels to their namesakes, and share the other hosts", () => {
  const old = ["a", "b", "c"].map((id, at) =>
    labelled(aNode({ id: `o${at + 1}` }), { zone: id, [id]: "1" }),
  );
  const [, b = expect.unreachable()] = old;
  old[1] = { ...b, description: aNode({ id: "n1" }).description ?? expect.unreachable() };
  const { view } = aRecovery([], { old, fresh: ["n1", "n2"] });
  expect(view.nodes().map((it) => [nameOf(it), it.spec.Labels])).toEqual([
    ["host-n1", { zone: "b", b: "1", c: "1" }],
    ["host-n2", { zone: "a", a: "1" }],
  ]);
});

test.each([false, true])("a cron job runs unless it is a rehearsal (%p)", (isRehearsal) => {
  const cron: ServiceSpec = {
    ...service("cron", { "shoal.schedule": "* * * * *" }),
    Mode: { ReplicatedJob: {} },
  };
  const { view, release } = aRecovery([cron], { isRehearsal });
  release();
  expect(
    [
      ...view.tasksByNode("n1"),
      ...view.standbysByService("cron").filter((it) => it.nodeId === "n1"),
    ].length > 0,
  ).toBe(!isRehearsal);
});

test("what former hosts save after their successors is no default", () => {
  const clusters = ["c", "c", "c~1", "c", "other", "c~5", "c~1"];
  const snapshots = clusters.map((id, atMs) => ({ id: `${atMs}`, atMs, tags: [`cluster=${id}`] }));
  expect(withoutSuperseded(snapshots, ["c", "c~1", "c~5"]).map(({ atMs }) => atMs)).toEqual([
    0, 1, 2, 4, 5,
  ]);
  expect(withoutSuperseded(snapshots, ["c"]), "an abandoned recovery hides nothing").toEqual(
    snapshots,
  );
});

test("one dump does not stand for two volumes", () => {
  const spec = withMount(service("db", { "shoal.backup.dump": "dump" }), "volume", "a");
  spec.TaskTemplate.ContainerSpec.Mounts?.push({ Type: "volume", Source: "b", Target: "/uploads" });
  const { release, running } = aRecovery([spec]);
  release();
  expect(running()).toEqual([]);
  release(["db"]);
  expect(running()).toEqual(["db"]);
});

test("another cluster's later snapshot is no default during a recovery", () => {
  const { view } = aRecovery([]);
  const [own = expect.unreachable(), other = expect.unreachable()] = [
    view.cluster()?.id,
    "staging",
  ].map((id, atMs) => ({
    id: `${atMs}`,
    atMs,
    tags: [`cluster=${id}`],
  }));
  expect(() => refuseOtherCluster(view, [own, other], other)).toThrow("is of another cluster");
});

test("a state from before another recovery does not choose the hosts that returned after it", () => {
  const { view, apply } = aRecovery([withMount(service("db", BACKUP), "volume", "data")]);
  apply([{ type: "update", table: "node", id: "n1", set: { level: OWN_LEVEL } }]);
  const { id = "", recovery = expect.unreachable() } = view.cluster() ?? {};
  const plan = (savedAtMs: number, clusterIds: string[]) => {
    apply([
      { type: "update", table: "cluster", id, set: { recovery: { ...recovery, savedAtMs } } },
    ]);
    const snapshots = clusterIds.map((clusterId, at) => {
      const content = { key: "1", volumes: ["data"], hostname: "h", operationId: "b", clusterId };
      const owner = { serviceName: "db", stack: undefined };
      const { tags } = replicaSeries(owner, { ...content, kind: "files" });
      return { id: `${at}`.repeat(64), atMs: 10 * at, tags };
    });
    const db = view.service("db") ?? expect.unreachable();
    return planRestore(view, { service: db, policy: policyOf(db), snapshots, isLostOnly: true });
  };
  const forked = [id, `${id}~5`, id];
  expect(plan(1, forked)).toMatchObject({
    slots: [],
    problems: [expect.stringMatching(/22222222, is of hosts that returned .* 11111111 /)],
  });
  const latest = { slots: [{ snapshotId: "2".repeat(64) }], problems: [] };
  expect(plan(15, forked), "a state of the returned hosts is a choice").toMatchObject(latest);
  expect(plan(1, [id, id, id])).toMatchObject(latest);
});

test("a volume that a reused host no longer has counts as missing", () => {
  const { view, apply, release, running } = aRecovery([withMount(service("db"), "volume", "data")]);
  const users = [{ serviceName: "db", slot: 1 }];
  apply([
    { type: "remove", table: "volume", id: "o1.data" },
    putVolume(view, view.node("n1") ?? expect.unreachable(), "data", { users }),
  ]);
  apply([{ type: "update", table: "volume", id: "n1.data", set: { loss: "missing" } }]);
  release();
  expect(running()).toEqual([]);
  release(["db"]);
  expect([running(), findUndecided(view, view.volumes())]).toEqual([["db"], []]);
});

const BACKUP = {
  "shoal.backup.repository": "/b",
  "shoal.backup.password-secret": "key",
  "shoal.stateful": "true",
};

test("a service that does without a shared volume does not give it up for another", () => {
  const { view, apply, release, running } = aRecovery(
    [service("db", BACKUP), service("app")].map((it) => withMount(it, "volume", "data")),
  );
  const users = ["db", "app"].map((serviceName) => ({ serviceName, slot: 1 }));
  const node = view.node("n1") ?? expect.unreachable();
  apply([
    { type: "remove", table: "volume", id: "o1.data" },
    putVolume(view, node, "data", { users }),
  ]);
  apply([{ type: "update", table: "volume", id: "n1.data", set: { loss: "missing" } }]);
  release(["app"], ["db"]);
  release();
  expect([running(), view.volume("n1.data")?.loss]).toEqual([[], "missing"]);
  release(["app", "db"]);
  expect(running()).toEqual(["app", "db"]);
});

test("a volume whose name has the node's in it is restored on a host of that name", () => {
  const spec = withMount(service("db", BACKUP), "volume", "data-{{.Node.Hostname}}");
  const { view, apply } = aRecovery([spec], { fresh: [], volume: "data-host-o1" });
  const { description = expect.unreachable() } = aNode({ id: "o1" });
  const object = { ...aNode({ id: "n1" }), level: OWN_LEVEL, description };
  apply([{ type: "create", table: "node", object }]);
  apply(mapNodes(view));
  const db = view.service("db") ?? expect.unreachable();
  const { tags } = replicaSeries(
    { serviceName: "db", stack: undefined },
    { key: "1", kind: "files", volumes: ["data-host-o1"], hostname: "host-o1", operationId: "b" },
  );
  const snapshots = [{ id: "1".repeat(64), atMs: 1, tags }];
  expect(
    planRestore(view, { service: db, policy: policyOf(db), snapshots, isLostOnly: true }),
  ).toMatchObject({
    slots: [{ nodeId: "n1", volumes: ["data-host-o1"] }],
    problems: [],
  });
});

test("two services give up a shared volume in one proposal", () => {
  const specs = ["a", "b"].map((name) => withMount(service(name), "volume", "data"));
  const { view, apply, running } = aRecovery(specs);
  // SQLite decodes new objects for each read.
  const reread = Object.assign(Object.create(view) as typeof view, {
    volumes: () => structuredClone(view.volumes()),
  });
  apply(releaseServices(reread, { withoutData: ["a", "b"], failed: [] }, START_MS));
  expect(running()).toEqual(["a", "b"]);
});

test("a global service does not miss what was restored on a new host that has failed since", () => {
  const spec = withMount({ ...service("agent"), Mode: { Global: {} } }, "volume", "data");
  const { view, apply } = aRecovery([spec]);
  const users = [{ serviceName: "agent", slot: 0 }];
  apply([putVolume(view, aNode({ id: "n1" }), "data", { users })]);
  const [copy = expect.unreachable()] = view.volumesByNode("n1");
  const { id = "", recovery = expect.unreachable() } = view.cluster() ?? {};
  const set = { recovery: { ...recovery, atMs: copy.createdAtMs - 1 } };
  apply([
    { type: "update", table: "cluster", id, set },
    { type: "remove", table: "node", id: "n1" },
  ]);
  expect(missingData(view, view.service("agent") ?? expect.unreachable())).toEqual([
    "volume data of host-o1",
  ]);
});

test.each([
  [["host-o1"], "host-o1"],
  [["host-o1", "host-n1"], "host-n1"],
])("a second recovery of a global service with snapshots of %j restores %s", (keys, key) => {
  const spec = withMount({ ...service("agent", BACKUP), Mode: { Global: {} } }, "volume", "data");
  delete spec.Labels?.["shoal.stateful"];
  const { view, apply } = aRecovery([spec]);
  const users = [{ serviceName: "agent", slot: 0 }];
  apply([putVolume(view, aNode({ id: "n1" }), "data", { users })]);
  apply(beginRecovery(view, { snapshotId: "" }, { selfId: "", managerIds: [], nowMs: START_MS }));
  apply([{ type: "create", table: "node", object: { ...aNode({ id: "m1" }), level: OWN_LEVEL } }]);
  apply(mapNodes(view));
  const agent = view.service("agent") ?? expect.unreachable();
  const snapshots = keys.map((key, at) => {
    const content = { key, volumes: ["data"], hostname: key, operationId: "b" };
    const owner = { serviceName: "agent", stack: undefined };
    const { tags } = replicaSeries(owner, { ...content, kind: "files" });
    return { id: `${at}`.repeat(64), atMs: at, tags };
  });
  expect(
    planRestore(view, { service: agent, policy: policyOf(agent), snapshots, isLostOnly: true }),
  ).toMatchObject({ slots: [{ key, nodeId: "m1" }], problems: [] });
  apply([putVolume(view, aNode({ id: "m1" }), "data", { users })]);
  expect(missingData(view, agent)).toEqual([]);
});

test.each([
  ["the first host's", "n1", "o1", ["o1", "n1"], "1"],
  ["a given-up host's", "n1", "o9", ["o9", "n1"], "1"],
  ["a given-up host's, twice,", "o9", "o9", ["o1"], "0"],
])(
  "with %s name, a host gets the latest global replica of its place",
  (_title, second, third, savers, expected) => {
    const spec = withMount({ ...service("agent", BACKUP), Mode: { Global: {} } }, "volume", "data");
    delete spec.Labels?.["shoal.stateful"];
    const { view, apply } = aRecovery([spec], { fresh: [second] });
    apply([
      putVolume(view, aNode({ id: second }), "data", {
        users: [{ serviceName: "agent", slot: 0 }],
      }),
    ]);
    apply(beginRecovery(view, { snapshotId: "" }, { selfId: "", managerIds: [], nowMs: START_MS }));
    const { description = expect.unreachable() } = aNode({ id: third });
    apply([
      {
        type: "create",
        table: "node",
        object: { ...aNode({ id: "m1" }), description, level: OWN_LEVEL },
      },
    ]);
    apply(mapNodes(view));
    const save = (id: string, generation: number, digit = `${generation}`) => {
      const [key, clusterId] = [`host-${id}`, lineageOf(view.cluster())[generation]];
      const content = { key, volumes: ["data"], hostname: key, operationId: "b", clusterId };
      const { tags } = replicaSeries(
        { serviceName: "agent", stack: undefined },
        { ...content, kind: "files" },
      );
      return { id: digit.repeat(64), atMs: generation, tags };
    };
    const snapshots = [save("o9", 0, "9"), ...savers.map((id, at) => save(id, at))];
    const agent = view.service("agent") ?? expect.unreachable();
    expect(
      planRestore(view, { service: agent, policy: policyOf(agent), snapshots, isLostOnly: true }),
    ).toMatchObject({
      slots: [{ snapshotId: expected.repeat(64), nodeId: "m1" }],
      problems: [],
    });
  },
);

test("a service that is created again still awaits the recovery, and starts with --without-data", () => {
  const spec = withMount(service("cache", { "shoal.stateful": "true" }), "volume", "data");
  const { view, apply, release, running } = aRecovery([spec]);
  release();
  apply([{ type: "remove", table: "service", id: "cache" }]);
  apply([{ type: "create", table: "service", object: { id: "again", spec } }]);
  release();
  expect([
    awaitsRecovery(view, view.service("again") ?? expect.unreachable()),
    running().length,
  ]).toEqual([true, 0]);
  release(["cache"]);
  expect(running()).toHaveLength(1);
});

test("a host that was replaced under its name needs no place of its own in a recovery", () => {
  const spec = withMount({ ...service("agent"), Mode: { Global: {} } }, "volume", "data");
  const { view, apply } = aRecovery([spec]);
  const users = [{ serviceName: "agent", slot: 0 }];
  const node = aNode({ id: "n1" });
  apply([node, { ...node, id: "removed" }].map((it) => putVolume(view, it, "data", { users })));
  apply(
    beginRecovery(view, { snapshotId: "" }, { selfId: "", managerIds: [], nowMs: START_MS + 1e6 }),
  );
  apply([{ type: "create", table: "node", object: aNode({ id: "m1" }) }]);
  apply(mapNodes(view));
  const agent = view.service("agent") ?? expect.unreachable();
  expect(missingData(view, agent)).toContain("volume data of host-n1");
  apply([putVolume(view, aNode({ id: "m1" }), "data", { users })]);
  expect(missingData(view, agent)).toEqual([]);
});

test.each([false, true])(
  "a global service waits for a host that was removed earlier only if it was held then (%p)",
  (wasHeld) => {
    const spec = withMount({ ...service("agent", BACKUP), Mode: { Global: {} } }, "volume", "data");
    const { view, apply, release } = aRecovery([spec]);
    if (!wasHeld) release(["agent"]);
    const users = [{ serviceName: "agent", slot: 0 }];
    apply(["n1", "gone"].map((id) => putVolume(view, aNode({ id }), "data", { users })));
    const options = { selfId: "", managerIds: [], nowMs: START_MS + 1e6 };
    apply(beginRecovery(view, { snapshotId: "" }, options));
    apply([{ type: "create", table: "node", object: aNode({ id: "m1" }) }]);
    apply(mapNodes(view));
    apply([putVolume(view, aNode({ id: "m1" }), "data", { users })]);
    const agent = view.service("agent") ?? expect.unreachable();
    expect(missingData(view, agent)).toEqual(wasHeld ? ["volume data of host-gone"] : []);
    const { tags } = replicaSeries(
      { serviceName: "agent", stack: undefined },
      {
        key: "host-gone",
        kind: "files",
        volumes: ["data"],
        hostname: "host-gone",
        operationId: "b",
      },
    );
    const { problems } = replicasToRestore(view, agent, [{ id: "1".repeat(64), atMs: 1, tags }]);
    expect(problems).toHaveLength(wasHeld ? 1 : 0);
  },
);

test("a host that joins later takes the place of a merged node, and its data of a global service", () => {
  const spec = withMount({ ...service("agent", BACKUP), Mode: { Global: {} } }, "volume", "data");
  delete spec.Labels?.["shoal.stateful"];
  const old = ["o3", "o1", "o2"].map((id) => labelled(aNode({ id }), { [id]: "yes" }));
  const { view, apply } = aRecovery([spec], { old, fresh: ["n1", "n2"] });
  const { description = expect.unreachable() } = aNode({ id: "o3" });
  for (const object of [aNode({ id: "n0" }), { ...aNode({ id: "n3" }), description }])
    apply([{ type: "create", table: "node", object }]);
  apply(mapNodes(view));
  expect(view.node("n3")?.spec.Labels).toEqual({ o3: "yes" });
  expect(view.cluster()?.recovery?.formerNodes.map((it) => [it.successorId, it.isMerged])).toEqual([
    ["n1", undefined],
    ["n2", undefined],
    ["n3", undefined],
  ]);
  const users = [{ serviceName: "agent", slot: 0 }];
  apply([putVolume(view, aNode({ id: "n3" }), "data", { users })]);
  expect(missingData(view, view.service("agent") ?? expect.unreachable())).toEqual([]);
});

test.each([
  [true, "n2"],
  [false, "n1"],
])("if a service is held (%p), a merged node gets the successor %s", (isHeld, successorId) => {
  const old = ["o1", "o2"].map((id) => aNode({ id }));
  const { view, apply, release } = aRecovery([service("web")], { old });
  if (!isHeld) release();
  apply([{ type: "create", table: "node", object: aNode({ id: "n2" }) }]);
  apply(mapNodes(view));
  expect(view.cluster()?.recovery?.formerNodes[1]).toMatchObject({ successorId });
});

/** Recovers the service `db`, which has a dump of the volumes that it mounts. A mount is VOLUME or VOLUME/SUBPATH. */
function aDumpRecovery(
  mounts: string[],
  web?: { mounts: string[]; labels: Record<string, string> },
) {
  const mounting = (spec: ServiceSpec, list: string[]) => {
    spec.TaskTemplate.ContainerSpec.Mounts = list.map((text) => {
      const [Source, Subpath] = text.split("/");
      return { Type: "volume", Source, Target: `/${text}`, VolumeOptions: { Subpath } };
    });
    return spec;
  };
  const dump = { ...BACKUP, "shoal.backup.dump": "dump", "shoal.backup.load": "load" };
  const specs = [mounting(service("db", dump), mounts)];
  if (web) specs.push(mounting(service("web", web.labels), web.mounts));
  const { view, apply } = aRecovery(specs, { fresh: [] });
  const node = { ...aNode({ id: "n1" }), level: OWN_LEVEL };
  const volumes = mounts.map((it) => it.split("/")[0] ?? "");
  const users = [{ serviceName: "db", slot: 1 }];
  apply([
    { type: "create", table: "node", object: node },
    ...volumes.map((name) => putVolume(view, aNode({ id: "o1" }), name, { users })),
  ]);
  apply(mapNodes(view));
  const { tags } = replicaSeries(
    { serviceName: "db", stack: undefined },
    { key: "1", kind: "dump", volumes, hostname: "host-o1", operationId: "b" },
  );
  const snapshots = [{ id: "1".repeat(64), atMs: 1, tags }];
  const db = () => view.service("db") ?? expect.unreachable();
  return {
    plan: (wish: Partial<RestoreRequest> = {}) =>
      planRestore(view, {
        service: db(),
        policy: policyOf(db()),
        snapshots,
        isLostOnly: true,
        ...wish,
      }),
    missing: (name: string) => missingData(view, view.service(name) ?? expect.unreachable()),
    release: () =>
      apply([{ type: "update", table: "service", id: "db", set: {}, unset: ["isHeld"] }]),
    restored: (name: string, fields = {}) =>
      apply([putVolume(view, node, name, { users, ...fields })]),
  };
}
const ELSEWHERE = { ...BACKUP, "shoal.backup.repository": "/other" };

test("a load leaves a volume to the service that saves its files in another repository", () => {
  const web = { mounts: ["uploads"], labels: ELSEWHERE };
  const { plan, restored } = aDumpRecovery(["data", "uploads"], web);
  expect(plan().slots).toMatchObject([{ volumes: ["data"] }]);
  restored("data");
  const problems = [expect.stringContaining("volume uploads")];
  expect(plan()).toEqual({ slots: [], problems, unsaved: problems });
  restored("uploads");
  expect(plan()).toEqual({ slots: [], problems: [] });
});

test("a load does not take several volumes if another service saves the files of them all", () => {
  const mounts = ["data", "uploads"];
  expect(aDumpRecovery(mounts, { mounts, labels: ELSEWHERE }).plan()).toEqual({
    slots: [],
    problems: [expect.stringContaining("would empty all of data, uploads")],
  });
});

test.each(["data", "data/files"])(
  "a dump does not bring back another service's files in %s",
  (mount) => {
    const { plan, release, missing } = aDumpRecovery(["data"], { mounts: [mount], labels: {} });
    expect(plan().slots).toMatchObject([{ volumes: ["data"] }]);
    expect(missing("web")).toContain("any files of its own in data, which the dump of db lacks");
    release();
    expect(plan().problems).toEqual([
      expect.stringMatching(/another service has written.* --force/),
    ]);
  },
);

test("a service that saves files stays stopped if another one's dump has filled their volume", () => {
  const { missing, restored } = aDumpRecovery(["data"], { mounts: ["data"], labels: ELSEWHERE });
  expect(missing("web")).toEqual([]);
  restored("data", { lastBackup: { atMs: 1, snapshotId: "1", isDump: true } });
  expect(missing("web")).toEqual([expect.stringContaining("which the dump of db lacks")]);
});

test("a dump stands in for several lost volumes only with --force", () => {
  const { plan, release } = aDumpRecovery(["data", "uploads"]);
  release();
  const problems = [expect.stringMatching(/without the other files of data, uploads.* --force/)];
  expect(plan()).toEqual({ slots: [], problems });
  expect(plan({ isLostOnly: false, isForced: true }).slots).toMatchObject([
    { volumes: ["data", "uploads"] },
  ]);
});

test("a dump is loaded into the subpath of a lost volume, unless another service has data beside it", () => {
  expect(aDumpRecovery(["data/db"]).plan()).toMatchObject({
    slots: [{ volumes: ["data"] }],
    problems: [],
  });
  const problems = [expect.stringContaining("only a subpath")];
  expect(aDumpRecovery(["data/db"], { mounts: ["data/web"], labels: {} }).plan()).toEqual({
    slots: [],
    problems,
    unsaved: problems,
  });
});

test.each([
  ["565134e5", "done", undefined],
  ["", "running", true],
] as const)(
  "the backup that is running in the state of snapshot %j is then %s",
  (snapshotId, state, isCancelled) => {
    const cluster = aState({ nodes: [aNode({ id: "o1" })] });
    const { view } = cluster;
    const apply = (actions: StoreAction[]) => expect(cluster.apply(actions, START_MS)).toBe(0);
    apply([{ type: "create", table: "operation", object: clusterBackupOperation("save") }]);
    apply(distrustActions(view, "of a test", START_MS));
    apply(beginRecovery(view, { snapshotId }, { selfId: "", managerIds: [], nowMs: START_MS }));
    expect(view.operations().map((it) => [it.state, it.isCancelled])).toEqual([
      [state, isCancelled],
    ]);
  },
);

test("a job that has yet to run lacks the volume that was filled for it", () => {
  const spec = { ...service("report", {}), Mode: { ReplicatedJob: {} } };
  spec.TaskTemplate.ContainerSpec.Mounts = [
    { Type: "volume", Source: "seed", Target: "/seed", ReadOnly: true },
  ];
  const { view, apply } = aRecovery([spec], { fresh: [] });
  const id = "o1.seed";
  apply([
    putVolume(view, aNode({ id: "o1" }), "seed", {}),
    { type: "update", table: "volume", id, set: { users: [] } },
  ]);
  expect(missingData(view, view.service("report") ?? expect.unreachable())).toEqual([
    expect.stringContaining("volume seed of"),
  ]);
});
