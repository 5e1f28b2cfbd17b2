/** Backups and restores that cover less than a slot's data say so, and expire nothing that has the rest. */
import { snapshotQuery } from "../../../../../agent/features/volumes/backups/former-names.ts";
import { STACK_LABEL } from "../../../../../core/objects/stack.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import { listCoverage } from "../../../../../agent/api/routes/volumes/coverage.ts";
import {
  layoutChangeOf,
  savedLayoutOf,
} from "../../../../../agent/features/volumes/backups/layout.ts";
import { identifyServers } from "../../../../../agent/features/volumes/backups/dump-servers.ts";
import { expect, test } from "bun:test";
import { driveBackup } from "../../../../../agent/features/volumes/backups/backup-driver.ts";
import { dumpSourceOf } from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import type { VolumeBackupDetails } from "../../../../../core/objects/backup.ts";
import type { Service, ServiceSpec } from "../../../../../core/objects/service.ts";
import { specChange } from "../../../../../core/orchestrator/spec-change.ts";
import { aBackupCluster, type BackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aBackedUpService, policyOf } from "../../../../fixtures/backups.ts";
import { aState, runningTasks } from "../../../../fixtures/cluster.ts";

const ALL = { isLostOnly: true };
const labels = { "shoal.stateful": "true", "shoal.backup.keep": "last=1" };
const serviceOf = ({ view }: BackupCluster) => view.service("db") ?? expect.unreachable();

function update(cluster: BackupCluster, change: (spec: ServiceSpec) => ServiceSpec): void {
  const service = serviceOf(cluster);
  const set = specChange(cluster.view, service, change(service.spec), {
    nowMs: service.updatedAtMs,
  });
  cluster.apply([{ type: "update", table: "service", id: "db", ...set }]);
  cluster.settle();
}

function loseNode(cluster: BackupCluster): void {
  cluster.setState("n1", "down");
  cluster.setAvailability("n2", "active");
}

test("the files that a loaded dump lacks stay in their last snapshot", async () => {
  const cluster = aBackupCluster({ labels });
  cluster.hooks.onWait = () => {
    for (const { id, nodeId = "", status } of runningTasks(cluster.view, "db")) {
      const container = { id, pid: 1, exitCode: 0 };
      cluster.apply([{ type: "task-status", id, nodeId, status: { ...status, container } }]);
    }
  };
  cluster.hooks.onJob = ({ type }) => {
    if (type === "load") cluster.diskOf("n2").splice(0, Infinity, "row");
  };
  for (const row of ["row", "upload"]) cluster.write(1, row);
  expect(await cluster.backUp()).toStartWith("done");
  const { Labels = {} } = serviceOf(cluster).spec;
  const dumps = { "shoal.backup.dump": "dump", "shoal.backup.load": "load" };
  update(cluster, (spec) => ({ ...spec, Labels: { ...Labels, ...dumps } }));
  expect(await cluster.backUp()).toStartWith("done");
  cluster.repository.at(-1)?.rows.pop();
  loseNode(cluster);
  expect((await cluster.restore(ALL)).result).toStartWith("done");
  update(cluster, (spec) => ({ ...spec, Labels }));
  expect(await cluster.backUp()).toStartWith("done");
  expect(cluster.repository.flatMap(({ rows }) => rows)).toContain("upload");
});

test("a slot is not restored without a volume that is named after its lost node", async () => {
  const cluster = aBackupCluster({ labels });
  cluster.reported.push("d-host-n1");
  update(cluster, (spec) => {
    const { Mounts = [], ...container } = spec.TaskTemplate.ContainerSpec;
    const own = { Type: "volume", Source: "d-{{.Node.Hostname}}", Target: "/d" };
    const ContainerSpec = { ...container, Mounts: [...Mounts, own] };
    return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
  });
  expect(await cluster.backUp()).toStartWith("done");
  loseNode(cluster);
  expect(await cluster.restore(ALL)).toEqual({
    problems: [expect.stringContaining("volume d-host-n1 has another name on host-n2")],
  });
});

