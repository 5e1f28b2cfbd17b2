/** `shoal cluster recover` against the real routes, planners and restore driver. */
import { expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ApiClient, CallOptions } from "../../../../../agent/client/api-client.ts";
import {
  recoverCluster,
  relocateBackups,
} from "../../../../../agent/client/cli/cluster/recover.ts";
import { listCoverage } from "../../../../../agent/api/routes/volumes/coverage.ts";
import { findUndecided } from "../../../../../core/inventory/undecided.ts";
import { driveRestore } from "../../../../../agent/features/volumes/backups/restore-driver.ts";
import {
  isSelected,
  type SnapshotQuery,
} from "../../../../../agent/features/volumes/backups/former-names.ts";
import {
  CLUSTER_TAGS,
  replicaSeries,
} from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import { findEmptyPaths } from "../../../../../agent/features/volumes/inventory/empty-paths.ts";
import { beginRecovery, type RecoveryRequest } from "../../../../../core/backups/recovery.ts";
import { CLUSTER_BACKUP_ROUTES } from "../../../../../agent/api/routes/volumes/state-backup.ts";
import type { SnapshotInfo } from "../../../../../agent/specs/volumes.ts";
import { backupIdOf } from "../../../../../core/objects/recovery.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../../core/frozen.ts";
import { failCheck } from "../../../../../core/orchestrator/repository-checks.ts";
import { policyOf } from "../../../../fixtures/backups.ts";
import type { ServiceSpec } from "../../../../../core/objects/service.ts";
import type { StoreAction } from "../../../../../core/store/action.ts";
import { OWN_LEVEL } from "../../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../../core/store/view.ts";
import type { Snapshot } from "../../../../../net/rpc/backup-schemas.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aNode, aServiceSpec, runningTasks } from "../../../../fixtures/cluster.ts";
import { captureOutput, serveWith } from "../../../../sim/operator/recover.ts";

const mounting = (name: string, mount: object): ServiceSpec => {
  const spec = aServiceSpec(name, { replicas: 1 });
  spec.TaskTemplate.ContainerSpec.Mounts = [{ Target: "/data", ...mount }];
  return spec;
};

/** Backs `db` up on n1, and begins the recovery of it and of `others` on m1 and m2. */
async function aRecovery(
  labels: Record<string, string> = {},
  others: ServiceSpec[] = [],
  request: Partial<RecoveryRequest> = {},
  formerReplicas = 1,
) {
  const cluster = aBackupCluster({ labels, replicas: formerReplicas });
  const { view, apply, settle, repository } = cluster;
  const create = (spec: ServiceSpec) => {
    apply([{ type: "create", table: "service", object: { id: spec.Name, spec } }]);
    settle();
  };
  for (const spec of others) create(spec);
  cluster.write(1, "first");
  cluster.write(2, "second");
  await cluster.backUp();
  if (formerReplicas > 1) cluster.scale(1);
  const [clusterId, savedAtMs] = [view.cluster()?.id, repository[0]?.atMs ?? expect.unreachable()];
  const place = { selfId: "", managerIds: [], nowMs: savedAtMs + 10_000 };
  apply(beginRecovery(view, { snapshotId: "", savedAtMs, ...request }, place));
  for (const id of ["m1", "m2"])
    apply([{ type: "create", table: "node", object: { ...aNode({ id }), level: OWN_LEVEL } }]);
  settle();

  const listings = new Map<string, Snapshot[]>();
  const emptyPaths = new Map<string, string[]>();
  const deps = {
    random: { bytes: (count: number) => crypto.getRandomValues(new Uint8Array(count)) },
    nowMs: () => place.nowMs,
    vault: { seal: () => "new keys" },
    read: async <T>(read: (view: ClusterView) => T) => read(view),
    propose: async (actions: StoreAction[]) => {
      const [first] = actions;
      if (first?.type === "create" && first.table === "operation")
        await cluster.drive(first.object, driveRestore);
      else apply(actions);
      settle();
    },
    callLeader: async (name: string, { job }: { job: SnapshotQuery }) => ({
      nodes:
        name === "empty-paths"
          ? view.nodes().map(({ id }) => ({ nodeId: id, empty: emptyPaths.get(id) ?? [] }))
          : [{ result: { snapshots: repository.filter((it) => isSelected(job, it)) } }],
    }),
  };
  const json = (path: string, options: CallOptions = {}) => serveWith(view, deps, path, options);
  const call = async (path: string, options?: CallOptions) =>
    Response.json(await json(path, options));
  const api = { json, call, request: call } as unknown as ApiClient;
  return {
    ...cluster,
    create,
    api,
    deps,
    json,
    emptyPaths,
    listings,
    isRunning: (name: string) => runningTasks(view, name).length > 0,
    /** Adds a snapshot that the former cluster has saved `afterMs` after its state. */
    saveLater(serviceName: string, key: string, volume: string, afterMs = 1_000) {
      const content = {
        key,
        volumes: [volume],
        hostname: "host-n2",
        operationId: "later",
        clusterId,
      };
      const { tags } = replicaSeries(
        { serviceName, stack: undefined },
        { ...content, kind: "files" },
      );
      repository.push({
        id: `${repository.length}`.repeat(64),
        atMs: savedAtMs + afterMs,
        tags,
        rows: ["later"],
      });
    },
    /** Returns the output, with the error if the command fails. */
    async recover(...withoutData: string[]) {
      let output = "";
      const restore = captureOutput((text) => (output += text));
      await recoverCluster(api, { withoutData, listings })
        .catch((error: unknown) => (output += reasonOf(error)))
        .finally(restore);
      return output;
    },
  };
}

