import { expect, test } from "bun:test";
import { imageVolumeName } from "../../../../../agent/specs/stacks/compose/names.ts";
import { type Volume, volumeId } from "../../../../../core/objects/volume.ts";
import { aService, aTask } from "../../../../fixtures/cluster.ts";
import { NODE_ID } from "../../fake-ports.ts";
import { createLab } from "../../lab.ts";

const MOVED = { stale: { reason: "moved", movedTo: "alpha" } } as const;

function setUp(...copies: (Partial<Volume> & { nodeId: string })[]) {
  const lab = createLab();
  for (const copy of copies) {
    const id = volumeId({ ...copy, name: "data" });
    const meta = { id, version: 1, createdAtMs: 1, updatedAtMs: 1 };
    lab.ports.rows.put("volume", { ...meta, name: "data", hostname: "h9", users: [], ...copy });
  }
  return (query: string) => lab.call("DELETE", `/shoal/v1/volumes/data?${query}`);
}

const data = { id: "d", epoch: 1 };

test("a stale copy needs no force, and its deletion locks out a second one", async () => {
  const remove = setUp(
    { nodeId: "old", ...MOVED, data },
    { nodeId: NODE_ID, hostname: "alpha", data },
  );
  expect((await remove("node=h9")).status).toBe(202);
  expect((await remove("node=h9")).text).toContain("an operation uses it");
});

test.each([{ stale: { reason: "replaced" as const }, data }, MOVED])(
  "a copy that a restore may have replaced needs force: %j",
  async (old) => {
    const remove = setUp({ nodeId: "old", ...old }, { nodeId: NODE_ID, hostname: "alpha", data });
    expect((await remove("node=h9")).text).toContain("may hold writes that the current copy lacks");
    expect((await remove("node=h9&force=true")).status).toBe(202);
  },
);

test("a moved copy needs force if no node has a current copy", async () => {
  const remove = setUp({ nodeId: "old", ...MOVED }, { nodeId: "lost", hostname: "h8" });
  expect((await remove("node=h9")).text).toContain("no node has a current copy");
  expect((await remove("node=h9&force=true")).status).toBe(202);
});

test("a hostname that two nodes have had is rejected, and an ID prefix selects one", async () => {
  const remove = setUp({ nodeId: "first" }, { nodeId: "second" });
  expect((await remove("node=h9&force=true")).text).toContain("first (removed), second (removed)");
  expect((await remove("node=seco&force=true")).status).toBe(202);
});

test("the volume that a node mounts in place of an image's is in use", async () => {
  const lab = createLab();
  const meta = { version: 1, createdAtMs: 1, updatedAtMs: 1 };
  const task = aTask(aService("db", { replicas: 1 }), { nodeId: NODE_ID, state: "running" });
  lab.ports.rows.put("task", {
    ...task,
    ...meta,
    status: { ...task.status, unlistedPaths: ["/data"] },
  });
  const copy = { nodeId: NODE_ID, name: imageVolumeName("db", "/data", "1") };
  lab.ports.rows.put("volume", {
    ...meta,
    ...copy,
    id: volumeId(copy),
    hostname: "alpha",
    users: [],
  });
  expect(JSON.parse((await lab.call("GET", "/shoal/v1/volumes")).text)).toMatchObject({
    Volumes: [{ Status: "in-use", Users: [{ Service: "db", Slot: 1 }] }],
  });
  const { text } = await lab.call("DELETE", `/shoal/v1/volumes/${copy.name}?node=alpha`);
  expect(text).toMatch(/task db\.1\S* uses it/);
});
