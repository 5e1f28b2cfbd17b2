/** Backups and restores of a service whose spec or nodes have changed between two snapshots. */
import { restoreQuery } from "../../../../../agent/features/volumes/backups/former-names.ts";
import { expect, test } from "bun:test";
import { reasonOf, refusal } from "../../../../../core/errors.ts";
import type { ServiceSpec } from "../../../../../core/objects/service.ts";
import type { VolumeUser } from "../../../../../core/objects/volume.ts";
import { specChange } from "../../../../../core/orchestrator/spec-change.ts";
import { planAcceptance, unacceptedBeside } from "../../../../../core/inventory/choose-copy.ts";
import { handOver } from "../../../../../core/operations/hand-over.ts";
import { findUndecided } from "../../../../../core/inventory/undecided.ts";
import { volumeObstacles } from "../../../../../core/placement/volume-obstacles.ts";
import { nextTaskOf } from "../../../../../core/volumes/task-volumes.ts";
import { describeLoss } from "../../../../../core/volumes/loss.ts";
import { aBackupCluster, type BackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aBackedUpService } from "../../../../fixtures/backups.ts";
import { runningTasks } from "../../../../fixtures/cluster.ts";

const DUMPS = {
  labels: { "shoal.backup.dump": 'dump -p "$DB_PASSWORD" "$DB"', "shoal.backup.keep": "last=1" },
};
type Container = ServiceSpec["TaskTemplate"]["ContainerSpec"];

function update(cluster: BackupCluster, fields: Partial<Container>): void {
  const service = cluster.view.service("db") ?? expect.unreachable();
  const spec = structuredClone(service.spec);
  Object.assign(spec.TaskTemplate.ContainerSpec, fields);
  const change = specChange(cluster.view, service, spec, { nowMs: service.updatedAtMs });
  cluster.apply([{ type: "update", table: "service", id: "db", ...change }]);
  cluster.settle();
}

/** The fixture's tasks have no container, which a dump waits for. */
function aDumpCluster(): BackupCluster {
  const cluster = aBackupCluster(DUMPS);
  cluster.hooks.onWait = () => {
    for (const { id, nodeId = "", status } of runningTasks(cluster.view, "db")) {
      const container = { id, pid: 1, exitCode: 0 };
      cluster.apply([{ type: "task-status", id, nodeId, status: { ...status, container } }]);
    }
  };
  return cluster;
}

const mounting = (...names: string[]) => ({
  Mounts: names.map((Source) => ({ Type: "volume", Source, Target: `/${Source}` })),
});

test.each<[Partial<Container>, number]>([
  [{ Mounts: [{ Type: "volume", Source: "data", Target: "/typo" }] }, 2],
  [{ Env: ["PGDATA=/elsewhere"] }, 2],
  [{ Args: ["mysqld", "--datadir=/other"] }, 2],
  [{ Env: ["DB=other"] }, 2],
  [{ Env: ["PGDATABASE=other"] }, 2],
  [{ Env: ["LOG_LEVEL=debug", "DB_PASSWORD=new"], Image: "db:2" }, 1],
])("after the change %j, %d dumps are kept", async (fields, count) => {
  const cluster = aDumpCluster();
  expect(await cluster.backUp()).toStartWith("done");
  update(cluster, fields);
  expect(await cluster.backUp()).toStartWith("done");
  expect(cluster.repository).toHaveLength(count);
});

test("a dump keeps its repository and history although another service saves its volume's files", async () => {
  const cluster = aDumpCluster();
  const { view, apply, repository, hooks, backUp } = cluster;
  const part = (Subpath: string) => [
    { Type: "volume", Source: "data", Target: "/data", VolumeOptions: { Subpath } },
  ];
  update(cluster, { Mounts: part("db") });
  const { spec } = aBackedUpService({ replicas: 0 });
  spec.TaskTemplate.ContainerSpec.Mounts = part("web");
  apply([
    { type: "create", table: "service", object: { id: "web", spec: { ...spec, Name: "web" } } },
  ]);
  const mustExist: unknown[] = [];
  hooks.onJob = (job) => {
    if (job.type === "list") mustExist.push(job.mustExist === true);
  };
  const counts: number[] = [];
  const save = async () => {
    expect(await backUp()).toStartWith("done");
    apply(view.operations().map(({ id }) => ({ type: "remove", table: "operation", id })));
    counts.push(repository.length);
    return view.volume("n1.data")?.dump ?? expect.unreachable();
  };
  const dump = await save();
  await save();
  // The cluster goes back to the first dump.
  apply([{ type: "update", table: "volume", id: "n1.data", set: { dump } }]);
  await save();
  expect([mustExist, counts]).toEqual([
    [false, true, true],
    [1, 1, 2],
  ]);
});

