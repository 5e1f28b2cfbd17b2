/**
 * How restic reaches S3: through a proxy, with a private CA, from an image that the cluster stores, and in its oldest
 * supported version. h1 is the manager, and h2 a worker that runs the service. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { IS_FULL } from "../../fixtures/full.ts";
import { buildArtifact } from "../support/apps/images.ts";
import { PROXIED_S3_URL, PROXY_URL, SILENT_URL, startProxy } from "../support/backup/proxy.ts";
import { importStockRestic } from "../support/backup/restic.ts";
import { S3_CREDENTIALS, S3_URL, s3CaPath, startS3 } from "../support/backup/s3.ts";
import { describeLab, formSwarm, type Lab, labSkipReason, waitFor } from "../support/lab.ts";

const LAB = { hosts: 3, agents: true, isFullOnly: true, tools: ["apt-get", "openssl", "setfattr"] };
const { path: rclone, ...skip } =
  IS_FULL && labSkipReason(LAB) === undefined ? await buildArtifact("rclone") : { path: "" };
const [STOCK, OLDEST] = ["localhost/stock:1", "localhost/oldest:1"];
const FILE = "/var/lib/docker/volumes/app_data/_data/file";

let lab: Lab;
const sh = (index: number, script: string) =>
  lab.host(index).run(["sh", "-ec", `cd ${lab.dir}\n${script}`]);
const inTask = (script: string) =>
  waitFor("the task", () => lab.host(1).docker("exec", "app_db.1", "sh", "-ec", script));

async function deploy(image: string, repository: string, credentials?: string): Promise<void> {
  const labels = {
    "shoal.backup.repository": credentials ? `s3:${repository}` : repository,
    "shoal.backup.password-secret": "password",
    "shoal.backup.credentials-secret": credentials,
    "shoal.backup.image": image,
  };
  const db = {
    image: "lab:latest",
    stop_grace_period: "1s",
    volumes: ["data:/data"],
    deploy: { labels, placement: { constraints: ["node.role==worker"] } },
  };
  const secrets = Object.fromEntries(
    ["password", "direct", "proxied"].map((name) => [name, { file: `./${name}` }]),
  );
  const file = { services: { db }, volumes: { data: {} }, secrets };
  writeFileSync(join(lab.dir, "app.yaml"), JSON.stringify(file));
  await sh(1, "shoal stack deploy --resolve-image never -c app.yaml app");
}

describeLab("access to S3 repositories", { ...LAB, ...skip }, (made) => {
  beforeAll(async () => {
    lab = made();
    await Promise.all([
      startS3(lab, rclone),
      startProxy(lab),
      importStockRestic([lab.host(1), lab.host(3)], "restic", STOCK),
      importStockRestic([lab.host(2), lab.host(3)], "restic-0.14", OLDEST),
      formSwarm(lab, "worker"),
    ]);
    const keys = Object.entries(S3_CREDENTIALS).map(([name, value]) => `${name}=${value}\n`);
    const direct = `${keys.join("")}${readFileSync(s3CaPath(lab), "utf8")}`;
    const files = {
      password: "the repository's key",
      mistyped: "another key",
      untrusting: keys.join(""),
      direct,
      proxied: `${direct}HTTPS_PROXY=${PROXY_URL}\n`,
      "wrong-key": `${direct}AWS_SECRET_ACCESS_KEY=mistyped\n`,
      "wrong-proxy": `${direct}HTTPS_PROXY=${PROXY_URL.replace("secret", "typo")}\n`,
    };
    for (const [name, text] of Object.entries(files)) writeFileSync(join(lab.dir, name), text);
  });

  test("a stored image creates the bucket through a proxy, and cannot be removed", async () => {
    await sh(
      1,
      `for tag in 1 2; do docker tag ${STOCK} tools:$tag; shoal image push tools:$tag; done`,
    );
    await deploy("tools:1", `${PROXIED_S3_URL}/new-bucket/app`, "proxied");
    await inTask("echo one > /data/file; chmod 640 /data/file; echo done");
    for (const name of ["security.NTACL", "security.other", "user.kept"])
      await sh(2, `setfattr -n ${name} -v x ${FILE}`);
    expect(await sh(1, "shoal volume backup app_db")).toContain("in the new repository");
    expect(await sh(1, "! shoal image rm tools:1 2>&1")).toContain("service app_db");
    expect(await sh(1, "shoal image rm tools:2")).toContain("tools:2");
  });

  test("a restore keeps the data and the other attributes if the node refuses some", async () => {
    await inTask("echo two > /data/file; echo done");
    expect(await sh(1, "shoal volume restore app_db")).toContain(
      "refused to set or remove the extended attributes security.NTACL, security.other",
    );
    expect(await inTask("cat /data/file; stat -c %a /data/file")).toBe("one\n640");
    expect(await sh(2, `getfattr --only-values -n user.kept ${FILE}`)).toBe("x");
  });

  test("restic 0.14 creates a bucket with a private CA, and restores", async () => {
    await deploy(OLDEST, `${S3_URL}/old-bucket/app`, "direct");
    expect(await sh(1, "shoal volume backup app_db --force")).toContain("in the new repository");
    await inTask("echo three > /data/file; echo done");
    await sh(1, "shoal volume restore app_db");
    expect(await inTask("cat /data/file")).toBe("one");
  });

  test("with a full repository, a restore in place advises one that works", async () => {
    await sh(2, "mkdir /run/small; mount -t tmpfs -o size=1m small /run/small");
    await deploy("tools:1", "/run/small");
    await sh(1, "shoal volume backup app_db --force");
    await inTask("head -c 3000000 /dev/urandom > /data/big; echo done");
    expect(await sh(1, "! shoal volume restore app_db 2>&1")).toMatch(/the disk is full.* --as/);
    expect(await sh(1, "shoal volume restore app_db --as app_copy")).toContain("restored");
  });

  test("the cluster state is saved with a stored image", async () => {
    const flags = `--repository s3:${PROXIED_S3_URL}/state/a --password-file password --credentials-file proxied`;
    await sh(1, `shoal cluster-backup enable ${flags} --image tools:1`);
    expect(await sh(1, "shoal cluster-backup show")).toMatch(/Image: +shoal\.internal\/.*@sha256:/);
  });

  test.each([
    ["the repository's password is wrong", `${S3_URL}/state/a`, "direct", "mistyped"],
    ["the bucket does not exist", `${S3_URL}/mistyped/a`, "direct", "password"],
    ["the S3 server rejected the credentials", `${S3_URL}/state/a`, "wrong-key", "password"],
    ["for a private CA, add its certificate", `${S3_URL}/state/a`, "untrusting", "password"],
    ["the proxy refused the connection", `${S3_URL}/state/a`, "proxied", "password"],
    ["the proxy rejected its user", `${PROXIED_S3_URL}/state/a`, "wrong-proxy", "password"],
    ["did not respond within 8 s", `${SILENT_URL}/state/a`, "direct", "password"],
  ])("a recovery reports at once that %s", async (problem, repository, credentials, password) => {
    for (const image of [STOCK, OLDEST]) {
      const startedAtMs = performance.now();
      const output = await sh(
        3,
        `! shoal restore --repository s3:${repository} --image ${image} --password-file ${password} --credentials-file ${credentials} 2>&1`,
      );
      expect(output).toContain(problem);
      expect(output).not.toMatch(/xy-(?:secret|typo)/);
      expect(performance.now() - startedAtMs).toBeLessThan(15_000);
    }
  });

  test("the credentials file alone brings the state back through the proxy", async () => {
    for (const host of lab.hosts.slice(0, 2)) await host.powerOff();
    const flags = `--repository s3:${PROXIED_S3_URL}/state/a --password-file password --credentials-file proxied`;
    await sh(3, `shoal restore ${flags} --image ${STOCK}`);
    expect(await sh(3, "docker service ls")).toContain("app_db");
  });
});
