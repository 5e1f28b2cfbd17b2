/**
 * Deploys a one-line change with `shoal deploy`, and with build, push and `docker stack deploy` on Docker Swarm. Also
 * measures the memory that pushing a large image takes. agent/manual/benchmarks.md describes the method.
 */
import { readFileSync, statfsSync } from "node:fs";
import { join } from "node:path";
import { LONG_HANG_MS, waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import { IMAGE } from "../lab/image.ts";
import type { Lab } from "../lab/lab.ts";
import { startRegistry } from "../lab/registry.ts";
import { importSampleBase, type SampleProject, writeSampleProject } from "../lab/sample-project.ts";
import { startSshServer } from "../lab/ssh.ts";
import { allowSwarm } from "../lab/stock-swarm.ts";
import { createBenchLab } from "./checkout.ts";
import { choicesOf, countOf, parseFlags } from "./flags.ts";
import { residentMiB } from "./raft-cluster.ts";
import { type BenchRow, combine, costRow, inTurn, type Report } from "./rows.ts";
import { inWorkDir, type OnEnd } from "./workplace.ts";

const NODES = 3;
const PORT = 8_080;
const SAMPLE_MS = 20;
const SLOW = { timeoutMs: LONG_HANG_MS };
/** The client's engine and spool file, and two nodes' stores, each hold the image. */
const IMAGE_COPIES = 5;
/** Each node's engine holds the base image too, and a pull needs a temporary copy. */
const BASE_COPIES = IMAGE_COPIES + 2 * NODES;
const TICK_MS = 10;
/** Host ports work on both sides without IPVS, which Swarm's routing mesh needs. They require stop-first updates. */
const SERVICE = {
  ports: [{ target: 80, published: PORT, mode: "host" }],
  deploy: {
    replicas: NODES,
    placement: { max_replicas_per_node: 1 },
    update_config: { parallelism: 1, order: "stop-first" },
  },
};

type Cluster = {
  lab: Lab;
  nodes: Host[];
  /** A host outside the cluster, with its own engine. */
  client: Host;
  /** The command prefix that lets the client reach the manager over SSH. */
  viaSsh: string[];
};
type Side = Cluster & {
  project: SampleProject;
  deploy(version: string): Promise<unknown>;
  /** Resolves once the cluster has no update in progress. */
  settle(): Promise<unknown>;
};

/**
 * Flags: `--case time|large|memory`, `--rounds N` (default 5), `--base-mib N` (what `large` adds to the base image,
 * default 1000), and `--image-mib N` (default 2048).
 */
export async function measureDeploy(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, {
    case: { type: "string" },
    "base-mib": { type: "string" },
    "image-mib": { type: "string" },
  });
  const cases = choicesOf("case", values.case, ["time", "large", "memory"]);
  const rounds = countOf("rounds", values.rounds, values.quick ? 1 : 5);
  const mib = countOf("image-mib", values["image-mib"], values.quick ? 64 : 2_048);
  const baseMiB = countOf("base-mib", values["base-mib"], values.quick ? 32 : 1_000);
  // Each case gets new agents, so that the deployments cannot hide memory growth.
  for (const [name, moreMiB] of [
    ["time", 0],
    ["large", baseMiB],
  ] as const) {
    if (!cases.includes(name)) continue;
    for (const row of await inWorkDir((_dir, onEnd) => measureTime(rounds, moreMiB, onEnd)))
      report(row);
  }
  if (cases.includes("memory")) {
    for (const row of await inWorkDir((_dir, onEnd) => measureMemory(mib, onEnd))) report(row);
  }
}

