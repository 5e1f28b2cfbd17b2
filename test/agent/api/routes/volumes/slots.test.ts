import { afterEach, beforeEach, expect, test } from "bun:test";
import { putVolume } from "../../../../../core/operations/hand-over.ts";
import { type ApiLab, createLab, serviceSpec } from "../../lab.ts";
import { makeNode, makeTask, NODE_ID } from "../../fake-ports.ts";

const BETA_ID = "node2aaaaaaaaaaaaaaaaaaaa";
let lab: ApiLab;
beforeEach(async () => {
  lab = createLab();
  await lab.createService({ Name: "db", Labels: { "shoal.stateful": "true" } });
  await lab.createService({ Name: "web" });
});
afterEach(() => lab.engine.stop());
const slots = (name: string) => lab.call("GET", `/shoal/v1/services/${name}/slots`);
const move = (path: string, body: unknown = {}) =>
  lab.call("POST", `/shoal/v1/services/${path}`, body);

test("slots are listed with their nodes and addresses, including scaled-down slots", async () => {
  const { id } = lab.ports.rows.serviceByName("db") ?? expect.unreachable();
  const remembered = { 2: { nodeId: NODE_ID, addresses: { gone: "10.0.9.3" } }, 5: {} };
  await lab.ports.propose([{ type: "update", table: "service", id, set: { slots: remembered } }]);
  expect((await slots("db")).body).toEqual([
    { Slot: 1, Name: "db-1", Addresses: {}, IsUsed: true },
    {
      Slot: 2,
      Name: "db-2",
      Node: expect.objectContaining({ ID: NODE_ID }),
      Addresses: { gone: "10.0.9.3" },
      IsUsed: true,
    },
    { Slot: 5, Name: "db-5", Addresses: {}, IsUsed: false },
  ]);
});

test("a slot can be pinned to a node and unpinned", async () => {
  expect((await move("db/slots/1", { Node: NODE_ID })).status).toBe(200);
  const homes = () => lab.ports.rows.serviceByName("db")?.slots;
  expect(homes()).toEqual({ 1: { nodeId: NODE_ID, isNew: true } });
  expect((await move("db/slots/1")).status).toBe(200);
  expect(homes()).toEqual({ 1: { isNew: true } });
});

test("a slot on network storage leaves a node that is down only by force", async () => {
  const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
  const Mounts = [{ Type: "volume", Source: "data", Target: "/data", VolumeOptions }];
  const db = structuredClone(lab.ports.rows.serviceByName("db") ?? expect.unreachable());
  db.spec.TaskTemplate.ContainerSpec.Mounts = Mounts;
  const beta = makeNode(BETA_ID, "beta");
  lab.ports.put("node", { ...beta, status: { ...beta.status, state: "down" } });
  lab.ports.put("service", { ...db, slots: { 1: { nodeId: BETA_ID } } });
  lab.ports.put("task", { ...makeTask(db, "t1"), nodeId: BETA_ID });
  const text = "db.1 may still write to :/db on beta, which is down";
  expect((await move("db/slots/1", { Node: "alpha" })).text).toContain(`${text}. Power that host`);
  expect((await move("db/slots/1", { Node: "alpha", Force: true })).body).toEqual({
    Warnings: [`${text}: power that host off`],
  });
});

test("naming its node ends a slot's wait for a job that has been removed", async () => {
  const { rows } = lab.ports;
  const db = rows.serviceByName("db") ?? expect.unreachable();
  const awaitedCopy = { job: "upgrade", source: "old", target: "new" };
  lab.ports.put("service", { ...db, awaitedCopy, slots: { 1: { nodeId: NODE_ID } } });
  expect((await move("db/slots/1", { Node: "alpha" })).text).toContain("with what new holds now");
  expect(rows.serviceByName("db")).not.toHaveProperty("awaitedCopy");
});

test("naming its present node ends the alert of a slot that is not stateful", async () => {
  const { rows } = lab.ports;
  const web = rows.serviceByName("web") ?? expect.unreachable();
  lab.ports.put("node", makeNode(BETA_ID, "beta"));
  lab.ports.put("task", makeTask(web, "t1"));
  const record = { service: "web", slot: 1, path: "/srv", nodeId: NODE_ID, host: "" };
  const left = { ...record, program: "", isRolledBack: true as const };
  lab.ports.put("cluster", {
    ...(rows.cluster() ?? expect.unreachable()),
    hostDirectories: [left],
  });
  expect((await move("web/slots/1", { Node: "beta" })).text).toContain("is not stateful");
  expect((await move("web/slots/1", { Node: "alpha" })).body).toEqual({ IsPinned: false });
  expect(rows.cluster()?.hostDirectories?.[0]).not.toHaveProperty("isRolledBack");
  expect(rows.serviceByName("web")?.slots).toBeUndefined();
});

