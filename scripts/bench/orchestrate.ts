/**
 * Compares service operations with Docker Swarm, Nomad and the bare Docker Engine, or with another shoal binary. Each
 * side has its own lab host and engine, and the sides take turns. agent/manual/benchmarks.md describes the method.
 *
 * Flags: `--replicas N` (default 50), `--only TEXT` (selects comparisons by name), `--peers swarm,nomad,engine`, and
 * `--binary FILE`, which replaces Swarm with that shoal binary.
 */
import { existsSync } from "node:fs";
import { cpus } from "node:os";
import { run, waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import type { Lab } from "../lab/lab.ts";
import { cpuSecondsOf } from "../lab/processes.ts";
import { createBenchLab } from "./checkout.ts";
import { choicesOf, countOf, parseFlags, UsageError } from "./flags.ts";
import { timeHostFailures } from "./host-failure.ts";
import { median } from "./median.ts";
import { findNomad } from "./nomad.ts";
import {
  commandOf,
  dockerClient,
  filtersOf,
  imageIdOf,
  type Orchestrator,
  type Service,
  shoalOf,
  type StartOrchestrator,
  startSwarm,
  UPDATE_PARALLELISM,
} from "./orchestrators.ts";
import { processorMs } from "./raft-cluster.ts";
import { combine, costRow, inTurn, note, progress, type Report } from "./rows.ts";
import { spread } from "./spread.ts";
import { inWorkDir } from "./workplace.ts";

const SERVICES = 1_000;
const LISTINGS = 20;
const WARM_UP_REPLICAS = 2;
/** The kernel destroys the network namespaces of removed containers in the background. */
const SETTLE_MS = 1_000;
const WAIT = { intervalMs: 20 } as const;
const HOST_FAILURE = "host failure, until the replacement serves";

/** `suffix` ends the names of a peer's rows. Only shoal and the first peer have the Docker API and no suffix. */
type System = { name: string; suffix: string; start: StartOrchestrator };
type Place = { lab: Lab; host: Host };
type Side = System & Place & { orchestrator: Orchestrator };
/** `hostCpuMs` covers the orchestrator, the engine and the containers. It needs cgroup v2. */
type Timing = { ms: number; hostCpuMs?: number | undefined; agentCpuMs?: number | undefined };
type Contender = { name: string; rowName: string; measure(): Promise<Timing> };
type Bench = { rounds: number; report: Report };

export async function measureOrchestrate(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, {
    replicas: { type: "string" },
    only: { type: "string", default: "" },
    peers: { type: "string" },
    binary: { type: "string" },
  });
  const { binary, only } = values;
  const bench = { rounds: countOf("rounds", values.rounds, values.quick ? 1 : 3), report };
  const replicas = countOf("replicas", values.replicas, values.quick ? 10 : 50);
  const peers = choicesOf("peers", values.peers ?? (binary && "swarm,engine"), [
    "swarm",
    "nomad",
    "engine",
  ]);
  if (binary !== undefined && !existsSync(binary)) throw new UsageError(`Cannot find "${binary}"`);
  const all = { operations: operationsOf(replicas), listings: LISTINGS_BY_NAME };
  const [operations, listings] = [named(all.operations, only), named(all.listings, only)];
  // The peers' failure timeouts alone take a minute.
  const isHostFailureTooLong = values.quick === true && only === "";
  if (isHostFailureTooLong) progress('--quick omits the host failure: use --only "host failure"');
  const hasHostFailure = !isHostFailureTooLong && HOST_FAILURE.includes(only);
  if (operations.length + listings.length === 0 && !hasHostFailure) {
    const names = [...Object.keys({ ...all.operations, ...all.listings }), HOST_FAILURE];
    throw new UsageError(`Invalid --only "${only}": use a part of "${names.join('", "')}"`);
  }

  const systems: System[] = [{ name: "shoal", suffix: "", start: shoalOf() }];
  if (peers.includes("swarm")) {
    systems.push({
      name: binary ?? "Swarm",
      suffix: "",
      start: binary ? shoalOf(binary) : startSwarm,
    });
  }
  const nomad = peers.includes("nomad") ? await findNomad() : undefined;
  if (nomad) systems.push({ name: "Nomad", suffix: ", peer: Nomad", start: nomad });

  if (operations.length + listings.length > 0) {
    await inWorkDir(async (_dir, onEnd) => {
      const lab = await createBenchLab({
        hosts: systems.length + (peers.includes("engine") ? 1 : 0),
      });
      onEnd(() => lab.down());
      const format = "{{.ServerVersion}}, storage driver {{.Driver}}";
      note(`Docker Engine ${await lab.host(1).engine("info", "--format", format)}`);
      const sides = await Promise.all(systems.map((each, at) => startSide(each, lab, at + 1)));
      const bareHost = lab.hosts[systems.length];
      for (const [name, operation] of operations) {
        const contenders = contendersOf(name, sides, operation);
        if (bareHost && name.startsWith("create")) {
          contenders.push(await bareContender({ lab, host: bareHost }, replicas));
        }
        await compare(bench, contenders);
      }
      if (listings.length === 0) return;
      const dockerSides = sides.filter(({ suffix }) => suffix === "");
      for (const side of dockerSides) await createMany(side);
      for (const [name, list] of listings)
        await compare(bench, contendersOf(name, dockerSides, list));
    });
  }
  if (hasHostFailure) await compareHostFailures(bench, systems);
}

