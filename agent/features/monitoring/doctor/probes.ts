/**
 * The I/O of `shoal net doctor`: TCP connections, DNS queries, pings and reads of host state. All operations are
 * read-only and have timeouts.
 */
import { existsSync } from "node:fs";
import { readFile } from "node:fs/promises";
import dnsPacket from "dns-packet";
import { ClusterError } from "../../../../core/errors.ts";
import type { MeshTable } from "../../../../net/endpoints/table.ts";
import { commandRunner, type RunCommand } from "../../../../net/mesh/backends/backend.ts";
import { type Interface, parseInterfaces } from "../../../../net/mesh/kernel/observe.ts";
import { findProcesses, readListeners } from "../../../../net/sockets/listeners.ts";
import { type PingOutcome, tryPing } from "../../../../net/sockets/try-ping.ts";
import { type TcpOutcome, tryTcp } from "../../../../net/sockets/try-tcp.ts";
import { engineUsesIptables } from "../../../platform/host/engine-config.ts";
import { hasEngineTable } from "../../../platform/engine/firewall.ts";
import { createEngine } from "../../../platform/engine/client.ts";
import { findMissingRules, parseBridges } from "./engine-rules.ts";
import type { DnsOutcome, DnsTarget, NodeFacts } from "./facts.ts";
import { parseZones } from "./firewalld.ts";
import { readPolicyRouting } from "./policy-routing.ts";
import { parseDnsOutcome, parseNumber, parseRules } from "./parse.ts";
import { readLeftovers } from "./leftovers.ts";
import { readSwarm } from "./swarm.ts";

export type DnsQuestion = { type: "A" | "PTR"; name: string };

export type Probes = {
  tcp(address: string, port: number, timeoutMs: number): Promise<TcpOutcome>;
  /** Sends one ping of this size, headers included, with fragmentation disabled. */
  ping(address: string, sizeBytes: number, timeoutMs: number): Promise<PingOutcome>;
  /** Sends a DNS query over UDP, with one retry. */
  dns(server: string, question: DnsQuestion, timeoutMs: number): Promise<DnsOutcome>;
  /** Sends a DNS query from a container's network namespace. Returns undefined if that is not possible. */
  dnsOf(
    target: { gateway: string },
    task: ProbedTask,
    timeoutMs: number,
  ): Promise<DnsOutcome | undefined>;
  interfaces(): Promise<Interface[]>;
  /** Reads a sysctl. Returns undefined if the kernel does not have it. */
  setting(path: string): Promise<number | undefined>;
  firewall(): Promise<NodeFacts["firewall"]>;
  engineRules(): Promise<NodeFacts["engineRules"]>;
  firewalld(): Promise<NodeFacts["firewalld"]>;
  policyRouting(table: MeshTable): Promise<NodeFacts["policyRouting"]>;
  swarm(): Promise<NodeFacts["swarm"]>;
  leftovers(clusterId: string): Promise<NodeFacts["leftovers"]>;
  /** Returns the host's listening TCP ports, each with its socket's inode. */
  listeners(): Promise<{ port: number; inode: string }[]>;
  /** Maps socket inodes to the processes that own them. */
  processes(inodes: readonly string[]): Promise<Map<string, string>>;
};

type ProbedTask = NonNullable<DnsTarget["task"]>;

const DNS_TRIES = 2;
const SYS = "/proc/sys/";

/**
 * Returns the probes that run on the real host, as opposed to test fakes. `askCommand` is the command line of `shoal
 * net ask`, which sends a DNS query.
 */
export function hostProbes(options: { engineSocket: string; askCommand: string[] }): Probes {
  const run = commandRunner();
  return {
    tcp: tryTcp,
    ping: (address, sizeBytes, timeoutMs) => tryPing(run, address, sizeBytes, timeoutMs),
    leftovers: (clusterId) => readLeftovers(createEngine(options.engineSocket), clusterId),
    swarm: () => readSwarm(createEngine(options.engineSocket)),
    dns: askDns,
    dnsOf: async ({ gateway }, task, timeoutMs) => {
      const pid = await pidOf(options.engineSocket, task, timeoutMs);
      if (pid === undefined) return undefined;
      const ask = [...options.askCommand, gateway, task.name, String(timeoutMs)];
      const result = await run(["nsenter", "-t", String(pid), "-n", "--", ...ask]);
      return result.code === 0 ? parseDnsOutcome(result.stdout) : undefined;
    },
    interfaces: async () => {
      const result = await run(["ip", "-j", "-d", "addr", "show"]);
      return result.code === 0 ? parseInterfaces(result.stdout) : [];
    },
    setting: async (path) => {
      const text = await readFile(`${SYS}${path}`, "utf8").catch(() => "");
      return parseNumber(text);
    },
    firewall: async () => {
      const [forward, user] = await Promise.all(
        ["FORWARD", "DOCKER-USER"].map((chain) => run(["iptables", "-w", "2", "-S", chain])),
      );
      if (forward?.code !== 0) return undefined;
      const isEngines = await hasEngineTable(run);
      return {
        ...(isEngines ? { isEngines } : {}),
        forward: parseRules(forward.stdout, "FORWARD"),
        user: parseRules(user?.stdout ?? "", "DOCKER-USER"),
      };
    },
    engineRules: () => readEngineRules(options.engineSocket, run),
    firewalld: () => readFirewalld(run),
    policyRouting: (table) => readPolicyRouting(run, table),
    listeners: readListeners,
    processes: findProcesses,
  };
}

