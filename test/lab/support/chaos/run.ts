/**
 * Runs a chaos test: starts services and steady traffic in a lab, injects faults one at a time while also scaling,
 * updating and draining, and pauses regularly to verify that the cluster has recovered.
 *
 * It checks three invariants:
 * 1. No request is answered by the wrong service.
 * 2. Within SETTLE_MS of the last fault, every service responds through every host and every node's kernel state is
 *    correct: the mesh finds nothing to repair, and an independent check finds nothing stale.
 * 3. No request fails outside a fault's window.
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { run, waitAtMost, waitFor } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { scaledForLoad } from "../../../fixtures/pace.ts";
import { missingTasks } from "./cluster-state.ts";
import { seededRandom } from "../faults/random.ts";
import { formSwarm } from "../swarm.ts";
import {
  type Chaos,
  changeSysctl,
  cluster,
  cutNetwork,
  cutPower,
  deleteDevice,
  drain,
  type Fault,
  flushIptables,
  flushNft,
  killAgent,
  killContainer,
  killEngine,
  scale,
  recreateService,
  update,
} from "./faults.ts";
import { checkKernel } from "./kernel.ts";
import type { RequestRecord, Stream } from "./record.ts";
import {
  createServices,
  readRecords,
  readStarts,
  streamsFor,
  TURN,
  writeStreams,
} from "./services.ts";
import { describeRecord, judge, type Verdict, type Window } from "./verdict.ts";

/** Each fault with its relative probability. */
const FAULT_WEIGHTS: Record<string, [number, Fault]> = {
  container: [4, killContainer],
  agent: [3, killAgent],
  engine: [3, killEngine],
  power: [2, cutPower],
  network: [2, cutNetwork],
  nft: [1, flushNft],
  iptables: [1, flushIptables],
  vxlan: [1, deleteDevice],
  sysctl: [1, changeSysctl],
};
const OPERATOR_ACTION_WEIGHTS: Record<string, [number, Fault]> = {
  scale: [3, scale],
  update: [3, update],
  "turn-over": [4, recreateService],
  drain: [1, drain],
};
export const FAULT_NAMES = [...Object.keys(FAULT_WEIGHTS), ...Object.keys(OPERATOR_ACTION_WEIGHTS)];

/** The cluster must recover within this time after the last fault. */
const SETTLE_MS = 30_000;
/** The cluster counts as recovered after this much traffic without a failure. */
const QUIET_MS = 3_000;
/** How long to watch for unexpected repairs: just over two drift checks of the mesh, or one in the short form. */
const NO_REPAIR_MS = 11_000;
const NO_REPAIR_SHORT_MS = 6_000;
const BREAK_PAUSE_MS = [500, 6_000] as const;
const CHANGE_PAUSE_MS = [1_000, 8_000] as const;
const SEQUENCE_PAUSE_MS = [200, 1_500] as const;
const START_SLACK_MS = 100;
const UNEXCUSED_SHOWN_MAX = 40;

export type ChaosOptions = {
  lab: Lab;
  seed: number;
  /** How long faults are injected. Ignored with `sequence`. */
  seconds: number;
  /** The interval between pauses for verification. Ignored with `sequence`. */
  restSeconds: number;
  /** The names from FAULT_NAMES to choose from at random. */
  faults: readonly string[];
  /** Injects exactly these faults in order, instead of random ones, and then ends the run. */
  sequence?: readonly string[];
  agentFlags: string[];
  note(line: string): void;
};

export type ChaosReport = {
  faults: Record<string, number>;
  /** One message per violated invariant. */
  violations: string[];
  verdict: Verdict;
  settledMs: number[];
  repairs: Record<string, number>;
};

function choose(
  table: Record<string, [number, Fault]>,
  names: readonly string[],
  random: () => number,
): [string, Fault] | undefined {
  const entries = Object.entries(table).filter(([name]) => names.includes(name));
  const sum = entries.reduce((total, [, [weight]]) => total + weight, 0);
  let left = random() * sum;
  for (const [name, [weight, fault]] of entries) {
    left -= weight;
    if (left < 0) return [name, fault];
  }
  return undefined;
}

/** Disables live-restore on the last host only, so that both engine behaviours are tested. */
const engineConfigOf = (lab: Lab) => (host: Host) =>
  host === lab.hosts.at(-1) ? { "live-restore": false } : {};