test("a move to an unsuitable node is rejected, and so is unpinning a running slot", async () => {
  const away = makeNode(BETA_ID, "beta", {
    spec: { Labels: {}, Role: "worker", Availability: "drain" },
  });
  lab.ports.put("node", away);
  const refused = await move("db/slots/1", { Node: "beta" });
  expect([refused.status, refused.text]).toEqual([
    400,
    expect.stringContaining(
      "slot 1 of db cannot move to beta: its availability is drain (ready: docker node update --availability active beta). Suitable nodes: alpha. Use --force to move it anyway",
    ),
  ]);
  const service = lab.ports.rows.serviceByName("db") ?? expect.unreachable();
  lab.ports.put("task", makeTask(service, "t1"));
  const alpha = lab.ports.rows.node(NODE_ID) ?? expect.unreachable();
  lab.ports.put("node", { ...alpha, spec: { ...alpha.spec, Availability: "pause" } });
  const stays = await move("db/slots/1");
  expect([stays.status, stays.text]).toEqual([
    400,
    expect.stringContaining("its current node alpha is still available"),
  ]);
});

test("a move to a full node is rejected with the scheduler's reason, unless forced", async () => {
  await lab.createService({
    Name: "big",
    Labels: { "shoal.stateful": "true" },
    Mode: { Replicated: { Replicas: 1 } },
    template: { Resources: { Reservations: { MemoryBytes: 3_000 * 2 ** 20 } } },
  });
  const big = lab.ports.rows.serviceByName("big") ?? expect.unreachable();
  const web = lab.ports.rows.serviceByName("web") ?? expect.unreachable();
  lab.ports.put("node", makeNode(BETA_ID, "beta"));
  lab.ports.put("task", makeTask(big, "b1"));
  const spec = {
    ...web.spec.TaskTemplate,
    Resources: { Reservations: { MemoryBytes: 1_000 * 2 ** 20 } },
  };
  lab.ports.put("task", makeTask(web, "w1", { nodeId: BETA_ID, spec }));
  const refused = await move("big/slots/1", { Node: "beta" });
  expect([refused.status, refused.text]).toEqual([
    400,
    expect.stringContaining(
      "slot 1 of big cannot move to beta: memory: 3000 MiB reserved by the task, 2814 MiB free of 3814 MiB (resources: reserve 2814 MiB or less (--reserve-memory), or move other services off beta). Suitable nodes: alpha.",
    ),
  ]);
  expect(lab.ports.rows.serviceByName("big")?.slots).toBeUndefined();
  // The slot's own reservation does not count against its current node.
  expect((await move("big/slots/1", { Node: NODE_ID })).status).toBe(200);
  expect((await move("big/slots/1", { Node: "beta", Force: true })).status).toBe(200);
  expect(lab.ports.rows.serviceByName("big")?.slots).toEqual({ 1: { nodeId: BETA_ID } });
});

test("a slot is not unpinned while no node can run it, unless forced", async () => {
  const alpha = lab.ports.rows.node(NODE_ID) ?? expect.unreachable();
  lab.ports.put("node", { ...alpha, status: { ...alpha.status, state: "down" } });
  const refused = await move("db/slots/1");
  expect([refused.status, refused.text]).toEqual([
    400,
    expect.stringContaining("cannot move to any node; the best candidate is alpha: it is down"),
  ]);
  expect((await move("db/slots/1", { Force: true })).status).toBe(200);
});

test("a slot does not move while its next task would wait for a dependency, unless forced", async () => {
  await lab.createService({
    Name: "late",
    Labels: { "shoal.stateful": "true", "shoal.depends-on": "web:healthy" },
  });
  const refused = await move("late/slots/1", { Node: NODE_ID });
  expect([refused.status, refused.text]).toEqual([
    400,
    expect.stringContaining(
      "slot 1 of late cannot move now: the new task would have to wait for a dependency (",
    ),
  ]);
  expect((await move("late/slots/1", { Node: NODE_ID, Force: true })).status).toBe(200);
});

