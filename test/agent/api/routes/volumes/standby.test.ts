/** What plans, listings, metrics, alerts and refusals say about standby copies. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { CALLER_HEADER } from "../../../../../agent/api/request/caller.ts";
import { standbyText } from "../../../../../agent/client/volume-text.ts";
import { remedyOf } from "../../../../../agent/features/monitoring/health/alert.ts";
import { createHealthMonitor } from "../../../../../agent/features/monitoring/health/monitor.ts";
import { refuseBetterCopy } from "../../../../../agent/features/volumes/backups/restore-guards.ts";
import { projectToModel } from "../../../../../agent/specs/stacks/compose/compose.ts";
import { standbyWarnings } from "../../../../../agent/specs/validate/standby-warnings.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { planRetirement } from "../../../../../core/maintenance/retire-plan.ts";
import type { NodeObject } from "../../../../../core/objects/node.ts";
import type { Operation } from "../../../../../core/objects/operation.ts";
import type { Service } from "../../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../../core/objects/stack.ts";
import { standbyLabelsProblem } from "../../../../../core/objects/standby-copy.ts";
import type { MoveDetails } from "../../../../../core/objects/volume-move.ts";
import { type Volume, volumeId } from "../../../../../core/objects/volume.ts";
import type { StandbyStatus } from "../../../../../core/objects/standby-status.ts";
import type { Snapshot } from "../../../../../net/rpc/backup-schemas.ts";
import { makeNode, makeTask, monitorPorts, NODE_ID, START_MS } from "../../fake-ports.ts";
import { type ApiLab, createLab, serviceSpec } from "../../lab.ts";

const MINUTE = 60_000;
const [H2, H3] = ["node2aaaaaaaaaaaaaaaaaaaa", "node3aaaaaaaaaaaaaaaaaaaa"];
const META = { version: 1, createdAtMs: 1, updatedAtMs: 1 };
const DOWN = { status: { state: "down", message: "", addr: "" } } as const;
const LABELS = { "shoal.stateful": "true", "shoal.standby.interval": "15s", [STACK_LABEL]: "shop" };
const MOUNTS = { Mounts: [{ Type: "volume", Source: "data", Target: "/data" }] };
const ADVICE = 'its standby copy on h3 is 9s old: promote it with "shoal slots failover db 1"';
const HINT = /standby copy on h3.*shoal slots failover db 1/;
const data = { id: "d", epoch: 1 };
const asStack = (stack: string) => ({
  [CALLER_HEADER]: encodeURIComponent(
    JSON.stringify({ name: "eve", access: "look", stacks: [stack] }),
  ),
});

let lab: ApiLab;
let db: Service;
let clockMs: number;
let callCount: number;
/** Undefined while the leader is new. */
let status: Partial<StandbyStatus> | undefined;

const putNode = (id: string, set: Partial<NodeObject> = {}) =>
  lab.ports.put("node", makeNode(id, `h${id[4]}`, { hasPool: true, ...set }));
function putVolume(nodeId: string, set: Partial<Volume> = {}): void {
  const copy = { nodeId, name: "data" };
  lab.ports.put("volume", {
    ...META,
    ...copy,
    id: volumeId(copy),
    hostname: `h${nodeId[4]}`,
    stack: "shop",
    users: [{ serviceName: "db", slot: 1 }],
    data,
    poolGroup: "g",
    standby: { id: "s", nodeId: H3, data },
    ...set,
  });
}
function putMove(id: number, details: Partial<MoveDetails>, set: Partial<Operation> = {}): void {
  lab.ports.put("operation", {
    ...META,
    id: `move${id}`,
    version: id,
    updatedAtMs: clockMs,
    details: { kind: "move", sourceId: H2, targetId: H3, volumes: ["data"], ...details },
    title: "switch",
    state: "failed",
    message: "the pool is full",
    locks: [],
    fenced: [],
    ...set,
  });
}
const get = (path: string, headers?: Record<string, string>) =>
  lab.call("GET", `/shoal/v1/${path}`, undefined, headers);

