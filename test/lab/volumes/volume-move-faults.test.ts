/**
 * Moves PostgreSQL under continuous writes, while the source, the target or the leader is killed in each phase. h1 to
 * h3 are managers, and the database moves between the workers h4 and h5.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { LONG_HANG_MS } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { buildArtifact, importImage } from "../support/apps/images.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const PHASES = ["check", "first", "stop", "final", "verify", "start"] as const;
type Phase = (typeof PHASES)[number];
type Role = "source" | "target" | "leader";

/** The delay after the stop signal makes the stop phase long enough to hit. */
const POSTGRES = `[ -s $PGDATA/PG_VERSION ] || { initdb -A trust --no-locale; echo 'host all all all trust' >> $PGDATA/pg_hba.conf; }
postgres -c 'listen_addresses=*' -c unix_socket_directories=/tmp -c jit=off -c max_wal_size=64MB &
trap 'sleep 2; kill -INT $!; wait $!; exit 0' TERM
wait $!`;

/** Takes the place of rsync. It slows down the phase that /run/slow names once, and announces it in /run/reached. */
const SLOW_RSYNC = `#!/bin/sh
case "$*" in
  *--server*) phase=server ;; --version) phase=check ;; *--partial*) phase=first ;;
  *--files-from*) phase=verify ;; *) phase=final ;;
esac
if [ "$phase" = "$(cat /run/slow 2>/dev/null)" ]; then
  mv /run/slow /run/reached
  case $phase in first) set -- --bwlimit=10m "$@" ;; final) set -- --bwlimit=10k "$@" ;; *) sleep 5 ;; esac
fi
exec /run/rsync "$@"`;

/** Writes to every address that accepts it, so a second database would acknowledge rows that are then lost. */
const WRITER = `let next = 0;
await Promise.all(process.argv.slice(1).map(async (hostname) => {
  for (;;) {
    const sql = new Bun.SQL({ hostname, username: "postgres", max: 1 });
    try {
      for (;;) {
        const id = next++;
        const insert = sql.unsafe("insert into acked values (" + id + ")");
        await Promise.race([insert, Bun.sleep(5000).then(() => Promise.reject(new Error("timeout")))]);
        console.log(id);
        await Bun.sleep(20);
      }
    } catch {
      sql.close({ timeout: 1 }).catch(() => {});
      await Bun.sleep(250);
    }
  }
}));`;

let lab: Lab;
let [source, target] = [] as unknown as [Host, Host];
let writer: Bun.Subprocess | undefined;
const ackedPath = () => `${lab.dir}/acked`;
const shoal = (...args: string[]) =>
  lab.host(1).run(["shoal", ...args], { timeoutMs: LONG_HANG_MS });

async function query(host: Host, sql: string): Promise<string> {
  const id = await host.engine("ps", "-q", "--filter=label=shoal.task.id");
  const psql = ["docker", "exec", id, "psql", "-h", "/tmp", "-Atc", sql];
  return host.run(psql, { engine: true, timeoutMs: LONG_HANG_MS });
}

const readAcked = async () => (await Bun.file(ackedPath()).text()).split("\n").slice(0, -1);

/** Checks that the database runs on `host` with every acknowledged row, and that no two containers ever overlapped. */
async function expectIntact(host: Host): Promise<void> {
  await waitFor(`PostgreSQL on ${host.name}`, () => query(host, "select 1"));
  const before = (await readAcked()).length;
  const acked = await waitFor("new rows", async () => {
    const ids = await readAcked();
    return ids.length > before + 5 && ids;
  });
  const stored = new Set((await query(host, "select id from acked")).split("\n"));
  expect(acked.filter((id) => !stored.has(id))).toEqual([]);

  const format = "--format={{.State.StartedAt}} {{.State.FinishedAt}} {{.State.Running}}";
  const runs: { fromMs: number; toMs: number }[] = [];
  for (const worker of [source, target]) {
    const ids = (await worker.engine("ps", "-aq", "--filter=label=shoal.task.id"))
      .split("\n")
      .filter(Boolean);
    // The task history may be trimmed meanwhile, so a missing container is no error.
    const { stdout } = await worker.tryRun(["docker", "inspect", format, ...ids], { engine: true });
    for (const [from = "", to = "", running] of stdout.split("\n").map((line) => line.split(" "))) {
      const [fromMs, toMs] = [Date.parse(from), running === "true" ? Infinity : Date.parse(to)];
      if (from.startsWith("2")) runs.push({ fromMs, toMs });
    }
  }
  runs.sort((a, b) => a.fromMs - b.fromMs);
  expect(runs.at(-1)?.toMs).toBe(Infinity);
  expect(runs.filter(({ fromMs }, at) => fromMs < (runs[at - 1]?.toMs ?? 0))).toEqual([]);
}

async function awaitHealthyCluster(): Promise<Host> {
  return waitFor("all nodes to be ready", async () => {
    const format = "--format={{.Hostname}} {{.Status}} {{.ManagerStatus}}";
    const nodes = await lab.host(1).docker("node", "ls", format);
    const leader = /^h(\d) Ready Leader/m.exec(nodes)?.[1];
    const isHealthy = nodes.match(/ Ready/g)?.length === 5 && !nodes.includes("Unreachable");
    return isHealthy && leader !== undefined && lab.host(Number(leader));
  });
}

async function wrapRsync(host: Host): Promise<void> {
  const script = `cp /usr/bin/rsync /run/rsync; cat > /run/wrapper; chmod +x /run/wrapper
mount --bind /run/wrapper /usr/bin/rsync`;
  await host.run(["sh", "-ec", script], { stdin: SLOW_RSYNC });
}

