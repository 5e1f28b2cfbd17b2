/** Restores of volumes that mount a directory, which the nodes may or may not share. */
import { expect, test } from "bun:test";
import { volumeWarnings } from "../../../../../agent/specs/validate/volume-warnings.ts";
import { refusal } from "../../../../../core/errors.ts";
import { planVolumeReport } from "../../../../../core/inventory/reports.ts";
import { removalRisk } from "../../../../../core/inventory/usage.ts";
import { findUndecided } from "../../../../../core/inventory/undecided.ts";
import { planRetirement } from "../../../../../core/maintenance/retire-plan.ts";
import { volumeLock } from "../../../../../core/objects/operation.ts";
import { shortId } from "../../../../../core/objects/backup.ts";
import { damagedSharer, repeatAdvice } from "../../../../../core/volumes/shared-storage.ts";
import { aBackupCluster, type BackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { runningTasks } from "../../../../fixtures/cluster.ts";

type Options = Parameters<typeof aBackupCluster>[0];
const SHARED = ["shared", "network"] as const;

/** The snapshot has the row `saved`, and the volume also the row `new`. */
async function saved(options: Options, activeCount?: number) {
  const cluster = aBackupCluster(options, activeCount);
  cluster.write(1, "saved");
  expect(await cluster.backUp()).toStartWith("done");
  cluster.write(1, "new");
  return cluster;
}

const runningSlots = ({ view }: BackupCluster) => runningTasks(view, "db").map(({ slot }) => slot);

function breakRestores({ hooks }: BackupCluster): () => void {
  hooks.onJob = ({ type }) => {
    if (type === "restore") throw refusal("restic failed");
  };
  return () => (hooks.onJob = () => {});
}

const elsewhere = ({ view, nodeOf }: BackupCluster) => ({
  slotKey: "1",
  node: view.node(nodeOf(1) === "n1" ? "n2" : "n1") ?? expect.unreachable(),
});

test.each([
  ["shared", []],
  ["network", []],
  ["separate", [2]],
] as const)("while slot 1 is restored on %s storage, the slots %j run", async (device, slots) => {
  const cluster = await saved({ replicas: 2, device });
  const seen: number[][] = [];
  cluster.hooks.onJob = () => void seen.push(runningSlots(cluster));
  expect((await cluster.restore({ slotKey: "1" })).result).toStartWith("done");
  expect(seen).toEqual([[...slots], [...slots]]);
  expect(runningSlots(cluster).sort((a, b) => a - b)).toEqual([1, 2]);
});

test("a replica that is added during a restore does not start on the shared storage", async () => {
  const cluster = await saved({ device: "shared" }, 3);
  const seen: number[] = [];
  cluster.hooks.onJob = () => {
    cluster.scale(2);
    seen.push(...runningSlots(cluster));
  };
  expect((await cluster.restore()).result).toStartWith("done");
  expect([seen, runningSlots(cluster).length]).toEqual([[], 2]);
});

test.each([...SHARED])(
  "after a failed restore on %s storage, nothing runs or is saved until one succeeds",
  async (device) => {
    const cluster = await saved({ replicas: 2, device }, 3);
    const repair = breakRestores(cluster);
    const { result } = await cluster.restore({ slotKey: "1" });
    expect(result).toContain("no task uses it, or storage that it may share, until");
    expect(runningSlots(cluster)).toEqual([]);
    expect(await cluster.backUp({ only: "2" })).toContain("other nodes may share its storage");
    repair();
    const repeated = await cluster.restore({ slotKey: "1" });
    expect(repeated.result).toContain(
      `previous content is snapshot ${/previous content\D*(\d{8})/.exec(result ?? "")?.[1]})`,
    );
    expect([cluster.rowsOf(1), cluster.rowsOf(2)]).toEqual([["saved"], ["saved"]]);
  },
);

test("a stateful task does not return to shared storage that a restore damaged in its node's absence", async () => {
  const cluster = await saved({ device: "shared", labels: { "shoal.stateful": "true" } }, 2);
  const home = cluster.nodeOf(1) ?? "";
  cluster.setState(home, "down");
  const repair = breakRestores(cluster);
  expect((await cluster.restore({ isLostOnly: true })).result).toStartWith("failed");
  cluster.setState(home, "ready");
  expect(runningSlots(cluster)).toEqual([]);
  expect(findUndecided(cluster.view, cluster.view.volumes())).toMatchObject([
    {
      isWaiting: true,
      fix: expect.stringMatching(/repeat .* --snapshot 0+2\), return .* --snapshot 0+4/),
    },
  ]);
  repair();
  expect((await cluster.restore({ isLostOnly: true })).result).toStartWith("done");
  expect([cluster.nodeOf(1), cluster.rowsOf(1)]).toEqual([home, ["saved"]]);
});

