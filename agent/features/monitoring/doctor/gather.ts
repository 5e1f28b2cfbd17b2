/**
 * Runs the network probes of one node. Each probe has a timeout, and results that arrive after {@link
 * GATHER_TIMEOUT_MS} are dropped.
 *
 * The targets come from the endpoint table, the list of nodes, services and task addresses that this node has saved on
 * disk. If a target does not respond, the table is reloaded and the target is probed again, because during a rolling
 * update a task can stop before the saved table is updated.
 */
import { randomUUID } from "node:crypto";
import { emptyTable, type MeshTable } from "../../../../net/endpoints/table.ts";
import { MESH_DEVICE, NEIGHBOUR_PORT } from "../../../../net/mesh/plan/names.ts";
import { parseIpv4 } from "../../../../core/ipv4.ts";
import type { Interface } from "../../../../net/mesh/kernel/observe.ts";
import type { TcpOutcome } from "../../../../net/sockets/try-tcp.ts";
import { within } from "../../../../net/wait.ts";
import { parseHostPort, DEFAULT_RPC_PORT } from "../../../platform/host/address.ts";
import { missingInBoth } from "./engine-rules.ts";
import { isReached, type NodeFacts, type PeerFact, type PeerTarget } from "./facts.ts";
import type { DnsQuestion, Probes } from "./probes.ts";
import { chooseTargets, PINGS_MAX } from "./targets.ts";

/** The deadline for all probes. It is shorter than the 5 s that the leader waits for a node. */
export const GATHER_TIMEOUT_MS = 4_300;
const TCP_TIMEOUT_MS = 1_000;
const DNS_TIMEOUT_MS = 1_600;
const MESH_STATUS_TIMEOUT_MS = 2_000;
/** The delay before a failed probe is retried. It is long enough for the latest task addresses to be saved to disk. */
const RETRY_DELAY_MS = 1_100;
/** The limit on concurrent ping processes. */
const PINGS_AT_ONCE_MAX = 8;
/** Pings are abandoned this long before the overall deadline, so that there is time to report the peer's TCP result. */
const PINGS_SPARE_MS = 200;
const ROUND_TRIPS_MAX = 16;
/**
 * The port at which tunnels are probed. Each agent opens it in its host's iptables rules. Usually nothing listens
 * there, so the peer's kernel refuses the connection.
 */
const TUNNEL_PROBE_PORT = NEIGHBOUR_PORT;

/** The sysctls to read, as paths under /proc/sys. check-node.ts has the expected values. */
export const SETTINGS = [
  "net/ipv4/ip_forward",
  `net/ipv4/conf/${MESH_DEVICE}/rp_filter`,
  `net/ipv4/conf/${MESH_DEVICE}/forwarding`,
] as const;
const CONNTRACK_COUNT = "net/netfilter/nf_conntrack_count";
const CONNTRACK_MAX = "net/netfilter/nf_conntrack_max";

export type GatherOptions = {
  probes: Probes;
  /** Loads the nodes, services and task addresses that this node last saved to disk. */
  loadTable(): Promise<MeshTable>;
  meshStatus(timeoutMs: number): Promise<NodeFacts["mesh"]>;
  turn: number;
  timeoutMs?: number;
};