/** Returns a function that reports after some time, with the history of its earlier calls. */
function newPoller() {
  const monitor = createHealthMonitor(monitorPorts(lab.ports), () => clockMs);
  return async (afterMs = 10_000) => {
    clockMs += afterMs;
    const { alerts, unknown } = await monitor.report({ shouldWait: true });
    const own = alerts.filter(({ kind }) => kind === "standby" || kind === "failover");
    return {
      alerts,
      texts: own.map(({ title, reason }) => `${title}: ${reason}`),
      isUnknown: unknown.some(({ kinds }) => kinds.includes("standby")),
    };
  };
}
const texts = async () => (await newPoller()()).texts;

beforeEach(async () => {
  lab = createLab();
  [clockMs, callCount, status] = [START_MS + 60 * MINUTE, 0, {}];
  lab.ports.nowMs = () => clockMs;
  putNode(H2);
  putNode(H3);
  const Mode = { Replicated: { Replicas: 1 } };
  const id = await lab.createService({ Name: "db", Labels: LABELS, Mode, container: MOUNTS });
  const created = lab.ports.rows.service(id) ?? expect.unreachable();
  db = { ...created, updatedAtMs: START_MS, slots: { 1: { nodeId: H2 } } };
  lab.ports.put("service", db);
  const running = { state: "running", atMs: START_MS, message: "" } as const;
  lab.ports.put("task", makeTask(db, "task1", { nodeId: H2, slot: 1, status: running }));
  putVolume(H2);
  const report = async (method: string) => {
    if (method !== "standbys") return { nodes: [] };
    callCount += 1;
    if (!status) throw new ClusterError("unavailable", "not yet");
    const slots = [{ serviceId: id, serviceName: "db", slot: 1 }];
    const pass = { durationMs: 250, sentBytes: 4_096 };
    const set = { sourceId: H2, volumes: ["data"], slots, nodeId: H3, knownMs: 0, pass };
    return { standbys: [{ ...set, state: "current", ageMs: 9_000, ...status }] };
  };
  Object.assign(lab.ports, { callLeader: report });
});
afterEach(() => lab.engine.stop());

describe("plans", () => {
  const warningsOf = (Labels: object = {}) =>
    standbyWarnings(lab.ports.rows, { ...db.spec, Labels: { ...LABELS, ...Labels } });

  test("state the loss window, the kind of failover and the lease", () => {
    expect(warningsOf()).toEqual([expect.stringMatching(/up to 15s.*is manual.*killed after 30s/)]);
    expect(warningsOf({ "shoal.standby.failover": "auto" })[0]).toContain("is automatic");
    expect(warningsOf({ "shoal.standby.lease": "none" })[0]).toContain("hold no lease");
  });

  test("announce the restart only when the label is added to volumes outside the pool", () => {
    lab.ports.put("service", { ...db, spec: { ...db.spec, Labels: { "shoal.stateful": "true" } } });
    expect(warningsOf()).toHaveLength(1);
    const { poolGroup: _, ...unpooled } =
      lab.ports.rows.volume(volumeId({ nodeId: H2, name: "data" })) ?? expect.unreachable();
    lab.ports.put("volume", unpooled);
    expect(warningsOf()[1]).toContain("restarts once");
  });

  test("warn of too few pools, and of a failover without a leader", () => {
    putNode(H3, { spec: { Labels: {}, Role: "worker", Availability: "drain" } });
    putNode(H2, { role: "manager" });
    expect(warningsOf().slice(1)).toEqual([
      expect.stringContaining("only one has"),
      expect.stringContaining("runs on the manager h2"),
    ]);
  });

  test("warn that a service without a volume gets no copy", async () => {
    const { text } = await lab.call("POST", "/services/create", serviceSpec({ Labels: LABELS }));
    expect(text).toContain("copies nothing");
  });

  test("a project's single replica needs no other label", () => {
    const text = `services: {db: {image: db, volumes: ["data:/data"], deploy: {labels: {shoal.standby.interval: 15s}}}}\nvolumes: {data: {}}`;
    const { model } = projectToModel({
      files: ["compose.yaml"],
      profiles: [],
      stack: "shop",
      env: () => undefined,
      text: () => text,
      contents: () => undefined,
      path: () => expect.unreachable(),
    }).result;
    const [spec = expect.unreachable()] = model.services;
    expect(spec.Labels).toMatchObject({ "shoal.standby.interval": "15s" });
    expect(standbyLabelsProblem(spec)).toBeUndefined();
  });

  test("a retirement names the standby copy that it removes", () => {
    const node = lab.ports.rows.node(H3) ?? expect.unreachable();
    expect(planRetirement(lab.ports.rows, node, clockMs).warnings).toEqual([
      expect.stringContaining("h3 holds the only standby copy of db.1, and no node can take it"),
    ]);
    expect(planRetirement(lab.ports.rows, node, clockMs).problems).toEqual([]);
    putNode(H2, DOWN);
    expect(planRetirement(lab.ports.rows, node, clockMs).problems).toEqual([
      expect.stringContaining("h3 may have the last copy of volume data"),
    ]);
  });

  test("the retirement of a node that is down points to the failover", () => {
    putNode(H2, DOWN);
    const node = lab.ports.rows.node(H2) ?? expect.unreachable();
    expect(planRetirement(lab.ports.rows, node, clockMs).problems.join()).toMatch(HINT);
  });
});

