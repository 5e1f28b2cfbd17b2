/** `shoal cluster recover` against the real routes, planners and restore driver. */
import { expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ApiClient, CallOptions } from "../../../../../agent/client/api-client.ts";
import { recoverCluster } from "../../../../../agent/client/cli/cluster/recover.ts";
import { driveRestore } from "../../../../../agent/features/volumes/backups/restore-driver.ts";
import {
  isSelected,
  type SnapshotQuery,
} from "../../../../../agent/features/volumes/backups/former-names.ts";
import { replicaSeries } from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import { findEmptyPaths } from "../../../../../agent/features/volumes/inventory/empty-paths.ts";
import { beginRecovery } from "../../../../../core/backups/recovery.ts";
import { reasonOf } from "../../../../../core/errors.ts";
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
async function aRecovery(labels: Record<string, string> = {}, others: ServiceSpec[] = []) {
  const cluster = aBackupCluster({ labels, replicas: 1 });
  const { view, apply, settle, repository } = cluster;
  const create = (spec: ServiceSpec) => {
    apply([{ type: "create", table: "service", object: { id: spec.Name, spec } }]);
    settle();
  };
  for (const spec of others) create(spec);
  cluster.write(1, "first");
  await cluster.backUp();
  const [clusterId, savedAtMs] = [view.cluster()?.id, repository[0]?.atMs ?? expect.unreachable()];
  const place = { selfId: "", managerIds: [], nowMs: savedAtMs + 10_000 };
  apply(beginRecovery(view, { snapshotId: "", savedAtMs }, place));
  for (const id of ["m1", "m2"])
    apply([{ type: "create", table: "node", object: { ...aNode({ id }), level: OWN_LEVEL } }]);
  settle();

  const listings = new Map<string, Snapshot[]>();
  const emptyPaths = new Map<string, string[]>();
  const deps = {
    random: { bytes: (count: number) => crypto.getRandomValues(new Uint8Array(count)) },
    nowMs: () => place.nowMs,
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
