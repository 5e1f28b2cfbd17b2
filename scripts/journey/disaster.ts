/** Deploys a shop, destroys its hosts under traffic, and recovers it on others with the manual's command. */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { parse } from "yaml";
import { buildArtifact } from "../../test/lab/support/apps/images.ts";
import { importResticImage, RESTIC_IMAGE } from "../../test/lab/support/backup/restic.ts";
import { S3_CREDENTIALS, S3_URL, startS3 } from "../../test/lab/support/backup/s3.ts";
import { LONG_HANG_MS, waitFor } from "../lab/command.ts";
import type { SystemdHost } from "../lab/systemd-host.ts";
import { createArguments, HOSTNAME, runShoal, type Scene } from "./steps.ts";

const BASE_IMAGE = "localhost/postgres:1";
const RUNS_MAX = 12;
const POSTGRES = `[ -s $$PGDATA/PG_VERSION ] || {
  initdb -A trust --no-locale --pwfile /run/secrets/db; echo 'host all all all scram-sha-256' >> $$PGDATA/pg_hba.conf
}
exec postgres -c 'listen_addresses=*' -k /tmp -c shared_buffers=16MB -c jit=off`;
/** Would serve an empty database as readily as a full one. */
const SERVER = `const password = await Bun.file("/run/secrets/db").text();
const sql = new Bun.SQL({ hostname: "db", username: "postgres", password, max: 2 });
Bun.serve({ port: 80, async fetch({ method, url }) {
  const id = new URL(url).searchParams.get("id");
  if (method === "POST") {
    await Bun.write("/uploads/" + id, id);
    await sql\`INSERT INTO orders VALUES (\${Number(id)})\`;
  }
  const rows = (await sql\`SELECT id FROM orders\`).map((it) => it.id);
  return Response.json({ rows, files: require("fs").readdirSync("/uploads").map(Number) });
} });`;
/** A line of the command's output that begins each phase. */
const PHASES = [
  /installing shoal/,
  /creating the cluster/,
  /joining/,
  /Restor(ing|ed) .*image/,
  /Loading snapshot/,
  /Restoring snapshot/,
  /Waiting for shop_/,
];

export const VICTIMS = ["command", "leader", "target"] as const;
export type Victim = (typeof VICTIMS)[number];
type Contents = { rows: number[]; files: number[] };

const manual = (page: string) =>
  readFileSync(join(import.meta.dir, "../../agent/manual", page), "utf8");
const KEYS = ["--password-file", "cluster-password", "--credentials-file", "backup-s3"];
const rootAt = ({ name }: SystemdHost) => `root@${name}`;

/** Sets up what outlives a disaster: the S3 server, the keys, and the images that a registry would have. */
export async function prepareBackups({ lab, workstation }: Scene): Promise<void> {
  await startS3(lab, (await buildArtifact("rclone")).path);
  const engines = lab.hosts.map((host) => ({
    engine: (...args: string[]) =>
      host.run(["docker", ...args.with(args.length - 2, "-")], {
        stdin: Bun.file(args.at(-2) ?? ""),
      }),
  }));
  await importResticImage(lab, engines);
  const credentials = Object.entries(S3_CREDENTIALS).map((it) => `${it.join("=")}\n`);
  writeFileSync(join(workstation.home, "backup-s3"), credentials.join(""));
  writeFileSync(join(workstation.home, "cluster-password"), "password of the cluster\n");
}

export const backupLabels = {
  "shoal.backup.repository": `s3:${S3_URL}/backups/shop`,
  "shoal.backup.password-secret": "backup_password",
  "shoal.backup.credentials-secret": "backup_s3",
  "shoal.backup.image": RESTIC_IMAGE,
};

/** Writes and deploys the project `shop`, whose services get the secrets of `backupLabels`, and deletes it again. */
export async function deployProject(scene: Scene, compose: object, files: Record<string, string>) {
  const dir = join(scene.workstation.home, "shop");
  const secrets = {
    db: { file: "db" },
    backup_password: { file: "backup-password" },
    backup_s3: { file: "../backup-s3" },
  };
  const keys = { db: "password of the database", "backup-password": "password of the volumes" };
  mkdirSync(dir, { recursive: true });
  const all = { ...files, ...keys, "compose.yaml": JSON.stringify({ ...compose, secrets }) };
  for (const [name, text] of Object.entries(all)) writeFileSync(join(dir, name), text);
  await runShoal(scene, ["deploy", "--yes", "--timeout", "900"], dir);
  rmSync(dir, { recursive: true });
}

