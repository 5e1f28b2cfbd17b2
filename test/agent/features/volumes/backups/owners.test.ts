/** Replicas that are not stateful come to share a volume, and no command hides that one of them has lost its data. */
import { expect, test } from "bun:test";
import { dataOf } from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import { planAcceptance } from "../../../../../core/inventory/choose-copy.ts";
import { findUndecided } from "../../../../../core/inventory/undecided.ts";
import type { Volume } from "../../../../../core/objects/volume.ts";
import type { StoreAction } from "../../../../../core/store/action.ts";
import { aBackupCluster, type BackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aTask } from "../../../../fixtures/cluster.ts";

const ALL = { isLostOnly: true };
const SLOTS = [1, 2];

/** Two replicas on nodes of their own, whose rows `a1` and `a2` one backup has saved. */
async function savedApart(labels = {}) {
  const cluster = aBackupCluster({
    replicas: 2,
    labels: { "shoal.backup.keep": "last=1", ...labels },
  });
  for (const slot of SLOTS) cluster.write(slot, `a${slot}`);
  expect(await cluster.backUp()).toStartWith("done");
  return cluster;
}

/** Makes the slot's node fail, and returns its ID. */
function failOver(cluster: BackupCluster, slot: number, spare?: string): string {
  const nodeId = cluster.nodeOf(slot) ?? expect.unreachable();
  if (spare) cluster.setAvailability(spare, "active");
  cluster.setState(nodeId, "down");
  return nodeId;
}

/** Restores the slot on n4, as the messages advise. */
async function restoreElsewhere(cluster: BackupCluster, slot: number) {
  cluster.setAvailability("n4", "active");
  const { result } = await cluster.restore({ slotKey: `${slot}`, node: cluster.view.node("n4") });
  expect(result).toStartWith("done");
}

const reportOf = (...slots: number[]) => ({
  problems: slots.map((slot) =>
    expect.stringMatching(new RegExp(`^slot ${slot} uses .*--slot ${slot} .*--node`)),
  ),
});

/** Makes the snapshots look like those of 0.3.0. */
function dropOwners({ repository }: BackupCluster): void {
  for (const it of repository)
    it.tags = it.tags.filter((tag) => !/^(owners|data|series)=/.test(tag));
}

const rowsOf = (cluster: BackupCluster) => SLOTS.map((slot) => cluster.rowsOf(slot)?.join());

test("a restore does not merge slots after a backup between two failovers has refused one", async () => {
  const cluster = await savedApart();
  failOver(cluster, 2, "n3");
  cluster.write(1, "b1");
  expect(await cluster.backUp()).toContain("db.2: volume data may be new and empty");
  failOver(cluster, 1);

  expect(await cluster.restore().catch(reasonOf)).toContain("holds the data of another slot");
  expect(await cluster.restore(ALL)).toEqual(reportOf(1, 2));
  await restoreElsewhere(cluster, 2);
  expect((await cluster.restore(ALL)).problems).toEqual([]);
  expect(rowsOf(cluster)).toEqual(["a1,b1", "a2"]);
});

test("--all reports a slot that shares a new volume with a lower slot that has no snapshot", async () => {
  const cluster = aBackupCluster({ replicas: 2 });
  cluster.write(2, "a2");
  await cluster.backUp({ only: "2" });
  failOver(cluster, 2);
  cluster.write(1, "unsaved");
  expect(await cluster.restore(ALL)).toEqual(reportOf(2));
  await restoreElsewhere(cluster, 2);
  expect(rowsOf(cluster)).toEqual(["unsaved", "a2"]);
});

test.each(SLOTS)(
  "backups after slot %i has failed over to the other's copy neither hide that nor remove its snapshot",
  async (guest) => {
    const cluster = await savedApart();
    cluster.deleteCopy(failOver(cluster, guest));
    for (const row of ["b", "c"]) {
      cluster.write(guest, row);
      await cluster.backUp();
    }
    expect(await cluster.restore(ALL)).toEqual(reportOf(guest));
    await restoreElsewhere(cluster, guest);
    expect(cluster.rowsOf(guest)).toEqual([`a${guest}`]);
    expect(cluster.rowsOf(3 - guest)).toEqual([`a${3 - guest}`, "b", "c"]);
    expect(await cluster.backUp()).toStartWith("done");
    expect(await cluster.restore(ALL)).toEqual({ problems: [] });
  },
);

test.each([[[]], [["save-files"]]] as const)(
  "a backup that saves another slot's data keeps the old snapshots, and says so (new leader before %j)",
  async (interruptions) => {
    const cluster = await savedApart();
    failOver(cluster, 1);
    expect(await cluster.backUp({}, [...interruptions])).toMatch(
      /^failed: db.1: saved snapshot .* but old snapshots were kept, because slot 1 uses other data/,
    );
    expect(cluster.repository.map(({ rows }) => rows.join())).toEqual(["a1", "a2", "a2"]);
  },
);

test.each(SLOTS)("a forced backup lets slot %i keep the other's data", async (guest) => {
  const cluster = await savedApart();
  cluster.deleteCopy(failOver(cluster, guest));
  expect(await cluster.backUp({ isForced: true })).toStartWith("done");
  expect(await cluster.backUp()).toStartWith("done");
  expect(await cluster.restore(ALL)).toEqual({ problems: [] });
});

test("--all reports a slot that has landed on the copy of one that was scaled away", async () => {
  const cluster = await savedApart();
  cluster.scale(1);
  const slot = SLOTS.find((it) => cluster.nodeOf(it)) ?? expect.unreachable();
  failOver(cluster, slot);
  expect(cluster.rowsOf(slot)).toEqual([`a${3 - slot}`]);
  expect(await cluster.restore(ALL)).toEqual(reportOf(slot));
  await restoreElsewhere(cluster, slot);
  expect(cluster.rowsOf(slot)).toEqual([`a${slot}`]);
});

test("replicas that have always shared a volume are saved, lost and restored without a complaint", async () => {
  const cluster = aBackupCluster({ replicas: 1 });
  cluster.write(1, "a");
  await cluster.backUp();
  const snapshotRef = cluster.repository[0]?.id;
  cluster.scale(2);
  cluster.write(2, "b");
  for (const request of [{ only: "2" }, {}])
    expect(await cluster.backUp(request)).toStartWith("done");
  failOver(cluster, 1, "n2");
  expect((await cluster.restore(ALL)).problems).toEqual([]);
  expect(rowsOf(cluster)).toEqual(["a,b", "a,b"]);
  expect((await cluster.restore({ snapshotRef })).result).toStartWith("done");
  expect(await cluster.backUp()).toStartWith("done");
  expect(await cluster.restore(ALL)).toEqual({ problems: [] });
});