test("no dump is saved of a task that has got another volume during the backup", async () => {
  const cluster = aDumpCluster();
  await cluster.backUp();
  const before = [...cluster.repository];
  cluster.hooks.onJob = ({ type }) => {
    if (type === "list") update(cluster, mounting("other"));
  };
  expect(await cluster.backUp()).toContain("mounts have changed");
  expect(cluster.repository).toEqual(before);
});

test("a restore does not skip a volume that only an earlier snapshot has", async () => {
  const cluster = aBackupCluster({});
  update(cluster, mounting("data", "logs"));
  cluster.write(1, "a");
  await cluster.backUp();
  const [first = expect.unreachable()] = cluster.repository;
  const tags = first.tags.filter((it) => !/^(volume=data|data=data)/.test(it));
  cluster.repository.push({ ...first, id: "f".repeat(64), atMs: first.atMs + 1, tags });
  const advice = `--snapshot ${first.id.slice(0, 8)}`;
  expect(await cluster.restore().catch(String)).toContain('"shoal volume restore data --slot 1"');
  expect((await cluster.restore({ volume: "data" })).result).toStartWith("done");
  cluster.setState("n1", "down");
  expect((await cluster.restore({ isLostOnly: true })).problems.join()).toContain(advice);
});

test("the backup of a global service saves the ready nodes, and fails for the others", async () => {
  const cluster = aBackupCluster({ isGlobal: true }, 2);
  cluster.setState("n2", "down");
  expect(await cluster.backUp()).toMatch(/^failed: db.host-n2: .*down.*db.host-n1: saved/);
  cluster.setAvailability("n2", "drain");
  expect(await cluster.backUp()).toStartWith("done");
});

test("the advice about a lost volume names the dump and its age before it gives up the data", () => {
  const lastBackup = { atMs: 1, snapshotId: "4f2a91c0" };
  const copy = { name: "data", hostname: "h1", loss: "missing", lastBackup } as const;
  expect(describeLoss(copy, aBackedUpService(DUMPS).spec, 7_200_001).fix).toMatch(
    /4f2a91c0, 2 hours old.*restore db --all --load COMMAND.*shoal volume accept data/,
  );
});

test.each([
  ["another volume", "1", ["data2"], false],
  ["a volume that had no user yet", "1", ["unused"], false],
  ["a second volume", "1", ["data", "extra"], true],
  ["a further slot", "2", ["data-2"], true],
])(
  "--all names %s that only a later version has saved",
  async (_title, slot, names, isRestored) => {
    const cluster = aBackupCluster({});
    cluster.reported.push("unused");
    cluster.write(1, "a");
    await cluster.backUp();
    const [first = expect.unreachable()] = cluster.repository;
    const tags = [
      ...first.tags.filter((it) => !/^(volume|slot|owners|operation)=/.test(it)),
      "operation=later",
      `slot=${slot}`,
      ...names.map((it) => `volume=${it}`),
    ];
    cluster.repository.push({ ...first, id: "f".repeat(64), atMs: first.atMs + 3_600_000, tags });
    cluster.setState("n1", "down");
    cluster.setAvailability("n2", "active");
    const { problems, result } = await cluster.restore({ isLostOnly: true });
    expect([problems, result !== undefined]).toEqual([
      [expect.stringContaining(`volume ${names.at(-1)} as snapshot ffffffff`)],
      isRestored,
    ]);
  },
);

