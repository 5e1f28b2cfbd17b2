/**
 * Filter plan → iptables chains. Pure. The same rules as the nft table (`render.ts` says why each is
 * there), in own chains named `SH-…`, reached by one jump per built-in chain.
 *
 * What nft looks up in sets and maps is a tree of chains here: at most 16 rules per chain, four
 * levels for an address. So a packet passes tens of rules and not thousands, and a change of one
 * service changes one or two small chains. No ipset is needed.
 *
 * Both families have the same chains, of `iptables` and `ip6tables`, but for the families' words
 * (`family.ts`).
 *
 * With `balancer: "ipvs"` the chains do not translate but mark new connections for IPVS
 * (`ipvs-services.ts`); only connections to 127.0.0.0/8, which IPVS refuses to send off the host,
 * are translated as by the plain back-end.
 *
 * The rule of a tree that leads to a service counts its new connections: it stays as it is while the
 * tasks behind it change.
 */
import { portFace } from "./connections.ts";
import {
  addressDigits,
  LINK_LOCAL_SOURCES,
  LINK_LOCAL_TARGETS,
  mergeBlocks,
  wordsOf,
} from "../plan/family.ts";
import {
  DNS_SERVER_PORT,
  ENCRYPTED_DEVICE,
  ENCRYPTED_VNI,
  IPVS_MARK,
  IPVS_MARK_PORT,
  ipvsAddressMark,
  ipvsPortMark,
  isPassageAddress,
  MARK_NODE_MASK,
  MARK_PERMIT,
  MARK_PUBLISHED,
  MARK_RETURN,
  MARK_SNAT,
  MESH_DEVICE,
  MESH_DEVICE_PREFIX,
  MESH_VNI,
  nodeMark,
  PASSAGE_DEVICE,
  PASSAGE_SUBNETS,
  RETURN_MASK,
} from "../plan/names.ts";
import { type Family, type FilterPlan, markedMacs } from "../plan/plan.ts";
import { BRIDGE_PATTERN } from "../kernel/render.ts";
import { translate } from "./iptables-spread.ts";
import { addressName, growAddressTree, growPortTree } from "./iptables-tree.ts";

export const IPTABLES_TABLES = ["raw", "mangle", "nat", "filter"] as const;
export type IptablesTable = (typeof IPTABLES_TABLES)[number];

/** The first rule of a built-in chain (or of DOCKER-USER). */
export type IptablesHook = { table: IptablesTable; chain: string; rule: string };
export type IptablesRules = {
  /** Chain name to its rules, by table. */
  chains: Record<IptablesTable, Map<string, string[]>>;
  hooks: IptablesHook[];
};
export type IptablesFeatures = {
  balancer: "nat" | "ipvs";
  /** Conntrack zones: without them a client's port used over two ingress nodes breaks one connection. */
  hasZones: boolean;
  /** A match by the hash of the client's address (xt_cluster); else the address's last bits decide. */
  hasCluster: boolean;
  /** A match by a packet's bytes (xt_u32), by which our VXLAN is told from other software's on the same port. */
  hasU32: boolean;
};

/** What our chains' names begin with; two, so that one back-end can take over from the other. */
export function chainPrefix(balancer: IptablesFeatures["balancer"]): string {
  return balancer === "ipvs" ? "SI-" : "SH-";
}

const hex = (value: number) => `0x${(value >>> 0).toString(16)}`;
const masked = (mark: number) => `${hex(mark)}/${hex(mark)}`;
const NEW = "-m conntrack --ctstate NEW";
/** The network's number: behind the IP header, 8 bytes of UDP and 4 of flags, and followed by a byte. */
const OWN_VXLAN = `0>>22&0x3C@12>>8=${hex(MESH_VNI)}:${hex(ENCRYPTED_VNI)}`;

/** Name of the chain that spreads a service address. */
function addressChain(own: string, family: Family, address: string): string {
  return `${own}V-${addressName(family, addressDigits(family, address))}`;
}

/** Name of the chain that spreads a published port. */
function portChain(own: string, port: FilterPlan["ports"][number]): string {
  return `${own}P-${port.protocol}-${port.publishedPort}`;
}

type VirtualIp = FilterPlan["virtualIps"][number];
type Port = FilterPlan["ports"][number];
type Network = FilterPlan["networks"][number];

/** What all parts of the rules go by. */
type Frame = {
  plan: FilterPlan;
  features: IptablesFeatures;
  /** The chains made so far: each part adds its own. */
  chains: Record<IptablesTable, Map<string, string[]>>;
  /** What our chains' names begin with. */
  own: string;
  /** Everything of the overlays, in as few blocks as it takes. */
  pools: string[];
  /** Matches both mesh devices, where there are two. */
  mesh: string;
};