test.each([true, false])(
  "a shared volume gets its newest snapshot, whichever slot that was saved as (slot 1 has one: %p)",
  async (hasOlder) => {
    const cluster = aBackupCluster({ replicas: 2 }, 1);
    if (hasOlder) await cluster.backUp();
    cluster.write(2, "b");
    await cluster.backUp({ only: "2" });
    failOver(cluster, 1, "n2");
    expect((await cluster.restore(ALL)).problems).toEqual([]);
    expect(rowsOf(cluster)).toEqual(["b", "b"]);
  },
);

test("a copy's owner gets the snapshot that was saved as the slot that joined it", async () => {
  const cluster = await savedApart();
  failOver(cluster, 1);
  cluster.write(2, "b2");
  await cluster.backUp();
  await restoreElsewhere(cluster, 1);
  expect((await cluster.restore()).result).toStartWith("done");
  expect(rowsOf(cluster)).toEqual(["a1", "a2,b2"]);
});

test("undoing a restore does not make a copy everyone's", async () => {
  const cluster = await savedApart();
  const { result = "" } = await cluster.restore({ slotKey: "2" });
  await cluster.restore({ snapshotRef: /previous content is snapshot (\w+)/.exec(result)?.[1] });
  failOver(cluster, 1);
  expect(await cluster.backUp()).toContain("old snapshots were kept");
  await restoreElsewhere(cluster, 1);
  expect(rowsOf(cluster)).toEqual(["a1", "a2"]);
});

