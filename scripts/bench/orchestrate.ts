/**
 * Compares service operations with Docker Swarm, or with another shoal binary. Two single-host labs are measured
 * alternately in one run, with the same API calls, image and polling, and each round waits for the other lab to clean
 * up. The bare engine is measured through its own API, with one container start in flight per CPU.
 */
import { cpus } from "node:os";
import { parseArgs } from "node:util";
import type { BenchRow } from "../bench.ts";
import { waitFor } from "../lab/command.ts";
import { createLab, type Lab } from "../lab/lab.ts";
import { allowSwarm } from "../lab/stock-swarm.ts";
import { median } from "./median.ts";
import { processorMs } from "./raft-cluster.ts";

const ROUNDS = 3;
const SERVICES = 1_000;
const LISTINGS = 20;
const CREATES_UNDER_WAY = 8;
const WAIT = { intervalMs: 20 } as const;

type Side = {
  call<T = unknown>(method: string, path: string, body?: unknown): Promise<T>;
  /** Runs the docker CLI against this cluster and returns its duration in milliseconds. */
  timeCli(...args: string[]): Promise<number>;
  /** Returns the agent's CPU time in milliseconds, or 0 for Docker Swarm. */
  usedMs(): number;
};
type ApiTask = {
  Status: { State: string };
  DesiredState: string;
  Spec: { ContainerSpec: { Env?: string[] } };
};
type ApiService = { ID: string; Version: { Index: number }; UpdateStatus?: { State: string } };

/**
 * Flags: `--rounds N` (default 3); `--only TEXT` selects comparisons by name; `--binary OTHER` compares with that
 * binary instead of Docker Swarm and adds the agents' CPU time, which is more reliable on a shared machine.
 */
export async function measureOrchestrate(flags: readonly string[]): Promise<BenchRow[]> {
  const { values } = parseArgs({
    args: flags.filter((flag) => flag !== "--json"),
    options: {
      rounds: { type: "string", default: String(ROUNDS) },
      only: { type: "string", default: "" },
      binary: { type: "string" },
    },
  });
  const rounds = Number(values.rounds);
  const labs: Lab[] = [];
  try {
    const [stockLab, ourLab] = [
      await createLab({
        hosts: 1,
        ...(values.binary === undefined ? {} : { agents: true, binary: values.binary }),
      }),
      await createLab({ hosts: 1, agents: true }),
    ];
    labs.push(stockLab, ourLab);
    const stock = await beginSwarm(stockLab, values.binary === undefined);
    const ours = await beginSwarm(ourLab, false);
    const bare = sideOf(ourLab.host(1).engineSocket());
    const rows: BenchRow[] = [];
    const compare = async (
      name: string,
      unit: string,
      measure: (side: Side) => Promise<number>,
    ) => {
      if (!name.includes(values.only)) return;
      const [mine, theirs]: [Taken, Taken] = [
        { ms: [], usedMs: [] },
        { ms: [], usedMs: [] },
      ];
      for (let round = 0; round < rounds; round++) {
        for (const [side, taken] of [
          [stock, theirs],
          [ours, mine],
        ] as const) {
          const usedBefore = side.usedMs();
          taken.ms.push(await measure(side));
          taken.usedMs.push(side.usedMs() - usedBefore);
        }
      }
      rows.push(row(name, unit, median(mine.ms), median(theirs.ms)));
      if (values.binary === undefined) return;
      const [used, usedThere] = [median(mine.usedMs), median(theirs.usedMs)];
      rows.push(row("… CPU time of the agent", "ms", used, usedThere));
    };
    await compare("create 50 replicas to all running", "ms", (side) =>
      withService(side, 50, (_, createMs) => Promise.resolve(createMs)),
    );
    await compare("scale 10 to 60", "ms", (side) =>
      withService(side, 10, (name) => timed(() => scaleTo(side, name, 60))),
    );
    await compare("rolling update of 30, 5 at a time", "ms", (side) =>
      withService(side, 30, (name) => timed(() => updateAll(side, name, 30))),
    );
    if (values.only !== "") return rows;
    // The same number of containers with and without orchestration, on the same engine.
    const starts: number[] = [];
    const services: number[] = [];
    for (let round = 0; round < rounds; round++) {
      starts.push(await startBare(bare, 50));
      services.push(await withService(ours, 50, (_, createMs) => Promise.resolve(createMs)));
    }
    rows.push(row("50 containers, peer: the bare engine", "ms", median(services), median(starts)));
    for (const side of [stock, ours]) await createMany(side, SERVICES);
    await compare(`service ls of ${SERVICES}, API`, "ms", (side) =>
      repeated(() => timed(() => side.call("GET", "/services?status=true"))),
    );
    await compare(`service ls of ${SERVICES}, CLI`, "ms", (side) => side.timeCli("service", "ls"));
    await compare(`node ls with ${SERVICES} services, API`, "ms", (side) =>
      repeated(() => timed(() => side.call("GET", "/nodes"))),
    );
    return rows;
  } finally {
    for (const lab of labs) await lab.down();
  }
}

/** The duration of each round, and the agent's CPU time in it. */
type Taken = { ms: number[]; usedMs: number[] };

async function beginSwarm(lab: Lab, isStock: boolean): Promise<Side> {
  if (isStock) await allowSwarm(lab);
  const host = lab.host(1);
  const docker = isStock ? host.engine : host.docker;
  await docker("swarm", "init", "--advertise-addr", host.address);
  if (isStock) return sideOf(host.engineSocket());
  return sideOf(host.agentSocket(), host.pid("agent"));
}

