/**
 * Measures an idle agent's memory and disk writes on a manager and a worker, its startup time and its binary size.
 *
 * Flags: `--against COMMIT` or `--binary FILE` measures another version in the same run, and `--minutes N` sets the
 * idle time (default 1).
 */
import { existsSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { buildCommit, commitObstacle } from "../build-commit.ts";
import { run, waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import { checkoutBinary, createBenchLab } from "./checkout.ts";
import { countOf, parseFlags, UsageError } from "./flags.ts";
import { median } from "./median.ts";
import { processorMs, residentMiB } from "./raft-cluster.ts";
import { costRow, inTurn, progress, type Report, repeat } from "./rows.ts";
import { inWorkDir } from "./workplace.ts";

/** The time allowed for the joins to finish and the first garbage collections to run. */
const SETTLE_MS = 20_000;
const MEMORY_SAMPLES = 15;
const AFTER_START_MS = 500;
const DAY_MS = 86_400_000;
const ROLES = ["manager", "worker"] as const;
const START_ROWS = [
  ["start to listening socket", "apiMs"],
  ["start to node running", "nodeMs"],
  ["CPU time of a start", "usedMs"],
] as const;

/** A two-node cluster that runs one binary. */
type Pair = { binary: string; manager: Host; worker: Host };
type Start = { apiMs: number; nodeMs: number; usedMs: number };
/** Reports a row from the value of each pair. */
type AddRow = (name: string, unit: string, values: readonly number[]) => void;

export async function measureFootprint(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, {
    against: { type: "string" },
    binary: { type: "string" },
    minutes: { type: "string" },
  });
  const idleMs = Number(values.minutes ?? (values.quick ? 0.25 : 1)) * 60_000;
  if (!(idleMs > 0))
    throw new UsageError(`Invalid --minutes "${values.minutes}": use a positive number`);
  const rounds = countOf("rounds", values.rounds, 1);
  const starts = values.quick ? 5 : 11;
  const binaries = [await checkoutBinary(), ...(await otherBinaries(values))];
  for (const path of binaries) if (!existsSync(path)) throw new UsageError(`Cannot find "${path}"`);
  await repeat({ rounds, report }, (report) =>
    withPairs(binaries, async (pairs) => {
      const add: AddRow = (name, unit, [ours = Number.NaN, peer]) =>
        report(costRow(name, unit, ours, peer));
      await Bun.sleep(SETTLE_MS);
      await measureIdle(pairs, idleMs, add);
      await measureStarts(pairs, starts, add);
      add(
        "binary",
        "MiB",
        binaries.map((path) => statSync(path).size / 2 ** 20),
      );
    }),
  );
}

async function otherBinaries({
  against,
  binary,
}: {
  against?: string;
  binary?: string;
}): Promise<string[]> {
  if (against === undefined) return binary === undefined ? [] : [binary];
  if (binary !== undefined) throw new UsageError("Use either --against or --binary, not both");
  const obstacle = await commitObstacle(against);
  if (obstacle !== undefined) throw new UsageError(`Invalid --against: ${obstacle}`);
  return [await buildCommit(against, progress)];
}

/** Runs `measure` with one new cluster per binary. */
function withPairs(
  binaries: readonly string[],
  measure: (pairs: Pair[]) => Promise<void>,
): Promise<void> {
  return inWorkDir(async (dir, onEnd) => {
    const lab = await createBenchLab({ hosts: 2 * binaries.length });
    onEnd(() => lab.down());
    const pairs: Pair[] = [];
    for (const [index, original] of binaries.entries()) {
      // A page fault maps the neighbouring pages too, and how many depends on how the file entered the page cache.
      // Fresh copies make that the same for all binaries.
      const binary = join(dir, `shoal-${index}`);
      await run(["cp", "--reflink=never", original, binary]);
      pairs.push({ binary, manager: lab.host(2 * index + 1), worker: lab.host(2 * index + 2) });
    }
    await Promise.all(pairs.map(makeCluster));
    await measure(pairs);
  });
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
async function measureIdle(pairs: readonly Pair[], idleMs: number, add: AddRow): Promise<void> {
  const agents = ROLES.flatMap((role) =>
    pairs.map((pair) => {
      const pid = agentPid(pair[role]);
      const before = { bytes: written(pid), usedMs: processorMs(pid) };
      return { role, pid, before, resident: [] as number[], anonymous: [] as number[] };
    }),
  );
  for (let sample = 0; sample < MEMORY_SAMPLES; sample++) {
    await Bun.sleep(idleMs / MEMORY_SAMPLES);
    for (const { pid, resident, anonymous } of agents) {
      resident.push(residentMiB(pid));
      anonymous.push(residentMiB(pid, "RssAnon"));
    }
  }
  for (const role of ROLES) {
    const row = (name: string, unit: string, valueOf: (agent: (typeof agents)[number]) => number) =>
      add(`${name}, ${role}`, unit, agents.filter((agent) => agent.role === role).map(valueOf));
    row("resident memory", "MiB", ({ resident }) => median(resident));
    row("… anonymous part", "MiB", ({ anonymous }) => median(anonymous));
    row("peak memory", "MiB", ({ pid }) => residentMiB(pid, "VmHWM"));
    row(
      "CPU time per minute",
      "ms",
      ({ pid, before }) => ((processorMs(pid) - before.usedMs) * 60_000) / idleMs,
    );
    row(
      "disk writes per day",
      "MB",
      ({ pid, before }) => ((written(pid) - before.bytes) * DAY_MS) / idleMs / 1e6,
    );
  }
}

async function measureStarts(pairs: readonly Pair[], count: number, add: AddRow): Promise<void> {
  for (const role of ROLES) {
    const sides = pairs.map((pair) => ({ host: pair[role], starts: [] as Start[] }));
    for (let round = 0; round < count; round++)
      for (const { host, starts } of inTurn(sides, round)) starts.push(await timeStart(host));
    for (const [name, field] of START_ROWS)
      add(
        `${name}, ${role}`,
        "ms",
        sides.map(({ starts }) => median(starts.map((start) => start[field]))),
      );
  }
}

function agentPid(host: Host): number {
  const pid = host.pid("agent");
  if (pid === undefined) throw new Error("The agent has exited");
  return pid;
}

/** Returns the bytes that the process has written to storage, including those still in the page cache. */
function written(pid: number): number {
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
  // Let the start finish, so that all of its CPU time is counted and none of it delays the next start.
  await Bun.sleep(AFTER_START_MS);
  return {
    apiMs: (since("Listening")?.atMs ?? 0) - startedAtMs,
    nodeMs: node.atMs - startedAtMs,
    usedMs: processorMs(agentPid(host)),
  };
}
