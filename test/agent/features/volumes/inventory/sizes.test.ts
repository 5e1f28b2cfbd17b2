import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createSizes } from "../../../../../agent/features/volumes/inventory/sizes.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";

test("measures the disk usage, and has no size for a missing directory", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-sizes-"));
  try {
    writeFileSync(join(dir, "sparse"), crypto.getRandomValues(new Uint8Array(65_536)));
    truncateSync(join(dir, "sparse"), 2 ** 30);
    const sizes = await createSizes().of([dir, join(dir, "missing")], 60_000);
    expect(sizes.get(dir)?.sizeBytes).toBeWithin(65_536, 2 ** 20);
    expect(sizes.get(join(dir, "missing"))).toEqual({});
  } finally {
    rmSync(dir, { recursive: true });
  }
});

test("a huge volume delays neither the listing nor the other volumes, and is measured only once at a time", async () => {
  const huge = Promise.withResolvers<number>();
  let hugeCount = 0;
  const sizes = createSizes(async (path) => {
    if (path !== "huge") return 7;
    hugeCount += 1;
    return hugeCount === 1 ? "timeout" : huge.promise;
  });
  const list = async () => [...(await sizes.of(["huge", "small"], 50)).values()];
  expect(await list()).toEqual([{ isMeasuring: true }, { sizeBytes: 7 }]);
  expect(await list()).toEqual([{ isMeasuring: true }, { sizeBytes: 7 }]);
  expect(hugeCount).toBe(2);
  huge.resolve(9);
  await waitFor("the size", async () => (await list())[0]?.sizeBytes === 9);
});
