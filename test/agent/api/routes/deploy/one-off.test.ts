/** The routes of one-off commands, with the leader's planners on the same state. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { ONE_OFF_LEASE_MS } from "../../../../../core/orchestrator/one-off.ts";
import { planGlobal } from "../../../../../core/orchestrator/global.ts";
import { planJobs } from "../../../../../core/orchestrator/jobs.ts";
import { planReplicated } from "../../../../../core/orchestrator/replicated.ts";
import { volumeObstacles } from "../../../../../core/placement/volume-obstacles.ts";
import { editVolumes } from "../../../../../core/volumes/edits.ts";
import { expectedVolumesOf } from "../../../../../core/volumes/loss.ts";
import { expanderOf } from "../../../../../core/volumes/task-volumes.ts";
import type { Volume } from "../../../../../core/objects/volume.ts";
import { aNode } from "../../../../fixtures/cluster.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { type ApiLab, createLab } from "../../lab.ts";

let lab: ApiLab;
let nowMs = 0;
const random = seededRandom(1);
beforeEach(() => {
  lab = createLab();
  nowMs = lab.ports.nowMs();
  lab.ports.nowMs = () => nowMs;
});
afterEach(() => lab.engine.stop());

async function plan(afterMs = 0) {
  nowMs += afterMs;
  for (const planner of [planReplicated, planGlobal, planJobs]) {
    const { actions } = planner({ view: lab.ports.rows, nowMs, random });
    if (actions.length > 0) await lab.ports.propose(actions);
  }
}
const post = (ref: string, verb: string, body: object = {}) =>
  lab.call("POST", `/shoal/v1/services/${ref}/${verb}`, body);
async function run(body: object = {}) {
  const { ID, Withheld } = (await post("db", "run", body)).body as {
    ID: string;
    Withheld: object[];
  };
  await plan();
  return {
    id: ID,
    Withheld,
    task: () => lab.ports.rows.tasksByService(ID)[0] ?? expect.unreachable(),
  };
}
const VOLUME = { Type: "volume", Source: "{{.Service.Name}}-{{.Task.Slot}}", Target: "/data" };
const DIRECTORY = { Type: "bind", Source: "/srv/db-{{.Task.Slot}}", Target: "/data" };
const SHARE = {
  ...VOLUME,
  VolumeOptions: { DriverConfig: { Options: { type: "nfs", device: ":/{{.Task.Slot}}" } } },
};
const createDb = (Replicas: number, mount: Record<string, unknown> = VOLUME) =>
  lab.createService({
    Name: "db",
    Labels: { "shoal.stateful": "true" },
    Mode: { Replicated: { Replicas } },
    container: { Mounts: [mount] },
  });
async function scaleUp(Replicas = 1) {
  const { spec, version } = lab.ports.rows.serviceByName("db") ?? expect.unreachable();
  await lab.call("POST", `/services/db/update?version=${version}`, {
    ...spec,
    Mode: { Replicated: { Replicas } },
  });
  await plan();
}

test("the command starts only when its client says so, and never again", async () => {
  await createDb(0);
  const { id, task } = await run();
  await plan(1_000);
  expect(task().desiredState).toBe("ready");
  expect((await post(id, "renew", { TaskID: "other" })).status).toBe(400);
  await post(id, "renew", { TaskID: task().id });
  await plan();
  expect(task().desiredState).toBe("complete");
  await lab.ports.propose([{ type: "remove", table: "task", id: task().id }]);
  await plan();
  expect(lab.ports.rows.tasksByService(id)).toEqual([]);
});

test("the job outlasts a time without a leader, but not its client", async () => {
  await createDb(0);
  const { id } = await run();
  await plan(3_600_000);
  expect((await post(id, "renew")).status).toBe(200);
  await plan(ONE_OFF_LEASE_MS);
  expect(lab.ports.rows.service(id)).toBeDefined();
  await plan(ONE_OFF_LEASE_MS);
  expect(lab.ports.rows.service(id)).toBeUndefined();
});

test("a replica's volume is mounted only on request while its task may use it", async () => {
  await createDb(2);
  await plan();
  expect((await run({ Slot: 1 })).Withheld).toEqual([
    { Source: "db-1", Target: "/data", Service: "db" },
  ]);
  const { task } = await run({ Slot: 2, WithVolumes: true });
  expect(task().spec.ContainerSpec.Mounts).toMatchObject([{ Source: "db-2" }]);
  expect((await post("db", "run", { Slot: 3 })).text).toContain("no replica 3");
});

test("a command that has the data alone never runs beside the service's task", async () => {
  const serviceId = await createDb(0);
  const { id, task, Withheld } = await run();
  expect(Withheld).toEqual([]);
  await scaleUp();
  const [waiting = expect.unreachable()] = lab.ports.rows.tasksByService(serviceId);
  expect(volumeObstacles(lab.ports.rows, waiting)?.(aNode({ id: "n" }))?.text).toBe(
    "db-1 is in use by a one-off command",
  );
  expect((await post(id, "renew", { TaskID: task().id })).text).toContain(
    "db has begun to use db-1",
  );
});

test.each([
  [0, "data is in use by a one-off command"],
  [2, undefined],
])("after a command at %d replicas, those of a scale to 3 wait: %p", async (Replicas, text) => {
  const serviceId = await lab.createService({
    Name: "db",
    Mode: { Replicated: { Replicas } },
    container: { Mounts: [{ ...VOLUME, Source: "data" }] },
  });
  await run();
  await scaleUp(3);
  const obstacles = lab.ports.rows
    .tasksByService(serviceId)
    .map((it) => volumeObstacles(lab.ports.rows, it)?.(aNode({ id: "n" }))?.text);
  expect(obstacles).toEqual([text, text, text]);
});

test("of two commands, only the first gets the data of a stopped service", async () => {
  await createDb(0);
  await run();
  expect((await post("db", "run")).text).toMatch(/db-run-\w+ is still using db-1/);
});

test("a command does not get an empty directory in place of a stopping task's data", async () => {
  const [task = expect.unreachable()] = lab.ports.rows.tasksByService(
    await createDb(1).then((id) => plan().then(() => id)),
  );
  const set = { desiredState: "shutdown" } as const;
  await lab.ports.propose([{ type: "update", table: "task", id: task.id, set }]);
  const { text } = await post("db", "run");
  expect(text).toContain("db is still using db-1");
  expect(text).toContain('"reason":"data-in-use"');
});

test("a command does not wait for a stopping task whose node is down", async () => {
  const [task = expect.unreachable()] = lab.ports.rows.tasksByService(
    await createDb(1).then((id) => plan().then(() => id)),
  );
  const node = aNode({ id: "lost", index: 9 });
  const object = { ...node, status: { ...node.status, state: "down" as const } };
  const status = { ...task.status, state: "running" as const };
  const set = { desiredState: "shutdown", nodeId: "lost", status } as const;
  await lab.ports.propose([
    { type: "create", table: "node", object },
    { type: "update", table: "task", id: task.id, set },
  ]);
  const { text } = await post("db", "run");
  expect(text).toContain("which is down");
  expect(text).not.toContain("data-in-use");
});

/** Starts a command on the only node, and returns that node's ID. */
async function startOnNode() {
  const { id, task } = await run();
  const [{ id: nodeId } = expect.unreachable()] = lab.ports.rows.nodes();
  await lab.ports.propose([{ type: "update", table: "task", id: task().id, set: { nodeId } }]);
  await post(id, "renew", { TaskID: task().id });
  await plan();
  expect(task().desiredState).toBe("ready");
  await plan();
  expect(task().desiredState).toBe("complete");
  return nodeId;
}

