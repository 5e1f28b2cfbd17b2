/** Retention while another service's dump writes to the same repository. */
import { expect, test } from "bun:test";
import { volumeLock } from "../../../../../core/objects/operation.ts";
import type { StoreAction } from "../../../../../core/store/action.ts";
import { aServiceSpec } from "../../../../fixtures/cluster.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { policyOf } from "../../../../fixtures/backups.ts";

/** Two slots with a snapshot each, and a silent dump of another service. */
async function duringDump() {
  const cluster = aBackupCluster({ replicas: 2, labels: { "shoal.backup.keep": "last=1" } });
  await cluster.backUp();
  const policy = policyOf(cluster.view.service("db") ?? expect.unreachable());
  const start = (id: string, serviceId: string, more: object, locks: string[] = []) => {
    const details = {
      kind: "backup" as const,
      serviceId,
      serviceName: serviceId,
      policy,
      results: [],
    };
    const rest = { title: id, state: "running" as const, message: "", locks, fenced: [] };
    const object = { id, details: { ...details, ...more }, ...rest };
    cluster.apply([{ type: "create", table: "operation", object }]);
  };
  start("dump", "other", { current: {} });
  return { ...cluster, start };
}

const END_DUMP: StoreAction = {
  type: "update",
  table: "operation",
  id: "dump",
  set: { state: "done" },
};

test("a manual backup does not wait, and says that it has kept old snapshots", async () => {
  const { backUp, repository, timeouts } = await duringDump();
  expect(await backUp()).toMatch(/^done.*another dump is still running/);
  expect([repository.length, timeouts]).toEqual([4, []]);
});

test.each(["restore", "verify"])("a backup expires nothing while a %s waits", async (kind) => {
  const { backUp, repository, apply, start } = await duringDump();
  apply([END_DUMP]);
  start("reader", "db", { kind, pending: [] });
  expect(await backUp()).toMatch(/^done.*a restore may need one/);
  expect(repository).toHaveLength(4);
});

test("a scheduled backup saves all slots at once, and removes old snapshots after the dump", async () => {
  const { backUp, repository, hooks, apply, view } = await duringDump();
  const seen: unknown[] = [];
  hooks.onWait = () => {
    const { locks } =
      view.operations().find((it) => it.state === "running" && it.id !== "dump") ?? {};
    seen.push(repository.length, locks);
    apply([END_DUMP]);
  };
  const result = await backUp({ isScheduled: true }, ["forget"]);
  expect(result).toStartWith("done");
  expect(result).not.toContain("another dump");
  expect([...seen, repository.length]).toEqual([4, ["retention/db"], 2]);
});

/** Another service's dump of the same volume has fallen silent. */
function withSilentDump(labels: Record<string, string>) {
  const cluster = aBackupCluster({ labels });
  const policy = policyOf(cluster.view.service("db") ?? expect.unreachable());
  const subject = { serviceId: "other", serviceName: "other", policy, results: [] };
  const details = { kind: "backup" as const, ...subject, sharesVolumes: true as const };
  const locks = [volumeLock({ nodeId: "n1", name: "data" })];
  const rest = { title: "dump", state: "running" as const, message: "", locks, fenced: [] };
  cluster.apply([{ type: "create", table: "operation", object: { id: "dump", details, ...rest } }]);
  const seen: unknown[] = [];
  cluster.hooks.onWait = () => {
    if (cluster.view.operation("dump")?.state !== "running") return;
    seen.push(cluster.nodeOf(1), cluster.repository.length);
    cluster.apply([END_DUMP]);
  };
  return { ...cluster, seen, rest };
}

test("a backup that stops its task waits for a silent dump of the volume", async () => {
  const { backUp, seen } = withSilentDump({ "shoal.backup.stop": "true" });
  expect(await backUp()).toStartWith("done");
  expect(seen).toEqual(["n1", 0]);
});

test("another backup passes a silent dump, but no other operation gets the volume", async () => {
  const { backUp, seen, apply, rest } = withSilentDump({});
  expect(await backUp()).toStartWith("done");
  expect(seen).toEqual([]);
  const details = { kind: "removal" as const, nodeId: "n1", name: "data" };
  const object = { id: "removal", details, ...rest };
  expect(() => apply([{ type: "create", table: "operation", object }])).toThrow("Refused");
});

