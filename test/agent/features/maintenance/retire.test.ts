/** Retires nodes through the API, with the real driver, image repair and image stores. */
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import { afterEach, beforeEach, expect, test } from "bun:test";
import { createApp } from "../../../../agent/api/app.ts";
import type { RetireResponse } from "../../../../agent/api/routes/maintenance/maintenance.ts";
import { digestOf } from "../../../../agent/features/images/store/manifest.ts";
import { maintenanceDrivers } from "../../../../agent/features/maintenance/drivers.ts";
import type { ControllerContext } from "../../../../agent/manager/controller.ts";
import type { Manager } from "../../../../agent/manager/manager.ts";
import { operationController } from "../../../../agent/manager/operation-runner.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { aService } from "../../../fixtures/cluster.ts";
import { makeTask, NODE_ID } from "../../api/fake-ports.ts";
import { base, startCluster, version } from "../images/store/cluster.ts";

const WAITING = "Waiting for other nodes to get copies of the stored image web:latest";

let cluster: ReturnType<typeof startCluster>;
let term: AbortController;
let startDrivers: () => unknown;
beforeEach(async () => {
  cluster = startCluster();
  term = new AbortController();
  const { ports, rows, state } = cluster;
  const manager = {
    readLocal: (read: (view: typeof rows) => unknown) => read(rows),
    propose: (actions: StoreAction[]) => ports.propose(actions),
    freshStatus: ports.clusterStatus,
  } as unknown as Manager;
  const drivers = maintenanceDrivers(
    { ...ports, imageRefusals: state.refusals, auditImages: cluster.audit },
    manager,
  );
  const context = {
    signal: term.signal,
    term: 1,
    log: { debug: () => {}, error: console.error },
    wake: () => {},
    onChanges: (handler: Parameters<ControllerContext["onChanges"]>[0]) =>
      ports.onChanges((changes = []) => handler(changes, [])),
  } as unknown as ControllerContext;
  startDrivers = await operationController({ manager, drivers }).start(context);
});
afterEach(() => {
  term.abort();
  cluster.stop();
});

async function request(node: string, DryRun: boolean) {
  const response = await createApp(cluster.ports).request(`/shoal/v1/nodes/${node}/retire`, {
    method: "POST",
    body: JSON.stringify({ DryRun }),
  });
  return (await response.json()) as RetireResponse & { message?: string };
}

async function retire(node: string) {
  const { OperationID: id = "", message } = await request(node, false);
  expect(message).toBeUndefined();
  startDrivers();
  const current = () => cluster.rows.operation(id) ?? expect.unreachable();
  const until = async (isReached: () => boolean) => {
    await waitUntil(
      { periodMs: 5, timeoutMs: 5_000 },
      () => isReached() || current().state !== "running",
    );
    return current();
  };
  return {
    id,
    shows: async (text: string) =>
      expect((await until(() => current().message.startsWith(text))).message).toStartWith(text),
    end: () => until(() => false),
  };
}

const update = (id: string, set: Partial<NodeObject>) =>
  cluster.ports.propose([{ type: "update", table: "node", id, set }]);
const setState = (id: string, state: NodeObject["status"]["state"]) =>
  update(id, { status: { state, message: "", addr: "" } });
const specOf = (id: string) => cluster.rows.node(id)?.spec ?? expect.unreachable();

const putLeft = (name: string, fields: Partial<Volume> = {}) =>
  cluster.ports.put("volume", {
    id: volumeId({ nodeId: "node2", name }),
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    nodeId: "node2",
    hostname: "node2",
    name,
    users: [{ serviceName: "web", slot: 1, hasLeft: true }],
    ...fields,
  });

/** Stores an image whose only recorded copies are on these nodes. */
async function storeOn(...copies: string[]) {
  await cluster.push(version(1));
  await setState("node2", "down");
  await cluster.repair();
  await setState("node2", "ready");
  const [{ id } = expect.unreachable()] = cluster.rows.images();
  await cluster.ports.propose([{ type: "update", table: "image", id, set: { copies } }]);
  if (copies.length > 1) await cluster.collect();
}