/**
 * All chains of a plan. Equal plans give equal chains; an endpoint's change touches few of them.
 * `markOf`: the mark by which IPVS knows a service address; one without is not balanced.
 */
export function renderIptables(
  plan: FilterPlan,
  features: IptablesFeatures,
  markOf: (virtualIp: VirtualIp) => number | undefined = ({ address }) => ipvsAddressMark(address),
): IptablesRules {
  const { family } = plan;
  const none = () => new Map<string, string[]>();
  const chains = { raw: none(), mangle: none(), nat: none(), filter: none() };
  const frame: Frame = {
    plan,
    features,
    chains,
    own: chainPrefix(features.balancer),
    pools: mergeBlocks(family, plan.subnets),
    mesh: plan.encryptedPort === undefined ? MESH_DEVICE : `${MESH_DEVICE_PREFIX}+`,
  };
  // The tunnel itself is IPv4.
  if (family === "ipv4") addTunnel(frame);
  addSourceChecks(frame);
  addIngressMarks(frame);
  addIsolation(frame);
  addExits(frame);
  addPublishedPorts(frame);
  if (features.balancer === "ipvs") addIpvsMarks(frame, markOf);
  else addServiceAddresses(frame);
  if (family === "ipv4") addDnsRedirect(frame);
  addMasquerading(frame);
  addRefusals(frame);
  return { chains, hooks: iptablesHooks(features.balancer, family) };
}

/** The ports of the tunnels: the second one is for encrypted networks. */
function tunnelPorts({ dataPathPort, encryptedPort }: FilterPlan): number[] {
  return encryptedPort === undefined ? [dataPathPort] : [dataPathPort, encryptedPort];
}

/** Drops what goes by the encrypted tunnel in clear. So do the kernel's policies, unless somebody flushes them. */
function clearDropped({ encryptedPort }: FilterPlan, way: "in" | "out", match = ""): string[] {
  return encryptedPort === undefined
    ? []
    : [`-p udp -m udp --dport ${encryptedPort}${match} -m policy --dir ${way} --pol none -j DROP`];
}

/** Rules per bridge in 16 chains, by the first digit of its name. */
function perBridge(
  networks: readonly Network[],
  chains: Map<string, string[]>,
  root: string,
  flag: "-i" | "-o",
  rulesOf: (network: Network) => string[],
): string[] {
  const groups = new Map<string, string[]>();
  for (const network of [...networks].sort((a, b) => (a.bridge < b.bridge ? -1 : 1))) {
    const digit = network.bridge.slice(0, 3);
    groups.set(digit, [...(groups.get(digit) ?? []), ...rulesOf(network)]);
  }
  return [...groups].map(([digit, rules]) => {
    const chain = `${root}.${digit}`;
    chains.set(chain, rules);
    return `${flag} ${digit}+ -j ${chain}`;
  });
}

/** The tunnel's own packets: from peers only, and without conntrack. */
function addTunnel({ plan, features, chains: { raw }, own }: Frame): void {
  raw.set(`${own}VXLAN`, [
    // Anybody on the host's own network could name such an address.
    ...(plan.peers.some(({ address }) => isPassageAddress(address))
      ? PASSAGE_SUBNETS.map((subnet) => `-s ${subnet} ! -i ${PASSAGE_DEVICE} -j DROP`)
      : []),
    ...growAddressTree(
      raw,
      `${own}VX`,
      plan.family,
      plan.peers.map(({ address }) => ({ address, rules: [`-s ${address}/32 -g ${own}VX-OK`] })),
      "-s",
    ),
    features.hasU32 ? `-m u32 --u32 ${OWN_VXLAN} -j DROP` : "-j DROP",
  ]);
  raw.set(`${own}VX-OK`, ["-j CT --notrack", "-j ACCEPT"]);
  raw.set(`${own}OUT`, [
    ...clearDropped(plan, "out"),
    ...tunnelPorts(plan).map((port) => `-p udp -m udp --dport ${port} -j CT --notrack`),
    // The host's setting for all devices may ask for redirects, which would take clients past our translation.
    `-o ${BRIDGE_PATTERN} -p icmp -m icmp --icmp-type 5 -j DROP`,
  ]);
}

