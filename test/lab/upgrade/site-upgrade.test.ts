/**
 * `shoal upgrade` on an unattended site: three hosts get a new binary under traffic. A host rolls back by itself from a
 * binary that exits or hangs. No container may be replaced.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readlinkSync } from "node:fs";
import { join } from "node:path";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { build } from "../../../scripts/build.ts";
import { LONG_HANG_MS } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";
import { type Load, LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";
import { waitManagers } from "../support/upgrade/cluster.ts";
import { replacements, type Running, runningContainers } from "../support/upgrade/containers.ts";
import { waitSettled } from "../support/upgrade/work.ts";

/** A host must have rolled back to its old binary within this time. */
const ROLLBACK_MS_MAX = 120_000;
const PORT = 8_080;
const BROKEN = join(import.meta.dir, "../support/upgrade/broken");
const files = {
  next: `${DEFAULT_BINARY}-next`,
  exits: `${DEFAULT_BINARY}-exits`,
  hangs: `${DEFAULT_BINARY}-hangs`,
};

let lab: Lab;
let load: Load;
let before: Running;
let isOver = false;

/** Acts as the init system: restarts the agent from its usual path whenever it exits. */
async function restartForEver(host: Host): Promise<void> {
  while (!isOver) {
    if (!host.isAgentAlive()) await host.startAgent().catch(() => undefined);
    await Bun.sleep(500);
  }
}

const upgrade = (host: Host, ...args: string[]) =>
  host.tryRun(["shoal", "upgrade", ...args], { timeoutMs: LONG_HANG_MS });
const versionOf = async (host: Host) => {
  const answer = await fetch("http://shoal/shoal/v1/program", { unix: host.agentSocket() });
  return (await answer.json()) as { sha256: string; level: number };
};
const levels = async () =>
  Promise.all(lab.hosts.map(async (host) => (await versionOf(host)).level));

async function expectUntouched(): Promise<void> {
  await waitSettled(lab.host(1));
  expect(replacements(before, await runningContainers(lab.hosts))).toEqual([]);
  const { failures, requestCount } = await load.soFar();
  expect(failures).toEqual([]);
  expect(requestCount).toBeGreaterThan(0);
}

