import { expect, test } from "bun:test";
import { previewRestore } from "../../../../../agent/api/routes/volumes/backup-reports.ts";
import { sharersOf } from "../../../../../agent/features/volumes/backups/restore-driver.ts";
import { completeSlot } from "../../../../../agent/features/volumes/backups/restore-result.ts";
import { planRestore } from "../../../../../agent/features/volumes/backups/restore-plan.ts";
import type { RestoreRequest } from "../../../../../agent/features/volumes/backups/restore-request.ts";
import { tagValue } from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import type { Snapshot } from "../../../../../net/rpc/backup-schemas.ts";
import type { Volume } from "../../../../../core/objects/volume.ts";
import { findUndecided } from "../../../../../core/inventory/undecided.ts";
import { putVolume } from "../../../../../core/operations/hand-over.ts";
import { aBackedUpService, aSnapshot, policyOf } from "../../../../fixtures/backups.ts";
import {
  aNode,
  aService,
  aState,
  aTask,
  type NodeOptions,
  type ServiceOptions,
  setNodeState,
} from "../../../../fixtures/cluster.ts";
import { OWN_LEVEL } from "../../../../../core/store/levels.ts";

const lastBackup = { atMs: 1, snapshotId: "11111111" };

/** A stateful service whose slots 1 and 2 have their data on n1 and n2. */
function scene(
  nodes: NodeOptions[],
  options: ServiceOptions = {},
  firstCopy: Partial<Volume> = { lastBackup },
  firstPin = "n1",
) {
  const service = aBackedUpService({
    replicas: 2,
    labels: { "shoal.stateful": "true" },
    ...options,
  });
  const pin = (nodeId: string) => (nodes.some(({ id }) => id === nodeId) ? { nodeId } : {});
  service.slots = { 1: pin(firstPin), 2: pin("n2") };
  const cluster = aState({
    nodes: nodes.map((node) => ({ ...aNode(node), level: OWN_LEVEL })),
    services: [service],
  });
  for (const slot of [1, 2]) {
    const copy = {
      id: `n${slot}.data`,
      nodeId: `n${slot}`,
      name: "data",
      hostname: `host-n${slot}`,
    };
    const object = {
      ...copy,
      users: [{ serviceName: "db", slot }],
      data: { id: `d${slot}`, epoch: 1 },
      ...(slot === 1 ? firstCopy : { lastBackup }),
    };
    cluster.apply([{ type: "create", table: "volume", object }], 1);
  }
  const snapshots = [
    aSnapshot(1),
    aSnapshot(2),
    aSnapshot(3, "2", "files", "host-n5", "backup-2"),
    aSnapshot(4, "1", "before-restore"),
  ];
  const policy = policyOf(service);
  const plan = (request: Partial<RestoreRequest> = {}) =>
    planRestore(cluster.view, { service, policy, snapshots, isLostOnly: false, ...request });
  const places = (request?: Partial<RestoreRequest>) =>
    plan(request).slots.map(
      ({ key, snapshotId, nodeId }) => `slot ${key}: ${snapshotId[0]} on ${nodeId}`,
    );
  return { cluster, policy, plan, places, node: cluster.view.node };
}
const READY = [{ id: "n1" }, { id: "n2" }, { id: "n3" }];

test.each([true, false])(
  "a decision under a former name keeps a copy from --all: %p",
  (isChosen) => {
    const former = { serviceName: "store", slot: 1, ...(isChosen && { isChosen }) };
    const { places } = scene(READY, {}, { users: [{ serviceName: "db", slot: 1 }, former] });
    const snapshots = [{ ...aSnapshot(1), tags: [...aSnapshot(1).tags, "data=data~other~1"] }];
    expect(places({ isLostOnly: true, slotKey: "1", snapshots })).toHaveLength(isChosen ? 0 : 1);
  },
);

test("a slot that is pinned to a failed node keeps its current copy on another", () => {
  const nodes = [{ id: "n1" }, { id: "n2" }, { id: "n3", state: "down" as const }];
  const { plan, cluster } = scene(nodes, {}, {}, "n3");
  const accept = "shoal volume accept data --node host-n1";
  expect(plan({ isLostOnly: true })).toEqual({
    slots: [],
    problems: [expect.stringContaining(accept)],
  });
  const { view } = cluster;
  expect(findUndecided(view, view.volumes())).toMatchObject([
    { isWaiting: true, fix: expect.stringContaining(accept) },
  ]);
});

test("a slot is not restored elsewhere while its task may still write to network storage", () => {
  const { cluster, plan } = scene([{ id: "n1", state: "down" }, { id: "n2" }, { id: "n3" }]);
  const task = aTask(structuredClone(cluster.view.service("db") ?? expect.unreachable()), {
    nodeId: "n1",
  });
  task.spec.ContainerSpec.Mounts?.push({ Type: "bind", Source: "/mnt/wal", Target: "/wal" });
  task.status.remoteTargets = ["/wal"];
  cluster.apply([{ type: "create", table: "task", object: task }], 1);
  expect(() => plan({ slotKey: "1" })).toThrow("db.1 may still write to /mnt/wal on host-n1");
});

test("nor is it restored while a removed service's task may still write there", () => {
  const { cluster, plan } = scene([{ id: "n1" }, { id: "n2" }, { id: "n3", state: "down" }]);
  const service = cluster.view.service("db") ?? expect.unreachable();
  const VolumeOptions = { DriverConfig: { Options: { o: "bind", device: "/mnt/db" } } };
  service.spec.TaskTemplate = structuredClone(service.spec.TaskTemplate);
  for (const it of service.spec.TaskTemplate.ContainerSpec.Mounts ?? [])
    it["VolumeOptions"] = VolumeOptions;
  const task = aTask(service, { nodeId: "n3", serviceId: "gone", serviceName: "pg" });
  const object = { ...service, id: "gone", spec: { ...service.spec, Name: "pg" } };
  cluster.apply([{ type: "create", table: "service", object }], 1);
  cluster.apply([{ type: "create", table: "task", object: task }], 1);
  cluster.apply([{ type: "remove", table: "service", id: "gone" }], 1);
  expect(() => plan({ slotKey: "1", service })).toThrow(
    "removed service pg may still write to /mnt/db",
  );
});

