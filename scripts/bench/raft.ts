/**
 * Compares shoal's Raft with Debian's newest etcd. Each has three member processes on this machine, mutual TLS and an
 * fsync before every acknowledgement, and one load generator drives both (raft-load.ts defines a write). Both clusters
 * run throughout, and they take turns going first. Every ratio is shoal's value divided by etcd's.
 *
 * Options: `--quick` (short rounds), `--rounds N`, `--duration MS` (per measurement), `--kills N`, `--writes N` (for
 * the memory measurement), `--only throughput,memory,failover`, `--workers 1,16,256`, `--operations write,read`,
 * `--no-peer`.
 */
import { join } from "node:path";
import { type EtcdCluster, findEtcd, startEtcd } from "./etcd.ts";
import { choicesOf, countOf, countsOf, parseFlags } from "./flags.ts";
import { median } from "./median.ts";
import { processorMs, type ShoalCluster, startShoal } from "./raft-cluster.ts";
import type { LoadJob, LoadResult, LoadTarget } from "./raft-load.ts";
import { combine, inTurn, progress, rateRow, type Report, rounded } from "./rows.ts";
import { inWorkDir } from "./workplace.ts";

type Settings = {
  rounds: number;
  warmupMs: number;
  durationMs: number;
  kills: number;
  etcdKills: number;
  writes: number;
  hasCheckPerf: boolean;
  phases: Set<string>;
  workers: readonly number[];
  operations: ("write" | "read")[];
  hasPeer: boolean;
};
type Load = {
  run(job: LoadJob): Promise<LoadResult>;
  stop(): Promise<void>;
};
type Bench = {
  settings: Settings;
  shoal: ShoalCluster;
  etcd: EtcdCluster | undefined;
  load: Load;
  tls: LoadTarget["tls"];
  report: Report;
};

const ATTEMPT_MS = 300;
const WARM_UP_WORKERS = 64;
/** Time for garbage collection and checkpoints before memory is read. */
const SETTLE_MS = 1_000;
const MEMORY_PARTS = 10;

/** @throws when etcd is unavailable and `--no-peer` is not given. */
export async function measureRaft(flags: readonly string[], report: Report): Promise<void> {
  const settings = settingsOf(flags);
  const release = settings.hasPeer ? await findEtcd() : undefined;
  return inWorkDir(async (dir, onEnd) => {
    const shoal = await startShoal(join(dir, "shoal"));
    onEnd(() => shoal.stop());
    const load = await startLoad();
    onEnd(() => load.stop());
    let etcd: EtcdCluster | undefined;
    if (release) {
      const started = await startEtcd(release, join(dir, "etcd"), (name) => shoal.issue(name));
      onEnd(() => started.stop());
      etcd = started;
    }
    const bench: Bench = { settings, shoal, etcd, load, tls: await shoal.issue("load"), report };
    await load.run({ type: "prepare", target: await shoalLeader(bench) });
    if (etcd) await load.run({ type: "prepare", target: await etcdLeader(bench, etcd) });
    if (settings.phases.has("throughput")) await measureThroughput(bench);
    if (settings.phases.has("memory")) await measureMemory(bench);
    if (settings.phases.has("failover")) await measureFailover(bench);
  });
}

function settingsOf(flags: readonly string[]): Settings {
  const values = parseFlags(flags, {
    duration: { type: "string" },
    kills: { type: "string" },
    writes: { type: "string" },
    only: { type: "string" },
    workers: { type: "string" },
    operations: { type: "string" },
    "no-peer": { type: "boolean" },
  });
  const isQuick = values.quick === true;
  const kills = countOf("kills", values.kills, isQuick ? 3 : 50);
  return {
    rounds: countOf("rounds", values.rounds, isQuick ? 2 : 5),
    warmupMs: isQuick ? 200 : 500,
    durationMs: countOf("duration", values.duration, isQuick ? 700 : 3_000),
    kills,
    etcdKills: Math.min(kills, isQuick ? 1 : 15),
    writes: countOf("writes", values.writes, isQuick ? 3_000 : 100_000),
    hasCheckPerf: !isQuick,
    phases: new Set(choicesOf("only", values.only, ["throughput", "memory", "failover"])),
    workers: countsOf("workers", values.workers, [1, 16, 256]),
    operations: choicesOf("operations", values.operations, ["write", "read"]),
    hasPeer: !values["no-peer"],
  };
}