async function startCluster(kind: "shoal" | "swarm", onEnd: OnEnd): Promise<Cluster> {
  const lab = await createBenchLab({ hosts: NODES + 1 });
  onEnd(() => lab.down());
  const [nodes, manager, client] = [lab.hosts.slice(0, NODES), lab.host(1), lab.host(NODES + 1)];
  if (kind === "swarm") await allowSwarm(lab);
  else await Promise.all(nodes.map((node) => node.startAgent()));
  const dockerOf = (host: Host) => (kind === "swarm" ? host.engine : host.docker);
  await dockerOf(manager)("swarm", "init", "--advertise-addr", manager.address);
  const token = await dockerOf(manager)("swarm", "join-token", "-q", "worker");
  for (const worker of nodes.slice(1))
    await dockerOf(worker)("swarm", "join", "--token", token, `${manager.address}:2377`);
  const { binDir, stop } = await startSshServer(join(lab.dir, "ssh"), { client, server: manager });
  onEnd(async () => stop());
  const path = [binDir, join(lab.dir, "bin"), process.env["PATH"]].join(":");
  return {
    lab,
    nodes,
    client,
    viaSsh: ["env", `PATH=${path}`, `DOCKER_HOST=ssh://${manager.address}`],
  };
}

async function startShoal(onEnd: OnEnd): Promise<Side> {
  const cluster = await startCluster("shoal", onEnd);
  const project = writeSampleProject(join(cluster.lab.dir, "shop"), SERVICE);
  const command = [
    ...cluster.viaSsh,
    "shoal",
    "deploy",
    "--yes",
    "-f",
    join(project.dir, "compose.yaml"),
  ];
  return {
    ...cluster,
    project,
    deploy: () => cluster.client.run(command, SLOW),
    settle: () => Promise.resolve(),
  };
}

async function startSwarm(onEnd: OnEnd): Promise<Side> {
  const cluster = await startCluster("swarm", onEnd);
  const { lab, client, viaSsh } = cluster;
  const { address, user, password } = await startRegistry(lab);
  await client.run(["docker", "login", "-u", user, "--password-stdin", address], {
    engine: true,
    stdin: password,
  });
  const project = writeSampleProject(join(lab.dir, "shop"), {
    ...SERVICE,
    image: `${address}/web:\${VERSION}`,
  });
  const stackDeploy = [
    "docker",
    "stack",
    "deploy",
    "--detach",
    "--with-registry-auth",
    "-c",
    join(project.dir, "compose.yaml"),
    "shop",
  ];
  const format = "--format={{if .UpdateStatus}}{{.UpdateStatus.State}}{{end}}";
  return {
    ...cluster,
    project,
    deploy: async (version) => {
      await client.engine("build", "-t", `${address}/web:${version}`, project.dir);
      await client.run(["docker", "push", `${address}/web:${version}`], { engine: true, ...SLOW });
      await client.run([...viaSsh, `VERSION=${version}`, ...stackDeploy]);
    },
    settle: () =>
      waitFor(
        "the update",
        async () =>
          (await lab.host(1).engine("service", "inspect", format, "shop_web")) !== "updating",
      ),
  };
}

async function measureTime(rounds: number, moreMiB: number, onEnd: OnEnd): Promise<BenchRow[]> {
  const sides = [await startShoal(onEnd), await startSwarm(onEnd)].map((side) => ({
    side,
    costs: [] as { ms: number; readMiB: number; cpuMs: number }[],
  }));
  for (const { side } of sides) {
    requireRoom(side.lab, BASE_COPIES * moreMiB);
    await importSampleBase(side.client, side.lab.dir, moreMiB);
    await timeDeployment(side, "v0");
  }
  for (let round = 1; round <= rounds; round += 1) {
    for (const { side, costs } of inTurn(sides, round)) {
      const before = engineUsage(side.client);
      const ms = await timeDeployment(side, `v${round}`);
      const { readMiB, cpuMs } = engineUsage(side.client);
      costs.push({ ms, readMiB: readMiB - before.readMiB, cpuMs: cpuMs - before.cpuMs });
    }
  }
  const [ours = [], peer = []] = sides.map(({ costs }) => costs);
  const title = moreMiB > 0 ? `one-line change on ${moreMiB} MiB more` : "one-line change";
  const rows = [
    ["ms", "until all tasks serve", "ms"],
    ["readMiB", "read by the builder's engine", "MiB"],
    ["cpuMs", "CPU time of the builder's engine", "ms"],
  ] as const;
  return rows.map(([field, name, unit]) =>
    combine(
      ours.map((cost, round) =>
        costRow(`${title}, ${name}`, unit, cost[field], peer[round]?.[field]),
      ),
    ),
  );
}