/** Starts the agents, forms a cluster of three managers and a worker, and creates the services. */
async function form(options: ChaosOptions, workDir: string): Promise<void> {
  const { lab } = options;
  const last = lab.hosts.at(-1);
  if (last) {
    await last.stopDockerd();
    await last.startDockerd(engineConfigOf(lab)(last));
  }
  await Promise.all(lab.hosts.map((host) => host.startAgent(options.agentFlags)));
  const [first, ...rest] = lab.hosts;
  if (!first) throw new Error("The lab has no hosts");
  await formSwarm(lab, ...rest.map((_host, place) => (place < 2 ? "manager" : "worker")));
  await createServices(first, workDir);
}

/**
 * Runs the chaos test and returns its report.
 * @throws {Error} when the cluster cannot be formed.
 */
export async function runChaos(options: ChaosOptions): Promise<ChaosReport> {
  const { lab, note } = options;
  const workDir = join(lab.dir, "chaos");
  mkdirSync(workDir, { recursive: true });
  const random = seededRandom(options.seed);
  // A separate generator keeps the faults and the operator actions reproducible regardless of their relative timing.
  const changeRandom = seededRandom(options.seed + 1);
  const violations: string[] = [];
  const windows: Window[] = [];
  const faults: Record<string, number> = {};
  const streams = new Map<string, Stream>();
  const settledMs: number[] = [];
  let turnName = "turn1";
  const ask = (name: string | undefined) => {
    const wanted = streamsFor(lab, name);
    for (const stream of Object.values(wanted).flat()) streams.set(stream.id, stream);
    writeStreams(workDir, wanted);
  };
  const violate = (text: string) => {
    violations.push(text);
    note(`  VIOLATION: ${text}`);
  };
  const chaos: Chaos = {
    lab,
    workDir,
    random,
    windows,
    note,
    violate,
    owners: new Map(),
    turnName: () => turnName,
    setTurnTarget: async (name) => {
      ask(name);
      turnName = name ?? turnName;
      await Bun.sleep(1_000);
    },
    unavailableHosts: new Set(),
    agentFlags: options.agentFlags,
    engineConfig: engineConfigOf(lab),
    watches: new Set(),
  };

  note("three managers, a worker, services");
  ask(undefined);
  await form(options, workDir);
  await waitFor("all tasks", async () => missingTasks(await cluster(chaos)).length === 0);
  chaos.owners.set(TURN, [{ identity: turnName, fromMs: 0, toMs: Number.POSITIVE_INFINITY }]);
  await chaos.setTurnTarget(turnName);
  const beganMs = Date.now();
  const asker = startExternalClient(lab, workDir);
  const at = () => `${((Date.now() - beganMs) / 1_000).toFixed(0).padStart(5)} s`;
  const endMs = beganMs + options.seconds * 1_000;

  const loop = async (
    next: () => [string, Fault] | undefined,
    own: () => number,
    pauseMs: readonly [number, number],
    isOver: () => boolean,
  ) => {
    for (;;) {
      await Bun.sleep(pauseMs[0] + own() * (pauseMs[1] - pauseMs[0]));
      const chosen = isOver() ? undefined : next();
      if (!chosen) return;
      const [name, fault] = chosen;
      faults[name] = (faults[name] ?? 0) + 1;
      try {
        const said = await fault({ ...chaos, random: own });
        note(`${at()}  ${said}`);
      } catch (error) {
        violate(
          `${name}: ${error instanceof Error ? (error.stack ?? error.message) : String(error)}`,
        );
      }
    }
  };
  const rest = async () => {
    const fromMs = Date.now();
    await Promise.all(chaos.watches);
    try {
      const took = await settle(chaos, workDir, streams, fromMs);
      settledMs.push(Date.now() - fromMs);
      note(`${at()}  settled: ${took}`);
    } catch (error) {
      violate(error instanceof Error ? error.message : String(error));
    }
    const peaceMs = options.sequence ? NO_REPAIR_SHORT_MS : NO_REPAIR_MS;
    for (const text of await unexpectedRepairs(lab, peaceMs)) violate(text);
  };
  const changing = () => choose(OPERATOR_ACTION_WEIGHTS, options.faults, changeRandom);
  if (options.sequence) {
    const left = [...options.sequence];
    const state = { isOver: false };
    const next = (): [string, Fault] | undefined => {
      const name = left.shift();
      const [, fault] = FAULT_WEIGHTS[name ?? ""] ?? [];
      return name !== undefined && fault ? [name, fault] : undefined;
    };
    await Promise.all([
      loop(next, random, SEQUENCE_PAUSE_MS, () => false).finally(() => {
        state.isOver = true;
      }),
      loop(changing, changeRandom, SEQUENCE_PAUSE_MS, () => state.isOver),
    ]);
    await rest();
  } else {
    // Verify before the first fault, to expose failures that no fault caused.
    await rest();
    while (Date.now() < endMs) {
      const untilMs = Math.min(endMs, Date.now() + options.restSeconds * 1_000);
      const isOver = () => Date.now() >= untilMs;
      await Promise.all([
        loop(() => choose(FAULT_WEIGHTS, options.faults, random), random, BREAK_PAUSE_MS, isOver),
        loop(changing, changeRandom, CHANGE_PAUSE_MS, isOver),
      ]);
      await rest();
    }
  }
  await asker.stop();

  const records = readRecords(workDir);
  // Excuse connections that were refused because a server had started but was not listening yet.
  for (const { service, beganMs, listensMs } of readStarts(workDir)) {
    const services = /^turn\d+$/.test(service) ? [TURN, service] : [service];
    const [fromMs, toMs] = [beganMs - START_SLACK_MS, listensMs + START_SLACK_MS];
    windows.push({ fault: "program starts", fromMs, toMs, hosts: [], services, lookupHosts: [] });
  }
  const verdict = judge({
    records,
    streams,
    windows,
    owners: chaos.owners,
    clientAddress: lab.client.address,
  });
  writeFileSync(join(workDir, "windows.json"), JSON.stringify(windows, undefined, 1));
  for (const text of verdict.wrong) violate(`wrong response: ${text}`);
  for (const record of verdict.unexcused.slice(0, UNEXCUSED_SHOWN_MAX)) {
    violate(`request failed outside a fault window: ${describeRecord(record)}`);
  }
  if (verdict.unexcused.length > UNEXCUSED_SHOWN_MAX) {
    violate(`… ${verdict.unexcused.length} requests failed outside a fault window`);
  }
  return { faults, violations, verdict, settledMs, repairs: await repairsOf(lab) };
}

