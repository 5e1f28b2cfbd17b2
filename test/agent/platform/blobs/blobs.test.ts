import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type BlobQuota, createBlobStore, sha256 } from "../../../../agent/platform/blobs/store.ts";
import {
  type BlobSource,
  nextChunkBytes,
  pullBlob,
} from "../../../../agent/platform/blobs/transfer.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { seededRandom } from "../../../fixtures/random.ts";
import { failureOf } from "../../../net/rpc/identities.ts";

const BYTES = Buffer.from(seededRandom(5).bytes(1_000));
const ID = sha256(BYTES);
const [A, B, C] = ["a".repeat(64), "b".repeat(64), "c".repeat(64)];

let dir: string;
let nowMs: number;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-blobs-"));
  nowMs = 1_000;
});
afterEach(() => rmSync(dir, { recursive: true }));

const storeWith = (quota: BlobQuota = {}) => createBlobStore({ dir, quota, nowMs: () => nowMs++ });

describe("a blob store", () => {
  test("evicts the least recently used blob that is not pinned", async () => {
    const store = storeWith({ blobsMax: 2 });
    for (const id of [A, B]) await store.put({ id, at: 0, bytes: BYTES });
    await store.read(A, 0);
    await store.put({ id: C, at: 0, bytes: BYTES });
    expect(readdirSync(dir).toSorted()).toEqual([A, C]);
    expect((await failureOf(store.reserve(B, 1, new Set([A, C])))).message).toContain("2 files");
    await store.reserve(B, 1, new Set([A]));
    expect(readdirSync(dir)).toEqual([A]);
  });

  test("rejects a blob that exceeds the size limit or the disk share", async () => {
    const chunk = { id: A, at: 0, bytes: BYTES };
    const tooLarge = await failureOf(storeWith({ blobBytesMax: 999 }).put(chunk));
    expect(tooLarge.code).toBe("invalid-argument");
    const noSpace = await failureOf(storeWith({ diskShare: 1e-15 }).put(chunk));
    expect(noSpace.code).toBe("failed-precondition");
    expect(readdirSync(dir)).toEqual([]);
  });

  test("sweeps unused blobs, and leaves pinned blobs and other files alone", async () => {
    const store = storeWith();
    writeFileSync(join(dir, "trial.json"), "{}");
    for (const id of [A, B]) await store.put({ id, at: 0, bytes: BYTES });
    nowMs += 500;
    await store.put({ id: C, at: 0, bytes: BYTES });
    await store.sweep(500, new Set([B]));
    expect(readdirSync(dir).toSorted()).toEqual([B, C, "trial.json"]);
  });

  test("verification removes a corrupt blob and fails for a missing blob", async () => {
    const store = storeWith();
    for (const id of [ID, A]) await store.put({ id, at: 0, bytes: BYTES });
    expect(await Promise.all([ID, A, B].map(store.verify))).toEqual([true, false, false]);
    expect(readdirSync(dir)).toEqual([ID]);
  });
});

describe("pullBlob()", () => {
  /** Returns the result and the offsets that were requested from a source that sends `read(offset)` and then fails. */
  async function pull(read: (at: number) => Uint8Array) {
    const offsets: number[] = [];
    const open: BlobSource["open"] = async (at) => {
      offsets.push(at);
      const chunks = (async function* () {
        yield read(at);
        throw new ClusterError("unavailable", "connection reset");
      })();
      return { from: at, chunks };
    };
    const source = { id: ID, size: BYTES.length, pinned: () => new Set<string>(), open };
    const options = { retryMs: { min: 1, max: 1 }, onProgress: () => {}, onInterrupted: () => {} };
    return { isComplete: await pullBlob(storeWith(), source, options), offsets };
  }

  test("resumes from the bytes on disk after each interruption", async () => {
    writeFileSync(join(dir, ID), BYTES.subarray(0, 100));
    const pulled = await pull((at) => BYTES.subarray(at, at + 400));
    expect(pulled).toEqual({ isComplete: true, offsets: [100, 500, 900] });
    expect(readFileSync(join(dir, ID))).toEqual(BYTES);
  });

  test("starts again if the bytes on disk were corrupt", async () => {
    writeFileSync(join(dir, ID), Buffer.alloc(100));
    expect(await pull((at) => BYTES.subarray(at))).toEqual({ isComplete: true, offsets: [100, 0] });
  });

  test.each([1_000, 1_001])("fails if the source keeps sending %d wrong bytes", async (size) => {
    const failure = await failureOf(pull(() => Buffer.alloc(size)));
    expect(failure.message).toContain(`does not match its expected digest sha256:${ID}`);
    expect(readdirSync(dir)).toEqual([]);
  });
});

test("the chunk size adapts to the link speed, between 4 KiB and 1 MiB", () => {
  expect([100, 400, 600].map((ms) => nextChunkBytes(16_384, ms))).toEqual([32_768, 16_384, 8_192]);
  expect(nextChunkBytes(4_096, 600)).toBe(4_096);
  expect(nextChunkBytes(1024 * 1024, 1)).toBe(1024 * 1024);
});
