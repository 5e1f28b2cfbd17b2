import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  createEntryBuilder,
  entryOfEvent,
} from "../../../../../agent/features/monitoring/event-log/entries.ts";
import { formatEntry } from "../../../../../agent/features/monitoring/event-log/entry.ts";
import {
  type EventLog,
  openEventLog,
} from "../../../../../agent/features/monitoring/event-log/event-log.ts";
import type { ClusterEvent } from "../../../../../agent/manager/cluster-events.ts";
import type { Service, ServiceSpec } from "../../../../../core/objects/service.ts";
import type { Task } from "../../../../../core/objects/task.ts";
import type { Change } from "../../../../../core/store/action.ts";
import { aCluster, aService, aTask } from "../../../../fixtures/cluster.ts";

const KEY = new Uint8Array(32).fill(7);
const ALL = { sinceMs: 0, untilMs: Number.POSITIVE_INFINITY };
const START_MS = Date.now() - 1_000_000;
let dir = "";
let journal: EventLog | undefined;
let tell: (event: ClusterEvent) => void = () => undefined;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-journal-"));
});
afterEach(async () => {
  await journal?.close();
  rmSync(dir, { recursive: true });
});
function open(fileBytesMax?: number): EventLog {
  journal = openEventLog({
    dir,
    storageKey: KEY,
    ...(fileBytesMax === undefined ? {} : { fileBytesMax }),
    events: {
      nameOf: (id) => `h${id.slice(1)}`,
      listen: (handler) => {
        tell = handler;
        return () => (tell = () => undefined);
      },
    },
  });
  return journal;
}
const created = (name: string, agoMs = 0): ClusterEvent => ({
  type: "service",
  action: "create",
  id: name,
  attributes: { name },
  atMs: START_MS - agoMs,
  nanoseconds: 0,
});
const update = (from: Partial<ServiceSpec>, to: Partial<ServiceSpec>): Change => {
  const service = aService("web");
  const object: Service = {
    ...service,
    spec: { ...service.spec, ...to },
    previousSpec: { ...service.spec, ...from },
    specVersion: 9,
  };
  return { index: 9, kind: "update", table: "service", id: service.id, object };
};

test("the log persists, is sorted by time, drops duplicates and is unreadable without the key", async () => {
  open();
  tell(created("second"));
  tell(created("first", 5));
  await journal?.close();
  const again = open();
  tell(created("second"));
  const entries = await again.read(ALL);
  expect(entries.map(({ name, text }) => `${name} ${text}`)).toEqual([
    "first created",
    "second created",
  ]);
  expect(await again.read({ ...ALL, untilMs: START_MS - 1 })).toHaveLength(1);
  expect(readFileSync(join(dir, "journal"), "utf8")).not.toContain("second");
});

test("the log is bounded and keeps the newest entries", async () => {
  const small = open(5_000);
  for (let number = 0; number < 200; number++) {
    tell(created(`s${number}`, 200 - number));
    if (number % 10 === 9) await small.read(ALL);
  }
  const entries = await small.read(ALL);
  expect(entries.length).toBeGreaterThan(10);
  expect(entries.at(-1)?.name).toBe("s199");
  const bytes = readdirSync(dir).reduce((sum, name) => sum + statSync(join(dir, name)).size, 0);
  expect(bytes).toBeLessThan(20_000);
});

test("a service entry lists the changed spec fields without secrets", () => {
  const teller = createEntryBuilder();
  const { TaskTemplate } = aService("web").spec;
  const withImage = (Image: string, Env: string[]) => ({
    Mode: { Replicated: { Replicas: Env.length } },
    TaskTemplate: { ...TaskTemplate, ContainerSpec: { ...TaskTemplate.ContainerSpec, Image, Env } },
  });
  const text = teller(
    update(withImage("web:1", ["A=b"]), withImage("web:2", ["A=b", "KEY=hunter2"])),
  )?.text;
  expect(text).toContain("Image web:1 → web:2");
  expect(text).toContain("Replicated.Replicas 1 → 2");
  expect(text).toContain("Env KEY set");
  expect(text).not.toContain("hunter2");
  expect(teller({ ...update({}, {}), index: 10 })).toBeUndefined();
  const forced = { TaskTemplate: { ...TaskTemplate, ForceUpdate: 1 } };
  expect(teller(update({}, forced))?.text).toBe("restarted");
  expect(teller(update({}, {}))?.text).toBe("updated without changes");
});

