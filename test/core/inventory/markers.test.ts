/** Reports with markers, including those of a cluster whose state is older than its disks. */
import { nextTaskOf } from "../../../core/volumes/task-volumes.ts";
import { findDataPlaces } from "../../../core/placement/data-places.ts";
import { waitForReports } from "../../../core/scheduler/near-data.ts";
import { NODE_LEFT_MESSAGE } from "../../../core/objects/node.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { expect, test } from "bun:test";
import { editVolumes } from "../../../core/volumes/edits.ts";
import { planAcceptance, unstoppedText } from "../../../core/inventory/choose-copy.ts";
import { planVolumeReport } from "../../../core/inventory/reports.ts";
import type { VolumeReport } from "../../../core/objects/volume-report.ts";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import { removalRisk } from "../../../core/inventory/usage.ts";
import { cloneOf, type Marker, type Volume } from "../../../core/objects/volume.ts";
import { VOLUMES_LEVEL } from "../../../core/store/levels.ts";
import { putVolume } from "../../../core/operations/hand-over.ts";
import { distrustActions } from "../../../core/inventory/outdated-state.ts";
import { dataElsewhere, volumeObstacles } from "../../../core/placement/volume-obstacles.ts";
import { expectationOf, startProblem } from "../../../core/volumes/loss.ts";
import { aBackedUpService, policyOf } from "../../fixtures/backups.ts";
import { asOverwritten } from "../../../agent/platform/engine/volume-markers.ts";
import { planVolumeUsers } from "../../../core/orchestrator/volume-users.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { aNode, aServiceSpec, aState, aTask, START_MS } from "../../fixtures/cluster.ts";
import { operationOn } from "./fixture.ts";

const USER = { serviceName: "db", slot: 1 };
const STATEFUL = { "shoal.stateful": "true" };

/** The service `db`, whose volume on n1 has a confirmed marker. A disk is null if its volume has no marker. */
function setUp(labels: Record<string, string> = STATEFUL) {
  const nodes = ["n1", "n2"].map((id) => aNode({ id }));
  const service = aBackedUpService({ labels });
  const tasks = [aTask(service, { state: "pending" })];
  const cluster = aState({ nodes, services: [service], tasks });
  const { view } = cluster;
  const disks = new Map<string, Marker | null>([["n1", null]]);
  const record = (id = "n1") => view.volume(`${id}.data`) ?? expect.unreachable();
  const edit = (set: Partial<Volume>) =>
    cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }], START_MS);
  const reportOnce = (id: string, over: Partial<VolumeReport> = {}) => {
    const marker = disks.get(id);
    const volumes = marker === undefined ? [] : [{ name: "data", marker }];
    const report = { volumes, listedAfter: view.index, deleted: [], ...over };
    const context = { newId: `id${view.index}`, nowMs: START_MS };
    const plan = planVolumeReport(view, view.node(id) ?? expect.unreachable(), report, context);
    expect(cluster.apply(plan.actions, START_MS)).toBe(0);
    for (const it of plan.markers ?? []) disks.set(id, it.marker);
    return plan;
  };
  const report = (id = "n1", over: Partial<VolumeReport> = {}) => {
    reportOnce(id, over);
    for (const _ of [1, 2, 3]) reportOnce(id);
  };
  const accept = () => {
    const options = { newId: "accepted", isForced: false, isAllowed: () => true };
    expect(cluster.apply(planAcceptance(view, record(), options).actions, START_MS)).toBe(0);
  };
  reportOnce("n1");
  edit({ users: [USER] });
  report();
  const disk = () => disks.get("n1") ?? expect.unreachable();
  const alerts = () => findUndecided(view, view.volumes()).map(({ text }) => text);
  return { cluster, view, disks, disk, record, edit, report, reportOnce, accept, alerts };
}

test("a used volume gets a marker, which advances only when it is due", () => {
  const { disk, record, report, reportOnce } = setUp();
  expect(record()).toMatchObject({
    data: disk().data,
    marker: { copy: disk().copy, generation: 1 },
  });
  expect(reportOnce("n1")).toEqual({ actions: [], kept: [], markers: [] });
  report("n1", { isDue: true });
  expect(record().marker?.generation).toBe(2);
});

test("the marker of a service without a guard advances while its task runs, so an older disk has an alert", () => {
  const { cluster, view, disks, disk, record, report, alerts } = setUp({});
  const { id, spec } = view.services()[0] ?? expect.unreachable();
  const set = { spec: { ...spec, Labels: {} } };
  cluster.apply([{ type: "update", table: "service", id, set }], START_MS);
  const image = disk();
  report("n1", { isDue: true });
  expect(disk()).toEqual(image);
  const service = view.service(id) ?? expect.unreachable();
  const object = aTask(service, { id: "writer", state: "running", nodeId: "n1" });
  expect(cluster.apply([{ type: "create", table: "task", object }], START_MS)).toBe(0);
  report("n1", { isDue: true });
  disks.set("n1", image);
  report();
  expect(record().loss).toBe("older");
  expect(alerts()).toEqual([expect.stringContaining("has gone back to an older state")]);
});

test("a volume that no task has used is left alone, and so is every volume below feature level 4", () => {
  const { cluster, disks, report, reportOnce } = setUp();
  disks.set("n2", null);
  report("n2");
  expect(disks.get("n2")).toBeNull();
  cluster.apply(
    [{ type: "update", table: "cluster", id: "cluster", set: { level: VOLUMES_LEVEL } }],
    START_MS,
  );
  disks.set("n1", null);
  expect(reportOnce("n1")).toEqual({ actions: [], kept: [] });
});