test("a backup names a higher slot on the copy, which only its own --force gives up", async () => {
  const cluster = await savedApart();
  failOver(cluster, 2);
  for (const request of [{}, { only: "1", isForced: true } as const])
    expect(await cluster.backUp(request)).toMatch(/^failed: .* --slot 2 --force"$/);
  expect(await cluster.restore(ALL)).toEqual(reportOf(2));
  expect(await cluster.backUp({ only: "2", isForced: true })).toStartWith("done");
  expect(await cluster.backUp()).toStartWith("done");
  expect(await cluster.restore(ALL)).toEqual({ problems: [] });
});

test("a slot keeps its snapshot of 0.3.0 after a backup has missed its failover", async () => {
  const cluster = await savedApart();
  dropOwners(cluster);
  failOver(cluster, 2);
  await cluster.backUp();
  await restoreElsewhere(cluster, 2);
  expect(rowsOf(cluster)).toEqual(["a1", "a2"]);
});

test("backups continue after an undo on a node that once held another slot's data", async () => {
  const cluster = await savedApart();
  const [first = "", second = ""] = SLOTS.map(cluster.nodeOf);
  cluster.scale(1);
  const freed = cluster.nodeOf(1) === first ? second : first;
  cluster.deleteCopy(freed);
  await cluster.restore({ node: cluster.view.node(freed) });
  const { result = "" } = await cluster.restore();
  await cluster.restore({ snapshotRef: /previous content is snapshot (\w+)/.exec(result)?.[1] });
  expect(await cluster.backUp()).toStartWith("done");
});

test("a slot can choose a snapshot that it owns, although that was saved as another slot", async () => {
  const cluster = await savedApart();
  failOver(cluster, 1);
  cluster.write(2, "b2");
  await cluster.backUp();
  await restoreElsewhere(cluster, 1);
  const [foreign, , owned] = cluster.repository.map(({ id }) => id);
  const restore = (snapshotRef?: string) => cluster.restore({ slotKey: "2", snapshotRef });
  expect(await restore(foreign).catch(reasonOf)).toContain("belongs to slot 1, not 2");
  expect((await restore(owned)).result).toStartWith("done");
  expect(rowsOf(cluster)).toEqual(["a1", "a2,b2"]);
});

test("--all reports a slot that was saved on its own volume since it last shared the copy's data", async () => {
  const cluster = aBackupCluster({ replicas: 2 }, 1);
  cluster.write(1, "a");
  await cluster.backUp();
  cluster.setAvailability("n2", "active");
  failOver(cluster, 1, "n3");
  cluster.write(2, "b2");
  await cluster.backUp({ only: "2", isForced: true });
  await cluster.restore(ALL);
  failOver(cluster, 2);
  expect(await cluster.restore(ALL)).toEqual(reportOf(2));
  await restoreElsewhere(cluster, 2);
  expect(rowsOf(cluster)).toEqual(["a", "b2"]);
});

test("backups continue after a slot has been scaled away and has returned to the copy that it shared", async () => {
  const cluster = aBackupCluster({ replicas: 2 }, 1);
  await cluster.backUp({ only: "2" });
  cluster.scale(1);
  await cluster.backUp();
  cluster.scale(2);
  expect(await cluster.backUp()).toStartWith("done");
});

test("a slot's snapshot of 0.3.0 gives way to later ones of the copy that it shares", async () => {
  const cluster = aBackupCluster({ replicas: 2 }, 1);
  await cluster.backUp({ only: "2" });
  dropOwners(cluster);
  cluster.write(2, "new");
  await cluster.backUp();
  await cluster.restore({ slotKey: "2" });
  expect(rowsOf(cluster)).toEqual(["new", "new"]);
});

test.each(SLOTS)(
  "stateful slot %i leaves the copy of the other, on which it was replaced",
  async (guest) => {
    const cluster = await savedApart({
      "shoal.stateful": "true",
      "shoal.stateful.replace-after": "10s",
    });
    failOver(cluster, guest);
    expect(cluster.rowsOf(guest)).toEqual([`a${3 - guest}`]);
    expect(await cluster.restore(ALL)).toEqual(reportOf(guest));
    expect(await cluster.restore({ slotKey: `${guest}` }).catch(reasonOf)).toContain(
      "of another slot",
    );
    await restoreElsewhere(cluster, guest);
    expect(rowsOf(cluster)).toEqual(["a1", "a2"]);
    expect(await cluster.backUp()).toStartWith("done");
  },
);

/** Drains leave slot 1 on a new volume on n3, and slot 2 alone on slot 1's copy, which a backup then saves. */
async function afterRollingDrains(labels = {}) {
  const cluster = await savedApart(labels);
  const [first = "", second = ""] = SLOTS.map(cluster.nodeOf);
  cluster.write(1, "b1");
  cluster.setAvailability("n3", "active");
  cluster.setAvailability(first, "drain");
  cluster.setAvailability(first, "active");
  cluster.setAvailability(second, "drain");
  expect(rowsOf(cluster)).toEqual(["", "a1,b1"]);
  for (const _ of [1, 2]) expect(await cluster.backUp()).toStartWith("failed");
  return { cluster, first };
}

const LEFT_BY_SLOT_2 = [expect.stringMatching(/accept data --node host-n1 --force.*--slot 2/)];

test("a slot that has left its copy gets the snapshot that was saved there since, and the copy is kept", async () => {
  const { cluster, first } = await afterRollingDrains();
  expect((await cluster.restore(ALL)).problems).toEqual(LEFT_BY_SLOT_2);
  await restoreElsewhere(cluster, 2);
  expect(rowsOf(cluster)).toEqual(["a1,b1", "a2"]);
  expect(cluster.view.volume(`${first}.data`)?.stale).toBeUndefined();
});

test("a slot that returns to its copy still owns it after a backup in its absence", async () => {
  const { cluster } = await afterRollingDrains();
  cluster.setAvailability("n3", "drain");
  expect(rowsOf(cluster)).toEqual(["a1,b1", "a1,b1"]);
  expect(await cluster.restore(ALL)).toEqual({ problems: LEFT_BY_SLOT_2 });
});

test("retention spares a snapshot that was saved as this slot while another slot needs it", async () => {
  const { cluster } = await afterRollingDrains();
  await restoreElsewhere(cluster, 2);
  await cluster.backUp();
  await cluster.restore(ALL);
  expect(rowsOf(cluster)).toEqual(["a1,b1", "a2"]);
  expect(await cluster.backUp()).toStartWith("done");
});

test("a forced backup takes a copy from the owner that has left it", async () => {
  const { cluster } = await afterRollingDrains({ "shoal.backup.keep": "last=9" });
  cluster.write(2, "b2");
  await cluster.backUp({ only: "2", isForced: true });
  await cluster.restore(ALL);
  expect(rowsOf(cluster)).toEqual(["a1,b1", "a1,b1,b2"]);
});

test("backups continue after a slot has gone back to its snapshot that was saved as another", async () => {
  const { cluster } = await afterRollingDrains({ "shoal.backup.keep": "last=9" });
  const snapshotRef = cluster.repository.at(-1)?.id;
  await cluster.restore(ALL);
  await restoreElsewhere(cluster, 2);
  await cluster.backUp();
  await cluster.restore({ slotKey: "1", snapshotRef });
  expect(await cluster.backUp()).toStartWith("done");
});

test.each(SLOTS)(
  "slot %i is a guest on a copy that was left behind, although its snapshot has expired",
  async (guest) => {
    const cluster = await savedApart();
    const leftId = failOver(cluster, 3 - guest, "n3");
    await cluster.restore(ALL);
    await cluster.backUp();
    cluster.setState(leftId, "ready");
    failOver(cluster, guest);
    expect(cluster.nodeOf(guest)).toBe(leftId);
    expect(await cluster.backUp()).toStartWith(
      `failed: db.${guest}: slot ${guest} uses other data`,
    );
    expect(await cluster.restore(ALL)).toEqual(reportOf(guest));
    await restoreElsewhere(cluster, guest);
    expect(rowsOf(cluster)).toEqual(["a1", "a2"]);
  },
);

test("retention spares another slot's latest snapshot after that slot has been restored from it", async () => {
  const { cluster } = await afterRollingDrains();
  await restoreElsewhere(cluster, 2);
  await cluster.restore(ALL);
  expect(await cluster.backUp({ only: "2" })).toStartWith("done");
  await cluster.restore({ slotKey: "1" });
  expect(rowsOf(cluster)).toEqual(["a1,b1", "a2"]);
  await cluster.backUp();
  expect(cluster.repository.filter(({ tags }) => tags.includes("kind=files"))).toHaveLength(2);
});

test("a slot is a guest on its former host once another slot's data has replaced its own", async () => {
  const cluster = await savedApart();
  const [first = "", second = ""] = SLOTS.map(cluster.nodeOf);
  cluster.scale(1);
  for (const [from, to] of [
    [first, second],
    [second, "n3"],
  ] as const) {
    cluster.setAvailability(to, "active");
    cluster.setAvailability(from, "drain");
    await cluster.restore({ slotKey: "1" });
    await cluster.backUp();
  }
  cluster.setAvailability(second, "active");
  cluster.scale(2);
  expect(rowsOf(cluster)).toEqual(["a1", "a1"]);
  expect(await cluster.backUp()).toStartWith("failed: db.2: slot 2 uses other data");
  expect(await cluster.restore(ALL)).toEqual(reportOf(2));
});

/** Records a move of the node's copy to `hostname`, and then a backup by another service if `isShared`. */
function touchCopy(cluster: BackupCluster, nodeId = "", hostname: string, isShared: boolean): void {
  const { id, users } = cluster.view.volume(`${nodeId}.data`) ?? expect.unreachable();
  const shared = {
    users: [...users, { serviceName: "worker", slot: 1 }],
    lastBackup: { atMs: Number.MAX_SAFE_INTEGER, snapshotId: "ffffffff" },
  };
  const set = { hostname, ...(isShared ? shared : {}) };
  const spec = { ...cluster.view.node(nodeId)?.description, Hostname: hostname };
  cluster.apply([
    { type: "update", table: "volume", id, set },
    { type: "update", table: "node", id: nodeId, set: { description: spec } } as StoreAction,
  ]);
}

test.each(["host-n1", "another-host"])(
  "a copy on %s that another service has saved last is not foreign",
  async (hostname) => {
    const cluster = aBackupCluster({ replicas: 2 }, 1);
    cluster.scale(1);
    await cluster.backUp();
    touchCopy(cluster, "n1", hostname, true);
    expect(await cluster.restore(ALL)).toEqual({ problems: [] });
    expect(await cluster.backUp()).toStartWith("done");
  },
);

test("a slot that has moved is a guest on a copy that another service has saved last", async () => {
  const cluster = await savedApart();
  touchCopy(cluster, cluster.nodeOf(1), "moved-1", true);
  touchCopy(cluster, cluster.nodeOf(2), "moved-2", false);
  failOver(cluster, 2);
  expect(await cluster.backUp()).toContain("old snapshots were kept, because slot 2");
  await restoreElsewhere(cluster, 2);
  expect(rowsOf(cluster)).toEqual(["a1", "a2"]);
});

test("backups continue after a user has removed the snapshot that an undo restored", async () => {
  const cluster = aBackupCluster({ replicas: 2 }, 1);
  cluster.scale(1);
  cluster.write(1, "a");
  await cluster.backUp();
  await cluster.restore();
  await cluster.restore({ snapshotRef: cluster.repository.at(-1)?.id });
  cluster.repository.splice(1);
  expect(await cluster.restore(ALL)).toEqual({ problems: [] });
  expect(await cluster.backUp()).toStartWith("done");
});

test("a restore moves to a paused node if no active node meets the constraints", async () => {
  const placement = { Constraints: ["node.id != n2"] };
  const cluster = aBackupCluster({ replicas: 1, placement }, 2);
  cluster.write(1, "a");
  await cluster.backUp();
  failOver(cluster, 1);
  expect((await cluster.restore(ALL)).problems).toEqual([]);
  for (const nodeId of ["n3", "n4"]) cluster.setAvailability(nodeId, "active");
  expect(cluster.rowsOf(1)).toEqual(["a"]);
});

test("a backup does not wait for a slot whose node is drained before it refuses to stop another", async () => {
  const cluster = await savedApart({ "shoal.stateful": "true", "shoal.backup.stop": "true" });
  cluster.setAvailability(cluster.nodeOf(2) ?? "", "drain");
  expect(await cluster.backUp()).toContain("because slot 2 is not running");
  expect(cluster.timeouts).toEqual([]);
});

test("a backup does not wait for a slot that a user has stopped", async () => {
  const cluster = aBackupCluster(
    { labels: { "shoal.stateful": "true", "shoal.backup.stop": "true" } },
    2,
  );
  cluster.write(1, "a");
  const { id, slots } = cluster.view.serviceByName("db") ?? expect.unreachable();
  const set = { slots: { 1: { ...slots?.[1], isStopped: true as const } } };
  cluster.apply([{ type: "update", table: "service", id, set }]);
  expect(await cluster.backUp()).not.toContain("has not started again");
  expect(cluster.timeouts).toEqual([]);
});

test("a task that a backup has stopped waits for its node, which was paused meanwhile", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.backup.stop": "true" } }, 2);
  const home = cluster.nodeOf(1) ?? expect.unreachable();
  cluster.write(1, "a");
  cluster.hooks.onJob = ({ type }) => {
    if (type === "save-files") cluster.setAvailability(home, "pause");
  };
  expect(await cluster.backUp()).toContain("has not started again");
  expect(cluster.nodeOf(1)).toBeUndefined();
  cluster.setAvailability(home, "active");
  expect(cluster.rowsOf(1)).toEqual(["a"]);
});