test("an OOM kill has its own entry, even just after another failure of the service", () => {
  const teller = createEntryBuilder();
  const failed = (id: string, err: string, isOomKilled: boolean) => {
    const task = aTask(aService("web"), { id, state: "failed", err });
    const object = { ...task, status: { ...task.status, isOomKilled } };
    return teller({ index: 1, kind: "update", table: "task", id, object })?.text;
  };
  expect(failed("a", "exit 1", false)).toBe("failed: exit 1");
  expect(failed("b", "OOM killed", true)).toBe("failed: OOM killed");
  expect(failed("c", "OOM killed", true)).toBeUndefined();
});

test("options of drivers are named without their values, and each entry has its stack", () => {
  const spec = aService("web").spec;
  const { TaskTemplate } = spec;
  const mount = (password: string) => ({
    Type: "volume",
    Source: "data",
    Target: "/data",
    VolumeOptions: { DriverConfig: { Name: "local", Options: { o: `password=${password}` } } },
  });
  const of = (secret: string): Partial<ServiceSpec> => ({
    Labels: { "com.docker.stack.namespace": "shop" },
    TaskTemplate: {
      ...TaskTemplate,
      LogDriver: { Name: "splunk", Options: { "splunk-token": secret } },
      ContainerSpec: { ...TaskTemplate.ContainerSpec, Mounts: [mount(secret)] },
    },
  });
  const entry = createEntryBuilder()(update(of("hunter2"), of("hunter3")));
  expect(entry?.text).toContain("splunk-token set");
  expect(entry?.text).toContain("Mounts");
  expect(entry?.text).not.toContain("hunter");
  expect(entry?.stack).toBe("shop");
  const task = aTask(aService("web"), {
    state: "failed",
    serviceLabels: { "com.docker.stack.namespace": "shop" },
  });
  const failed = { index: 9, kind: "update", table: "task", id: task.id, object: task } as const;
  expect(createEntryBuilder()(failed)?.stack).toBe("shop");
});

test("entries name the user who made a change, and skip the managers' own updates", () => {
  const teller = createEntryBuilder();
  const change = update({}, { Mode: { Replicated: { Replicas: 3 } } });
  expect(teller({ ...change, by: "alice" })).toMatchObject({ by: "alice" });
  expect(teller(change)?.by).toBeUndefined();
  const event = { ...created("web"), by: "alice" };
  const entry = entryOfEvent(event);
  expect(entry && formatEntry(entry)).toBe("created (by alice)");
  const labels = { ...event, type: "node" as const, action: "update" as const };
  expect(entryOfEvent(labels)?.text).toBe("settings changed");
  expect(entryOfEvent({ ...created("h3"), type: "node", action: "update" })).toBeUndefined();
  const cluster = aCluster();
  const of = { index: 9, kind: "update", table: "cluster", id: cluster.id } as const;
  expect(teller({ ...of, object: cluster, by: "root" })?.name).toBe("default");
  expect(teller({ ...of, object: cluster })).toBeUndefined();
});

test("repeated task failures are counted", () => {
  const teller = createEntryBuilder();
  const fail = (id: string, atMs: number) => {
    const object = { ...aTask(aService("web"), { state: "failed", atMs, err: "exit 1" }), id };
    return teller({ index: 1, kind: "update", table: "task", id, object })?.text;
  };
  expect(fail("a", 0)).toBe("failed: exit 1");
  expect(fail("a", 100_000)).toBeUndefined();
  expect(fail("b", 1_000)).toBeUndefined();
  expect(fail("c", 2_000)).toBeUndefined();
  expect(fail("d", 70_000)).toBe("failed: exit 1 (and 2 more since the last entry)");
});

/** Builds the change that assigns a moved task to a host. */
const placed = (number: number, nodeId: string, set: Partial<Task> = {}): Change => {
  const task = aTask(aService("web"), { state: "assigned", slot: number, nodeId });
  const movedFrom = { nodeId: "n3", why: "h3 is down" };
  const object = { ...task, updatedAtMs: START_MS, movedFrom, ...set };
  return { index: 9, kind: "update", table: "task", id: task.id, object };
};
const textsOf = async (batches: Change[][]) => {
  const here = open();
  for (const batch of batches) {
    here.recordChanges(batch);
    // Flush to disk between batches, as another manager might.
    await here.read(ALL);
  }
  const entries = await here.read(ALL);
  await here.close();
  rmSync(join(dir, "journal"), { force: true });
  return entries.map(({ name, text }) => `${name} ${text}`);
};