export async function gatherFacts(options: GatherOptions): Promise<NodeFacts> {
  const { probes } = options;
  const inTime = createDeadline(options.timeoutMs ?? GATHER_TIMEOUT_MS);

  const [table = emptyTable(), devices] = await Promise.all([
    inTime(options.loadTable()),
    inTime(probes.interfaces()),
  ]);
  const { settings } = table;
  const deviceNames = new Set((devices ?? []).map((device) => device.name));
  const targets = chooseTargets(table, deviceNames, options.turn);
  const overlayMtu = devices?.find((device) => device.name === MESH_DEVICE)?.mtu;

  /**
   * The task list, reloaded from disk before failed probes are retried. If a task is no longer ready in this list, its
   * failed probe is not reported.
   */
  const second: { table?: Promise<MeshTable> } = {};
  const again = async () => {
    second.table ??= Bun.sleep(RETRY_DELAY_MS).then(() => options.loadTable());
    await second.table;
  };
  const tryTwice = async (address: string, tcpPort: number, isGood: typeof isConnected) => {
    const first = await probes.tcp(address, tcpPort, TCP_TIMEOUT_MS);
    if (isGood(first)) return first;
    await again();
    return probes.tcp(address, tcpPort, TCP_TIMEOUT_MS);
  };

  const gate = createConcurrencyLimit(PINGS_AT_ONCE_MAX);
  const lookAtPeer = createPeerProbe({ probes, gate, inTime, tryTwice, overlayMtu });

  /** Probes all targets in parallel and returns the results that arrive before the deadline. */
  const each = async <T, R>(
    list: readonly T[],
    look: (target: T, place: number) => Promise<R>,
  ): Promise<R[]> => {
    const seen = await Promise.all(list.map((target, place) => inTime(look(target, place))));
    return seen.filter((fact): fact is Awaited<R> => fact !== undefined);
  };

  const otherSoftware = gatherOtherSoftware(probes, table, inTime);
  const unknownName = `shoal-doctor-${randomUUID().slice(0, 8)}`;
  const [mesh, peers, managers, endpoints, ports, dns, conntrack, values, firewall, listeners] =
    await Promise.all([
      inTime(options.meshStatus(MESH_STATUS_TIMEOUT_MS)),
      each(targets.peers, lookAtPeer),
      each(targets.managers, async (manager) => {
        const { host, port: rpcPort } = parseHostPort(manager.addr, "addr", DEFAULT_RPC_PORT);
        return { ...manager, tcp: await tryTwice(host, rpcPort, isConnected) };
      }),
      each(targets.endpoints, async (endpoint) => ({
        ...endpoint,
        tcp: await tryTwice(endpoint.address, endpoint.port, isConnected),
      })),
      each(targets.ports, async (published) => ({
        ...published,
        tcp: await tryTwice(published.address, published.publishedPort, isConnected),
      })),
      each(targets.dns, async (target) => {
        const ask = (question: DnsQuestion) => probes.dns(target.gateway, question, DNS_TIMEOUT_MS);
        const [unknown, own] = await Promise.all([
          ask({ type: "A", name: unknownName }),
          // Look up the gateway's PTR record instead of a service name, because the DNS server resolves service names
          // only for clients with an overlay address. An authoritative PTR answer is enough to prove that the server
          // knows the network.
          ask({ type: "PTR", name: reverseLookupName(target.gateway) }),
        ]);
        const { task } = target;
        const inside =
          task && (await inTime(gate(() => probes.dnsOf(target, task, DNS_TIMEOUT_MS))));
        return { ...target, unknown, own, ...(inside ? { inside } : {}) };
      }),
      inTime(Promise.all([probes.setting(CONNTRACK_COUNT), probes.setting(CONNTRACK_MAX)])),
      inTime(Promise.all(SETTINGS.map((path) => probes.setting(path)))),
      inTime(probes.firewall()),
      inTime(findListeners(probes, targets.published)),
    ]);

  // Parallel probes delay each other, so measure the round-trip times again, one at a time.
  const quiet = await inTime(measureRoundTrips(probes, peers.slice(0, ROUND_TRIPS_MAX)));

  const newest = second.table ? await inTime(second.table) : undefined;
  const stillReady = new Set(
    [...(newest?.endpoints.values() ?? [])].flatMap((one) => (one.isReady ? [one.taskId] : [])),
  );
  const [count, max] = conntrack ?? [];
  return {
    nodeId: settings?.nodeId ?? "",
    hostname: settings?.hostname ?? "",
    ...(targets.self ? { self: targets.self } : {}),
    ...(targets.encryption ? { encryption: targets.encryption } : {}),
    dataPathPort: settings?.dataPathPort ?? 4_789,
    mesh: mesh ?? { type: "unknown", message: "the agent's network thread did not respond" },
    ...(devices ? { devices: describeDevices(devices, targets.self?.dataPathAddr) } : {}),
    peers: peers.map((peer, place) => ({ ...peer, tcp: quiet?.[place] ?? peer.tcp })),
    managers,
    endpoints: endpoints.filter(
      (one) => isConnected(one.tcp) || !newest || stillReady.has(one.taskId),
    ),
    ports,
    dns,
    leftOut: {
      peers: targets.leftOut.peers + targets.peers.length - peers.length,
      endpoints: targets.leftOut.endpoints + targets.endpoints.length - endpoints.length,
      ports: targets.leftOut.ports + targets.ports.length - ports.length,
      networks: targets.leftOut.networks + targets.dns.length - dns.length,
    },
    ...(count !== undefined && max !== undefined ? { conntrack: { count, max } } : {}),
    settings: Object.fromEntries(
      SETTINGS.flatMap((path, place) => {
        const value = values?.[place];
        return value === undefined ? [] : [[path, value]];
      }),
    ),
    ...(firewall ? { firewall } : {}),
    ...(await otherSoftware),
    listeners: listeners ?? [],
  };
}