test("a slot can be forgotten once it is scaled down and its task has stopped", async () => {
  const db = lab.ports.rows.serviceByName("db") ?? expect.unreachable();
  const remembered = { 2: { nodeId: NODE_ID }, 3: { nodeId: NODE_ID } };
  await lab.ports.propose([
    { type: "update", table: "service", id: db.id, set: { slots: remembered } },
  ]);
  const forget = async (slot: number) => {
    const { status, text } = await lab.call("DELETE", `/shoal/v1/services/db/slots/${slot}`);
    return [status, text];
  };
  expect(await forget(2)).toEqual([
    400,
    expect.stringContaining(
      "cannot release slot 2 of db: it is still in use. Scale the service down (docker service scale db=1), or move the slot to another node (shoal slots move db 2",
    ),
  ]);
  const leaving = makeTask(db, "t3", { slot: 3, desiredState: "remove" });
  lab.ports.put("task", leaving);
  expect(await forget(3)).toEqual([
    400,
    expect.stringContaining("its task db.3.t3 is running on alpha, which is ready; try again when"),
  ]);
  await lab.ports.propose([{ type: "remove", table: "task", id: leaving.id }]);
  expect(await forget(3)).toEqual([200, ""]);
  expect(lab.ports.rows.serviceByName("db")?.slots).toEqual({ 2: { nodeId: NODE_ID } });
  expect(await forget(3)).toEqual([404, expect.stringContaining("has no slot")]);
});

test("a rollback that would unpin slots or duplicate names is rejected with an explanation", async () => {
  const db = () => lab.ports.rows.serviceByName("db") ?? expect.unreachable();
  const update = (Labels: Record<string, string>, query = "") =>
    lab.call(
      "POST",
      `/services/db/update?version=${db().version}${query}`,
      serviceSpec({ Name: "db", Labels }),
    );
  const labels = { "shoal.stateful": "true" };
  await update({});
  await update(labels);
  const slots = { 1: { nodeId: NODE_ID } };
  await lab.ports.propose([{ type: "update", table: "service", id: db().id, set: { slots } }]);
  const refused = await update({}, "&rollback=previous");
  expect([refused.status, refused.text]).toEqual([
    400,
    expect.stringContaining(
      "service db was not stateful before, so a rollback would unpin its slots (1)",
    ),
  ]);
  expect((await update({})).status).toBe(200);
  await lab.ports.propose([
    { type: "update", table: "service", id: db().id, set: {}, unset: ["slots"] },
  ]);
  await lab.createService({ Name: "db-2" });
  const clash = await update({}, "&rollback=previous");
  expect([clash.status, clash.text]).toEqual([
    400,
    expect.stringContaining("a slot name would conflict with service db-2"),
  ]);
});

test("slot names stay reserved for the spec that a rollback would restore", async () => {
  const db = lab.ports.rows.serviceByName("db") ?? expect.unreachable();
  const path = `/services/db/update?version=${db.version}`;
  await lab.ports.propose([
    { type: "update", table: "service", id: db.id, set: { slots: { 1: { nodeId: NODE_ID } } } },
  ]);
  expect((await lab.call("POST", path, serviceSpec({ Name: "db" }))).status).toBe(200);
  const spec = serviceSpec({ Name: "db-2" });
  const refused = await lab.call("POST", "/services/create", spec);
  expect(refused.text).toContain("name db-2 is reserved for a slot of the stateful service db");
});

test.each([
  ["web/slots/1", {}, 400, "service web is not stateful"],
  ["nobody/slots/1", {}, 404, "service nobody not found"],
  ["db/slots/3", {}, 404, "its slots are 1 to 2"],
  ["db/slots/0", {}, 404, "has no slot"],
  ["db/slots/1e0", {}, 404, "has no slot"],
  ["db/slots/1", { Node: "nowhere" }, 404, "node nowhere not found"],
  ["db/slots/1", { Node: 7 }, 400, "invalid value for Node"],
])("POST %s %j is rejected and changes nothing", async (path, body, status, text) => {
  const answer = await move(path, body);
  expect([answer.status, answer.text]).toEqual([status, expect.stringContaining(text)]);
  expect(lab.ports.rows.serviceByName("db")?.slots).toBeUndefined();
});