function startExternalClient(lab: Lab, workDir: string) {
  const command = [
    process.execPath,
    join(import.meta.dir, "asker.ts"),
    join(workDir, "streams.json"),
    join(workDir, "records"),
    "client",
  ];
  const child = Bun.spawn(lab.client.enter(command), { stdout: "inherit", stderr: "inherit" });
  return {
    stop: async () => {
      child.kill("SIGTERM");
      await child.exited;
    },
  };
}

/**
 * Waits until all tasks run, every node's kernel state is correct, and traffic has no failures. Returns a description
 * of how long each stage took.
 * @throws {Error} when the cluster has not recovered within SETTLE_MS.
 */
async function settle(
  chaos: Chaos,
  workDir: string,
  streams: ReadonlyMap<string, Stream>,
  fromMs: number,
): Promise<string> {
  const took: string[] = [];
  const until = async (what: string, moreMs: number, look: () => Promise<string[]>) => {
    let wrong: string[] = [];
    /** The last problem seen before the check passed. */
    let last = "";
    const timeoutMs = Math.max(1_000, fromMs + scaledForLoad(SETTLE_MS) - Date.now()) + moreMs;
    await waitAtMost(
      timeoutMs,
      what,
      async () => {
        wrong = await look();
        last = wrong[0] ?? last;
        return wrong.length === 0;
      },
      { intervalMs: 500 },
    ).catch((error: unknown) => {
      throw new Error(`Not settled: ${what}: ${wrong.join("\n    ")} (${String(error)})`);
    });
    took.push(`${what} at ${Date.now() - fromMs} ms${last === "" ? "" : ` (last: ${last})`}`);
  };
  await until("all tasks", 0, async () => {
    const state = await cluster(chaos);
    const down = state.nodes.filter((node) => node.state !== "ready");
    return [...missingTasks(state), ...down.map((node) => `${node.hostname} is ${node.state}`)];
  });
  await until("kernel state to match the cluster", 0, async () => {
    const state = await cluster(chaos);
    return (await Promise.all(chaos.lab.hosts.map((host) => checkKernel(host, state)))).flat();
  });
  await until("all services through all hosts", QUIET_MS, async () => {
    const sinceMs = Date.now() - QUIET_MS;
    const recent = readRecords(workDir).filter((record) => record.endMs >= sinceMs);
    return failingStreams(recent, streams, chaos);
  });
  return took.join("; ");
}