test("a rehearsal writes no marker, so that no other cluster takes its copy for the later one", () => {
  const { cluster, disks, disk, record, edit, report } = setUp();
  const recovery = {
    snapshotId: "",
    atMs: 1,
    formerNodes: [],
    ancestorIds: [],
    isRehearsal: true as const,
  };
  cluster.apply([{ type: "update", table: "cluster", id: "cluster", set: { recovery } }], START_MS);
  const data = { id: "stamp", epoch: 0 };
  const stamp: Marker = {
    copy: "stamp",
    generation: 1,
    data,
    isStale: true,
    users: [],
    version: 0,
  };
  disks.set("n1", stamp);
  edit({ marker: { copy: "stamp", generation: 1, epoch: 0 } });
  report("n1", { isDue: true });
  expect([disk(), record().loss, record().stale]).toEqual([stamp, undefined, undefined]);
  const expected = expectationOf(record(), USER) ?? expect.unreachable();
  expect(startProblem(expected, { marker: stamp })).toBeUndefined();
});

test.each(["missing", "other", "older"] as const)(
  "a volume that is %s is lost until its disk is back",
  (loss) => {
    const { disks, disk, record, report, alerts } = setUp();
    const early = disk();
    report("n1", { isDue: true });
    const [right, expected] = [disk(), expectationOf(record()) ?? expect.unreachable()];
    if (loss === "missing") disks.delete("n1");
    else disks.set("n1", loss === "older" ? early : null);
    const found = disks.has("n1") ? { marker: disks.get("n1") ?? undefined } : undefined;
    expect(startProblem(expected, found)).toStartWith("volume data");
    report("n1", { isDue: true });
    expect([record().loss, alerts().length]).toEqual([loss, 1]);
    disks.set("n1", right);
    report();
    expect([record().loss, alerts()]).toEqual([undefined, []]);
  },
);

test("a disk that returns to a service which has run without it still needs a decision", () => {
  const { disks, disk, record, report, accept } = setUp({});
  const right = disk();
  for (const marker of [null, right]) {
    disks.set("n1", marker);
    report();
  }
  expect(record().loss).toBe("returned");
  accept();
  expect([record().loss, record().data]).toEqual([undefined, right.data]);
});

test("a share that is not mounted stays on record until a user accepts its mount point", () => {
  const { disk, record, reportOnce, accept } = setUp({});
  const show = (isLocal: boolean, marker: Marker | null, over = {}) => {
    const directory = { path: "/mnt/a", id: `${isLocal}`, parents: [], isLocal };
    reportOnce("n1", { volumes: [{ name: "data", marker, hasDevice: true, directory }], ...over });
    return record().directory?.isLocal;
  };
  expect([show(false, disk()), show(true, null), show(true, null)]).toEqual([false, false, false]);
  expect(show(true, null, { listedAfter: 0 })).toBe(false);
  accept();
  expect(show(true, null)).toBe(true);
});

test("the disk that was given up for an older one is an earlier copy when it returns", () => {
  const { disks, disk, record, report, accept } = setUp();
  const older = disk();
  for (const _ of [1, 2, 3]) report("n1", { isDue: true });
  const original = disk();
  disks.set("n1", older);
  report();
  accept();
  report();
  disks.set("n1", original);
  report();
  expect(record()).toMatchObject({ loss: "other", isEarlierCopy: true });
});

test("so is the disk whose older image has been restored within the same history", () => {
  const { cluster, view, disks, disk, record, report } = setUp();
  const older = disk();
  for (const _ of [1, 2, 3]) report("n1", { isDue: true });
  const original = disk();
  disks.set("n1", older);
  report();
  const edits = editVolumes(view);
  edits.set(record(), { loss: undefined, marker: undefined });
  edits.setData(record(), record().data?.id ?? "");
  cluster.apply(edits.actions(), 1);
  for (const _ of [1, 2]) report();
  disks.set("n1", original);
  report();
  expect(record()).toMatchObject({ loss: "other", isEarlierCopy: true });
});

test("a disk that returns needs a decision also if the service has become stateful meanwhile", () => {
  const { cluster, view, disks, disk, record, report } = setUp({});
  const right = disk();
  disks.set("n1", null);
  report();
  const { id, spec } = view.serviceByName("db") ?? expect.unreachable();
  const set = { spec: { ...spec, Labels: { ...spec.Labels, ...STATEFUL } } };
  cluster.apply([{ type: "update", table: "service", id, set }], START_MS);
  report();
  disks.set("n1", right);
  report();
  expect(record().loss).toBe("returned");
});

test("a job waits for a stateful service's disk, also as a standby task, so its return needs no decision", () => {
  const { cluster, view, disks, disk, record, edit, report } = setUp();
  const spec = aServiceSpec("migrate", { job: { total: 1, max: 1 } });
  spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
  cluster.apply([{ type: "create", table: "service", object: { id: "migrate", spec } }], START_MS);
  const task = aTask(view.service("migrate") ?? expect.unreachable(), { state: "ready" });
  const standby = { id: "standby", nodeId: "n1", jobIteration: 0, isStandby: true } as const;
  cluster.apply([{ type: "create", table: "task", object: { ...task, ...standby } }], START_MS);
  edit({ users: [USER, { serviceName: "migrate", slot: 1 }] });
  report();
  const right = disk();
  cluster.apply(
    planVolumeUsers({ view, nowMs: START_MS, random: seededRandom(1) }).actions,
    START_MS,
  );
  const problems = view
    .task("standby")
    ?.expectedVolumes?.map((it) => startProblem(it, { marker: undefined }));
  for (const marker of [null, right]) {
    disks.set("n1", marker);
    report();
  }
  expect([record().loss, problems]).toEqual([
    undefined,
    ["volume data is not the one that holds the data"],
  ]);
});

test("an accepted loss starts another history, and the volume may stay missing until a task creates it", () => {
  const { disks, disk, record, report, accept, alerts } = setUp();
  disks.delete("n1");
  report();
  accept();
  report();
  expect([alerts(), expectationOf(record())]).toEqual([[], undefined]);
  disks.set("n1", null);
  report();
  expect([disk().data.id, record().isAbsent]).toEqual(["accepted", undefined]);
});