test("a slot can be pinned before its first start, at zero replicas or with Force", async () => {
  const Labels = { "shoal.stateful": "true" };
  await lab.createService({ Name: "new", Labels, Mode: { Replicated: { Replicas: 0 } } });
  expect((await move("new/slots/3", { Node: NODE_ID })).status).toBe(200);
  expect(lab.ports.rows.serviceByName("new")?.slots).toEqual({
    3: { nodeId: NODE_ID, isNew: true },
  });
  expect((await move("new/slots/1001", { Node: NODE_ID })).status).toBe(404);
  expect((await move("db/slots/3", { Node: NODE_ID })).status).toBe(404);
  expect((await move("db/slots/3", { Node: NODE_ID, Force: true })).status).toBe(200);
});

test("a slot with a node can be stopped and started", async () => {
  expect((await move("db/slots/1/stop")).text).toContain("has not been placed on a node yet");
  await move("db/slots/1", { Node: NODE_ID });
  expect((await move("db/slots/1/stop")).status).toBe(200);
  expect((await slots("db")).body).toMatchObject([{ IsStopped: true }, { Slot: 2 }]);
  expect((await move("db/slots/1/start")).status).toBe(200);
  expect((await slots("db")).text).not.toContain("IsStopped");
});

test("a slot cannot be moved onto a stale copy of its volume, even with Force", async () => {
  const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
  await lab.createService({
    Name: "pg",
    Labels: { "shoal.stateful": "true" },
    container: { Mounts },
  });
  const { rows } = lab.ports;
  const stale = { reason: "moved", movedTo: "beta" } as const;
  const node = rows.node(NODE_ID) ?? expect.unreachable();
  await lab.ports.propose([putVolume(rows, node, "data", { stale })]);
  const { status, text } = await move("pg/slots/1", { Node: NODE_ID, Force: true });
  expect([status, text]).toEqual([400, expect.stringContaining("is stale (moved to beta)")]);
});

test.each([
  { "shoal.stateful": "true", "shoal.stateful.replace-after": "10m" },
  { "shoal.when-silent": "stop:1m" },
])("a node that cannot fence causes a warning: %j", async (Labels) => {
  const create = async (Name: string) =>
    (await lab.call("POST", "/services/create", serviceSpec({ Name, Labels }))).text;
  expect(await create("fenced")).not.toContain("Warnings");
  await lab.ports.propose([{ type: "update", table: "node", id: NODE_ID, set: { level: 3 } }]);
  expect(await create("timed")).toContain("two tasks of a replica can run at once");
});

test("a move does not wait for a replica that is being scaled away", async () => {
  const { rows } = lab.ports;
  const container = { Mounts: [{ Type: "volume", Source: "files", Target: "/files" }] };
  const id = await lab.createService({ Name: "app", container });
  const service = rows.service(id) ?? expect.unreachable();
  lab.ports.put("node", makeNode(BETA_ID, "beta"));
  lab.ports.put("task", makeTask(service, "stays"));
  lab.ports.put("task", makeTask(service, "leaves", { slot: 2, desiredState: "remove" }));
  await lab.ports.propose([
    putVolume(rows, rows.node(NODE_ID) ?? expect.unreachable(), "files", {}),
  ]);
  const { body } = await lab.call("POST", "/shoal/v1/volumes/files/move", { Node: "beta" });
  expect(body).toMatchObject({ Slots: [{ Slot: 1 }] });
});

test("a move names the other slot on whose copy it puts the slot", async () => {
  await lab.createService({
    Name: "pair",
    Labels: { "shoal.stateful": "true" },
    template: {
      ContainerSpec: {
        Image: "app",
        Mounts: [{ Type: "volume", Source: "data", Target: "/data" }],
      },
    },
  });
  const node = lab.ports.rows.node(NODE_ID) ?? expect.unreachable();
  const users = [{ serviceName: "pair", slot: 1 }];
  await lab.ports.propose([putVolume(lab.ports.rows, node, "data", { users })]);
  expect((await move("pair/slots/1", { Node: NODE_ID })).text).toBe("");
  expect((await move("pair/slots/2", { Node: NODE_ID, Force: true })).body).toEqual({
    Warnings: [expect.stringContaining("holds the data of pair.1")],
  });
});
