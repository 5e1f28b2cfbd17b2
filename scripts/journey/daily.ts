/** A day's work on a shop with PostgreSQL, one command per chore, before and after the loss of the first host. */
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildArtifact } from "../../test/lab/support/apps/images.ts";
import { CommandError, LONG_HANG_MS, tryRun, waitFor } from "../lab/command.ts";
import { runShoal, type Scene } from "./steps.ts";

const IMAGE = "localhost/postgres:1";
const TABLE = "CREATE TABLE IF NOT EXISTS orders (id int)";
const POSTGRES = `[ -s $$PGDATA/PG_VERSION ] || {
  initdb -A trust --no-locale --no-sync; echo 'host all all all scram-sha-256' >> $$PGDATA/pg_hba.conf
}
printf '%s\\n' "ALTER USER postgres PASSWORD '$$PASSWORD'" '${TABLE}' | postgres --single postgres > /dev/null
exec postgres -c 'listen_addresses=*' -k /tmp -c shared_buffers=16MB`;
/** Outlasts a restart of the database, but not the loss of its table. */
const WEB = `until psql -c "TABLE orders" 2>&1 | grep "does not exist"; do echo serving; sleep 3; done; exit 1`;

/** A way to reach the cluster, as the variables that select it. */
export type User = { title: string; env: string[] };

const projectOf = ({ workstation }: Scene) => join(workstation.home, "shop");
const lineOf = (scene: Scene, { env }: User, args: string[]) =>
  scene.workstation.enter([...env, "shoal", ...args], projectOf(scene));

/** Returns the command's output. @throws {CommandError} */
export async function runAs(
  scene: Scene,
  user: User,
  args: string[],
  stdin?: string,
): Promise<string> {
  const result = await tryRun(lineOf(scene, user, args), {
    timeoutMs: LONG_HANG_MS,
    ...(stdin && { stdin }),
  });
  if (result.code !== 0) throw new CommandError(["shoal", ...args], result);
  return result.stderr + result.stdout;
}

/** Creates the cluster with a TLS listener on every host, and deploys the shop. */
export async function openShop(scene: Scene): Promise<User[]> {
  const { lab, workstation } = scene;
  const certs = join(workstation.home, "api");
  const base = Bun.file((await buildArtifact("debian")).path);
  for (const host of lab.hosts) {
    await runShoal(scene, ["api-certs", certs, "--host", host.address]);
    const settings = ["SHOAL_API_LISTEN=tcp://0.0.0.0:2376"];
    for (const [variable, file] of Object.entries({ CACERT: "ca", CERT: "cert", KEY: "key" })) {
      host.writeFile(
        `/etc/shoal/${file}.pem`,
        readFileSync(join(certs, `server-${host.address}`, `${file}.pem`), "utf8"),
      );
      settings.push(`SHOAL_TLS${variable}=/etc/shoal/${file}.pem`);
    }
    host.writeFile("/etc/shoal/agent.env", `${settings.join("\n")}\n`);
    if (host.index > 1)
      await host.run(["docker", "import", "-", IMAGE], { stdin: base, timeoutMs: LONG_HANG_MS });
  }
  await runShoal(scene, [
    "api-certs",
    certs,
    "--client",
    "ci",
    "--role",
    "deployer",
    "--stack",
    "shop",
  ]);
  await runShoal(scene, ["cluster", "create", ...lab.hosts.map(({ name }) => `root@${name}`)]);

  const common = {
    image: IMAGE,
    secrets: ["db"],
    deploy: { placement: { constraints: ["node.hostname!=h1"] } },
  };
  const password = '{{secret "db"}}';
  const services = {
    db: {
      ...common,
      command: ["sh", "-ec", POSTGRES],
      user: "postgres",
      stop_signal: "SIGINT",
      environment: { PGDATA: "/data/pg", PGHOST: "/tmp", PASSWORD: password },
      healthcheck: { test: ["CMD", "pg_isready"], interval: "3s", start_period: "5m" },
      volumes: ["data:/data"],
    },
    web: {
      ...common,
      command: ["sh", "-c", WEB],
      init: true,
      environment: { PGHOST: "db", PGUSER: "postgres", PGPASSWORD: password },
    },
  };
  const dir = projectOf(scene);
  mkdirSync(dir);
  const secrets = { db: { file: "password" } };
  writeFileSync(
    join(dir, "compose.yaml"),
    JSON.stringify({ services, secrets, volumes: { data: {} } }),
  );
  writeFileSync(join(dir, "password"), "first\n");
  await runShoal(scene, ["deploy", "--yes"], dir);
  const tls = [
    `DOCKER_HOST=tcp://${lab.host(1).address}:2376`,
    `DOCKER_CERT_PATH=${join(certs, "client-ci")}`,
  ];
  return [
    { title: "over SSH", env: [] },
    { title: "as a deployer over TLS", env: tls },
  ];
}

async function followLog(scene: Scene, user: User): Promise<void> {
  const command = lineOf(scene, user, ["logs", "--follow", "--tail", "0", "web"]);
  const child = Bun.spawn(command, { stderr: "pipe", timeout: LONG_HANG_MS });
  try {
    for await (const bytes of child.stdout) if (Buffer.from(bytes).includes("serving")) return;
    throw new Error(`The log has ended without a new line: ${await child.stderr.text()}`);
  } finally {
    child.kill();
  }
}

/** Does each chore and checks its result. Returns how long the first command took, in ms. @throws {Error} */
export async function workADay(scene: Scene, user: User): Promise<number> {
  const shoal = (line: string, ...rest: string[]) =>
    runAs(scene, user, [...line.split(" "), ...rest]);
  const check = (output: string, expected: RegExp) => {
    const [match] = expected.exec(output) ?? [];
    if (match === undefined) throw new Error(`Expected ${expected}, but got:\n${output}`);
    return match;
  };
  const startedMs = performance.now();
  const listed = await shoal("ps");
  const firstMs = performance.now() - startedMs;
  check(listed, /^shop_db\.1 +h[23] +r\d+ .* running/m);
  await followLog(scene, user);

  check(await runAs(scene, user, ["exec", "db", "psql"], "DROP TABLE orders;\n"), /^DROP TABLE$/m);
  // The newest task comes first.
  const isLooping = async () =>
    /^TASK.*\n(?:shop_web\.1 .*\n)?(?:shop_web\.1 .* failed .*\n){2}/m.test(
      await shoal("ps --all web"),
    );
  await waitFor("a crash loop", isLooping, { intervalMs: 6_000 });
  check(await shoal("run web psql -c", TABLE), /^CREATE TABLE$/m);
  const isRunning = async () => /^shop_web\.1 .* running/m.test(await shoal("ps web"));
  await waitFor("the end of the crash loop", isRunning, { intervalMs: 6_000 });

  const login = () =>
    shoal("exec web sh -c", "psql -Atc 'SELECT 1' > /dev/null && echo password=$PGPASSWORD");
  const before = check(await login(), /^password=\S+$/m);
  const password = crypto.randomUUID();
  writeFileSync(join(projectOf(scene), "password"), `${password}\n`);
  const plan = await shoal("deploy --yes --show-values");
  if (plan.includes(password)) throw new Error(`The plan shows the password:\n${plan}`);
  check(await login(), new RegExp(`^password=${password}$`, "m"));

  await shoal("scale web=2");
  check(await shoal("ps web"), /^shop_web\.2 .* running/m);
  await shoal("rollback");
  check(await login(), new RegExp(`^${before}$`, "m"));
  await shoal("scale web=1");
  return firstMs;
}
