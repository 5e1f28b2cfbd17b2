/**
 * Moves a volume that is being written to, with shoal and with two-pass rsync over SSH, and measures the total time,
 * the downtime and the agents' memory. agent/manual/benchmarks.md describes the method.
 */
import { readFileSync, statfsSync } from "node:fs";
import { LONG_HANG_MS, waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import { IMAGE } from "../lab/image.ts";
import type { Lab } from "../lab/lab.ts";
import { startSshServer } from "../lab/ssh.ts";
import { createBenchLab } from "./checkout.ts";
import { choicesOf, countOf, parseFlags } from "./flags.ts";
import { type BenchRow, combine, rateRow, type Report } from "./rows.ts";
import { inWorkDir } from "./workplace.ts";

const FILE_MIB = 16;
const SAMPLE_MS = 20;
const SLOW = { timeoutMs: LONG_HANG_MS };
/** Logs the machine's uptime and rewrites a block in one of four files, about 20 times a second. */
const WRITER = `trap 'exit 0' TERM
echo start >> /data/log
while :; do
  read -r now _ < /proc/uptime; echo "$now" >> /data/log
  dd if=/dev/urandom of=/data/big$((RANDOM % 4)) bs=8k count=1 seek=$((RANDOM % 2048)) conv=notrunc 2>/dev/null
  sleep 0.05
done`;

type Case = { title: string; mib: number; smallFiles: number; rounds: number };
type Timing = { totalMs: number; downtimeMs: number };
type Bench = { lab: Lab; source: Host; target: Host; ssh: string[] };

const CASES: Record<string, Case> = {
  base: { title: "1 GiB", mib: 1_024, smallFiles: 0, rounds: 3 },
  large: { title: "10 GiB", mib: 10_240, smallFiles: 0, rounds: 1 },
  files: { title: "200,000 files", mib: 64, smallFiles: 200_000, rounds: 1 },
};
const QUICK_CASES: Record<string, Case> = {
  base: { title: "128 MiB", mib: 128, smallFiles: 0, rounds: 1 },
  large: { title: "512 MiB", mib: 512, smallFiles: 0, rounds: 1 },
  files: { title: "10,000 files", mib: 64, smallFiles: 10_000, rounds: 1 },
};

/** Flags: `--case base|large|files`, `--rounds N`, and `--from-leader`, which makes the leader the source. */
export async function measureVolume(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, {
    case: { type: "string" },
    "from-leader": { type: "boolean" },
  });
  const cases = choicesOf("case", values.case, Object.keys(CASES))
    .flatMap((name) => (values.quick ? QUICK_CASES : CASES)[name] ?? [])
    .map((each) => ({ ...each, rounds: countOf("rounds", values.rounds, each.rounds) }));
  // Each case gets new agents, so that an earlier case cannot hide memory growth.
  for (const each of cases) {
    await inWorkDir(async (dir, onEnd) => {
      const lab = await createBenchLab({ hosts: 3, agents: true });
      onEnd(() => lab.down());
      const [source, target] = [lab.host(values["from-leader"] ? 1 : 2), lab.host(3)];
      await formCluster(lab);
      const { ssh, stop } = await startSshServer(dir, { client: source, server: target });
      onEnd(async () => stop());
      for (const row of await measureCase({ lab, source, target, ssh }, each)) report(row);
    });
  }
}

async function formCluster(lab: Lab): Promise<void> {
  const manager = lab.host(1);
  await manager.docker("swarm", "init", "--advertise-addr", manager.address);
  const token = await manager.docker("swarm", "join-token", "-q", "worker");
  for (const worker of lab.hosts.slice(1)) {
    await worker.docker("swarm", "join", "--token", token, `${manager.address}:2377`);
  }
}

async function measureCase(bench: Bench, each: Case): Promise<BenchRow[]> {
  const { title, mib, smallFiles, rounds } = each;
  const { lab, source } = bench;
  const { bavail, bsize } = statfsSync(lab.dir);
  const neededBytes = 2.5 * (mib * 2 ** 20 + smallFiles * bsize);
  if (bavail * bsize < neededBytes) {
    throw new Error(`The case "${title}" needs ${neededBytes} free bytes in ${lab.dir}`);
  }
  const ours: Timing[] = [];
  const peers: Timing[] = [];
  let growthMiB = 0;
  for (let round = 0; round < rounds; round += 1) {
    const name = `data${round}`;
    await source.engine("volume", "create", name);
    await fill(source, name, each);
    peers.push(await moveWithRsync(bench, name));
    const moved = await moveWithShoal(bench, name);
    ours.push(moved);
    growthMiB = Math.max(growthMiB, moved.growthMiB);
  }
  const compare = (name: string, field: keyof Timing) =>
    combine(
      ours.map((own, at) => rateRow(`${title}: ${name}`, "ms", own[field], peers[at]?.[field])),
    );
  return [
    compare("total", "totalMs"),
    compare("downtime", "downtimeMs"),
    { name: `${title}: largest agent memory growth`, unit: "MiB", ours: growthMiB },
  ];
}