test("a snapshot with another data directory must be named", () => {
  const { places } = scene(READY, { labels: {} });
  const saved = (layout: string) => ({
    slotKey: "1",
    snapshots: [{ ...aSnapshot(1), tags: [...aSnapshot(1).tags, `layout=${layout}`] }],
  });
  for (const layout of [".", "./"]) expect(places(saved(layout))).toHaveLength(1);
  for (const layout of ["pgdata", "pgdata%20./"])
    expect(() => places(saved(layout))).toThrow("has the data directory in pgdata, but db now");
  expect(places({ ...saved("pgdata"), snapshotRef: aSnapshot(1).id })).toHaveLength(1);
});

test("the default is each slot's latest snapshot, in place, and never the content that a restore replaced", () => {
  expect(scene(READY).places()).toEqual(["slot 1: 2 on n1", "slot 2: 3 on n2"]);
  expect(scene(READY).places({ snapshotRef: "44" })).toEqual(["slot 1: 4 on n1"]);
});

test("impossible requests are refused", () => {
  const { plan, node } = scene([
    ...READY,
    { id: "n4", state: "down" },
    { id: "n5", availability: "drain" },
  ]);
  expect(() => plan({ snapshotRef: "9" })).toThrow("snapshot 9 not found");
  expect(() => plan({ snapshotRef: "3", slotKey: "1" })).toThrow("belongs to slot 2");
  expect(() => plan({ slotKey: "7" })).toThrow("has no slot 7");
  expect(() => plan({ node: node("n3") })).toThrow("choose one of 1, 2 with --slot");
  expect(() => plan({ slotKey: "1", node: node("n2") })).toThrow(
    "another replica or service uses volume data",
  );
  expect(() => plan({ slotKey: "1", node: node("n4") })).toThrow("host-n4 is down");
  expect(() => plan({ slotKey: "1", node: node("n5") })).toThrow("drained");
  expect(() => plan({ snapshots: [aSnapshot(1, "1", "dump")] })).toThrow("is a dump");
});

test("only lost slots are restored by --all", () => {
  const lost = { isLostOnly: true };
  expect(scene(READY).places(lost)).toEqual([]);
  expect(scene(READY, {}, {}).places(lost)).toEqual(["slot 1: 2 on n1"]);
  expect(scene(READY, {}, { lastBackup, stale: { reason: "incomplete" } }).places(lost)).toEqual([
    "slot 1: 2 on n1",
  ]);
  expect(scene([{ id: "n1", state: "down" }, { id: "n2" }, { id: "n3" }]).places(lost)).toEqual([
    "slot 1: 2 on n3",
  ]);
});

test("lost slots go to different nodes, prefer their old hostname, and obey constraints", () => {
  const fresh = ["n4", "n5", "n6"].map((id): NodeOptions => ({ id, availability: "pause" }));
  expect(scene(fresh).places()).toEqual(["slot 1: 2 on n4", "slot 2: 3 on n5"]);
  const constrained = scene(fresh, { placement: { Constraints: ["node.id == n6"] } });
  const { slots, problems } = constrained.plan({ isLostOnly: true });
  expect(slots.map(({ nodeId }) => nodeId)).toEqual(["n6"]);
  expect(problems).toEqual([
    expect.stringContaining("no node can take db.2 (host-n4: the node does not satisfy"),
  ]);
});

test("a slot that was assigned to a dead node is restored from the node that had its data", () => {
  const { cluster, plan } = scene(
    [{ id: "n2" }, { id: "n3" }, { id: "n4", state: "down" }],
    {},
    { lastBackup },
    "n4",
  );
  expect(cluster.view.service("db")?.slots?.[1]?.nodeId).toBe("n4");
  expect(plan({ isLostOnly: true }).slots).toMatchObject([{ sourceId: "n1", nodeId: "n3" }]);
});

test("a lost slot is restored on an active node rather than a paused one", () => {
  const { places } = scene([{ id: "n2" }, { id: "n3", availability: "pause" }, { id: "n4" }]);
  expect(places({ isLostOnly: true })).toEqual(["slot 1: 2 on n4"]);
});

test("a restore in place on a paused node is refused if the task would start elsewhere", () => {
  const nodes: NodeOptions[] = [{ id: "n1", availability: "pause" }, { id: "n2" }];
  const places = (options: ServiceOptions) => scene(nodes, options).places({ slotKey: "1" });
  expect(() => places({ labels: {} })).toThrow("activate host-n1 first");
  const placement = { Constraints: ["node.id==n1"] };
  for (const options of [{}, { labels: {}, placement }, { labels: {}, replicas: 0 }])
    expect(places(options)).toEqual(["slot 1: 2 on n1"]);
});

test("a plain service is not restored on a paused node while it could start on an active one", () => {
  const { plan, node } = scene([...READY, { id: "n4", availability: "pause" }], { labels: {} });
  expect(() => plan({ slotKey: "1", node: node("n4") })).toThrow("the node is paused");
});

test.each([
  ["down", [{ id: "n1", state: "down" }, { id: "n2" }, { id: "n3" }]],
  ["removed", [{ id: "n2" }, { id: "n3" }]],
] as [string, NodeOptions[]][])(
  "a restore pins the slot of a %s node to the restored copy",
  (_title, nodes) => {
    const { cluster, policy, plan } = scene(nodes);
    const { view } = cluster;
    const pending = plan({ isLostOnly: true }).slots;
    const target = { id: "n3.data", nodeId: "n3", name: "data", hostname: "host-n3", users: [] };
    cluster.apply(
      [{ type: "create", table: "volume", object: { ...target, stale: { reason: "incomplete" } } }],
      1,
    );
    const details = {
      kind: "restore" as const,
      serviceId: "db",
      serviceName: "db",
      policy,
      pending,
      results: [],
    };
    expect(
      cluster.apply(
        pending.flatMap((slot) => completeSlot(view, details, slot, "restored")),
        2,
      ),
    ).toBe(0);
    expect(view.service("db")?.slots?.[1]?.nodeId).toBe("n3");
    expect(view.volume("n1.data")?.stale).toEqual({ reason: "replaced" });
    expect(view.volume("n3.data")?.stale).toBeUndefined();
    expect(view.volume("n3.data")).toMatchObject({
      users: [{ serviceName: "db", slot: 1 }],
      lastBackup: { snapshotId: "22222222" },
    });
  },
);

