/** Runs the manual's example of PostgreSQL's synchronous replication. */
import { expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildArtifact, importImage } from "../support/apps/images.ts";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";
import { exampleOf } from "../support/manual.ts";

/** The lab's image has another directory that belongs to postgres, and none for the socket. */
const STACK = exampleOf("standby", "yaml", "synchronous_standby_names")
  .replace("postgres:17", "localhost/postgres:1")
  .replaceAll("/var/lib/postgresql/data", "/data")
  .replace("exec postgres", "exec postgres -k /tmp");
const URL = /`(postgresql:\/\/\S+)`/.exec(
  await Bun.file(join(import.meta.dir, "../../../agent/manual/standby.md")).text(),
)?.[1];
const POLL = { intervalMs: 1_000, timeoutMs: 180_000 };

describeLab("synchronous replication", { hosts: 3, agents: true, isFullOnly: true }, (made) => {
  test("a promoted replica has every commit, and gets a new replica", async () => {
    const lab = made();
    const manager = lab.host(1);
    const { path } = await buildArtifact("debian");
    const imports = lab.hosts.map((host) => importImage(host, path, ["postgres"]));
    await Promise.all([...imports, formSwarm(lab, "worker", "worker")]);
    const spare = await manager.docker("node", "inspect", "self", "-f", "{{.ID}}");
    const sh = (script: string) =>
      manager.run([
        "sh",
        "-ec",
        `cd ${lab.dir}; export DOCKER_HOST=unix://${manager.agentSocket()}\n${script}`,
      ]);
    const sql = (slot: number, text: string) =>
      manager.docker(
        "exec",
        "-e",
        "PGPASSWORD=secret",
        "-e",
        "PGCONNECT_TIMEOUT=3",
        `pg_db.${slot}`,
        "psql",
        `${URL}`,
        "-Atc",
        text,
      );
    const synchronous = () =>
      waitFor(
        "a synchronous replica",
        async () => (await sql(2, "SELECT sync_state FROM pg_stat_replication")) === "sync",
        POLL,
      );
    writeFileSync(join(lab.dir, "compose.yaml"), STACK);
    writeFileSync(join(lab.dir, "password"), "secret\n");

    await manager.docker("node", "update", "--availability", "pause", spare);
    const [deploy = "", create = ""] = exampleOf("standby", "sh", "/tmp/create").split("\n");
    await sh(deploy);
    await waitFor("the first task", () => sh(create).then(() => true), POLL);
    await synchronous();
    await manager.docker("node", "update", "--availability", "active", spare);
    await sql(2, "CREATE TABLE notes AS SELECT generate_series(1, 1000) AS id");

    const running = await Promise.all(
      lab.hosts.map((host) => host.engine("ps", "-q", "-f", "name=pg_db.1")),
    );
    await lab.hosts[running.findIndex(Boolean)]?.powerOff();
    await sh(exampleOf("standby", "sh", "pg_ctl promote").replace("h4", spare));
    await synchronous();
    await sql(2, "INSERT INTO notes VALUES (1001)");
    expect(await sql(1, "SELECT count(*) FROM notes")).toBe("1001");

    await sh(`shoal volume accept pg_data --node ${spare}`);
    expect(await sh("shoal alerts --json || true")).not.toContain("left data behind");
  });
});
