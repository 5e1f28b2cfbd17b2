/**
 * Destroys a cluster of three hosts, and recovers it on three others from an S3 server. The stack's labels and the
 * recovery's commands are read from the manual. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { parse } from "yaml";
import type { Host } from "../../../scripts/lab/host.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { type Artifact, buildArtifact, importImage } from "../support/apps/images.ts";
import { importResticImage, plainRestic, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { S3_CREDENTIALS, S3_URL, s3CaPath, startS3 } from "../support/backup/s3.ts";
import { describeLab, formSwarm, type Lab, labSkipReason, waitFor } from "../support/lab.ts";
import type { OperationInfo } from "../../../agent/specs/volumes.ts";

const MANUAL = ["backups.md", "recovery.md"]
  .map((page) => readFileSync(join(import.meta.dir, "../../../agent/manual", page), "utf8"))
  .join("\n");
const LAB = { hosts: 6, agents: true, isFullOnly: true, tools: ["restic", "apt-get", "dpkg-deb"] };
const POLL = { intervalMs: 500 };
const CHECKSUM = "select count(*), md5(string_agg(note, '' order by id)) from orders";
const POSTGRES = `[ -s $$PGDATA/PG_VERSION ] || initdb --auth=trust --no-locale
exec postgres -c 'listen_addresses=*' -c unix_socket_directories=/tmp -c shared_buffers=16MB -c jit=off`;

const build = (name: Parameters<typeof buildArtifact>[0]): Promise<Artifact> =>
  IS_FULL && labSkipReason(LAB) === undefined ? buildArtifact(name) : Promise.resolve({ path: "" });
const [debian, { path: rclone, ...skip }] = [await build("debian"), await build("rclone")];

let lab: Lab;
let checksum: string;

/** Returns the code blocks of a section, with the lab's S3 server and images in place of the examples. */
function blocksOf(heading: string): string[] {
  const section = MANUAL.split(/^#+ /m).find((text) => text.startsWith(`${heading}\n`)) ?? "";
  return [...section.matchAll(/```\w*\n([\s\S]*?)```/g)].map(([, code = ""]) =>
    code
      .replaceAll("https://s3.example.com", S3_URL)
      .replaceAll("postgres:17", "localhost/postgres:1")
      .replace("--password-file", `--image ${RESTIC_IMAGE} --password-file`),
  );
}

const sh = (host: Host, script = "false") => host.run(["sh", "-ec", `cd ${lab.dir}\n${script}`]);
const sql = (host: Host, service: string, query: string) =>
  waitFor(
    `${service} to answer`,
    () => host.docker("exec", `${service}.1`, "psql", "-Atc", query),
    POLL,
  );
const credentialsText = (credentials: object) =>
  Object.entries(credentials)
    .map(([name, value]) => `${name}=${value}\n`)
    .join("");

/** The manual's stack with this lab's PostgreSQL, and a second, plain service that uses a dump. */
function stackFile(): object {
  const [example = ""] = blocksOf("Back up volumes");
  const file = parse(example) as {
    services: { db: { deploy: { labels: Record<string, string> } } };
  };
  const labels: Record<string, string> = {
    ...file.services.db.deploy.labels,
    "shoal.backup.image": RESTIC_IMAGE,
  };
  const { "shoal.stateful": _stateful, "shoal.backup.stop": _stop, ...plain } = labels;
  const postgres = (volume: string, serviceLabels: object) => ({
    image: "localhost/postgres:1",
    command: ["sh", "-ec", POSTGRES],
    user: "postgres",
    stop_signal: "SIGINT",
    environment: { PGDATA: "/data/pg", PGHOST: "/tmp" },
    volumes: [`${volume}:/data`],
    deploy: { labels: serviceLabels },
  });
  const services = {
    db: postgres("data", labels),
    reports: postgres("reports", { ...plain, "shoal.backup.dump": "pg_dumpall -U postgres" }),
    files: { image: "lab:latest", volumes: ["files:/data"], deploy: { labels: plain } },
  };
  return { ...file, version: "3.8", services, volumes: { data: {}, reports: {}, files: {} } };
}

describeLab("disaster recovery", { ...LAB, ...skip }, (made) => {
  beforeAll(async () => {
    lab = made();
    await startS3(lab, rclone);
    await importResticImage(lab, lab.hosts);
    for (const host of lab.hosts) await importImage(host, debian.path, ["postgres"]);
    await formSwarm(lab, "manager", "worker");
    writeFileSync(join(lab.dir, "backup-password"), "password of the volumes\n");
    writeFileSync(join(lab.dir, "cluster-password"), "password of the cluster\n");
    writeFileSync(join(lab.dir, "backup-s3"), credentialsText(S3_CREDENTIALS));
    writeFileSync(join(lab.dir, "shop.yaml"), JSON.stringify(stackFile()));
    await sh(lab.host(1), "docker stack deploy --resolve-image never -c shop.yaml shop");
    for (const service of ["shop_db", "shop_reports"]) {
      await sql(
        lab.host(1),
        service,
        "create table orders as select id, md5(id::text) as note from generate_series(1, 50000) id",
      );
    }
    checksum = await sql(lab.host(1), "shop_db", CHECKSUM);
    await waitFor(
      "shop_files",
      () => sh(lab.host(1), "docker exec shop_files.1 sh -c 'echo kept > /data/file; echo ok'"),
      POLL,
    );
  });

  test("wrong credentials, an invalid bucket and a closed port give clear errors", async () => {
    writeFileSync(
      join(lab.dir, "wrong-s3"),
      credentialsText({ ...S3_CREDENTIALS, AWS_SECRET_ACCESS_KEY: "mistyped" }),
    );
    const enable = (repository: string, credentials: string) =>
      sh(
        lab.host(1),
        `! shoal cluster-backup enable --repository s3:${repository} --image ${RESTIC_IMAGE} --password-file cluster-password --credentials-file ${credentials} 2>&1`,
      );
    expect(await enable(`${S3_URL}/backups/x`, "wrong-s3")).toContain(
      "the S3 server rejected the credentials",
    );
    expect(await enable(`${S3_URL}/b/x`, "backup-s3")).toContain("the bucket name is invalid");
    expect(await enable(`${S3_URL.replace(/\d+$/, "9001")}/backups/x`, "backup-s3")).toContain(
      "connection refused",
    );
  });

  test("three services back up to one new repository at once, and the cluster state to another", async () => {
    const backups = ["db", "reports", "files"].map((name) =>
      sh(lab.host(2), `shoal volume backup shop_${name}`),
    );
    const outputs = await Promise.all(backups);
    expect(outputs.filter((output) => output.includes("in the new repository"))).toHaveLength(1);
    expect(await sh(lab.host(2), blocksOf("Back up the cluster state")[0])).toMatch(
      /^ID +TIME\n\w{8} /m,
    );
  });

  test("the manual's commands recover the cluster and its data on new hosts", async () => {
    for (const host of lab.hosts.slice(0, 3)) {
      await host.powerOff();
      rmSync(join(lab.dir, host.name, "var-lib"), { recursive: true, force: true });
    }
    rmSync(join(lab.dir, "backup-password"));
    const first = lab.host(4);
    // The installer does not point the docker CLI at shoal.
    const typed = (host: Host, script = "") => sh(host, `unset DOCKER_HOST\n${script}`);
    const [restore, joinCluster = "", finish] = blocksOf("Recover by hand");
    const token = (await typed(first, restore)).split("\n").at(-1) ?? "";
    for (const host of lab.hosts.slice(4))
      await typed(host, joinCluster.replace("TOKEN", token).replace("FIRST_HOST", first.address));
    const output = await typed(first, `! ${finish?.trim()} 2>&1`);
    expect(output).toMatch(/shop_reports: snapshot .* is a dump.*--load/);
    expect(output).toMatch(/^shop_reports +0\/1 +stopped/m);
    expect(await sql(first, "shop_db", CHECKSUM)).toBe(checksum);
    expect(checksum).toStartWith("50000|");
    expect(
      await waitFor(
        "shop_files",
        () => first.docker("exec", "shop_files.1", "cat", "/data/file"),
        POLL,
      ),
    ).toBe("kept");
    expect(await sh(first, "shoal volume ls shop_data")).toContain("stale (replaced)");
    for (const volume of ["shop_data", "shop_files"]) {
      expect(
        (await sh(first, `shoal volume ls ${volume}`)).match(/^\S+ +h[456] /gm),
        "no task has started on an empty copy",
      ).toHaveLength(1);
    }
    const operations = JSON.parse(await sh(first, "shoal operation ls --json")) as OperationInfo[];
    const running = operations.filter(({ State }) => State === "running");
    expect(running.filter(({ Kind }) => Kind === "backup" || Kind === "restore")).toEqual([]);
  });

  test("a dump without a load label is loaded on request, and backups continue", async () => {
    const first = lab.host(4);
    const load = "sed '/^CREATE ROLE postgres;/d' | psql -v ON_ERROR_STOP=1";
    await first.run(["shoal", "volume", "restore", "shop_reports", "--all", "--load", load]);
    expect(await sh(first, "shoal cluster recover")).toEndWith("The cluster is recovered.");
    expect(await sql(first, "shop_reports", CHECKSUM)).toBe(checksum);
    expect(await sh(first, "shoal volume backup shop_db")).toContain("saved snapshot");
    await waitFor("a backup of the state", () => sh(first, "shoal cluster-backup run"), POLL);
  });

  test("plain restic reads both repositories", async () => {
    writeFileSync(join(lab.dir, "backup-password"), "password of the volumes\n");
    const [commands] = blocksOf("Use plain restic");
    const output = await lab.client.run([
      "sh",
      "-ec",
      `cd ${lab.dir}; export RESTIC_CACHE_DIR=$PWD/cache SSL_CERT_FILE=${s3CaPath(lab)}\n${commands}`,
    ]);
    expect(output).toContain("no errors were found");
    expect(readFileSync(join(lab.dir, "restored/volumes/shop_data/pg/PG_VERSION"), "utf8")).toMatch(
      /^\d+\n$/,
    );
    const restic = plainRestic(lab, {
      ...S3_CREDENTIALS,
      RESTIC_REPOSITORY: `s3:${S3_URL}/backups/cluster`,
      RESTIC_PASSWORD_FILE: join(lab.dir, "cluster-password"),
    });
    expect(await restic("dump", "latest", "/cluster.backup")).toStartWith("shoal-backup");
  });
});
