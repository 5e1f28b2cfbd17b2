import { expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isEtcdInstalled } from "../../scripts/bench/etcd.ts";
import type { BenchRow } from "../../scripts/bench/rows.ts";
import { LATEST_RELEASE } from "../../scripts/build-commit.ts";
import { LONG_HANG_MS, run, tryRun } from "../../scripts/lab/command.ts";
import { fullOnlyObstacle, fullTest } from "../fixtures/full.ts";

const SCRIPT = join(import.meta.dir, "../../scripts/bench.ts");

async function bench(name: string, ...flags: string[]) {
  // Use a private temporary directory, so that files of a concurrent run are not mistaken for leftovers.
  const tempDir = mkdtempSync(join(tmpdir(), "shoal-bench-test-"));
  const shown = await run([process.execPath, SCRIPT, name, "--json", ...flags], {
    timeoutMs: LONG_HANG_MS,
    // npm would leave the compile cache of Node.js there.
    env: { TMPDIR: tempDir, NODE_DISABLE_COMPILE_CACHE: "1" },
  });
  expect(readdirSync(tempDir)).toEqual([]);
  rmSync(tempDir, { recursive: true });
  return (JSON.parse(shown) as { rows: BenchRow[] }).rows;
}

test(
  "every benchmark rejects an unknown flag before it starts anything",
  async () => {
    const listed = await tryRun([process.execPath, SCRIPT]);
    const names = listed.stderr.trim().split("choose one of ")[1]?.split(", ") ?? [];
    expect(names).toContain("scale");
    for (const name of names) {
      const { code, stderr } = await tryRun([process.execPath, SCRIPT, name, "--quik"]);
      expect({ name, code }).toEqual({ name, code: 2 });
      expect(stderr).toContain("This benchmark accepts --json, --quick, --rounds");
    }
  },
  LONG_HANG_MS,
);

const SHORT = ["--quick", "--rounds", "1", "--duration", "500", "--workers", "1,16"];

fullTest(
  "the raft benchmark measures writes, reads and leader failover, and leaves no files",
  async () => {
    const rows = await bench("raft", ...SHORT, "--kills", "1", "--writes", "500", "--no-peer");
    const found = (name: string) => rows.find((row) => row.name === name)?.ours ?? Number.NaN;
    expect(found("writes 1 writer")).toBeGreaterThan(0);
    expect(found("writes 16 writers")).toBeGreaterThan(0);
    expect(found("linearizable reads 16 readers")).toBeGreaterThan(0);
    expect(found("failover median, 1 kills")).toBeGreaterThan(0);
    expect(found("leader's memory after them")).toBeGreaterThan(10);
  },
);

fullTest(
  "the scale bench has hosts joined, tasks run and a leader killed, and leaves no files",
  async () => {
    const rows = await bench("scale", "--hosts", "8", "--tasks", "24");
    const found = (name: string) => rows.find((row) => row.name === name)?.ours ?? Number.NaN;
    expect(found("8 hosts join")).toBeGreaterThan(0);
    expect(found("24 tasks run, every host balances over all")).toBeGreaterThan(0);
    expect(found("leader killed, until the next write")).toBeGreaterThan(0);
    expect(found("tasks that run after it")).toBe(24);
  },
);

fullTest("the scale benchmark measures the latest release in the same run", async () => {
  const sizes = ["--hosts", "8", "--tasks", "24", "--rollout-only"];
  const rows = await bench("scale", ...sizes, "--against", LATEST_RELEASE.commit);
  const rollout = rows.find(({ name }) => name === "24 tasks run");
  expect(rollout?.ratio).toBeCloseTo((rollout?.peer ?? 0) / (rollout?.ours ?? 0), 1);
  expect(rows.map(({ name }) => name)).not.toContain("tasks that run after it");
});

// Install Debian's etcd-server and etcd-client to test the comparison with etcd.
const etcdObstacle = fullOnlyObstacle ?? (isEtcdInstalled() ? undefined : "etcd is not installed");
test.skipIf(etcdObstacle !== undefined)(
  `the raft benchmark also measures etcd${etcdObstacle ? ` (skipped: ${etcdObstacle})` : ""}`,
  async () => {
    const rows = await bench("raft", ...SHORT, "--only", "throughput");
    for (const name of ["writes 1 writer", "linearizable reads 16 readers"]) {
      const row = rows.find((candidate) => candidate.name === name);
      expect(row?.peer).toBeGreaterThan(0);
      expect(row?.ratio).toBeCloseTo((row?.ours ?? 0) / (row?.peer ?? 1), 1);
    }
  },
);