async function fill(host: Host, name: string, { mib, smallFiles }: Case): Promise<void> {
  const script = `cd "$1"
for i in $(seq 0 $(($2 - 1))); do head -c ${FILE_MIB}M /dev/urandom > big$i; done
for i in $(seq 1 $3); do mkdir d$i; head -c 1000K /dev/urandom | split -b 1K -a 3 - d$i/; done`;
  const counts = [mib / FILE_MIB, smallFiles / 1_000].map(String);
  await host.run(["sh", "-ec", script, "sh", await dirOf(host, name), ...counts], SLOW);
}

/** Leaves the volume on the source only, with no container. */
async function moveWithRsync({ source, target, ssh }: Bench, name: string): Promise<Timing> {
  const start = ["run", "-d", "--name", "peer", "-v", `${name}:/data`, IMAGE, "sh", "-c", WRITER];
  await source.engine(...start);
  await settle(source, name);
  const from = await dirOf(source, name);
  const startedAtMs = performance.now();
  await target.engine("volume", "create", name);
  const to = await dirOf(target, name);
  // The remote command syncs, which saves the peer a second login.
  const remote = `sh -c 'rsync "$@"; code=$?; sync -f ${to} && exit $code' sh`;
  const options = ["-aHAXS", "--numeric-ids", "--delete", "-e", ssh.join(" ")];
  const rsync = [
    "rsync",
    ...options,
    "--rsync-path",
    remote,
    `${from}/`,
    `${target.address}:${to}/`,
  ];
  await source.run(rsync, SLOW);
  await source.engine("stop", "peer");
  await source.run(rsync, SLOW);
  await target.engine(...start);
  const totalMs = Math.round(performance.now() - startedAtMs);
  const downtimeMs = await downtimeOf(target, name);
  for (const host of [source, target]) await host.engine("rm", "-f", "peer");
  await target.engine("volume", "rm", name);
  await source.run(["rm", `${from}/log`]);
  return { totalMs, downtimeMs };
}

async function moveWithShoal(
  { lab, source, target }: Bench,
  name: string,
): Promise<Timing & { growthMiB: number }> {
  const manager = lab.host(1);
  const create = ["service", "create", "-d", "--name", name, "--no-resolve-image", "--replicas=0"];
  const flags = ["--label=shoal.stateful=true", "--label=shoal.pull=never"];
  const mount = `--mount=type=volume,source=${name},target=/data`;
  await manager.docker(...create, ...flags, mount, IMAGE, "sh", "-c", WRITER);
  await manager.run(["shoal", "slots", "move", name, "1", "--node", source.name]);
  await manager.docker("service", "scale", `${name}=1`);
  await settle(source, name);
  const agents = lab.hosts.map((host) => ({ host, beforeMiB: residentMiB(host) }));
  let growthMiB = 0;
  const sampler = setInterval(() => {
    const growths = agents.map(({ host, beforeMiB }) => residentMiB(host) - beforeMiB);
    growthMiB = Math.max(growthMiB, ...growths);
  }, SAMPLE_MS);
  const startedAtMs = performance.now();
  const move = ["shoal", "slots", "move", name, "1", "--node", target.name, "--with-data"];
  await manager.run(move, SLOW).finally(() => clearInterval(sampler));
  const totalMs = Math.round(performance.now() - startedAtMs);
  const downtimeMs = await downtimeOf(target, name);
  await manager.docker("service", "rm", name);
  for (const host of [source, target]) {
    await waitFor(`the removal of ${name}`, () => host.engine("volume", "rm", name));
  }
  return { totalMs, downtimeMs, growthMiB };
}

/** Waits for the writer, and flushes earlier writes so that the measured syncs do not pay for them. */
async function settle(host: Host, name: string): Promise<void> {
  const log = `${await dirOf(host, name)}/log`;
  await waitFor("the writer", () => host.run(["cat", log]));
  await host.run(["sync", "-f", log], SLOW);
  await Bun.sleep(3_000);
}

/** Returns the gap in the writer's log around its restart. */
async function downtimeOf(host: Host, name: string): Promise<number> {
  const log = `${await dirOf(host, name)}/log`;
  return waitFor("the writer to restart", async () => {
    const [, last, first] = /([\d.]+)\nstart\n([\d.]+)\n/.exec(await host.run(["cat", log])) ?? [];
    return first !== undefined && Math.round(1_000 * (Number(first) - Number(last)));
  });
}

function dirOf(host: Host, name: string): Promise<string> {
  return host.engine("volume", "inspect", "--format", "{{.Mountpoint}}", name);
}

export function residentMiB(host: Host): number {
  const status = readFileSync(`/proc/${host.pid("agent")}/status`, "utf8");
  return Math.round(Number(/VmRSS:\s+(\d+)/.exec(status)?.[1]) / 1_024);
}
