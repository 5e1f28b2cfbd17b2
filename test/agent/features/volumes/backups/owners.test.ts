/** Replicas that are not stateful come to share a volume, and no command hides that one of them has lost its data. */
import { expect, test } from "bun:test";
import { aBackupCluster, type BackupCluster } from "../../../../fixtures/backup-cluster.ts";

const ALL = { isLostOnly: true };
const SLOTS = [1, 2];

/** Two replicas on nodes of their own, whose rows `a1` and `a2` one backup has saved. */
async function savedApart() {
  const cluster = aBackupCluster({ replicas: 2, labels: { "shoal.backup.keep": "last=1" } });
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

/** Restores the snapshot that the message names on n4, as it advises. */
async function followAdvice(cluster: BackupCluster, message = "") {
  const snapshotRef = /--snapshot (\w+) --node/.exec(message)?.[1] ?? expect.unreachable(message);
  cluster.setAvailability("n4", "active");
  const { result } = await cluster.restore({ snapshotRef, node: cluster.view.node("n4") });
  expect(result).toStartWith("done");
}

const rowsOf = (cluster: BackupCluster) => SLOTS.map((slot) => cluster.rowsOf(slot)?.join());

test.each([ALL, {}])(
  "a restore of %j reports the slot that a backup between two failovers has refused",
  async (request) => {
    const cluster = await savedApart();
    failOver(cluster, 2, "n3");
    cluster.write(1, "b1");
    expect(await cluster.backUp()).toContain("db.2: volume data may be new and empty");
    failOver(cluster, 1);

    const { problems } = await cluster.restore(request);
    expect(rowsOf(cluster)).toEqual(["a1,b1", "a1,b1"]);
    expect(problems).toEqual([expect.stringContaining("slot 2 uses other data than its snapshot")]);
    await followAdvice(cluster, problems[0]);
    expect(rowsOf(cluster)).toEqual(["a1,b1", "a2"]);
    expect(await cluster.restore(ALL)).toEqual({ problems: [] });
  },
);

test("--all reports a slot that shares a new volume with a lower slot that has no snapshot", async () => {
  const cluster = aBackupCluster({ replicas: 2 });
  cluster.write(2, "a2");
  await cluster.backUp({ only: "2" });
  failOver(cluster, 2);
  cluster.write(1, "unsaved");
  const { problems, result } = await cluster.restore(ALL);
  expect(result).toBeUndefined();
  expect(problems).toEqual([expect.stringContaining("slot 2 uses other data")]);
  await followAdvice(cluster, problems[0]);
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
    const { problems } = await cluster.restore(ALL);
    expect(problems).toEqual([expect.stringContaining(`slot ${guest} uses other data`)]);
    await followAdvice(cluster, problems[0]);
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
  const { problems } = await cluster.restore(ALL);
  await followAdvice(cluster, problems[0]);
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

test("a restore of the lowest slot's snapshot names a newer one of the shared volume", async () => {
  const cluster = aBackupCluster({ replicas: 2 }, 1);
  await cluster.backUp();
  cluster.write(2, "b");
  await cluster.backUp({ only: "2" });
  const newest = cluster.repository.at(-1)?.id.slice(0, 8);
  expect((await cluster.restore()).problems).toEqual([expect.stringContaining(`${newest}`)]);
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