test("a recovery lists the snapshots of a global service's volumes before it has a task", () => {
  const cluster = aBackupCluster({ isGlobal: true }, 1);
  cluster.setState("n1", "down");
  const query = restoreQuery(cluster.view, cluster.view.service("db") ?? expect.unreachable());
  expect(query.alternatives).toEqual([["shoal", "volume=data"]]);
});

test("the loss of an accepted copy points to the snapshots of the earlier data", async () => {
  const cluster = aBackupCluster({}, 2);
  const { view } = cluster;
  await cluster.backUp();
  const nodeId = cluster.nodeOf(1) ?? "";
  cluster.setState(nodeId, "down");
  const accepted = structuredClone(view.volumes());
  for (const copy of accepted) delete copy.lastBackup;
  const pointer = `"shoal volume snapshots db" for the restore's option --snapshot`;
  const own = accepted.find((it) => it.nodeId === nodeId) ?? expect.unreachable();
  expect(describeLoss({ ...own, loss: "missing" }, view.service("db")?.spec).fix).toContain(
    pointer,
  );
  expect(findUndecided(view, accepted)[0]?.fix).toContain(pointer);
});

test("a restore that finds the node's disk full says what to do", async () => {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  cluster.hooks.onJob = ({ type }) => {
    if (type === "prepare-restore") throw refusal("ENOSPC: no space left on device, write");
  };
  expect((await cluster.restore()).result).toMatch(
    /disk of host-n1 is full.*free some space.*--node/,
  );
});

test("a restore takes back no volume that is intact, and both ways that it offers work", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  update(cluster, mounting("data", "logs"));
  await cluster.backUp();
  const set = { loss: "missing" as const };
  cluster.apply([{ type: "update", table: "volume", id: "n1.logs", set }]);
  const { problems, result } = await cluster.restore({ isLostOnly: true });
  expect([problems, result]).toEqual([
    [expect.stringMatching(/restore logs --slot 1.*restore db --slot 1/)],
    undefined,
  ]);
  const restored: string[] = [];
  cluster.hooks.onJob = (job) => {
    if (job.type === "restore") restored.push(job.volumes.map(({ name }) => name).join());
  };
  for (const node of [undefined, cluster.view.node("n1")])
    expect(await cluster.restore({ slotKey: "1", node }).catch(String)).toContain("is intact");
  const named = { slotKey: "1", snapshotRef: cluster.repository[0]?.id ?? "" };
  await cluster.restore({ ...named, volume: "logs" });
  cluster.apply([{ type: "update", table: "volume", id: "n1.logs", set }]);
  await cluster.restore(named);
  expect(restored).toEqual(["logs", "data,logs"]);
});

test("the advice for one replica's lost volume restores no other replica", async () => {
  const cluster = aBackupCluster({ replicas: 2, labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  const id = `${cluster.nodeOf(2)}.data`;
  cluster.setAvailability("n3", "active");
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  cluster.apply([{ type: "update", table: "volume", id, set: { loss: "missing" } }]);
  const [{ fix } = expect.unreachable()] = findUndecided(cluster.view, cluster.view.volumes());
  expect(fix).toContain('"shoal volume restore db --all --slot 2"');
  const { result } = await cluster.restore({ isLostOnly: true, slotKey: "2" });
  expect(result).toMatch(/^done: db\.2: restored[^;]*$/);
  expect(result).not.toContain("db.1");
  const unknown = cluster.restore({ isLostOnly: true, slotKey: "9" });
  expect(await unknown.catch(String)).toContain("has no slot 9");
});

test("no alert advises restoring a left copy's snapshot that the present copy has passed", async () => {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  const { view } = cluster;
  const { lastBackup = expect.unreachable() } = view.volume("n1.data") ?? {};
  cluster.setAvailability("n2", "active");
  cluster.setState("n1", "down");
  const fix = () => findUndecided(view, view.volumes())[0]?.fix;
  expect(fix()).toContain("restore its latest snapshot");
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set: { lastBackup } }]);
  expect(fix()).toContain('choose a snapshot from "shoal volume snapshots db"');
});

