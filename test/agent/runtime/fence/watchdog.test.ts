/** Runs the real watchdog. It reads the cgroups from a directory that lists only this test's processes. */
import { expect, test } from "bun:test";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createFenceHost } from "../../../../agent/runtime/fence/host.ts";
import { ensureWatchdog, readOrEmpty } from "../../../../agent/runtime/fence/watchdog.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";

const randomId = () => Bun.SHA256.hash(crypto.randomUUID(), "hex");

test("the watchdog kills only a container whose lease has run out, each time, and exits with the last lease", async () => {
  using cleanup = new DisposableStack();
  const root = mkdtempSync(join(tmpdir(), "fence-"));
  cleanup.defer(() => rmSync(root, { recursive: true, force: true }));
  const [dir, procDir] = [join(root, "leases"), join(root, "proc")];
  const startIn = (containerId: string) => {
    const child = Bun.spawn(["sleep", "60"], {
      onExit: ({ pid }) => rmSync(join(procDir, `${pid}`), { recursive: true, force: true }),
    });
    cleanup.defer(() => child.kill("SIGKILL"));
    mkdirSync(join(procDir, `${child.pid}`), { recursive: true });
    writeFileSync(join(procDir, `${child.pid}/cgroup`), `0::/docker-${containerId}.scope\n`);
    return child;
  };
  const host = createFenceHost({ dir, pidOf: () => undefined, warn: () => undefined });
  const leaseOf = (taskId: string, leftMs: number) => {
    const untilMs = host.nowMs() + leftMs;
    return { taskId, containerId: randomId(), id: 7, untilMs, isRefused: false };
  };
  const [short, long] = [leaseOf("short", 300), leaseOf("long", 3_600_000)];
  const [doomed, ...others] = [short.containerId, long.containerId, randomId()].map(startIn);
  for (const lease of [short, long]) host.put(lease);
  expect(host.load()).toContainEqual(long);

  expect(await ensureWatchdog(dir, procDir)).toBeUndefined();
  const pid = readFileSync(join(dir, "watchdog.pid"), "utf8").trim();
  await doomed?.exited;
  expect(host.nowMs()).toBeGreaterThanOrEqual(short.untilMs);
  const revived = startIn(short.containerId);
  await revived.exited;
  const signals = [doomed, revived, ...others].map((child) => child?.signalCode);
  expect(signals).toEqual(["SIGKILL", "SIGKILL", null, null]);
  expect([host.takeKill("short"), host.takeKill("long")]).toEqual([true, false]);

  expect(await ensureWatchdog(dir, procDir)).toBeUndefined();
  expect(readFileSync(join(dir, "watchdog.pid"), "utf8").trim()).toBe(pid);
  for (const lease of [short, long]) host.remove(lease);
  expect(existsSync(dir)).toBe(false);
  await waitFor("the watchdog to exit", () => !readOrEmpty(`/proc/${pid}/cmdline`).includes(dir));
});