test("accept --force returns a slot to the copy that it has left, although another uses that copy", () => {
  const cluster = aBackupCluster({ replicas: 2 });
  const home = failOver(cluster, 1, "n3");
  cluster.setState(home, "ready");
  const copy = () => cluster.view.volume(`${home}.data`) ?? expect.unreachable();
  for (const { id } of cluster.view.nodes()) if (id !== home) cluster.setAvailability(id, "pause");
  failOver(cluster, 2);
  expect(cluster.nodeOf(2)).toBe(home);
  const accepted = planAcceptance(cluster.view, copy(), {
    newId: "new",
    isForced: true,
    isAllowed: () => true,
  });
  expect(accepted.users.map(({ slot }) => slot)).toEqual([1]);
});

test("a new volume is restored on a node that the service can use", async () => {
  const cluster = aBackupCluster({ placement: { Constraints: ["node.id!=n1"] } }, 3);
  await cluster.backUp();
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  const { result } = await cluster.restore({ newVolume: "copy" });
  expect(result).toMatch(/into copy on host-n[23]/);
});

test("--all and the alert point a slot that is pinned to a replaced copy to its current one", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } }, 2);
  const home = cluster.nodeOf(1) ?? expect.unreachable();
  const other = home === "n1" ? "n2" : "n1";
  await cluster.backUp();
  cluster.apply([
    { type: "update", table: "volume", id: `${home}.data`, set: { stale: { reason: "replaced" } } },
  ]);
  cluster.addCopy(other, [{ serviceName: "db", slot: 1 }]);
  const advice = expect.stringContaining(
    `shoal volume accept data --node ${cluster.view.volume(`${other}.data`)?.hostname}`,
  );
  expect(await cluster.restore(ALL)).toEqual({ problems: [advice] });
  expect(findUndecided(cluster.view, cluster.view.volumes())).toMatchObject([
    { isWaiting: true, fix: advice },
  ]);
});

test("a restore decides nothing for a removed service that has data of its own elsewhere", async () => {
  const cluster = aBackupCluster({}, 3);
  const [id, x] = [`${cluster.nodeOf(1)}.data`, { serviceName: "x", slot: 1 }];
  const left = { ...x, hasLeft: true, isAccepted: true } as const;
  const users = [{ serviceName: "db", slot: 1 }, left];
  cluster.apply([{ type: "update", table: "volume", id, set: { users } }]);
  cluster.addCopy(cluster.nodeOf(1) === "n1" ? "n2" : "n1", [x]);
  await cluster.backUp();
  expect((await cluster.restore()).result).toStartWith("done");
  expect(cluster.view.volume(id)?.users).toContainEqual(left);
});

test("a restore fails if its target is paused and the slot last ran on another node", async () => {
  const cluster = aBackupCluster({}, 3);
  const to = (id: string) => ({
    slotKey: "1",
    node: cluster.view.node(id) ?? expect.unreachable(),
  });
  const home = cluster.nodeOf(1) ?? "";
  await cluster.backUp();
  await cluster.restore();
  await cluster.restore(to(home === "n1" ? "n2" : "n1"));
  cluster.hooks.onJob = () => cluster.setAvailability(home, "pause");
  expect((await cluster.restore(to(home))).result).toMatch(/^failed: .* is no longer active/);
});

