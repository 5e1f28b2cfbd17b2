import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  collectManagerReports,
  managerStatus,
  recordBackupTime,
} from "../../../../agent/node/lifecycle/manager-status.ts";
import type { NodeHost } from "../../../../agent/node/lifecycle/node-host.ts";
import type { LocalNode } from "../../../../agent/node/lifecycle/node-api.ts";
import type { Member } from "../../../../agent/node/lifecycle/state.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { ManagerStatus } from "../../../../net/rpc/methods.ts";

const dataDir = mkdtempSync(join(tmpdir(), "shoal-managers-"));
afterAll(() => rmSync(dataDir, { recursive: true }));
// Only these fields are used.
const host = { dataDir, options: { version: "1.2.3" } } as unknown as NodeHost;
const node: LocalNode = { state: "active", isManager: true, managers: [] };

test("a manager reports the time of its last backup, if there is one", () => {
  expect(managerStatus(host, node)).toEqual({ version: "1.2.3" });
  // The directory does not exist yet, which must not fail the backup.
  recordBackupTime(dataDir, 5);
  mkdirSync(join(dataDir, "state"));
  recordBackupTime(dataDir, 1_700_000_000_000);
  expect(managerStatus(host, node).backedUpAtMs).toBe(1_700_000_000_000);
});

test("managers that send no status are listed with a reason", async () => {
  const answers: Record<string, () => Promise<ManagerStatus>> = {
    two: async () => ({ version: "2" }),
    old: async () => {
      throw new ClusterError("not-implemented", "no method");
    },
    away: async () => {
      throw new ClusterError("deadline", "nothing came");
    },
  };
  const pool = { request: (nodeId: string) => answers[nodeId]?.() };
  const member = { identity: { nodeId: "one" }, pool } as unknown as Member;
  const members = ["one", "two", "old", "away"].map((nodeId) => ({
    nodeId,
    addr: `${nodeId}:1`,
    isLearner: false,
  }));
  expect(await collectManagerReports(member, members, { version: "1" })).toEqual([
    { nodeId: "one", status: { version: "1" } },
    { nodeId: "two", status: { version: "2" } },
    { nodeId: "old", problem: "it runs an older shoal version that does not report its status" },
    { nodeId: "away", problem: "nothing came" },
  ]);
});