describe("listings", () => {
  test("volumes, slots and metrics describe the copy", async () => {
    const Standby = {
      State: "current",
      Node: { ID: H3, Hostname: "h3" },
      AgeSeconds: 9,
      LastPass: { DurationSeconds: 0.25, SentBytes: 4_096 },
    } as const;
    expect((await get("volumes")).body).toMatchObject({ Volumes: [{ Standby }] });
    expect((await get("services/db/slots")).body).toMatchObject([{ Standby }]);
    expect(standbyText(Standby)).toBe("current (h3, 9s old)");
    expect((await get("metrics")).text.match(/^shoal_standby.*/gm)).toEqual([
      'shoal_standby_state{service="db",slot="1",node="h3",state="current"} 1',
      'shoal_standby_age_seconds{service="db",slot="1"} 9',
      'shoal_standby_pass_seconds{service="db",slot="1"} 0.25',
      'shoal_standby_pass_bytes{service="db",slot="1"} 4096',
    ]);
  });

  test("other stacks' users see nothing of it", async () => {
    expect((await get("volumes", asStack("shop"))).text).toContain("Standby");
    expect((await get("volumes", asStack("blog"))).text).not.toContain("Standby");
    expect((await get("metrics", asStack("blog"))).text).not.toContain("shoal_standby");
  });

  test("a leader that does not know makes the state unknown", async () => {
    status = undefined;
    expect((await get("services/db/slots")).body).toMatchObject([
      { Standby: { State: "unknown", Reason: expect.stringContaining("not yet") } },
    ]);
  });

  test("the leader is not asked without the label", async () => {
    lab.ports.put("service", { ...db, spec: { ...db.spec, Labels: { "shoal.stateful": "true" } } });
    for (const path of ["volumes", "services/db/slots", "metrics", "why/db", "alerts"])
      await get(path);
    expect(callCount).toBe(0);
  });
});