test("a dump that waits for a running task lets others use the repository", async () => {
  const labels = { "shoal.backup.dump": "pg_dumpall" };
  const { backUp, hooks, view, apply } = aBackupCluster({ labels });
  const [{ id, nodeId = "" } = expect.unreachable()] = view.tasksByService("db");
  const status = { state: "failed", message: "", atMs: 0 } as const;
  hooks.onJob = () => apply([{ type: "task-status", id, nodeId, status }]);
  const seen: boolean[] = [];
  hooks.onWait = () => {
    const locks = view.operations().flatMap((it) => it.locks);
    seen.push(locks.some((it) => it.startsWith("repository/")));
  };
  expect(await backUp()).toContain("the dump needs a running task");
  expect(seen).toEqual([true, false]);
});

test("a task whose image has left its data directory is not dumped", async () => {
  const { backUp, view, apply } = aBackupCluster({ labels: { "shoal.backup.dump": "pg_dumpall" } });
  const [{ id, status } = expect.unreachable()] = view.tasksByService("db");
  const leftData = { text: "the image sets PGDATA to /pg/18", setting: "PGDATA=/pg/18" };
  apply([
    {
      type: "update",
      table: "task",
      id,
      set: { status: { ...status, container: { id: "c", pid: 1, exitCode: 0 }, leftData } },
    },
  ]);
  expect(await backUp()).toMatch(/^failed.*--env-add PGDATA=\/pg\/18 db/);
});

test("the service's next backup ends the wait", async () => {
  const { backUp, repository, hooks, timeouts, start } = await duringDump();
  hooks.onWait = () => start("next", "db", {}, ["backup/db"]);
  expect(await backUp({ isScheduled: true })).toMatch(/^done.*another dump is still running/);
  expect([repository.length, timeouts]).toEqual([4, []]);
});

test.each([
  ["before", 3],
  ["only after", 2],
])(
  "a node of 0.3.0 that has lost its disk expires nothing by a backup %s its upgrade",
  async (_when, count) => {
    const cluster = aBackupCluster({ labels: { "shoal.backup.keep": "last=1" } }, 1);
    const setLevel = (level: number) => {
      cluster.apply([{ type: "update", table: "node", id: "n1", set: { level } }]);
      cluster.settle();
    };
    cluster.write(1, "row");
    await cluster.backUp();
    setLevel(3);
    cluster.rowsOf(1)?.splice(0);
    if (count === 3) expect(await cluster.backUp()).toMatch(/^done.*old snapshots stay/);
    setLevel(4);
    for (const _ of [1, 2]) expect(await cluster.backUp()).toStartWith("done");
    expect(cluster.repository).toHaveLength(count);
    expect(cluster.repository[0]?.rows).toEqual(["row"]);
  },
);

test("two clusters that continue the same data neither expire nor restore each other's snapshots", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.backup.keep": "last=1" } }, 1);
  const { repository, backUp, restore } = cluster;
  await backUp();
  const own = repository[0] ?? expect.unreachable();
  const tags = own.tags.map((tag) => (tag.startsWith("cluster=") ? "cluster=other" : tag));
  repository.push({ ...own, id: "f".repeat(64), atMs: own.atMs + 0.5, tags });
  await expect(restore()).rejects.toThrow("is of another cluster");
  for (const _ of [1, 2]) expect(await backUp()).toStartWith("done");
  expect(repository).toHaveLength(3);
});