test("a listing from before the last marker is not taken for an older disk", () => {
  const { view, disks, disk, record, report, reportOnce } = setUp();
  const [early, listedAfter] = [disk(), view.index];
  report("n1", { isDue: true });
  disks.set("n1", early);
  expect(reportOnce("n1", { listedAfter }).isUnsettled).toBe(true);
  expect(record().loss).toBeUndefined();
});

test.each([
  [["data"], false],
  [[], true],
])("the volume of a removed service is forgotten only if it was deleted: %j", (deleted, isKept) => {
  const { cluster, view, disks, report } = setUp();
  cluster.apply([{ type: "remove", table: "service", id: "db" }], START_MS);
  disks.delete("n1");
  report("n1", { deleted });
  expect(view.volumes().length > 0).toBe(isKept);
});

test.each([
  ["n1", "n2"],
  ["n2", "n1"],
])("a restored state learns of a later move when %s reports before %s", (first, second) => {
  const { disks, disk, record, report } = setUp();
  const expected = expectationOf(record()) ?? expect.unreachable();
  disks.set("n2", { ...disk(), copy: "target", generation: 1, data: { ...disk().data, epoch: 2 } });
  disks.set("n1", { ...disk(), generation: 2, isStale: true });
  expect(startProblem(expected, { marker: disk() })).toContain("replaced");
  for (const id of [first, second]) report(id);
  expect([record("n1").stale, record("n2").stale]).toEqual([{ reason: "replaced" }, undefined]);
  expect(record("n2").users).toEqual([USER]);
});

test("a task no longer expects a volume whose record was the cluster's last", () => {
  const { cluster, view, record } = setUp();
  const service = view.serviceByName("db") ?? expect.unreachable();
  const expectedVolumes = [expectationOf(record()) ?? expect.unreachable()];
  const task = aTask(service, { id: "next", nodeId: "n1", state: "ready" });
  cluster.apply(
    view.tasks().map(({ id }) => ({ type: "remove", table: "task", id })),
    START_MS,
  );
  cluster.apply(
    [{ type: "create", table: "task", object: { ...task, expectedVolumes } }],
    START_MS,
  );
  cluster.apply([{ type: "remove", table: "volume", id: "n1.data" }], START_MS);
  cluster.apply(
    planVolumeUsers({ view, nowMs: START_MS, random: seededRandom(1) }).actions,
    START_MS,
  );
  expect(view.task("next")?.expectedVolumes).toEqual([]);
});

test("a cloned disk starts a history of its own", () => {
  const { disks, disk, record, report } = setUp();
  disks.set("n2", disk());
  report("n2");
  expect(record("n2").data?.id).not.toBe(record("n1").data?.id);
  expect([record("n1").stale, record("n2").stale]).toEqual([undefined, undefined]);
});

const SAVED = { lastBackup: { atMs: START_MS, snapshotId: "0123abcd" } };

test("a rescued disk has the last snapshot, also when it has come home", () => {
  const { disks, disk, record, report, reportOnce, edit } = setUp();
  edit(SAVED);
  disks.set("n2", disk());
  report("n2");
  expect(cloneOf(record("n2"))?.snapshotId).toBe("0123abcd");
  disks.set("n1", disks.get("n2") ?? null);
  disks.delete("n2");
  report("n2");
  expect(reportOnce("n1").isAhead).toBeUndefined();
  report("n1");
  expect([cloneOf(record())?.snapshotId, record().loss]).toEqual(["0123abcd", undefined]);
});

test.each<Partial<Volume>>([
  { stale: { reason: "replaced" } },
  { users: [{ ...USER, hasLeft: true, isAccepted: true }] },
])("a rescued disk is recognized in the place of another history's copy (%j)", (set) => {
  const { cluster, disks, disk, record, report, edit } = setUp();
  edit(SAVED);
  disks.set("n2", { ...disk(), copy: "old", data: { id: "old", epoch: 1 }, users: [] });
  report("n2");
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], START_MS);
  report("n2");
  disks.set("n2", disk());
  report("n2");
  const { stale, loss, users } = record("n2");
  expect([stale, loss, users]).toEqual([undefined, undefined, []]);
  expect(cloneOf(record("n2"))?.snapshotId).toBe("0123abcd");
});

test("a slot stays on its restored copy when a removed host joins with one that the state lacks", () => {
  const { cluster, view, disks, disk, record, report, alerts } = setUp();
  const task = aTask(view.serviceByName("db") ?? expect.unreachable(), {
    id: "restored",
    nodeId: "n1",
    state: "running",
  });
  cluster.apply([{ type: "create", table: "task", object: task }], START_MS);
  const joinedAtMs = START_MS + 60_000;
  const node = { ...aNode({ id: "n3" }), unreportedSinceMs: joinedAtMs };
  cluster.apply([{ type: "create", table: "node", object: node }], joinedAtMs);
  disks.set("n3", { ...disk(), copy: "moved", data: { ...disk().data, id: "moved" } });
  report("n3");
  expect([record("n1").users, record("n3").users]).toEqual([[USER], [{ ...USER, hasLeft: true }]]);
  expect(alerts()).toEqual([expect.stringContaining("left data behind in volume data on host-n3")]);
});

test("a slot follows its moved data to a removed host that joins again", () => {
  const { cluster, view, disks, disk, record, report } = setUp();
  const fields = { id: "old", nodeId: "n1", state: "running" } as const;
  const task = aTask(view.serviceByName("db") ?? expect.unreachable(), fields);
  cluster.apply([{ type: "create", table: "task", object: task }], START_MS);
  const node = { ...aNode({ id: "n3" }), unreportedSinceMs: START_MS + 60_000 };
  cluster.apply([{ type: "create", table: "node", object: node }], node.unreportedSinceMs);
  const { id, epoch } = disk().data;
  disks.set("n3", { ...disk(), copy: "moved", data: { id, epoch: epoch + 1 } });
  report("n3");
  expect([record("n1").stale, record("n3").users]).toEqual([{ reason: "replaced" }, [USER]]);
});

