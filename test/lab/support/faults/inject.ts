/**
 * Fault injectors. Each one breaks something real on a host, observes the cluster, repairs the fault and waits until
 * all managers accept writes again. They run under the load from load.ts and report only their own observations;
 * verify.ts checks the operation history.
 */
import { closeSync, fsyncSync, openSync, readSync, statSync, writeSync } from "node:fs";
import { CRITICAL_BYTES, LOW_BYTES } from "../../../../agent/manager/disk-space.ts";
import { HANG_MS, waitFor } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import { scaledForLoad } from "../../../fixtures/pace.ts";
import { type Cluster, hostPath, waitLeader } from "./cluster.ts";
import { createConfig, type Reply, request } from "./load.ts";
import { slowDown } from "./slow-disk.ts";

export type FaultReport = {
  fault: string;
  /** A description of the run, with timings. */
  detail: string;
  /** Time from when a quorum was available to the first acknowledged write. */
  writableMs: number;
  violations: string[];
};

export type FaultOptions = {
  cluster: Cluster;
  random: () => number;
  /** How long a partition, a suspended process or a slow disk lasts. */
  holdMs: number;
};

/** The cluster must accept writes within 3 s of regaining a quorum. */
export const WRITABLE_MS_MAX = 3_000;
const PROBE_INTERVAL_MS = 200;
/** How long to wait on a write that must not be acknowledged. */
const NO_QUORUM_WATCH_MS = 2_000;

let probeCount = 0;

/**
 * Returns the milliseconds from `sinceMs` until any of the hosts acknowledges a write. A new write starts every 200 ms
 * without waiting for earlier ones, so a stuck request does not inflate the result.
 */
export async function untilWritable(hosts: readonly Host[], sinceMs: number): Promise<number> {
  let doneMs: number | undefined;
  const deadlineMs = performance.now() + HANG_MS;
  const last: string[] = [];
  while (doneMs === undefined && performance.now() < deadlineMs) {
    for (const host of hosts) {
      const name = `probe-${process.pid}-${probeCount++}`;
      void createConfig(host, name, name)
        .then(({ status, text }) => {
          if (status === 201) doneMs ??= performance.now();
          else last.push(`${host.name}: ${status} ${text.slice(0, 200)}`);
        })
        .catch((error: unknown) => void last.push(`${host.name}: ${String(error)}`));
    }
    await Bun.sleep(PROBE_INTERVAL_MS);
  }
  if (doneMs === undefined) {
    throw new Error(`Not writable in ${HANG_MS} ms; ${last.slice(-3).join("; ")}`);
  }
  return doneMs - sinceMs;
}

/** Waits until every host has acknowledged a write, and returns the time per host as text. */
async function untilAllWritable(hosts: readonly Host[], sinceMs: number): Promise<string> {
  const parts = await Promise.all(
    hosts.map(async (host) => `${host.name} ${ms(await untilWritable([host], sinceMs))}`),
  );
  return parts.join(", ");
}

const ms = (value: number) => `${Math.round(value)} ms`;

function pick<T>(list: readonly T[], random: () => number): T {
  const found = list[Math.floor(random() * list.length)];
  if (found === undefined) throw new Error("Cannot pick from an empty list");
  return found;
}

const others = (cluster: Cluster, ...without: Host[]) =>
  cluster.hosts.filter((host) => !without.includes(host));

function lateViolations(writableMs: number): string[] {
  return writableMs > scaledForLoad(WRITABLE_MS_MAX)
    ? [`writable again only after ${ms(writableMs)}`]
    : [];
}

/** Kills a random manager with SIGKILL, and restarts it once the others have acknowledged a write. */
export async function killOne({ cluster, random }: FaultOptions): Promise<FaultReport> {
  const leader = await waitLeader(cluster);
  const victim = pick(cluster.hosts, random);
  const killedMs = performance.now();
  await cluster.kill(victim);
  const writableMs = await untilWritable(others(cluster, victim), killedMs);
  const startedMs = performance.now();
  await cluster.start(victim);
  const back = await untilAllWritable([victim], startedMs);
  const role = victim === leader ? "leader" : "follower";
  return {
    fault: "kill",
    detail: `kill -9 of ${victim.name} (${role}): next write after ${ms(writableMs)}; restarted, accepts writes after: ${back}`,
    writableMs,
    violations: lateViolations(writableMs),
  };
}