export async function backUp(scene: Scene, services: string[]): Promise<void> {
  for (const name of services) await runShoal(scene, ["volume", "backup", name]);
  const repository = ["--repository", `s3:${S3_URL}/backups/cluster`, "--image", RESTIC_IMAGE];
  await runShoal(scene, ["cluster-backup", "enable", ...repository, ...KEYS]);
}

/** Returns the arguments of the manual's command, for these hosts. */
export function recoveryArguments(hosts: readonly SystemdHost[]): string[] {
  const [, flags = ""] =
    /shoal cluster create (?:root@\w+ )+(--restore[^`]*)/.exec(manual("recovery.md")) ?? [];
  const words = flags
    .replace("https://s3.example.com", S3_URL)
    .replace("\\", "")
    .trim()
    .split(/\s+/);
  return ["cluster", "create", ...hosts.map(rootAt), ...words, "--image", RESTIC_IMAGE];
}

async function request({ lab, pebble }: Scene, host: SystemdHost, id?: number) {
  const flags = [
    "--noproxy",
    "*",
    "--connect-to",
    `::${host.address}:`,
    "--cacert",
    pebble.rootPath,
  ];
  const post = id === undefined ? [] : ["-X", "POST"];
  const body = await lab.client.curl(
    `https://${HOSTNAME}/?id=${id}`,
    ...flags,
    "-f",
    "-m",
    "5",
    ...post,
  );
  return JSON.parse(body) as Contents;
}

/** Places an order four times a second until `stop`, and reports those that were acknowledged. */
function placeOrders(scene: Scene, hosts: readonly SystemdHost[], firstId: number) {
  const answers: (Contents & { id: number })[] = [];
  const state = { isRunning: true };
  const done = (async () => {
    for (let id = firstId; state.isRunning; id += 1) {
      const host = hosts[id % hosts.length];
      const answer = host && (await request(scene, host, id).catch(() => undefined));
      if (answer) answers.push({ ...answer, id });
      await Bun.sleep(250);
    }
  })();
  const stop = () => {
    state.isRunning = false;
    return done;
  };
  return { answers, stop };
}

/** Runs the shop on `hosts` and powers them off. Returns the orders that were acknowledged before the snapshots. */
export async function runAndDestroy(
  scene: Scene,
  hosts: readonly SystemdHost[],
): Promise<number[]> {
  const base = Bun.file((await buildArtifact("debian")).path);
  for (const host of scene.lab.hosts)
    await host.run(["docker", "import", "-", BASE_IMAGE], { stdin: base, timeoutMs: LONG_HANG_MS });
  await runShoal(scene, createArguments(scene, hosts.map(rootAt)));
  await hosts[0]?.docker("node", "update", "--label-add", "disk=ssd", hosts.at(-1)?.name ?? "");
  const dump = parse(
    /```yaml\n(shoal\.backup\.dump[^`]*)/.exec(manual("backups.md"))?.[1] ?? "",
  ) as object;
  const migration = `PGPASSWORD="$$(cat /run/secrets/db)" psql -h db -U postgres -c "CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY)"`;
  const services = {
    db: {
      image: BASE_IMAGE,
      command: ["sh", "-ec", POSTGRES],
      user: "postgres",
      stop_signal: "SIGINT",
      environment: { PGDATA: "/data/pg", PGHOST: "/tmp" },
      healthcheck: { test: ["CMD", "pg_isready"], interval: "1s", start_period: "5m" },
      secrets: ["db"],
      volumes: ["data:/data"],
      deploy: {
        labels: { ...backupLabels, ...dump },
        placement: { constraints: ["node.labels.disk==ssd"] },
      },
    },
    migrate: {
      image: BASE_IMAGE,
      command: ["sh", "-ec", migration],
      secrets: ["db"],
      depends_on: { db: { condition: "service_healthy" } },
    },
    web: {
      build: ".",
      init: true,
      secrets: ["db"],
      volumes: ["uploads:/uploads"],
      depends_on: { migrate: { condition: "service_completed_successfully" } },
      deploy: {
        labels: { ...backupLabels, "shoal.ingress.host": HOSTNAME, "shoal.ingress.port": "80" },
      },
    },
  };
  const Dockerfile = `FROM ${BASE_IMAGE}\nCOPY server.js /\nCMD ["bun", "/server.js"]\n`;
  await deployProject(
    scene,
    { services, volumes: { data: {}, uploads: {} } },
    { Dockerfile, "server.js": SERVER },
  );
  const client = placeOrders(scene, hosts, 1);
  try {
    await waitFor("20 orders over HTTPS", () => client.answers.length >= 20);
    const saved = client.answers.map(({ id }) => id);
    await backUp(scene, ["shop_db", "shop_web"]);
    await Promise.all(hosts.map((host) => host.shutDown()));
    return saved;
  } finally {
    await client.stop();
  }
}