test("a slot that is running has not left its copy for that of a host that joins again", () => {
  const { cluster, view, disks, disk, report, alerts } = setUp();
  const fields = { id: "old", nodeId: "n1", state: "running" } as const;
  const task = aTask(view.serviceByName("db") ?? expect.unreachable(), fields);
  cluster.apply([{ type: "create", table: "task", object: task }], START_MS);
  const node = { ...aNode({ id: "n3" }), unreportedSinceMs: START_MS + 60_000 };
  cluster.apply([{ type: "create", table: "node", object: node }], START_MS + 600_000);
  disks.set("n3", {
    ...disk(),
    copy: "restored",
    data: { id: "other", epoch: disk().data.epoch + 1 },
  });
  report("n3");
  expect(alerts()).toEqual([expect.stringMatching(/behind in volume data on \S*n3/)]);
});

test.each([STATEFUL, {}])("an older image of a disk is no rescue (%j)", (labels) => {
  const { disks, disk, record, report, cluster, view } = setUp(labels);
  const { id, spec } = view.serviceByName("db") ?? expect.unreachable();
  const set = { spec: { ...spec, Labels: labels } };
  cluster.apply([{ type: "update", table: "service", id, set }], START_MS);
  disks.set("n2", disk());
  report("n1", { isDue: true });
  report("n2");
  expect(cloneOf(record("n2"))).toBeUndefined();
});

test("a slot on a rescued disk lacks data only if the original has gone on", () => {
  const { cluster, disks, disk, record, report, edit, alerts } = setUp();
  disks.set("n2", disk());
  report("n2");
  edit({ users: [{ ...USER, hasLeft: true }] });
  const set = { users: [USER] };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }], START_MS);
  expect(alerts()).toEqual([]);
  edit({ marker: { ...(record().marker ?? expect.unreachable()), generation: 9 } });
  expect(alerts()).toHaveLength(1);
});

test("the original disk does not pass for an accepted one that has no new marker yet", () => {
  const { disks, disk, record, report, accept } = setUp();
  const early = disk();
  report("n1", { isDue: true });
  const original = disk();
  disks.set("n1", early);
  report();
  accept();
  disks.set("n1", original);
  report();
  expect(record().loss).toBe("other");
  accept();
  report();
  expect(record().loss).toBeUndefined();
});

test("a volume that its node never lists, such as one on NFS, is not lost", () => {
  const { cluster, view, record, report } = setUp();
  const node = view.node("n2") ?? expect.unreachable();
  cluster.apply([putVolume(view, node, "data", { users: [USER] })], START_MS);
  report("n2");
  expect([record("n2").loss, record("n2").hasDevice]).toEqual([undefined, true]);
});

test("a record has the path that its volume stands for in a project", () => {
  const { record, reportOnce } = setUp();
  reportOnce("n1", { volumes: [{ name: "data", projectPath: "./data" }] });
  expect(record().projectPath).toBe("./data");
});

test("on a node without markers, a missing volume ends being lost when it is back", () => {
  const { disks, record, reportOnce } = setUp();
  disks.delete("n1");
  reportOnce("n1");
  expect(record().loss).toBe("missing");
  reportOnce("n1", { volumes: [{ name: "data" }] });
  expect(record().loss).toBeUndefined();
});

test.each(["task", "node"] as const)("a lost volume raises no alert without its %s", (table) => {
  const { cluster, disks, report, alerts } = setUp();
  disks.delete("n1");
  report();
  cluster.apply([{ type: "remove", table, id: table === "task" ? "db-1" : "n1" }], START_MS);
  expect(alerts()).toEqual([]);
});

test("a restored state learns that a slot has left a copy", () => {
  const { view, disks, disk, record, report } = setUp();
  const expected = expectationOf(record(), USER) ?? expect.unreachable();
  const later = { generation: 2, version: view.index + 100 };
  disks.set("n2", { ...disk(), ...later, copy: "new", data: { id: "new", epoch: 2 } });
  disks.set("n1", { ...disk(), ...later, users: [{ ...USER, hasLeft: true }] });
  expect(startProblem(expected, { marker: disk() })).toContain("replaced");
  for (const id of ["n1", "n2"]) report(id);
  expect([record("n1").users, record("n2").users]).toEqual([[{ ...USER, hasLeft: true }], [USER]]);
});

test("a restored state accepts a copy that was restored in place since", () => {
  const { disks, disk, record, report } = setUp();
  const data = { id: "restored", epoch: 2 };
  disks.set("n1", { ...disk(), generation: 9, data });
  report();
  expect([record().loss, record().stale, record().data]).toEqual([undefined, undefined, data]);
});

test("a restored state accepts a copy that a move has created again since", () => {
  const { disks, disk, record, report } = setUp();
  const expected = expectationOf(record()) ?? expect.unreachable();
  const data = { ...disk().data, epoch: 3 };
  disks.set("n1", { ...disk(), copy: "again", generation: 1, data });
  expect(startProblem(expected, { marker: disk() })).toBeUndefined();
  report();
  expect([record().loss, record().stale, record().data]).toEqual([undefined, undefined, data]);
});

test("the target of a cancelled move does not outrank its source in a new cluster", () => {
  const { cluster, view, disks, disk, record, report } = setUp();
  const claim = { data: disk().data, stale: { reason: "incomplete" } } as const;
  const target = view.node("n2") ?? expect.unreachable();
  cluster.apply([putVolume(view, target, "data", claim)], START_MS);
  disks.set("n2", null);
  report("n2");
  for (const { id } of view.volumes())
    cluster.apply([{ type: "remove", table: "volume", id }], START_MS);
  for (const id of ["n2", "n1"]) report(id);
  expect([record("n1").stale, record("n2").stale]).toEqual([undefined, { reason: "incomplete" }]);
});