test("both holders of an image are retired, one at a time, after their copies have been replaced", async () => {
  await storeOn("node2", "node3");
  for (const node of ["node2", "node3"]) {
    const plan = await request(node, true);
    const retirement = await retire(node);
    if (node === "node2") {
      await retirement.shows(WAITING);
      expect(plan.Images).toEqual(["web:latest"]);
      expect(specOf(node).Availability).toBe("active");
      expect((await request("node3", false)).message).toContain("retire node node2");
      await cluster.repair();
    }
    expect((await retirement.end()).state).toBe("done");
  }
  await cluster.repair();
  expect(cluster.copies()).toEqual([[NODE_ID]]);
  expect((await cluster.blobCounts())[0]).toBe(3);
});

test("a retirement does not rely on a recorded copy whose files are gone", async () => {
  await cluster.push(version(1));
  const [{ id, copies } = expect.unreachable()] = cluster.rows.images();
  const set = { copies: [...copies, "node3"] };
  await cluster.ports.propose([{ type: "update", table: "image", id, set }]);
  expect(cluster.copies()).toEqual([[NODE_ID, "node2", "node3"].toSorted()]);
  const retirement = await retire("node2");
  await retirement.shows(WAITING);
  await cluster.repair();
  expect((await retirement.end()).state).toBe("done");
  expect((await cluster.blobCounts())[2]).toBe(3);
});

test("a retirement replaces a corrupt layer of the right size on a remaining node", async () => {
  await storeOn("node2", "node3");
  const path = `${cluster.dir}/node3/blobs/${digestOf(base).slice("sha256:".length)}`;
  await Bun.write(path, base.toReversed());
  const retirement = await retire("node2");
  await retirement.shows(WAITING);
  await cluster.repair();
  expect((await retirement.end()).state).toBe("done");
  expect(digestOf(await Bun.file(path).bytes())).toBe(digestOf(base));
});

test("a retirement does not count a corrupt layer that a node has kept from an earlier copy", async () => {
  await cluster.push(version(1));
  const path = `${cluster.dir}/node3/blobs/${digestOf(base).slice("sha256:".length)}`;
  await Bun.write(path, base.toReversed());
  const retirement = await retire("node2");
  await retirement.shows(WAITING);
  await cluster.repair();
  expect((await retirement.end()).state).toBe("done");
  expect(digestOf(await Bun.file(path).bytes())).toBe(digestOf(base));
});

test("a retirement fails with the reason if the other nodes have no room, and can be repeated", async () => {
  await cluster.push(version(1));
  cluster.state.full.add("node3");
  const first = await retire("node2");
  await first.shows(WAITING);
  await cluster.repair();
  expect((await first.end()).message).toMatch(
    /web:latest cannot be copied: node node3: Not enough disk space/,
  );
  cluster.state.full.clear();
  const second = await retire("node2");
  await second.shows(WAITING);
  await cluster.repair();
  expect((await second.end()).state).toBe("done");
});

test("a retirement is refused while the last copy has no source or no target", async () => {
  await storeOn("node2");
  for (const state of ["down", "unknown"] as const) {
    await setState("node2", state);
    expect((await request("node2", false)).message).toContain(
      `cannot be copied: node2 is ${state}`,
    );
  }
  await setState("node2", "ready");
  for (const id of [NODE_ID, "node3"]) await setState(id, "down");
  expect((await request("node2", false)).message).toContain("no other node is ready");
});

test("a down node is retired once its image has been copied from another node", async () => {
  await cluster.push(version(1));
  await setState("node2", "down");
  const retirement = await retire("node2");
  await retirement.shows(WAITING);
  await cluster.repair();
  expect((await retirement.end()).state).toBe("done");
});