async function shoalLeader({ shoal, tls }: Bench): Promise<LoadTarget> {
  return { kind: "shoal", addr: (await shoal.leader()).addr, tls };
}

async function etcdLeader({ tls }: Bench, etcd: EtcdCluster): Promise<LoadTarget> {
  return { kind: "etcd", addr: (await etcd.leader()).addr, tls };
}

async function startLoad(): Promise<Load> {
  const waiting = new Map<
    number,
    { resolve(result: LoadResult): void; reject(error: Error): void }
  >();
  let nextId = 1;
  const started = Promise.withResolvers<void>();
  const child = Bun.spawn([process.execPath, join(import.meta.dir, "raft-load.ts")], {
    stdin: "ignore",
    stdout: "inherit",
    stderr: "inherit",
    // The messages come only from raft-load.ts.
    ipc: (message: { id: number; result?: LoadResult; error?: string }) => {
      if (message.id === 0) started.resolve();
      const waiter = waiting.get(message.id);
      waiting.delete(message.id);
      if (message.result) waiter?.resolve(message.result);
      else waiter?.reject(new Error(`The load failed: ${message.error}`));
    },
    onExit: (_child, code, signal) => {
      const error = new Error(`The load process exited (${code ?? signal})`);
      started.reject(error);
      for (const waiter of waiting.values()) waiter.reject(error);
    },
  });
  await started.promise;
  return {
    run: (job) =>
      new Promise((resolve, reject) => {
        const id = nextId++;
        waiting.set(id, { resolve, reject });
        child.send({ id, job });
      }),
    stop: async () => {
      child.kill("SIGKILL");
      await child.exited;
    },
  };
}

// ---- throughput and latency ---------------------------------------------------------------------

type Case = { operation: "write" | "read"; workers: number };
type Sample = LoadResult & { processorUs: number };

async function measureThroughput(bench: Bench): Promise<void> {
  const { settings, etcd, report } = bench;
  const kinds = etcd ? (["shoal", "etcd"] as const) : (["shoal"] as const);
  let busiestWrites: number | undefined;
  for (const operation of settings.operations) {
    // One unrecorded run each, because a long-running server has compiled its code and grown its heap and files.
    for (const kind of kinds) await sample(bench, kind, { operation, workers: WARM_UP_WORKERS });
    for (const workers of settings.workers) {
      const samples = { shoal: [] as Sample[], etcd: [] as Sample[] };
      for (let round = 0; round < settings.rounds; round++) {
        for (const kind of inTurn(kinds, round)) {
          samples[kind].push(await sample(bench, kind, { operation, workers }));
        }
      }
      const clients = `${workers} ${operation === "write" ? "writer" : "reader"}${workers === 1 ? "" : "s"}`;
      for (const [title, field, unit] of [
        [operation === "write" ? "writes" : "linearizable reads", "perSecond", `${operation}s/s`],
        [`p50 ${operation}`, "p50Ms", "ms"],
        [`p99 ${operation}`, "p99Ms", "ms"],
        [`members' CPU time per ${operation}`, "processorUs", "µs"],
      ] as const) {
        const rows = samples.shoal.map((own, round) =>
          rateRow(`${title} ${clients}`, unit, own[field], samples.etcd[round]?.[field]),
        );
        report(combine(rows));
      }
      if (operation === "write" && workers === 256) {
        busiestWrites = median(samples.shoal.map(({ perSecond }) => perSecond));
      }
    }
  }
  if (!etcd || !settings.hasCheckPerf || busiestWrites === undefined) return;
  progress("etcdctl check perf, one minute");
  const perSecond = await etcd.checkPerf();
  const name = "writes 256 writers : etcdctl check perf, 500 clients";
  if (perSecond === undefined) progress("etcdctl check perf gave no figure");
  else report(rateRow(name, "writes/s", busiestWrites, perSecond));
}