test("a record of version 0.3.0 for a volume on NFS is not lost", () => {
  const { cluster, view, record, report } = setUp();
  const node = view.node("n2") ?? expect.unreachable();
  cluster.apply([putVolume(view, node, "data", { users: [USER] })], START_MS);
  const change = { id: "n2.data", set: {}, unset: ["isUnlisted"] };
  cluster.apply([{ type: "update", table: "volume", ...change }], START_MS);
  report("n2", { remote: ["data"] });
  expect([record("n2").loss, expectationOf(record("n2"))]).toEqual([undefined, undefined]);
});

test("a disk keeps its history on a host that has joined again", () => {
  const { cluster, disks, disk, record, report } = setUp();
  cluster.apply([{ type: "remove", table: "node", id: "n1" }], START_MS);
  disks.set("n2", disk());
  report("n2");
  expect(record("n2")).toMatchObject({ data: disk().data, users: [USER] });
});

test("the advice for a lost copy offers the one that it was moved from", () => {
  const { cluster, view, edit, record } = setUp();
  const stale = { reason: "moved", movedTo: record().hostname } as const;
  const object = {
    id: "n2.data",
    nodeId: "n2",
    name: "data",
    hostname: "h2",
    users: [USER],
    stale,
  };
  cluster.apply([{ type: "create", table: "volume", object }], START_MS);
  edit({ loss: "older" });
  expect(findUndecided(view, view.volumes())[0]?.fix).toContain(
    'before its move with "shoal volume accept data --node h2"',
  );
});

test.each([
  { atMs: START_MS, snapshotId: "0000000a" },
  { atMs: START_MS - 1, snapshotId: "00000009" },
])("the advice for a lost copy offers the one that a restore of %j has replaced", (restored) => {
  const { cluster, view, edit } = setUp();
  const lastBackup = { atMs: START_MS, snapshotId: "0000000a" };
  const stale = { reason: "replaced" } as const;
  const copy = { nodeId: "n2", name: "data", hostname: "h2", users: [USER], stale, lastBackup };
  cluster.apply(
    [{ type: "create", table: "volume", object: { id: "n2.data", ...copy } }],
    START_MS,
  );
  edit({ loss: "missing", lastBackup: restored });
  expect(findUndecided(view, view.volumes())[0]?.fix).toContain(
    'return to the copy on h2 with "shoal volume accept data --node h2 --force", restore',
  );
});

test("the alert does not advise returning to the new volume of a replacement that was stopped", () => {
  const { cluster, view } = setUp({});
  const users = [{ ...USER, hasLeft: true as const }];
  const copy = { nodeId: "n2", name: "data", hostname: "h2", users, hasNotServed: true as const };
  cluster.apply(
    [{ type: "create", table: "volume", object: { id: "n2.data", ...copy } }],
    START_MS + 1,
  );
  const [{ text, fix } = expect.unreachable()] = findUndecided(view, view.volumes());
  expect(text).toContain("lacks whatever a replacement has written to a new one on h2");
  expect(fix).not.toContain("--node h2");
});

test("an incomplete copy of a restored state needs force to go, and is current if its marker says so", () => {
  const { cluster, view, disks, disk, record, report } = setUp();
  const stale = { reason: "incomplete" } as const;
  const object = { id: "n2.data", nodeId: "n2", name: "data", hostname: "h2", users: [], stale };
  cluster.apply(
    [{ type: "create", table: "volume", object: { ...object, isUnproven: true } }],
    START_MS,
  );
  disks.set("n2", null);
  report("n2");
  expect(record("n2").stale).toEqual(stale);
  expect(removalRisk(view, record("n2"))).toContain("--force");
  disks.set("n2", { ...disk(), copy: "later", data: { ...disk().data, epoch: 9 } });
  report("n2");
  expect([record("n2").stale, record("n2").users]).toEqual([undefined, [USER]]);
  expect(record().stale).toEqual({ reason: "replaced" });
});

test("a state from before the markers starts no stateful task on a copy that is stale on its disk", () => {
  const { disk } = setUp();
  const expected = { name: "data", epoch: 0 };
  expect(startProblem(expected, { marker: disk() })).toBeUndefined();
  expect(startProblem(expected, { marker: { ...disk(), isStale: true } })).toContain("replaced");
});

test("a stateful slot waits if an update after the restored state has given it another volume", () => {
  const { cluster, view, disk, reportOnce, accept, alerts } = setUp();
  const level = { type: "update", table: "node", id: "n1", set: { level: 4 } } as const;
  cluster.apply([level], START_MS);
  cluster.apply(distrustActions(view, "of a test", START_MS), START_MS);
  const later = { ...disk(), copy: "b", data: { id: "b", epoch: 1 }, version: view.index + 50 };
  const volumes = [
    { name: "data", marker: disk() },
    { name: "new", marker: later },
  ];
  for (const _ of [1, 2]) reportOnce("n1", { volumes });
  const obstacle = () =>
    volumeObstacles(
      view,
      view.tasks()[0] ?? expect.unreachable(),
    )?.(view.node("n1") ?? expect.unreachable())?.text;
  const text = expect.stringContaining("has written to volume new");
  expect([alerts(), obstacle()]).toEqual([[text], text]);
  accept();
  expect([alerts(), obstacle()]).toEqual([[], undefined]);
});