/** Slot 1 of a plain service has left its copy on n1, together with `alsoLeft`, and runs beside slot 2 on n2. */
function afterFailover(alsoLeft: number[]) {
  const userOf = (slot: number) => ({ serviceName: "db", slot });
  const users = [1, ...alsoLeft].map((slot) => ({ ...userOf(slot), hasLeft: true as const }));
  const made = scene(READY, { labels: {} }, { users }, "n2");
  const { cluster, plan, policy, node } = made;
  const set = { users: [2, 1].map(userOf), lastBackup: { atMs: 3, snapshotId: "33333333" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  const restoreOn = (nodeId: string, request: Partial<RestoreRequest> = {}) => {
    const target = node(nodeId) ?? expect.unreachable();
    const pending = plan({ slotKey: "1", node: target, ...request }).slots;
    cluster.apply(
      [putVolume(cluster.view, target, "data", { stale: { reason: "incomplete" } })],
      2,
    );
    const details = {
      kind: "restore" as const,
      serviceId: "db",
      serviceName: "db",
      policy,
      pending,
      results: [],
    };
    const actions = pending.flatMap((slot) =>
      completeSlot(cluster.view, details, slot, "restored"),
    );
    expect(cluster.apply(actions, 3)).toBe(0);
    const slots = cluster.view.volume(`${nodeId}.data`)?.users.map(({ slot }) => slot);
    return { slots, stale: cluster.view.volume("n2.data")?.stale?.reason };
  };
  return { ...made, restoreOn };
}

const FIRST_SLOT_ONLY = { snapshots: [aSnapshot(2)] };
/** The snapshots of one backup, from when slot 1 was on n1 and slot 2 on n2. */
const APART = [aSnapshot(2), aSnapshot(3, "2", "files", "host-n2", "backup-2")];

test.each(["n3", "n1"])(
  "a slot that has failed over to another slot's copy leaves that alone when restored on %s",
  (nodeId) => {
    const { plan, restoreOn } = afterFailover([]);
    expect(() => plan({ slotKey: "1" })).toThrow("uses a copy that holds the data of another slot");
    expect(restoreOn(nodeId, { snapshots: APART })).toEqual({ slots: [1], stale: undefined });
  },
);

test("the other slot also keeps its copy after the first one's has been deleted", () => {
  const { cluster, restoreOn } = afterFailover([]);
  cluster.apply([{ type: "remove", table: "volume", id: "n1.data" }], 2);
  expect(restoreOn("n3", { snapshots: APART })).toEqual({ slots: [1], stale: undefined });
});

test("a slot returns alone to its data although both slots once used the copy that it left", () => {
  const { cluster, plan, restoreOn } = afterFailover([2]);
  const set = { lastBackup: { atMs: 9, snapshotId: "99999999" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  const snapshots = [...APART, aSnapshot(9, "1", "files", "host-n2")];
  const request = { snapshots, snapshotRef: "22" };
  expect(() => plan(request)).toThrow("slot 1 uses a copy");
  expect(restoreOn("n1", request)).toEqual({ slots: [1], stale: undefined });
});

test("slots that shared a copy before a failover are restored together", () => {
  const { places, restoreOn } = afterFailover([2]);
  expect(places(FIRST_SLOT_ONLY)).toEqual(["slot 1: 2 on n2"]);
  expect(restoreOn("n3", FIRST_SLOT_ONLY)).toEqual({ slots: [2, 1], stale: "replaced" });
});

/** Adds the tags that a backup of a slot that is alone on its copy writes. Snapshots of 0.3.0 lack them. */
const savedAlone = (snapshot: Snapshot): Snapshot => ({
  ...snapshot,
  tags: [
    ...snapshot.tags,
    `owners=${tagValue(snapshot, "slot")}`,
    `data=data~d${tagValue(snapshot, "slot")}~1`,
  ],
});

test("another slot's copy is not replaced by a snapshot that was taken on its node", () => {
  const taken = [aSnapshot(2, "1", "files", "host-n2"), aSnapshot(3, "2", "files", "host-n2")];
  const snapshots = taken.map(savedAlone);
  expect(() => afterFailover([]).plan({ slotKey: "1", snapshots })).toThrow("of another slot");
});

test("another slot's copy is not replaced by a snapshot from before that slot was added", () => {
  const request = { snapshotRef: "11", snapshots: [aSnapshot(1), ...APART] };
  expect(() => afterFailover([]).plan(request)).toThrow("of another slot");
});

test("a slot leaves alone although no backup that is kept saved the two apart", () => {
  const { cluster, restoreOn } = afterFailover([]);
  // A restore of the owner lists it last, so the order of the users is no evidence.
  const set = { users: [1, 2].map((slot) => ({ serviceName: "db", slot })) };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  const snapshots = [aSnapshot(2), aSnapshot(3, "2", "files", "host-n2")];
  expect(restoreOn("n3", { snapshots })).toEqual({ slots: [1], stale: undefined });
});

test("a restore of all slots does not skip one that has failed over to an earlier slot's copy", () => {
  const [first, second] = [
    { serviceName: "db", slot: 1 },
    { serviceName: "db", slot: 2 },
  ];
  const { cluster, plan } = scene(
    [{ id: "n1" }, { id: "n2", state: "down" }],
    { labels: {} },
    { users: [first, second] },
  );
  const set = { users: [{ ...second, hasLeft: true as const }] };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  expect(() => plan()).toThrow("slot 2 uses a copy");
});

test("--all reports a slot that has failed over to an earlier slot's copy, although that slot once used its own", () => {
  const { cluster, plan } = afterFailover([]);
  const users = [1, 2].map((slot) => ({ serviceName: "db", slot }));
  const left = users.map((user) => ({ ...user, hasLeft: true as const }));
  const set = { users, lastBackup: { atMs: 2, snapshotId: "22222222" } };
  cluster.apply(
    [
      { type: "update", table: "volume", id: "n1.data", set },
      { type: "update", table: "volume", id: "n2.data", set: { users: left } },
    ],
    2,
  );
  setNodeState(cluster, "n2", "down", 3);
  const service = cluster.view.service("db") ?? expect.unreachable();
  for (const slot of [1, 2]) {
    const object = aTask(service, { slot, nodeId: "n1" });
    cluster.apply([{ type: "create", table: "task", object }], 4);
  }
  expect(plan({ snapshots: APART, isLostOnly: true })).toEqual({
    slots: [],
    problems: [expect.stringContaining("slot 2 uses a copy")],
  });
  expect(() => plan({ snapshots: APART })).toThrow("slot 2 uses a copy");
});

test("the preview lists the task that leaves another slot's copy", () => {
  const { cluster, plan, node } = afterFailover([]);
  const service = cluster.view.service("db") ?? expect.unreachable();
  for (const slot of [1, 2]) {
    const object = aTask(service, { slot, nodeId: "n2" });
    cluster.apply([{ type: "create", table: "task", object }], 2);
  }
  const { slots } = plan({ slotKey: "1", node: node("n3") });
  expect(previewRestore(cluster.view, "db", slots).Tasks).toEqual(["db.1"]);
});

test.each([false, true])(
  "a copy's owner is restored as usual beside a slot that has joined it (its own copy deleted: %p)",
  (isDeleted) => {
    const { cluster, places, restoreOn } = afterFailover([]);
    if (isDeleted) cluster.apply([{ type: "remove", table: "volume", id: "n1.data" }], 2);
    const request = { slotKey: "2", snapshots: APART };
    expect(places(request)).toEqual(["slot 2: 3 on n2"]);
    expect(restoreOn("n3", request)).toEqual({ slots: [1, 2], stale: "replaced" });
  },
);

/** Like `afterFailover`, but the copy that slot 1 has left is deleted, so only snapshots show the failover. */
function afterDeletion() {
  const made = afterFailover([]);
  made.cluster.apply([{ type: "remove", table: "volume", id: "n1.data" }], 2);
  return made;
}

test("a newer snapshot of the owner alone does not make its copy shared", () => {
  const { cluster, places } = afterDeletion();
  const snapshots = [...APART, aSnapshot(4, "2", "files", "host-n2")];
  const set = { lastBackup: { atMs: 4, snapshotId: "44444444" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  expect(() => places({ snapshots })).toThrow("slot 1 uses a copy");
  setNodeState(cluster, "n2", "down", 3);
  const lost = places({ snapshots, isLostOnly: true });
  expect(lost).toEqual(["slot 1: 2 on n1", "slot 2: 4 on n3"]);
});

test("a new volume on a host of the same name belongs to no slot", () => {
  const { cluster, places } = afterDeletion();
  const unset = ["lastBackup"];
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set: {}, unset }], 2);
  for (const request of [{}, { slotKey: "1" }, { isLostOnly: true }])
    expect(places({ snapshots: APART, ...request })).toEqual(["slot 1: 2 on n2"]);
});

test("a copy keeps its owner on the former node of the slot that joined it", () => {
  const { cluster, places, restoreOn } = afterDeletion();
  expect(restoreOn("n1", { snapshots: APART, slotKey: "2" }).slots).toEqual([1, 2]);
  const service = cluster.view.service("db") ?? expect.unreachable();
  for (const slot of [1, 2]) {
    const object = aTask(service, { slot, nodeId: "n1" });
    cluster.apply([{ type: "create", table: "task", object }], 4);
  }
  expect(places({ snapshots: APART, slotKey: "2" })).toEqual(["slot 2: 3 on n1"]);
  expect(() => places({ snapshots: APART, slotKey: "1" })).toThrow("slot 1 uses a copy");
});

test.each([
  { serviceName: "db", slot: 2, hasLeft: true as const },
  { serviceName: "web", slot: 2 },
])("the user %j is not another slot on the copy", (other) => {
  const { cluster, plan, node } = afterDeletion();
  const set = { users: [other, { serviceName: "db", slot: 1 }] };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  expect(plan({ snapshots: APART, slotKey: "1", node: node("n3") }).slots[0]?.sourceId).toBe("n2");
});

test("a stateful slot is not restored over the copy of another either", () => {
  const service = aBackedUpService({ replicas: 2, labels: { "shoal.stateful": "true" } });
  const request = { service, snapshots: APART, slotKey: "1" };
  expect(() => afterDeletion().places(request)).toThrow("slot 1 uses a copy");
});

test("a slot that is not on a copy has no claim to it", () => {
  const snapshots = [aSnapshot(2), aSnapshot(3, "3", "files", "host-n2", "backup-2")];
  expect(afterDeletion().places({ snapshots, slotKey: "1" })).toEqual(["slot 1: 2 on n2"]);
});

test("the result names the replicas that get a slot's snapshot, but not those that get their own", () => {
  const { cluster, plan, policy } = afterFailover([]);
  const sharers = (request: Partial<RestoreRequest>) => {
    const pending = plan({ snapshots: APART, ...request }).slots;
    const details = { serviceId: "db", serviceName: "db", policy, pending, results: [] };
    return pending.map((slot) => sharersOf(cluster.view, { kind: "restore", ...details }, slot));
  };
  expect(sharers({ slotKey: "2" })).toEqual(["db.1"]);
  setNodeState(cluster, "n2", "down", 3);
  expect(sharers({ isLostOnly: true })).toEqual(["", ""]);
});

test("a backup after the failover does not change the copy's owner", () => {
  const { cluster, plan, places } = afterFailover([]);
  const set = { lastBackup: { atMs: 9, snapshotId: "99999999" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  const snapshots = [...APART, aSnapshot(9, "1", "files", "host-n2")];
  expect(() => plan({ snapshots, snapshotRef: "22" })).toThrow("slot 1 uses a copy");
  expect(places({ snapshots, slotKey: "2" })).toEqual(["slot 2: 3 on n2"]);
});

test("a replica that was added after a failover does not own the copy", () => {
  const { cluster, places, restoreOn } = afterFailover([]);
  const unset = ["lastBackup"];
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set: {}, unset }], 2);
  for (const request of [{}, { slotKey: "1" }, { snapshotRef: "22" }, { isLostOnly: true }])
    expect(places({ ...FIRST_SLOT_ONLY, ...request })).toEqual(["slot 1: 2 on n2"]);
  expect(restoreOn("n3", FIRST_SLOT_ONLY)).toEqual({ slots: [2, 1], stale: "replaced" });
});

test("a replica that was added after a failover does not own the copy once it has been saved", () => {
  const { cluster, places } = afterFailover([]);
  const snapshots = [aSnapshot(2), aSnapshot(3, "2", "files", "host-n2")];
  const alone = { snapshots: snapshots.map(savedAlone), slotKey: "1" };
  expect(() => places(alone)).toThrow("slot 1 uses a copy");
  const set = { users: [1, 2].map((slot) => ({ serviceName: "db", slot })) };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  expect(places({ snapshots, slotKey: "1" })).toEqual(["slot 1: 2 on n2"]);
  expect(() => places({ snapshots: APART, slotKey: "1" })).toThrow("slot 1 uses a copy");
});

test("a named slot replaces a copy that was never saved, although another slot was there first", () => {
  const { cluster, places, restoreOn } = afterFailover([]);
  const unset = ["lastBackup"];
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set: {}, unset }], 2);
  expect(() => places({ snapshots: APART })).toThrow("use --slot 1 to replace that copy");
  expect(places({ snapshots: APART, slotKey: "1" })).toEqual(["slot 1: 2 on n2"]);
  expect(restoreOn("n3", { snapshots: APART })).toEqual({ slots: [1], stale: undefined });
});