/** Before conntrack: who sends from where it may, and the zone of a client that came by another node. */
function addSourceChecks({ plan, features, chains: { raw }, own, pools, mesh }: Frame): void {
  const words = wordsOf(plan.family);
  raw.set(`${own}ZONE`, [
    ...pools.map((block) => `-s ${block} -j RETURN`),
    ...(features.hasZones
      ? markedMacs(plan.peers).map(
          ({ mac, index }) => `-m mac --mac-source ${mac} -j CT --zone-orig ${index}`,
        )
      : []),
  ]);
  const [unsourced, ...unsourcedToo] = words.unsourced;
  raw.set(`${own}PRE`, [
    ...(plan.family === "ipv4"
      ? [
          ...clearDropped(plan, "in", " -m addrtype --dst-type LOCAL"),
          ...tunnelPorts(plan).map(
            (port) => `-p udp -m udp --dport ${port} -m addrtype --dst-type LOCAL -j ${own}VXLAN`,
          ),
        ]
      : []),
    // What is not of the overlays leaves here: the host's own packets pass few rules.
    `! -i ${BRIDGE_PATTERN} -j RETURN`,
    `-d ${words.loopback} -j DROP`,
    `-i ${mesh} -g ${own}ZONE`,
    ...perBridge(plan.networks, raw, `${own}FROM`, "-i", ({ bridge, subnet }) => [
      `-i ${bridge} -s ${subnet} -j RETURN`,
      ...unsourcedToo.map((block) => `-i ${bridge} -s ${block} -j RETURN`),
      `-i ${bridge} ! -s ${unsourced} -j DROP`,
    ]),
  ]);
}

/** By which node a client came: its connection remembers it, and answers go back there. */
function addIngressMarks({ plan, features, chains: { mangle }, own, pools, mesh }: Frame): void {
  const node = hex(MARK_NODE_MASK);
  mangle.set(`${own}NODE`, [
    ...pools.map((block) => `-s ${block} -j RETURN`),
    ...markedMacs(plan.peers).map(
      ({ mac, index }) =>
        `-m mac --mac-source ${mac} -j CONNMARK --set-xmark ${hex(nodeMark(index))}/${node}`,
    ),
  ]);
  mangle.set(`${own}MESH`, [
    `-m conntrack --ctdir ORIGINAL -m connmark --mark 0x0/${node} -j ${own}NODE`,
  ]);
  mangle.set(`${own}PRE`, [
    `-i ${mesh} -g ${own}MESH`,
    // Whoever came in by this host did not ask for a task's address, and other software may have marked it.
    ...pools.map(
      (block) =>
        `-i ${BRIDGE_PATTERN} -m conntrack --ctorigdst ${block} --ctdir REPLY -m connmark ! --mark 0x0/${node} -j ${own}BACK`,
    ),
    ...internalGuard(plan, mangle, own),
    ...(features.balancer === "ipvs" ? [`${NEW} -j ${own}IPVS`] : []),
  ]);
  mangle.set(`${own}BACK`, [
    `-j CONNMARK --restore-mark --nfmask ${node} --ctmask ${node}`,
    `-j MARK --set-xmark ${masked(MARK_RETURN)}`,
    // Rules of other software may give packets the whole mark of their connection (WireGuard's: all of UDP).
    "-j ACCEPT",
  ]);
}

/** Keeps containers of internal networks from the host and its published ports, except for DNS and ping. */
function internalGuard(plan: FilterPlan, mangle: Map<string, string[]>, own: string): string[] {
  const { bits, icmp } = wordsOf(plan.family);
  const networks = plan.networks.filter(({ internal }) => internal);
  if (networks.length === 0) return [];
  const chain = `${own}INTERNAL`;
  mangle.set(
    chain,
    perBridge(networks, mangle, chain, "-i", ({ bridge, subnet, internal }) => {
      const toGateway = `-i ${bridge} -d ${internal?.gateway}/${bits}`;
      return [
        `${toGateway} -p udp -m udp --dport 53 -j RETURN`,
        `${toGateway} -p tcp -m tcp --dport 53 -j RETURN`,
        `${toGateway} -p ${icmp} -j RETURN`,
        `${toGateway} -j DROP`,
        // With IPVS, the network's VIPs are local addresses.
        `-i ${bridge} ! -d ${subnet} -j DROP`,
      ];
    }),
  );
  return [`-i ${BRIDGE_PATTERN} ${NEW} -m addrtype --dst-type LOCAL -j ${chain}`];
}

