import { expect, test } from "bun:test";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import type { Service } from "../../../core/objects/service.ts";
import { putVolume } from "../../../core/operations/hand-over.ts";
import { planSchedule } from "../../../core/scheduler/schedule.ts";
import type { Task } from "../../../core/objects/task.ts";
import {
  returnedServerWait,
  sharedWriterOf,
  silentNodeWait,
} from "../../../core/scheduler/silent-nodes.ts";
import { aNode, aService, aState, aTask, runToQuiet, START_MS } from "../../fixtures/cluster.ts";

const SINCE_MS = START_MS + 3_600_000;
const BACK_MS = SINCE_MS + 600_000;

/** Returns the wait of a slot on NFS whose earlier task has this status, while n2 is down and has not reported. */
function waitAfter(
  status: Partial<Task["status"]>,
  unreportedSinceMs: number | "never" = SINCE_MS,
) {
  const service = aService("db", { labels: { "shoal.stateful": "true" } });
  const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
  const Mounts = [{ Type: "volume", Source: "data", Target: "/data", VolumeOptions }];
  service.spec.TaskTemplate.ContainerSpec.Mounts = Mounts;
  const base = aTask(service, { nodeId: "n1", serviceLabels: service.spec.Labels ?? {} });
  const earlier = { ...base, status: { ...base.status, ...status } };
  const down = aNode({ id: "n2", state: "down" });
  const nodes = [
    { ...aNode({ id: "n1" }), updatedAtMs: BACK_MS },
    { ...down, ...(unreportedSinceMs !== "never" && { unreportedSinceMs }) },
  ];
  const { view } = aState({ nodes, services: [service], tasks: [earlier] });
  return silentNodeWait(view, earlier)?.fix;
}

const failed = (atMs: number) => ({ state: "failed", message: "started", atMs }) as const;

test("a slot on shared storage waits for a silent node if its task had ended before its own node was back", () => {
  expect(waitAfter(failed(SINCE_MS - 1))).toContain("docker node rm n2");
  expect(waitAfter(failed(BACK_MS + 1_000))).toContain("docker node rm n2");
});

test("it does not wait if its task has kept running, or the state is current", () => {
  expect(waitAfter({})).toBeUndefined();
  expect(waitAfter(failed(BACK_MS + 60_000))).toBeUndefined();
  expect(waitAfter(failed(SINCE_MS - 1), "never")).toBeUndefined();
});

/** Returns the wait of a new slot on NFS, while a removed service still has a task on n2. */
function waitForRemoved(former: Partial<Task>, state: "down" | "ready", labels = {}) {
  const service = aService("db", { labels: { "shoal.stateful": "true", ...labels } });
  const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
  const Mounts = [{ Type: "volume", Source: "data", Target: "/data", VolumeOptions }];
  service.spec.TaskTemplate.ContainerSpec.Mounts = Mounts;
  const next = aTask(service, { state: "pending", serviceLabels: service.spec.Labels ?? {} });
  const old = { ...aTask(service, { id: "old", nodeId: "n2" }), serviceId: "gone", ...former };
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state })];
  const { view } = aState({ nodes, services: [service], tasks: [old, next] });
  return silentNodeWait(view, next)?.fix;
}

test("a slot on shared storage waits for a removed stateful service or command on a node that is down", () => {
  const stateful = { serviceLabels: { "shoal.stateful": "true" } };
  const runsAs = { serviceId: "db", serviceName: "db", serviceLabels: {}, slot: 1 };
  expect(waitForRemoved(stateful, "down")).toContain("docker node rm n2");
  expect(waitForRemoved({ serviceLabels: {}, runsAs }, "down")).toContain("docker node rm n2");
  expect(waitForRemoved({ serviceLabels: {} }, "down")).toBeUndefined();
  expect(waitForRemoved(stateful, "ready")).toBeUndefined();
  expect(
    waitForRemoved(stateful, "down", { "shoal.stateful.replace-after": "1m" }),
  ).toBeUndefined();
});