test("a moved task is logged with the reason and its new host", async () => {
  const back = placed(2, "n3");
  const running = placed(1, "n5", {
    status: { state: "running", atMs: START_MS, message: "started" },
  });
  expect(await textsOf([[placed(1, "n5"), back, running]])).toEqual([
    "web.1 moved to h5: h3 is down",
  ]);
  const { movedFrom: _, ...ofUpdate } = placed(3, "n5").object as Task;
  const made: Change = {
    index: 9,
    kind: "update",
    table: "task",
    id: ofUpdate.id,
    object: ofUpdate,
  };
  expect(await textsOf([[made]])).toEqual([]);
});

test("300 tasks moved from a dead host produce one entry, however the changes are batched", async () => {
  const changes = Array.from({ length: 300 }, (_, at) => placed(at + 1, `n${4 + (at % 5)}`));
  const all = ["web 300 tasks moved to h4, h5, h6, 2 more: h3 is down"];
  expect(await textsOf([changes])).toEqual(all);
  expect(await textsOf([changes.slice(0, 1), changes.slice(1, 200), changes.slice(200)])).toEqual(
    all,
  );
  const later = placed(301, "n4", { updatedAtMs: START_MS + 60_000 });
  expect(await textsOf([changes, [later]])).toEqual([...all, "web.301 moved to h4: h3 is down"]);
});

test("consecutive moves produce one line on disk, with the final count", async () => {
  const here = open();
  for (let at = 1; at <= 50; at++) {
    here.recordChanges([placed(at, "n4")]);
    const [entry] = await here.read(ALL);
    expect(entry?.text).toStartWith(at === 1 ? "moved" : `${at} tasks moved`);
  }
  await here.close();
  expect(readFileSync(join(dir, "journal"), "utf8").trim().split("\n")).toHaveLength(1);
  rmSync(join(dir, "journal"), { force: true });
});

test("a failure entry names the host", () => {
  const object = aTask(aService("web"), { state: "failed", err: "exit 1", nodeId: "n3" });
  const change: Change = { index: 1, kind: "update", table: "task", id: object.id, object };
  expect(createEntryBuilder(() => "h3")(change)?.text).toBe("failed on h3: exit 1");
});

test("node, leader and update events get readable texts", () => {
  const text = (type: ClusterEvent["type"], attributes: Record<string, string>) =>
    entryOfEvent({ ...created("x"), type, action: "update", attributes })?.text;
  expect(text("node", { name: "h3", "state.old": "ready", "state.new": "down" })).toBe(
    "state ready → down",
  );
  expect(text("node", { name: "h1", "leader.old": "false", "leader.new": "true" })).toBe(
    "became the leader",
  );
  expect(text("service", { name: "web", "updatestate.new": "rollback_started" })).toBe(
    "update rollback started",
  );
  expect(text("service", { name: "web", "updatestate.new": "updating" })).toBe("update started");
  expect(text("service", { name: "web", "image.new": "web:2" })).toBeUndefined();
  expect(text("stack", { name: "shop", revision: "4" })).toBe("revision 4");
});

test("a local restart is logged once, with the node's timestamp", () => {
  const teller = createEntryBuilder();
  const told = (count: number, atMs: number) => {
    const status = { state: "running" as const, atMs: 900, message: "started" };
    const startedAgain = { count, atMs, why: "it had ended by task: non-zero exit (137)" };
    const object = { ...aTask(aService("web")), status: { ...status, startedAgain } };
    return teller({ index: 1, kind: "update", table: "task", id: object.id, object });
  };
  const entry = told(1, 5);
  expect(entry?.atMs).toBe(5);
  expect(entry?.text).toBe(
    "restarted by its node while no manager was reachable: it had ended by task: non-zero exit (137)",
  );
  expect(told(1, 5)).toBeUndefined();
  expect(told(3, 8)?.text).toStartWith("restarted 3 times by its node");
});