/** Kills two of three managers at once. No write may succeed until one of them is back. */
export async function killTwo({ cluster, random }: FaultOptions): Promise<FaultReport> {
  const survivor = pick(cluster.hosts, random);
  const victims = others(cluster, survivor);
  await Promise.all(victims.map((host) => cluster.kill(host)));
  const violations: string[] = [];
  const refused = await refusedWrite(survivor, violations);
  const first = pick(victims, random);
  await cluster.start(first);
  const backMs = performance.now();
  const writableMs = await untilWritable([survivor, first], backMs);
  await Promise.all(victims.map((host) => cluster.start(host)));
  const all = await untilAllWritable(cluster.hosts, backMs);
  return {
    fault: "kill-two",
    detail: `kill -9 of ${victims.map(({ name }) => name).join(" and ")}: ${survivor.name} alone: ${refused}; ${first.name} back: next write after ${ms(writableMs)}; all: ${all}`,
    writableMs,
    violations: [...violations, ...lateViolations(writableMs)],
  };
}

/** Attempts a write through a host without a quorum and describes the result. Success is recorded as a violation. */
async function refusedWrite(host: Host, violations: string[]): Promise<string> {
  const name = `probe-${process.pid}-${probeCount++}`;
  try {
    const { status, text } = await createConfig(host, name, name, NO_QUORUM_WATCH_MS);
    if (status === 201) violations.push(`${host.name} acknowledged a write without a majority`);
    return `write returned ${status} ${text.slice(0, 80)}`;
  } catch (error) {
    return `write not acknowledged in ${ms(NO_QUORUM_WATCH_MS)} (${(error as Error).name})`;
  }
}

// ---- network --------------------------------------------------------------------------------------

const NFT_TABLE = "lab_fault";

/** Drops packets that reach `host` from the given hosts, using a separate nftables table. */
async function dropIncoming(host: Host, to: readonly Host[]): Promise<void> {
  const addresses = to.map(({ address }) => address).join(", ");
  await host.run(["nft", "-f", "-"], {
    stdin: `
add table ip ${NFT_TABLE}
add chain ip ${NFT_TABLE} input { type filter hook input priority -300; }
add rule ip ${NFT_TABLE} input ip saddr { ${addresses} } drop
`,
  });
}

/** Removes the partition rules from all hosts. */
export async function healNetwork(cluster: Cluster): Promise<void> {
  for (const host of cluster.hosts) {
    await host.tryRun(["nft", "delete", "table", "ip", NFT_TABLE]);
  }
}

type Cut = "both ways" | "it hears nothing" | "it is not heard";

async function partition(
  fault: string,
  { cluster, holdMs }: FaultOptions,
  cut: Cut,
): Promise<FaultReport> {
  const victim = await waitLeader(cluster);
  const rest = others(cluster, victim);
  const violations: string[] = [];
  const cutMs = performance.now();
  let refused = "";
  let writableMs = 0;
  let stillMs = 0;
  try {
    if (cut !== "it is not heard") await dropIncoming(victim, rest);
    if (cut !== "it hears nothing")
      await Promise.all(rest.map((host) => dropIncoming(host, [victim])));
    writableMs = await untilWritable(rest, cutMs);
    // The old leader can no longer commit, because it has no two-way contact with a quorum.
    refused = await refusedWrite(victim, violations);
    await Bun.sleep(Math.max(0, cutMs + holdMs - performance.now()));
    stillMs = await untilWritable(rest, performance.now());
  } finally {
    await healNetwork(cluster);
  }
  const healedMs = performance.now();
  const afterMs = await untilWritable(cluster.hosts, healedMs);
  const all = await untilAllWritable(cluster.hosts, healedMs);
  return {
    fault,
    detail: `leader ${victim.name} cut off, ${cut}: others write after ${ms(writableMs)}, at the end in ${ms(stillMs)}; ${victim.name} alone: ${refused}; healed: next write after ${ms(afterMs)}, by host: ${all}`,
    writableMs: Math.max(writableMs, afterMs),
    violations: [...violations, ...lateViolations(writableMs), ...lateViolations(afterMs)],
  };
}

const FLAP_CUT_MS = 700;
const FLAP_OPEN_MS = 900;

/**
 * Repeatedly partitions and reconnects the leader, each time for about one election timeout. Writes must succeed
 * between the partitions and afterwards.
 */