test.each([{}, { "shoal.stateful": "true" }])(
  "with %j, a slot that is newer than the state waits for its snapshot",
  async (labels) => {
    const { saveLater, recover, scale, rowsOf } = await aRecovery(labels);
    saveLater("db", "2", "data");
    expect(await recover()).toMatch(
      /no service mounts volume data, which db\.2 has saved.*is recovered/s,
    );
    scale(2);
    expect([rowsOf(1), rowsOf(2)]).toEqual([["first"], undefined]);
    expect(await recover()).toMatch(/^(?!.*no service mounts).*is recovered/s);
    expect([rowsOf(1), rowsOf(2)]).toEqual([["first"], ["later"]]);
  },
);

test.each(["host-n1", "host-n2"])(
  "a state from just after a restore gets the snapshot that %s has saved since",
  async (hostname) => {
    const { view, apply, repository, recover, rowsOf } = await aRecovery();
    const [first = expect.unreachable()] = repository;
    const users = [{ serviceName: "db", slot: 1, isChosen: true as const }];
    const set = { users, data: { id: "restored", epoch: 2 } };
    apply([{ type: "update", table: "volume", id: "n1.data", set }]);
    const tags = first.tags.map((it) =>
      it.replace(/^data=.*/, "data=data~forked~3").replace(/^node=.*/, `node=${hostname}`),
    );
    const atMs = (view.cluster()?.recovery?.savedAtMs ?? expect.unreachable()) + 1_000;
    repository.push({ id: "f".repeat(64), atMs, tags, rows: ["later"] });
    expect(await recover()).toContain("is recovered");
    expect(rowsOf(1)).toEqual(["later"]);
  },
);

test("a snapshot that a user has given up is no default, although the state lacked its history", async () => {
  const cluster = aBackupCluster({ replicas: 1, labels: { "shoal.stateful": "true" } }, 2);
  const { repository, restore, rowsOf } = cluster;
  cluster.write(1, "first");
  await cluster.backUp();
  const [first = expect.unreachable()] = repository;
  const tags = first.tags.map((it) => it.replace(/^data=.*/, "data=data~forked~9"));
  repository.push({ id: "f".repeat(64), atMs: first.atMs + 1, tags, rows: ["given up"] });
  await restore({ snapshotRef: first.id });
  cluster.setState(cluster.nodeOf(1) ?? "", "down");
  expect((await restore({ isLostOnly: true })).problems).toEqual([]);
  expect(rowsOf(1)).toEqual(["first"]);
});

test("--without-data is advised only for a service that it would start", async () => {
  const { view, apply, recover } = await aRecovery({}, [
    mounting("cache", { Type: "bind", Source: "/srv" }),
  ]);
  const spec = structuredClone(view.service("db")?.spec) ?? expect.unreachable();
  spec.TaskTemplate.Placement = { Constraints: ["node.hostname==host-n1"] };
  apply([{ type: "update", table: "service", id: "db", set: { spec } }]);
  const output = await recover();
  expect(output).toContain("db stays stopped");
  expect(output.match(/add --without-data \w+/g)).toEqual(["add --without-data cache"]);
});

