/** Pushes, repairs and collects images between real stores, which a manager reaches over real links. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { digestOf } from "../../../../../agent/features/images/store/manifest.ts";
import type { PushTarget } from "../../../../../agent/features/images/store/send.ts";
import { serveImages } from "../../../../../agent/features/images/store/serve.ts";
import { LEASE_MS } from "../../../../../agent/features/images/store/store.ts";
import { engineNameOf } from "../../../../../core/objects/image.ts";
import {
  isLoadable,
  isWorthLoading,
  UNUSED_KEPT_MS,
} from "../../../../../agent/specs/images/retention.ts";
import type { RestoreDetails } from "../../../../../core/objects/backup.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { operationOn } from "../../../../core/inventory/fixture.ts";
import { failureOf } from "../../../../net/rpc/identities.ts";
import { NODE_ID } from "../../../api/fake-ports.ts";
import { inChunks, inspect, saved } from "./archives.ts";
import { base, NODES, startCluster, version } from "./cluster.ts";

const DOWN = { status: { state: "down", message: "", addr: "" } } as const;
let cluster: ReturnType<typeof startCluster>;
beforeEach(() => {
  cluster = startCluster();
});
afterEach(() => cluster.stop());

test("a push stores two copies, and later pushes send only new layers", async () => {
  const first = await cluster.push(version(1));
  expect(first).toMatchObject({ layersSent: 2, copies: 2, warnings: [] });
  expect(await cluster.blobCounts()).toEqual([3, 3, 0]);
  expect(readdirSync(join(cluster.dir, NODE_ID, "uploads"))).toEqual([]);
  const archive = () => expect.unreachable("the image is known");
  expect((await cluster.push(version(1), { archive })).reference).toBe(first.reference);
  const second = await cluster.push(version(2));
  expect(second).toMatchObject({ layersSent: 1, bytesSent: "version 2".length });
  expect(second.reference).not.toBe(first.reference);
  expect(cluster.rows.images().flatMap(({ tags }) => tags)).toEqual(["web:latest"]);
});

test("an ID that is not the configuration's digest, as in the containerd image store, gives the same image", async () => {
  const image = version(1);
  const inspected = { ...inspect(image), ID: digestOf(Buffer.from("index")) };
  const options = { inspected, archive: () => inChunks(saved(image, "gzip")) };
  const { reference } = await cluster.push(image, options);
  expect(await cluster.push(image, options)).toMatchObject({ reference, layersSent: 0 });
  expect(await cluster.push(image)).toMatchObject({ reference, layersSent: 0 });
});

test("concurrent pushes of images with a common layer all succeed", async () => {
  await Promise.all(
    [1, 1, 2, 3].map((number) => cluster.push(version(number), { Name: `web:${number}` })),
  );
  expect(await cluster.blobCounts()).toEqual([7, 7, 0]);
});

test.each([false, true])(
  "an interrupted push resumes (partial file corrupt: %p)",
  async (isCorrupt) => {
    const upload: PushTarget["upload"] = async (chunk) => {
      if (chunk.at > 0) throw new ClusterError("unavailable", "the link is down");
      return cluster.target.upload(chunk);
    };
    expect((await failureOf(cluster.push(version(1), {}, { upload }))).message).toMatch(
      "the link is down",
    );
    expect(cluster.copies()).toEqual([]);
    const uploads = join(cluster.dir, NODE_ID, "uploads");
    if (isCorrupt) writeFileSync(join(uploads, readdirSync(uploads)[0] ?? ""), "zeros");
    const { bytesSent } = await cluster.push(version(1));
    expect(bytesSent < base.length).toBe(!isCorrupt);
    expect(await cluster.blobCounts()).toEqual([3, 3, 0]);
  },
);

test("a push survives the loss of every other response", async () => {
  let count = 0;
  const lossy =
    <A, R>(call: (argument: A) => Promise<R>) =>
    async (argument: A) => {
      const response = await call(argument);
      if (count++ % 2 === 0) throw new ClusterError("unavailable", "lost");
      return response;
    };
  const { push, upload } = cluster.target;
  await cluster.push(version(1), {}, { push: lossy(push), upload: lossy(upload) });
  expect(cluster.copies()).toEqual([[NODE_ID, "node2"]]);
});

test("content that differs from its digest is never stored", async () => {
  const upload: PushTarget["upload"] = (chunk) =>
    cluster.target.upload({ ...chunk, bytes: chunk.bytes.toReversed() });
  expect((await failureOf(cluster.push(version(1), {}, { upload }))).message).toMatch(
    "other content",
  );
  expect(await cluster.blobCounts()).toEqual([0, 0, 0]);
  const Config = version(2).config.toString("base64");
  for (const claim of [inspect(version(1)), { ...inspect(version(2)), Layers: [digestOf(base)] }]) {
    expect(
      (await failureOf(cluster.target.push({ Name: "web", Keep: true, Config, ...claim }))).message,
    ).toMatch("do not match");
  }
});

test("a full disk is skipped, and fails the push if no other node has room", async () => {
  cluster.state.full = new Set([NODE_ID]);
  expect((await failureOf(cluster.push(version(1)))).message).toMatch("Not enough disk space");
  cluster.state.full = new Set(["node2", "node3"]);
  expect((await failureOf(cluster.push(version(1)))).message).toMatch(
    /on 2 nodes: node node2: Not enough disk space/,
  );
  expect(cluster.copies()).toEqual([]);
  cluster.state.full.delete("node3");
  expect((await cluster.push(version(1))).layersSent).toBe(0);
  expect(cluster.copies()).toEqual([[NODE_ID, "node3"]]);
});

test("with only one usable node a push warns, and the second copy follows", async () => {
  cluster.setNode("node2", DOWN);
  cluster.setNode("node3", { level: 2 });
  expect((await cluster.push(version(1))).warnings.join()).toContain(
    "Only one node stores web:latest",
  );
  cluster.setNode("node3");
  await cluster.repair();
  expect(cluster.copies()).toEqual([[NODE_ID, "node3"]]);
});

test("a copy on a down node is replaced, and collected when the node returns", async () => {
  await cluster.push(version(1));
  cluster.setNode("node2", DOWN);
  await cluster.repair();
  expect(await cluster.blobCounts()).toEqual([3, 3, 3]);
  cluster.setNode("node2");
  await cluster.repair();
  await cluster.collect();
  expect(cluster.copies()).toEqual([[NODE_ID, "node3"]]);
  expect(await cluster.blobCounts()).toEqual([3, 0, 3]);
});

test("no copy is forgotten while its node is absent and the image is short of copies", async () => {
  await cluster.push(version(1));
  cluster.setNode("node2", DOWN);
  await cluster.repair();
  for (const id of NODES) cluster.setNode(id, { status: { ...DOWN.status, state: "unknown" } });
  await cluster.repair();
  expect(cluster.copies()).toEqual([NODES]);
});

test("a push is repeated if a node is removed before its copy is recorded", async () => {
  const propose: typeof cluster.context.propose = (build) => {
    if (cluster.rows.node("node2")) cluster.rows.delete("node", "node2");
    return cluster.context.propose(build);
  };
  const push: PushTarget["push"] = (request) =>
    cluster.receive({ ...cluster.context, propose }, request);
  await cluster.push(version(1), {}, { push });
  expect(cluster.copies()).toEqual([[NODE_ID, "node3"]]);
});

test("copies are restored after a node is removed, loses its disk, or finds a corrupt layer", async () => {
  await cluster.push(version(1));
  cluster.rows.delete("node", "node2");
  await cluster.repair();
  expect(cluster.copies()).toEqual([[NODE_ID, "node3"]]);
  rmSync(join(cluster.dir, NODE_ID), { recursive: true });
  const [{ id } = { id: "" }] = cluster.rows.images();
  const relayed = await cluster.source["image-chunk"]({
    id,
    digest: digestOf(base),
    at: 4,
    length: 9,
    compress: false,
  });
  expect(Buffer.from(relayed.bytes)).toEqual(base.subarray(4, 13));
  await cluster.repair();
  expect(await cluster.blobCounts()).toEqual([3, 3, 3]);

  const path = join(cluster.dir, "node3", "blobs", digestOf(base).slice("sha256:".length));
  writeFileSync(path, base.toReversed());
  cluster.state.nowMs += 24 * UNUSED_KEPT_MS;
  const { store } = cluster.nodeOf("node3");
  expect([await store.scrub(), await store.scrub(), await store.scrub()]).toContain(digestOf(base));
  await cluster.repair();
  expect(digestOf(await Bun.file(path).bytes())).toBe(digestOf(base));
});

test("a corrupt layer that has been loaded is found within minutes", async () => {
  await cluster.push(version(1));
  const path = join(cluster.dir, "node2", "blobs", digestOf(base).slice("sha256:".length));
  writeFileSync(path, base.toReversed());
  cluster.state.nowMs += 60_000;
  const { store } = cluster.nodeOf("node2");
  expect(await store.scrub()).toBeUndefined();
  await store.read(digestOf(base), 0);
  expect(await store.scrub()).toBe(digestOf(base));
  await cluster.repair();
  expect(digestOf(await Bun.file(path).bytes())).toBe(digestOf(base));
});

test("a layer that cannot be read is removed, and copied again", async () => {
  await cluster.push(version(1));
  const path = join(cluster.dir, "node2", "blobs", digestOf(base).slice("sha256:".length));
  rmSync(path);
  // Reading this file fails with EIO, even for root.
  symlinkSync("/proc/self/mem", path);
  cluster.state.nowMs += 24 * UNUSED_KEPT_MS;
  const { store } = cluster.nodeOf("node2");
  expect([await store.scrub(), await store.scrub(), await store.scrub()]).toContain(digestOf(base));
  expect(await store.lacking([{ digest: digestOf(base), size: 0 }])).toEqual([digestOf(base)]);
  await cluster.repair();
  expect(digestOf(await Bun.file(path).bytes())).toBe(digestOf(base));
});

test("a push repairs an image whose layers are all lost, as after a restore", async () => {
  const { reference } = await cluster.push(version(1));
  for (const id of NODES) rmSync(join(cluster.dir, id), { recursive: true, force: true });
  await cluster.repair();
  await cluster.repair();
  expect(cluster.copies()).toEqual([[]]);
  expect(cluster.state.warnings).toHaveLength(1);
  expect(await cluster.push(version(1))).toMatchObject({ reference, layersSent: 2, copies: 2 });
});

test("in a recovery, the manager with the volume gets the second copy, and loads the image only then", async () => {
  for (const id of ["node2", "node3"]) cluster.setNode(id, { role: "manager" });
  await cluster.push(version(1));
  const image = () => cluster.rows.images()[0] ?? expect.unreachable();
  const loading = () => NODES.filter((id) => isWorthLoading(cluster.rows, image(), id));
  cluster.rows.put("image", { ...image(), copies: [NODE_ID] });
  rmSync(join(cluster.dir, "node2"), { recursive: true });
  expect(loading()).toEqual(NODES);

  const details = { kind: "restore", pending: [{ nodeId: "node3" }] } as RestoreDetails;
  await cluster.ports.propose([
    operationOn({ nodeId: "node3", name: "data" }, { details }),
    operationOn({ nodeId: NODE_ID, name: "images" }, { details: { kind: "image-restore" } }),
  ]);
  expect(loading()).toEqual([NODE_ID]);
  await cluster.repair();
  expect(cluster.copies()).toEqual([[NODE_ID, "node3"]]);
  expect(loading()).toEqual(NODES);
});

test("while images are restored, a lagging manager names the latest copies, unless it has no quorum", async () => {
  await cluster.push(version(1));
  const image = cluster.rows.images()[0] ?? expect.unreachable();
  const lagging = { ...cluster.rows, image: () => ({ ...image, copies: [NODE_ID] }) };
  const copiesBy = async (read: typeof cluster.ports.read) => {
    const source = serveImages({
      selfId: "node2",
      holderOf: (id) => cluster.nodeOf(id).store,
      readLocal: (read) => read(lagging),
      read,
    });
    return (await source["image-record"]({ id: image.id })).image.copies;
  };
  expect(await copiesBy(() => expect.unreachable("it needs no leader"))).toEqual([NODE_ID]);
  await cluster.ports.propose([
    operationOn({ nodeId: NODE_ID, name: "images" }, { details: { kind: "image-restore" } }),
  ]);
  expect(await copiesBy(cluster.ports.read)).toEqual([NODE_ID, "node2"]);
  const noQuorum = () => Promise.reject(new ClusterError("no-quorum", "no leader"));
  expect(await copiesBy(noQuorum)).toEqual([NODE_ID]);
});

test("a layer that is lost during a push is read from the archive after all", async () => {
  await cluster.push(version(1));
  const archive = () => {
    for (const id of NODES)
      rmSync(join(cluster.dir, id, "blobs"), { recursive: true, force: true });
    return inChunks(saved(version(2)));
  };
  expect(await cluster.push(version(2), { archive })).toMatchObject({ layersSent: 2, copies: 2 });
});

test("an expired image stays for another hour while engines drop only what they can load again", async () => {
  const node = cluster.rows.node(NODE_ID) ?? expect.unreachable();
  const Labels = { "shoal.image-cleanup.high": "85", "shoal.image-cleanup.scope": "recoverable" };
  cluster.rows.put("node", { ...node, level: 4, spec: { ...node.spec, Labels } });
  const { reference } = await cluster.push(version(1), { Keep: false });
  for (const remains of [true, false]) {
    cluster.state.nowMs += UNUSED_KEPT_MS;
    await cluster.repair();
    expect(isLoadable(cluster.rows, engineNameOf(reference) ?? "")).toBe(remains);
  }
});

test("unused images expire, except for pushed names, and their layers are collected", async () => {
  for (const number of [1, 2, 3]) await cluster.push(version(number));
  await cluster.push(version(4), { Name: "built:4", Keep: false });
  cluster.state.nowMs += UNUSED_KEPT_MS - 1;
  await cluster.repair();
  expect(cluster.copies()).toHaveLength(4);
  cluster.state.nowMs += 1;
  await cluster.repair();
  await cluster.collect();
  expect(cluster.rows.images().map(({ tags }) => tags)).toEqual([["web:latest"]]);
  expect(await cluster.blobCounts()).toEqual([3, 3, 0]);
});

test("a blob that a push leases while the leader responds is not collected", async () => {
  await cluster.push(version(1));
  cluster.state.nowMs += LEASE_MS;
  const { store } = cluster.nodeOf("node2");
  await store.collect(async (digests) => {
    await store.lacking([{ digest: digestOf(base), size: base.length }]);
    return digests;
  });
  expect(await cluster.blobCounts()).toEqual([3, 1, 0]);
});
