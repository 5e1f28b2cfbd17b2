/** Moves blobs between real stores and the directories that restic uses. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { digestOf } from "../../../../../agent/features/images/store/manifest.ts";
import { createStaging } from "../../../../../agent/features/images/store/staging.ts";
import { RESERVE_BYTES } from "../../../../../agent/features/images/store/store.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import { NODE_ID } from "../../../api/fake-ports.ts";
import { base, startCluster, version } from "./cluster.ts";

const blob = { digest: digestOf(base), size: base.length };
const name = blob.digest.replace("sha256:", "");
const { signal } = new AbortController();
let cluster: ReturnType<typeof startCluster>;
beforeEach(async () => {
  cluster = startCluster();
  await cluster.push(version(1));
});
afterEach(() => cluster.stop());

const stagingOf = (id: string, free = 1e12) =>
  createStaging(join(cluster.dir, id), cluster.nodeOf(id).store, async () => free);

test("a corrupt copy never reaches restic, and leaves room for an intact one", async () => {
  const { store } = cluster.nodeOf(NODE_ID);
  writeFileSync(store.pathOf(blob.digest), Buffer.alloc(blob.size));
  await stagingOf(NODE_ID)(async ({ dir, put }) => {
    expect(await put(blob, store, signal).catch(reasonOf)).toBe("a layer is corrupt");
    expect(await put(blob, cluster.nodeOf("node3").link, signal).catch(reasonOf)).toBe(
      "a layer is missing",
    );
    expect(readdirSync(dir)).toEqual([]);
    await put(blob, cluster.nodeOf("node2").link, signal);
    expect(digestOf(readFileSync(join(dir, name)))).toBe(blob.digest);
  });
});

test("a full disk refuses another node's blob, but not the node's own", async () => {
  await stagingOf(
    NODE_ID,
    RESERVE_BYTES,
  )(async ({ dir, put }) => {
    expect(await put(blob, cluster.nodeOf("node2").link, signal).catch(reasonOf)).toContain(
      "Not enough disk space",
    );
    await put(blob, cluster.nodeOf(NODE_ID).store, signal);
    expect(readdirSync(dir)).toEqual([name]);
  });
});

test("only a verified file enters the store, and the files of a killed agent are removed", async () => {
  const { store } = cluster.nodeOf("node3");
  const left = join(cluster.dir, "node3/staging/left");
  mkdirSync(left, { recursive: true });
  await stagingOf("node3")(async ({ dir, take }) => {
    expect(existsSync(left)).toBe(false);
    expect(await take(blob, ".").catch(reasonOf)).toBe("a layer is missing");
    writeFileSync(join(dir, name), Buffer.alloc(blob.size));
    expect(await take(blob, ".").catch(reasonOf)).toBe("a layer is corrupt");
    expect(await store.lacking([blob])).toEqual([blob.digest]);
    writeFileSync(join(dir, name), base);
    await take(blob, ".");
  });
  expect(await store.lacking([blob], true)).toEqual([]);
  expect(readdirSync(join(cluster.dir, "node3/staging"))).toEqual([]);
});
