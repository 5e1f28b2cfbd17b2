/** Dumps are loaded and proved in a sandbox. The databases use the manual's commands. The tests build on each other. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { parse } from "yaml";
import { fullTest } from "../../fixtures/full.ts";
import { buildArtifact, importImage } from "../support/apps/images.ts";
import { importResticImage, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const MANUAL = readFileSync(join(import.meta.dir, "../../../agent/manual/backups.md"), "utf8");
const [POSTGRES_LABELS, MARIADB_LABELS] = [
  ...MANUAL.matchAll(/```yaml\n(shoal\.backup\.dump[^`]*)/g),
].map(([, code = ""]) => parse(code) as Record<string, string>);
/** Like the official images, these set up an empty volume with a server that only local clients reach. */
const POSTGRES = `if [ ! -s $$PGDATA/PG_VERSION ]; then
  initdb -A trust --no-locale; pg_ctl -w start -o "-c listen_addresses= -k /tmp"
  sleep 3; psql -c "CREATE ROLE app" -c "CREATE DATABASE shop OWNER app"; psql shop -c "CREATE TABLE notes (id int PRIMARY KEY)"
  pg_ctl -w stop
fi
exec postgres -c 'listen_addresses=*' -k /tmp -c shared_buffers=16MB`;
const MARIADB = `mkdir -p /run/mysqld; chown -R mysql: /run/mysqld /data
options="--no-defaults --user=mysql --datadir=/data/db --innodb-log-file-size=8M --innodb-buffer-pool-size=16M"
if [ ! -d /data/db/mysql ]; then
  mariadb-install-db $$options --skip-test-db --force
  printf '%s;\\n' "CREATE DATABASE shop" "CREATE TABLE shop.notes (id int PRIMARY KEY)" | mariadbd $$options --bootstrap
fi
exec mariadbd $$options`;
const POLL = { intervalMs: 300 };
let lab: Lab;

const shoal = (...args: string[]) => lab.host(1).run(["shoal", ...args]);
async function failure(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await lab.host(1).tryRun(["shoal", ...args]);
  expect(code, stdout).toBe(1);
  return stderr;
}
const inTask = (service: string, script: string) =>
  waitFor(
    `the task of ${service}`,
    async () => `${await lab.host(1).docker("exec", `${service}.1`, "sh", "-ec", script)}\n`,
    POLL,
  ).then((text) => text.trim());
async function leftovers(): Promise<string> {
  const found = lab.hosts.flatMap((host) => [
    host.engine("ps", "-aq", "--filter", "label=shoal.sandbox"),
    host.engine("volume", "ls", "-q", "--filter", "label=shoal.sandbox"),
  ]);
  return (await Promise.all(found)).join("");
}

async function deploy(stack: string, service: object, labels: object): Promise<void> {
  const backup = {
    "shoal.stateful": "true",
    "shoal.backup.repository": join(lab.dir, "repository"),
    "shoal.backup.password-secret": "key",
    "shoal.backup.image": RESTIC_IMAGE,
  };
  const db = { volumes: ["data:/data"], ...service, deploy: { labels: { ...backup, ...labels } } };
  const secrets = { key: { file: "./key" }, token: { file: "./token" } };
  const path = join(lab.dir, `${stack}.yaml`);
  writeFileSync(
    path,
    JSON.stringify({ services: { db }, volumes: { data: {}, files: {} }, secrets }),
  );
  await shoal("stack", "deploy", "--resolve-image", "never", "-c", path, stack);
}

const SERVER = {
  image: "lab:latest",
  init: true,
  command: ["httpd", "-f", "-h", "/data"],
  secrets: ["token"],
  volumes: ["data:/data", "files:/files"],
};
const LABELS = {
  "shoal.backup.dump": "cat /data/rows",
  "shoal.backup.load":
    "cat > /data/rows && ls /sys/class/net | grep -c eth | cat - /run/secrets/token > /data/seen",
};

