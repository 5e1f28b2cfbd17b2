/**
 * The isolation matrix of net/mesh/DESIGN.md: every source against every destination, in both families. "Local" is
 * node 1. The hosts forward everything and masquerade their plain containers, so only the mesh's own rules isolate.
 */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { join } from "node:path";
import { commandRunner } from "../../../net/mesh/backends/backend.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { addIpv6, CLIENT6, six, startNode6, UNDERLAY6 } from "./ipv6-lab.ts";
import {
  FOREIGN,
  type Lab,
  labObstacle,
  type LabUpOptions,
  labUp,
  namespaceOf,
  NODES,
} from "./lab.ts";
import { CLIENT, LAB_TASKS, UNDERLAY } from "./lab-state.ts";

const PYTHON = "/usr/bin/python3";
/** A plain container on a user-defined bridge of node 1. */
const USER = "user1";
/** The host-mode port that Docker on node 1 publishes for the local task on network A. */
const HOST_MODE_PORT = 8090;

/** The network namespace of each source. */
const SOURCES = {
  host: "h1",
  "remote host": "h2",
  "outside client": "cli",
  "default bridge": FOREIGN,
  "user bridge": USER,
  "overlay A": "cA1",
  "overlay B": "cB1",
  internal: "int1",
  ingress: "po1",
};
type Source = keyof typeof SOURCES;
const ALL = Object.keys(SOURCES) as Source[];
const HOSTS: Source[] = ["host", "remote host"];
const except = (...sources: Source[]) => ALL.filter((source) => !sources.includes(source));

type Destination = {
  name: string;
  /** The IPv4 address, and the IPv6 address if the network has IPv6. */
  addresses: string[];
  /** The TCP port to probe. Published ports get no UDP probe. */
  port?: number;
  isPublished?: true;
  isHost?: true;
  allowed: Source[];
  /** The source that is this destination itself, and is skipped. */
  self?: Source;
  /** The task's default route leaves by another network, so its replies to a host on another node are lost. */
  isOneWayFromHosts?: true;
};

const overlay = (name: string, address: string, member: Source, self?: Source): Destination => ({
  name,
  addresses: [address, six(address)],
  port: 80,
  allowed: [...HOSTS, member],
  ...(self ? { self } : {}),
});
const published = (name: string, node: number, port: number, hasIpv6 = true): Destination => ({
  name,
  addresses: [UNDERLAY(node), ...(hasIpv6 ? [UNDERLAY6(node)] : [])],
  port,
  isPublished: true,
  allowed: except("internal"),
});

const DESTINATIONS: Destination[] = [
  // Port 80 of these tasks is the target of a published port, so the receiving node accepts it from any client.
  overlay("local task on A", "10.101.0.21", "overlay A"),
  overlay("remote task on A", "10.101.0.23", "overlay A"),
  overlay("VIP on A", "10.101.0.2", "overlay A"),
  overlay("local task on B", "10.102.0.11", "overlay B", "overlay B"),
  overlay("remote task on B", "10.102.0.13", "overlay B"),
  { ...overlay("VIP on B", "10.102.0.3", "overlay B"), isOneWayFromHosts: true },
  overlay("local internal task", "10.104.0.11", "internal", "internal"),
  { ...overlay("remote internal task", "10.104.0.13", "internal"), isOneWayFromHosts: true },
  { ...overlay("internal VIP", "10.104.0.3", "internal"), isOneWayFromHosts: true },
  {
    name: "local ingress address",
    addresses: ["10.105.0.11"],
    port: 80,
    allowed: HOSTS,
    self: "ingress",
  },
  { name: "remote ingress address", addresses: ["10.105.0.13"], port: 80, allowed: HOSTS },
  // With round robin, three connections reach the local task and both remote tasks.
  ...NODES.map((turn) => published(`port published here, connection ${turn}`, 1, 8080)),
  published("port published here for a remote task", 1, 8081),
  published("port published on the task's node", 3, 8081),
  published("port published on a third node", 2, 8081),
  published("published port of a task on an internal network", 1, 8085, false),
  published("host-mode port of a local task", 1, HOST_MODE_PORT),
  {
    name: "host",
    isHost: true,
    addresses: [UNDERLAY(1), UNDERLAY6(1)],
    allowed: except("internal"),
  },
  { name: "outside", addresses: [CLIENT, CLIENT6], port: 80, allowed: except("internal") },
  {
    name: "remote mesh address",
    isHost: true,
    addresses: ["10.255.255.3", "fd73:686f:616c::aff:ff03"],
    allowed: HOSTS,
  },
];

type Probe = {
  title: string;
  namespace: string;
  address: string;
  /** The TCP port. If absent, the probe is a one-way UDP datagram. */
  port?: number;
  source?: string;
  /**
   * The destination is the host itself. Otherwise delivery to the host does not count, as happens to a VIP with IPVS.
   */
  isForHost: boolean;
  isAllowed: boolean;
};

function probesOf(from: Source, to: Destination): Probe[] {
  if (from === to.self) return [];
  // The lab's ingress network has no IPv6.
  const addresses = from === "ingress" ? to.addresses.slice(0, 1) : to.addresses;
  const port = to.isOneWayFromHosts && HOSTS.includes(from) ? undefined : to.port;
  return addresses.flatMap((address) => {
    const probe = { namespace: namespaceOf(SOURCES[from]), address, isForHost: to.isHost === true };
    const isAllowed = to.allowed.includes(from);
    const title = `${from} to ${to.name} (${address})`;
    return [
      ...(port === undefined ? [] : [{ ...probe, isAllowed, title, port }]),
      ...(to.isPublished ? [] : [{ ...probe, isAllowed, title: `${title} by UDP` }]),
    ];
  });
}

