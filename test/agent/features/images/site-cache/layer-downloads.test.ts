import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  createLayerDownloads,
  type LayerDownloads,
} from "../../../../../agent/features/images/site-cache/layer-downloads.ts";
import { createLayerStore } from "../../../../../agent/features/images/site-cache/layer-store.ts";
import type { Registry } from "../../../../../agent/features/images/site-cache/registry.ts";
import { sha256 } from "./mock-registry.ts";

const BYTES = new Uint8Array(1_000).fill(7);
const WISH = {
  digest: sha256(BYTES),
  size: BYTES.length,
  at: 0,
  source: { registry: "registry.example", repository: "app" },
};

let dir: string;
let downloads: LayerDownloads | undefined;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "layers-"));
});
afterEach(() => {
  downloads?.end();
  rmSync(dir, { recursive: true, force: true });
});

function open(layer: Registry["layer"]): LayerDownloads {
  const log = { info: () => undefined, warn: () => undefined };
  const openRegistry = async () => ({ layer });
  const store = createLayerStore(dir);
  downloads = createLayerDownloads({ store, openRegistry, log, partWaitMs: 400 });
  return downloads;
}

async function* given(...chunks: Uint8Array[]): AsyncGenerator<Uint8Array> {
  for (const chunk of chunks) yield chunk;
}

test("an empty registry response is retried after a back-off", async () => {
  let askedCount = 0;
  const { part } = open(async () => {
    askedCount += 1;
    return { from: 0, chunks: given() };
  });
  expect((await part(WISH)).bytes.length).toBe(0);
  expect(askedCount).toBeGreaterThan(0);
  // The delays are 100 ms, 200 ms, and so on.
  expect(askedCount).toBeLessThan(5);
});

test("a response whose body is never read is aborted", async () => {
  let given: AbortSignal | undefined;
  const { part } = open(async (_digest, _at, signal) => {
    given = signal;
    return { from: 500, chunks: (async function* () {})() };
  });
  await expect(part(WISH)).rejects.toThrow("resumed at byte 500 instead of byte 0");
  while (!given?.aborted) await Bun.sleep(5);
});

test("a layer resumes even if the registry does not support ranges", async () => {
  const { part } = open(async (_digest, at) => ({
    from: 0,
    chunks: given(BYTES.subarray(0, Math.min(BYTES.length, at + 300))),
  }));
  let at = 0;
  while (at < BYTES.length) {
    const { bytes } = await part({ ...WISH, at });
    expect(bytes).toEqual(Buffer.from(BYTES.subarray(at, at + bytes.length)));
    at += bytes.length;
  }
  expect(at).toBe(BYTES.length);
});