/** Returns the wait of a PostgreSQL server on NFS, whose former task is on a node that is down. */
function serverWait(
  labels: Record<string, string>,
  former: Partial<Task>,
  Target = "/var/lib/postgresql/data",
) {
  const service = aService("db", { labels, replicas: 1 });
  const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
  const Mounts = [{ Type: "volume", Source: "data", Target, VolumeOptions }];
  Object.assign(service.spec.TaskTemplate.ContainerSpec, { Image: "postgres:17", Mounts });
  const next = aTask(service, { state: "pending", serviceLabels: labels });
  const old = { ...aTask(service, { id: "old", nodeId: "n2" }), serviceLabels: {}, ...former };
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state: "down" })];
  const { view } = aState({ nodes, services: [service], tasks: [old, next] });
  return silentNodeWait(view, next)?.text;
}

test.each<[string, Record<string, string>, Partial<Task>]>([
  ["its own task", {}, {}],
  ["its former name", {}, { serviceId: "gone" }],
  [
    "its stateful former name",
    {},
    { serviceId: "gone", serviceLabels: { "shoal.stateful": "true" } },
  ],
  ["its task from before it was stateful", { "shoal.stateful": "true" }, {}],
])("a database server on shared storage does not start beside %s", (_, labels, former) => {
  expect(serverWait(labels, former)).toContain("may still write to :/db on host-n2");
});

test("it does start if a label says so, or if only other files are shared", () => {
  expect(serverWait({ "shoal.when-silent": "replace" }, {})).toBeUndefined();
  expect(serverWait({}, {}, "/backups")).toBeUndefined();
});

const NFS_OPTIONS = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };

function waitOn(mount: object, former: Partial<Task>, options: Parameters<typeof aService>[1]) {
  const service = aService("db", options);
  service.spec.TaskTemplate.ContainerSpec.Mounts = [{ ...mount }];
  const slot = service.spec.Mode.Global ? 0 : 1;
  const next = aTask(service, { state: "pending", slot });
  const old = { ...aTask(service, { id: "old", nodeId: "n2", slot }), ...former };
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state: "down" })];
  const { view } = aState({ nodes, services: [service], tasks: [old, next] });
  return silentNodeWait(view, next) !== undefined;
}

test.each([true, false])(
  "a server in a host directory waits if that is remote (%p)",
  (isRemote) => {
    const mount = { Type: "bind", Source: "/mnt/db", Target: "/var/lib/mysql/" };
    const remoteTargets = isRemote ? ["/var/lib/mysql"] : [];
    const status = { state: "running", atMs: 0, message: "", remoteTargets } as const;
    expect(waitOn(mount, { status }, { replicas: 1 })).toBe(isRemote);
  },
);

test.each([true, false])(
  "a server waits if its node reports its volume as remote (%p)",
  (isRemote) => {
    const mount = { Type: "volume", Source: "external", Target: "/var/lib/mysql" };
    const remoteTargets = isRemote ? ["/var/lib/mysql"] : [];
    const status = { state: "running", atMs: 0, message: "", remoteTargets } as const;
    expect(waitOn(mount, { status }, { replicas: 1 })).toBe(isRemote);
  },
);

test.each([
  ["/var/lib/pgsql/data", true, true],
  ["/var/lib/pgsql/data", false, false],
  ["/logs", true, false],
])("a relabelled host directory at %s is remote (%p), and waits: %p", (target, isRemote, waits) => {
  const service = aService("db", { replicas: 1 });
  service.spec.TaskTemplate.ContainerSpec.EngineOptions = { Binds: [`/mnt/db:${target}:z`] };
  const next = aTask(service, { state: "pending" });
  const old = aTask(service, { id: "old", nodeId: "n2" });
  old.status.remoteTargets = isRemote ? [target] : [];
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state: "down" })];
  const { view } = aState({ nodes, services: [service], tasks: [old, next] });
  expect(silentNodeWait(view, next) !== undefined).toBe(waits);
});