/** Starts a move to an empty target, and returns its ID once it is in `phase`. */
async function moveUntil(phase: Phase): Promise<string> {
  await waitFor("the old copy's removal", async () => {
    await lab.host(1).tryRun(["shoal", "volume", "rm", "pg", "--node", target.name]);
    return !(await target.engine("volume", "ls", "-q")).includes("pg");
  });
  await source.run(["sh", "-c", `rm -f /run/reached; echo ${phase} > /run/slow`]);
  const flags = ["--node", target.name, "--with-data", "--detach"];
  const id = await shoal("slots", "move", "db", "1", ...flags);
  const isReached = async () => {
    if (phase !== "stop" && phase !== "start") return source.run(["cat", "/run/reached"]);
    const unix = lab.host(1).agentSocket();
    const text = await (await fetch(`http://lab/shoal/v1/operations/${id}`, { unix })).text();
    return (phase === "stop" ? /Stopping|Copying the changes|Moved/ : /Moved/).test(text);
  };
  await waitFor(`the phase ${phase}`, isReached, { intervalMs: 50 });
  // This lets rsync get into the middle of a file.
  if (phase === "first" || phase === "final") await Bun.sleep(1_000);
  return id;
}

async function expectMoved(id: string): Promise<void> {
  const output = await shoal("operation", "wait", id);
  expect(output).toContain(`Moved volume pg to ${target.name}`);
  [source, target] = [target, source];
  await expectIntact(source);
}

async function powerOn(host: Host): Promise<void> {
  await host.powerOn();
  await wrapRsync(host);
  await host.startDockerd();
  await host.startAgent();
}

describeLab("PostgreSQL moves", { hosts: 5, agents: true, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    [source, target] = [lab.host(4), lab.host(5)];
    await formSwarm(lab, "manager", "manager", "worker", "worker");
    const { path } = await buildArtifact("debian");
    for (const host of [source, target]) {
      await importImage(host, path, ["postgres"]);
      await wrapRsync(host);
    }
    const flags = [
      ["--name=db", "--replicas=0", "--label=shoal.stateful=true", "--label=shoal.pull=never"],
      ["--no-resolve-image", "--user=postgres", "--env=PGDATA=/data/pg", "--stop-grace-period=2m"],
      ["--mount=source=pg,target=/data", "--publish=mode=host,published=5432,target=5432"],
    ].flat();
    const program = ["localhost/postgres:1", "sh", "-ec", POSTGRES];
    await lab.host(1).docker("service", "create", "-d", ...flags, ...program);
    await shoal("slots", "move", "db", "1", "--node", source.name);
    await lab.host(1).docker("service", "scale", "-d", "db=1");
    await waitFor("PostgreSQL", () => query(source, "create table acked (id int primary key)"));
    const command = [process.execPath, "-e", WRITER, source.address, target.address];
    writer = Bun.spawn(lab.client.enter(command), { stdout: Bun.file(ackedPath()) });
  });
  afterAll(() => writer?.kill());

  const KILLS = PHASES.flatMap((phase) =>
    (["source", "target", "leader"] as const).map((role): [Role, Phase] => [role, phase]),
  );
  test.each(KILLS)("the agent of the %s is killed in the phase %s", async (role, phase) => {
    const leader = await awaitHealthyCluster();
    const victim = { source, target, leader }[role];
    const id = await moveUntil(phase);
    await victim.killAgent("SIGKILL");
    await Bun.sleep(3_000);
    await victim.startAgent();
    await expectMoved(id);
  });

  test.each([
    ["source", "first"],
    ["source", "stop"],
    ["source", "final"],
    ["target", "first"],
    ["target", "final"],
  ] as const)("the %s loses power in the phase %s", async (role, phase) => {
    await awaitHealthyCluster();
    const victim = { source, target }[role];
    const id = await moveUntil(phase);
    await victim.powerOff();
    await powerOn(victim);
    await expectMoved(id);
  });

  test("a leader that freezes during the final pass and wakes up later changes nothing", async () => {
    const pid = (await awaitHealthyCluster()).pid("agent") ?? expect.unreachable();
    await moveUntil("final");
    process.kill(pid, "SIGSTOP");
    try {
      await waitFor("PostgreSQL on the target", () => query(target, "select 1"));
    } finally {
      process.kill(pid, "SIGCONT");
    }
    [source, target] = [target, source];
    await awaitHealthyCluster();
    await expectIntact(source);
  });

  test("a cancelled move restarts the database on the source", async () => {
    await awaitHealthyCluster();
    const id = await moveUntil("final");
    expect(await shoal("operation", "cancel", id)).toContain(`The data stays on ${source.name}`);
    await expectIntact(source);
  });

  test("the database restarts on the source if the target stays down", async () => {
    await awaitHealthyCluster();
    const id = await moveUntil("final");
    await target.powerOff();
    expect(await shoal("operation", "wait", id).catch(String)).toContain(`stays on ${source.name}`);
    await waitFor("PostgreSQL on the source", () => query(source, "select 1"));
    await powerOn(target);
    await expectIntact(source);
  });

  test("a database of 1 GB moves with every acknowledged row", async () => {
    await awaitHealthyCluster();
    const rows = "select n, repeat(md5(n::text), 30) as text from generate_series(1, 1000000) n";
    await query(source, `create table bulk as ${rows}`);
    expect(Number(await query(source, "select pg_table_size('bulk')"))).toBeGreaterThan(1e9);
    await expectMoved(await moveUntil("start"));
    const intact = "select count(*) from bulk where text = repeat(md5(n::text), 30)";
    expect(await query(source, intact)).toBe("1000000");
  });
});