export async function partitionFlapping({ cluster, holdMs }: FaultOptions): Promise<FaultReport> {
  const victim = await waitLeader(cluster);
  const rest = others(cluster, victim);
  const beganMs = performance.now();
  const waits: number[] = [];
  let [flaps, probesUnderWay] = [0, true];
  const probing = (async () => {
    while (probesUnderWay) waits.push(await untilWritable(rest, performance.now()));
  })();
  try {
    while (performance.now() < beganMs + holdMs) {
      await dropIncoming(victim, rest);
      await Promise.all(rest.map((host) => dropIncoming(host, [victim])));
      await Bun.sleep(FLAP_CUT_MS);
      await healNetwork(cluster);
      await Bun.sleep(FLAP_OPEN_MS);
      flaps++;
    }
  } finally {
    probesUnderWay = false;
    await healNetwork(cluster);
  }
  const healedMs = performance.now();
  await probing;
  const afterMs = await untilWritable(cluster.hosts, healedMs);
  const all = await untilAllWritable(cluster.hosts, healedMs);
  const worstMs = Math.max(0, ...waits);
  return {
    fault: "flapping",
    detail: `leader ${victim.name} cut off ${flaps} times for ${ms(FLAP_CUT_MS)}: ${waits.length} writes by others meanwhile, slowest ${ms(worstMs)}; healed: next write after ${ms(afterMs)}, by host: ${all}`,
    writableMs: afterMs,
    violations: lateViolations(afterMs),
  };
}

/** Drops all traffic between the leader and the other managers. */
export const partitionBothWays = (options: FaultOptions) =>
  partition("partition", options, "both ways");
/** Drops only the leader's incoming traffic, so it must step down by itself. */
export const partitionInbound = (options: FaultOptions) =>
  partition("deaf", options, "it hears nothing");
/** Drops only the leader's outgoing traffic. */
export const partitionOutbound = (options: FaultOptions) =>
  partition("mute", options, "it is not heard");

// ---- process --------------------------------------------------------------------------------------

/** Suspends the leader with SIGSTOP and resumes it later, when it still believes that it is the leader. */
export async function freeze({ cluster, holdMs }: FaultOptions): Promise<FaultReport> {
  const victim = await waitLeader(cluster);
  const pid = victim.pid("agent");
  if (pid === undefined) throw new Error(`The agent on ${victim.name} is not running`);
  const stoppedMs = performance.now();
  process.kill(pid, "SIGSTOP");
  let writableMs: number;
  try {
    writableMs = await untilWritable(others(cluster, victim), stoppedMs);
    await Bun.sleep(Math.max(0, stoppedMs + holdMs - performance.now()));
  } finally {
    process.kill(pid, "SIGCONT");
  }
  const woken = await untilAllWritable(cluster.hosts, performance.now());
  return {
    fault: "freeze",
    detail: `leader ${victim.name} paused for ${ms(holdMs)}: others write after ${ms(writableMs)}; resumed, writes by host after: ${woken}`,
    writableMs,
    violations: lateViolations(writableMs),
  };
}

// ---- disk -----------------------------------------------------------------------------------------

const FILL_PATH = "/var/lib/shoal/fill";
/** Time for the agent to notice the disk state and for in-flight writes to finish. */
const SETTLE_MS = 3_000;
const FULL_TIMEOUT_MS = 10_000;
/** Free space between the manager's low and critical thresholds (agent/manager/disk-space.ts). */
const LOW_LEFT_BYTES = (LOW_BYTES + CRITICAL_BYTES) / 2;

