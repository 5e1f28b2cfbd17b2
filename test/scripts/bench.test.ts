import { expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isEtcdInstalled } from "../../scripts/bench/etcd.ts";
import { LONG_HANG_MS, run } from "../../scripts/lab/command.ts";
import { fullTest } from "../fixtures/full.ts";

async function bench(name: string, ...flags: string[]) {
  // Use a private temporary directory, so that files of a concurrent run are not mistaken for leftovers.
  const tempDir = mkdtempSync(join(tmpdir(), "shoal-bench-test-"));
  const script = join(import.meta.dir, "../../scripts/bench.ts");
  const shown = await run([process.execPath, script, name, "--json", ...flags], {
    timeoutMs: LONG_HANG_MS,
    env: { TMPDIR: tempDir },
  });
  expect(readdirSync(tempDir)).toEqual([]);
  rmSync(tempDir, { recursive: true });
  const { rows } = JSON.parse(shown) as {
    rows: { name: string; unit: string; ours: number; peer?: number; ratio?: number }[];
  };
  return rows;
}

const SHORT = ["--quick", "--rounds", "1", "--duration", "500", "--workers", "1,16"];

test("the raft benchmark measures writes, reads and leader failover, and leaves no files", async () => {
  const rows = await bench("raft", ...SHORT, "--kills", "1", "--writes", "500", "--no-peer");
  const found = (name: string) => rows.find((row) => row.name === name)?.ours ?? Number.NaN;
  expect(found("writes 1 writer")).toBeGreaterThan(0);
  expect(found("writes 16 writers")).toBeGreaterThan(0);
  expect(found("linearizable reads 16 readers")).toBeGreaterThan(0);
  expect(found("failover median, 1 kills")).toBeGreaterThan(0);
  expect(found("leader's memory after them")).toBeGreaterThan(10);
});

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

// Install Debian's etcd-server and etcd-client to test the comparison with etcd.
test.skipIf(!isEtcdInstalled())(
  `the raft benchmark also measures etcd${isEtcdInstalled() ? "" : " (skipped: etcd is not installed)"}`,
  async () => {
    const rows = await bench("raft", ...SHORT, "--only", "throughput");
    for (const name of ["writes 1 writer", "linearizable reads 16 readers"]) {
      const row = rows.find((candidate) => candidate.name === name);
      expect(row?.peer).toBeGreaterThan(0);
      expect(row?.ratio).toBeCloseTo((row?.ours ?? 0) / (row?.peer ?? 1), 1);
    }
  },
);