async function readFirewalld(run: RunCommand): Promise<NodeFacts["firewalld"]> {
  // firewall-cmd is slow to report that the daemon is not running, so first look for the daemon's directory.
  if (!existsSync("/run/firewalld")) return undefined;
  const [zones, defaultZone] = await Promise.all([
    run(["firewall-cmd", "--list-all-zones"]),
    run(["firewall-cmd", "--get-default-zone"]),
  ]);
  return zones.code === 0 ? parseZones(zones.stdout, defaultZone.stdout.trim()) : undefined;
}

async function readEngineRules(
  engineSocket: string,
  run: RunCommand,
): Promise<NodeFacts["engineRules"]> {
  if (!engineUsesIptables(engineSocket)) return undefined;
  let networks: unknown;
  try {
    networks = await createEngine(engineSocket, () => Date.now()).getJson("/networks");
  } catch (error) {
    // Skip the check if the engine is unreachable. It is stopped or still starting, and writes its rules once it has
    // started.
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
  const [filter, nat] = await Promise.all([
    run(["iptables", "-w", "2", "-S"]),
    run(["iptables", "-w", "2", "-t", "nat", "-S", "PREROUTING"]),
  ]);
  if (filter.code !== 0 || nat.code !== 0) return undefined;
  const listings = { filter: filter.stdout, natPrerouting: nat.stdout };
  return findMissingRules(parseBridges(networks), listings);
}

/** Returns the PID of a container, or undefined if it is not running. */
async function pidOf(
  engineSocket: string,
  task: ProbedTask,
  timeoutMs: number,
): Promise<number | undefined> {
  try {
    const engine = createEngine(engineSocket);
    const container = await containerOf(engine, task, timeoutMs);
    if (container === undefined) return undefined;
    const path = `/containers/${encodeURIComponent(container)}/json`;
    const response = await engine.request(path, { timeoutMs });
    // The fields of the container inspect response that are needed here. Any of them may be missing.
    const body = (await response.json()) as { State?: { Running?: boolean; Pid?: number } };
    const pid = body.State?.Pid;
    return body.State?.Running === true && typeof pid === "number" && pid > 0 ? pid : undefined;
  } catch {
    return undefined;
  }
}

/** Sends a DNS query over UDP, with one retry. Never throws. */
export async function askDns(
  server: string,
  question: DnsQuestion,
  timeoutMs: number,
): Promise<DnsOutcome> {
  for (let attempt = 1; attempt <= DNS_TRIES; attempt++) {
    const outcome = await askDnsOnce(server, question, timeoutMs / DNS_TRIES);
    if (outcome.type === "answered" || attempt === DNS_TRIES) return outcome;
  }
  return { type: "silent" };
}

async function askDnsOnce(
  server: string,
  question: DnsQuestion,
  timeoutMs: number,
): Promise<DnsOutcome> {
  const startedMs = performance.now();
  const id = Math.floor(Math.random() * 0x1_0000);
  const asked = Promise.withResolvers<DnsOutcome>();
  const socket = await Bun.udpSocket({
    connect: { hostname: server, port: 53 },
    socket: {
      data: (_socket, bytes) => {
        const outcome = readDns(bytes, id, performance.now() - startedMs);
        if (outcome) asked.resolve(outcome);
      },
      // An ICMP "port unreachable" error is treated as no response.
      error: () => undefined,
    },
  }).catch(() => undefined);
  if (!socket) return { type: "silent" };
  const timer = setTimeout(() => asked.resolve({ type: "silent" }), timeoutMs);
  try {
    socket.send(
      dnsPacket.encode({
        type: "query",
        id,
        flags: dnsPacket.RECURSION_DESIRED,
        questions: [question],
      }),
    );
    return await asked.promise;
  } finally {
    clearTimeout(timer);
    socket.close();
  }
}

function readDns(bytes: Buffer, id: number, ms: number): DnsOutcome | undefined {
  try {
    const answer = dnsPacket.decode(bytes);
    if (answer.type !== "response" || answer.id !== id) return undefined;
    const flags = answer.flags ?? 0;
    const code = flags & 0xf;
    return {
      type: "answered",
      code: code === 0 ? "NOERROR" : code === 3 ? "NXDOMAIN" : "other",
      isAuthority: (flags & dnsPacket.AUTHORITATIVE_ANSWER) !== 0,
      ms: Math.round(ms * 10) / 10,
    };
  } catch {
    return undefined;
  }
}

/** Returns the name or ID of a task's container. An unnamed task is found by its address. */
async function containerOf(
  engine: ReturnType<typeof createEngine>,
  { container, name, address }: ProbedTask,
  timeoutMs: number,
): Promise<string | undefined> {
  if (address === undefined) return container;
  const filters = JSON.stringify({ label: [`com.docker.swarm.service.name=${name}`] });
  const path = `/containers/json?filters=${encodeURIComponent(filters)}`;
  const response = await engine.request(path, { timeoutMs });
  // The fields of the container list that are needed here.
  const list = (await response.json()) as {
    Id: string;
    NetworkSettings?: { Networks?: Record<string, { IPAddress?: string }> };
  }[];
  return list.find(({ NetworkSettings }) =>
    Object.values(NetworkSettings?.Networks ?? {}).some(({ IPAddress }) => IPAddress === address),
  )?.Id;
}