describe("alerts", () => {
  const LATE = { state: "late", reason: "the pool is full", ageMs: 5 * MINUTE } as const;
  const noCopy = (state: StandbyStatus["state"], knownMs: number) =>
    ({ state, knownMs, ageMs: undefined, reason: "why" }) as unknown as Partial<StandbyStatus>;

  test.each([
    [{}, 0],
    [{ ...LATE, ageMs: 2 * MINUTE }, 0],
    [LATE, 1],
    [noCopy("missing", 2 * MINUTE), 0],
    [noCopy("missing", 3 * MINUTE), 1],
    [noCopy("preparing", 14 * MINUTE), 0],
    [noCopy("preparing", 15 * MINUTE), 1],
    [{ ...noCopy("preparing", 90 * MINUTE), isWorking: true as const }, 0],
  ])("%j raises %i", async (given, count) => {
    status = given;
    expect(await texts()).toHaveLength(count);
  });

  test("a copy that could not be promoted is reported once that has lasted", async () => {
    status = { state: "missing", reason: "h3 has no room" };
    const poll = newPoller();
    expect((await poll()).texts).toEqual([]);
    expect((await poll(3 * MINUTE)).texts).toEqual([
      "db.1 has no usable standby copy: H3 has no room",
    ]);
  });

  test("a leader change does not end an alert", async () => {
    const poll = newPoller();
    status = LATE;
    expect((await poll()).texts).toEqual([
      "The standby copy of db.1 is late: It is 5m old: the pool is full",
    ]);
    status = undefined;
    expect(await poll()).toMatchObject({ isUnknown: true });
    status = noCopy("preparing", 0);
    expect((await poll()).texts).toHaveLength(1);
    status = {};
    expect(await poll()).toMatchObject({ texts: [], isUnknown: false });
  });

  test("a running slot without a set is reported", async () => {
    status = { slots: [] };
    expect(await texts()).toEqual([expect.stringContaining("has not reported the data")]);
  });

  test("a failed move is reported if no user started it, until one succeeds", async () => {
    putMove(1, {});
    expect(await texts()).toEqual([]);
    putMove(2, { isAutomatic: true });
    expect(await texts()).toEqual([expect.stringContaining("Cannot switch: the pool is full")]);
    putMove(3, {}, { state: "done" });
    expect(await texts()).toEqual([]);
  });

  test("an automatic failover is reported while the old copy is kept, for a day", async () => {
    const standby = { id: "s", failover: {} };
    const done = { state: "done", message: "It was 9s old." } as const;
    putVolume(H2, { stale: { reason: "replaced" } });
    putMove(1, { standby }, done);
    expect(await texts()).toEqual([]);
    putMove(1, { standby, isAutomatic: true }, done);
    expect(await texts()).toEqual([
      "db has failed over, and may have lost its latest writes: It was 9s old",
    ]);
    expect((await newPoller()(24 * 60 * MINUTE)).texts).toEqual([]);
    putMove(1, { standby, isAutomatic: true }, done);
    putVolume(H2);
    expect(await texts()).toEqual([]);
  });

  test("only the last failover from a node is reported, with each of its old volumes", async () => {
    const details = { standby: { id: "s", failover: {} }, volumes: ["data", "files"] };
    for (const name of details.volumes)
      putVolume(H2, { name, id: volumeId({ nodeId: H2, name }), stale: { reason: "replaced" } });
    for (const id of [1, 2]) putMove(id, { ...details, isAutomatic: true }, { state: "done" });
    const { alerts } = await newPoller()();
    expect(alerts.filter(({ kind }) => kind === "failover").map(remedyOf)).toEqual([
      expect.stringMatching(/rm data --node h2.*rm files --node h2/),
    ]);
  });
});

describe.each([
  ["a node that is down", () => putNode(H2, DOWN)],
  ["a lost volume", () => putVolume(H2, { loss: "missing" })],
])("for %s", (_, fail) => {
  beforeEach(() => {
    fail();
    status = { state: "needed", reason: ADVICE };
  });
  const remedy = async () => (await newPoller()()).alerts.map(remedyOf).join();

  test("the alert and shoal why begin with the failover", async () => {
    expect(await remedy()).toStartWith(`db.1: ${ADVICE}`);
    expect((await get("why/db")).body).toHaveProperty("notes.0", `db.1: ${ADVICE}`);
    status = undefined;
    expect(await remedy()).toMatch(HINT);
    expect((await get("why/db")).text).toMatch(HINT);
  });

  test("giving up the standby copy takes force", async () => {
    const move = (Force: boolean) =>
      lab.call("POST", "/shoal/v1/services/db/slots/1", { Node: NODE_ID, Force });
    expect((await move(false)).text).toMatch(HINT);
    const replica = { slot: 1, key: "1", nodeId: H2 };
    const snapshot = { id: "abc" } as Snapshot;
    const input = { replica, volumes: ["data"], saved: ["data"] };
    expect(() => refuseBetterCopy(lab.ports.rows, db, input, [snapshot, snapshot])).toThrow(HINT);
    expect((await move(true)).status).toBe(200);
  });
});

test("accepting a lost volume instead of its standby copy takes force", async () => {
  putVolume(H2, { loss: "missing" });
  const accept = (query = "") => lab.call("POST", `/shoal/v1/volumes/data/accept?node=h2${query}`);
  expect((await accept()).text).toMatch(HINT);
  expect((await accept("&force=true")).status).toBe(200);
});

test("a copy that its node has only just lost is not accepted", async () => {
  putVolume(H2, { users: [{ serviceName: "db", slot: 1, hasLeft: true }] });
  Object.assign(lab.ports, { callLeader: async () => ({ nodes: [{ nodeId: H2, volumes: [] }] }) });
  const { text } = await lab.call("POST", "/shoal/v1/volumes/data/accept?node=h2&force=true");
  expect(text).toContain("the node no longer has it");
});