test("the alert after a failover offers the former disk even if that has gone back", () => {
  const cluster = aBackupCluster({});
  cluster.setAvailability("n2", "active");
  cluster.setState("n1", "down");
  cluster.setState("n1", "ready");
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set: { loss: "older" } }]);
  expect(findUndecided(cluster.view, cluster.view.volumes())[0]?.fix).toContain(
    "shoal volume accept data --node host-n1 --force",
  );
});

test("the advice for a copy that replicas share names the slot that has its snapshots", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  cluster.scale(2);
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set: { loss: "missing" } }]);
  const [{ fix } = expect.unreachable()] = findUndecided(cluster.view, cluster.view.volumes());
  expect(fix).toContain("--all --slot 1");
  expect((await cluster.restore({ isLostOnly: true, slotKey: "1" })).result).toStartWith("done");
});

test("a slot that returns to one of two moved volumes is advised to return to the other", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  const { view, apply } = cluster;
  cluster.reported.push("logs");
  update(cluster, mounting("data", "logs"));
  await cluster.backUp();
  cluster.setAvailability("n2", "active");
  const target = view.node("n2") ?? expect.unreachable();
  const names = ["data", "logs"];
  apply(handOver(view, { sourceId: "n1", target, names, newId: "moved", stamps: new Map() }));
  cluster.setState("n2", "down");
  const accept = (name: string) => {
    const copy = view.volume(`n1.${name}`) ?? expect.unreachable();
    const options = { newId: name, isForced: name === "data", isAllowed: () => true };
    const { actions, users } = planAcceptance(view, copy, options);
    const remaining = unacceptedBeside(view, copy, users).map((it) => it.name);
    apply(actions);
    cluster.settle();
    return remaining;
  };
  expect(accept("data")).toEqual(["logs"]);
  const advice = expect.stringContaining("shoal volume accept logs --node host-n1");
  expect(findUndecided(view, view.volumes()).map(({ fix }) => fix)).toEqual([advice]);
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([advice]);
  expect([accept("logs"), cluster.nodeOf(1)]).toEqual([[], "n1"]);
});

test("the advice for a lost volume that has its service's name selects the volume", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  cluster.reported.push("db");
  update(cluster, mounting("data", "db"));
  await cluster.backUp();
  cluster.apply([{ type: "update", table: "volume", id: "n1.db", set: { loss: "missing" } }]);
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringContaining('only what is lost, with "shoal volume restore volume:db --slot 1'),
  ]);
});

test("a named snapshot of another service may have further volumes", async () => {
  const cluster = aBackupCluster({});
  cluster.write(1, "a");
  await cluster.backUp();
  const [snapshot = expect.unreachable()] = cluster.repository;
  snapshot.tags = snapshot.tags.flatMap((tag) =>
    tag === "service=db" ? "service=old" : tag === "volume=data" ? [tag, "volume=cache"] : tag,
  );
  cluster.write(1, "b");
  expect((await cluster.restore({ snapshotRef: snapshot.id })).result).toStartWith("done");
  expect(cluster.rowsOf(1)).toEqual(["a"]);
});

test("after a failover, --all does not return to a snapshot that a user has undone", async () => {
  const cluster = aBackupCluster({});
  for (const row of ["good", "bad"]) {
    cluster.write(1, row);
    await cluster.backUp();
  }
  const [{ id } = expect.unreachable()] = cluster.repository;
  await cluster.restore({ snapshotRef: id });
  cluster.setAvailability("n2", "active");
  cluster.setState("n1", "down");
  expect(await cluster.restore({ isLostOnly: true })).toEqual({
    problems: [
      expect.stringContaining(
        `again with "shoal volume restore db --slot 1 --snapshot ${id.slice(0, 8)}"`,
      ),
    ],
  });
});

test("--all reports a failover from data that no snapshot has", async () => {
  const cluster = aBackupCluster({});
  cluster.write(1, "a");
  cluster.setAvailability("n2", "active");
  cluster.setState("n1", "down");
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringMatching(/^db.1 left data behind in volume data on host-n1, .* no snapshot/),
  ]);
});