/** Who reaches whom: a network's own, published ports, and what was asked for from inside. */
function addIsolation({ plan, chains: { mangle }, own, pools, mesh }: Frame): void {
  const { family, networks } = plan;
  const host = `/${wordsOf(family).bits}`;
  const permit = `${own}PERMIT`;
  mangle.set(permit, [`-j MARK --set-xmark ${masked(MARK_PERMIT)}`, "-j ACCEPT"]);
  const inbound = growAddressTree(
    mangle,
    `${own}IN`,
    family,
    plan.publishedTasks.map(({ address, protocol, port }) => ({
      address,
      rules: [`-d ${address}${host} -p ${protocol} -m ${protocol} --dport ${port} -g ${permit}`],
    })),
  );
  mangle.set(`${own}INBOUND`, [
    ...inbound,
    ...mergeBlocks(family, plan.meshAddresses).map((block) => `-s ${block} -g ${permit}`),
  ]);
  // A port that the engine publishes on this host leads to another bridge. VIPs are in the pools.
  mangle.set(`${own}HOSTPORT`, [
    ...pools.map((block) => `-m conntrack --ctorigdst ${block} -j RETURN`),
    `-g ${permit}`,
  ]);
  const within =
    (flag: "-i" | "-o") =>
    ({ bridge, subnet, isOpen }: Network) =>
      isOpen ? [`${flag} ${bridge} -s ${subnet} -d ${subnet} -g ${permit}`] : [];
  mangle.set(`${own}FORWARD`, [
    `! -i ${BRIDGE_PATTERN} ! -o ${BRIDGE_PATTERN} -j RETURN`,
    // Nothing of an encrypted network in clear, and nothing in clear is taken for it.
    ...networks
      .filter((network) => network.isEncrypted)
      .flatMap(({ bridge }) => [
        `-i ${MESH_DEVICE} -o ${bridge} -j DROP`,
        `-i ${bridge} -o ${MESH_DEVICE} -j DROP`,
      ]),
    `-o ${mesh} -p tcp -m tcp --tcp-flags SYN,RST SYN -j TCPMSS --clamp-mss-to-pmtu`,
    `-m conntrack --ctstate RELATED,ESTABLISHED -g ${permit}`,
    // Who else filters here may know its own packets by their whole mark; DOCKER-USER lets in what is translated.
    `-m connmark --mark ${masked(MARK_PUBLISHED)} -m mark ! --mark 0x0 -j ACCEPT`,
    `-m connmark --mark ${masked(MARK_PUBLISHED)} -g ${permit}`,
    // Plain containers and outside clients reach only ports that the engine publishes (host mode).
    `! -i ${BRIDGE_PATTERN} -m conntrack --ctstate DNAT -j RETURN`,
    `! -i ${BRIDGE_PATTERN} -j DROP`,
    // Neighbour discovery on a bridge; no router forwards these.
    ...(family === "ipv4"
      ? []
      : [
          ...LINK_LOCAL_TARGETS.map((block) => `-i ${BRIDGE_PATTERN} -d ${block} -g ${permit}`),
          `-i ${BRIDGE_PATTERN} -s ${LINK_LOCAL_SOURCES} -g ${permit}`,
        ]),
    ...perBridge(networks, mangle, `${own}SAME-I`, "-i", within("-i")),
    ...perBridge(networks, mangle, `${own}SAME-O`, "-o", within("-o")),
    `-i ${mesh} -o ${BRIDGE_PATTERN} -j ${own}INBOUND`,
    `-i ${mesh} -j DROP`,
    ...networks.flatMap(({ bridge, internal }) => (internal ? [`-i ${bridge} -j DROP`] : [])),
    `! -o ${mesh} -m conntrack --ctstate DNAT -j ${own}HOSTPORT`,
    // Isolation; egress is for Docker's own rules.
    `-o ${BRIDGE_PATTERN} -j DROP`,
  ]);
}

/** On the way out: nothing of an encrypted network by another device, and no mark of ours any more. */
function addExits({ plan, features, chains: { mangle }, own }: Frame): void {
  const secretSubnets = plan.encryptedSubnets ?? [];
  if (secretSubnets.length > 0) {
    // Whatever route there is or lacks: not to the outside, and not by the other device.
    const encrypted = plan.networks.filter((network) => network.isEncrypted);
    const devices = ["lo", ENCRYPTED_DEVICE, ...encrypted.map(({ bridge }) => bridge)];
    mangle.set(`${own}SECRET`, [...devices.map((device) => `-o ${device} -j RETURN`), "-j DROP"]);
  }
  mangle.set(`${own}POST`, [
    ...secretSubnets.map((subnet) => `-d ${subnet} -j ${own}SECRET`),
    ...(features.balancer === "ipvs"
      ? [`-m mark --mark ${masked(IPVS_MARK)} -j MARK --set-xmark 0x0/0xffffffff`]
      : []),
    // VXLAN routes its outer packet by the same mark: it must end here, or packets go in circles.
    `-m mark --mark ${masked(MARK_RETURN)} -j MARK --set-xmark 0x0/${hex(RETURN_MASK)}`,
    `-m mark --mark ${masked(MARK_PERMIT)} -j MARK --set-xmark 0x0/${hex(MARK_PERMIT)}`,
  ]);
}