/** Makes the leader's disk nearly full, then completely full, and finally frees the space. */
export async function fillDisk({ cluster, holdMs }: FaultOptions): Promise<FaultReport> {
  const victim = await waitLeader(cluster);
  const rest = others(cluster, victim);
  const incidentsBefore = cluster.incidents.length;
  const violations: string[] = [];
  const phases: string[] = [];
  let writableMs = 0;
  let isSaid = false;
  const pass = async (phase: string, fill: () => Promise<unknown>) => {
    const fromMs = performance.now();
    await fill();
    const tookMs = performance.now() - fromMs;
    const othersMs = await untilWritable(rest, fromMs);
    writableMs = Math.max(writableMs, othersMs);
    await Bun.sleep(SETTLE_MS);
    const seen = new Map<string, number>();
    const note = (what: string) => seen.set(what, (seen.get(what) ?? 0) + 1);
    const endMs = performance.now() + holdMs / 2;
    let [write, read] = ["", ""];
    while (performance.now() < endMs) {
      const name = `full-${process.pid}-${probeCount++}`;
      write = await describeResponse(() => createConfig(victim, name, name, FULL_TIMEOUT_MS));
      read = await describeResponse(() =>
        request(victim, "/configs/none", { timeoutMs: FULL_TIMEOUT_MS }),
      );
      if (phase !== "short of room") isSaid ||= await reportsDiskFull(victim);
      note(`write ${write}`);
      note(`read ${read}`);
      await Bun.sleep(100);
    }
    // The write must be accepted by the current leader or rejected with an error. It must not hang.
    if (!/^[245]\d\d/.test(write)) violations.push(`disk ${phase}: write returned "${write}"`);
    if (!read.startsWith("404")) violations.push(`disk ${phase}: read returned "${read}"`);
    const list = [...seen].map(([what, count]) => `${count} × ${what}`).join("; ");
    const { name } = await waitLeader(cluster);
    phases.push(
      `${phase} (filled in ${ms(tookMs)}): others write after ${ms(othersMs)}, leader ${name}, through it: ${list}`,
    );
  };
  try {
    await pass("short of room", async () => {
      const free = Number(await victim.run(["stat", "-f", "-c", "%a", "/var/lib/shoal"])) * 4096;
      await victim.run(["fallocate", "-l", String(Math.floor(free - LOW_LEFT_BYTES)), FILL_PATH]);
    });
    await pass("full", async () => {
      await victim.tryRun(["sh", "-c", `dd if=/dev/zero bs=1M >> ${FILL_PATH}`]);
      await victim.tryRun(["sh", "-c", `dd if=/dev/zero bs=4k >> ${FILL_PATH}`]);
    });
    // Also fill the space that deleting the ballast file freed. ext4 releases it once the deletion is committed.
    await pass("full again", () =>
      victim.tryRun([
        "sh",
        "-c",
        `sync -f /var/lib/shoal; dd if=/dev/zero bs=4k >> ${FILL_PATH}; sync -f /var/lib/shoal; dd if=/dev/zero bs=4k >> ${FILL_PATH}`,
      ]),
    );
  } finally {
    await victim.tryRun(["rm", "-f", FILL_PATH]);
  }
  const all = await untilAllWritable(cluster.hosts, performance.now());
  const ended = cluster.incidents.length - incidentsBefore;
  if (!isSaid) violations.push(`docker info on ${victim.name} does not report the full disk`);
  return {
    fault: "full-disk",
    detail: `disk of leader ${victim.name} ${phases.join("; ")}; agent exited ${ended} times; space freed, writes by host after: ${all}`,
    writableMs,
    violations: [...violations, ...lateViolations(writableMs)],
  };
}

/** Returns true if `docker info` reports the full disk. The call must succeed in any disk state. */
async function reportsDiskFull(host: Host): Promise<boolean> {
  const { text } = await request(host, "/info", { timeoutMs: FULL_TIMEOUT_MS });
  // The response is the engine's, with shoal's Swarm section.
  const { Swarm } = JSON.parse(text) as { Swarm?: { Error?: string } };
  return /rejects changes|MiB/.test(Swarm?.Error ?? "");
}

async function describeResponse(send: () => Promise<Reply>): Promise<string> {
  try {
    const { status, text, isStale } = await send();
    if (isStale) return `${status} (stale)`;
    return status < 300 || status === 404 ? String(status) : `${status} ${text.slice(0, 300)}`;
  } catch (error) {
    const { code, name } = error as { code?: unknown; name?: string };
    return typeof code === "string" ? code : String(name);
  }
}

const SLOW_WRITES_PER_SECOND = 20;

/**
 * Throttles the leader's disk to a few writes per second. The leader either continues slowly or hands over leadership.
 */
export async function slowDisk({ cluster, holdMs }: FaultOptions): Promise<FaultReport> {
  const victim = await waitLeader(cluster);
  const restore = await slowDown(cluster.lab, victim, SLOW_WRITES_PER_SECOND);
  const slowMs = performance.now();
  const waits: number[] = [];
  try {
    while (performance.now() < slowMs + holdMs) {
      waits.push(await untilWritable(cluster.hosts, performance.now()));
    }
  } finally {
    await restore();
  }
  const writableMs = Math.max(...waits);
  const leader = await waitLeader(cluster);
  return {
    fault: "slow-disk",
    detail: `disk of leader ${victim.name} at ${SLOW_WRITES_PER_SECOND} writes/s for ${ms(holdMs)}: ${waits.length} probes, median ${ms(median(waits))}, longest ${ms(writableMs)}; leader now ${leader.name}`,
    writableMs,
    violations: lateViolations(writableMs),
  };
}

function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)] ?? 0;
}

const FLIPPED_BYTES = 24;
const PAGE_BYTES = 4096;

export type CorruptibleFile = "raft.db" | "raft.db-wal";

/**
 * Corrupts a stopped manager's Raft log by flipping bits. The manager must rebuild itself from the others, which stay
 * available, and must never serve corrupt data. If it does not recover, this records a violation and replaces the node.
 */
