import { expect, test } from "bun:test";
import { whyReport } from "../../../../../agent/api/routes/monitoring/why.ts";
import { refusal } from "../../../../../core/errors.ts";
import { volumeLock } from "../../../../../core/objects/operation.ts";
import type { Draft } from "../../../../../core/store/action.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { START_MS } from "../../../../fixtures/cluster.ts";

function aDatabase() {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  return { ...cluster, why: () => whyReport(cluster.view, "db", START_MS) };
}

test.each([
  ["data", 1],
  ["other", 0],
])("a move of volume %s gives %d notes, which come first", (name, count) => {
  const { apply, why, setState } = aDatabase();
  const copy = { nodeId: "n1", name };
  const object: Draft<"operation"> = {
    id: "op1",
    details: { kind: "move", sourceId: "n1", targetId: "n2", volumes: [name] },
    title: `move volume ${name}`,
    state: "running",
    message: "Stopping the tasks on host-n1",
    locks: [volumeLock(copy)],
    fenced: [copy],
  };
  apply([{ type: "create", table: "operation", object }]);
  setState("n1", "down");
  const isAbout = (note: string) =>
    /move volume .*Stopping the tasks.*"shoal operation cancel op1"/.test(note);
  expect(why().notes.findLastIndex(isAbout) + 1).toBe(count);
});

test("a restore is named while it runs, and its incomplete copy is not offered for a move", async () => {
  const { backUp, restore, hooks, why } = aDatabase();
  await backUp();
  let notes: string[] = [];
  hooks.onJob = ({ type }) => {
    ({ notes } = why());
    if (type === "restore") throw refusal("the disk is full");
  };
  await restore();
  expect(notes[0]).toMatch(/restore db .*Restoring snapshot.*shoal operation cancel restore-/);
  const report = JSON.stringify(why());
  expect(report).toContain("without its data (shoal slots move db 1 --node NODE)");
  expect(report).not.toMatch(/--with-data|operation cancel/);
});