test("a repository that may only be unmounted is to be mounted, not given up", async () => {
  const { deps, recover } = await aRecovery();
  Object.assign(deps, {
    callLeader: async () => ({ nodes: [{ error: PEER_ERROR_TEXTS.noRepository }] }),
  });
  expect(await recover()).toMatch(
    /db stays stopped.*Mount or repair.*gone for good.*empty volumes/,
  );
});

test("a snapshot that the repair of a damaged repository has rewritten is no default", async () => {
  const { view, apply, saveLater, repository, recover, restore, isRunning } = await aRecovery();
  saveLater("db", "1", "data");
  const latest = Object.assign(repository.at(-1) ?? expect.unreachable(), { isRewritten: true });
  apply(failCheck(view, "/backups", { atMs: 0, message: "damaged" }));
  expect(await recover()).toContain("a repair may have cut its files short");
  expect(isRunning("db")).toBe(false);
  await restore({ snapshotRef: latest.id });
  expect(await recover()).toContain("is recovered");
});

test("a snapshot that only a former cluster has saved after its recovery is named", async () => {
  const { view, apply, saveLater, repository, recover } = await aRecovery();
  const { id = "", recovery = expect.unreachable() } = view.cluster() ?? {};
  const ancestorIds = [id, `${id}~${recovery.savedAtMs}`];
  apply([
    { type: "update", table: "cluster", id, set: { recovery: { ...recovery, ancestorIds } } },
  ]);
  saveLater("db", "1", "data");
  repository.shift();
  expect(await recover()).toMatch(/no snapshot of db\.1 except .* --snapshot 11111111/);
});

test("the recovery does not wait for a service whose stored image is lost", async () => {
  const { view, apply, recover } = await aRecovery();
  const image = {
    id: "a".repeat(64),
    tags: [],
    repository: "web",
    isKept: true,
    architecture: "amd64",
  };
  const object = { ...image, config: { digest: "", size: 0 }, layers: [], copies: [], usedAtMs: 0 };
  apply([{ type: "create", table: "image", object }]);
  const spec = aServiceSpec("web", { replicas: 1 });
  spec.TaskTemplate.ContainerSpec.Image = `shoal.internal/amd64/web@sha256:${image.id}`;
  // The modelled nodes would start any image.
  spec.TaskTemplate.Placement = { Constraints: ["node.hostname==none"] };
  apply([{ type: "create", table: "service", object: { id: "web", spec } }]);
  expect(await recover()).toMatch(/not complete.*the stored images of web are lost/s);
  expect(view.service("db")?.isHeld).toBeUndefined();
});

test("a recovery by hand records the repository before the hosts have joined", async () => {
  const { view, apply, api } = await aRecovery();
  const backup = {
    ...policyOf(view.service("db") ?? expect.unreachable()),
    sealedKeys: "old keys",
  };
  apply([{ type: "update", table: "cluster", id: view.cluster()?.id ?? "", set: { backup } }]);
  await relocateBackups(api, { Repository: "/moved", Password: "password" });
  expect(view.cluster()?.backup).toMatchObject({ repository: "/moved", sealedKeys: "new keys" });
  expect(view.cluster()?.recovery?.formerNodes.flatMap((it) => it.successorId ?? [])).toEqual([]);
});