test("a restore in place on another slot's copy can be undone", () => {
  const { cluster, places } = afterFailover([]);
  const set = { lastBackup: { atMs: 2, snapshotId: "22222222" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  const undo = (hostname: string) => {
    const other = aSnapshot(3, "2", "files", "host-n5", "backup-2");
    const snapshots = [aSnapshot(2), other, aSnapshot(4, "1", "before-restore", hostname)];
    return places({ snapshots, snapshotRef: "44" });
  };
  expect(undo("host-n2")).toEqual(["slot 1: 4 on n2"]);
  expect(() => undo("host-n3")).toThrow("slot 1 uses a copy");
});

test("the result names a replica that returns with the slot after both failed over meanwhile", () => {
  const { cluster, plan, policy, node } = afterFailover([2]);
  const [slot = expect.unreachable()] = plan(FIRST_SLOT_ONLY).slots;
  const users = [1, 2].map((it) => ({ serviceName: "db", slot: it }));
  const set = { users: users.map((user) => ({ ...user, hasLeft: true as const })) };
  const joined = putVolume(cluster.view, node("n3") ?? expect.unreachable(), "data", { users });
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }, joined], 3);
  const details = { serviceId: "db", serviceName: "db", policy, pending: [slot], results: [] };
  expect(sharersOf(cluster.view, { kind: "restore", ...details }, slot)).toBe("db.2");
});