describeLab("shoal upgrade", { hosts: 3 }, (made) => {
  beforeAll(async () => {
    lab = made();
    await build({ outfile: files.next, level: OWN_LEVEL + 1 });
    for (const name of IS_FULL ? (["exits", "hangs"] as const) : []) {
      await build({ outfile: files[name], entryPoints: [join(BROKEN, `${name}.ts`)] });
    }
    for (const host of lab.hosts) {
      await host.startAgent();
      void restartForEver(host);
    }
    await formSwarm(lab, "manager", "worker");
    await lab
      .host(1)
      .docker(
        ..."service create -d --no-resolve-image --name web --replicas 3 --publish".split(" "),
        `${PORT}:80`,
        ...bunMounts(),
        ..."lab:latest /bin/bun /traffic/server.ts".split(" "),
      );
    await waitSettled(lab.host(1));
    before = await runningContainers(lab.hosts);
    expect(before.size).toBe(3);
    const targets = lab.hosts.map(({ address: host }) => ({ host, port: PORT }));
    await waitFor("the service on each host", async () => {
      for (const { host } of targets) await lab.client.curl(`http://${host}:${PORT}/`);
      return true;
    });
    const few = { users: 4, pauseMs: 50, requestsMin: 0, requestsMax: Number.MAX_SAFE_INTEGER };
    load = startLoad(lab.client.enter(LOAD_COMMAND), { ...few, targets });
  });
  afterAll(() => {
    isOver = true;
    load?.kill();
  });

  test("--dry-run changes nothing, and --only upgrades a single worker", async () => {
    const planned = await upgrade(lab.host(2), "--to", files.next, "--dry-run");
    expect(planned).toMatchObject({ code: 0, stderr: "" });
    expect(planned.stdout).toMatch(
      /h3 +worker .* upgrade in step 1\nh2 +manager .* step 2\nh1 +leader .* step 3/,
    );
    expect(await levels()).toEqual([OWN_LEVEL, OWN_LEVEL, OWN_LEVEL]);

    const first = await upgrade(lab.host(2), "--to", files.next, "--only", "h3");
    expect(first).toMatchObject({ code: 0, stderr: "" });
    expect(await levels()).toEqual([OWN_LEVEL, OWN_LEVEL, OWN_LEVEL + 1]);
    await expectUntouched();
  });

  fullTest("managers are upgraded one at a time, the leader last", async () => {
    await lab.host(1).docker("node", "promote", "h3");
    await waitManagers(lab.hosts);
    const rest = await upgrade(lab.host(2), "--to", files.next);
    console.log(rest.stdout);
    expect(rest).toMatchObject({ code: 0, stderr: "" });
    expect(rest.stdout).toMatch(/h3 +manager .* up to date/);
    expect(rest.stdout).toMatch(/h2: upgraded\n[^]*h1: upgraded\n/);
    expect(await levels()).toEqual([OWN_LEVEL + 1, OWN_LEVEL + 1, OWN_LEVEL + 1]);
    await expectUntouched();
  });

  test("an invalid binary or host name is rejected before any host is changed", async () => {
    const refusal = async (...args: string[]) => {
      const { code, stderr } = await upgrade(lab.host(1), ...args);
      expect(code).toBe(1);
      return stderr;
    };
    expect(await refusal("--to", "/no/such")).toContain('Cannot read --to "/no/such"');
    expect(await refusal("--to", "/etc/hosts")).toContain("is not a Linux binary");
    expect(await refusal("--to", "/bin/true")).toContain("did not print a shoal version");
    expect(await refusal("--to", files.next, "--only", "h9")).toContain(
      '"h9" in --only was not found',
    );
  });

  fullTest("a host rolls back when the new binary exits immediately", async () => {
    const old = await versionOf(lab.host(3));
    const result = await upgrade(lab.host(1), "--to", files.exits, "--only", "h3");
    expect(result.code).toBe(1);
    expect(result.stderr).toContain("Upgrade stopped at h3: the host rolled back");
    expect(await versionOf(lab.host(3))).toMatchObject({ sha256: old.sha256 });
    await expectUntouched();
  });

  fullTest("a host rolls back within two minutes when the new binary hangs", async () => {
    await lab.host(1).docker("node", "demote", "h3");
    const old = await versionOf(lab.host(3));
    const startedMs = performance.now();
    const result = await upgrade(lab.host(1), "--to", files.hangs, "--only", "h3");
    const tookMs = performance.now() - startedMs;
    console.log(`${result.stdout}back after ${(tookMs / 1_000).toFixed(0)} s: ${result.stderr}`);
    expect(result.code).toBe(1);
    expect(result.stderr).toContain("Upgrade stopped at h3: the host rolled back");
    expect(await versionOf(lab.host(3))).toMatchObject({ sha256: old.sha256 });
    expect(tookMs).toBeLessThan(ROLLBACK_MS_MAX);
    await expectUntouched();
  });

  fullTest("a power cut before the upgrade is committed restores the old binary", async () => {
    load.kill();
    const host = lab.host(3);
    const old = await versionOf(host);
    const upgrading = upgrade(lab.host(1), "--to", files.hangs, "--only", "h3");
    await waitFor("the new program", () => {
      const pid = host.pid("agent");
      return pid !== undefined && /\.[0-9a-f]{12}$/.test(readlinkSync(`/proc/${pid}/exe`));
    });
    await host.powerOff();
    await host.powerOn();
    await host.startDockerd();
    const result = await upgrading;
    expect(result.stderr).toContain("it exited, or the host restarted, before it became healthy");
    expect(await versionOf(host)).toMatchObject({ sha256: old.sha256 });
  });
});