test.each(["ready", "unknown"] as const)(
  "a global server waits for its task on a %s node",
  (state) => {
    const placement = { Constraints: ["node.hostname==host-n1"] };
    const service = aService("db", { placement });
    service.spec.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "volume", Source: "data", Target: "/var/lib/mysql", VolumeOptions: NFS_OPTIONS },
    ];
    const next = aTask(service, { state: "pending", slot: 0, nodeId: "n1" });
    const old = aTask(service, { id: "old", slot: 0, nodeId: "n2" });
    const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state })];
    const { view } = aState({ nodes, services: [service], tasks: [old, next] });
    expect(returnedServerWait(view, next)).toBe("waiting for the previous task on host-n2");
  },
);

test.each<[string, Partial<Task>, boolean]>([
  ["redis:8", {}, true],
  ["app:1", {}, false],
  ["app:1", { serviceId: "gone", serviceLabels: { "shoal.stateful": "true" } }, true],
])("%s at /data follows the task %j, and waits: %p", (image, former, isWaiting) => {
  const mount = { Type: "volume", Source: "data", Target: "/data", VolumeOptions: NFS_OPTIONS };
  expect(waitOn(mount, former, { replicas: 1, image })).toBe(isWaiting);
});

test.each([
  ["node.hostname==host-n1", true],
  ["node.hostname!=other", false],
])("a global server with the constraint %s waits: %p", (constraint, isWaiting) => {
  const mount = {
    Type: "volume",
    Source: "data",
    Target: "/var/lib/mysql",
    VolumeOptions: NFS_OPTIONS,
  };
  expect(waitOn(mount, {}, { placement: { Constraints: [constraint] } })).toBe(isWaiting);
});

const STATEFUL = { "shoal.stateful": "true" };
const volume = (Options: Record<string, string>) => ({
  Type: "volume",
  Source: "data",
  VolumeOptions: { DriverConfig: { Options } },
});
const NFS = volume({ type: "nfs", device: ":/db" });
const DEVICE = volume({ type: "none", o: "bind", device: "/mnt/nfs/pg" });
const DIRECTORY = { Type: "bind", Source: "/mnt/nfs/pg" };

function writer(name: string, mount: object, replicas = 1) {
  const service = aService(name, { replicas, labels: STATEFUL });
  service.spec.TaskTemplate.ContainerSpec.Mounts = [{ ...mount, Target: "/data" }];
  return service;
}

/** Returns db2's wait while n2 is down with a task of db. `now` is what has become of db. */
function succession(mount: object, now?: Service) {
  const [db, db2] = [writer("db", mount), writer("db2", mount)];
  const base = aTask(db, { id: "old", nodeId: "n2", serviceLabels: STATEFUL });
  const old: Task = { ...base, desiredState: "shutdown" };
  const next = aTask(db2, { state: "pending", serviceLabels: STATEFUL });
  const down = aNode({ id: "n2", state: "down" });
  const services = now ? [now, db2] : [db2];
  const cluster = aState({ nodes: [aNode({ id: "n1" }), down], services, tasks: [old, next] });
  return { cluster, down, old, next, wait: () => silentNodeWait(cluster.view, next)?.fix };
}

test.each<[string, Service]>([
  ["has been scaled to 0", writer("db", NFS, 0)],
  ["has been stopped", { ...writer("db", NFS), slots: { 1: { nodeId: "n2", isStopped: true } } }],
  ["now names another share", writer("db", volume({ type: "nfs", device: ":/other" }))],
])("a slot waits for the cut-off task of a service that %s", (_, now) => {
  expect(succession(NFS, now).wait()).toContain("docker node rm n2");
});

test("services that both go on share their storage on purpose", () => {
  expect(succession(NFS, writer("db", NFS)).wait()).toBeUndefined();
});

test("a slot waits for a cut-off task on its device, unless that is on a local disk", () => {
  const { cluster, down, wait } = succession(DEVICE);
  expect(wait()).toContain("docker node rm n2");
  const directory = { path: "/mnt/nfs/pg", id: "1", parents: [], isLocal: true };
  const fields = { users: [], directory };
  cluster.apply([putVolume(cluster.view, down, "data", fields)], START_MS);
  expect(wait()).toBeUndefined();
});