test("a stateful slot that is pinned to a copy that it has left raises the alert, and --all leaves it alone", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } }, 2);
  const { view, repository } = cluster;
  await cluster.backUp();
  const { id, nodeId, data } = view.volumes()[0] ?? expect.unreachable();
  const [slot, other] = [{ serviceName: "db", slot: 1 }, nodeId === "n1" ? "n2" : "n1"];
  const users = [{ ...slot, hasLeft: true, isAccepted: true } as const];
  cluster.apply(view.tasks().map((it) => ({ type: "remove", table: "task", id: it.id })));
  cluster.apply([{ type: "update", table: "volume", id, set: { users } }]);
  cluster.addCopy(other, [slot]);
  const last = repository.at(-1) ?? expect.unreachable();
  const tags = last.tags.map((it) => it.replace(data?.id ?? "", "later"));
  repository.push({ ...last, id: "9".repeat(64), atMs: last.atMs + 1, tags });
  const command = expect.stringContaining(`shoal volume accept data --node host-${other}`);
  expect(findUndecided(view, view.volumes())).toMatchObject([{ isWaiting: true, fix: command }]);
  expect(await cluster.restore(ALL)).toEqual({ problems: [command] });
});

test("the advice for a lost volume whose backups are dumps asks for a load command", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.backup.dump": "pg_dumpall" } });
  const set = { loss: "missing", lastBackup: { atMs: 1, snapshotId: "1" } } as const;
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }]);
  const command = "shoal volume restore db --all --load COMMAND";
  expect(findUndecided(cluster.view, cluster.view.volumes())[0]?.fix).toContain(command);
  expect(await cluster.backUp()).toContain(command);

  cluster.apply([
    { type: "update", table: "volume", id: "n1.data", set: {}, unset: ["loss", "lastBackup"] },
  ]);
  const tags = ["service=db", "slot=1", "kind=dump", "volume=data", "node=n2"];
  cluster.repository.push({ id: "1".repeat(64), atMs: 1, tags, rows: [] });
  expect(await cluster.backUp()).toContain("shoal volume restore db --slot 1 --load COMMAND");
});

test("--all does not overwrite the volume of a host that has joined again without being recognized", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  cluster.setState("n1", "down");
  const { description } = cluster.view.node("n1") ?? expect.unreachable();
  cluster.addCopy("n2", []);
  const marker = { copy: "c", generation: 3, epoch: 1 };
  cluster.apply([
    { type: "update", table: "node", id: "n2", set: description ? { description } : {} },
    { type: "update", table: "volume", id: "n2.data", set: { marker } },
  ]);
  expect(await cluster.restore(ALL)).toEqual({
    problems: [expect.stringContaining("shoal slots move db 1 --node n2")],
  });
});

/** After a backup, `name` has saved a later state of the same data, of which the cluster knows nothing. */
async function savedLaterAs(name: string, stack = "") {
  const cluster = aBackupCluster({ labels: { "shoal.backup.keep": "last=1" } });
  cluster.write(1, "old");
  await cluster.backUp();
  const last = cluster.repository.at(-1) ?? expect.unreachable();
  const tags = last.tags.map((it) =>
    it.replace(/^service=.*/, `service=${name}`).replace(/^stack=.*/, `stack=${stack}`),
  );
  const later = { id: "9".repeat(64), atMs: last.atMs + 1, tags, rows: ["old", "new"] };
  cluster.repository.push(later);
  return { ...cluster, later };
}

test("a restore takes the later snapshot of a name that the restored state does not know", async () => {
  const { restore, rowsOf } = await savedLaterAs("renamed");
  expect((await restore()).result).toStartWith("done");
  expect(rowsOf(1)).toEqual(["old", "new"]);
});

test("--all asks before it passes over a later history of a name that the restored state does not know", async () => {
  const { restore, setState, later } = await savedLaterAs("renamed");
  later.tags = later.tags.map((it) => it.replace(/^data=.*/, "data=data~other~9"));
  setState("n1", "down");
  expect(await restore(ALL)).toEqual({
    problems: [expect.stringContaining("as snapshot 99999999")],
  });
  expect((await restore({ snapshotRef: "99999999" })).result).toContain(
    "restored snapshot 99999999",
  );
});

test("a restore starts a new history if another stack has saved the same data later", async () => {
  const { restore, rowsOf, view, later } = await savedLaterAs("other_db", "other");
  expect((await restore()).result).toStartWith("done");
  expect(rowsOf(1)).toEqual(["old"]);
  expect(view.volume("n1.data")?.data?.id).not.toBe(dataOf(later, "data")?.id);
});

test("--all restores a global service before it starts on a new host, and names the hosts that are missing", async () => {
  const cluster = aBackupCluster({ isGlobal: true }, 2);
  await cluster.backUp();
  for (const { rows } of cluster.repository) rows.push("a");
  const { description } = cluster.view.node("n1") ?? expect.unreachable();
  for (const id of ["n1", "n2"]) cluster.setState(id, "down");
  cluster.apply([
    { type: "update", table: "node", id: "n3", set: description ? { description } : {} },
  ]);
  expect(await cluster.restore(ALL)).toEqual({
    result: expect.stringMatching(/^done: db.host-n1: restored/),
    problems: [expect.stringContaining("no node named host-n2 is ready")],
  });
  expect((await cluster.restore(ALL)).result).toBeUndefined();
  cluster.setAvailability("n3", "active");
  expect(await cluster.backUp()).toMatch(/^failed: db.host-n2: [^;]* down; db.host-n1: saved/);
  expect(cluster.repository.slice(2).map(({ rows }) => rows)).toEqual([["a"]]);
});

test("the alert names every slot for which accepting the copy would decide", () => {
  const cluster = aBackupCluster({ replicas: 3 });
  for (const id of ["n1", "n2"]) cluster.setState(id, "down");
  const [{ text } = expect.unreachable()] = findUndecided(cluster.view, cluster.view.volumes());
  expect(text.match(/db\.\d/g)).toHaveLength(2);
});

test("a slot that waits instead of returning to a copy that it has left raises the alert", () => {
  const cluster = aBackupCluster({}, 2);
  const [own, other] = cluster.nodeOf(1) === "n1" ? ["n1", "n2"] : ["n2", "n1"];
  cluster.addCopy(other, [{ serviceName: "db", slot: 1, hasLeft: true, isAccepted: true }]);
  expect(findUndecided(cluster.view, cluster.view.volumes())).toEqual([]);
  cluster.setState(own, "down");
  expect(findUndecided(cluster.view, cluster.view.volumes())).toMatchObject([
    {
      isWaiting: true,
      fix: expect.stringContaining(`shoal volume accept data --node host-${other}`),
    },
  ]);
});