/** Returns what dockerd has read from files and sockets, and its CPU time. Other load barely changes them. */
function engineUsage(host: Host): { readMiB: number; cpuMs: number } {
  const read = (file: string) => readFileSync(`/proc/${host.pid("dockerd")}/${file}`, "utf8");
  const [userTicks, systemTicks] = read("stat").split(" ").slice(13, 15);
  return {
    readMiB: Number(/^rchar: (\d+)/.exec(read("io"))?.[1]) / 2 ** 20,
    cpuMs: (Number(userTicks) + Number(systemTicks)) * TICK_MS,
  };
}

function requireRoom({ dir }: Lab, mib: number): void {
  const { bavail, bsize } = statfsSync(dir);
  if (bavail * bsize < mib * 2 ** 20)
    throw new Error(`The benchmark needs ${mib} MiB free in ${dir}`);
}

/** Returns the time from the start of the first command until every node has responded with the new version. */
async function timeDeployment(side: Side, version: string): Promise<number> {
  side.project.setVersion(version);
  const urls = side.nodes.map(({ address }) => `http://${address}:${PORT}/`);
  const probe = [process.execPath, join(import.meta.dir, "deploy-probe.ts"), version, ...urls];
  const startedAtMs = Date.now();
  const [servedAtMs] = await Promise.all([side.lab.client.run(probe, SLOW), side.deploy(version)]);
  await side.settle();
  return Number(servedAtMs) - startedAtMs;
}

async function measureMemory(mib: number, onEnd: OnEnd): Promise<BenchRow[]> {
  const cluster = await startCluster("shoal", onEnd);
  const { lab, client, nodes } = cluster;
  requireRoom(lab, IMAGE_COPIES * mib);
  const script =
    'cd "$0"; head -c "$1"M /dev/urandom > data; tar -c data | docker import - large; rm data';
  await client.run(["bash", "-eo", "pipefail", "-c", script, lab.dir, String(mib)], {
    engine: true,
    ...SLOW,
  });
  // The agents' baseline is taken before any push, so that their growth includes loading the image store.
  const agentsBefore = nodes.map(agentMiB);
  const small = await pushAndSample(cluster, IMAGE, onEnd);
  const large = await pushAndSample(cluster, "large", onEnd);
  const agentGrowths = large.agents.map((peak, index) => peak - (agentsBefore[index] ?? 0));
  const title = `push of ${mib} MiB`;
  return [
    {
      name: `${title}: client memory growth`,
      unit: "MiB",
      ours: Math.round(large.client - small.client),
    },
    {
      name: `${title}: largest agent memory growth`,
      unit: "MiB",
      ours: Math.round(Math.max(...agentGrowths)),
    },
    { name: `${title}: duration`, unit: "ms", ours: Math.round(large.ms) },
  ];
}

/** Returns the peak resident memory of the client and of each agent, in MiB. */
async function pushAndSample({ client, nodes, viaSsh }: Cluster, image: string, onEnd: OnEnd) {
  const startedAtMs = performance.now();
  // Every wrapper replaces itself with the next command, so the process ID is shoal's.
  const push = Bun.spawn(client.enter([...viaSsh, "shoal", "image", "push", image]), {
    stdout: "ignore",
    stderr: "inherit",
    timeout: LONG_HANG_MS,
  });
  const peaks = { client: 0, agents: nodes.map(agentMiB) };
  const sampler = setInterval(() => {
    // An exited process has no memory figure until it is reaped.
    if (push.exitCode === null) peaks.client = Math.max(peaks.client, residentMiB(push.pid) || 0);
    peaks.agents = nodes.map((node, index) => Math.max(peaks.agents[index] ?? 0, agentMiB(node)));
  }, SAMPLE_MS);
  // After an interrupt, the sampler must stop before the agents do.
  onEnd(async () => clearInterval(sampler));
  const code = await push.exited.finally(() => clearInterval(sampler));
  if (code !== 0) throw new Error(`"shoal image push ${image}" exited with code ${code}`);
  return { ...peaks, ms: performance.now() - startedAtMs };
}

function agentMiB(host: Host): number {
  return residentMiB(host.pid("agent") ?? 0);
}