test("a volume that a command is the first to write belongs to the replica", async () => {
  await createDb(0);
  const nodeId = await startOnNode();
  expect(lab.ports.rows.volumesByName("db-1")).toMatchObject([
    { nodeId, users: [{ serviceName: "db", slot: 1 }] },
  ]);
});

test("the node checks a stateful replica's marker before it starts a command", async () => {
  await createDb(0);
  const { task } = await run();
  const [{ id: nodeId } = expect.unreachable()] = lab.ports.rows.nodes();
  const marker = { copy: "c", generation: 3, epoch: 1 };
  const edits = editVolumes(lab.ports.rows);
  edits.set(
    { nodeId, name: "db-1" },
    { data: { id: "d", epoch: 1 }, marker, isUnlisted: undefined },
  );
  await lab.ports.propose(edits.actions());
  expect(expectedVolumesOf(lab.ports.rows, task(), nodeId)).toMatchObject([{ marker }]);
});

test("a slot follows the command that is the first to write its host directory", async () => {
  const id = await createDb(0, DIRECTORY);
  const nodeId = await startOnNode();
  expect(lab.ports.rows.service(id)?.slots).toEqual({ 1: { nodeId } });
});

test.each([
  [DIRECTORY, "/srv/db-2"],
  [SHARE, "db-2"],
])("a template does not hide that a task is using other storage", async (mount, Source) => {
  await lab.createService({
    Name: "db",
    Labels: { "shoal.stateful": "true", "shoal.stateful.order": "parallel" },
    Mode: { Replicated: { Replicas: 2 } },
    container: { Mounts: [mount] },
  });
  await plan();
  expect((await run({ Slot: 2 })).Withheld).toEqual([{ Source, Target: "/data", Service: "db" }]);
});