test("--all names a global replica whose node is unknown", async () => {
  const cluster = aBackupCluster({ isGlobal: true }, 2);
  await cluster.backUp();
  cluster.setState("n2", "unknown");
  expect(await cluster.restore(ALL)).toEqual({
    problems: [expect.stringContaining("db.host-n2, is unknown")],
  });
});

test("a data directory among the flags in a variable identifies a dump's source", () => {
  const sourceOf = (path: string) =>
    dumpSourceOf({ ContainerSpec: { Image: "db", Env: [`FLAGS=--datadir=${path}`] } }, "dump");
  expect(sourceOf("/data/a")).not.toBe(sourceOf("/data/b"));
});

test("a backup that has missed an image's volume also fails under the next leader", async () => {
  const cluster = aBackupCluster({ labels });
  await cluster.backUp();
  const subject = { serviceId: "db", serviceName: "db", policy: policyOf(serviceOf(cluster)) };
  const details: VolumeBackupDetails = { kind: "backup", ...subject, results: [] };
  const base = { id: "next", title: "", message: "", locks: [], fenced: [] };
  const deposed = new Error("the leader has changed");
  let isFirstLeader = true;
  const result = await cluster.drive<VolumeBackupDetails>(
    { ...base, details, state: "running" },
    async (deps, run) => {
      const send: typeof deps.send = async (...args) => {
        const response = await deps.send(...args);
        if (args[1].job.type === "save-files" && "result" in response)
          Object.assign(response.result.result ?? {}, { anonymousPath: "/pg" });
        return response;
      };
      const commit: typeof run.commit = async (change) => {
        if (!isFirstLeader || !run.operation.details.current?.saved) return run.commit(change);
        isFirstLeader = false;
        throw deposed;
      };
      await driveBackup({ ...deps, send }, Object.create(run, { commit: { value: commit } })).catch(
        (error: unknown) => expect(error).toBe(deposed),
      );
    },
  );
  expect([isFirstLeader, result]).toEqual([false, expect.stringMatching(/^failed.*\/pg/)]);
  expect(cluster.repository).toHaveLength(2);
});

type Container = ServiceSpec["TaskTemplate"]["ContainerSpec"];
const withContainer =
  (fields: Partial<Container>) =>
  (spec: ServiceSpec): ServiceSpec => {
    const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, ...fields };
    return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
  };
const inSubpath = (Subpath?: string) =>
  withContainer({
    Mounts: [
      {
        Type: "volume",
        Source: "data",
        Target: "/data",
        ...(Subpath && { VolumeOptions: { Subpath } }),
      },
    ],
  });
const inDirectory = (name: string) => withContainer({ Env: [`PGDATA=/data/${name}`] });
const gapsOf = ({ view }: BackupCluster) => JSON.stringify(listCoverage(view));

test.each([
  ["pg", undefined],
  [undefined, "pg"],
  ["v1", "v2"],
])("a snapshot of the subpath %p is no default for %p", async (from, to) => {
  const cluster = aBackupCluster({ labels });
  update(cluster, inSubpath(from));
  await cluster.backUp();
  expect((await cluster.restore()).result).toStartWith("done");
  expect(gapsOf(cluster)).not.toContain("data directory changed");
  update(cluster, inSubpath(to));
  expect(await cluster.restore().catch(reasonOf)).toContain("db in another subpath");
  expect(gapsOf(cluster)).toContain("data directory changed");
});

test("nor is one that another service has saved before the database's directory changed", () => {
  const saver = aBackedUpService({ labels });
  const viewWith = (name: string) => {
    const spec = inDirectory(name)({ ...saver.spec, Name: "pg", Labels: {} });
    return aState({ services: [saver, { ...saver, id: "pg", spec }] }).view;
  };
  const saved = savedLayoutOf(viewWith("a"), saver, 1);
  const views = [viewWith("a"), viewWith("b"), aState({ services: [saver] }).view];
  expect(views.map((view) => layoutChangeOf(view, saver, saved))).toEqual([
    undefined,
    expect.stringContaining("files of pg in another subpath or data directory"),
    undefined,
  ]);
});