/** Moves the volume from n1 to n2. */
function aMovedVolume(labels = {}) {
  const cluster = aBackupCluster({ labels });
  const { view, apply } = cluster;
  cluster.setAvailability("n2", "active");
  const target = view.node("n2") ?? expect.unreachable();
  apply(handOver(view, { sourceId: "n1", target, names: ["data"], newId: "m", stamps: new Map() }));
  return cluster;
}

test("no advice deletes the source of a move whose target is gone", () => {
  const { view, setState } = aMovedVolume({ "shoal.stateful": "true" });
  const task = nextTaskOf(view.service("db") ?? expect.unreachable(), 1);
  const fix = () => volumeObstacles(view, task)?.(view.node("n1") ?? expect.unreachable())?.fix;
  expect(fix()).toStartWith("delete that copy");
  setState("n2", "down");
  expect(fix()).toEndWith("return to this one (shoal volume accept data --node host-n1 --force)");
});

/** Adds a service `web` that mounts the volume, and lists it on a copy. Returns the slots that accepting n1 selects. */
function acceptedWith({ view, apply }: BackupCluster, id: string, entry: object): string[] {
  const { spec, version: _version, ...db } = view.service("db") ?? expect.unreachable();
  const users = [...(view.volume(id)?.users ?? []), { serviceName: "web", slot: 1, ...entry }];
  apply([
    {
      type: "create",
      table: "service",
      object: { ...db, id: "web", spec: { ...spec, Name: "web" } },
    },
    { type: "update", table: "volume", id, set: { users } },
  ]);
  const options = { newId: "new", isForced: true, isAllowed: () => true };
  const copy = view.volume("n1.data") ?? expect.unreachable();
  return planAcceptance(view, copy, options).users.map(({ serviceName }) => serviceName);
}

test("a service that has joined a moved volume returns with it to the source", () => {
  expect(acceptedWith(aMovedVolume(), "n2.data", {})).toEqual(["db", "web"]);
});

test("a slot that returns to its copy leaves a service alone whose departure was accepted", () => {
  const cluster = aBackupCluster({});
  cluster.setAvailability("n2", "active");
  cluster.setState("n1", "down");
  cluster.setState("n1", "ready");
  expect(acceptedWith(cluster, "n1.data", { hasLeft: true, isAccepted: true })).toEqual(["db"]);
});

test.each<[string, Parameters<typeof aBackupCluster>[0]]>([
  ["replicas that mount one name", { replicas: 2 }],
  ["a directory on a local disk", { device: "separate" }],
])("--all names the copy that a drain has left behind: %s", async (_title, options) => {
  const cluster = aBackupCluster(options);
  await cluster.backUp();
  const home = cluster.nodeOf(1) ?? expect.unreachable();
  cluster.setAvailability("n3", "active");
  cluster.setAvailability(home, "drain");
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringContaining(`accept data --node host-${home} --force`),
  ]);
});

test("--all names a copy that was accepted after the snapshot, and then left", async () => {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  const data = { id: "accepted", epoch: 9 };
  cluster.apply([
    { type: "update", table: "volume", id: "n1.data", set: { data }, unset: ["lastBackup"] },
  ]);
  cluster.setAvailability("n2", "active");
  cluster.setAvailability("n1", "drain");
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringContaining("accept data --node host-n1 --force"),
  ]);
});

test("a default restore names the later dump of a name that the state does not know", async () => {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  const [files = expect.unreachable()] = cluster.repository;
  const tags = files.tags.map((it) =>
    it.replace("service=db", "service=pg").replace("=files", "=dump"),
  );
  cluster.repository.push({ ...files, id: "f".repeat(64), atMs: files.atMs + 1, tags });
  expect(await cluster.restore().catch(reasonOf)).toContain("service pg has saved volume data");
});

/** Saves the volume on n1, whose drain then leaves the slot on an empty one on n2. */
async function aDrainedCluster(): Promise<BackupCluster> {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  cluster.setAvailability("n2", "active");
  cluster.setAvailability("n1", "drain");
  return cluster;
}