/** What leads to each service address behind which there are ready tasks. */
function addressTree(
  { plan, own }: Frame,
  chains: Map<string, string[]>,
  rulesOf: (virtualIp: VirtualIp) => string[],
): string[] {
  const live = plan.virtualIps.filter(({ targets }) => targets.length > 0);
  const entries = live.map((one) => ({ address: one.address, rules: rulesOf(one) }));
  return growAddressTree(chains, `${own}VIP`, plan.family, entries);
}

/** The same for published ports. */
function portTree(
  { plan, own }: Frame,
  chains: Map<string, string[]>,
  rulesOf: (port: Port) => string[],
): string[] {
  return ["tcp", "udp", "sctp"].flatMap((protocol) => {
    const live = plan.ports.filter((port) => port.protocol === protocol && port.targets.length > 0);
    if (live.length === 0) return [];
    const chain = `${own}PORT-${protocol}`;
    const entries = live.map((port) => ({ port: port.publishedPort, rules: rulesOf(port) }));
    chains.set(chain, growPortTree(chains, chain, protocol, entries));
    return [`-p ${protocol} -j ${chain}`];
  });
}

function portMatch({ protocol, publishedPort }: Port): string {
  return `-p ${protocol} -m ${protocol} --dport ${publishedPort}`;
}

/** From a published port to its tasks; with IPVS for the host's loopback only. */
function addPublishedPorts(frame: Frame): void {
  const { plan, features, chains, own } = frame;
  /** What the connection mark remembers of a published port's connection. */
  const publishedMark = ({ isSnat }: Port) => masked(MARK_PUBLISHED | (isSnat ? MARK_SNAT : 0));
  for (const port of plan.ports) {
    if (port.targets.length === 0) continue;
    chains.nat.set(portChain(own, port), [
      `-j CONNMARK --set-xmark ${publishedMark(port)}`,
      ...translate(plan, features, port),
    ]);
  }
  chains.nat.set(
    `${own}PORTS`,
    portTree(frame, chains.nat, (port) => [`${portMatch(port)} -g ${portChain(own, port)}`]),
  );
}

/**
 * To the chain of published ports. What is for an address of the overlays is never one: the only local ones are
 * gateways, where our DNS answers.
 */
function toPorts({ own, pools }: Frame): string[] {
  return [
    ...pools.map((block) => `-d ${block} -j RETURN`),
    `-m addrtype --dst-type LOCAL -j ${own}PORTS`,
  ];
}

/** From a service address to its tasks, by translation. */
function addServiceAddresses(frame: Frame): void {
  const { plan, features, own, mesh } = frame;
  const { nat } = frame.chains;
  const { family } = plan;
  const words = wordsOf(family);
  for (const { address, targets, hasAffinity } of plan.virtualIps) {
    if (targets.length === 0) continue;
    nat.set(
      addressChain(own, family, address),
      translate(plan, features, { targets, hasAffinity }),
    );
  }
  nat.set(
    `${own}VIPS`,
    addressTree(frame, nat, ({ address }) => [
      `-d ${address}/${words.bits} -g ${addressChain(own, family, address)}`,
    ]),
  );
  nat.set(`${own}PRE`, [
    // From the mesh comes only what another node has translated already.
    `-i ${mesh} -j RETURN`,
    `-i ${BRIDGE_PATTERN} -j ${own}VIPS`,
    ...toPorts(frame),
  ]);
  // Answers to ::1 would be answers from outside, which the kernel drops: refused at once instead.
  const notLoopback = family === "ipv4" ? [] : [`-d ${words.loopback} -j RETURN`];
  nat.set(`${own}OUT`, [...notLoopback, `-j ${own}VIPS`, ...toPorts(frame)]);
}

