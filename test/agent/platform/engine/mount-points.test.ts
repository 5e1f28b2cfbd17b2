import { afterEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hidesFiles } from "../../../../agent/platform/engine/mount-points.ts";

const { PATH } = process.env;
afterEach(() => void (process.env["PATH"] = PATH));

test.each([
  ["is not permitted", "exit 1", "false"],
  ["is killed", "kill -KILL $$", "Cannot look below the mount"],
  ["cannot be started", undefined, "Cannot look below the mount"],
])("a look below a mount that %s", async (_, script, result) => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-mount-points-"));
  if (script) writeFileSync(join(dir, "unshare"), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  process.env["PATH"] = dir;
  const found = await hidesFiles(dir).then(String, String);
  rmSync(dir, { recursive: true });
  expect(found).toContain(result);
});
