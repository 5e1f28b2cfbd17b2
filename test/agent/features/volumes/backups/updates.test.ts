/** During a canary or a paused update, each slot has the volumes of its own version. */
import { expect, test } from "bun:test";
import { findUndecided } from "../../../../../core/inventory/undecided.ts";
import { usersProblem } from "../../../../../core/operations/move-request.ts";
import { specChange } from "../../../../../core/orchestrator/spec-change.ts";
import { handOver, repinSlots } from "../../../../../core/operations/hand-over.ts";
import { runningServiceOf, serviceOfSlot } from "../../../../../core/orchestrator/slot-version.ts";
import { aBackupCluster, type BackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { runningTasks } from "../../../../fixtures/cluster.ts";

const STATEFUL = { replicas: 2, labels: { "shoal.stateful": "true" } };
const OTHER_VOLUMES = [[["other"]], [[]]];

const serviceOf = ({ view }: BackupCluster) => view.service("db") ?? expect.unreachable();

/** Starts a canary of one task that mounts `names` instead of the volume `data`. */
function startCanary(cluster: BackupCluster, names: string[], Target = "/data"): void {
  const service = serviceOf(cluster);
  const spec = structuredClone(service.spec);
  spec.TaskTemplate.ContainerSpec.Mounts = names.map((Source) => ({
    Type: "volume",
    Source,
    Target,
  }));
  const options = { nowMs: service.updatedAtMs, canaryTasks: 1 };
  const change = specChange(cluster.view, service, spec, options);
  cluster.apply([{ type: "update", table: "service", id: "db", ...change }]);
  cluster.settle();
  expect(serviceOf(cluster).canary).toBeDefined();
}

const stableTasks = (cluster: BackupCluster) =>
  runningTasks(cluster.view, "db").filter((it) => it.specVersion < serviceOf(cluster).specVersion);

const moveOf = ({ nodeOf }: BackupCluster, slot: number) => ({
  sourceId: nodeOf(slot) ?? expect.unreachable(),
  targetId: "n3",
  names: ["data"],
});

test.each(OTHER_VOLUMES)(
  "during a canary with the volumes %j, the other slots keep their own",
  async (names) => {
    const cluster = aBackupCluster(STATEFUL, 3);
    cluster.write(1, "a");
    startCanary(cluster, names);
    expect(await cluster.backUp({ only: "1" })).toStartWith("done");
    expect(cluster.repository.at(-1)?.tags).toContain("volume=data");
    expect((await cluster.restore({ slotKey: "1" })).result).toStartWith("done");
    expect(repinSlots(cluster.view, moveOf(cluster, 1))).toMatchObject([
      { set: { slots: { 1: { nodeId: "n3" } } } },
    ]);
    expect(repinSlots(cluster.view, moveOf(cluster, 2))).toEqual([]);
  },
);

test.each(OTHER_VOLUMES)(
  "during a canary with the volumes %j, a failover of an old task raises the alert",
  (names) => {
    const cluster = aBackupCluster({ replicas: 2 }, 3);
    startCanary(cluster, names);
    cluster.setState(stableTasks(cluster)[0]?.nodeId ?? "", "down");
    expect(findUndecided(cluster.view, cluster.view.volumes())).toMatchObject([
      { text: expect.stringContaining("left data behind in volume data") },
    ]);
  },
);

test("during a canary, the old tasks on one copy all own its snapshot", async () => {
  const cluster = aBackupCluster({ replicas: 3 }, 1);
  startCanary(cluster, []);
  await cluster.backUp();
  const slots = stableTasks(cluster).map(({ slot }) => slot);
  expect(cluster.repository.at(-1)?.tags).toContain(
    `owners=${slots.sort((a, b) => a - b).join("~")}`,
  );
});

test("during the canary of a global service, the version follows the node", () => {
  const cluster = aBackupCluster({ isGlobal: true }, 2);
  startCanary(cluster, ["other"]);
  const tasks = runningTasks(cluster.view, "db");
  expect(stableTasks(cluster)).toHaveLength(1);
  for (const find of [serviceOfSlot, runningServiceOf])
    for (const task of tasks)
      expect(find(cluster.view, serviceOf(cluster), task).spec.TaskTemplate).toEqual(task.spec);
});

test("while an update is paused, a backup saves what the task mounts, and a move would not be followed", async () => {
  const cluster = aBackupCluster(STATEFUL, 3);
  const { view } = cluster;
  startCanary(cluster, ["other"]);
  const status = serviceOf(cluster).updateStatus ?? expect.unreachable();
  const set = { updateStatus: { ...status, state: "paused" as const } };
  cluster.apply([{ type: "update", table: "service", id: "db", set, unset: ["canary"] }]);
  cluster.settle();
  expect(await cluster.backUp({ only: "1" })).toStartWith("done");
  expect(cluster.repository.at(-1)?.tags).toContain("volume=data");
  const nodeOf = (id = "") => view.node(id) ?? expect.unreachable();
  const move = { source: nodeOf(cluster.nodeOf(1)), target: nodeOf("n3"), volumes: ["data"] };
  expect(usersProblem(view, { ...move, nowMs: 0 })).toContain("finish or roll back");
});

test("a backup does not stop a task that a paused update would replace", async () => {
  const labels = { ...STATEFUL.labels, "shoal.backup.stop": "true" };
  const cluster = aBackupCluster({ ...STATEFUL, labels }, 3);
  startCanary(cluster, ["other"]);
  const status = serviceOf(cluster).updateStatus ?? expect.unreachable();
  const set = { updateStatus: { ...status, state: "paused" as const } };
  cluster.apply([{ type: "update", table: "service", id: "db", set }]);
  expect(await cluster.backUp({ only: "1" })).toStartWith("done");
  cluster.apply([{ type: "update", table: "service", id: "db", set, unset: ["canary"] }]);
  const serving = stableTasks(cluster);
  expect(await cluster.backUp({ only: "1" })).toMatch(/^failed.*update of db is paused/);
  expect(stableTasks(cluster)).toEqual(serving);
});

test("neither a restore nor a move stops a task that a paused update would replace", async () => {
  const cluster = aBackupCluster(STATEFUL, 3);
  await cluster.backUp();
  startCanary(cluster, ["data"], "/elsewhere");
  const status = serviceOf(cluster).updateStatus ?? expect.unreachable();
  const set = { updateStatus: { ...status, state: "paused" as const } };
  cluster.apply([{ type: "update", table: "service", id: "db", set, unset: ["canary"] }]);
  expect((await cluster.restore({ slotKey: "1" })).result).toMatch(
    /^failed.*update of db is paused/,
  );
  expect((await cluster.restore({ slotKey: "2" })).result).toStartWith("done");
  const nodeOf = (id = "") => cluster.view.node(id) ?? expect.unreachable();
  const move = { source: nodeOf(cluster.nodeOf(1)), target: nodeOf("n3"), volumes: ["data"] };
  expect(usersProblem(cluster.view, { ...move, nowMs: 0 })).toContain("update of db is paused");
});

test("--all says that it cannot restore a volume that was added since the last backup", async () => {
  const cluster = aBackupCluster({ ...STATEFUL, replicas: 1 }, 2);
  await cluster.backUp();
  const nodeId = cluster.nodeOf(1) ?? expect.unreachable();
  const spec = structuredClone(serviceOf(cluster).spec);
  spec.TaskTemplate.ContainerSpec.Mounts?.push({
    Type: "volume",
    Source: "added",
    Target: "/added",
  });
  cluster.apply([{ type: "update", table: "service", id: "db", set: { spec } }]);
  cluster.setState(nodeId, "down");
  const users = [{ serviceName: "db", slot: 1 }];
  const object = { id: `${nodeId}.added`, nodeId, name: "added", hostname: nodeId, users };
  cluster.apply([{ type: "create", table: "volume", object }]);
  const { problems, result } = await cluster.restore({ isLostOnly: true });
  expect(result).toStartWith("done");
  expect(problems).toEqual([expect.stringContaining("no snapshot of db.1 has volume added")]);
});

test("a backup stops no task while a restored state would not start it again", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.backup.stop": "true" } });
  const serving = runningTasks(cluster.view, "db");
  const set = { hasUnknownWriters: true as const };
  cluster.apply([{ type: "update", table: "node", id: "n2", set }]);
  expect(await cluster.backUp()).toMatch(/^failed.*not stopped.*waiting for node/);
  expect(runningTasks(cluster.view, "db")).toEqual(serving);
});

test("--all does not advise the old copy of a move while the node of the new one is only unknown", async () => {
  const cluster = aBackupCluster({ ...STATEFUL, replicas: 1 }, 2);
  await cluster.backUp();
  const sourceId = cluster.nodeOf(1) ?? expect.unreachable();
  const target = cluster.view.node(sourceId === "n1" ? "n2" : "n1") ?? expect.unreachable();
  cluster.apply(handOver(cluster.view, { sourceId, target, names: ["data"], newId: "moved" }));
  cluster.settle();
  cluster.setState(target.id, "unknown");
  const { problems } = await cluster.restore({ isLostOnly: true });
  expect(problems).toEqual([expect.stringContaining("so its data may be intact")]);
});