/** Marks by which IPVS balances new connections, to service addresses and published ports. */
function addIpvsMarks(frame: Frame, markOf: (virtualIp: VirtualIp) => number | undefined): void {
  const { plan, own } = frame;
  const { mangle, nat } = frame.chains;
  const isIpv4 = plan.family === "ipv4";
  const words = wordsOf(plan.family);
  const mark = (value: number) => `-j MARK --set-xmark ${hex(value)}/0xffffffff`;
  mangle.set(
    `${own}VIPS`,
    addressTree(frame, mangle, (virtualIp) => {
      const value = markOf(virtualIp);
      return value === undefined ? [] : [`-d ${virtualIp.address}/${words.bits} ${mark(value)}`];
    }),
  );
  mangle.set(
    `${own}PORTS`,
    portTree(frame, mangle, (port) => [
      ...(port.isSnat ? [`${portMatch(port)} -j CONNMARK --set-xmark ${masked(MARK_SNAT)}`] : []),
      `${portMatch(port)} ${mark(ipvsPortMark(port))}`,
    ]),
  );
  const choose = [
    ...toPorts(frame),
    `-m mark --mark ${masked(IPVS_MARK | IPVS_MARK_PORT)} -j CONNMARK --set-xmark ${masked(MARK_PUBLISHED)}`,
  ];
  // What IPVS sends on is not forwarded, so that isolation is decided here.
  mangle.set(`${own}IPVS`, [
    // What the host asks itself comes by here, too; it is not for others (family.ts: loopback).
    ...(isIpv4 ? [] : [`-d ${words.loopback} -j RETURN`]),
    ...perBridge(plan.networks, mangle, `${own}FROM`, "-i", ({ bridge, subnet }) => [
      `-i ${bridge} -d ${subnet} -j ${own}VIPS`,
    ]),
    ...choose,
  ]);
  mangle.set(`${own}HOST`, [`-j ${own}VIPS`, ...choose]);
  mangle.set(`${own}OUT`, [`-d ${words.loopback} -j RETURN`, `${NEW} -j ${own}HOST`]);
  // As in addServiceAddresses: nothing for ::1.
  nat.set(`${own}OUT`, isIpv4 ? [`-d ${words.loopback} -j ${own}PORTS`] : []);
}

/** Redirects port 53 of the gateways to the node's DNS server, ahead of any published port 53. */
function addDnsRedirect({ plan, chains: { nat }, own, mesh }: Frame): void {
  const protocols = ["udp", "tcp"];
  nat.set(
    `${own}DNS-TO`,
    protocols.map((protocol) => `-p ${protocol} -j DNAT --to-destination :${DNS_SERVER_PORT}`),
  );
  const gateways = plan.gateways.map((address) => ({
    address,
    rules: [`-d ${address}/32 -g ${own}DNS-TO`],
  }));
  nat.set(`${own}DNS`, growAddressTree(nat, `${own}GW`, plan.family, gateways));
  const queries = (match: string) =>
    protocols.map((protocol) => `${match}-p ${protocol} -m ${protocol} --dport 53 -j ${own}DNS`);
  nat.set(`${own}PRE`, [...queries(`! -i ${mesh} `), ...(nat.get(`${own}PRE`) ?? [])]);
  nat.set(`${own}OUT`, [...queries(""), ...(nat.get(`${own}OUT`) ?? [])]);
}

/** Whose source is not kept, since the answer would not come back this way. */
function addMasquerading({ plan, features, chains: { nat }, own, pools, mesh }: Frame): void {
  const { family } = plan;
  const words = wordsOf(family);
  const host = `/${words.bits}`;
  nat.set(`${own}SELF`, [
    ...(plan.isBeyondMarks ? [`-o ${mesh} -j MASQUERADE`] : []),
    `-m connmark --mark ${masked(MARK_SNAT)} -j MASQUERADE`,
    ...pools.map((block) => `-s ${block} -j MASQUERADE`),
    `-s ${words.loopback} -j MASQUERADE`,
    ...growAddressTree(
      nat,
      `${own}LOOP`,
      family,
      plan.selfLoops.map(({ node: from, task }) => ({
        address: task,
        rules: [`-s ${from}${host} -d ${task}${host} -j MASQUERADE`],
      })),
    ),
  ]);
  nat.set(
    `${own}HAIRPIN`,
    growAddressTree(
      nat,
      `${own}HP`,
      family,
      plan.localAddresses.map((address) => ({
        address,
        rules: [`-s ${address}${host} -d ${address}${host} -j MASQUERADE`],
      })),
    ),
  );
  const state = features.balancer === "ipvs" ? "NEW" : "DNAT";
  nat.set(`${own}POST`, [
    `-o ${BRIDGE_PATTERN} -j ${own}HAIRPIN`,
    `-m connmark --mark ${masked(MARK_PUBLISHED)} -j ${own}SELF`,
    // Without br_netfilter the answer of a task on the same node would bypass conntrack.
    ...(plan.hasBrNetfilter
      ? []
      : plan.networks.map(
          ({ bridge, subnet }) =>
            `-s ${subnet} -d ${subnet} -o ${bridge} -m conntrack --ctstate ${state} -j MASQUERADE`,
        )),
    // What stays on the host keeps its source.
    "-o lo -j RETURN",
    ...pools.map((block) => `-s ${block} ! -o ${BRIDGE_PATTERN} -j MASQUERADE`),
  ]);
}

