import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createLivenessProbes } from "../../../../agent/runtime/reconciler/liveness-probes.ts";

test("a process is identified by its start time, not by its PID alone", async () => {
  const probes = createLivenessProbes("unused.sock");
  const child = Bun.spawn(["sleep", "600"]);
  const { pid } = child;
  try {
    expect(probes.findProcess({ id: "another-container", pid })).toBeUndefined();
    // Every cgroup path contains a slash, so this ID always matches.
    const found = probes.findProcess({ id: "/", pid });
    if (!found) throw new Error(`Process ${pid} was not found`);
    expect([probes.hasPid(pid), probes.hasExited(found)]).toEqual([true, false]);
    expect(probes.hasExited({ pid, startedAt: "another-boot/1" })).toBe(true);
    child.kill();
    await child.exited;
    expect([probes.hasPid(pid), probes.hasExited(found)]).toEqual([false, true]);
  } finally {
    child.kill();
  }
});

test("an engine that has closed its listener is unreachable, although it served a ping before", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-ping-"));
  const unix = join(dir, "engine.sock");
  const server = Bun.serve({ unix, fetch: () => new Response("OK") });
  try {
    const probes = createLivenessProbes(unix);
    expect(await probes.pingEngine()).toBeUndefined();
    rmSync(unix);
    expect(await probes.pingEngine()).toMatchObject({ reason: "unreachable" });
  } finally {
    await server.stop(true);
    rmSync(dir, { recursive: true });
  }
});