/** Builds a result row. `ratio` is the factor by which shoal is faster. */
function row(name: string, unit: string, ours: number, peer: number): BenchRow {
  const round = (value: number) => Math.round(value * 10) / 10;
  return {
    name,
    unit,
    ours: round(ours),
    peer: round(peer),
    ratio: Math.round((100 * peer) / ours) / 100,
  };
}

function sideOf(socket: string, agentPid?: number): Side {
  return {
    usedMs: () => (agentPid === undefined ? 0 : processorMs(agentPid)),
    call: async <T>(method: string, path: string, body?: unknown) => {
      const response = await fetch(`http://docker/v1.41${path}`, {
        unix: socket,
        method,
        ...(body === undefined
          ? {}
          : { body: JSON.stringify(body), headers: { "content-type": "application/json" } }),
      });
      const text = await response.text();
      if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
      // The caller names the response type of the Docker API route.
      return (text === "" ? undefined : JSON.parse(text)) as T;
    },
    timeCli: (...args) =>
      timed(async () => {
        const child = Bun.spawn(["docker", "-H", `unix://${socket}`, ...args], {
          stdout: "ignore",
        });
        if ((await child.exited) !== 0) throw new Error(`docker ${args.join(" ")} failed`);
      }),
  };
}

const specOf = (name: string, replicas: number, version = "1") => ({
  Name: name,
  Mode: { Replicated: { Replicas: replicas } },
  TaskTemplate: {
    ContainerSpec: {
      Image: "lab:latest",
      Command: ["/bin/sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait"],
      Env: [`VERSION=${version}`],
    },
  },
  UpdateConfig: { Parallelism: 5, Delay: 0, Monitor: 5e8, Order: "stop-first" },
});

async function running(side: Side, name: string, version?: string): Promise<number> {
  const filters = encodeURIComponent(
    JSON.stringify({ service: [name], "desired-state": ["running"] }),
  );
  const tasks = await side.call<ApiTask[]>("GET", `/tasks?filters=${filters}`);
  return tasks.filter(
    ({ Status, Spec }) =>
      Status.State === "running" &&
      (version === undefined || Spec.ContainerSpec.Env?.includes(`VERSION=${version}`)),
  ).length;
}

/**
 * Creates a service, calls `work` with the time until all its tasks ran, removes the service and returns the result.
 */
async function withService(
  side: Side,
  replicas: number,
  work: (name: string, createMs: number) => Promise<number>,
): Promise<number> {
  const name = `bench${crypto.randomUUID().slice(0, 8)}`;
  const createMs = await timed(async () => {
    await side.call("POST", "/services/create", specOf(name, replicas));
    await waitFor("all running", async () => (await running(side, name)) === replicas, WAIT);
  });
  const result = await work(name, createMs);
  await side.call("DELETE", `/services/${name}`);
  // Both sides' engines are idle before the next round begins.
  await waitFor(
    "the containers to be removed",
    async () => {
      const filters = encodeURIComponent(
        JSON.stringify({ label: [`com.docker.swarm.service.name=${name}`] }),
      );
      return (
        (await side.call<unknown[]>("GET", `/containers/json?all=1&filters=${filters}`)).length ===
        0
      );
    },
    WAIT,
  );
  return result;
}

async function scaleTo(side: Side, name: string, replicas: number): Promise<void> {
  const service = await side.call<ApiService>("GET", `/services/${name}`);
  const path = `/services/${service.ID}/update?version=${service.Version.Index}`;
  await side.call("POST", path, specOf(name, replicas));
  await waitFor("all running", async () => (await running(side, name)) === replicas, WAIT);
}

async function updateAll(side: Side, name: string, replicas: number): Promise<void> {
  const service = await side.call<ApiService>("GET", `/services/${name}`);
  const path = `/services/${service.ID}/update?version=${service.Version.Index}`;
  await side.call("POST", path, specOf(name, replicas, "2"));
  await waitFor(
    "the update to be complete",
    async () => {
      const { UpdateStatus } = await side.call<ApiService>("GET", `/services/${name}`);
      if (UpdateStatus?.State !== "completed") return false;
      return (await running(side, name, "2")) === replicas;
    },
    WAIT,
  );
}

/** Creates and starts containers directly on the engine, one at a time per CPU. */
async function startBare(engine: Side, count: number): Promise<number> {
  const ids: string[] = [];
  const startMs = await timed(async () => {
    let left = count;
    const worker = async () => {
      while (left-- > 0) {
        const { Image, Command, Env } = specOf("bare", 1).TaskTemplate.ContainerSpec;
        const body = { Image, Entrypoint: Command, Env };
        const { Id } = await engine.call<{ Id: string }>("POST", "/containers/create", body);
        ids.push(Id);
        await engine.call("POST", `/containers/${Id}/start`);
      }
    };
    await Promise.all(Array.from({ length: cpus().length }, worker));
  });
  for (const id of ids) await engine.call("DELETE", `/containers/${id}?force=1`);
  return startMs;
}

async function createMany(side: Side, count: number): Promise<void> {
  let next = 0;
  const worker = async () => {
    for (let i = next++; i < count; i = next++) {
      await side.call("POST", "/services/create", specOf(`many${i}`, 0));
    }
  };
  await Promise.all(Array.from({ length: CREATES_UNDER_WAY }, worker));
}

async function timed(work: () => Promise<unknown>): Promise<number> {
  const startedMs = performance.now();
  await work();
  return performance.now() - startedMs;
}

async function repeated(measure: () => Promise<number>): Promise<number> {
  const times: number[] = [];
  for (let i = 0; i < LISTINGS; i++) times.push(await measure());
  return median(times);
}