test("a stateful slot whose node was removed raises the alert, until it is restored", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } }, 2);
  const id = cluster.nodeOf(1) ?? "";
  await cluster.backUp();
  cluster.setState(id, "down");
  cluster.apply([{ type: "remove", table: "node", id }]);
  cluster.settle();
  const alerts = () => findUndecided(cluster.view, cluster.view.volumes());
  expect(alerts()).toMatchObject([
    { isWaiting: true, fix: expect.stringContaining("restore db --all") },
  ]);
  await cluster.restore(ALL);
  expect(alerts()).toEqual([]);
});

test("an earlier restore on another node does not hide a later loss", async () => {
  const cluster = aBackupCluster({});
  cluster.write(1, "a");
  await cluster.backUp();
  await restoreElsewhere(cluster, 1);
  cluster.write(1, "b");
  await cluster.backUp();
  failOver(cluster, 1, "n3");
  cluster.deleteCopy("n4");
  expect((await cluster.restore(ALL)).result).toStartWith("done");
  expect(cluster.rowsOf(1)).toEqual(["a", "b"]);
});

test("a slot that has returned to its data gets a snapshot of that, and not of the copy that it has left", async () => {
  const cluster = aBackupCluster({});
  cluster.write(1, "real");
  await cluster.backUp();
  failOver(cluster, 1, "n2");
  cluster.write(1, "stand-in");
  expect(await cluster.backUp({ isForced: true })).toStartWith("done");
  cluster.setState("n1", "ready");
  const copy = cluster.view.volume("n1.data") ?? expect.unreachable();
  const options = { newId: "accepted", isForced: true, isAllowed: () => true };
  cluster.apply(planAcceptance(cluster.view, copy, options).actions);
  cluster.settle();
  expect((await cluster.restore()).result).toStartWith("done");
  expect([cluster.nodeOf(1), cluster.rowsOf(1)]).toEqual(["n1", ["real"]]);
});

/** The snapshot at `index` has been restored on n2 by mistake, and the slot has returned to n1. */
async function returnedFrom(index: number, labels = {}) {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true", ...labels } });
  for (const row of ["a", "b"]) {
    cluster.write(1, row);
    await cluster.backUp();
  }
  cluster.setAvailability("n2", "active");
  await cluster.restore({
    snapshotRef: cluster.repository.at(index)?.id ?? "",
    node: cluster.view.node("n2"),
  });
  cluster.write(1, "rejected");
  await cluster.backUp();
  expect(cluster.repository.at(-1)?.rows).toContain("rejected");
  const copy = cluster.view.volume("n1.data") ?? expect.unreachable();
  const options = { newId: "accepted", isForced: true, isAllowed: () => true };
  cluster.apply(planAcceptance(cluster.view, copy, options).actions);
  cluster.settle();
  return cluster;
}

test.each([0, -1])(
  "a slot that has returned to a replaced copy gets a snapshot of that (%i)",
  async (index) => {
    const cluster = await returnedFrom(index);
    for (let round = 0; round < 2; round++) {
      expect((await cluster.restore()).result).toStartWith("done");
      expect([cluster.nodeOf(1), cluster.rowsOf(1)]).toEqual(["n1", ["a", "b"]]);
    }
  },
);

test("a slot that has returned to a copy whose snapshots have expired is asked to choose", async () => {
  const cluster = await returnedFrom(-1, { "shoal.backup.keep": "last=1" });
  const outcome = await cluster.restore().catch(reasonOf);
  expect([JSON.stringify(outcome), cluster.rowsOf(1)]).toEqual([
    expect.stringContaining("shoal volume restore db --slot 1 --snapshot "),
    ["a", "b"],
  ]);
});

test("a failover after such a return does not bring back the data that the slot has left", async () => {
  const cluster = await returnedFrom(-1, { "shoal.stateful": "false" });
  failOver(cluster, 1, "n3");
  expect(cluster.nodeOf(1)).toBe("n3");
  expect((await cluster.restore()).result).toStartWith("done");
  expect(cluster.rowsOf(1)).toEqual(["a", "b"]);
});

test("a volume that is lost after the restore of an older snapshot gets that one again", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  for (const row of ["good", "bad"]) {
    cluster.write(1, row);
    await cluster.backUp();
  }
  await cluster.restore({ snapshotRef: cluster.repository[0]?.id ?? "" });
  failOver(cluster, 1, "n2");
  expect((await cluster.restore(ALL)).result).toStartWith("done");
  expect(cluster.rowsOf(1)).toEqual(["good"]);
});

test("--all does not pass over a later snapshot of another stack, or in another repository", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  for (const row of ["a", "b"]) {
    cluster.write(1, row);
    await cluster.backUp();
  }
  failOver(cluster, 1, "n2");
  const later = cluster.repository.pop() ?? expect.unreachable();
  cluster.apply([
    { type: "update", table: "volume", id: "n1.data", set: { repository: "/other" } },
  ]);
  expect((await cluster.restore(ALL)).problems.join()).toContain("in /other");
  cluster.repository.push({
    ...later,
    tags: later.tags.map((it) =>
      it.replace("service=db", "service=gone").replace(/^stack=.*/, "stack=old"),
    ),
  });
  expect((await cluster.restore(ALL)).problems.join()).toContain(
    "service gone has saved volume data",
  );
  expect((await cluster.restore({ snapshotRef: later.id })).result).toStartWith("done");
  expect(cluster.rowsOf(1)).toEqual(["a", "b"]);
});

test("--all takes the later snapshot of another service that saves the same volume", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  for (const row of ["a", "b"]) {
    cluster.write(1, row);
    await cluster.backUp();
  }
  const { spec } = cluster.view.service("db") ?? expect.unreachable();
  const worker = {
    Name: "worker",
    Mode: { Replicated: { Replicas: 0 } },
    TaskTemplate: spec.TaskTemplate,
  };
  cluster.apply([{ type: "create", table: "service", object: { id: "worker", spec: worker } }]);
  const later = cluster.repository.at(-1) ?? expect.unreachable();
  later.tags = later.tags.map((it) => it.replace("service=db", "service=worker"));
  failOver(cluster, 1, "n2");
  expect((await cluster.restore(ALL)).result).toStartWith("done");
  expect(cluster.rowsOf(1)).toEqual(["a", "b"]);
});

test("--all does not replace data that is back on a ready node with its snapshot", async () => {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  cluster.write(1, "later");
  failOver(cluster, 1, "n2");
  cluster.setState("n1", "ready");
  expect(await cluster.restore(ALL)).toEqual({
    problems: [expect.stringContaining('accept data --node host-n1 --force"')],
  });
});

