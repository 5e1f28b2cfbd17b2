import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hasFiles } from "../../../../agent/platform/engine/anonymous-data.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-anonymous-"));
afterAll(() => rmSync(dir, { recursive: true }));

test("a missing directory has no files, but an unreadable one is an error", async () => {
  expect(await hasFiles(join(dir, "missing"))).toBe(false);
  symlinkSync("loop", join(dir, "loop"));
  await expect(hasFiles(join(dir, "loop"))).rejects.toThrow("ELOOP");
});
