import { afterEach, beforeEach, expect, test } from "bun:test";
import { createClusterCache } from "../../../../../agent/features/monitoring/health/cluster-cache.ts";
import { buildOverview } from "../../../../../agent/features/monitoring/health/overview.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { makeTask } from "../../../api/fake-ports.ts";
import { type ApiLab, createLab } from "../../../api/lab.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

test("the cache matches the state after any sequence of changes", async () => {
  const { ports } = lab;
  const copy = createClusterCache(ports);
  const random = seededRandom(11);
  const pick = <T>(list: readonly T[]) => list[Math.floor(random.next() * list.length)];
  for (let step = 0; step < 300; step++) {
    const service = pick(ports.rows.services());
    const task = pick(ports.rows.tasks());
    const chance = random.next();
    if (!service || chance < 0.1) await lab.createService({ Name: `s${step}` });
    else if (chance < 0.5) {
      const {
        version: _,
        createdAtMs: __,
        updatedAtMs: ___,
        ...object
      } = makeTask(service, `t${step}`, { slot: step });
      await ports.propose([{ type: "create", table: "task", object }]);
    } else if (task && chance < 0.75) {
      const set = { desiredState: "shutdown" as const };
      await ports.propose([{ type: "update", table: "task", id: task.id, set }]);
    } else if (task && chance < 0.97)
      await ports.propose([{ type: "remove", table: "task", id: task.id }]);
    else await ports.propose([{ type: "remove", table: "service", id: service.id }]);
    if (step % 7 === 0) {
      const seen = buildOverview(await copy(), 0);
      const byId = <T extends { id: string }>(list: T[]) =>
        list.toSorted((a, b) => (a.id < b.id ? -1 : 1));
      const wanted = buildOverview(ports.rows, 0);
      expect(seen.index).toBe(wanted.index);
      expect(byId(seen.tasks)).toEqual(byId(wanted.tasks));
      expect(byId(seen.services)).toEqual(byId(wanted.services));
    }
  }
  expect(ports.rows.tasks().length).toBeGreaterThan(10);
});

test("the overview omits a task that was shut down before it had a node", async () => {
  await lab.createService({ Name: "web" });
  const service = lab.ports.rows.serviceByName("web") ?? expect.unreachable();
  const { nodeId: _none, ...object } = makeTask(service, "unplaced");
  await lab.ports.propose([{ type: "create", table: "task", object }]);
  expect(buildOverview(lab.ports.rows, 0).tasks).toHaveLength(1);
  const set = { desiredState: "shutdown" as const };
  await lab.ports.propose([{ type: "update", table: "task", id: object.id, set }]);
  expect(buildOverview(lab.ports.rows, 0).tasks).toEqual([]);
});

test("the state is read once, and again only after the cache expires", async () => {
  const { ports } = lab;
  let reads = 0;
  const { rows } = ports;
  const tasks = rows.tasks;
  rows.tasks = () => {
    reads++;
    return tasks();
  };
  const copy = createClusterCache(ports);
  await copy();
  await copy();
  expect(reads).toBe(1);
  const forgetful = createClusterCache(ports, 0);
  await waitFor("the disk to be read again", async () => {
    await forgetful();
    return reads > 2;
  });
});

test("GET /shoal/v1/picture responds with 304 while nothing has changed", async () => {
  const first = await lab.call("GET", "/shoal/v1/picture");
  const tag = first.headers.get("etag") ?? "";
  const ask = () => lab.call("GET", "/shoal/v1/picture", undefined, { "if-none-match": tag });
  expect((await ask()).status).toBe(304);
  await lab.createService({ Name: "web" });
  expect((await ask()).body).toMatchObject({ services: [{ name: "web", wanted: 2, running: 0 }] });
});

test("GET /shoal/v1/picture sends the changes since a cursor that it knows", async () => {
  const ask = async (cursor: string, more = {}) => {
    const headers = { "shoal-cursor": cursor, ...more };
    const reply = await lab.call("GET", "/shoal/v1/picture", undefined, headers);
    return { body: reply.body, cursor: reply.headers.get("shoal-cursor") ?? "" };
  };
  const idOf = (name: string) => lab.ports.rows.serviceByName(name)?.id ?? "";
  for (const Name of ["a", "b", "c", "d"]) await lab.createService({ Name });
  const [first, removed] = [await ask("none"), idOf("a")];
  await lab.createService({ Name: "web" });
  // Another client's request adds a step.
  expect((await ask("unknown")).body).toHaveProperty("services");
  await lab.call("DELETE", "/services/a");
  const services = { [removed]: null, [idOf("web")]: expect.objectContaining({ name: "web" }) };
  expect((await ask(first.cursor)).body).toEqual({
    index: expect.any(Number),
    changes: { services },
  });
  const caller = JSON.stringify({ name: "ci", access: "look", stacks: ["shop"] });
  const scoped = await ask(first.cursor, { "shoal-caller": encodeURIComponent(caller) });
  expect(scoped).toMatchObject({ body: { services: [] }, cursor: "" });

  for (let count = 0; count < 8; count++) {
    await lab.createService({ Name: "brief" });
    await ask("none");
    await lab.call("DELETE", "/services/brief");
    await ask("none");
  }
  expect((await ask(first.cursor)).body).toHaveProperty("services");
});

test("the cache follows the files in which the verdict looks for ports", async () => {
  const { ports } = lab;
  const [early, late] = [createClusterCache(ports), createClusterCache(ports)];
  await early();
  const namedPorts = { bundle: ["api:3000"] };
  const none = { networks: [], secrets: [], configs: [] };
  const model = { services: [], ...none, externals: none, namedPorts };
  const revisions = [{ number: 1, atMs: 0, files: [], images: {}, model }];
  await ports.propose([
    { type: "create", table: "config", object: { id: "c", spec: { Name: "c", Data: "YQ==" } } },
    { type: "create", table: "stack", object: { id: "s1", spec: { Name: "s" }, revisions } },
  ]);
  const read = async (cache: typeof early) => {
    const view = await cache();
    return [view.config("c")?.spec.Data, view.stackByName("s")?.revisions.at(-1)?.model.namedPorts];
  };
  for (const cache of [early, late]) expect(await read(cache)).toEqual(["YQ==", namedPorts]);
  await ports.propose([
    { type: "remove", table: "config", id: "c" },
    { type: "remove", table: "stack", id: "s1" },
  ]);
  expect(await read(early)).toEqual([undefined, undefined]);
});

test("the cache has the broken routes of the current revision only", async () => {
  const { ports } = lab;
  const cache = createClusterCache(ports);
  const read = async () => (await cache()).stackByName("b")?.revisions.at(-1)?.brokenRoutes;
  const none = { networks: [], secrets: [], configs: [] };
  const model = { services: [], ...none, externals: none };
  const good = { number: 2, atMs: 0, files: [], images: {}, model };
  const failed = { ...good, number: 1, brokenRoutes: { "shop.test/": "page" as const } };
  const object = { id: "b1", spec: { Name: "b" }, revisions: [failed] };
  await ports.propose([{ type: "create", table: "stack", object }]);
  expect(await read()).toEqual(failed.brokenRoutes);
  const set = { revisions: [failed, good] };
  await ports.propose([{ type: "update", table: "stack", id: "b1", set }]);
  expect(await read()).toBeUndefined();
});
