/** Deploys a project with relative bind mounts from a client outside the cluster, with the deployer role. */
import { beforeAll, expect, test } from "bun:test";
import { chmodSync } from "node:fs";
import { join } from "node:path";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { writeFiles } from "../../agent/client/project/project-dir.ts";
import { fullTest } from "../../fixtures/full.ts";
import { listenWithTls } from "../support/api-listener.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const COMPOSE = `
x-lab: &lab {image: "lab:latest", stop_grace_period: 1s}
services:
  seed:
    <<: *lab
    command: sh -c "echo seeded >> /data/log"
    volumes: ["./data:/data"]
  db:
    <<: *lab
    container_name: database
    depends_on: {seed: {condition: service_completed_successfully}}
    volumes: ["./data:/data", "./conf:/conf"]
  shop.web:
    <<: *lab
    entrypoint: /start.sh
    environment: {GREETING: "{{ name }}"}
    ports: ["8080:80"]
    volumes: ["./html:/www:ro", "./start.sh:/start.sh:ro"]
`;

let lab: Lab;
let deployer: string[];
const project = () => join(lab.dir, "shop");
const deploy = (...args: string[]) =>
  lab.client.tryRun([
    "env",
    `--chdir=${project()}`,
    ...deployer,
    DEFAULT_BINARY,
    "deploy",
    "--yes",
    ...args,
  ]);
const page = async () => (await lab.client.curl(`http://${lab.host(1).address}:8080/`)).trim();

/** Returns the only running container whose name starts with `prefix`. */
async function containerOf(prefix: string) {
  const lists = await Promise.all(
    lab.hosts.map(async (host) => {
      const ids = await host.docker("ps", "-q", "--filter", `name=^${prefix}`);
      return ids
        .split("\n")
        .filter(Boolean)
        .map((id) => ({ host, id }));
    }),
  );
  const [found, other] = lists.flat();
  if (!found || other) return undefined;
  return {
    ...found,
    sh: async (script: string) =>
      (await found.host.docker("exec", found.id, "sh", "-c", script)).trim(),
  };
}
const running = (prefix: string) =>
  waitFor(`one container of ${prefix}`, () => containerOf(prefix));