test("a command for a stopped slot runs on its node, with its templates", async () => {
  const id = await createDb(0, SHARE);
  const [{ id: nodeId } = expect.unreachable()] = lab.ports.rows.nodes();
  const set = { slots: { 2: { nodeId } } };
  await lab.ports.propose([{ type: "update", table: "service", id, set }]);
  const { task } = await run({ Slot: 2 });
  expect(task().spec.Placement?.Constraints).toEqual([`node.id==${nodeId}`]);
  expect(expanderOf(task())("{{.Service.Name}}.{{.Task.Slot}}")).toEqual(["db.2"]);
});

test.each([
  [{ Replicated: { Replicas: 1 } }, "stop-first", 1],
  [{ Replicated: { Replicas: 1 } }, "start-first", 0],
  [{ Replicated: { Replicas: 2 } }, "stop-first", 0],
  [{ Global: {} }, "stop-first", 1],
  [{ Global: {} }, "start-first", 0],
] as const)(
  "a service that is not stateful, with %j and %s, withholds %d mounts",
  async (Mode, Order, count) => {
    await lab.createService({
      Name: "db",
      Mode,
      UpdateConfig: { Order },
      container: { Mounts: [{ ...VOLUME, Source: "data" }] },
    });
    await plan();
    expect((await run()).Withheld).toHaveLength(count);
  },
);

/** Pins db's slot to the only node, which reports its volumes, and returns that node's ID. */
async function pin(id: string) {
  const [{ id: nodeId } = expect.unreachable()] = lab.ports.rows.nodes();
  await lab.ports.propose([
    { type: "update", table: "service", id, set: { slots: { 1: { nodeId } } } },
    { type: "update", table: "node", id: nodeId, set: { volumeReport: "complete" } },
  ]);
  return nodeId;
}
async function setCopy(nodeId: string, set: Partial<Volume>) {
  const edits = editVolumes(lab.ports.rows);
  edits.set({ nodeId, name: "db-1" }, { isUnlisted: undefined, ...set });
  await lab.ports.propose(edits.actions());
}

test("a command does not create a volume that its replica would wait for", async () => {
  const nodeId = await pin(await createDb(0));
  const { id, task } = await run();
  await lab.ports.propose([
    { type: "update", table: "task", id: task().id, set: { nodeId } },
    { type: "create", table: "node", object: aNode({ id: "h2" }) },
  ]);
  await setCopy("h2", {});
  expect((await post(id, "renew", { TaskID: task().id })).text).toContain(
    "volume db-1 is on host-h2",
  );
  await lab.call("DELETE", `/services/${id}`);
  expect((await post("db", "run")).text).toContain("volume db-1 is on host-h2");
});

test("a command names the loss for which its replica waits", async () => {
  const nodeId = await pin(await createDb(1));
  await plan();
  await setCopy(nodeId, { loss: "missing", users: [{ serviceName: "db", slot: 1 }] });
  expect((await post("db", "run")).text).toMatch(/volume db-1 on \S+ is missing/);
});

test("the list from which Docker prunes a stack has no commands", async () => {
  const label = "com.docker.stack.namespace";
  await lab.createService({ Name: "db", Labels: { [label]: "shop" } });
  await run();
  const list = async (filters: object) =>
    (await lab.call("GET", `/services?filters=${encodeURIComponent(JSON.stringify(filters))}`))
      .body;
  expect(await list({ label: { [`${label}=shop`]: true } })).toMatchObject([
    { Spec: { Name: "db" } },
  ]);
  expect(await list({})).toHaveLength(2);
  expect(await list({ label: [`${label}=shop`, label] })).toHaveLength(2);
});

test("the volume of a command that never started does not stand in for the replica's data", async () => {
  const nodeId = await pin(await createDb(0));
  await setCopy(nodeId, { isOfCommand: true });
  await lab.ports.propose([{ type: "create", table: "node", object: aNode({ id: "h2" }) }]);
  await setCopy("h2", {});
  expect((await post("db", "run")).text).toContain("volume db-1 is on host-h2");
});

test("a command has the image to which its service was rolled back", async () => {
  const id = await lab.createService({ Name: "db", Labels: { "com.docker.stack.namespace": "s" } });
  await plan();
  const [task = expect.unreachable()] = lab.ports.rows.tasksByService(id);
  const ranImage = { image: task.spec.ContainerSpec.Image, ids: ["sha256:1"], atMs: nowMs };
  await lab.ports.propose([{ type: "update", table: "task", id: task.id, set: { ranImage } }]);
  expect((await run()).task().ranImage).toEqual(ranImage);
});

test("a drain stops a command, which is not replaced", async () => {
  await createDb(0);
  const { id, spec } = lab.ports.rows.node(await startOnNode()) ?? expect.unreachable();
  await plan();
  const set = { spec: { ...spec, Availability: "drain" as const } };
  await lab.ports.propose([{ type: "update", table: "node", id, set }]);
  await plan();
  await plan();
  expect(lab.ports.rows.tasks().filter((it) => it.runsAs)).toMatchObject([
    { desiredState: "shutdown" },
  ]);
});