export async function flipBytes(
  { cluster, random }: FaultOptions,
  place: CorruptibleFile,
): Promise<FaultReport> {
  const violations: string[] = [];
  const victim = pick(cluster.hosts, random);
  const rest = others(cluster, victim);
  cluster.expectExit(victim);
  // A clean shutdown checkpoints the write-ahead log into raft.db; after SIGKILL the newest entries stay in the WAL.
  await victim.killAgent(place === "raft.db" ? "SIGTERM" : "SIGKILL");
  const stoppedMs = performance.now();
  const flipped = flipInFile(hostPath(victim, `/var/lib/shoal/raft/${place}`), random);
  const logBefore = victim.agentLog().length;
  const started = await victim.startAgent().then(
    () => "started",
    () => "did not start",
  );
  const watchedMs = performance.now();
  const writableMs = await untilWritable(rest, watchedMs);
  let state = "";
  await waitFor("the corrupted manager to serve requests or exit", async () => {
    if (!victim.isAgentAlive()) {
      state = "it refuses";
      return true;
    }
    state = await describeResponse(() => request(victim, "/configs/none"));
    if (state !== "404") return false;
    state = "it serves";
    return true;
  }).catch(() => undefined);
  const said = corruptionMessage(victim.agentLog().slice(logBefore));
  let repaired = "";
  if (state !== "it serves") {
    violations.push(`${victim.name} did not rebuild itself (${state}${said})`);
    await replace(cluster, victim);
    repaired = `; replaced in ${ms(performance.now() - watchedMs)}`;
  } else {
    await cluster.start(victim);
  }
  const all = await untilAllWritable(cluster.hosts, performance.now());
  return {
    fault: `rot ${place}`,
    detail: `${flipped} of ${victim.name} (stopped ${ms(watchedMs - stoppedMs)}): ${started}, ${state}${said}${repaired}; others write in ${ms(writableMs)}; in the end, by host: ${all}`,
    writableMs,
    violations: [...violations, ...lateViolations(writableMs)],
  };
}

function flipInFile(path: string, random: () => number): string {
  const { size } = statSync(path);
  if (size <= 2 * PAGE_BYTES) throw new Error(`${path} has only ${size} bytes`);
  const file = openSync(path, "r+");
  try {
    const byte = new Uint8Array(1);
    for (let i = 0; i < FLIPPED_BYTES; i++) {
      // Skip the header and schema pages, where SQLite would detect the corruption itself.
      const at = 2 * PAGE_BYTES + Math.floor(random() * (size - 2 * PAGE_BYTES));
      readSync(file, byte, 0, 1, at);
      byte[0] = (byte[0] ?? 0) ^ (1 << Math.floor(random() * 8));
      writeSync(file, byte, 0, 1, at);
    }
    fsyncSync(file);
  } finally {
    closeSync(file);
  }
  return `${FLIPPED_BYTES} bits in ${size} bytes`;
}

/** Returns the agent's log message about the corruption, if any. */
function corruptionMessage(log: string): string {
  const line = log
    .split("\n")
    .find((text) =>
      /checksum|damaged|malformed|corrupt|belong together|Cannot (?:read|open|start)/i.test(text),
    );
  if (line === undefined) return "";
  const match = /"msg":"((?:[^"\\]|\\.)*)"/.exec(line);
  return `, logged: ${(match?.[1] ?? line).slice(0, 300)}`;
}

/** Replaces a dead manager as an operator would: wipes its data, removes the node and joins it again. */
export async function replace(cluster: Cluster, victim: Host): Promise<void> {
  const [helper] = others(cluster, victim);
  if (!helper) throw new Error("Cannot replace the only manager");
  cluster.expectExit(victim);
  if (victim.isAgentAlive()) await victim.killAgent("SIGKILL");
  await victim.run(["sh", "-c", "rm -rf /var/lib/shoal/* /var/lib/shoal/.[!.]*"]);
  const listed = await helper.docker("node", "ls", "--format", "{{.ID}} {{.Hostname}}");
  const line = listed.split("\n").find((text) => text.endsWith(` ${victim.name}`));
  const nodeId = line?.split(" ")[0] ?? "";
  await helper.docker("node", "demote", nodeId);
  await waitFor(
    "the old node's removal",
    async () => (await helper.tryRun(["docker", "node", "rm", "--force", nodeId])).code === 0,
    { intervalMs: 300 },
  );
  await cluster.start(victim);
  const token = await helper.docker("swarm", "join-token", "-q", "manager");
  await victim.docker("swarm", "join", "--token", token, `${helper.address}:2377`);
}