test("a restore names the task on shared storage that it could not stop", async () => {
  const cluster = await saved({
    replicas: 2,
    device: "shared",
    labels: { "shoal.stateful": "true" },
  });
  const away = cluster.nodeOf(2) ?? "";
  cluster.setState(away, "down");
  const { result } = await cluster.restore({ slotKey: "1" });
  expect(result).toContain(`db.2 could not be stopped, because host-${away} is down`);
  expect(cluster.timeouts).toEqual([]);
});

test("a failed restore to another node leaves a task on its own directory", async () => {
  const cluster = await saved({ device: "separate" }, 3);
  breakRestores(cluster);
  expect((await cluster.restore(elsewhere(cluster))).result).toStartWith("failed");
  expect(cluster.rowsOf(1)).toEqual(["saved", "new"]);
});

test("a restore names the snapshot with the rows that were written since a failed one", async () => {
  const cluster = await saved({ device: "shared" }, 2);
  const target = elsewhere(cluster);
  const repair = breakRestores(cluster);
  await cluster.restore(target);
  repair();
  await cluster.restore();
  cluster.write(1, "later");
  breakRestores(cluster);
  const { result = "" } = await cluster.restore(target);
  const named = cluster.repository.find(({ id }) => result.includes(id.slice(0, 8)));
  expect([named?.rows, runningSlots(cluster)]).toEqual([["saved", "later"], []]);
});

test.each([
  ["shared", 0],
  ["network", 0],
  ["separate", 1],
] as const)("a failover on %s storage raises %d alerts", async (device, count) => {
  const cluster = await saved({ device }, 2);
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  cluster.settle();
  expect(findUndecided(cluster.view, cluster.view.volumes())).toHaveLength(count);
});

test("--all restores a slot that has failed over to a directory of another disk", async () => {
  const cluster = await saved({ device: "separate" }, 2);
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([]);
  expect(cluster.rowsOf(1)).toEqual(["saved"]);
});

test("--all does not roll back network storage because one of its nodes is down", async () => {
  const cluster = await saved({ device: "network", labels: { "shoal.stateful": "true" } }, 2);
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  expect(await cluster.restore({ isLostOnly: true })).toEqual({
    problems: [expect.stringContaining("shoal slots move db 1")],
  });
});

test.each([...SHARED])("on %s storage, the newest snapshot of any slot wins", async (device) => {
  const cluster = await saved({ replicas: 2, device });
  await cluster.backUp({ only: "1" });
  cluster.write(1, "accident");
  expect((await cluster.restore()).result).toStartWith("done");
  expect([cluster.rowsOf(1), cluster.rowsOf(2)]).toEqual([
    ["saved", "new"],
    ["saved", "new"],
  ]);
});

test("a restore through one slot keeps the other's newer snapshot from expiring, and names that slot", async () => {
  const cluster = await saved({
    replicas: 2,
    device: "shared",
    labels: { "shoal.backup.keep": "last=1" },
  });
  await cluster.backUp({ only: "2" });
  expect((await cluster.restore({ slotKey: "1" })).result).toContain(
    "have the restored files too: db.2",
  );
  expect(await cluster.backUp()).toStartWith("done");
  const files = cluster.repository.filter(({ tags }) => tags.includes("kind=files"));
  expect(files.map(({ rows }) => rows)).toContainEqual(["saved", "new"]);
});

test("a failed restore closes the volumes of other names inside its directory, even new ones", async () => {
  const cluster = await saved({ device: "shared" });
  const directory = { path: "/srv/uploads", id: "uploads", parents: ["all"], isLocal: true };
  const copy = { nodeId: "n2", name: "uploads" };
  const object = {
    ...copy,
    id: "n2.uploads",
    hostname: "n2",
    users: [],
    hasDevice: true as const,
    directory,
  };
  breakRestores(cluster);
  await cluster.restore();
  expect(damagedSharer(cluster.view, copy, "/srv/uploads/")?.name).toBe("data");
  expect(damagedSharer(cluster.view, copy, "/srv2")).toBeUndefined();
  cluster.apply([{ type: "create", table: "volume", object }]);
  expect(damagedSharer(cluster.view, copy)?.name).toBe("data");
});