test("a stateful slot waits if a service that the restored state lacks has data in its stack", () => {
  const world = setUp({ ...STATEFUL, [STACK_LABEL]: "s" });
  const { cluster, view, disk, reportOnce, accept, alerts } = world;
  outdate(world);
  const users = [{ serviceName: "pg", slot: 1 }];
  const later = { ...disk(), copy: "b", data: { id: "b", epoch: 1 }, users };
  const volumes = [
    { name: "data", marker: disk() },
    { name: "removed", stack: "s", marker: { ...later, copy: "c", version: 0 } },
    { name: "foreign", stack: "t", marker: { ...later, copy: "d", version: view.index + 50 } },
    { name: "new", stack: "s", marker: { ...later, version: view.index + 50 } },
  ];
  for (const _ of [1, 2]) reportOnce("n1", { volumes });
  accept();
  expect(alerts()).toEqual([expect.stringContaining("pg has written to volume new")]);
  const copy = view.volume("n1.new") ?? expect.unreachable();
  const options = { newId: "x", isForced: false, isAllowed: () => true };
  cluster.apply(planAcceptance(view, copy, options).actions, START_MS);
  expect(alerts()).toEqual([]);
});

test("a host that joins an outdated state again holds back the slot that has got a volume since", () => {
  const { view, cluster, disks, report } = setUp();
  const spec = view.service("db")?.spec ?? expect.unreachable();
  const TaskTemplate = { ContainerSpec: { Image: spec.TaskTemplate.ContainerSpec.Image } };
  const { description = expect.unreachable() } = view.node("n2") ?? {};
  cluster.apply(
    [
      { type: "update", table: "service", id: "db", set: { spec: { ...spec, TaskTemplate } } },
      {
        type: "update",
        table: "node",
        id: "n1",
        set: { description, unreportedSinceMs: START_MS },
      },
    ],
    START_MS,
  );
  disks.set("n2", {
    copy: "c",
    generation: 3,
    version: 1e6,
    data: { id: "d", epoch: 1 },
    users: [USER],
  });
  report("n2");
  expect(view.volume("n2.data")?.users).toEqual([{ ...USER, unmountedBy: "restore" }]);
});

/** Makes the state one from before whatever the test then puts on the disks. */
function outdate({ cluster, view }: ReturnType<typeof setUp>): void {
  for (const { id } of view.nodes())
    cluster.apply([{ type: "update", table: "node", id, set: { level: 4 } }], START_MS);
  cluster.apply(distrustActions(view, "of a test", START_MS), START_MS);
}

test.each([
  ["n1", "n2"],
  ["n2", "n1"],
])(
  "a move since the restored state leaves no data behind if %s reports before %s",
  (first, second) => {
    const world = setUp();
    const { disks, disk, report, view, alerts } = world;
    outdate(world);
    const later = { ...disk(), generation: 9, version: view.index + 50 };
    disks.set("n2", { ...later, copy: "target", data: { ...later.data, epoch: 2 } });
    disks.set("n1", { ...later, isStale: true });
    for (const id of [first, second]) {
      report(id);
      expect(alerts().filter((text) => text.includes("left data behind"))).toEqual([]);
    }
    expect([world.record("n1").stale, world.record("n2").stale]).toEqual([
      { reason: "replaced" },
      undefined,
    ]);
  },
);

test("a copy that a restore has begun to overwrite since the restored state cannot be accepted", () => {
  const world = setUp();
  const { disks, disk, report, record, accept } = world;
  outdate(world);
  disks.set("n1", asOverwritten(disk()) ?? null);
  report();
  expect([record().stale, disk().isIncomplete]).toEqual([{ reason: "incomplete" }, true]);
  expect(accept).toThrow("it is incomplete");
});

test.each([
  ["n1", "n2"],
  ["n2", "n1"],
])(
  "a slot that was moved back to a copy that it had left is found there if %s reports first",
  (first, second) => {
    const world = setUp();
    const { cluster, view, disks, disk, report, record } = world;
    const [task = expect.unreachable()] = view.tasks();
    const left = {
      users: [{ ...USER, hasLeft: true as const }],
      stale: { reason: "replaced" as const },
    };
    const n2 = view.node("n2") ?? expect.unreachable();
    const status = { ...task.status, state: "running" as const };
    cluster.apply(
      [putVolume(view, n2, "data", { ...left, data: { id: "old", epoch: 1 } })],
      START_MS,
    );
    outdate(world);
    cluster.apply(
      [{ type: "update", table: "task", id: task.id, set: { nodeId: "n1", status } }],
      START_MS + 1,
    );
    const data = { ...disk().data, epoch: 3 };
    for (const { id, unreportedSinceMs } of view.nodes()) {
      expect(unreportedSinceMs).toBeDefined();
      const set = { unreportedSinceMs: task.createdAtMs + 1 };
      cluster.apply([{ type: "update", table: "node", id, set }], START_MS);
    }
    disks.set("n2", { ...disk(), copy: "back", data, version: view.index + 50 });
    disks.delete("n1");
    for (const id of [first, second]) report(id);
    expect([record("n2").stale, record("n2").users]).toEqual([undefined, [USER]]);
  },
);

test("a restored state waits for as long as a node is stopping a task that it lacks", () => {
  const world = setUp();
  const { view, reportOnce } = world;
  outdate(world);
  for (const _ of [1, 2, 3]) reportOnce("n1", { writers: ["later"] });
  expect(reportOnce("n1", { writers: ["later"] }).isUnsettled).toBe(true);
  const wait = () => waitForReports(view, START_MS + 3_600_000)?.wait;
  expect(wait()).toContain("to stop the tasks");
  reportOnce("n1", { writers: [] });
  expect(wait()).toBeUndefined();
  reportOnce("n1", { writers: ["later"] });
  expect(wait()).toBeUndefined();
});

test("a copy on a node that has left the cluster cannot be accepted", () => {
  const { cluster, view, accept } = setUp();
  const { status } = view.node("n1") ?? expect.unreachable();
  const set = { status: { ...status, state: "down" as const, message: NODE_LEFT_MESSAGE } };
  cluster.apply([{ type: "update", table: "node", id: "n1", set }], START_MS);
  expect(accept).toThrow("has left the cluster");
});