test("a copy is shared once it has been restored for the slot that joined it", () => {
  const { cluster, places } = afterFailover([]);
  const set = { lastBackup: { atMs: 2, snapshotId: "22222222" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  for (const request of [{}, { slotKey: "1" }])
    expect(places({ snapshots: APART, ...request })).toEqual(["slot 1: 2 on n2"]);
  expect(() => places({ snapshots: APART, slotKey: "2" })).toThrow("slot 2 uses a copy");
});

test("a copy's owner gets the snapshot that was saved for the slot that joined it", () => {
  const { cluster, plan, places, node } = afterFailover([]);
  const snapshots = [
    aSnapshot(1),
    aSnapshot(2, "2", "files", "host-n2", "backup-1"),
    aSnapshot(9, "1", "files", "host-n2"),
  ];
  const update = (set: Partial<Volume>) =>
    cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  update({ lastBackup: { atMs: 9, snapshotId: "99999999" } });
  for (const request of [{}, { slotKey: "1" }, { snapshotRef: "99" }])
    expect(places({ snapshots, ...request })).toEqual(["slot 1: 9 on n2"]);
  expect(() => places({ snapshots, snapshotRef: "11" })).toThrow("slot 1 uses a copy");
  expect(places({ snapshots, slotKey: "2" })).toEqual(["slot 2: 2 on n2"]);
  for (const state of ["ready", "unknown", "disconnected"] as const) {
    setNodeState(cluster, "n2", state, 3);
    // Without a source, the owner keeps its copy.
    const [away] = plan({ snapshots, slotKey: "1", node: node("n3") }).slots;
    expect([state, away?.nodeId, away?.sourceId]).toEqual([state, "n3", undefined]);
  }
  // Once the copy is lost, that snapshot is the owner's newest data too, so the owner moves along.
  setNodeState(cluster, "n2", "down", 3);
  expect(plan({ snapshots, slotKey: "1", node: node("n3") }).slots[0]?.sourceId).toBe("n2");
  expect(places({ snapshots, isLostOnly: true })).toEqual(["slot 1: 9 on n3"]);

  const users = [1, 2].map((slot) => ({ serviceName: "db", slot }));
  update({ users: users.map((user) => ({ ...user, hasLeft: true })) });
  cluster.apply(
    [putVolume(cluster.view, node("n3") ?? expect.unreachable(), "data", { users })],
    4,
  );
  expect(plan({ snapshots, isLostOnly: true }).problems).toEqual([]);
  expect(places({ snapshots, isLostOnly: true })).toEqual(["slot 1: 9 on n3"]);
  expect(plan({ snapshots, slotKey: "1", node: node("n1") }).slots[0]?.sourceId).toBe("n3");
});

test.each([1, 2])(
  "slots get the newest snapshot of a shared copy that was moved, saved and lost (slot %i failed over first)",
  (guest) => {
    const { cluster, plan, places, node } = afterFailover([]);
    const users = [2, 1].map((slot) => ({ serviceName: "db", slot }));
    const left = users.map((user) => ({ ...user, hasLeft: true as const }));
    const put = (id: string, fields: Partial<Volume>) =>
      cluster.apply([putVolume(cluster.view, node(id) ?? expect.unreachable(), "data", fields)], 3);
    put("n1", { users: left.filter(({ slot }) => slot === guest) });
    put("n3", { users: left, lastBackup: { atMs: 9, snapshotId: "99999999" } });
    setNodeState(cluster, "n3", "down", 3);
    const unset = ["lastBackup"];
    cluster.apply([{ type: "update", table: "volume", id: "n2.data", set: { users }, unset }], 4);
    const snapshots = [...APART, aSnapshot(9, "1", "files", "host-n3")];
    for (const isDeleted of [false, true]) {
      if (isDeleted) cluster.apply([{ type: "remove", table: "volume", id: "n3.data" }], 5);
      expect(places({ snapshots })).toEqual(["slot 1: 9 on n2"]);
      expect(places({ snapshots, isLostOnly: true })).toEqual(["slot 1: 9 on n2"]);
      expect(plan({ snapshots, isLostOnly: true }).problems).toEqual([]);
      // If slot 2 never used the saved copy, that snapshot is not its data.
      expect(() => places({ snapshots: snapshots.map(savedAlone) })).toThrow("slot 1 uses a copy");
    }
  },
);

test("a copy's owner also gets the newest snapshot when two slots have joined it", () => {
  const { cluster, places, node } = scene([...READY, { id: "n4" }], { labels: {}, replicas: 3 });
  const userOf = (slot: number) => ({ serviceName: "db", slot });
  const put = (id: string, fields: Partial<Volume>) =>
    cluster.apply([putVolume(cluster.view, node(id) ?? expect.unreachable(), "data", fields)], 2);
  for (const slot of [1, 2])
    put(`n${slot}`, { users: [{ ...userOf(slot), hasLeft: true }], loss: "missing" });
  put("n3", {
    data: { id: "d3", epoch: 1 },
    users: [3, 1, 2].map(userOf),
    lastBackup: { atMs: 9, snapshotId: "99999999" },
  });
  const service = cluster.view.service("db") ?? expect.unreachable();
  for (const slot of [1, 2, 3]) {
    const object = aTask(service, { slot, nodeId: "n3" });
    cluster.apply([{ type: "create", table: "task", object }], 2);
  }
  setNodeState(cluster, "n3", "down", 3);
  const snapshots = [
    aSnapshot(2, "2", "files", "host-n2"),
    aSnapshot(3, "3", "files", "host-n3"),
    aSnapshot(9, "1", "files", "host-n3"),
  ];
  expect(places({ snapshots, isLostOnly: true })).toEqual(["slot 1: 9 on n4"]);

  // With owners, each slot gets its own data.
  const last = aSnapshot(9, "1", "files", "host-n3");
  const owned = [aSnapshot(1), ...snapshots.slice(0, 2)].map(savedAlone);
  owned.push({ ...last, tags: [...last.tags, "owners=3", "data=data~d3~1"] });
  expect(places({ snapshots: owned, isLostOnly: true })).toEqual([
    "slot 1: 1 on n1",
    "slot 2: 2 on n2",
    "slot 3: 9 on n4",
  ]);
});

test("--all reports a slot that runs on another slot's copy", () => {
  const { slots, problems } = afterFailover([]).plan({ isLostOnly: true });
  expect(slots).toEqual([]);
  expect(problems).toEqual([expect.stringContaining("--slot 1 and --node")]);
});

test("slots that have come to share a copy can return to a snapshot of it from before that", () => {
  const { cluster, places } = afterFailover([]);
  const set = { lastBackup: { atMs: 9, snapshotId: "99999999" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  cluster.apply([{ type: "remove", table: "volume", id: "n1.data" }], 2);
  const snapshots = [
    aSnapshot(1, "2", "files", "host-n3"),
    aSnapshot(7, "1", "files", "host-n2", "backup-1"),
    aSnapshot(2, "2", "files", "host-n2"),
    aSnapshot(9, "1", "files", "host-n2"),
  ];
  expect(places({ snapshots, snapshotRef: "22" })).toEqual(["slot 2: 2 on n2"]);
  expect(() => places({ snapshots, snapshotRef: "11" })).toThrow("slot 2 uses a copy");
  expect(places({ snapshots, isLostOnly: true })).toEqual([]);
});

const withOwn = (snapshot: Snapshot): Snapshot => ({
  ...snapshot,
  tags: [...snapshot.tags, `volume=own${tagValue(snapshot, "slot")}`],
});

/** Two slots of a plain service on n2, which share `data` and have a volume each. */
function withOwnVolumes(saved: (slot: number) => string[]) {
  const made = afterFailover([2]);
  const service = aBackedUpService({ replicas: 2 });
  const own = { Type: "volume" as const, Source: "own{{.Task.Slot}}", Target: "/own" };
  service.spec.TaskTemplate.ContainerSpec.Mounts?.push(own);
  const snapshots = [1, 2].map((slot) => {
    const { tags, ...snapshot } = aSnapshot(slot + 1, String(slot), "files", "host-n2", "second");
    const others = tags.filter((tag) => !tag.startsWith("volume="));
    return { ...snapshot, tags: [...others, ...saved(slot).map((name) => `volume=${name}`)] };
  });
  const node = made.node("n2") ?? expect.unreachable();
  for (const name of ["own1", "own2"])
    made.cluster.apply([putVolume(made.cluster.view, node, name, { lastBackup })], 2);
  return { ...made, request: { service, snapshots } };
}

test("slots that share one of their volumes and never failed over are restored as usual", () => {
  const { plan, places, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  expect(places(request)).toEqual(["slot 1: 2 on n2", "slot 2: 3 on n2"]);
  expect(plan({ ...request, isLostOnly: true })).toEqual({ slots: [], problems: [] });
});

test("a slot is not restored from another's snapshot that lacks its own volume", () => {
  const { plan, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  const snapshots = request.snapshots.map((it) => ({ ...it, tags: [...it.tags, "owners=1~2"] }));
  const wish = { ...request, snapshots, slotKey: "2", snapshotRef: "22" };
  expect(() => plan(wish)).toThrow("belongs to slot 1, not 2");
});

test("--all does not overwrite a copy's owner when a backup has refused the slot that joined it", () => {
  const { cluster, plan, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  const users = [{ serviceName: "db", slot: 2, hasLeft: true as const }];
  const set = { lastBackup: { atMs: 9, snapshotId: "99999999" } };
  cluster.apply(
    [
      { type: "update", table: "volume", id: "n1.data", set: { users } },
      { type: "update", table: "volume", id: "n2.data", set },
      { type: "update", table: "volume", id: "n2.own2", set: {}, unset: ["lastBackup"] },
    ],
    2,
  );
  const snapshots = [
    withOwn(aSnapshot(2, "1", "files", "host-n2")),
    withOwn(aSnapshot(3, "2", "files", "host-n1", "backup-2")),
    withOwn(aSnapshot(9, "1", "files", "host-n2")),
  ];
  expect(plan({ ...request, snapshots, isLostOnly: true })).toEqual({
    slots: [],
    problems: [expect.stringContaining("slot 2 uses a copy")],
  });
});

test("a snapshot from before a move is restored in place although only the other slot was saved last", () => {
  const { cluster, places, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  const set = { lastBackup: { atMs: 9, snapshotId: "99999999" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  const alone = withOwn(aSnapshot(9, "2", "files", "host-n2"));
  const snapshots = [withOwn(aSnapshot(1)), ...request.snapshots, alone];
  expect(places({ ...request, snapshots, snapshotRef: "11" })).toEqual(["slot 1: 1 on n2"]);
});

test("slots that one backup saved on one copy still share it after a failover", () => {
  const { cluster, places, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  const set = { users: [{ serviceName: "db", slot: 1, hasLeft: true as const }] };
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }], 2);
  expect(places(request)).toEqual(["slot 1: 2 on n2", "slot 2: 3 on n2"]);
});

test("the result names the volume that a slot leaves behind when it moves along with a shared one", () => {
  const { cluster, plan, policy, request, node } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  const set = { spec: request.service.spec };
  cluster.apply([{ type: "update", table: "service", id: "db", set }], 2);
  const sharersOn = (nodeId: string) => {
    const pending = plan({ ...request, slotKey: "2", node: node(nodeId) }).slots;
    const details = { serviceId: "db", serviceName: "db", policy, pending, results: [] };
    return pending.map((slot) => sharersOf(cluster.view, { kind: "restore", ...details }, slot));
  };
  expect(sharersOn("n2")).toEqual(["db.1"]);
  expect(sharersOn("n3")).toEqual([
    'db.1 (but its volume own1 was not moved: see "shoal help backups")',
  ]);
});

test("slots that the latest backup saved on one copy can return to a snapshot from before a failover", () => {
  const { cluster, places, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  const set = { users: [{ serviceName: "db", slot: 1, hasLeft: true as const }] };
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }], 2);
  const snapshots = [aSnapshot(1), ...request.snapshots];
  expect(places({ ...request, snapshots, snapshotRef: "11" })).toEqual(["slot 1: 1 on n2"]);
});

test.each([{}, { "shoal.stateful": "true" }])(
  "the result does not name a slot that has already been restored on another node (labels: %j)",
  (labels) => {
    const { cluster, plan, policy, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
    const { view } = cluster;
    Object.assign(request.service.spec.Labels ?? {}, labels);
    cluster.apply(
      [{ type: "update", table: "service", id: "db", set: { spec: request.service.spec } }],
      2,
    );
    setNodeState(cluster, "n2", "down", 3);
    const pending = plan({ ...request, isLostOnly: true }).slots;
    const details = { kind: "restore" as const, serviceId: "db", serviceName: "db", policy };
    const names = pending.map((slot, index) => {
      const remaining = { ...details, pending: pending.slice(index), results: [] };
      const sharers = sharersOf(view, remaining, slot);
      cluster.apply(completeSlot(view, remaining, slot, "restored"), 4);
      return sharers;
    });
    expect(names).toEqual(["", ""]);
  },
);

test("slots whose shared copy has moved are restored in place from any of their snapshots", () => {
  const { cluster, places, request } = withOwnVolumes((slot) => ["data", `own${slot}`]);
  const before = request.snapshots.map(({ tags }, index) => ({
    id: String(index + 7).repeat(64),
    atMs: 1,
    tags: tags.map((tag) => tag.replace("host-n2", "host-n1").replace("second", "first")),
  }));
  const snapshots = [...before, ...request.snapshots];
  const moved = { ...request, snapshots };
  expect(places({ ...moved, snapshotRef: "77" })).toEqual(["slot 1: 7 on n2"]);
  expect(places({ ...moved, snapshotRef: "88" })).toEqual(["slot 2: 8 on n2"]);
  const set = { lastBackup: { atMs: 1, snapshotId: "77777777" } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  expect(places(moved)).toEqual(["slot 1: 2 on n2", "slot 2: 3 on n2"]);
});

test("--all leaves a healthy volume alone when a volume that was never saved is another slot's", () => {
  const { cluster, plan, request } = withOwnVolumes((slot) => [`own${slot}`]);
  const set = { users: [{ serviceName: "db", slot: 1, hasLeft: true as const }] };
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }], 2);
  expect(plan({ ...request, isLostOnly: true }).slots).toEqual([]);
});

test("--all keeps slots together whose shared copy was moved and then saved for the higher slot", () => {
  const { cluster, plan, places } = afterFailover([2]);
  const stale = { reason: "moved" as const, movedTo: "host-n2" };
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set: { stale } }], 2);
  const snapshots = [aSnapshot(2), aSnapshot(3, "2", "files", "host-n2")];
  expect(plan({ snapshots, isLostOnly: true })).toEqual({ slots: [], problems: [] });
  setNodeState(cluster, "n2", "down", 3);
  expect(places({ snapshots, isLostOnly: true })).toEqual(["slot 1: 2 on n1"]);
});

test("of two slots that have failed over to one new volume, the named one is restored in place", () => {
  const { cluster, plan, places, node } = afterFailover([]);
  const users = [{ serviceName: "db", slot: 2, hasLeft: true as const }];
  cluster.apply(
    [
      putVolume(cluster.view, node("n3") ?? expect.unreachable(), "data", { users }),
      { type: "update", table: "volume", id: "n2.data", set: {}, unset: ["lastBackup"] },
    ],
    2,
  );
  expect(() => plan()).toThrow(/slot 1 uses a copy.*use --slot 1 to replace that copy/);
  expect(places({ snapshotRef: "11" })).toEqual(["slot 1: 1 on n2"]);
  expect(places({ slotKey: "1" })).toEqual(["slot 1: 2 on n2"]);
});

test("a slot that was scaled away does not block a restore on its former copy", () => {
  const { cluster, plan, places } = afterFailover([]);
  const service = aBackedUpService({ replicas: 1 });
  const set = { users: [1, 2].map((slot) => ({ serviceName: "db", slot })) };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  const snapshots = APART;
  expect(() => places({ snapshots })).toThrow("slot 1 uses a copy");
  expect(places({ service, snapshots })).toEqual(["slot 1: 2 on n2"]);
  // Without a source, a restore elsewhere does not mark that copy as stale.
  setNodeState(cluster, "n2", "down", 3);
  expect(plan({ service, snapshots }).slots.map(({ sourceId }) => sourceId)).toEqual([undefined]);
});

test("slots share a copy once the other one is deleted and a backup has run", () => {
  const { cluster, places } = afterFailover([]);
  const snapshots = [
    aSnapshot(2, "1", "files", "host-n2"),
    aSnapshot(3, "2", "files", "host-n5", "backup-2"),
    aSnapshot(5, "1", "files", "host-n2"),
  ];
  const markSaved = (snapshotId: string) => {
    const set = { lastBackup: { atMs: 5, snapshotId } };
    cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], 2);
  };
  cluster.apply([{ type: "remove", table: "volume", id: "n1.data" }], 2);
  markSaved("22222222");
  const apart = { snapshots: snapshots.slice(0, 2), slotKey: "2" };
  expect(() => places(apart)).toThrow("slot 2 uses a copy");
  // As after a restore of a snapshot from before the sharing.
  expect(places({ snapshots })).toEqual(["slot 1: 5 on n2"]);
  markSaved("55555555");
  expect(places({ snapshots })).toEqual(["slot 1: 5 on n2"]);
  expect(() => places({ snapshots, slotKey: "2" })).toThrow("slot 2 uses a copy");
  setNodeState(cluster, "n2", "down", 3);
  expect(places({ snapshots, isLostOnly: true })).toEqual(["slot 1: 5 on n1"]);
});