/** Reads the rules of the Docker Engine, firewalld and VPNs, the state of Docker Swarm, and leftovers. */
async function gatherOtherSoftware(
  probes: Probes,
  table: MeshTable,
  inTime: ReturnType<typeof createDeadline>,
): Promise<Pick<NodeFacts, "engineRules" | "firewalld" | "policyRouting" | "swarm" | "leftovers">> {
  const [engineRules, firewalld, policyRouting, swarm, leftovers] = await Promise.all([
    inTime(confirmedEngineRules(probes)),
    inTime(probes.firewalld().then((zones) => (zones ? { firewalld: zones } : {}))),
    inTime(probes.policyRouting(table)),
    inTime(probes.swarm()),
    table.settings && inTime(probes.leftovers(table.settings.clusterId)),
  ]);
  return {
    ...(engineRules ? { engineRules } : {}),
    ...(firewalld ?? { firewalld: "timeout" as const }),
    ...(policyRouting ? { policyRouting } : {}),
    ...(swarm ? { swarm } : {}),
    ...(leftovers ? { leftovers } : {}),
  };
}

/**
 * Returns a function that awaits a promise until a deadline that all its calls share. The function resolves to
 * undefined if the deadline passes first. Its optional `spareMs` argument moves the deadline earlier for that call.
 */
function createDeadline(timeoutMs: number) {
  const endsAtMs = performance.now() + timeoutMs;
  const leftMs = () => Math.max(1, endsAtMs - performance.now());
  return <T>(work: Promise<T>, spareMs = 0) => within(work, Math.max(1, leftMs() - spareMs));
}

/**
 * Returns a function that probes another node through the VXLAN tunnel: first with TCP, then with pings to check the
 * MTU.
 */
function createPeerProbe(options: {
  probes: Probes;
  gate: ReturnType<typeof createConcurrencyLimit>;
  inTime: ReturnType<typeof createDeadline>;
  tryTwice: (address: string, port: number, isGood: typeof isConnected) => Promise<TcpOutcome>;
  overlayMtu: number | undefined;
}) {
  const { probes, gate, inTime, tryTwice, overlayMtu } = options;
  const ping = (address: string, sizeBytes: number) =>
    gate(() => probes.ping(address, sizeBytes, TCP_TIMEOUT_MS));
  /** A firewall's rejection has come through the tunnel, but has the same code as a missing route. */
  const reach = async (address: string): Promise<TcpOutcome> => {
    const outcome = await tryTwice(address, TUNNEL_PROBE_PORT, isReached);
    if (outcome.type !== "failed" || outcome.code !== "EHOSTUNREACH") return outcome;
    const answer = await inTime(ping(address, SMALL_BYTES), PINGS_SPARE_MS);
    return answer === "answered" ? { type: "refused", ms: outcome.ms ?? 0 } : outcome;
  };
  const lookAtPeer = async (peer: PeerTarget, place: number): Promise<PeerFact> => {
    const { encryptedAddress } = peer;
    const [tcp, encryptedTcp] = await Promise.all([
      reach(peer.meshAddress),
      encryptedAddress === undefined ? undefined : reach(encryptedAddress),
    ]);
    const fact: PeerFact = { ...peer, tcp, ...(encryptedTcp ? { encryptedTcp } : {}) };
    if (place >= PINGS_MAX || overlayMtu === undefined) return fact;
    const more = await inTime(pingPeer(peer, isReached(tcp), overlayMtu), PINGS_SPARE_MS);
    return { ...fact, ...more };
  };
  const pingPeer = async (
    peer: PeerTarget,
    isAnswering: boolean,
    overlayMtu: number,
  ): Promise<Pick<PeerFact, "ping" | "smallPing" | "underlayPing">> => {
    if (!isAnswering) {
      const [smallPing, underlayPing] = await Promise.all([
        ping(peer.meshAddress, SMALL_BYTES),
        ping(peer.dataPathAddr, SMALL_BYTES),
      ]);
      return { smallPing, underlayPing };
    }
    const large = await ping(peer.meshAddress, overlayMtu);
    if (large === "answered" || large === "no-tool") return { ping: large };
    return { ping: large, smallPing: await ping(peer.meshAddress, SMALL_BYTES) };
  };
  return lookAtPeer;
}

