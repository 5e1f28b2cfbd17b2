/** The list of backups, and the dry run of a restore. test/lab/volumes/volume-backup.test.ts runs restic. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { RestoreResponse, ServiceBackupInfo } from "../../../../../agent/specs/volumes.ts";
import { assert } from "../../../../../core/assert.ts";
import { volumeId } from "../../../../../core/objects/volume.ts";
import { volumeBackupOperation } from "../../../../../core/orchestrator/scheduled-backups.ts";
import { policyOf } from "../../../../fixtures/backups.ts";
import { type AuthzCluster, startAuthzCluster } from "../../authz-cluster.ts";
import { makeNode, NODE_ID } from "../../fake-ports.ts";

let authz: AuthzCluster;
beforeAll(async () => {
  authz = await startAuthzCluster();
});
afterAll(() => authz.stop());

async function shopBackup(): Promise<ServiceBackupInfo | undefined> {
  const { text } = await authz.call("look-shop", "GET", "/shoal/v1/backups");
  return (JSON.parse(text) as ServiceBackupInfo[])[0];
}

async function preview(user: string, body: object = {}): Promise<RestoreResponse> {
  const path = "/shoal/v1/backups/shop_web/restore";
  return JSON.parse(
    (await authz.call(user, "POST", path, { Slot: "1", DryRun: true, ...body })).text,
  ) as RestoreResponse;
}

test("the volumes' records give the last success once the operations have been reaped", async () => {
  const { rows } = authz.cluster.ports;
  expect(await shopBackup()).toMatchObject({ Mode: "live", Volumes: ["shop_data"] });
  expect(await shopBackup()).not.toHaveProperty("LastSuccess");
  const volume = rows.volume(volumeId({ nodeId: NODE_ID, name: "shop_data" }));
  assert(volume !== undefined, "The fixture has the volume");
  rows.put("volume", { ...volume, lastBackup: { atMs: 5_000, snapshotId: "aaaaaaaa" } });
  expect((await shopBackup())?.LastSuccess).toBe("1970-01-01T00:00:05.000Z");
});

test("the backup of one slot is no success for a service with several", async () => {
  const { rows } = authz.cluster.ports;
  const volume =
    rows.volume(volumeId({ nodeId: NODE_ID, name: "shop_data" })) ?? expect.unreachable();
  const service = rows.serviceByName("shop_web") ?? expect.unreachable();
  const draft = volumeBackupOperation("one-slot", service, policyOf(service));
  const meta = { version: 1, createdAtMs: 9_000, updatedAtMs: 9_000 };
  const details = {
    kind: "backup" as const,
    serviceId: service.id,
    serviceName: "shop_web",
    policy: policyOf(service),
    results: [],
    only: "1",
  };
  rows.put("operation", { ...draft, ...meta, state: "done", details });
  expect((await shopBackup())?.LastSuccess).toBe("1970-01-01T00:00:09.000Z");
  rows.put("volume", { ...volume, users: [...volume.users, { serviceName: "shop_web", slot: 2 }] });
  expect((await shopBackup())?.LastSuccess).not.toBe("1970-01-01T00:00:09.000Z");
  rows.put("volume", volume);
});

test("a dry run changes nothing, and names every task of the user's stacks that mounts the volume", async () => {
  const { rows } = authz.cluster.ports;
  const [own, foreign] = [rows.task("shop_task"), rows.task("bank_task")];
  assert(own !== undefined && foreign !== undefined, "The fixture has the tasks");
  const ContainerSpec = {
    ...foreign.spec.ContainerSpec,
    Mounts: own.spec.ContainerSpec.Mounts ?? [],
  };
  rows.put("task", { ...foreign, spec: { ...foreign.spec, ContainerSpec } });
  authz.effects.length = 0;
  const slot = {
    Slot: "1",
    SnapshotID: "a".repeat(64),
    Volumes: ["shop_data"],
    NodeID: NODE_ID,
    Node: "alpha",
  };
  expect(await preview("all")).toEqual({
    Plan: { Slots: [slot], Tasks: ["bank_web.1", "shop_web.1"], OtherTasks: 0 },
    Problems: [],
  });
  expect((await preview("steer-shop")).Plan).toMatchObject({
    Tasks: ["shop_web.1"],
    OtherTasks: 1,
  });
  expect((await preview("all", { As: "copy" })).Plan).toMatchObject({
    Slots: [{ Volumes: ["copy"] }],
    Tasks: [],
  });
  expect(authz.effects).toEqual([]);
});

test("volume:NAME selects a volume, and never a service", async () => {
  const restore = (ref: string) =>
    authz.call("all", "POST", `/shoal/v1/backups/${encodeURIComponent(ref)}/restore`, {
      Slot: "1",
      DryRun: true,
    });
  expect(JSON.parse((await restore("volume:shop_data")).text)).toEqual(await preview("all"));
  expect((await restore("volume:shop_web")).text).toContain(
    "no service backs up a volume shop_web",
  );
});

test("the advice about an interrupted restore works after a rename, and after its host has joined again", async () => {
  const { rows } = authz.cluster.ports;
  const [volume, node] = [
    rows.volume(volumeId({ nodeId: NODE_ID, name: "shop_data" })),
    rows.node(NODE_ID),
  ];
  assert(volume !== undefined && node !== undefined, "The fixture has the volume and the node");
  const restore = { args: "shop_former --slot 1", snapshotId: "aaaaaaaa" };
  rows.put("volume", { ...volume, stale: { reason: "incomplete", restore } });
  const status = { ...node.status, state: "down" } as const;
  rows.put("node", makeNode("former", "alpha", { status, index: 99, meshAddress: "100.64.0.99" }));
  const body = { Slot: "1", DryRun: true, Node: "alpha" };
  const ask = async (user: string) =>
    (await authz.call(user, "POST", "/shoal/v1/backups/shop_former/restore", body)).text;
  expect(JSON.parse(await ask("steer-shop"))).toMatchObject({
    Plan: { Slots: [{ Volumes: ["shop_data"], NodeID: NODE_ID }] },
  });
});