describeLab("loading dumps", { hosts: 2, agents: true, tools: ["restic"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    mkdirSync(join(lab.dir, "repository"));
    writeFileSync(join(lab.dir, "key"), "key");
    writeFileSync(join(lab.dir, "token"), "secret");
    await Promise.all([importResticImage(lab, lab.hosts), formSwarm(lab, "worker")]);
    await deploy("app", SERVER, LABELS);
    await inTask("app_db", "seq 300000 > /data/rows; echo upload > /files/a");
    await shoal("volume", "backup", "app_db");
  });

  test("a dump is loaded with the task's secrets and without a network, and spares the other volume", async () => {
    await inTask("app_db", "echo later >> /data/rows; touch /data/extra");
    expect(await failure("volume", "restore", "app_db")).toContain(
      "would empty all of app_data, app_files",
    );
    // As an outage of the engine leaves it during a load.
    const stray =
      "run -d --network=none --label=shoal.sandbox=old -v app_data:/data lab:latest sleep 999";
    for (const host of lab.hosts)
      if ((await host.engine("ps", "-q", "--filter=name=app_db")) !== "")
        await host.engine(...stray.split(" "));
    expect(await shoal("volume", "restore", "app_data")).toContain(
      "the previous content is snapshot",
    );
    expect(await inTask("app_db", "ls /data; tail -n 1 /data/rows; cat /files/a /data/seen")).toBe(
      "rows\nseen\n300000\nupload\n0\nsecret",
    );
    expect(await leftovers()).toBe("");
  });

  test("a dump can be proved, and written to standard output", async () => {
    const check = ["--check", "wc -l < /data/rows; echo changed > /data/rows"];
    expect(await shoal("volume", "verify", "app_db", ...check)).toEndWith("passed with: 300000");
    const lines = (await shoal("volume", "dump", "app_db")).split("\n");
    expect([lines.length, lines.at(-1)]).toEqual([300_000, "300000"]);
    expect(await inTask("app_db", "wc -l < /data/rows")).toBe("300000");
    expect(await leftovers()).toBe("");
  });

  fullTest("a load that fails, or that loads nothing, is no success", async () => {
    const load = (command: string) => failure("volume", "verify", "app_db", "--load", command);
    expect(await load("head -n 1; echo broken >&2; exit 3")).toMatch(/exited with code 3 .*broken/);
    expect(await load("head -n 1 > /data/rows")).toContain("before it had read the whole dump");
    expect(await load("cat > /tmp/rows")).toContain("has written nothing");
    expect(await failure("volume", "verify", "app_db", "--check", "false")).toContain(
      "the check exited with code 1",
    );
    expect(await failure("volume", "restore", "app_data", "--load", "cat > /files/rows")).toMatch(
      /keeps most of its data at \/files.* is incomplete/,
    );
    const withWal = "cat > /data/rows; echo log > /files/wal";
    expect(await failure("volume", "restore", "app_data", "--load", withWal)).toContain(
      "has also written to /files",
    );
    const unsaved = "cat > /tmp/rows; echo 1 > /data/rows";
    expect(await failure("volume", "restore", "app_data", "--load", unsaved)).toContain(
      "the service's dump has 2 bytes",
    );
    expect(await shoal("why", "app_db")).toContain("incomplete");
    await shoal("volume", "restore", "app_data");
    expect(await inTask("app_db", "wc -l < /data/rows; cat /files/a")).toBe("300000\nupload");
    expect(await leftovers()).toBe("");
  });

  fullTest(
    "a volume whose directory has been deleted under the engine is restored in place",
    async () => {
      await shoal("slots", "stop", "app_db", "1");
      for (const host of lab.hosts)
        await host.run(["rm", "-rf", "/var/lib/docker/volumes/app_data"]);
      await shoal("slots", "start", "app_db", "1");
      // A restore that was asked for while the volume counted as intact fails, because it cannot save that content.
      const isLost = async () => (await shoal("volume", "ls", "app_data")).includes("lost (");
      await waitFor("the loss", isLost, POLL);
      await shoal("volume", "restore", "app_data");
      expect(await inTask("app_db", "wc -l < /data/rows")).toBe("300000");
    },
  );

  fullTest("a load that loses its agent starts again", async () => {
    const slow = `sleep 5; ${LABELS["shoal.backup.load"]}`;
    const id = await shoal("volume", "restore", "app_data", "--load", slow, "--detach");
    const host = await waitFor(
      "the sandbox",
      async () => {
        const ids = await Promise.all(
          lab.hosts.map((it) => it.engine("ps", "-q", "--filter", "label=shoal.sandbox")),
        );
        return lab.hosts[ids.findIndex(Boolean)];
      },
      POLL,
    );
    await host.killAgent();
    await host.startAgent();
    await waitFor("the operation", () => shoal("operation", "wait", id), POLL);
    expect(await inTask("app_db", "wc -l < /data/rows")).toBe("300000");
    expect(await leftovers()).toBe("");
  });

  fullTest("a snapshot of files is proved without touching the service", async () => {
    await deploy("plain", SERVER, {});
    await inTask("plain_db", "echo saved > /files/a");
    await shoal("volume", "backup", "plain_db");
    await inTask("plain_db", "echo later > /files/a");
    expect(await shoal("volume", "verify", "plain_db", "--check", "cat /files/a")).toEndWith(
      "saved",
    );
    expect(await failure("volume", "dump", "plain_db")).toContain("has files, not a dump");
    expect(await inTask("plain_db", "cat /files/a")).toBe("later");
  });

  const databases = {
    postgres: {
      artifact: "debian" as const,
      service: {
        command: ["sh", "-ec", POSTGRES],
        user: "postgres",
        stop_signal: "SIGINT",
        environment: { PGDATA: "/data/pg", PGHOST: "/tmp" },
        healthcheck: { test: ["CMD", "pg_isready"], interval: "1s", start_period: "3m" },
      },
      labels: POSTGRES_LABELS,
      sql: "psql -h 127.0.0.1 shop -Atc",
      fill: "INSERT INTO notes SELECT generate_series(1, 50000)",
      table: "notes",
      broken: "pg_dumpall -U postgres | sed 's/^7$$/8/'",
    },
    mariadb: {
      artifact: "web" as const,
      service: { command: ["sh", "-ec", MARIADB] },
      labels: MARIADB_LABELS,
      sql: "mariadb shop -Ne",
      fill: "INSERT INTO notes SELECT seq FROM seq_1_to_50000; CREATE USER rep; GRANT SELECT ON shop.* TO rep; CREATE DATABASE other; CREATE DEFINER=rep VIEW other.notes AS SELECT * FROM shop.notes",
      table: "other.notes",
      broken: "mariadb-dump --databases shop | sed 's/(7)/(8)/'",
    },
  };
  for (const [name, { artifact, service, labels, sql, fill, table, broken }] of Object.entries(
    databases,
  )) {
    fullTest(
      `the manual's commands for ${name} load every row, and fail on the first error`,
      async () => {
        const { path } = await buildArtifact(artifact);
        for (const host of lab.hosts) await importImage(host, path, [name]);
        const [spec, db] = [{ image: `localhost/${name}:1`, ...service }, `${name}_db`];
        const count = `${sql} "SELECT count(*) FROM ${table}"`;
        await deploy(name, spec, { ...labels });
        await inTask(db, `${sql} "${fill}"`);
        await shoal("volume", "backup", db);
        await inTask(db, `${sql} "DELETE FROM notes"`);
        await shoal("volume", "restore", db);
        expect(await inTask(db, count)).toBe("50000");
        await deploy(name, spec, { ...labels, "shoal.backup.dump": broken });
        await shoal("volume", "backup", db);
        // MariaDB reports a duplicate in a bulk insert only as a failed commit.
        expect(await failure("volume", "verify", db)).toMatch(
          /load command exited .*(duplicate|during COMMIT)/i,
        );
      },
    );
  }
});