/**
 * Returns the Docker Engine's missing iptables rules. A rule counts as missing only if a second check confirms it,
 * because the engine may be in the middle of changing its rules.
 */
async function confirmedEngineRules(probes: Probes): Promise<NodeFacts["engineRules"]> {
  const first = await probes.engineRules();
  if (!first || first.shared.length + first.networks.length === 0) return first;
  await Bun.sleep(RETRY_DELAY_MS);
  const second = await probes.engineRules();
  return second && missingInBoth(first, second);
}

const SMALL_BYTES = 84;

function reverseLookupName(address: string): string {
  return `${address.split(".").reverse().join(".")}.in-addr.arpa`;
}

function isConnected(outcome: TcpOutcome): boolean {
  return outcome.type === "connected";
}

/** Probes the reachable peers again, sequentially, for accurate round-trip times. */
async function measureRoundTrips(
  probes: Probes,
  peers: readonly PeerFact[],
): Promise<TcpOutcome[]> {
  const outcomes: TcpOutcome[] = [];
  for (const { meshAddress, tcp } of peers) {
    const quiet = isReached(tcp)
      ? await probes.tcp(meshAddress, TUNNEL_PROBE_PORT, TCP_TIMEOUT_MS)
      : tcp;
    outcomes.push(isReached(quiet) ? quiet : tcp);
  }
  return outcomes;
}

async function findListeners(
  probes: Probes,
  published: ReadonlyMap<number, string>,
): Promise<NodeFacts["listeners"]> {
  if (published.size === 0) return [];
  const found = (await probes.listeners()).filter(({ port }) => published.has(port));
  const processes = await probes.processes(found.map(({ inode }) => inode));
  const byPort = new Map(
    found.map(({ port, inode }) => [port, processes.get(inode) ?? "a process"]),
  );
  return [...byPort].map(([port, process]) => ({
    port,
    process,
    service: published.get(port) ?? "",
  }));
}

function describeDevices(
  devices: readonly Interface[],
  dataPathAddr: string | undefined,
): NonNullable<NodeFacts["devices"]> {
  const mesh = devices.find((device) => device.name === MESH_DEVICE);
  const wanted = dataPathAddr === undefined ? undefined : parseIpv4(dataPathAddr);
  for (const device of devices) {
    if (device.name === MESH_DEVICE) continue;
    const own = device.addresses.find(({ address }) => parseIpv4(address) === wanted);
    if (!own || wanted === undefined) continue;
    const { name, mtu } = device;
    return {
      underlay: { name, mtu, prefixLength: own.prefixLength },
      ...(mesh ? { mesh: { mtu: mesh.mtu, isUp: mesh.isUp } } : {}),
    };
  }
  return mesh ? { mesh: { mtu: mesh.mtu, isUp: mesh.isUp } } : {};
}

/** Limits concurrency to `max`. Further calls wait in order. */
function createConcurrencyLimit(max: number) {
  let free = max;
  const waiting: (() => void)[] = [];
  return async <T>(run: () => Promise<T>): Promise<T> => {
    if (free > 0) free -= 1;
    else await new Promise<void>((resolve) => waiting.push(resolve));
    try {
      return await run();
    } finally {
      const next = waiting.shift();
      if (next) next();
      else free += 1;
    }
  };
}
