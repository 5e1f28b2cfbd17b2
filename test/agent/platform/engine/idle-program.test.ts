import { expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { idleProgram } from "../../../../agent/platform/engine/idle-program.ts";
import { waitUntil } from "../../../../net/wait.ts";

test("the program sleeps until SIGTERM, which it handles itself", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-idle-"));
  const path = join(dir, "hold");
  writeFileSync(path, idleProgram(process.arch), { mode: 0o755 });
  const child = Bun.spawn([path]);
  try {
    const isAsleep = async () =>
      readFileSync(`/proc/${child.pid}/stat`, "utf8").includes("(hold) S");
    expect(await waitUntil({ periodMs: 10, timeoutMs: 20_000 }, isAsleep)).toBe(true);
    child.kill("SIGTERM");
    expect([await child.exited, child.signalCode]).toEqual([0, null]);
  } finally {
    child.kill("SIGKILL");
    rmSync(dir, { recursive: true });
  }
});
