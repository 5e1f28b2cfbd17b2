/** Backups on a node whose spec has a name other than its hostname. */
import { expect, test } from "bun:test";
import { replicasToRestore } from "../../../../../agent/features/volumes/backups/global-replicas.ts";
import { snapshotOfChoice } from "../../../../../agent/features/volumes/backups/owners.ts";
import { chooseNode } from "../../../../../agent/features/volumes/backups/restore-target.ts";
import { OWN_LEVEL } from "../../../../../core/store/levels.ts";
import { aBackupCluster, type BackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aSnapshot, policyOf } from "../../../../fixtures/backups.ts";
import { aNode } from "../../../../fixtures/cluster.ts";

function rename({ view, apply }: BackupCluster, id: string) {
  const { spec } = view.node(id) ?? expect.unreachable();
  apply([{ type: "update", table: "node", id, set: { spec: { ...spec, Name: "alias" } } }]);
}

test("the retry of a backup saves the global replica of a node that has come back", async () => {
  const cluster = aBackupCluster({ isGlobal: true }, 2);
  rename(cluster, "n2");
  cluster.setState("n2", "down");
  expect(await cluster.backUp({ isScheduled: true })).toStartWith("failed");
  const { details } = cluster.view.operations()[0] ?? expect.unreachable();
  const retried = (details.kind === "backup" && details.failures?.slots) || [];
  cluster.setState("n2", "ready");
  expect(await cluster.backUp({ isScheduled: true, retried })).toStartWith(
    "done: db.host-n2: saved snapshot",
  );
});

test("a host with the hostname of an absent node gets its global replica", async () => {
  const cluster = aBackupCluster({ isGlobal: true });
  const { view, apply, repository } = cluster;
  await cluster.backUp();
  cluster.setState("n1", "down");
  const description = view.node("n1")?.description ?? expect.unreachable();
  const object = { ...aNode({ id: "n5" }), description, level: OWN_LEVEL };
  apply([{ type: "create", table: "node", object }]);
  rename(cluster, "n5");
  const service = view.service("db") ?? expect.unreachable();
  expect(replicasToRestore(view, service, repository)).toMatchObject({
    replicas: [{ key: "host-n1", nodeId: "n5" }],
    problems: [],
  });
});

test.each(["alias", "host-n2"])("a restore prefers the node of a snapshot from %s", (name) => {
  const cluster = aBackupCluster({});
  rename(cluster, "n2");
  const service = cluster.view.service("db") ?? expect.unreachable();
  const snapshot = aSnapshot(1, "1", "files", name);
  const request = { service, policy: policyOf(service), snapshots: [snapshot], isLostOnly: false };
  const input = { replica: { slot: 1, key: "1" }, snapshot, planned: [], kept: [] };
  expect(chooseNode(cluster.view, { ...request, newVolume: "copy" }, input).id).toBe("n2");
});

test("a choice of data gives way to a later history that the node has saved under its name", async () => {
  const cluster = aBackupCluster({});
  const { view, apply, repository } = cluster;
  rename(cluster, "n1");
  await cluster.backUp();
  const users = [{ serviceName: "db", slot: 1, isChosen: true as const }];
  apply([{ type: "update", table: "volume", id: "n1.data", set: { users } }]);
  const later = aSnapshot(9, "1", "files", "alias");
  const latest = { ...later, tags: [...later.tags, "data=data~later~999999999999999"] };
  const slot = { slot: 1, key: "1", nodeId: "n1", volumes: ["data"] };
  const snapshots = [...repository, latest];
  expect(snapshotOfChoice(view, { latest, snapshots }, slot)).toBeUndefined();
});