type Operation = (side: Side) => Promise<Timing>;

function named(operations: Record<string, Operation>, text: string): [string, Operation][] {
  return Object.entries(operations).filter(([name]) => name.includes(text));
}

function operationsOf(replicas: number): Record<string, Operation> {
  const [few, updated] = [Math.ceil(replicas / 5), Math.ceil((replicas * 3) / 5)];
  return {
    [`create ${replicas} replicas to all running`]: (side) => withService(side, replicas),
    [`scale ${few} to ${few + replicas}`]: (side) =>
      withService(side, few, (service) => {
        const scaled = { ...service, replicas: few + replicas };
        return timeStarts(side, replicas, {
          begin: () => side.orchestrator.update(scaled),
          isDone: () => side.orchestrator.isRunning(scaled),
        });
      }),
    [`rolling update of ${updated}, ${UPDATE_PARALLELISM} at a time`]: (side) =>
      withService(side, updated, (service) => {
        const { orchestrator } = side;
        const next = { ...service, version: "2" };
        return timeStarts(side, updated, {
          begin: () => orchestrator.update(next),
          isDone: async () => (await orchestrator.isUpdated(next)) && orchestrator.isRunning(next),
        });
      }),
  };
}

const LISTINGS_BY_NAME: Record<string, Operation> = {
  [`service ls of ${SERVICES}, API`]: (side) =>
    repeated(() => dockerClient(socketOf(side))("GET", "/services?status=true")),
  [`service ls of ${SERVICES}, CLI`]: (side) =>
    repeated(() => run(["docker", "-H", `unix://${socketOf(side)}`, "service", "ls"])),
  [`node ls with ${SERVICES} services, API`]: (side) =>
    repeated(() => dockerClient(socketOf(side))("GET", "/nodes")),
};

function socketOf({ host }: Side): string {
  return host.isAgentAlive() ? host.agentSocket() : host.engineSocket();
}

async function startSide(system: System, lab: Lab, index: number): Promise<Side> {
  const host = lab.host(index);
  const side = { ...system, lab, host, orchestrator: await system.start(lab, [host]) };
  await withService(side, WARM_UP_REPLICAS);
  return side;
}

function contendersOf(name: string, sides: readonly Side[], operation: Operation): Contender[] {
  return sides.map((side) => ({
    name: side.name,
    rowName: name + side.suffix,
    measure: () => operation(side),
  }));
}

/** Measures the contenders in turn. The first is shoal. */
async function compare(bench: Bench, contenders: readonly Contender[]): Promise<void> {
  const results = contenders.map((contender) => ({ ...contender, timings: [] as Timing[] }));
  for (let round = 0; round < bench.rounds; round++) {
    for (const { name, rowName, measure, timings } of inTurn(results, round)) {
      const timing = await measure();
      progress(`round ${round + 1}, ${name}: ${rowName}: ${timing.ms.toFixed(1)} ms`);
      timings.push(timing);
    }
  }
  reportTimings(bench, results);
}

async function compareHostFailures(bench: Bench, systems: readonly System[]): Promise<void> {
  const rounds: number[][] = [];
  for (let round = 0; round < bench.rounds; round++) {
    const times = await timeHostFailures(systems.map(({ start }) => start));
    const shown = systems.map(({ name }, at) => `${name} ${times[at]?.toFixed(0)} ms`);
    progress(`round ${round + 1}: ${HOST_FAILURE}: ${shown.join(", ")}`);
    rounds.push(times);
  }
  const results = systems.map(({ suffix }, at) => ({
    rowName: HOST_FAILURE + suffix,
    timings: rounds.map((times) => ({ ms: times[at] ?? Number.NaN })),
  }));
  reportTimings(bench, results);
}

/** Reports shoal's timings, which come first, against each peer's. */
function reportTimings(
  { report }: Bench,
  [ours, ...peers]: readonly { rowName: string; timings: Timing[] }[],
): void {
  if (!ours) return;
  for (const peer of peers.length > 0 ? peers : [undefined]) {
    for (const [field, name] of [
      ["ms", (peer ?? ours).rowName],
      ["hostCpuMs", "… CPU time of the host"],
      ["agentCpuMs", "… CPU time of the agent"],
    ] as const) {
      const rows = ours.timings.flatMap((timing, round) => {
        const [own, other] = [timing[field], peer?.timings[round]?.[field]];
        if (own === undefined || (peer && other === undefined)) return [];
        return costRow(name, "ms", own, other);
      });
      if (rows.length > 0) report(combine(rows));
    }
  }
}