test("a decision about a lost copy does not give up a volume that the restored state lacks", () => {
  const world = setUp();
  const { view, disk, reportOnce, accept, alerts, record } = world;
  outdate(world);
  const later = { ...disk(), copy: "b", data: { id: "b", epoch: 1 }, version: view.index + 50 };
  const volumes = [
    { name: "data", marker: null },
    { name: "new", marker: later },
  ];
  for (const _ of [1, 2]) reportOnce("n1", { volumes });
  expect(alerts()).toHaveLength(2);
  accept();
  expect(alerts()).toEqual([expect.stringContaining("has written to volume new")]);
  const options = { newId: "again", isForced: false, isAllowed: () => true };
  expect(planAcceptance(view, record(), options).givenUp).toEqual(["new"]);
});

test("a node tells a restored state that its disk has gone back to a time after that state", () => {
  const world = setUp();
  const { disks, disk, report, reportOnce, record } = world;
  outdate(world);
  const lostMarker = { ...disk(), generation: 9 };
  reportOnce("n1", {
    volumes: [{ name: "data", marker: { ...disk(), generation: 5 }, lostMarker }],
  });
  expect(record().loss).toBe("older");
  disks.set("n1", lostMarker);
  report();
  expect(record().loss).toBeUndefined();
});

test.each([
  ["its own stale copy", { isStale: true }, undefined],
  ["a replaced copy of other data", { isStale: true, data: { id: "other", epoch: 1 } }, "other"],
  ["a later copy of the same data", { data: { id: "moved", epoch: 7 } }, "other"],
] as const)(
  "the record of a move's target shows whether %s is other data",
  (_name, fields, loss) => {
    const { cluster, view, disks, disk, record, reportOnce } = setUp();
    const claim = { data: { id: "moved", epoch: 1 }, stale: { reason: "incomplete" } } as const;
    cluster.apply(
      [putVolume(view, view.node("n2") ?? expect.unreachable(), "data", claim)],
      START_MS,
    );
    disks.set("n2", { ...disk(), copy: "found", data: claim.data, ...fields });
    reportOnce("n2");
    expect(record("n2").loss).toBe(loss);
  },
);

test("a state that has gone back unannounced cancels its operations, and follows a move that has ended", () => {
  const { cluster, view, disks, disk, record, report, reportOnce } = setUp();
  for (const { id } of view.nodes())
    cluster.apply([{ type: "update", table: "node", id, set: { level: 4 } }], START_MS);
  const { data } = disk();
  const claim = { data, stale: { reason: "incomplete" } } as const;
  const target = putVolume(view, view.node("n2") ?? expect.unreachable(), "data", claim);
  cluster.apply([target, operationOn({ nodeId: "n2", name: "data" })], START_MS);
  expect(reportOnce("n1", { isDue: true }).isAhead).toBeUndefined();
  expect(reportOnce("n1").isAhead).toBeUndefined();
  const later = { copy: "moved", data: { ...data, epoch: 2 }, version: view.index + 20 };
  disks.set("n2", { ...disk(), ...later });
  expect(reportOnce("n2").isAhead).toBe(true);
  expect(view.operations()[0]?.isCancelled).toBe(true);
  report("n2");
  expect([record("n2").stale, record().stale]).toEqual([undefined, { reason: "replaced" }]);
});

test("a volume that stands in for a later one shows that the state has gone back", () => {
  const { cluster, view, disk, report, reportOnce } = setUp();
  report("n2");
  for (const { id } of view.nodes())
    cluster.apply([{ type: "update", table: "node", id, set: { level: 4 } }], START_MS);
  const standIn = (name: string, version: number) => ({
    volumes: [{ name, marker: null, lostMarker: { ...disk(), version } }],
  });
  expect(reportOnce("n2", standIn("recreated", 1)).isAhead).toBeUndefined();
  expect(reportOnce("n2", standIn("data", view.index + 20)).isAhead).toBe(true);
});

test("a node that the restored state does not know tells it where a slot has gone, and that a user chose so", () => {
  const world = setUp();
  const { cluster, view, disks, disk, report, record } = world;
  outdate(world);
  cluster.apply(
    [{ type: "update", table: "node", id: "n2", set: {}, unset: ["unreportedSinceMs"] }],
    START_MS,
  );
  const users = [{ ...USER, isChosen: true as const }];
  disks.set("n2", {
    ...disk(),
    copy: "b",
    data: { id: "b", epoch: 2 },
    users,
    version: view.index + 50,
  });
  report("n2");
  expect([record("n1").users, record("n2").users]).toEqual([[{ ...USER, hasLeft: true }], users]);
});

test("a restored state does not take the last snapshot that it knows for the latest", () => {
  const world = setUp({ ...STATEFUL, "shoal.backup.dump": "pg_dumpall" });
  world.edit({ lastBackup: { atMs: START_MS, snapshotId: "59e40021" } });
  outdate(world);
  world.disks.delete("n1");
  world.report();
  expect(findUndecided(world.view, world.view.volumes())[0]?.fix).toContain(
    "(59e40021, or a later one)",
  );
});

test.each([
  [1, true as const],
  [0, undefined],
])(
  "a disk that has gone back to %d markers after its backup is later than that: %p",
  (count, isLater) => {
    const { disks, disk, record, report, edit } = setUp();
    edit({
      lastBackup: {
        atMs: START_MS,
        snapshotId: "1",
        marker: record().marker ?? expect.unreachable(),
      },
    });
    if (count > 0) report("n1", { isDue: true });
    const image = disk();
    report("n1", { isDue: true });
    disks.set("n1", image);
    report();
    expect([record().loss, record().isAfterBackup]).toEqual(["older", isLater]);
  },
);