/** Kills the agent of the leader, or of the host that the line names. systemd starts it again. */
async function killAgent(
  victim: Victim,
  hosts: readonly SystemdHost[],
  line: string,
): Promise<void> {
  const format = "{{.Hostname}} {{.ManagerStatus}}";
  const nodes = await hosts[0]?.docker("node", "ls", "--format", format).catch(() => "");
  const name =
    victim === "leader" ? /(\S+) Leader/.exec(nodes ?? "")?.[1] : /\bh\d+\b/.exec(line)?.[0];
  const host = hosts.find((it) => it.name === name) ?? hosts[0];
  await host?.tryRun(["systemctl", "kill", "--signal=KILL", "--kill-whom=main", "shoal"]);
}

/**
 * Runs the command under traffic, killing `victim` once in each phase, and again for as long as that makes it fail.
 * @throws {Error} if an order is missing, or any response came from a database or volume that lacked one.
 */
export async function recover(
  scene: Scene,
  {
    hosts,
    saved,
    victim,
  }: { hosts: readonly SystemdHost[]; saved: number[]; victim?: Victim | undefined },
): Promise<string> {
  const phases = new Set(victim ? PHASES : []);
  const client = placeOrders(scene, hosts, 1_000_000);
  let log = "";
  try {
    for (let [runs, isDone] = [1, false]; !isDone; runs += 1) {
      const command = scene.workstation.enter(["shoal", ...recoveryArguments(hosts)]);
      const child = Bun.spawn(command, { stdout: "pipe", stderr: "pipe" });
      const before = phases.size;
      for await (const chunk of child.stdout) {
        const text = Buffer.from(chunk).toString();
        const phase = [...phases].find((it) => it.test(text));
        log += text;
        if (!phase || !victim) continue;
        phases.delete(phase);
        log += `*** killing the ${victim}\n`;
        if (victim === "command") child.kill("SIGKILL");
        else await killAgent(victim, hosts, text);
      }
      log += await child.stderr.text();
      isDone = (await child.exited) === 0;
      if (!isDone && (phases.size === before || runs === RUNS_MAX))
        throw new Error(`The recovery has failed without a fault:\n${log}`);
      // The next run would find no manager while a killed agent restarts.
      if (!isDone && victim !== "command" && log.includes("ready as a manager"))
        await waitFor("the first manager", () => hosts[0]?.docker("node", "ls").catch(() => false));
    }
    const count = client.answers.length;
    await waitFor("orders through every new host", () => {
      const served = new Set(client.answers.slice(count).map(({ id }) => id % hosts.length));
      return served.size === hosts.length;
    });
  } finally {
    await client.stop();
  }
  const [missed] = phases;
  if (missed && victim !== "command") throw new Error(`The phase ${missed} was not seen:\n${log}`);
  for (const { id, rows, files } of client.answers) {
    const lost = saved.find((it) => !rows.includes(it) || !files.includes(it));
    if (lost !== undefined)
      throw new Error(`Request ${id} succeeded without order ${lost}:\n${log}`);
  }
  return log;
}
