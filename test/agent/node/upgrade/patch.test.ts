import { afterAll, describe, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sha256 } from "../../../../agent/platform/blobs/store.ts";
import { applyPatch, makePatch } from "../../../../agent/node/upgrade/patch.ts";
import { seededRandom } from "../../../fixtures/random.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-patch-"));
afterAll(() => rmSync(dir, { recursive: true }));
const at = (name: string) => join(dir, name);
const random = seededRandom(7);
const noise = (length: number) => Buffer.from(random.bytes(length));

const base = noise(600_000);
/** Resembles a new release: some ranges are moved, some changed and some added. */
const target = Buffer.concat([
  base.subarray(0, 200_001),
  noise(5_000),
  base.subarray(210_000, 500_000),
  base.subarray(0, 9_000),
  noise(77),
]);

async function unpack(patch: Uint8Array, from: Uint8Array, bytesMax = 10_000_000) {
  writeFileSync(at("base"), from);
  writeFileSync(at("patch"), patch);
  return applyPatch({ patch: at("patch"), base: at("base"), to: at("to"), bytesMax });
}

describe("a binary patch", () => {
  test("is small with a similar base, and reproduces the binary", async () => {
    const patch = await makePatch(base, target);
    expect(patch.length).toBeLessThan(30_000);
    expect(await unpack(patch, base)).toBe(sha256(target));
    expect(readFileSync(at("to")).equals(target)).toBe(true);
  });

  test("holds the whole binary without a base, and almost nothing for an identical base", async () => {
    expect(await unpack(await makePatch(undefined, target), noise(10))).toBe(sha256(target));
    const same = await makePatch(base, base);
    expect(same.length).toBeLessThan(100);
    expect(await unpack(same, base)).toBe(sha256(base));
  });

  test("is deterministic, so that another command can resume its upload", async () => {
    expect(sha256(await makePatch(base, target))).toBe(sha256(await makePatch(base, target)));
  });

  test("is rejected if it is invalid or truncated", async () => {
    const patch = await makePatch(undefined, target);
    const refused = { code: "invalid-argument" };
    await expect(unpack(patch.subarray(0, 300_000), base)).rejects.toMatchObject(refused);
    await expect(unpack(noise(1_000), base)).rejects.toMatchObject(refused);
    await expect(unpack(Bun.zstdCompressSync(noise(1_000)), base)).rejects.toMatchObject(refused);
    await expect(unpack(new Uint8Array(), base)).rejects.toMatchObject(refused);
    await expect(unpack(await makePatch(base, target), noise(5))).rejects.toMatchObject(refused);
  });

  test("is rejected if the result exceeds the size limit", async () => {
    const large = await makePatch(undefined, Buffer.alloc(5_000_000));
    await expect(unpack(large, base, 1_000_000)).rejects.toThrow("larger than 1000000 bytes");
  });
});