test("an unknown snapshot's error names the latest ones", async () => {
  const { restore } = await aRecovery();
  expect(await restore({ snapshotRef: "dead" }).catch(reasonOf)).toMatch(/such as 0000000\d \(/);
});

test("a stateful slot that was scaled away waits for its snapshot when it returns", async () => {
  const { recover, scale, rowsOf } = await aRecovery({ "shoal.stateful": "true" }, [], {}, 2);
  expect(await recover()).toContain("is recovered");
  scale(2);
  expect([rowsOf(1), rowsOf(2)]).toEqual([["first"], undefined]);
  expect(await recover()).toContain("is recovered");
  expect([rowsOf(1), rowsOf(2)]).toEqual([["first"], ["second"]]);
});

test("a service that is newer than the state starts on an empty volume only on request", async () => {
  const { saveLater, recover, create, isRunning } = await aRecovery();
  saveLater("wiki", "1", "pages");
  saveLater("removed", "1", "old", -1);
  create(mounting("early", { Type: "volume", Source: "pages" }));
  expect(isRunning("early"), "the repository has not been read yet").toBe(false);
  expect(await recover()).toContain("early stays stopped, because it lacks volume pages");
  create(mounting("wiki", { Type: "volume", Source: "pages" }));
  create(mounting("new", { Type: "volume", Source: "old" }));
  await recover("wiki");
  expect(["early", "wiki", "new"].map(isRunning)).toEqual([false, false, true]);
  expect(await recover("wiki", "early")).toContain("is recovered");
  expect(["early", "wiki"].map(isRunning)).toEqual([true, true]);
});

test.each([[[]], [["site"]]])(
  "a service that reads a host directory waits until each host has it, or for a waiver (%j)",
  async (withoutData: string[]) => {
    const reading = (name: string, Source: string) =>
      mounting(name, { Type: "bind", Source, ReadOnly: true });
    const others = [reading("site", "/srv/www"), reading("tool", "/run/udev")];
    const { recover, emptyPaths, isRunning } = await aRecovery({}, others);
    emptyPaths.set("m2", ["/srv/www", "/run/udev"]);
    expect(await recover()).toMatch(
      /not complete.*site stays stopped.* \/srv\/www, which you have to copy to host-m2\./s,
    );
    expect(["db", "site", "tool"].map(isRunning)).toEqual([true, false, true]);
    if (withoutData.length === 0) emptyPaths.clear();
    expect(await recover(...withoutData)).toContain("is recovered");
    expect(isRunning("site")).toBe(true);
  },
);

test.each(["/var/lib/docker/containers", "/var/log/journal"])(
  "a log shipper starts although %s is empty",
  async (Source) => {
    const shipper = mounting("logs", { Type: "bind", Source, ReadOnly: true });
    const { recover, emptyPaths, isRunning } = await aRecovery({}, [shipper]);
    emptyPaths.set("m2", [Source]);
    expect(await recover()).toContain("is recovered");
    expect(isRunning("logs")).toBe(true);
  },
);

test("a service is held for an empty directory of another volume", async () => {
  const Source = "/var/lib/docker/volumes/certs/_data";
  const reader = mounting("proxy", { Type: "bind", Source, ReadOnly: true });
  const { recover, emptyPaths, isRunning } = await aRecovery({}, [reader]);
  emptyPaths.set("m2", [Source]);
  expect(await recover().catch(String)).toContain(Source);
  expect(isRunning("proxy")).toBe(false);
});

test("the plan's listing replaces a second one, and also shows the later volumes", async () => {
  const { saveLater, recover, listings, repository, rowsOf } = await aRecovery();
  saveLater("wiki", "1", "pages");
  listings.set("db", [...repository]);
  saveLater("db", "1", "data", 2_000);
  expect(await recover()).toContain("no service mounts volume pages");
  expect(rowsOf(1)).toEqual(["first"]);
});

test("a path is empty if it is missing, or a directory without entries", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-paths-"));
  const [missing, empty, file] = [join(dir, "missing"), join(dir, "empty"), join(dir, "file")];
  mkdirSync(empty);
  writeFileSync(file, "");
  const found = await findEmptyPaths([dir, missing, empty, file]);
  rmSync(dir, { recursive: true });
  expect(found).toEqual([missing, empty]);
});

test("a new host that has failed is named, and no step claims to save content there", async () => {
  const { recover, setState, hooks, view } = await aRecovery();
  const steps: string[] = [];
  hooks.onJob = () =>
    void steps.push(view.operations().find((it) => it.state === "running")?.message ?? "");
  expect(view.tasksByService("db").flatMap((it) => it.status.remedy ?? [])).toEqual([
    expect.not.stringContaining("--without-data"),
  ]);
  setState("m2", "down");
  expect(await recover()).toContain("the node host-m2 is down");
  expect(steps[0]).toBe("Preparing data on host-m1");
});