test("nor is the snapshot that has undone a restore", async () => {
  const cluster = aBackupCluster({ labels });
  update(cluster, inDirectory("a"));
  cluster.write(1, "a");
  await cluster.backUp();
  await cluster.restore();
  await cluster.restore({ snapshotRef: cluster.repository.at(-1)?.id });
  expect(gapsOf(cluster)).not.toContain("data directory changed");
  update(cluster, inDirectory("b"));
  expect(gapsOf(cluster)).toContain("data directory changed");
});

test("a restored snapshot that lacks files is no coverage", async () => {
  const cluster = aBackupCluster({ labels });
  await cluster.backUp();
  const [snapshot = expect.unreachable()] = cluster.repository;
  snapshot.tags.push("incomplete");
  await cluster.restore({ snapshotRef: snapshot.id });
  expect(gapsOf(cluster)).toContain("restored from an incomplete snapshot");
});

test("a sidecar's dumps begin a new history if their server gets another directory", () => {
  const cluster = aBackupCluster({ labels: { ...labels, [STACK_LABEL]: "s" } });
  const { spec, ...rest } = serviceOf(cluster);
  const sidecar = { ...rest, id: "side", spec: { ...spec, Name: "side" } };
  const ids = ["a", "a", "b"].map((name) => {
    update(cluster, inDirectory(name));
    return identifyServers(cluster.view, sidecar, "pg_dumpall -h db");
  });
  expect(ids.map((it) => it === ids[0])).toEqual([true, true, false]);
});

test("subpaths are compared for each volume, and for each service by its name", () => {
  const base = aBackedUpService({ labels });
  const mounting = (Name: string, ...parts: string[]) => {
    const Mounts = parts.map((part) => {
      const [Source, Subpath] = part.split("/");
      return {
        Type: "volume",
        Source,
        Target: `/${Source}`,
        ...(Subpath && { VolumeOptions: { Subpath } }),
      };
    });
    return { ...base, id: Name, spec: withContainer({ Mounts })({ ...base.spec, Name }) };
  };
  const isChanged = ([saver = base, ...others]: Service[], now: Service) => {
    const saved = savedLayoutOf(aState({ services: [saver, ...others] }).view, saver, 1);
    return layoutChangeOf(aState({ services: [now] }).view, now, saved) !== undefined;
  };
  expect([
    isChanged([mounting("db", "data", "conf")], mounting("db", "data/pg", "conf")),
    isChanged([mounting("db", "data/pg", "conf")], mounting("db", "data/pg")),
    isChanged([mounting("db", "data/pg")], mounting("renamed", "data")),
    isChanged([mounting("app", "data/app"), mounting("db", "data/pg")], mounting("db", "data/pg")),
  ]).toEqual([true, false, true, false]);
});

test.each([true, false])(
  "a restore takes a sharer's later snapshot if the volume is lost: %p",
  async (isLost) => {
    const cluster = aBackupCluster({ labels });
    const spec = { ...serviceOf(cluster).spec, Name: "other" };
    cluster.apply([{ type: "create", table: "service", object: { id: "other", spec } }]);
    cluster.settle();
    await cluster.backUp();
    const [own = expect.unreachable()] = cluster.repository;
    const tags = own.tags.map((it) => (it === "service=db" ? "service=other" : it));
    const later = { ...own, id: "f".repeat(64), atMs: own.atMs + 1, tags, rows: ["later"] };
    cluster.repository.push(later);
    const request = { snapshots: [own], others: [later] };
    if (isLost) loseNode(cluster);
    const { id } = isLost ? later : own;
    expect((await cluster.restore(request)).result).toContain(
      `restored snapshot ${id.slice(0, 8)}`,
    );
  },
);

test("a renamed global service looks for the snapshots of its former name", () => {
  const cluster = aBackupCluster({ isGlobal: true }, 1);
  const users = ["former", "db"].map((serviceName) => ({ serviceName, slot: 0 }));
  cluster.apply([{ type: "update", table: "volume", id: "n1.data", set: { users } }]);
  const { alternatives } = snapshotQuery(cluster.view, serviceOf(cluster));
  expect(alternatives).toEqual([expect.arrayContaining(["service=former"])]);
});
