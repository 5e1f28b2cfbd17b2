/** PostgreSQL with a standby copy: h1 is the manager, and the workers h2 and h3 have pools. */
import { join } from "node:path";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { buildArtifact, importImage } from "../../test/lab/support/apps/images.ts";
import { formSwarm } from "../../test/lab/support/swarm.ts";
import { LONG_HANG_MS, waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import type { Lab } from "../lab/lab.ts";
import { type Ack, Violation } from "./ledger.ts";
import { IMAGE } from "./site.ts";
import { parseRows, ROWS_QUERY } from "./storage.ts";

export const POOL = "/var/lib/shoal-pool/mnt";
const POSTGRES = `[ -s $PGDATA/PG_VERSION ] || { initdb -A trust --no-locale; echo 'host all all all trust' >> $PGDATA/pg_hba.conf; }
exec postgres -c 'listen_addresses=*' -c unix_socket_directories=/tmp -c jit=off -c max_wal_size=256MB`;
/** Every transaction of pgbench adds the same amount to each of these. */
const SUMS = [
  "abalance from pgbench_accounts",
  "bbalance from pgbench_branches",
  "tbalance from pgbench_tellers",
  "delta from pgbench_history",
];
const SLOW = { timeoutMs: LONG_HANG_MS };

export class StandbySite {
  readonly acks: Ack[] = [];
  /** The rows that earlier failovers were allowed to lose. */
  private readonly lostIds = new Set<number>();
  readonly lab: Lab;
  /** The host on which the database last served. */
  home: Host;

  constructor(lab: Lab) {
    this.lab = lab;
    this.home = lab.host(2);
  }

  get standby(): Host {
    return this.lab.host(5 - this.home.index);
  }

  shoal(...args: string[]): Promise<string> {
    return this.lab.host(1).run(["shoal", ...args], SLOW);
  }

  async prepare(poolSize: string): Promise<void> {
    const debian = await buildArtifact("debian");
    const workers = [this.home, this.standby];
    await Promise.all(workers.map((host) => importImage(host, debian.path, ["postgres"])));
    await formSwarm(this.lab, "worker", "worker");
    for (const { name } of workers)
      await this.shoal("pool", "create", "--node", name, "--size", poolSize);
  }

  /** Starts a database on the home node, and fills it for pgbench. */
  async create(
    name: string,
    port: number,
    scale: number,
    labels: readonly string[],
  ): Promise<void> {
    const manager = this.lab.host(1);
    const flags = [
      `--name=${name}`,
      "--replicas=0",
      "--no-resolve-image",
      "--user=postgres",
      ...["shoal.pull=never", "shoal.stateful=true", ...labels].map((it) => `--label=${it}`),
      "--env=PGDATA=/data/pg",
      "--env=PGHOST=/tmp",
      "--stop-signal=SIGINT",
      "--restart-delay=1s",
      `--publish=published=${port},target=5432,mode=host`,
      `--mount=type=volume,source=${name},target=/data`,
    ];
    await manager.docker("service", "create", "-d", ...flags, IMAGE, "sh", "-ec", POSTGRES);
    await this.shoal("slots", "move", name, "1", "--node", this.home.name);
    await manager.docker("service", "scale", "-d", `${name}=1`);
    await waitFor(`${name} to accept connections`, () => this.sql(name, "select 1"));
    await this.exec(name, ["pgbench", "-qi", `--scale=${scale}`]);
  }

  async exec(name: string, command: readonly string[], ...flags: string[]): Promise<string> {
    const container = await this.home.engine("ps", "-q", `--filter=name=^${name}\\.`);
    return this.home.run(["docker", "exec", ...flags, container, ...command], {
      ...SLOW,
      engine: true,
    });
  }

  sql(name: string, query: string): Promise<string> {
    return this.exec(name, ["psql", "-Atc", query]);
  }

  /** Runs pgbench inside the container, until that stops. */
  startLoad(name: string, perSecond: number): Promise<string> {
    return this.exec(name, ["pgbench", "-n", "-c2", `--rate=${perSecond}`, "--time=3600"], "-d");
  }

  /** The client writes to both workers, so a second database would acknowledge rows too. */
  startClient(port: number): Bun.Subprocess {
    const addresses = [this.home, this.standby].map(({ address }) => `${address}:${port}`);
    const command = [process.execPath, join(import.meta.dir, "client.ts"), ...addresses];
    const client = Bun.spawn(this.lab.client.enter(command), { stdout: "pipe" });
    process.once("exit", () => client.kill());
    createInterface(Readable.from(client.stdout)).on("line", (line) =>
      this.acks.push(JSON.parse(line) as Ack),
    );
    return client;
  }

  /** Returns the time before which the standby's node says that its copy has every write, or 0. */
  async copiedAtMs(): Promise<number> {
    const { stdout } = await this.standby.tryRun([
      "sh",
      "-c",
      `cat ${POOL}/standby/*/manifest.json`,
    ]);
    return Number(/"atMs":(\d+)/.exec(stdout)?.[1] ?? 0);
  }

  async untilCopied(): Promise<void> {
    const sinceMs = Date.now();
    const isCopied = async () => (await this.copiedAtMs()) > sinceMs;
    await waitFor(`a standby copy on ${this.standby.name}`, isCopied, { intervalMs: 500 });
  }

  /** Waits until another server than that of `last` acknowledges a row, and returns that row. */
  async untilTakenOver(last: Ack): Promise<Ack> {
    const first = await waitFor("the next server", () =>
      this.acks.find((it) => it.serverMs > last.serverMs),
    );
    this.home = this.standby;
    return first;
  }

  /** Returns the rows of the former server that the database lacks. @throws {Violation} */
  async checkTakeover(name: string, former: Ack, copiedAtMs: number): Promise<Ack[]> {
    if (copiedAtMs === 0)
      throw new Error(
        "cannot tell which rows may be lost: the standby copy's manifest was unreadable",
      );
    const sums = await this.sql(
      name,
      `select ${SUMS.map((it) => `(select coalesce(sum(${it.replace(" ", "), 0) ")})`).join()}`,
    );
    if (new Set(sums.split("|")).size !== 1) throw new Violation(`the balances differ: ${sums}`);
    const rows = parseRows(await this.sql(name, ROWS_QUERY));
    const own = this.acks.filter(({ serverMs }) => serverMs === former.serverMs);
    const nextMs = this.acks.find(({ serverMs }) => serverMs > former.serverMs)?.serverMs ?? 0;
    const late = own.find(({ atMs }) => atMs >= nextMs);
    if (late)
      throw new Violation(
        `the old server acknowledged row ${late.id} after the new one had started`,
      );
    const lost = own.filter(({ id }) => !rows.has(id));
    const early = lost.find(({ atMs }) => atMs < copiedAtMs);
    if (early) throw new Violation(`row ${early.id} is older than the snapshot, and is missing`);
    const dropped = this.acks.find(
      ({ id, serverMs }) => serverMs < former.serverMs && !rows.has(id) && !this.lostIds.has(id),
    );
    if (dropped) throw new Violation(`row ${dropped.id} of an earlier server is missing`);
    for (const { id } of lost) this.lostIds.add(id);
    return lost;
  }

  async boot(host: Host): Promise<void> {
    await host.powerOn();
    await host.startDockerd();
    await host.startAgent();
  }

  /** Frees the pool of the node that the database has left. */
  async deleteOldCopy(name: string): Promise<void> {
    await waitFor(
      "the old copy's removal",
      () => this.shoal("volume", "rm", name, "--node", this.standby.name, "--force"),
      { intervalMs: 1_000 },
    );
  }
}