test.each(["unknown", "disconnected"] as const)(
  "a node that is %s is not given up without --node",
  (state) => {
    const { plan, places, node } = scene([{ id: "n1", state }, { id: "n2" }, { id: "n3" }]);
    const problems = [expect.stringContaining("its data may be intact")];
    expect(plan({ isLostOnly: true })).toEqual({ slots: [], problems });
    expect(() => plan()).toThrow("its data may be intact");
    expect(places({ slotKey: "1", node: node("n3") })).toEqual(["slot 1: 2 on n3"]);
  },
);

test("a default restore passes over a snapshot that lacks files", () => {
  const { plan, places } = scene(READY);
  const partial = { ...aSnapshot(2), tags: [...aSnapshot(2).tags, "incomplete"] };
  expect(places({ slotKey: "1", snapshots: [aSnapshot(1), partial] })).toEqual(["slot 1: 1 on n1"]);
  expect(() => plan({ slotKey: "1", snapshots: [partial] })).toThrow("add --snapshot 22222222");
  expect(places({ snapshotRef: "22", snapshots: [partial] })).toEqual(["slot 1: 2 on n1"]);
});

test("--all restores a volume that is lost, and reports one that has returned", () => {
  const planFor = (loss: "older" | "returned") =>
    scene(READY, {}, { lastBackup, loss }).plan({ isLostOnly: true });
  expect(planFor("older")).toMatchObject({ slots: [{ key: "1", nodeId: "n1" }], problems: [] });
  expect(planFor("returned")).toEqual({
    slots: [],
    problems: [expect.stringContaining("shoal volume accept data")],
  });
});

