/** Authorization of backup labels and restores, beyond the roles of their routes. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ServiceBackupInfo } from "../../../agent/specs/volumes.ts";
import { type AuthzCluster, backupLabels, labelsOf, startAuthzCluster } from "./authz-cluster.ts";
import { serviceSpec } from "./lab.ts";

let authz: AuthzCluster;
beforeAll(async () => {
  authz = await startAuthzCluster();
});
afterAll(() => authz.stop());

const ask = async (...args: Parameters<AuthzCluster["call"]>) => {
  const { status, text } = await authz.call(...args);
  return `${status} ${text}`;
};

function create(user: string, labels: Record<string, string>): Promise<string> {
  const Labels = labelsOf("shop");
  const Mounts = [
    { Type: "volume", Source: "shop_more", Target: "/data", VolumeOptions: { Labels } },
  ];
  const spec = serviceSpec({
    Name: "shop_new",
    Labels: { ...Labels, ...labels },
    container: { Mounts },
  });
  return ask(user, "POST", "/services/create", spec);
}

test("backup labels can name only secrets of the service's own stack", async () => {
  expect(await create("steer-shop", backupLabels("shop"))).toStartWith("201");
  // "eu_password" would be completed to the name of a secret of the stack shop_eu.
  for (const name of ["bank_password", "loner_password", "eu_password", "missing"]) {
    const labels = { ...backupLabels("shop"), "shoal.backup.password-secret": name };
    expect(await create("steer-shop", labels)).toContain(`stack shop has no secret ${name}`);
  }
});

test("a secret that backups use cannot be removed", async () => {
  expect(await ask("all", "DELETE", "/secrets/shop_password")).toContain(
    "in use by the following service: shop_web",
  );
});

test("a directory repository needs the admin role", async () => {
  const labels = { "shoal.backup.repository": "/etc", "shoal.backup.password-secret": "password" };
  expect(await create("steer", labels)).toMatch(/^403 .*the backup directory \/etc/);
  expect(await create("all", labels)).toStartWith("201");
});

test("a stack's user restores only into new volumes of that stack", async () => {
  const restore = (As: string) =>
    ask("steer-shop", "POST", "/shoal/v1/backups/shop_web/restore", { Slot: "1", As });
  expect(await restore("shop_copy")).toStartWith("200");
  for (const name of ["bank_data", "shop_eu_new", "loner_data", "copy"]) {
    expect(await restore(name)).toStartWith("403");
  }
  expect(await restore("/etc")).toContain("is not a valid volume name");
});

test("another stack's volume is not found, and a viewer cannot send the password to a node", async () => {
  expect(await ask("steer-shop", "GET", "/shoal/v1/backups/shop_data/snapshots")).toStartWith(
    "200",
  );
  expect(await ask("steer-shop", "GET", "/shoal/v1/backups/bank_data/snapshots")).toStartWith(
    "404",
  );
  expect(await ask("look", "GET", "/shoal/v1/backups/shop_web/snapshots?node=alpha")).toStartWith(
    "403",
  );
});

test("the cluster repository's password is neither stored in plaintext nor returned", async () => {
  const body = { Repository: "/backups", Password: "hunter2" };
  expect(
    await authz.applying(() => ask("all", "PUT", "/shoal/v1/cluster-backup", body)),
  ).toStartWith("200");
  const stored = authz.cluster.ports.rows.cluster()?.backup;
  expect(stored?.repository).toBe("/backups");
  expect(JSON.stringify(stored)).not.toContain("hunter2");
  for (const path of ["/shoal/v1/cluster-backup", "/swarm", "/info"]) {
    expect(await ask("all", "GET", path)).not.toContain(stored?.sealedKeys ?? "");
  }
});

test("the list of backups has only the services of the user's stacks", async () => {
  const list = async (user: string) =>
    JSON.parse((await authz.call(user, "GET", "/shoal/v1/backups")).text) as ServiceBackupInfo[];
  expect((await list("look")).map(({ Service }) => Service)).toContain("bank_web");
  expect(new Set((await list("look-shop")).map(({ Stack }) => Stack))).toEqual(new Set(["shop"]));
});

test("the coverage report shows a stack's user neither other stacks nor the cluster state", async () => {
  expect((await authz.call("look", "GET", "/shoal/v1/backup-coverage")).text).toMatch(
    /cluster-state.*bank_data/,
  );
  const { text } = await authz.call("look-shop", "GET", "/shoal/v1/backup-coverage");
  expect(text).toContain("shop_data");
  expect(text).not.toMatch(/cluster-state|bank/);
});

test("a stack's user cannot restore over a mounted volume that belongs to another stack", async () => {
  const { rows } = authz.cluster.ports;
  const [volume = expect.unreachable()] = rows.volumesByName("shop_data");
  const restore = (user: string) =>
    ask(user, "POST", "/shoal/v1/backups/shop_web/restore", { Slot: "1", DryRun: true });
  expect(await restore("steer-shop")).toStartWith("200");
  rows.put("volume", { ...volume, stack: "bank" });
  expect(await restore("steer-shop")).toMatch(/^403 .*belongs to a stack outside yours/);
  expect(await restore("all")).toStartWith("200");
  rows.put("volume", volume);
});