/** Returns probes with spoofed source addresses, and probes from an internal task to its gateway. */
function specialProbes(): Probe[] {
  const blocked = (from: Source, address: string, source?: string): Probe => ({
    title: `${from}${source === undefined ? "" : ` as ${source}`} to ${address}`,
    namespace: namespaceOf(SOURCES[from]),
    address,
    ...(source === undefined ? {} : { source }),
    isForHost: false,
    isAllowed: false,
  });
  const forgers: Source[] = ["outside client", "default bridge", "overlay B"];
  return [(address: string) => address, six].flatMap((inFamily) => [
    { ...blocked("internal", inFamily("10.104.0.1")), isForHost: true },
    ...forgers.flatMap((from) =>
      ["10.101.0.21", "10.101.0.23"].map((task) =>
        blocked(from, inFamily(task), inFamily("10.101.0.99")),
      ),
    ),
  ]);
}

/** Adds the standalone containers and removes all filtering except the mesh's rules. */
async function openHosts(lab: Lab): Promise<void> {
  const shell = async (namespace: string, script: string) => {
    const { code, stderr } = await lab.inside(namespace, ["sh", "-ec", script]);
    if (code !== 0) throw new Error(`${namespace}: ${stderr}`);
  };
  await shell(
    "h1",
    `ip -batch - <<END
link add br-user up type bridge
link add v0${USER} master br-user up type veth peer name eth0 netns ${namespaceOf(USER)}
addr add 172.18.0.1/24 dev br-user
addr add fd18::1/64 dev br-user nodad
addr add fd17::1/64 dev docker0 nodad
END
    iptables -w -P FORWARD ACCEPT
    iptables -w -t nat -A POSTROUTING -s 172.16.0.0/14 ! -d 172.16.0.0/14 -j MASQUERADE
    ip6tables -w -t nat -A POSTROUTING -s fd10::/12 ! -d fd10::/12 -j MASQUERADE
    for chain in PREROUTING OUTPUT; do
      rule="-w -t nat -A $chain -p tcp --dport ${HOST_MODE_PORT} -j DNAT --to-destination"
      iptables $rule 10.101.0.21:80
      ip6tables $rule "[${six("10.101.0.21")}]:80"
    done
    sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0 net.ipv4.conf.docker0.rp_filter=0`,
  );
  await shell(
    USER,
    `ip link set eth0 up; ip addr add 172.18.0.2/24 dev eth0; ip route add default via 172.18.0.1
    ip addr add fd18::2/64 dev eth0 nodad; ip route add default via fd18::1`,
  );
  await shell(FOREIGN, "ip addr add fd17::2/64 dev eth0 nodad; ip route add default via fd17::1");
  await shell(
    "rtr",
    `ip route add 10.0.0.0/8 via ${UNDERLAY(1)}; ip route add fd00::/8 via ${UNDERLAY6(1)}
    sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.r1.rp_filter=0`,
  );
  // Docker gives an internal task no default route, but a container with NET_ADMIN or NET_RAW can work around that.
  await shell(
    "int1",
    `ip route add default via 10.104.0.1; ip route add default via ${six("10.104.0.1")}`,
  );
}

/** Checks the whole matrix in a lab with IPv6. It leaves node 1's FORWARD chain open. */
export async function expectIsolation(lab: Lab): Promise<void> {
  const run = commandRunner();
  expect((await run(["ip", "netns", "add", namespaceOf(USER)])).stderr).toBe("");
  try {
    await openHosts(lab);
    const probes = [
      ...ALL.flatMap((from) => DESTINATIONS.flatMap((to) => probesOf(from, to))),
      ...specialProbes(),
    ];
    const listeners = [...LAB_TASKS.map(({ name }) => name), "cli"].map(namespaceOf);
    const { stdout, stderr } = await run(
      [PYTHON, join(import.meta.dir, "isolation-probe.py")],
      JSON.stringify({
        listeners,
        hosts: ["h1", "h3"].map(namespaceOf),
        probes,
        quietMs: 2_000,
        timeoutMs: Math.min(scaledForLoad(15_000), 40_000),
      }),
    );
    expect(stderr).toBe("");
    // isolation-probe.py prints the indexes of the probes that got through.
    const reached = new Set(JSON.parse(stdout) as number[]);
    const wrong = probes.flatMap(({ title, isAllowed }, index) =>
      reached.has(index) === isAllowed
        ? []
        : [`${title}: ${isAllowed ? "blocked" : "got through"}`],
    );
    expect(wrong).toEqual([]);
  } finally {
    await run(["ip", "netns", "del", namespaceOf(USER)]);
  }
}

/** Defines the isolation test for one backend, with its own lab. */
export function describeIsolation(options: LabUpOptions): void {
  const { backend, variant } = options;
  const obstacle = labObstacle(options) ?? (Bun.which(PYTHON) ? undefined : "no python3");
  const title = `isolation by ${backend}${variant ? ` (${variant})` : ""}`;
  describe.skipIf(obstacle !== undefined)(
    obstacle ? `${title} (skipped: ${obstacle})` : title,
    () => {
      let lab: Lab;
      let servers: { end(): Promise<void> } | undefined;
      beforeAll(async () => {
        lab = await labUp(options);
        servers = await addIpv6(lab);
        await Promise.all(NODES.map((node) => startNode6(lab, node)));
        for (const mesh of lab.meshes.values()) await mesh.settled();
      });
      afterAll(async () => {
        await servers?.end();
        await lab?.down();
      });

      test("each source reaches exactly the destinations of the isolation matrix, in IPv4 and IPv6", async () => {
        expect(lab.outputs).toEqual([]);
        await expectIsolation(lab);
      });
    },
  );
}