test("a slot whose copy is incomplete does not take that of a removed service", async () => {
  const cluster = await saved({}, 2);
  const users = [{ serviceName: "removed", slot: 1 }];
  const { id: nodeId } = elsewhere(cluster).node;
  cluster.addCopy(nodeId, users);
  breakRestores(cluster);
  await cluster.restore();
  expect(runningSlots(cluster)).toEqual([]);
});

test("a restore locks the other copies of its storage against backups and restores", async () => {
  const cluster = await saved({ replicas: 2, device: "shared" });
  let locks: string[] = [];
  cluster.hooks.onJob = () => {
    locks = cluster.view.operations().find(({ state }) => state === "running")?.locks ?? [];
  };
  await cluster.restore({ slotKey: "1" });
  expect(locks).toContainValues(["n1", "n2"].map((nodeId) => volumeLock({ nodeId, name: "data" })));
});

test("a retirement's plan refuses a volume that mounts a device", async () => {
  const { view, nodeOf } = await saved({ device: "separate" }, 2);
  const { moves, problems } = planRetirement(
    view,
    view.node(nodeOf(1) ?? "") ?? expect.unreachable(),
    0,
  );
  expect([moves, problems]).toEqual([[], [expect.stringContaining("volume data mounts a device")]]);
});

test("--all offers to repeat a failed restore only for its slot, because the others may have their own disks", async () => {
  const cluster = await saved({ replicas: 2, device: "network" });
  const repair = breakRestores(cluster);
  await cluster.restore({ slotKey: "1" });
  repair();
  expect(await cluster.restore({ isLostOnly: true })).toEqual({
    problems: [expect.stringContaining("repeat the restore (shoal volume restore db --slot 1 ")],
  });
  const { result } = await cluster.restore({ slotKey: "1" });
  expect(result).toContain("db.1: restored");
  expect(result).not.toContain("db.2: restored");
});

test("shared storage stays closed when the incomplete volume is pruned", async () => {
  const cluster = await saved({ device: "shared" }, 2);
  const { node } = elsewhere(cluster);
  breakRestores(cluster);
  await cluster.restore(elsewhere(cluster));
  const report = { volumes: [], listedAfter: cluster.view.index, deleted: ["data"] };
  cluster.apply(planVolumeReport(cluster.view, node, report, { newId: "new", nowMs: 0 }).actions);
  const copy = cluster.view.volume(`${node.id}.data`) ?? expect.unreachable();
  expect(removalRisk(cluster.view, copy)).toContain("partial files");
});

test("a restore names a task that it could not stop even if its node is back by the end", async () => {
  const cluster = await saved({
    replicas: 2,
    device: "shared",
    labels: { "shoal.stateful": "true" },
  });
  const away = cluster.nodeOf(2) ?? "";
  cluster.setState(away, "down");
  cluster.hooks.onJob = () => cluster.setState(away, "ready");
  expect((await cluster.restore({ slotKey: "1" })).result).toContain("db.2 could not be stopped");
});

test("replacing a member with a local directory leaves the others running", async () => {
  const cluster = await saved(
    { replicas: 2, device: "separate", labels: { "shoal.stateful": "true" } },
    3,
  );
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  const seen: boolean[] = [];
  cluster.hooks.onJob = () => void seen.push(runningSlots(cluster).includes(2));
  expect((await cluster.restore({ isLostOnly: true })).result).toStartWith("done");
  expect(seen).toEqual([true, true]);
});

test("--all leaves shared storage alone that another slot's restore has repaired", async () => {
  const cluster = await saved({
    replicas: 2,
    device: "shared",
    labels: { "shoal.stateful": "true" },
  });
  const repair = breakRestores(cluster);
  await cluster.restore({ slotKey: "2" });
  repair();
  await cluster.restore({ slotKey: "1" });
  expect(await cluster.restore({ isLostOnly: true })).toEqual({
    problems: [expect.stringContaining('keep it with "shoal volume accept')],
  });
});

test("a restore in place succeeds although its node is paused meanwhile", async () => {
  const cluster = await saved({}, 2);
  const home = cluster.nodeOf(1) ?? "";
  cluster.hooks.onJob = () => cluster.setAvailability(home, "pause");
  expect((await cluster.restore()).result).toStartWith("done");
  cluster.setAvailability(home, "active");
  expect(cluster.rowsOf(1)).toEqual(["saved"]);
});

