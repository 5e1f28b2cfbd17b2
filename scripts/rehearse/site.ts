/** The cluster of a rehearsal: three managers, a repository, a Compose project and the client. */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { buildArtifact, importImage } from "../../test/lab/support/apps/images.ts";
import {
  importResticImage,
  RESTIC_IMAGE,
  type ResticSnapshot,
} from "../../test/lab/support/backup/restic.ts";
import { formSwarm } from "../../test/lab/support/swarm.ts";
import type { Host } from "../lab/host.ts";
import type { Lab } from "../lab/lab.ts";
import { type Ack, Ledger } from "./ledger.ts";

export const [STACK, VOLUME, IMAGE] = ["shop", "shop_data", "localhost/postgres:1"];
export const PASSWORD = "rehearsal";
/** Each name has its own port. A shared one would keep a renamed service from starting beside its predecessor. */
const PORTS = { db: 5432, store: 5433 };
/** The delay after the stop signal leaves time for a successor that does not wait. */
const POSTGRES = `[ -s $$PGDATA/PG_VERSION ] || { initdb -A trust --no-locale --wal-segsize=1; echo 'host all all all trust' >> $$PGDATA/pg_hba.conf; }
postgres -c 'listen_addresses=*' -c unix_socket_directories=/tmp -c shared_buffers=16MB -c jit=off &
trap 'sleep 2; kill -INT $$!; wait $$!; exit 0' TERM
wait $$!`;

export type Outcome = { isOk: boolean; output: string };
/** Resolves to true if the command succeeded, or the fault took effect. */
export type Step = (site: Site) => Promise<boolean>;

export class Site {
  readonly ledger = new Ledger();
  readonly project = { name: "db" as keyof typeof PORTS, revision: 1 };
  readonly counts = new Map<string, { occurred: number; succeeded: number }>();
  readonly lab: Lab;
  readonly repository: string;
  readonly note: (line: string) => void;
  random = Math.random;
  /** The host on which the database last served, and the one that a fault has made unusable. */
  home: Host;
  faulty: Host | undefined;
  /** True during a step that can destroy the database's copy, or leave it incomplete. */
  isDamaged = false;
  /** The snapshot that was restored last or that an accepted copy continues, and the latest backup at that time. */
  restored:
    | { snapshot: ResticSnapshot; afterId: string | undefined; isAccepted: boolean }
    | undefined;

  constructor(lab: Lab, note: (line: string) => void) {
    this.lab = lab;
    this.note = note;
    this.repository = join(lab.dir, "repository");
    this.home = lab.host(1);
  }

  get service(): string {
    return `${STACK}_${this.project.name}`;
  }

  /** The host on which the operator works. */
  get desk(): Host {
    return this.lab.host(this.faulty?.index === 1 ? 2 : 1);
  }

  pick<T>(items: readonly T[]): T {
    return items[Math.floor(this.random() * items.length)] as T;
  }

  otherHost(): Host {
    return this.pick(this.lab.hosts.filter((host) => host !== this.home));
  }

  count(name: string, isOk: boolean): void {
    const counts = this.counts.getOrInsert(name, { occurred: 0, succeeded: 0 });
    counts.occurred += 1;
    counts.succeeded += Number(isOk);
  }

  /** Runs a command line, whose arguments contain no spaces, without logging it. */
  async ask(line: string): Promise<Outcome> {
    const { code, stdout, stderr } = await this.desk.tryRun(line.split(" "));
    return { isOk: code === 0, output: `${stdout}${stderr}`.trim() };
  }

  async run(line: string): Promise<Outcome> {
    const { isOk, output } = await this.ask(line);
    const shown = output.split("\n").slice(isOk ? -1 : -3);
    this.note(`  $ ${line}\n      ${isOk ? "ok" : "failed"}: ${shown.join("\n      ")}`);
    return { isOk, output };
  }

  /** Writes the Compose file of `project`, and returns its path. */
  writeProject(): string {
    const { name, revision } = this.project;
    const labels = {
      "shoal.stateful": "true",
      "shoal.backup.repository": this.repository,
      "shoal.backup.password-secret": "key",
      "shoal.backup.image": RESTIC_IMAGE,
      "shoal.backup.stop": "true",
      "shoal.backup.keep": "last=2",
    };
    const service = {
      image: IMAGE,
      command: ["sh", "-ec", POSTGRES],
      user: "postgres",
      environment: { PGDATA: "/data/pg", PGHOST: "/tmp", REVISION: `${revision}` },
      ports: [{ target: 5432, published: PORTS[name], mode: "host" }],
      volumes: ["data:/data"],
      deploy: { labels, restart_policy: { delay: "1s" } },
    };
    const secrets = { key: { file: "./key" } };
    const file = { name: STACK, services: { [name]: service }, volumes: { data: {} }, secrets };
    const path = join(this.lab.dir, "compose.yaml");
    writeFileSync(path, JSON.stringify(file));
    return path;
  }

  async prepare(): Promise<void> {
    const { lab } = this;
    const debian = await buildArtifact("debian");
    await importResticImage(lab, lab.hosts);
    await Promise.all(lab.hosts.map((host) => importImage(host, debian.path, ["postgres"])));
    await formSwarm(lab, "manager", "manager");
    mkdirSync(this.repository);
    writeFileSync(join(lab.dir, "key"), PASSWORD);
  }

  startClient(): Bun.Subprocess {
    const addresses = this.lab.hosts.flatMap(({ address }) =>
      Object.values(PORTS).map((port) => `${address}:${port}`),
    );
    const command = [process.execPath, join(import.meta.dir, "client.ts"), ...addresses];
    const client = Bun.spawn(this.lab.client.enter(command), { stdout: "pipe" });
    // An interrupted run exits without unwinding, and the client is outside the lab's cgroup.
    process.once("exit", () => client.kill());
    createInterface(Readable.from(client.stdout)).on("line", (line) =>
      this.ledger.acks.push(JSON.parse(line) as Ack),
    );
    return client;
  }
}