/** Service addresses without a ready task refuse at once. */
function addRefusals({ plan, chains: { filter }, own }: Frame): void {
  const words = wordsOf(plan.family);
  const dead = plan.virtualIps.filter(({ targets }) => targets.length === 0);
  filter.set(
    `${own}REFUSE`,
    growAddressTree(
      filter,
      `${own}DEAD`,
      plan.family,
      dead.map(({ address }) => ({
        address,
        rules: [
          `-d ${address}/${words.bits} -p tcp -j REJECT --reject-with tcp-reset`,
          `-d ${address}/${words.bits} -j REJECT --reject-with ${words.iptables.reject}`,
        ],
      })),
    ),
  );
}

const USER_CHAIN = "DOCKER-USER";

/** The jumps to our chains: the same for every plan. */
export function iptablesHooks(
  balancer: IptablesFeatures["balancer"],
  family: Family,
): IptablesHook[] {
  const isIpvs = balancer === "ipvs";
  const own = chainPrefix(balancer);
  const refuse = `${NEW} -j ${own}REFUSE`;
  const hook = (table: IptablesTable, chain: string, rule: string) => ({ table, chain, rule });
  return [
    hook("raw", "PREROUTING", `-j ${own}PRE`),
    ...(family === "ipv4" ? [hook("raw", "OUTPUT", `-j ${own}OUT`)] : []),
    hook("mangle", "PREROUTING", `-j ${own}PRE`),
    hook("mangle", "FORWARD", `-j ${own}FORWARD`),
    hook("mangle", "POSTROUTING", `-j ${own}POST`),
    ...(isIpvs ? [hook("mangle", "OUTPUT", `-j ${own}OUT`)] : []),
    ...(isIpvs && family !== "ipv4" ? [] : [hook("nat", "PREROUTING", `-j ${own}PRE`)]),
    hook("nat", "OUTPUT", `-j ${own}OUT`),
    hook("nat", "POSTROUTING", `-j ${own}POST`),
    hook("filter", USER_CHAIN, refuse),
    hook("filter", "OUTPUT", refuse),
    ...(isIpvs ? [hook("filter", "INPUT", refuse)] : []),
  ];
}

/** Only the chains that spread one address or port, by which nothing else differs between plans. */
export function leafChains(rules: IptablesRules, own: string): IptablesRules {
  const nat = [...rules.chains.nat].filter(
    ([name]) => name.startsWith(`${own}V-`) || name.startsWith(`${own}P-`),
  );
  const none = () => new Map<string, string[]>();
  return {
    chains: { raw: none(), mangle: none(), nat: new Map(nat), filter: none() },
    hooks: rules.hooks,
  };
}

/** The chains of nat from which trees lead to the chains that spread one address or port. */
export function countingTrees(own: string): { roots: string[]; isLeaf(chain: string): boolean } {
  return {
    roots: [`${own}VIPS`, `${own}PORTS`],
    isLeaf: (chain) => chain.startsWith(`${own}V-`) || chain.startsWith(`${own}P-`),
  };
}

/**
 * New connections by the chain to which they went, out of what `iptables-save -c` prints of the table
 * nat: the chains that spread one address or port, counted where a tree leads to them.
 */
export function connectionCounts(saved: string, own: string): Map<string, number> {
  const counts = new Map<string, number>();
  // For example: [12:720] -A SH-VIP.a650000.16 -d 10.101.0.2/32 -g SH-V-a650002
  const leaf = new RegExp(`^\\[(\\d+):\\d+\\] -A ${own}\\S+ .*-g (${own}[VP]-\\S+)$`);
  for (const line of saved.split("\n")) {
    const [, packets, chain] = leaf.exec(line) ?? [];
    if (chain !== undefined) counts.set(chain, (counts.get(chain) ?? 0) + Number(packets));
  }
  return counts;
}

/** Counts by chain as counts by the plan's addresses and ports. */
export function facesOfChains(
  plan: FilterPlan,
  counts: ReadonlyMap<string, number>,
): { byAddress: Map<string, number>; byPort: Map<string, number> } {
  const own = chainPrefix("nat");
  const byAddress = plan.virtualIps.map(
    ({ address }) => [address, counts.get(addressChain(own, plan.family, address)) ?? 0] as const,
  );
  const byPort = plan.ports.map(
    (port) => [portFace(port), counts.get(portChain(own, port)) ?? 0] as const,
  );
  return { byAddress: new Map(byAddress), byPort: new Map(byPort) };
}

/** Our chains that are in the kernel, by table; their rules are not known. */
export type IptablesLeftovers = Record<IptablesTable, ReadonlySet<string>>;

/**
 * Input of `iptables-restore --noflush` that turns `before` into `after`, touching only the chains
 * that differ; empty when none does. Each table is one transaction. Without `before` every chain is
 * written anew, and what `leftovers` has beside them is removed.
 */