/** Describes the recent failures, and the streams that received no response. */
function failingStreams(
  recent: RequestRecord[],
  streams: ReadonlyMap<string, Stream>,
  chaos: Chaos,
): string[] {
  const failed = recent.filter((record) => record.kind !== "ok").map(describeRecord);
  const answered = new Set(
    recent.filter(({ kind }) => kind === "ok").map(({ place, streamId }) => `${place} ${streamId}`),
  );
  const isAsked = (stream: Stream) =>
    !/^turn\d/.test(stream.service) || stream.service === chaos.turnName();
  const silent = [...streams.values()].filter(isAsked).flatMap((stream) => {
    const places = stream.via === undefined ? chaos.lab.hosts.map(({ name }) => name) : ["client"];
    return places.map((place) => `${place} ${stream.id}`).filter((key) => !answered.has(key));
  });
  return [...failed, ...silent.map((key) => `${key}: no response`)];
}

/** Waits for `peaceMs` and returns the repairs that the mesh made meanwhile. An undisturbed mesh must need none. */
async function unexpectedRepairs(lab: Lab, peaceMs: number): Promise<string[]> {
  const before = await repairsByHost(lab);
  await Bun.sleep(peaceMs);
  const after = await repairsByHost(lab);
  return lab.hosts.flatMap(({ name }, place) =>
    Object.entries(after[place] ?? {})
      .filter(([kind, count]) => count !== (before[place]?.[kind] ?? 0))
      .map(
        ([kind, count]) =>
          `${name}: repaired drift although no fault was injected: ${kind} ${before[place]?.[kind] ?? 0} → ${count}`,
      ),
  );
}

async function repairsByHost(lab: Lab): Promise<Record<string, number>[]> {
  return Promise.all(
    lab.hosts.map(async (host) => {
      const socket = ["--unix-socket", host.agentSocket()];
      const text = await run(["curl", "-sS", ...socket, "http://shoal/shoal/v1/metrics"]);
      const found = text.matchAll(/shoal_mesh_repairs_total\{kind="([^"]+)"\} (\d+)/g);
      return Object.fromEntries([...found].map(([, kind = "", count]) => [kind, Number(count)]));
    }),
  );
}

async function repairsOf(lab: Lab): Promise<Record<string, number>> {
  const sum: Record<string, number> = {};
  for (const counts of await repairsByHost(lab)) {
    for (const [kind, count] of Object.entries(counts)) sum[kind] = (sum[kind] ?? 0) + count;
  }
  return sum;
}

/** Formats the report as a short summary. */
export function describeReport(report: ChaosReport): string {
  const { verdict } = report;
  const list = (counts: Record<string, number>, unit = "") =>
    Object.entries(counts)
      .map(([name, count]) => `${name} ${count}${unit}`)
      .join(", ") || "none";
  const excused = Object.values(verdict.excused).reduce((sum, count) => sum + count, 0);
  return [
    `faults: ${list(report.faults)}`,
    `requests: ${verdict.requestCount}, succeeded ${verdict.okCount}, failed in a fault window ${excused}, failed outside ${verdict.unexcused.length}, wrong ${verdict.wrong.length}`,
    `slowest successful response: ${verdict.slowestOkMs} ms`,
    `failures by fault: ${list(verdict.excused)}; failed DNS lookups: ${verdict.lookupCount} (${verdict.lookupsExcused} in fault windows)`,
    `longest outage of one stream: ${list(verdict.outageMs, " ms")}`,
    `settled after: ${report.settledMs.join(", ")} ms`,
    `mesh repairs by the running agents: ${list(report.repairs)}`,
    `${report.violations.length} violations`,
  ].join("\n");
}