test("going on with the files of a failed restore expires no earlier snapshot", async () => {
  const cluster = await saved({ device: "shared", labels: { "shoal.backup.keep": "last=1" } }, 2);
  const target = elsewhere(cluster);
  breakRestores(cluster);
  await cluster.restore(target);
  cluster.deleteCopy(target.node.id);
  cluster.rowsOf(1)?.splice(0);
  expect(await cluster.backUp()).toStartWith("done");
  const files = cluster.repository.filter(({ tags }) => tags.includes("kind=files"));
  expect(files.map(({ rows }) => rows)).toEqual([["saved"], []]);
});

test("after a failover on a device, the failing backup first offers to keep the data", async () => {
  const cluster = await saved({ device: "shared" }, 2);
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  expect(await cluster.backUp()).toMatch(/shoal volume accept.*shoal volume restore/);
});

test("a volume inside the restored directory counts as lost afterwards only if it did before", async () => {
  const cluster = await saved({ device: "shared" });
  const directory = { path: "/srv/sub", id: "sub", parents: ["all"], isLocal: true };
  const marker = { copy: "c", generation: 3, epoch: 1 };
  const users = [{ serviceName: "uploads", slot: 1 }];
  const object = {
    id: "n9.sub",
    nodeId: "n9",
    name: "sub",
    hostname: "n9",
    users,
    directory,
    marker,
  };
  cluster.apply([{ type: "create", table: "volume", object: { ...object, hasDevice: true } }]);
  const lose = (loss: "other" | "older") =>
    cluster.apply([{ type: "update", table: "volume", id: "n9.sub", set: { marker, loss } }]);
  cluster.hooks.onJob = () => lose("other");
  await cluster.restore();
  expect(cluster.view.volume("n9.sub")).not.toContainAnyKeys(["marker", "loss"]);

  cluster.hooks.onJob = () => {};
  lose("older");
  await cluster.restore();
  expect(cluster.view.volume("n9.sub")).toMatchObject({ marker, loss: "older" });
});

test("--all names the restore that reopens the storage once the failed one's slot is gone", async () => {
  const cluster = await saved({ replicas: 2, device: "network" }, 3);
  const repair = breakRestores(cluster);
  await cluster.restore({ slotKey: "2" });
  repair();
  cluster.scale(1);
  expect(await cluster.restore({ isLostOnly: true })).toEqual({
    problems: [expect.stringContaining("shoal volume restore db --slot 1")],
  });
  await cluster.restore({ slotKey: "1" });
  expect([runningSlots(cluster), cluster.rowsOf(1)]).toEqual([[1], ["saved"]]);
});

test("the latest snapshot of a local directory continues its history on another node", async () => {
  const labels = { "shoal.stateful": "true", "shoal.backup.keep": "last=1" };
  const cluster = await saved({ device: "separate", labels }, 2);
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  await cluster.restore({ isLostOnly: true });
  expect(await cluster.backUp()).toStartWith("done");
  expect(cluster.repository.map(({ rows }) => rows)).toEqual([["saved"]]);
});

test("the warning about a volume's node allows for a device that the nodes share", async () => {
  const { view, nodeOf, setState } = await saved({ device: "network" });
  setState(nodeOf(1) ?? "", "down");
  expect(volumeWarnings(view, view.service("db")?.spec ?? expect.unreachable())).toEqual([
    expect.stringContaining("start without that data, unless the nodes share its device"),
  ]);
});

test("a restore that ends after its preparation still names the target's previous content", async () => {
  const cluster = await saved({}, 2);
  expect((await cluster.restore(elsewhere(cluster))).result).toStartWith("done");
  const wish = elsewhere(cluster);
  const { id } = cluster.view.serviceByName("db") ?? expect.unreachable();
  cluster.hooks.onJob = ({ type }) => {
    if (type === "prepare-restore") cluster.apply([{ type: "remove", table: "service", id }]);
  };
  expect((await cluster.restore(wish)).result).toContain("the service has been removed");
  const copy = cluster.view.volumesByName("data").find((it) => it.nodeId === wish.node.id);
  const safety = cluster.repository.at(-1) ?? expect.unreachable();
  expect(safety.tags).toContain("kind=before-restore");
  expect(repeatAdvice(copy ?? expect.unreachable())).toEndWith(`--snapshot ${shortId(safety.id)})`);
});