test("a retirement outlasts the reconnection of the node with the last copy", async () => {
  await storeOn("node2");
  const retirement = await retire("node2");
  await retirement.shows(WAITING);
  await setState("node2", "unknown");
  await Bun.sleep(100);
  await setState("node2", "ready");
  await cluster.repair();
  expect((await retirement.end()).state).toBe("done");
  expect(cluster.copies()[0]).toEqual(expect.arrayContaining([NODE_ID, "node3"]));
});

test("an image that is pushed during the retirement avoids the node, or is copied before the removal", async () => {
  await update("node2", { role: "manager", spec: { ...specOf("node2"), Role: "manager" } });
  const retirement = await retire("node2");
  await retirement.shows("Demoting");
  await cluster.push(version(2), { Name: "other" });
  expect(cluster.copies()).toEqual([[NODE_ID, "node3"]]);
  await setState("node3", "down");
  await cluster.push(version(1));
  await setState("node3", "ready");
  await update("node2", { role: "worker" });
  await retirement.shows(WAITING);
  await cluster.repair();
  expect((await retirement.end()).state).toBe("done");
});

test.each([
  ["the retirement", "manager"],
  ["a user", "worker"],
] as const)("a cancellation after a demotion by %s leaves a %s", async (_, role) => {
  const { ports } = cluster;
  await update("node2", { role: "manager", spec: { ...specOf("node2"), Role: "manager" } });
  if (role === "worker") ports.put("task", makeTask(aService("web"), "task1", { nodeId: "node2" }));
  const retirement = await retire("node2");
  await retirement.shows(role === "worker" ? "Draining" : "Demoting");
  if (role === "worker") await update("node2", { spec: { ...specOf("node2"), Role: "worker" } });
  await ports.propose([
    { type: "update", table: "operation", id: retirement.id, set: { isCancelled: true } },
  ]);
  expect((await retirement.end()).message).toStartWith("cancelled by a user");
  expect(specOf("node2")).toMatchObject({ Role: role, Availability: "active" });
});

test.each([
  [{}, "volume later would now stay behind"],
  [{ stale: { reason: "moved", movedTo: "node3" } } as const, "the new copy of volume later is no"],
])(
  "a retirement does not leave a volume with %j that its plan did not list",
  async (fields, text) => {
    putLeft("listed", fields);
    await update("node2", { role: "manager", spec: { ...specOf("node2"), Role: "manager" } });
    const retirement = await retire("node2");
    await retirement.shows("Demoting");
    putLeft("later", fields);
    await update("node2", { role: "worker" });
    expect((await retirement.end()).message).toStartWith(text);
    expect(specOf("node2").Availability).toBe("active");
  },
);

test("a retirement that 0.3.0 has begun does not leave data that a slot has left meanwhile", async () => {
  await update("node2", { role: "manager", spec: { ...specOf("node2"), Role: "manager" } });
  const retirement = await retire("node2");
  await retirement.shows("Demoting");
  const details = {
    kind: "retire",
    nodeId: "node2",
    before: { Availability: "active", Role: "manager" },
  } as const;
  await cluster.ports.propose([
    { type: "update", table: "operation", id: retirement.id, set: { details } },
  ]);
  putLeft("later");
  await update("node2", { role: "worker" });
  expect((await retirement.end()).message).toStartWith("volume later would now stay behind");
});

test("a retirement remembers a slot that it has pinned elsewhere, although that was not available", async () => {
  const db = aService("db", { replicas: 1, labels: { "shoal.stateful": "true" } });
  cluster.ports.put("service", { ...db, slots: { 1: { nodeId: "node2" } } });
  const { id, end } = await retire("node2");
  const pinOf = () => cluster.rows.service(db.id)?.slots?.[1]?.nodeId;
  await waitUntil({ periodMs: 5, timeoutMs: 5_000 }, () => pinOf() !== "node2");
  await end();
  expect(cluster.rows.operation(id)?.details).toMatchObject({
    repinned: [{ serviceId: db.id, slot: 1 }],
  });
});