export function iptablesChangeText(
  before: IptablesRules | IptablesLeftovers,
  after: IptablesRules,
): string {
  const lines: string[] = [];
  for (const table of IPTABLES_TABLES) {
    const wanted = after.chains[table];
    const old = "hooks" in before ? before.chains[table] : undefined;
    const names = "hooks" in before ? [...before.chains[table].keys()] : [...before[table]];
    const changed = [...wanted].filter(([name, rules]) => !isSameText(old?.get(name), rules));
    const gone = names.filter((name) => !wanted.has(name));
    if (changed.length + gone.length === 0) continue;
    lines.push(`*${table}`);
    for (const [name] of changed) lines.push(`:${name} - [0:0]`);
    for (const [name, rules] of changed) {
      for (const rule of rules) lines.push(`-A ${name} ${rule}`);
    }
    for (const name of gone) lines.push(`-F ${name}`);
    for (const name of gone) lines.push(`-X ${name}`);
    lines.push("COMMIT");
  }
  return lines.length === 0 ? "" : `${lines.join("\n")}\n`;
}

function isSameText(a: string[] | undefined, b: string[]): boolean {
  return a !== undefined && a.length === b.length && a.every((rule, place) => rule === b[place]);
}

/** Lines of `iptables-save` that are ours: chains (without counters) and rules, jumps to them too. */
export function ownIptablesLines(output: string, prefix: string): string[] {
  const lines: string[] = [];
  let table = "";
  for (const line of output.split("\n")) {
    if (line.startsWith("*")) table = line.slice(1);
    else if (line.startsWith(`:${prefix}`)) lines.push(`${table} ${line.split(" ")[0]}`);
    else if (line.startsWith(`-A ${prefix}`)) lines.push(`${table} ${line}`);
  }
  return lines;
}

/** Names of our chains in what `iptables-save` prints. */
export function parseLeftovers(output: string, prefix: string): IptablesLeftovers {
  const found = {
    raw: new Set<string>(),
    mangle: new Set<string>(),
    nat: new Set<string>(),
    filter: new Set<string>(),
  };
  for (const line of ownIptablesLines(output, prefix)) {
    const [table, name] = line.split(" :");
    const isTable = (text: string | undefined): text is IptablesTable =>
      IPTABLES_TABLES.some((known) => known === text);
    if (isTable(table) && name !== undefined) found[table].add(name);
  }
  return found;
}

/**
 * Input of `iptables-restore --noflush` that makes each hook the first rule of its chain, once; empty
 * when all are. `saved` is what iptables-save prints. Others may have changed the chains since, so
 * old hooks are deleted by content, in the transaction that inserts the new one.
 */
export function hookChangeText(hooks: readonly IptablesHook[], saved: string): string {
  const lines: string[] = [];
  for (const { table, chain, rule } of hooks) {
    const listed = tableOf(saved, table);
    const prefix = `-A ${chain} `;
    const places = listed
      .filter((line) => line.startsWith(prefix))
      .flatMap((line, place) => (line.slice(prefix.length).trim() === rule ? [place] : []));
    if (places.length === 1 && places[0] === 0) continue;
    lines.push(`*${table}`);
    // The engine's chain, which may not be there yet; firewall.ts makes the jump to it.
    const isMissing = !listed.some((line) => line.startsWith(`:${chain} `));
    // A declaration (":chain") would flush the chain if somebody has created it since the listing.
    if (chain === USER_CHAIN && isMissing) lines.push(`-N ${chain}`);
    lines.push(...places.map(() => `-D ${chain} ${rule}`), `-I ${chain} 1 ${rule}`, "COMMIT");
  }
  return lines.length === 0 ? "" : `${lines.join("\n")}\n`;
}

/** How many hooks a text of `hookChangeText` mends. */
export function countHooks(text: string): number {
  return text.split("\n").filter((line) => line.startsWith("-I ")).length;
}

/** Input of `iptables-restore --noflush` that removes every jump to our chains from chains of others. */
export function hookRemovalText(saved: string, own: string): string {
  const lines: string[] = [];
  for (const table of IPTABLES_TABLES) {
    const jumps = tableOf(saved, table).filter(
      (line) =>
        line.startsWith("-A ") && !line.startsWith(`-A ${own}`) && line.includes(` -j ${own}`),
    );
    if (jumps.length === 0) continue;
    lines.push(`*${table}`, ...jumps.map((line) => line.replace("-A ", "-D ").trim()), "COMMIT");
  }
  return lines.length === 0 ? "" : `${lines.join("\n")}\n`;
}

/** The lines of one table in what iptables-save prints. */
function tableOf(saved: string, table: string): string[] {
  const lines = saved.split("\n");
  const start = lines.indexOf(`*${table}`);
  if (start < 0) return [];
  return lines.slice(start + 1, lines.indexOf("COMMIT", start));
}