test("--all names the copy that was left before an earlier restore", async () => {
  const cluster = await aDrainedCluster();
  await cluster.restore();
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set: { loss: "missing" } }]);
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringContaining("accept data --node host-n1 --force"),
  ]);
});

test("--all names the copy of a failover that was accepted, and then left", async () => {
  const cluster = await aDrainedCluster();
  const set = { data: { id: "failover", epoch: 2 } };
  cluster.apply([{ type: "update", table: "volume", id: "n2.data", set }]);
  const options = { newId: "new", isForced: false, isAllowed: () => true };
  const copy = cluster.view.volume("n2.data") ?? expect.unreachable();
  cluster.apply(planAcceptance(cluster.view, copy, options).actions);
  cluster.setAvailability("n3", "active");
  cluster.setAvailability("n2", "drain");
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringContaining("accept data --node host-n2 --force"),
  ]);
});

test("a restore after a failover takes along a service without replicas that shared the volume", async () => {
  const cluster = await aDrainedCluster();
  const { view } = cluster;
  const { spec, version: _version, ...db } = view.service("db") ?? expect.unreachable();
  const idle = { ...spec, Name: "web", Mode: { Replicated: { Replicas: 0 } } };
  const users = [...(view.volume("n1.data")?.users ?? []), { serviceName: "web", slot: 1 }];
  cluster.apply([
    { type: "create", table: "service", object: { ...db, id: "web", spec: idle } },
    { type: "update", table: "volume", id: "n1.data", set: { users } },
  ]);
  await cluster.restore();
  const isCurrent = (it: VolumeUser) => it.serviceName === "web" && !it.hasLeft;
  expect(view.volumes().flatMap((it) => (it.users.some(isCurrent) ? it.nodeId : []))).toEqual([
    "n2",
  ]);
});

test("--all does not take a local disk back that is older, but later than its snapshot", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" }, device: "separate" });
  await cluster.backUp();
  const set = { loss: "older", isAfterBackup: true } as const;
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set }]);
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringContaining("accept data --node host-n1"),
  ]);
});

test("a restore of files names a later dump of the database among them", async () => {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  const dump = { repository: "/dumps", lastBackup: { atMs: 2e12, snapshotId: "abcd1234" } };
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set: { dump } }]);
  expect((await cluster.restore()).result).toContain("The dump abcd1234");
});

test("--all does not take files although another service has a later dump of the volume", async () => {
  const cluster = aBackupCluster({ labels: { "shoal.stateful": "true" } });
  await cluster.backUp();
  const { spec, version: _version, ...db } = cluster.view.service("db") ?? expect.unreachable();
  const pg = { ...spec, Name: "pg", Labels: { ...spec.Labels, ...DUMPS.labels } };
  cluster.apply([
    { type: "create", table: "service", object: { ...db, id: "pg", spec: pg } },
    { type: "update", table: "volume", id: "n1.data", set: { loss: "missing" } },
  ]);
  const [files = expect.unreachable()] = cluster.repository;
  const tags = files.tags.map((it) =>
    it.replace("service=db", "service=pg").replace("=files", "=dump"),
  );
  cluster.repository.push({ ...files, id: "f".repeat(64), atMs: files.atMs + 1, tags });
  expect((await cluster.restore({ isLostOnly: true })).problems).toEqual([
    expect.stringContaining("service pg has saved volume data"),
  ]);
});

test("after a rollback, a default restore does not take the dump of the abandoned database", async () => {
  const cluster = aDumpCluster();
  await cluster.backUp();
  update(cluster, { Env: ["PGDATA=/elsewhere"] });
  await cluster.backUp();
  const outcome = () =>
    cluster.restore({ newVolume: "copy" }).then(({ result }) => result, reasonOf);
  update(cluster, { Env: [] });
  const [good = ""] = cluster.repository.map(({ id }) => id.slice(0, 8));
  expect(await outcome()).toContain(`or the earlier ${good}, with --snapshot`);
  await cluster.backUp();
  expect(await outcome()).toStartWith("done");
});
