/** Forms a cluster of managers for fault injection, and restarts agents that exit unexpectedly. */
import { copyFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { waitFor } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { scaledForLoad } from "../../../fixtures/pace.ts";
import { formSwarm } from "../swarm.ts";

/** Size of the separate disk for /var/lib/shoal, which tests fill and throttle. */
export const DISK_BYTES = 512 * 1024 * 1024;
export const SERVICE_NAME = "steady";
export const SERVICE_REPLICAS = 3;
const WATCH_INTERVAL_MS = 200;
const EXIT_MESSAGE_CHARS_MAX = 600;
/** The agent forwards the status request to the leader and waits up to 2 s. */
const STATUS_TIMEOUT_MS = 3_000;

export type Cluster = {
  lab: Lab;
  hosts: readonly Host[];
  /** Unexpected agent exits, each with the relevant log line. These agents are restarted automatically. */
  incidents: string[];
  /** Kills the agent with SIGKILL. It stays down until {@link start}. */
  kill(host: Host): Promise<void>;
  start(host: Host): Promise<void>;
  /** Stops reporting this agent's exits as incidents, and stops restarting it. */
  expectExit(host: Host): void;
  /** Returns the leader of the highest term that any agent reports, or undefined if there is none. */
  leader(): Promise<Host | undefined>;
  /** Stops monitoring the agents. */
  close(): Promise<void>;
};

/** Formats and mounts a data disk on each host, then starts its agent. Expects a lab created without agents. */
export async function startAgents(lab: Lab, binary: string | undefined): Promise<void> {
  if (binary !== undefined) {
    // Remove the old file first: it may be a link to a shared binary, which must not be overwritten.
    const target = join(lab.dir, "bin", "shoal");
    rmSync(target, { force: true });
    copyFileSync(binary, target);
  }
  await Promise.all(
    lab.hosts.map(async (host) => {
      const image = join(lab.dir, host.name, "shoal.img");
      await host.run(["truncate", "-s", String(DISK_BYTES), image]);
      await host.run(["mkfs.ext4", "-q", "-m", "0", image]);
      // The mount is in the host's mount namespace, so removing the lab also releases the loop device.
      await host.run(["mount", "-o", "loop", image, "/var/lib/shoal"]);
      await host.run(["rm", "-rf", "/var/lib/shoal/lost+found"]);
      await host.startAgent();
    }),
  );
}

/** Joins all hosts as managers and creates a service with SERVICE_REPLICAS tasks. */
export async function formCluster(lab: Lab): Promise<Cluster> {
  const [first, ...rest] = lab.hosts;
  if (!first) throw new Error("Cannot form a cluster of no hosts");
  await formSwarm(lab, ...rest.map(() => "manager" as const));
  const cluster = watch(lab);
  await waitManagers(cluster);
  await first.docker(
    "service",
    "create",
    "-d",
    "--no-resolve-image",
    "--name",
    SERVICE_NAME,
    "--replicas",
    String(SERVICE_REPLICAS),
    "lab:latest",
  );
  return cluster;
}

/** Waits until every host lists all hosts as ready and reachable managers. */
export async function waitManagers(cluster: Cluster): Promise<void> {
  await waitFor(
    `${cluster.hosts.length} ready managers`,
    async () => {
      for (const host of cluster.hosts) {
        const text = await host.docker("node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}");
        const ready = text.split("\n").filter((line) => /^Ready (Leader|Reachable)$/.test(line));
        if (ready.length !== cluster.hosts.length) return undefined;
      }
      return true;
    },
    { intervalMs: 200 },
  );
}

function watch(lab: Lab): Cluster {
  const isExpected = new Set<Host>();
  const incidents: string[] = [];
  let isOver = false;
  const watching = (async () => {
    while (!isOver) {
      for (const host of lab.hosts) {
        if (isExpected.has(host) || host.isAgentAlive()) continue;
        incidents.push(
          `the agent on ${host.name} exited unexpectedly: ${exitMessage(host.agentLog())}`,
        );
        // Restart after a delay, like systemd. If the start fails, the next iteration retries.
        await Bun.sleep(1_000);
        await host.startAgent().catch(() => undefined);
      }
      await Bun.sleep(WATCH_INTERVAL_MS);
    }
  })();
  return {
    lab,
    hosts: lab.hosts,
    incidents,
    kill: async (host) => {
      isExpected.add(host);
      await host.killAgent("SIGKILL");
    },
    start: async (host) => {
      await host.startAgent();
      isExpected.delete(host);
    },
    expectExit: (host) => void isExpected.add(host),
    leader: () => findLeader(lab.hosts),
    close: async () => {
      isOver = true;
      await watching;
    },
  };
}

/** Returns the fatal message near the end of an agent's log, or else the last line. */
function exitMessage(log: string): string {
  const lines = log.trimEnd().split("\n").slice(-10);
  const words = lines.findLast((line) => line.includes('"level":"fatal"')) ?? lines.at(-1) ?? "";
  return words.slice(0, EXIT_MESSAGE_CHARS_MAX);
}

type Status = {
  node: { nodeId?: string };
  /** The leader's view of Raft, if the leader was reachable. */
  raft: { term: number; leaderId: string | null } | null;
};

async function statusOf(host: Host): Promise<Status | undefined> {
  try {
    const response = await fetch("http://d/shoal/v1/status", {
      unix: host.agentSocket(),
      signal: AbortSignal.timeout(scaledForLoad(STATUS_TIMEOUT_MS)),
      keepalive: false,
    });
    const { node, raft } = (await response.json()) as Status;
    return { node: { nodeId: node.nodeId ?? "" }, raft };
  } catch {
    return undefined; // The agent is dead or suspended.
  }
}

/** Returns the leader of the highest term that any agent reports. */
async function findLeader(hosts: readonly Host[]): Promise<Host | undefined> {
  const found = await Promise.all(
    hosts.map(async (host) => {
      const status = await statusOf(host);
      return status && { host, status };
    }),
  );
  const answers = found.filter((one) => one !== undefined);
  const newest = answers
    .flatMap(({ status }) => (status.raft?.leaderId ? [status.raft] : []))
    .toSorted((a, b) => b.term - a.term)[0];
  return answers.find(({ status }) => status.node.nodeId === newest?.leaderId)?.host;
}

/** Waits for a leader and returns it. */
export async function waitLeader(cluster: Cluster): Promise<Host> {
  try {
    return await waitFor("a leader", () => cluster.leader());
  } catch (error) {
    const said = await Promise.all(
      cluster.hosts.map(async (host) => `${host.name}: ${JSON.stringify(await statusOf(host))}`),
    );
    throw new Error(`No leader: ${said.join("; ")}`, { cause: error });
  }
}

/** Translates a path on a lab host to a path that this process can open. */
export function hostPath(host: Host, path: string): string {
  const holder = host.pid("holder");
  if (holder === undefined) throw new Error(`Host ${host.name} is not up`);
  return `/proc/${holder}/root${path}`;
}