test("a slot whose own device is on a local disk waits for no other node", () => {
  const { cluster, next, wait } = succession(DEVICE);
  const fields = {
    users: [],
    directory: { path: "/mnt/nfs/pg", id: "1", parents: [], isLocal: true },
  };
  const set = { slots: { 1: { nodeId: "n1" } } };
  const record = putVolume(cluster.view, aNode({ id: "n1" }), "data", fields);
  cluster.apply([record, { type: "update", table: "service", id: next.serviceId, set }], START_MS);
  expect(wait()).toBeUndefined();
});

test("only a slot that has not run yet waits for a cut-off task on its host directory", () => {
  const { cluster, next, wait } = succession(DIRECTORY);
  expect(wait()).toContain("docker node rm n2");
  const status = { ...next.status, ...failed(START_MS) };
  const object = { ...next, id: "earlier", nodeId: "n1", status };
  cluster.apply([{ type: "create", table: "task", object }], START_MS);
  expect(wait()).toBeUndefined();
});

test("a slot waits for its own task if that was cut off unnoticed when a user moved it", () => {
  const { cluster, old } = succession(NFS, writer("db", NFS));
  const service = cluster.view.service(old.serviceId) ?? expect.unreachable();
  const formerTaskId = sharedWriterOf(cluster.view, service, 1, "n1") ?? expect.unreachable();
  const set = { slots: { 1: { nodeId: "n1", formerTaskId } } };
  cluster.apply([{ type: "update", table: "service", id: service.id, set }], START_MS);
  const next = { ...old, id: "next", nodeId: "n1" };
  expect(silentNodeWait(cluster.view, next)?.fix).toContain("docker node rm n2");
  const back = { status: { state: "ready", message: "", addr: "" } } as const;
  cluster.apply([{ type: "update", table: "node", id: "n2", set: back }], START_MS);
  expect(returnedServerWait(cluster.view, { ...next, desiredState: "running" })).toContain(
    "host-n2",
  );
});

test("any slot that is moved twice still waits for the task that has run", () => {
  const db = writer("db", NFS, 2);
  const ofSlot = { slot: 2, serviceLabels: STATEFUL };
  const old = aTask(db, { ...ofSlot, id: "old", nodeId: "n2" });
  const held = aTask(db, { ...ofSlot, id: "held", nodeId: "n3", state: "assigned" });
  const nodes = ["n1", "n2", "n3"].map((id) => aNode({ id }));
  const cluster = aState({ nodes, services: [db], tasks: [held, old] });
  const formerTaskId = sharedWriterOf(cluster.view, db, 2, "n1");
  expect(formerTaskId).toBe("old");
  const set = { slots: { 2: { nodeId: "n1", formerTaskId: "old" } } };
  cluster.apply([{ type: "update", table: "service", id: db.id, set }], START_MS);
  expect(returnedServerWait(cluster.view, { ...old, id: "next", nodeId: "n1" })).toContain(
    "host-n2",
  );
});

test("a slot waits for its own cut-off task if a retirement has moved it, but not if a user has", () => {
  const { cluster, old } = succession(NFS, writer("db", NFS));
  const next = { ...old, id: "next", nodeId: "n1" };
  expect(silentNodeWait(cluster.view, next)).toBeUndefined();
  const details = { kind: "retire", nodeId: "n2", repinned: [old] };
  const retirement = { state: "failed", updatedAtMs: old.createdAtMs, details };
  const view = Object.assign(Object.create(cluster.view), { operations: () => [retirement] });
  expect(silentNodeWait(view, next)?.fix).toContain("docker node rm n2");
  Object.assign(details, { repinned: undefined, move: { slots: [old] } });
  expect(silentNodeWait(view, next)?.fix).toContain("docker node rm n2");
});

test("the wait is undecided in a cluster without local volumes", () => {
  const { cluster } = succession(NFS);
  runToQuiet(cluster, { planners: [planSchedule] });
  expect(findUndecided(cluster.view, [])).toMatchObject([
    { isWaiting: true, fix: expect.stringContaining("docker node rm n2") },
  ]);
});