test.each(["true", "false"])(
  "a volume that is lost after a restore was undone gets the content from before that restore (stateful: %s)",
  async (isStateful) => {
    const cluster = aBackupCluster({ labels: { "shoal.stateful": isStateful } });
    await cluster.backUp();
    cluster.write(1, "later");
    await cluster.restore();
    await cluster.restore({ snapshotRef: cluster.repository.at(-1)?.id ?? "" });
    failOver(cluster, 1, "n2");
    await cluster.restore(ALL);
    expect(cluster.rowsOf(1)).toEqual(["later"]);
  },
);

test("a refused backup and --all name the copy that has later writes than the snapshot", async () => {
  const cluster = aBackupCluster({ replicas: 1 });
  cluster.write(1, "a");
  await cluster.backUp();
  cluster.write(1, "b");
  const home = failOver(cluster, 1, "n3");
  cluster.setState(home, "ready");
  const accept = `shoal volume accept data --node host-${home} --force`;
  expect(await cluster.backUp()).toContain(accept);
  expect((await cluster.restore(ALL)).problems).toEqual([expect.stringContaining(accept)]);
});

const CLONE = {
  dataId: "clone",
  atMs: Number.MAX_SAFE_INTEGER,
  marker: { copy: "c", generation: 1, epoch: 1 },
};

test.each([true, false])(
  "--all spares a rescued volume (has the last snapshot: %p)",
  async (has) => {
    const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
    await cluster.backUp();
    cluster.write(1, "later");
    const { snapshotId = "" } = cluster.view.volume("n1.data")?.lastBackup ?? {};
    const clone = { ...CLONE, snapshotId: has ? snapshotId : "earlier" };
    const set = { clone, data: { id: "clone", epoch: 2 } };
    cluster.apply([{ type: "update", table: "volume", id: "n1.data", set, unset: ["lastBackup"] }]);
    const advice = expect.stringContaining("shoal volume accept data");
    expect((await cluster.restore(ALL)).problems).toEqual(has ? [] : [advice]);
    expect(cluster.rowsOf(1)).toContain("later");
  },
);

test.each([
  ["with its marker", { clone: CLONE, data: { id: "clone", epoch: 2 } }, 1],
  ["without one", {}, 1],
  ["by a task that never ran", { data: { id: "empty", epoch: 2 } }, 0],
] as const)("--all asks about a volume that was created elsewhere %s", async (_, fields, count) => {
  const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  cluster.setState("n1", "down");
  const object = { id: "n3.data", nodeId: "n3", name: "data", hostname: "host-n3", users: [] };
  cluster.apply([{ type: "create", table: "volume", object: { ...object, ...fields } }]);
  const advice = expect.stringContaining("shoal slots move db 1 --node host-n3");
  expect((await cluster.restore(ALL)).problems).toEqual(Array(count).fill(advice));
});

test.each([CLONE.atMs, 0])(
  "--all asks about a rescue onto a stale copy if it is new (%d)",
  async (atMs) => {
    const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
    cluster.addCopy("n3", []);
    await cluster.backUp();
    cluster.setState("n1", "down");
    const set = { clone: { ...CLONE, atMs }, data: { id: "clone", epoch: 2 } };
    cluster.apply([{ type: "update", table: "volume", id: "n3.data", set }]);
    const problems = atMs > 0 ? [expect.stringContaining("slots move")] : [];
    expect((await cluster.restore(ALL)).problems).toEqual(problems);
  },
);

test("--all asks about a standby copy that a host has set aside when it joined again", async () => {
  const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  const { data = expect.unreachable() } = cluster.view.volume("n1.data") ?? {};
  const standby = { id: "abcd1234", nodeId: "former", data } as NonNullable<Volume["standby"]>;
  const name = "data-standby-abcd1234";
  const object = { id: `n3.${name}`, nodeId: "n3", name, hostname: "host-n3", users: [] };
  cluster.setState("n1", "down");
  cluster.apply([
    { type: "update", table: "volume", id: "n1.data", set: { standby } },
    { type: "create", table: "volume", object },
  ]);
  expect((await cluster.restore(ALL)).problems).toEqual([expect.stringContaining(name)]);
});

test("a refused backup names the slot's current copy on another node", async () => {
  const cluster = aBackupCluster({ replicas: 1 });
  await cluster.backUp();
  const home = failOver(cluster, 1, "n3");
  cluster.setState(home, "ready");
  // A restored state can have the slot on one node, and its latest use of the volume on another.
  const users = cluster.view.volume(`${cluster.nodeOf(1)}.data`)?.users ?? [];
  cluster.apply([{ type: "update", table: "volume", id: `${home}.data`, set: { users } }]);
  expect(await cluster.backUp()).toContain(`host-${home} has a current copy`);
});

test.each<[string, { isOld?: true; user?: string; own?: object }, string]>([
  ["the source of a move", {}, "n2 --force"],
  ["the same after a snapshot of 0.3.0", { isOld: true }, "n2 --force"],
  ["the same after a rename", { user: "former" }, "n2 --force"],
  ["a disk that is later still", { own: { loss: "older", isAfterBackup: true } }, 'n1"'],
])("--all names %s instead of restoring", async (_title, { isOld, user = "db", own }, where) => {
  const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  if (isOld) dropOwners(cluster);
  const { data = expect.unreachable(), lastBackup = expect.unreachable() } =
    cluster.view.volume("n1.data") ?? {};
  cluster.addCopy("n2", []);
  const stale = { reason: "moved", movedTo: "host-n1" } as const;
  const source = { users: [{ serviceName: user, slot: 1 }], stale, data, lastBackup };
  const lost = { loss: "missing", data: { ...data, epoch: data.epoch + 1 }, ...own } as const;
  cluster.apply([
    { type: "update", table: "volume", id: "n2.data", set: source },
    { type: "update", table: "volume", id: "n1.data", set: lost },
  ]);
  expect((await cluster.restore(ALL)).problems).toEqual([
    expect.stringContaining(`accept data --node host-${where}`),
  ]);
});