test("a service that was renamed after the state gets its later snapshot, for which the advice allows", async () => {
  const { view, apply, create, recover, repository, isRunning } = await aRecovery({
    "shoal.stateful": "true",
  });
  const { spec } = view.service("db") ?? expect.unreachable();
  const [first = expect.unreachable()] = repository;
  const tags = first.tags.map((it) => (it === "service=db" ? "service=memo" : it));
  repository.push({ id: "b".repeat(64), atMs: first.atMs + 1_000, tags, rows: ["later"] });
  apply([{ type: "remove", table: "service", id: "db" }]);
  await recover();
  create({ ...spec, Name: "memo" });
  const [{ fix } = expect.unreachable()] = findUndecided(view, view.volumes());
  expect(fix).toContain('"shoal volume restore memo --all"');
  expect(fix).toContain(`(${first.id.slice(0, 8)}, or a later one)`);
  expect(await recover()).toContain("is recovered");
  expect(isRunning("memo")).toBe(true);
  expect(view.volumes().find((it) => !it.stale)?.lastBackup?.snapshotId).toBe("bbbbbbbb");
});

test("a rehearsal refuses a backup before it has an operation that could fail", async () => {
  const { view, json, recover } = await aRecovery({}, [], { isRehearsal: true });
  await recover();
  const before = view.operations();
  expect(
    await json("/shoal/v1/backups/db", { method: "POST", body: {} }).catch(reasonOf),
  ).toContain("is a rehearsal");
  expect(view.operations()).toEqual(before);
});

test("a recovered volume is not covered by the former cluster's snapshot", async () => {
  const { view, recover, backUp } = await aRecovery({ "shoal.stateful": "true" });
  const notes = () =>
    listCoverage(view)
      .flatMap(({ Notes }) => Notes)
      .join();
  await recover();
  expect(notes()).toContain("last saved before the recovery");
  expect(await backUp()).toStartWith("done");
  expect(notes()).not.toContain("before the recovery");
});

test.each([
  ["false", true],
  ["true", false],
])(
  "with shoal.backup.stop=%s, the first backup after a recovery comes early: %p",
  async (stop, isEarly) => {
    const { view, recover } = await aRecovery({
      "shoal.backup.schedule": "0 0 1 6 *",
      "shoal.backup.stop": stop,
    });
    await recover();
    expect(
      view
        .operations()
        .some(({ state, details }) => state === "running" && details.kind === "backup"),
    ).toBe(isEarly);
  },
);

test("the snapshots of the state include those from before the recovery", async () => {
  const { view } = await aRecovery();
  const cluster = view.cluster() ?? expect.unreachable();
  const all = [cluster.id, "other", backupIdOf(cluster)].map((id, atMs) => ({
    id,
    atMs,
    tags: [...CLUSTER_TAGS, `cluster=${id}`],
  }));
  const enabled = {
    ...view,
    cluster: () => ({
      ...cluster,
      backup: { repository: "/state", image: "restic", sealedKeys: "" },
    }),
  };
  const deps = {
    random: { bytes: (count: number) => new Uint8Array(count) },
    vault: { open: () => Buffer.from("{}") },
    read: async (read: (view: unknown) => unknown) => read(enabled),
    clusterStatus: async () => ({ leaderId: "m1" }),
    callLeader: async (_name: string, { job }: { job: SnapshotQuery }) => ({
      nodes: [{ result: { snapshots: all.filter((it) => isSelected(job, it)) } }],
    }),
  };
  const { handler } =
    CLUSTER_BACKUP_ROUTES.find(({ path }) => path.endsWith("/snapshots")) ?? expect.unreachable();
  const listed: unknown = await handler({ json: (it: unknown) => it } as never, { deps } as never);
  expect((listed as SnapshotInfo[]).map(({ ID, IsInherited }) => [ID, IsInherited])).toEqual([
    [cluster.id, true],
    [backupIdOf(cluster), undefined],
  ]);
});

test("a restore does not claim to save the content of a volume that is missing", async () => {
  const { view, apply, hooks, backUp, restore } = aBackupCluster(
    { labels: { "shoal.stateful": "true" } },
    1,
  );
  await backUp();
  apply([{ type: "update", table: "volume", id: "n1.data", set: { loss: "missing" } }]);
  const steps: string[] = [];
  hooks.onJob = () =>
    void steps.push(view.operations().find((it) => it.state === "running")?.message ?? "");
  await restore({ isLostOnly: true });
  expect(steps[0]).toBe("Preparing data on host-n1");
});
