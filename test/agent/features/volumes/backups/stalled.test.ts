import { expect, test } from "bun:test";
import { createServiceReader } from "../../../../../agent/features/monitoring/health/service-state.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";

test("a task that a backup keeps stopped counts as down once that makes no progress", async () => {
  const { backUp, hooks, view } = aBackupCluster({ labels: { "shoal.backup.stop": "true" } });
  const idle: (number | undefined)[] = [];
  hooks.onJob = ({ type }) => {
    const [{ updatedAtMs } = expect.unreachable()] = view.operations();
    const service = view.service("db") ?? expect.unreachable();
    for (const minutes of type === "save-files" ? [4, 6] : [])
      idle.push(createServiceReader(view, updatedAtMs + minutes * 60_000)(service).fields.idle);
  };
  await backUp();
  expect(idle).toEqual([1, undefined]);
});