test.each([
  ["n2", "n2 --force"],
  ["n1", 'n1"'],
])("--all names a copy on %s that a restored state knows only as replaced", async (id, where) => {
  const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  const { data = expect.unreachable(), lastBackup = expect.unreachable() } =
    cluster.view.volume("n1.data") ?? {};
  cluster.addCopy("n2", []);
  const users = [{ serviceName: "db", slot: 1 }];
  const source = { users, stale: { reason: "replaced" }, data, lastBackup } as const;
  const lost = { users, loss: "missing", data: { ...data, epoch: data.epoch + 1 } } as const;
  const unset = ["lastBackup", "repository"];
  cluster.apply([
    { type: "update", table: "volume", id: `${id}.data`, set: source },
    { type: "update", table: "volume", id: id === "n1" ? "n2.data" : "n1.data", set: lost, unset },
  ]);
  expect((await cluster.restore(ALL)).problems).toEqual([
    expect.stringContaining(`accept data --node host-${where}`),
  ]);
  if (id === "n1") return;
  const [alert] = findUndecided(cluster.view, cluster.view.volumes());
  expect(alert?.fix).toContain("accept data --node host-n2");
  expect(alert?.fix).toContain(lastBackup.snapshotId);
});

test("--all names the source of a move whose history began after the snapshot", async () => {
  const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  cluster.addCopy("n2", []);
  const stale = { reason: "moved", movedTo: "host-n1" } as const;
  const source = {
    users: [{ serviceName: "db", slot: 1 }],
    stale,
    data: { id: "accepted", epoch: 8 },
  };
  cluster.apply([
    { type: "update", table: "volume", id: "n2.data", set: source },
    {
      type: "update",
      table: "volume",
      id: "n1.data",
      set: { data: { id: "accepted", epoch: 9 } },
      unset: ["lastBackup"],
    },
  ]);
  cluster.setState("n1", "down");
  expect((await cluster.restore(ALL)).problems).toEqual([
    expect.stringMatching(/lacks those on host-n1, .*host-n2 --force/),
  ]);
});

test("--all does not overwrite a disk that has come back with the saved data", async () => {
  const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  const { data = expect.unreachable() } = cluster.view.volume("n1.data") ?? {};
  const set = { loss: "other", foundData: data, data: { ...data, epoch: data.epoch + 1 } } as const;
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }]);
  expect((await cluster.restore(ALL)).problems).toEqual([
    expect.stringContaining("may have later"),
  ]);
});

test.each(["restore", "backup"])(
  "a global replica on a replaced host has an alert until a %s",
  async (command) => {
    const { view, apply, settle, backUp, restore, setState } = aBackupCluster(
      { isGlobal: true },
      2,
    );
    await backUp();
    const former = view.node("n2") ?? expect.unreachable();
    setState("n2", "down");
    apply([{ type: "remove", table: "node", id: "n2" }]);
    apply([{ type: "create", table: "node", object: { ...former, id: "n9" } }]);
    settle();
    const fixes = () => findUndecided(view, view.volumes()).map(({ fix }) => fix);
    expect(fixes()).toEqual([expect.stringContaining('"shoal volume restore db --slot host-n2"')]);
    await (command === "restore" ? restore({ slotKey: "host-n2" }) : backUp({ isForced: true }));
    expect(fixes()).toEqual([]);
  },
);

test("a lost global replica goes to a host of another name as advised, and is its default there", async () => {
  const { backUp, restore, repository, setState, setAvailability } = aBackupCluster(
    { isGlobal: true },
    2,
  );
  await backUp();
  repository[1]?.rows.push("of n2");
  setState("n2", "down");
  setAvailability("n3", "active");
  const [, snapshotRef] =
    /--snapshot (\w+) --slot HOSTNAME/.exec((await restore(ALL)).problems.join()) ?? [];
  for (const choice of [{ snapshotRef }, {}])
    expect((await restore({ ...choice, slotKey: "host-n3" })).result).toStartWith(
      `done: db.host-n3: restored snapshot ${snapshotRef}`,
    );
  await backUp();
  expect(repository.at(-1)?.rows).toEqual(["of n2"]);
});

test("a restore on another node says that the previous content is not the slot's", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  cluster.write(1, "a");
  await cluster.backUp();
  const restoreOn = async (id: string) => {
    cluster.setAvailability(id, "active");
    return (await cluster.restore({ node: cluster.view.node(id) })).result;
  };
  expect(await restoreOn("n2")).not.toContain("previous content");
  expect(await restoreOn("n1")).toContain("the slot had until now stays on host-n2");
  expect(await restoreOn("n1")).not.toContain("stays on");
});

test.each([
  ["waits for a decision", true, 0, 0],
  ["has been rejected twice", false, 2, 0],
  ["has been rejected once", false, 1, 1],
])("a dump of a slot that %s waits only if it may start", async (_, isStateful, count, waits) => {
  const labels = { "shoal.stateful": `${isStateful}`, "shoal.backup.dump": "dump" };
  const cluster = aBackupCluster({ labels }, 2);
  const nodeId = cluster.nodeOf(1) ?? expect.unreachable();
  const live = () => cluster.view.serviceByName("db") ?? expect.unreachable();
  const { id, spec, specVersion } = live();
  const Placement = { Constraints: ["node.id==none"] };
  const set = {
    spec: { ...spec, TaskTemplate: { ...spec.TaskTemplate, Placement } },
    specVersion: specVersion + 1,
    ...(isStateful && { isHeld: true as const }),
  };
  cluster.apply([{ type: "update", table: "service", id, set }]);
  cluster.settle();
  for (let at = 0; at < count; at++) {
    const object = aTask(live(), {
      id: `t${at}`,
      nodeId,
      state: "rejected",
      desiredState: "shutdown",
    });
    cluster.apply([{ type: "create", table: "task", object }]);
  }
  expect(await cluster.backUp()).toContain("the dump needs a running task");
  expect(new Set(cluster.timeouts).size).toBe(waits);
});

test("a global service is not restored on nodes that share a hostname", async () => {
  const cluster = aBackupCluster({ isGlobal: true }, 2);
  const { description } = cluster.view.node("n1") ?? expect.unreachable();
  cluster.apply([
    { type: "update", table: "node", id: "n2", set: { ...(description && { description }) } },
  ]);
  cluster.settle();
  for (const id of ["n1", "n2"]) cluster.diskOf(id).push(id);
  const text = "nodes n1 and n2 have the same hostname host-n1";
  expect(await cluster.backUp()).toContain(text);
  expect(await cluster.restore(ALL)).toEqual({ problems: [expect.stringContaining(text)] });
  expect(await cluster.restore().catch(reasonOf)).toContain(text);
  expect(["n1", "n2"].map(cluster.diskOf)).toEqual([["n1"], ["n2"]]);
});