async function sample(bench: Bench, kind: "shoal" | "etcd", each: Case): Promise<Sample> {
  const etcd = kind === "etcd" ? bench.etcd : undefined;
  const target = etcd ? await etcdLeader(bench, etcd) : await shoalLeader(bench);
  const { warmupMs, durationMs } = bench.settings;
  const pids = (etcd ?? bench.shoal).members.map(({ pid }) => pid);
  const usedMs = () => pids.reduce((sum, pid) => sum + processorMs(pid), 0);
  const usedBeforeMs = usedMs();
  const result = await bench.load.run({ type: "load", target, ...each, warmupMs, durationMs });
  const processorUs = ((usedMs() - usedBeforeMs) * 1000) / result.totalCount;
  progress(
    `${kind} ${each.operation} ${each.workers}: ${rounded(result.perSecond)}/s, p50 ${rounded(result.p50Ms)} ms, p99 ${rounded(result.p99Ms)} ms, cpu ${rounded(processorUs)} µs, errors ${result.errorCount}`,
  );
  return { ...result, processorUs };
}

// ---- memory -------------------------------------------------------------------------------------

/**
 * Samples the leader's memory after each tenth of the writes. Growth is the median of the last three samples minus that
 * of samples two to four, when code and caches are warm. Medians smooth the sawtooth of the in-memory log.
 */
async function measureMemory(bench: Bench): Promise<void> {
  const { shoal, settings } = bench;
  const parts: number[] = [];
  for (let part = 0; part < MEMORY_PARTS; part++) {
    const target = await shoalLeader(bench);
    const job = { type: "load", target, operation: "write", workers: 256, warmupMs: 0 } as const;
    const count = Math.ceil(settings.writes / MEMORY_PARTS);
    await bench.load.run({ ...job, durationMs: 3_600_000, count });
    await Bun.sleep(SETTLE_MS);
    const leader = await shoal.leader();
    const rss = shoal.residentMiB(leader);
    progress(`leader ${leader.nodeId} after ${(part + 1) * count} writes: ${rounded(rss)} MiB`);
    parts.push(rss);
  }
  const before = median(parts.slice(1, 4));
  const after = median(parts.slice(-3));
  bench.report(rateRow(`memory growth over ${settings.writes} writes`, "MiB", after - before));
  bench.report(rateRow("leader's memory after them", "MiB", after));
}

// ---- failover -----------------------------------------------------------------------------------

async function measureFailover(bench: Bench): Promise<void> {
  const { shoal, etcd, settings } = bench;
  const ours = await killLeaders(bench, "shoal", shoal, settings.kills);
  const peers = etcd ? await killLeaders(bench, "etcd", etcd, settings.etcdKills) : [];
  const at = (list: number[], part: number) =>
    list.length === 0 ? undefined : list.sort((a, b) => a - b)[Math.ceil(list.length * part) - 1];
  for (const [title, part] of Object.entries({ median: 0.5, p99: 0.99 })) {
    const name = `failover ${title}, ${settings.kills} kills`;
    bench.report(rateRow(name, "ms", at(ours, part) ?? Number.NaN, at(peers, part)));
  }
}

type Member = { addr: string; isUp: boolean };
type Killable<M extends Member> = {
  members: M[];
  leader(): Promise<M>;
  kill(member: M): Promise<void>;
  start(member: M): Promise<void>;
};

/** Kills the leader repeatedly and returns the time from each kill to the next acknowledged write. */
async function killLeaders<M extends Member>(
  bench: Bench,
  kind: "shoal" | "etcd",
  cluster: Killable<M>,
  kills: number,
): Promise<number[]> {
  const { load, tls } = bench;
  const timesMs: number[] = [];
  for (let i = 0; i < kills; i++) {
    const leader = await cluster.leader();
    const targets = cluster.members
      .filter((member) => member !== leader)
      .map(({ addr }): LoadTarget => ({ kind, addr, tls }));
    const job: LoadJob = { type: "next-write", targets, attemptMs: ATTEMPT_MS };
    await load.run(job); // Opens the connections before the timing starts.
    const startedMs = performance.now();
    const killed = cluster.kill(leader);
    const result = await load.run(job);
    const tookMs = performance.now() - startedMs;
    timesMs.push(tookMs);
    progress(`${kind} kill ${i + 1}: ${rounded(tookMs)} ms, ${result.errorCount} retries`);
    await killed;
    await cluster.start(leader);
  }
  return timesMs;
}
