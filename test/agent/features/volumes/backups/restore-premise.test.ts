/** A copy comes back while a restore stands in for it. */
import { expect, test } from "bun:test";
import { refusal } from "../../../../../core/errors.ts";
import { findUndecided } from "../../../../../core/inventory/undecided.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aNode } from "../../../../fixtures/cluster.ts";

const ALL = { isLostOnly: true };
const FAILURE = "failed: volume data on host-n1 has come back";

async function withLaterWrite(isStateful: boolean) {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": `${isStateful}` } });
  cluster.write(1, "saved");
  await cluster.backUp();
  cluster.write(1, "later");
  const during = (step: string, accident: () => void) => {
    cluster.hooks.onJob = ({ type }) => (type === step ? accident() : undefined);
  };
  const loseNode = () => {
    cluster.setAvailability("n2", "active");
    cluster.setState("n1", "down");
  };
  return { ...cluster, during, loseNode };
}

test.each(["prepare-restore", "restore"])("a slot keeps it, during %s", async (step) => {
  const cluster = await withLaterWrite(true);
  cluster.loseNode();
  cluster.during(step, () => cluster.setState("n1", "ready"));
  expect((await cluster.restore(ALL)).result).toStartWith(FAILURE);
  expect([cluster.nodeOf(1), cluster.rowsOf(1)]).toEqual(["n1", ["saved", "later"]]);
});

test("a slot keeps it, although its node is down again by the end", async () => {
  const cluster = await withLaterWrite(true);
  cluster.loseNode();
  const marker = { copy: "c", generation: 7, epoch: 1 };
  cluster.during("restore", () =>
    cluster.apply([{ type: "update", table: "volume", id: "n1.data", set: { marker } }]),
  );
  expect((await cluster.restore(ALL)).result).toStartWith(FAILURE);
  expect(cluster.view.volume("n1.data")?.stale).toBeUndefined();
});

test("a disk that was lost is not overwritten", async () => {
  const cluster = await withLaterWrite(true);
  const copy = { type: "update", table: "volume", id: "n1.data" } as const;
  cluster.apply([{ ...copy, set: { loss: "missing" } }]);
  cluster.during("prepare-restore", () => cluster.apply([{ ...copy, set: {}, unset: ["loss"] }]));
  expect((await cluster.restore(ALL)).result).toStartWith(FAILURE);
  expect(cluster.rowsOf(1)).toEqual(["saved", "later"]);
});

test("a service that has failed over does not give it up", async () => {
  const cluster = await withLaterWrite(false);
  cluster.loseNode();
  cluster.during("restore", () => cluster.setState("n1", "ready"));
  const { result } = await cluster.restore(ALL);
  expect(result).toStartWith(FAILURE);
  expect(result).toContain("shoal volume accept data --node host-n1");
  expect(cluster.view.volume("n1.data")?.users.map((it) => it.isAccepted)).toEqual([undefined]);
});

test("the result names a later snapshot that was passed over as incomplete", async () => {
  const cluster = await withLaterWrite(true);
  const [saved = expect.unreachable()] = cluster.repository;
  const tags = [...saved.tags, "incomplete"];
  cluster.repository.push({ ...saved, id: "f".repeat(64), atMs: saved.atMs + 1, tags });
  expect((await cluster.restore()).result).toMatch(/^done.*ffffffff is later, but lacks/);
});

test("a copy that a move has taken elsewhere while the restore waited is not overwritten", async () => {
  const cluster = await withLaterWrite(true);
  cluster.loseNode();
  const queued = cluster.restore(ALL);
  const stale = { reason: "moved", movedTo: "host-n2" } as const;
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set: { stale } }]);
  expect((await queued).result).toStartWith("failed: a volume of db.1 has been moved or replaced");
});

test.each([
  ["its own data", {}, ["saved", "later"]],
  ["another disk's files", { loss: "other" }, ["saved"]],
] as const)("--all after a restore that was cancelled over %s", async (_title, set, rows) => {
  const cluster = await withLaterWrite(true);
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }]);
  cluster.during("restore", () => {
    throw refusal("cancelled");
  });
  expect((await cluster.restore()).result).toStartWith("failed: cancelled");
  cluster.during("restore", () => {});
  const { problems } = await cluster.restore(ALL);
  const [, snapshotRef] = /previous content \(.*?--snapshot (\w+)/.exec(problems.join()) ?? [];
  if (snapshotRef) await cluster.restore({ snapshotRef });
  expect(cluster.rowsOf(1)).toEqual([...rows]);
});

test("--all does not overwrite the original disk, although its replacement has been saved since", async () => {
  const cluster = await withLaterWrite(true);
  const { data: foundData = expect.unreachable() } = cluster.view.volume("n1.data") ?? {};
  await cluster.restore();
  await cluster.backUp();
  const set = { loss: "other", foundData, isEarlierCopy: true } as const;
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }]);
  expect(await cluster.restore(ALL)).toEqual({
    problems: [expect.stringMatching(/an earlier copy.*volume accept data.*restore db --slot 1"/)],
  });
  expect(JSON.stringify(await cluster.backUp().catch(String))).toContain("restore db --slot 1");
});

test.each([
  ["a default restore fails", {}, /^failed: .*saved as snapshot ffffffff.*--snapshot 00000002/],
  ["so does one into a new volume", { newVolume: "copy" }, /^failed: .*ffffffff/],
  ["a named snapshot is restored", { snapshotRef: "00000002" }, /^done/],
])("if a backup ends while it waits, %s", async (_title, wish, expected) => {
  const cluster = await withLaterWrite(true);
  const queued = cluster.restore(wish);
  const { atMs } = cluster.view.volume("n1.data")?.lastBackup ?? expect.unreachable();
  const set = { lastBackup: { atMs: atMs + 1, snapshotId: "ffffffff" } };
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }]);
  expect((await queued).result).toMatch(expected);
});

test("the alert about a pruned volume offers the snapshot and the copies that the slot has left", async () => {
  const { view, apply, loseNode, setAvailability, setState } = await withLaterWrite(false);
  loseNode();
  setAvailability("n3", "active");
  setState("n2", "down");
  apply([{ type: "update", table: "volume", id: "n3.data", set: { loss: "other" } }]);
  const fixes = () => findUndecided(view, view.volumes()).map(({ fix }) => fix);
  expect(fixes()).toEqual([
    expect.stringMatching(/00000002\) with "shoal volume restore db --all"/),
  ]);
  for (const id of ["n1", "n2"])
    apply([{ type: "update", table: "node", id, set: { status: aNode({ id }).status } }]);
  for (const way of ["--node host-n1 --force", "--node host-n2 --force", "restore db --slot 1"])
    expect(fixes()).toEqual([expect.stringContaining(way)]);
});
