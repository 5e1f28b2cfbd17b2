/**
 * Measures an idle agent's memory and disk writes on a manager and a worker, its startup time and its binary size.
 * Optionally compares them with another binary, such as an earlier release.
 */
import { existsSync, readFileSync, statSync } from "node:fs";
import { parseArgs } from "node:util";
import type { BenchRow } from "../bench.ts";
import { waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import { createLab, DEFAULT_BINARY } from "../lab/lab.ts";
import { median } from "./median.ts";
import { processorMs } from "./raft-cluster.ts";

/** The time allowed for the joins to finish and the first garbage collections to run. */
const SETTLE_MS = 20_000;
const START_ROUNDS = 5;
const DAY_MS = 86_400_000;

/** A two-node cluster that runs one binary. */
type Pair = { binary: string; manager: Host; worker: Host };
type Start = { apiMs: number; nodeMs: number; usedMs: number };
/** Keyed by row name. */
type Costs = Map<string, { unit: string; value: number }>;

/** Flags: `--binary OTHER` compares with another binary, and `--minutes N` sets the idle time (default 1). */
export async function measureFootprint(flags: readonly string[]): Promise<BenchRow[]> {
  const { values } = parseArgs({
    args: flags.filter((flag) => flag !== "--json"),
    options: { binary: { type: "string" }, minutes: { type: "string", default: "1" } },
  });
  const idleMs = Number(values.minutes) * 60_000;
  if (!(idleMs > 0))
    throw new Error(`Invalid --minutes "${values.minutes}": use a positive number`);
  const binaries = [DEFAULT_BINARY, ...(values.binary === undefined ? [] : [values.binary])];
  for (const path of binaries) if (!existsSync(path)) throw new Error(`Cannot find "${path}"`);
  const lab = await createLab({ hosts: 2 * binaries.length });
  try {
    const pairs: Pair[] = [];
    for (const [index, binary] of binaries.entries()) {
      const pair = { binary, manager: lab.host(2 * index + 1), worker: lab.host(2 * index + 2) };
      await makeCluster(pair);
      pairs.push(pair);
    }
    await Bun.sleep(SETTLE_MS);
    const costs = await measureIdle(pairs, idleMs);
    const starts = pairs.map((): Start[] => []);
    for (let round = 0; round < START_ROUNDS; round++) {
      for (const [index, { manager }] of pairs.entries()) {
        starts[index]?.push(await timeStart(manager));
      }
    }
    for (const [index, own] of costs.entries()) {
      const times = starts[index] ?? [];
      own.set("start to listening socket, manager", {
        unit: "ms",
        value: median(times.map(({ apiMs }) => apiMs)),
      });
      own.set("start to node running, manager", {
        unit: "ms",
        value: median(times.map(({ nodeMs }) => nodeMs)),
      });
      own.set("CPU time of a start, manager", {
        unit: "ms",
        value: median(times.map(({ usedMs }) => usedMs)),
      });
      const bytes = statSync(binaries[index] ?? "").size;
      own.set("binary", { unit: "MiB", value: Math.round(bytes / 2 ** 20) });
    }
    const [ours, other] = costs;
    return [...(ours ?? [])].map(([name, { unit, value }]) => {
      const peer = other?.get(name)?.value;
      if (peer === undefined) return { name, unit, ours: value };
      const ratio = value === 0 ? {} : { ratio: Math.round((100 * peer) / value) / 100 };
      return { name, unit, ours: value, peer, ...ratio };
    });
  } finally {
    await lab.down();
  }
}

export async function makeCluster({ binary, manager, worker }: Pair): Promise<void> {
  for (const host of [manager, worker]) {
    await host.install(binary);
    await host.startAgent();
  }
  await manager.docker("swarm", "init");
  const token = await manager.docker("swarm", "join-token", "-q", "worker");
  await worker.docker("swarm", "join", "--token", token, `${manager.address}:2377`);
}

/** Measures all clusters at once, so that background load affects them equally. */
async function measureIdle(pairs: readonly Pair[], idleMs: number): Promise<Costs[]> {
  const agents = pairs.map(({ manager, worker }) => ({
    manager: manager.pid("agent"),
    worker: worker.pid("agent"),
  }));
  const writtenBefore = agents.map(({ manager, worker }) => [written(manager), written(worker)]);
  await Bun.sleep(idleMs);
  return agents.map(({ manager, worker }, index) => {
    const costs: Costs = new Map();
    for (const [at, [name, pid]] of Object.entries({ manager, worker }).entries()) {
      costs.set(`resident memory, ${name}`, { unit: "MiB", value: memoryMiB(pid, "VmRSS") });
      costs.set(`… anonymous part, ${name}`, {
        unit: "MiB",
        value: memoryMiB(pid, "RssAnon"),
      });
      const bytes = written(pid) - (writtenBefore[index]?.[at] ?? 0);
      const perDay = Math.round((bytes * DAY_MS) / idleMs / 1e6);
      costs.set(`disk writes per day, ${name}`, { unit: "MB", value: perDay });
    }
    return costs;
  });
}

function memoryMiB(pid: number | undefined, name: "VmRSS" | "RssAnon"): number {
  const line = new RegExp(`^${name}:\\s+(\\d+) kB`, "m");
  return Math.round(Number(line.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) / 1024);
}

/** Returns the bytes that the process has written to storage, including those still in the page cache. */
function written(pid: number | undefined): number {
  return Number(/^write_bytes: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);
}

/** Restarts the agent and measures the time from its spawn to the log lines of each startup stage. */
async function timeStart(host: Host): Promise<Start> {
  await host.killAgent("SIGTERM");
  const startedAtMs = Date.now();
  await host.startAgent();
  const lines = () =>
    host
      .agentLog()
      .trim()
      .split("\n")
      .map((l) => JSON.parse(l) as { time: string; msg: string });
  const since = (message: string) =>
    lines()
      .map((l) => ({ atMs: Date.parse(l.time), message: l.msg }))
      .findLast((l) => l.message === message && l.atMs >= startedAtMs);
  const node = await waitFor("the node to run", () => since("Node started"));
  const pid = host.pid("agent");
  if (pid === undefined) throw new Error("The agent has exited");
  return {
    apiMs: (since("Listening")?.atMs ?? 0) - startedAtMs,
    nodeMs: node.atMs - startedAtMs,
    usedMs: processorMs(pid),
  };
}