test("a restore does not move another service away from one of its volumes", () => {
  const users = ["db", "worker"].map((serviceName) => ({ serviceName, slot: 1 }));
  const { cluster, plan, node } = scene(READY, {}, { lastBackup, users });
  const { spec } = aService("worker", { replicas: 1 });
  spec.TaskTemplate.ContainerSpec.Mounts = ["data", "queue"].map((Source) => ({
    Type: "volume",
    Source,
    Target: `/${Source}`,
  }));
  const queue = putVolume(cluster.view, node("n1") ?? expect.unreachable(), "queue", {});
  cluster.apply([{ type: "create", table: "service", object: { id: "worker", spec } }, queue], 2);
  expect(() => plan({ slotKey: "1", node: node("n3") })).toThrow("without its volume queue");
});

test("--all does not overwrite a device that may be shared, and still hold the data", () => {
  const { plan } = scene(READY, {}, { hasDevice: true, data: { id: "other", epoch: 2 } });
  expect(plan({ isLostOnly: true })).toEqual({
    slots: [],
    problems: [expect.stringContaining('keep it with "shoal volume accept data --node host-n1"')],
  });
  expect(plan({ slotKey: "1" }).slots).toHaveLength(1);
});

test("replicas on one copy get their latest dump, unless each may have its own database", () => {
  const labels = { "shoal.stateful": "true", "shoal.backup.dump": "d", "shoal.backup.load": "l" };
  const { cluster, plan } = scene(READY, { labels });
  const service = cluster.view.serviceByName("db") ?? expect.unreachable();
  service.slots = { 1: { nodeId: "n1" }, 2: { nodeId: "n1" } };
  const users = [1, 2].map((slot) => ({ serviceName: "db", slot }));
  const changes = [
    { type: "remove", table: "volume", id: "n2.data" },
    { type: "update", table: "volume", id: "n1.data", set: { users } },
  ] as const;
  cluster.apply([...changes], 1);
  const snapshots = [aSnapshot(1, "1", "dump"), aSnapshot(2, "2", "dump")].map((it) => ({
    ...it,
    tags: [...it.tags, "data=data~d1~1"],
  }));
  const chosen = (slotKey?: string) =>
    plan({ service, snapshots, ...(slotKey && { slotKey }) }).slots.map((it) => it.snapshotId[0]);
  expect(chosen()).toEqual(["2"]);
  service.spec.TaskTemplate.ContainerSpec.Env = ["PGDATA=/data/{{.Task.Slot}}"];
  expect(chosen).toThrow("each may have its own database");
  expect(chosen("1")).toEqual(["1"]);
});

test("another service's snapshot fits the slot whose data it has, whatever its own number", () => {
  const withData = (it: Snapshot, id: string, service = "db"): Snapshot => ({
    ...it,
    tags: [
      ...it.tags.map((tag) => (tag.startsWith("service=") ? `service=${service}` : tag)),
      `data=data~${id}~1`,
    ],
  });
  const { places } = scene([{ id: "n1" }, { id: "n2" }]);
  const restore = (id: string) =>
    places({
      snapshots: [withData(aSnapshot(1), "d1")],
      others: [withData(aSnapshot(7, "2"), id, "sidecar")],
      snapshotRef: "77",
      slotKey: "1",
    });
  expect(restore("d1")).toEqual(["slot 1: 7 on n1"]);
  expect(() => restore("d2")).toThrow("belongs to slot 2, not 1");
});