test("a slot whose node is gone is restored although the state is older than its snapshot's history", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } }, 1);
  const update = (id: string) =>
    cluster.apply([
      { type: "update", table: "volume", id: "n1.data", set: { data: { id, epoch: 1 } } },
    ]);
  await cluster.backUp();
  const { lastBackup } = cluster.view.volume("n1.data") ?? expect.unreachable();
  const known = cluster.view.volume("n1.data")?.data?.id ?? "";
  update("later");
  cluster.write(1, "row");
  await cluster.backUp({ isForced: true });
  update(known);
  cluster.apply([
    { type: "update", table: "volume", id: "n1.data", set: { ...(lastBackup && { lastBackup }) } },
  ]);
  cluster.setState("n1", "down");
  cluster.setAvailability("n2", "active");
  expect((await cluster.restore({ isLostOnly: true })).result).toStartWith("done");
  expect([cluster.nodeOf(1), cluster.rowsOf(1)]).toEqual(["n2", ["row"]]);
});

test("a dump from another host directory expires none from the former one", async () => {
  const labels = { "shoal.backup.keep": "last=1", "shoal.backup.dump": "pg_dumpall" };
  const { backUp, repository, hooks, view, apply } = aBackupCluster({ labels });
  const [{ id, nodeId = "", status } = expect.unreachable()] = view.tasks();
  const container = { id: "c".repeat(12), pid: 1, exitCode: 0 };
  apply([{ type: "task-status", id, nodeId, status: { ...status, container } }]);
  const counts: number[] = [];
  for (const directories of ["disk", "disk", "mount-point", "mount-point"]) {
    hooks.directories = () => directories;
    expect(await backUp()).toStartWith("done");
    counts.push(repository.length);
  }
  expect(counts).toEqual([1, 1, 2, 2]);
});

test("a cluster that has gone back together with its disk expires none of the later snapshots", async () => {
  const { backUp, repository, view, apply } = aBackupCluster({
    labels: { "shoal.backup.keep": "last=1" },
  });
  await backUp();
  const { lastBackup = expect.unreachable() } = view.volume("n1.data") ?? {};
  await backUp();
  const later = repository.map(({ id }) => id);
  apply([
    { type: "update", table: "volume", id: "n1.data", set: { lastBackup } },
    ...view.operations().map(({ id }): StoreAction => ({ type: "remove", table: "operation", id })),
  ]);
  expect(await backUp()).toMatch(/^done.*has no record of 00000004/);
  expect(await backUp()).not.toContain("no record");
  expect(repository.map(({ id }) => id)).toEqual([...later, expect.any(String)]);
});

test("the dumps of another service's database follow that one's data", async () => {
  const stack = { "com.docker.stack.namespace": "app" };
  const labels = {
    ...stack,
    "shoal.backup.keep": "last=1",
    "shoal.backup.dump": "pg_dumpall -h pg",
  };
  const { backUp, repository, view, apply } = aBackupCluster({ labels });
  const { id, nodeId = "", status } = view.tasksByService("db")[0] ?? expect.unreachable();
  apply([
    {
      type: "task-status",
      id,
      nodeId,
      status: { ...status, container: { id: "c", pid: 1, exitCode: 0 } },
    },
  ]);
  const { spec: key } = view.secret("key") ?? expect.unreachable();
  apply([{ type: "update", table: "secret", id: "key", set: { spec: { ...key, Labels: stack } } }]);
  const spec = aServiceSpec("app_pg", { replicas: 0, labels: stack });
  spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source: "pg", Target: "/pg" }];
  const user = { serviceName: "app_pg", slot: 1 };
  const copyOn = (node: string): StoreAction => ({
    type: "create",
    table: "volume",
    object: {
      id: `${node}.pg`,
      nodeId: node,
      name: "pg",
      hostname: node,
      users: [user],
      data: { id: node, epoch: 1 },
    },
  });
  const leave = (more: object): StoreAction => ({
    type: "update",
    table: "volume",
    id: "n3.pg",
    set: { users: [{ ...user, hasLeft: true, ...more }] },
  });
  apply([{ type: "create", table: "service", object: { id: "pg", spec } }, copyOn("n3")]);
  for (const _ of [1, 2]) expect(await backUp()).toStartWith("done");
  expect(repository).toHaveLength(1);
  apply([copyOn("n4"), leave({})]);
  expect(await backUp()).toContain("the dump reads service app_pg, but app_pg.1 left data behind");
  apply([leave({ isAccepted: true })]);
  expect(await backUp()).toStartWith("done");
  expect(repository).toHaveLength(2);
});