test.each([
  ["the latest snapshot", undefined, [USER], true],
  ["an older snapshot", "forked", [USER], true],
  ["another slot's snapshot", "forked", [{ ...USER, slot: 2 }], false],
])("a disk comes back after %s was restored on its replacement", (_title, id, users, isOwn) => {
  const { view, disks, disk, edit, report, record } = setUp();
  const original = disk();
  const data = { id: id ?? original.data.id, epoch: original.data.epoch + 1 };
  disks.set("n1", { ...original, copy: "replacement", data });
  edit({
    data,
    marker: { copy: "replacement", generation: 1, epoch: data.epoch },
    lastBackup: { atMs: START_MS, snapshotId: "aaaaaaaa" },
  });
  report();
  disks.set("n1", { ...original, users });
  report();
  const { text, fix } = findUndecided(view, view.volumes())[0] ?? expect.unreachable();
  expect(record().loss).toBe("other");
  expect(text).toContain(isOwn ? "is an earlier copy of this data" : "is not the one");
  expect(fix).toContain(isOwn ? "restore db --slot 1" : "restore db --all");
});

test.each([
  [undefined, "missing" as const],
  [{ reason: "incomplete" as const }, undefined],
])(
  "a volume that a restore has locked (stale: %j) and that is pruned is lost: %p",
  (stale, loss) => {
    const { cluster, disks, edit, record, report } = setUp();
    const service = { serviceId: "db", serviceName: "db", policy: policyOf(aBackedUpService()) };
    const details = { kind: "restore" as const, ...service, pending: [], results: [] };
    expect(cluster.apply([operationOn(record(), { details })], START_MS)).toBe(0);
    if (stale) edit({ stale });
    disks.delete("n1");
    report("n1", { deleted: ["data"] });
    expect(record().loss).toBe(loss);
  },
);

test.each([
  [[], "missing"],
  [["data"], "forgotten"],
])("a move's target that vanishes before it has a marker (deleted: %j) is %s", (deleted, state) => {
  const { cluster, view, report } = setUp();
  const edits = editVolumes(view);
  edits.set(
    { nodeId: "n2", name: "data" },
    { isUnlisted: undefined, stale: { reason: "incomplete" } },
  );
  expect(cluster.apply(edits.actions(), START_MS)).toBe(0);
  report("n2", { deleted });
  const copy = view.volume("n2.data");
  expect<string | undefined>(copy ? copy.loss : "forgotten").toBe(state);
});

test("the advice names the repository of the last backup if the label has changed since", () => {
  const world = setUp();
  world.disks.delete("n1");
  world.report();
  const fixes = [policyOf(aBackedUpService()).repository, "/former"].map((repository) => {
    world.edit({ lastBackup: { atMs: START_MS, snapshotId: "59e40021", repository } });
    return findUndecided(world.view, world.view.volumes())[0]?.fix;
  });
  world.cluster.apply(
    [
      {
        type: "update",
        table: "volume",
        id: "n1.data",
        set: { repository: "/former" },
        unset: ["lastBackup"],
      },
    ],
    START_MS,
  );
  fixes.push(findUndecided(world.view, world.view.volumes())[0]?.fix);
  const hint = "after setting shoal.backup.repository back to /former";
  expect(fixes.map((it) => it?.includes(hint))).toEqual([false, true, true]);
});

test("a restored state does not leave a slot on the copy that another slot has brought to its node", () => {
  const world = setUp();
  outdate(world);
  const sibling = { ...USER, slot: 2 };
  const marker = { copy: "moved", generation: 9, version: 999, data: { id: "second", epoch: 5 } };
  world.disks.set("n1", { ...marker, users: [sibling] });
  world.report();
  expect(world.record().users).toEqual([{ ...USER, hasLeft: true, isAccepted: true }, sibling]);
  const service = world.view.service("db") ?? expect.unreachable();
  const node = world.view.node("n1") ?? expect.unreachable();
  const fix = () =>
    dataElsewhere(world.view, findDataPlaces(world.view), nextTaskOf(service, 1), node, () => false)
      ?.fix;
  expect(fix()).toContain("or start on the data of slot 2 (shoal slots move db 1");
  const spec = { ...service.spec, Mode: { Replicated: { Replicas: 2 } } };
  world.cluster.apply([{ type: "update", table: "service", id: "db", set: { spec } }], START_MS);
  expect(fix()).toContain("start on another node without the data");
  world.edit({ stale: { reason: "moved", movedTo: "h2" } });
  const options = { newId: "accepted", isForced: true, isAllowed: () => true };
  expect(planAcceptance(world.view, world.record(), options).users).toEqual([sibling]);
});

test.each(["ready", "down"] as const)(
  "an acceptance cannot stop a task on a node that is %s",
  (state) => {
    const service = aBackedUpService({ labels: STATEFUL });
    const first = aNode({ id: "n1" });
    const nodes = [{ ...first, status: { ...first.status, state } }, aNode({ id: "n2" })];
    const tasks = [aTask(service, { state: "running", nodeId: "n1" })];
    const { view } = aState({ nodes, services: [service], tasks });
    expect(unstoppedText(view, { nodeId: "n2", name: "data" }, [USER])).toEqual(
      state === "down" ? [expect.stringContaining("power that host off")] : [],
    );
  },
);

test("a slot does not return to a copy that has been pruned since it left", () => {
  const { cluster, view, edit, record } = setUp({});
  edit({ users: [{ ...USER, hasLeft: true }], loss: "missing" });
  const node = view.node("n2") ?? expect.unreachable();
  cluster.apply([putVolume(view, node, "data", { users: [USER] })], START_MS);
  const options = { newId: "accepted", isForced: true, isAllowed: () => true };
  expect(() => planAcceptance(view, record(), options)).toThrow(
    'would start empty; bring its disk back, or continue with "shoal volume accept data --node host-n2"',
  );
});

test("an earlier copy of a pooled volume is not blamed on its pool", () => {
  const { edit, alerts } = setUp();
  edit({ loss: "other", isEarlierCopy: true, poolGroup: "group" });
  expect(alerts()).toEqual([expect.stringContaining("is an earlier copy")]);
});