/** Creates a service and removes it again. Returns the timing of `work`, or else of the creation. */
async function withService(
  side: Side,
  replicas: number,
  work?: (service: Service) => Promise<Timing>,
): Promise<Timing> {
  const { orchestrator } = side;
  const service = { name: `bench${crypto.randomUUID().slice(0, 8)}`, replicas, version: "1" };
  const created = await timeStarts(side, replicas, {
    begin: () => orchestrator.create(service),
    isDone: () => orchestrator.isRunning(service),
  });
  if (work) await Bun.sleep(SETTLE_MS);
  const timing = (await work?.(service)) ?? created;
  await orchestrator.remove(service);
  const engine = dockerClient(side.host.engineSocket());
  await waitFor(
    "the containers to be removed",
    async () => (await engine<unknown[]>("GET", "/containers/json?all=1&limit=1")).length === 0,
  );
  await orchestrator.collectGarbage?.();
  await Bun.sleep(SETTLE_MS);
  return timing;
}

/**
 * Measures from `begin` until `isDone`. Polling costs each orchestrator a different amount of CPU time, so it begins
 * only after the engine's events have shown `count` container starts.
 */
async function timeStarts(
  { lab, host }: Place,
  count: number,
  { begin, isDone }: { begin(): Promise<unknown>; isDone(): Promise<boolean> },
): Promise<Timing> {
  const abort = new AbortController();
  const filters = filtersOf({ type: ["container"], event: ["start"] });
  const events = await fetch(`http://localhost/events?${filters}`, {
    unix: host.engineSocket(),
    signal: abort.signal,
  });
  let started = 0;
  const counter = new WritableStream<Uint8Array>({
    write: (chunk) => {
      started += chunk.filter((byte) => byte === "\n".charCodeAt(0)).length;
    },
  });
  // The stream ends with the abort below. If it breaks earlier, the wait times out.
  events.body?.pipeTo(counter).catch(() => undefined);
  const agentPid = host.pid("agent");
  const read = () => ({
    ms: performance.now(),
    hostCpuS: cpuSecondsOf(`${lab.name}-lab/${host.name}`),
    agentCpuMs: agentPid && processorMs(agentPid),
  });
  const before = read();
  try {
    await begin();
    await waitFor(`${count} tasks to run`, () => started >= count && isDone(), WAIT);
  } finally {
    abort.abort();
  }
  const { ms, hostCpuS, agentCpuMs } = read();
  return {
    ms: ms - before.ms,
    hostCpuMs: hostCpuS && (hostCpuS - (before.hostCpuS ?? 0)) * 1_000,
    agentCpuMs: agentCpuMs && agentCpuMs - (before.agentCpuMs ?? 0),
  };
}

/** Finds the bare engine's best concurrency in separate runs, so that the result is not the luckiest of them. */
async function bareContender(place: Place, count: number): Promise<Contender> {
  await startBare(place, WARM_UP_REPLICAS, 1);
  const candidates = new Set([1, 2, 4, 8].map((perCpu) => Math.min(count, perCpu * cpus().length)));
  let best = { concurrency: 1, ms: Number.POSITIVE_INFINITY };
  for (const concurrency of candidates) {
    const { ms } = await startBare(place, count, concurrency);
    progress(`the bare engine, ${concurrency} at a time: ${ms.toFixed(0)} ms`);
    if (ms < best.ms) best = { concurrency, ms };
  }
  note(`The bare engine is fastest with ${best.concurrency} containers at a time`);
  return {
    name: "engine",
    rowName: `${count} containers, peer: the bare engine`,
    measure: () => startBare(place, count, best.concurrency),
  };
}

async function startBare(place: Place, count: number, concurrency: number): Promise<Timing> {
  const engine = dockerClient(place.host.engineSocket());
  const body = {
    Image: await imageIdOf(place.host),
    Entrypoint: commandOf({}),
    Env: ["VERSION=1"],
  };
  const ids: string[] = [];
  const timing = await timeStarts(place, count, {
    begin: () =>
      spread(concurrency, count, async () => {
        const { Id } = await engine<{ Id: string }>("POST", "/containers/create", body);
        ids.push(Id);
        await engine("POST", `/containers/${Id}/start`);
      }),
    isDone: () => Promise.resolve(true),
  });
  await Promise.all(ids.map((id) => engine("DELETE", `/containers/${id}?force=1`)));
  await Bun.sleep(SETTLE_MS);
  return timing;
}

function createMany({ orchestrator }: Side): Promise<void> {
  return spread(8, SERVICES, (n) =>
    orchestrator.create({ name: `many${n}`, replicas: 0, version: "1" }),
  );
}

async function repeated(work: () => Promise<unknown>): Promise<Timing> {
  const times: number[] = [];
  for (let i = 0; i < LISTINGS; i++) {
    const startedMs = performance.now();
    await work();
    times.push(performance.now() - startedMs);
  }
  return { ms: median(times) };
}