describeLab("Compose projects", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    const host = lab.host(1);
    await host.killAgent("SIGTERM");
    const createUser = await listenWithTls(host, join(lab.dir, "api"));
    deployer = await createUser("ci", "--access", "steer", "--stack", "shop");
    await formSwarm(lab, "worker");
    writeFiles(project(), {
      "compose.yaml": COMPOSE,
      "start.sh": "#!/bin/sh\nexec serve\n",
      "html/index.html": "one",
      "html/assets/empty": "",
      "conf/db.conf": "setting",
      "conf/tls.key": "private",
    });
    chmodSync(join(project(), "start.sh"), 0o755);
  });

  test("containers see the project's files and share its data directory", async () => {
    const { code, stdout, stderr } = await deploy();
    expect(code, stdout + stderr).toBe(0);
    expect(stdout + stderr).toMatch(/\.\/data → volume shop_data-\w+\n\.\/html → a read-only copy/);
    expect(await page()).toBe("one");
    const web = await running("shop_shop-web");
    // The image's own /www/cgi-bin is hidden.
    expect(await web.sh("cd /www; find . -type f -size 0; ls")).toBe(
      "./assets/empty\nassets\nindex.html",
    );
    expect(await web.sh("touch /www/new 2>&1 || true")).toContain("Read-only file system");
    expect(await web.sh("echo $GREETING")).toBe("{{ name }}");
    expect(await web.sh("wget -qO- http://database/")).toContain("version=");
    const db = await running("shop_db");
    expect(await db.sh("cat /data/log /conf/db.conf /conf/tls.key")).toBe("seeded\nsettingprivate");
    expect(await db.sh("wget -qO- http://shop.web/")).toBe("one");
    await db.sh("echo kept > /data/row; echo written > /conf/own");
  });

  test("changed files roll out, and the data and a manual replica count stay", async () => {
    const before = await running("shop_db");
    const web = await lab.host(1).docker("service", "ls", "-q", "--filter", "name=shop_shop-web");
    await lab.host(1).docker("service", "scale", "--detach", `${web.trim()}=2`);
    writeFiles(project(), { "html/index.html": "two", "conf/db.conf": "changed" });
    const { code, stdout, stderr } = await deploy();
    expect(code, stdout + stderr).toBe(0);
    expect(await page()).toBe("two");
    expect(await lab.host(1).docker("service", "ls", "--format", "{{.Replicas}}")).toContain("2/2");
    const db = await running("shop_db");
    expect(db.id).not.toBe(before.id);
    expect(await db.sh("cat /data/row /conf/own /conf/db.conf")).toBe("kept\nwritten\nchanged");
  });

  test("data in an image's volume survives updates, also from before it had a name", async () => {
    const manager = lab.host(1);
    const dir = join(lab.dir, "vault");
    const compose = (version: number, more = "") =>
      `services: {db: {image: "keeper", environment: {V: ${version}}, stop_grace_period: 1s${more}}}`;
    writeFiles(dir, {
      Dockerfile: "FROM lab:latest\nRUN mkdir /data && chown 1000 /data\nVOLUME /data\n",
      "compose.yaml": compose(1),
    });
    const deployVault = async () => {
      const env = ["env", `--chdir=${dir}`, `DOCKER_HOST=unix://${manager.agentSocket()}`];
      const args = ["deploy", "--yes", "--builder", "cluster", "--stable", "1"];
      const { code, stdout, stderr } = await manager.tryRun([...env, DEFAULT_BINARY, ...args]);
      expect(code, stdout + stderr).toBe(0);
      return stdout + stderr;
    };
    // Unlike a project, a stack file leaves the image's volume anonymous.
    for (const host of lab.hosts) await host.engine("build", "--tag=keeper", dir);
    await manager.run(["shoal", "stack", "deploy", "-c", join(dir, "compose.yaml"), "vault"]);
    const first = await running("vault_db");
    await first.sh("echo one > /data/rows");
    writeFiles(dir, { "compose.yaml": compose(1, ", build: .") });
    expect(await deployVault()).toContain("its image declares a volume at /data");
    const second = await running("vault_db");
    expect(second.id).not.toBe(first.id);
    await second.sh("echo two >> /data/rows");
    await first.host.docker("rm", "--volumes", first.id);
    writeFiles(dir, { "compose.yaml": compose(2, ", build: .") });
    expect(await deployVault()).not.toContain("warning");
    const third = await running("vault_db");
    expect(await third.sh("echo $V; stat -c %u /data; cat /data/rows")).toBe("2\n1000\none\ntwo");
  });

  fullTest(
    "an anonymous volume's files move into its new name, and stay in a rollback",
    async () => {
      const manager = lab.host(1);
      const dir = join(lab.dir, "notes");
      const deployNotes = async (volume: string, more = "") => {
        const app = `{image: "lab:latest", stop_grace_period: 1s, restart: always, volumes: ["${volume}"]${more}}`;
        writeFiles(dir, { "compose.yaml": `services: {app: ${app}}\nvolumes: {data: {}}` });
        const env = ["env", `--chdir=${dir}`, `DOCKER_HOST=unix://${manager.agentSocket()}`];
        const args = ["deploy", "--yes", "--stable", "5"];
        const { code, stdout, stderr } = await manager.tryRun([...env, DEFAULT_BINARY, ...args]);
        return `${code} ${stdout}${stderr}`;
      };
      expect(await deployNotes("/data")).toStartWith("0 ");
      const first = await running("notes_app");
      await first.sh("echo one > /data/rows; chown 1000 /data");
      const crashing = ', command: [sh, -c, "echo two >> /data/new; exit 1"]';
      expect(await deployNotes("data:/data", crashing)).toMatch(/^1 [^]*at \/data move into/);
      const second = await running("notes_app");
      expect(await second.sh("cat /data/rows; head -1 /data/new")).toBe("one\ntwo");
      await first.host.tryRun(["docker", "rm", "--volumes", first.id]);
      expect(await deployNotes("data:/data", ", environment: {V: 2}")).toStartWith("0 ");
      const third = await running("notes_app");
      expect(await third.sh("echo $V; stat -c %u /data; cat /data/rows")).toBe("2\n1000\none");
    },
  );

  test("the deployer cannot bind a directory of the node", async () => {
    writeFiles(project(), { "host.yaml": "services: {db: {volumes: ['/srv:/srv']}}" });
    const { code, stderr } = await deploy("-f", "compose.yaml", "-f", "host.yaml");
    expect(code).not.toBe(0);
    expect(stderr).toContain("host access (the bind mount of /srv)");
  });

  test("a service waits for its drained node instead of starting with an empty volume", async () => {
    const manager = lab.host(1);
    const { host } = await running("shop_db");
    const node = (await host.docker("info", "--format", "{{.Swarm.NodeID}}")).trim();
    await manager.docker("node", "update", "--availability", "drain", node);
    await waitFor("a pending task", async () => {
      const format = [
        "--filter",
        "desired-state=running",
        "--format",
        "{{.CurrentState}} {{.Error}}",
      ];
      return /^Pending.*"/.test(await manager.docker("service", "ps", ...format, "shop_db"));
    });
    await manager.docker("node", "update", "--availability", "active", node);
    await waitFor(
      "the new task",
      async () =>
        (
          await manager.docker("service", "ps", "--filter", "desired-state=running", "shop_db")
        ).match(/Running +Running/) !== null,
    );
    expect(await (await running("shop_db")).sh("cat /data/row")).toBe("kept");
  });
});
