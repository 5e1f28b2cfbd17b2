/**
 * Renders the desired filtering and load-balancing state as iptables chains, without I/O. The rules mirror the nftables
 * rules, which `../kernel/render.ts` explains. They live in chains named `SH-…`, entered by one jump from each built-in
 * chain. IPv4 and IPv6 have the same chains (`../plan/family.ts`).
 *
 * iptables has no sets or maps, so addresses are looked up in trees of chains. Each chain has at most 16 rules, and an
 * IPv4 address takes four levels. A packet therefore passes tens of rules instead of thousands, a service update
 * rewrites one or two small chains, and ipset is not needed.
 *
 * With `balancer: "ipvs"`, the chains mark new connections for IPVS instead of applying DNAT. Connections to
 * 127.0.0.0/8 still use DNAT, because IPVS does not send them off the host.
 *
 * A service's connection count is the packet counter of the rule that jumps to its chain. That rule is not rewritten
 * when the service's tasks change.
 */
import { portFrontend } from "./connections.ts";
import {
  addressDigits,
  LINK_LOCAL_SOURCES,
  LINK_LOCAL_TARGETS,
  mergeBlocks,
  syntaxOf,
} from "../plan/family.ts";
import {
  DNS_SERVER_PORT,
  ENCRYPTED_DEVICE,
  ENCRYPTED_VNI,
  IPVS_MARK,
  IPVS_MARK_PORT,
  ipvsAddressMark,
  ipvsPortMark,
  isNatTunnelAddress,
  MARK_NODE_MASK,
  MARK_PERMIT,
  MARK_PUBLISHED,
  MARK_RETURN,
  MARK_SNAT,
  MESH_DEVICE,
  MESH_DEVICE_PREFIX,
  MESH_VNI,
  nodeMark,
  NAT_TUNNEL_DEVICE,
  NAT_TUNNEL_SUBNETS,
  RETURN_MASK,
} from "../plan/names.ts";
import { type Family, type FilterPlan, markedMacs } from "../plan/plan.ts";
import { BRIDGE_PATTERN } from "../kernel/render.ts";
import { dnatRules } from "./iptables-spread.ts";
import { addressName, buildAddressTree, buildPortTree } from "./iptables-tree.ts";

export const IPTABLES_TABLES = ["raw", "mangle", "nat", "filter"] as const;
export type IptablesTable = (typeof IPTABLES_TABLES)[number];

/**
 * A rule that jumps into one of shoal's chains. It must be the first rule of `chain`, which is a built-in chain or
 * DOCKER-USER.
 */
export type IptablesHook = { table: IptablesTable; chain: string; rule: string };
export type IptablesRules = {
  /** For each table, a map from chain name to the chain's rules. */
  chains: Record<IptablesTable, Map<string, string[]>>;
  hooks: IptablesHook[];
};
export type IptablesFeatures = {
  balancer: "nat" | "ipvs";
  /**
   * True if the kernel supports conntrack zones. Without zones, a client that connects through two different nodes from
   * the same source port loses one of the connections.
   */
  hasZones: boolean;
  /**
   * True if the kernel has xt_cluster, which matches on a hash of the source address. Without it, client affinity
   * selects a task by the low bits of the address.
   */
  hasCluster: boolean;
  /**
   * True if the kernel has xt_u32, which is needed to tell shoal's VXLAN packets from other VXLAN traffic on the same
   * port.
   */
  hasU32: boolean;
};

/**
 * Returns the name prefix of shoal's chains. The iptables and IPVS backends use different prefixes, so that their
 * chains can coexist during a switch.
 */
export function chainPrefix(balancer: IptablesFeatures["balancer"]): string {
  return balancer === "ipvs" ? "SI-" : "SH-";
}

const hex = (value: number) => `0x${(value >>> 0).toString(16)}`;
const masked = (mark: number) => `${hex(mark)}/${hex(mark)}`;
const NEW = "-m conntrack --ctstate NEW";
/**
 * An iptables u32 match for VXLAN packets with one of shoal's network identifiers (VNIs). The 24-bit VNI follows the IP
 * header, 8 bytes of UDP header and 4 bytes of VXLAN flags.
 */
const OWN_VXLAN = `0>>22&0x3C@12>>8=${hex(MESH_VNI)}:${hex(ENCRYPTED_VNI)}`;

/** Returns the name of the chain that load-balances a virtual IP. */
function addressChain(ownPrefix: string, family: Family, address: string): string {
  return `${ownPrefix}V-${addressName(family, addressDigits(family, address))}`;
}

/** Returns the name of the chain that load-balances a published port. */
function portChain(ownPrefix: string, port: FilterPlan["ports"][number]): string {
  return `${ownPrefix}P-${port.protocol}-${port.publishedPort}`;
}

type VirtualIp = FilterPlan["virtualIps"][number];
type Port = FilterPlan["ports"][number];
type Network = FilterPlan["networks"][number];

/** The context shared by the functions that add rules. */
type RuleContext = {
  plan: FilterPlan;
  features: IptablesFeatures;
  /** The chains rendered so far, by table. Each rule-building function adds its chains here. */
  chains: Record<IptablesTable, Map<string, string[]>>;
  /** The prefix of shoal's chain names. */
  ownPrefix: string;
  /** The overlay subnets, merged into as few CIDR blocks as possible. */
  pools: string[];
  /** An interface pattern that matches the VXLAN device and, if present, the encrypted VXLAN device. */
  mesh: string;
};

/**
 * Renders all iptables chains for the desired state in `plan`. The output is deterministic. `markOf` returns the IPVS
 * firewall mark of a virtual IP; a virtual IP without a mark is not load-balanced.
 */
export function renderIptables(
  plan: FilterPlan,
  features: IptablesFeatures,
  markOf: (virtualIp: VirtualIp) => number | undefined = ({ address }) => ipvsAddressMark(address),
): IptablesRules {
  const { family } = plan;
  const none = () => new Map<string, string[]>();
  const chains = { raw: none(), mangle: none(), nat: none(), filter: none() };
  const context: RuleContext = {
    plan,
    features,
    chains,
    ownPrefix: chainPrefix(features.balancer),
    pools: mergeBlocks(family, plan.subnets),
    mesh: plan.encryptedPort === undefined ? MESH_DEVICE : `${MESH_DEVICE_PREFIX}+`,
  };
  // Only the IPv4 rules need to protect the VXLAN port, because nodes always exchange VXLAN packets over IPv4.
  if (family === "ipv4") addTunnel(context);
  addSourceChecks(context);
  addIngressMarks(context);
  addIsolation(context);
  addPostrouting(context);
  addPublishedPorts(context);
  if (features.balancer === "ipvs") addIpvsMarks(context, markOf);
  else addVirtualIps(context);
  if (family === "ipv4") addDnsRedirect(context);
  addMasquerading(context);
  addRejectRules(context);
  return { chains, hooks: iptablesHooks(features.balancer, family) };
}

/** Returns the VXLAN UDP ports. The second is for encrypted networks. */
function tunnelPorts({ dataPathPort, encryptedPort }: FilterPlan): number[] {
  return encryptedPort === undefined ? [dataPathPort] : [dataPathPort, encryptedPort];
}

/**
 * Returns the rule that drops unencrypted packets on the VXLAN port of encrypted networks. It is a second line of
 * defence in case the IPsec policies are flushed.
 */
function dropPlaintextRules(
  { encryptedPort }: FilterPlan,
  direction: "in" | "out",
  match = "",
): string[] {
  return encryptedPort === undefined
    ? []
    : [
        `-p udp -m udp --dport ${encryptedPort}${match} -m policy --dir ${direction} --pol none -j DROP`,
      ];
}

/** Distributes per-bridge rules over up to 16 chains, by the first hex digit of the bridge name. */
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

/** Accepts VXLAN packets only from peers, and exempts them from connection tracking. */
function addTunnel({ plan, features, chains: { raw }, ownPrefix }: RuleContext): void {
  raw.set(`${ownPrefix}VXLAN`, [
    // Peers behind NAT have placeholder addresses, which are valid only on the NAT tunnel's tun device. On any other
    // interface such a source address is spoofed.
    ...(plan.peers.some(({ address }) => isNatTunnelAddress(address))
      ? NAT_TUNNEL_SUBNETS.map((subnet) => `-s ${subnet} ! -i ${NAT_TUNNEL_DEVICE} -j DROP`)
      : []),
    ...buildAddressTree(
      raw,
      `${ownPrefix}VX`,
      plan.family,
      plan.peers.map(({ address }) => ({
        address,
        rules: [`-s ${address}/32 -g ${ownPrefix}VX-OK`],
      })),
      "-s",
    ),
    features.hasU32 ? `-m u32 --u32 ${OWN_VXLAN} -j DROP` : "-j DROP",
  ]);
  raw.set(`${ownPrefix}VX-OK`, ["-j CT --notrack", "-j ACCEPT"]);
  raw.set(`${ownPrefix}OUT`, [
    ...dropPlaintextRules(plan, "out"),
    ...tunnelPorts(plan).map((port) => `-p udp -m udp --dport ${port} -j CT --notrack`),
    // Drop outgoing ICMP redirects, because they would make clients bypass the load balancer. The kernel sends them if
    // the host-wide sysctl enables them.
    `-o ${BRIDGE_PATTERN} -p icmp -m icmp --icmp-type 5 -j DROP`,
  ]);
}

/**
 * Adds the rules that run before conntrack. They drop packets with spoofed source addresses. They also put connections
 * from external clients into conntrack zones, one zone for each node at which such connections enter the cluster.
 */
function addSourceChecks({
  plan,
  features,
  chains: { raw },
  ownPrefix,
  pools,
  mesh,
}: RuleContext): void {
  const syntax = syntaxOf(plan.family);
  raw.set(`${ownPrefix}ZONE`, [
    ...pools.map((block) => `-s ${block} -j RETURN`),
    ...(features.hasZones
      ? markedMacs(plan.peers).map(
          ({ mac, index }) => `-m mac --mac-source ${mac} -j CT --zone-orig ${index}`,
        )
      : []),
  ]);
  const [unsourced, ...unsourcedToo] = syntax.unsourced;
  raw.set(`${ownPrefix}PRE`, [
    ...(plan.family === "ipv4"
      ? [
          ...dropPlaintextRules(plan, "in", " -m addrtype --dst-type LOCAL"),
          ...tunnelPorts(plan).map(
            (port) =>
              `-p udp -m udp --dport ${port} -m addrtype --dst-type LOCAL -j ${ownPrefix}VXLAN`,
          ),
        ]
      : []),
    // Return early for traffic that is not from an overlay, so that the host's own packets pass few rules.
    `! -i ${BRIDGE_PATTERN} -j RETURN`,
    `-d ${syntax.loopback} -j DROP`,
    `-i ${mesh} -g ${ownPrefix}ZONE`,
    ...perBridge(plan.networks, raw, `${ownPrefix}FROM`, "-i", ({ bridge, subnet }) => [
      `-i ${bridge} -s ${subnet} -j RETURN`,
      ...unsourcedToo.map((block) => `-i ${bridge} -s ${block} -j RETURN`),
      `-i ${bridge} ! -s ${unsourced} -j DROP`,
    ]),
  ]);
}

/**
 * Adds the rules that store the ingress node (the node that an external client connected to) in the connection mark, so
 * that replies are routed back through that node.
 */
function addIngressMarks({
  plan,
  features,
  chains: { mangle },
  ownPrefix,
  pools,
  mesh,
}: RuleContext): void {
  const node = hex(MARK_NODE_MASK);
  mangle.set(`${ownPrefix}NODE`, [
    ...pools.map((block) => `-s ${block} -j RETURN`),
    ...markedMacs(plan.peers).map(
      ({ mac, index }) =>
        `-m mac --mac-source ${mac} -j CONNMARK --set-xmark ${hex(nodeMark(index))}/${node}`,
    ),
  ]);
  mangle.set(`${ownPrefix}MESH`, [
    `-m conntrack --ctdir ORIGINAL -m connmark --mark 0x0/${node} -j ${ownPrefix}NODE`,
  ]);
  mangle.set(`${ownPrefix}PRE`, [
    `-i ${mesh} -g ${ownPrefix}MESH`,
    // Route a reply back by its connection mark only if another node forwarded the connection to a local task. The
    // original destination is then an overlay address. On other connections, the same mark bits may belong to other
    // software.
    ...pools.map(
      (block) =>
        `-i ${BRIDGE_PATTERN} -m conntrack --ctorigdst ${block} --ctdir REPLY -m connmark ! --mark 0x0/${node} -j ${ownPrefix}BACK`,
    ),
    ...internalGuard(plan, mangle, ownPrefix),
    ...(features.balancer === "ipvs" ? [`${NEW} -j ${ownPrefix}IPVS`] : []),
  ]);
  mangle.set(`${ownPrefix}BACK`, [
    `-j CONNMARK --restore-mark --nfmask ${node} --ctmask ${node}`,
    `-j MARK --set-xmark ${masked(MARK_RETURN)}`,
    // End the chain with ACCEPT, so that later rules of other software cannot overwrite the packet mark. WireGuard, for
    // example, copies the whole connection mark to every UDP packet.
    "-j ACCEPT",
  ]);
}

/**
 * Blocks traffic from containers on internal networks to the host and its published ports. DNS and ping are allowed.
 */
function internalGuard(
  plan: FilterPlan,
  mangle: Map<string, string[]>,
  ownPrefix: string,
): string[] {
  const { bits, icmp } = syntaxOf(plan.family);
  const networks = plan.networks.filter(({ internal }) => internal);
  if (networks.length === 0) return [];
  const chain = `${ownPrefix}INTERNAL`;
  mangle.set(
    chain,
    perBridge(networks, mangle, chain, "-i", ({ bridge, subnet, internal }) => {
      const toGateway = `-i ${bridge} -d ${internal?.gateway}/${bits}`;
      return [
        `${toGateway} -p udp -m udp --dport 53 -j RETURN`,
        `${toGateway} -p tcp -m tcp --dport 53 -j RETURN`,
        `${toGateway} -p ${icmp} -j RETURN`,
        `${toGateway} -j DROP`,
        // Drop packets to all other local addresses, except those in the network's own subnet: with IPVS, the network's
        // virtual IPs are local addresses.
        `-i ${bridge} ! -d ${subnet} -j DROP`,
      ];
    }),
  );
  return [`-i ${BRIDGE_PATTERN} ${NEW} -m addrtype --dst-type LOCAL -j ${chain}`];
}

/** Isolates networks. It permits traffic within a network, traffic to published ports, and established connections. */
function addIsolation({ plan, chains: { mangle }, ownPrefix, pools, mesh }: RuleContext): void {
  const { family, networks } = plan;
  const host = `/${syntaxOf(family).bits}`;
  const permit = `${ownPrefix}PERMIT`;
  mangle.set(permit, [`-j MARK --set-xmark ${masked(MARK_PERMIT)}`, "-j ACCEPT"]);
  const inbound = buildAddressTree(
    mangle,
    `${ownPrefix}IN`,
    family,
    plan.publishedTasks.map(({ address, protocol, port }) => ({
      address,
      rules: [`-d ${address}${host} -p ${protocol} -m ${protocol} --dport ${port} -g ${permit}`],
    })),
  );
  mangle.set(`${ownPrefix}INBOUND`, [
    ...inbound,
    ...mergeBlocks(family, plan.meshAddresses).map((block) => `-s ${block} -g ${permit}`),
  ]);
  // Permit connections to ports that Docker itself publishes on this host. Docker's DNAT sends them to a container on
  // another bridge. Exclude connections whose original destination is an overlay address, such as a virtual IP.
  mangle.set(`${ownPrefix}HOSTPORT`, [
    ...pools.map((block) => `-m conntrack --ctorigdst ${block} -j RETURN`),
    `-g ${permit}`,
  ]);
  const within =
    (flag: "-i" | "-o") =>
    ({ bridge, subnet, isOpen }: Network) =>
      isOpen ? [`${flag} ${bridge} -s ${subnet} -d ${subnet} -g ${permit}`] : [];
  mangle.set(`${ownPrefix}FORWARD`, [
    `! -i ${BRIDGE_PATTERN} ! -o ${BRIDGE_PATTERN} -j RETURN`,
    // Keep encrypted networks off the plaintext VXLAN device, in both directions.
    ...networks
      .filter((network) => network.isEncrypted)
      .flatMap(({ bridge }) => [
        `-i ${MESH_DEVICE} -o ${bridge} -j DROP`,
        `-i ${bridge} -o ${MESH_DEVICE} -j DROP`,
      ]),
    `-o ${mesh} -p tcp -m tcp --tcp-flags SYN,RST SYN -j TCPMSS --clamp-mss-to-pmtu`,
    `-m conntrack --ctstate RELATED,ESTABLISHED -g ${permit}`,
    // If other software has marked a packet to a published port, accept it without changing its mark, because that
    // software may match on the whole mark. Such a packet lacks shoal's "permit" bit, so a rule in DOCKER-USER accepts
    // it by its DNAT state instead.
    `-m connmark --mark ${masked(MARK_PUBLISHED)} -m mark ! --mark 0x0 -j ACCEPT`,
    `-m connmark --mark ${masked(MARK_PUBLISHED)} -g ${permit}`,
    // Apart from the service ports permitted above, traffic from outside the overlay networks may reach only ports that
    // Docker itself publishes (host mode).
    `! -i ${BRIDGE_PATTERN} -m conntrack --ctstate DNAT -j RETURN`,
    `! -i ${BRIDGE_PATTERN} -j DROP`,
    // Permit link-local traffic such as neighbour discovery, which never leaves the bridge.
    ...(family === "ipv4"
      ? []
      : [
          ...LINK_LOCAL_TARGETS.map((block) => `-i ${BRIDGE_PATTERN} -d ${block} -g ${permit}`),
          `-i ${BRIDGE_PATTERN} -s ${LINK_LOCAL_SOURCES} -g ${permit}`,
        ]),
    ...perBridge(networks, mangle, `${ownPrefix}SAME-I`, "-i", within("-i")),
    ...perBridge(networks, mangle, `${ownPrefix}SAME-O`, "-o", within("-o")),
    `-i ${mesh} -o ${BRIDGE_PATTERN} -j ${ownPrefix}INBOUND`,
    `-i ${mesh} -j DROP`,
    ...networks.flatMap(({ bridge, internal }) => (internal ? [`-i ${bridge} -j DROP`] : [])),
    `! -o ${mesh} -m conntrack --ctstate DNAT -j ${ownPrefix}HOSTPORT`,
    // Drop traffic between networks. Outbound traffic is left to Docker's rules.
    `-o ${BRIDGE_PATTERN} -j DROP`,
  ]);
}

/**
 * Adds the postrouting rules. They stop traffic for encrypted networks from leaving through an unencrypted interface,
 * and clear shoal's packet marks.
 */
function addPostrouting({ plan, features, chains: { mangle }, ownPrefix }: RuleContext): void {
  const encryptedSubnets = plan.encryptedSubnets ?? [];
  if (encryptedSubnets.length > 0) {
    // Even with a wrong or missing route, traffic for an encrypted subnet must not leave in plaintext.
    const encrypted = plan.networks.filter((network) => network.isEncrypted);
    const devices = ["lo", ENCRYPTED_DEVICE, ...encrypted.map(({ bridge }) => bridge)];
    mangle.set(`${ownPrefix}SECRET`, [
      ...devices.map((device) => `-o ${device} -j RETURN`),
      "-j DROP",
    ]);
  }
  mangle.set(`${ownPrefix}POST`, [
    ...encryptedSubnets.map((subnet) => `-d ${subnet} -j ${ownPrefix}SECRET`),
    ...(features.balancer === "ipvs"
      ? [`-m mark --mark ${masked(IPVS_MARK)} -j MARK --set-xmark 0x0/0xffffffff`]
      : []),
    // Clear the mark that routes replies back to the node that the client connected to. The outer VXLAN packet would
    // inherit the mark and be routed into the tunnel again.
    `-m mark --mark ${masked(MARK_RETURN)} -j MARK --set-xmark 0x0/${hex(RETURN_MASK)}`,
    `-m mark --mark ${masked(MARK_PERMIT)} -j MARK --set-xmark 0x0/${hex(MARK_PERMIT)}`,
  ]);
}

/**
 * Builds a tree of iptables chains that selects rules by destination address. It covers every virtual IP that has ready
 * tasks.
 */
function addressTree(
  { plan, ownPrefix }: RuleContext,
  chains: Map<string, string[]>,
  rulesOf: (virtualIp: VirtualIp) => string[],
): string[] {
  const withTargets = plan.virtualIps.filter(({ targets }) => targets.length > 0);
  const entries = withTargets.map((virtualIp) => ({
    address: virtualIp.address,
    rules: rulesOf(virtualIp),
  }));
  return buildAddressTree(chains, `${ownPrefix}VIP`, plan.family, entries);
}

/** Builds the tree of chains that dispatches to each published port with ready tasks. */
function portTree(
  { plan, ownPrefix }: RuleContext,
  chains: Map<string, string[]>,
  rulesOf: (port: Port) => string[],
): string[] {
  return ["tcp", "udp", "sctp"].flatMap((protocol) => {
    const withTargets = plan.ports.filter(
      (port) => port.protocol === protocol && port.targets.length > 0,
    );
    if (withTargets.length === 0) return [];
    const chain = `${ownPrefix}PORT-${protocol}`;
    const entries = withTargets.map((port) => ({ port: port.publishedPort, rules: rulesOf(port) }));
    chains.set(chain, buildPortTree(chains, chain, protocol, entries));
    return [`-p ${protocol} -j ${chain}`];
  });
}

function portMatch({ protocol, publishedPort }: Port): string {
  return `-p ${protocol} -m ${protocol} --dport ${publishedPort}`;
}

/** Adds DNAT from published ports to tasks. With IPVS, these chains handle only loopback connections. */
function addPublishedPorts(context: RuleContext): void {
  const { plan, features, chains, ownPrefix } = context;
  /** Returns the connection mark for a connection to a published port. */
  const publishedMark = ({ isSnat }: Port) => masked(MARK_PUBLISHED | (isSnat ? MARK_SNAT : 0));
  for (const port of plan.ports) {
    if (port.targets.length === 0) continue;
    chains.nat.set(portChain(ownPrefix, port), [
      `-j CONNMARK --set-xmark ${publishedMark(port)}`,
      ...dnatRules(plan, features, port),
    ]);
  }
  chains.nat.set(
    `${ownPrefix}PORTS`,
    portTree(context, chains.nat, (port) => [
      `${portMatch(port)} -g ${portChain(ownPrefix, port)}`,
    ]),
  );
}

/**
 * Returns the rules that send traffic for the host's own addresses to the published-ports chain. Overlay addresses are
 * excluded, because the host's only overlay addresses are the bridge gateways, which serve DNS.
 */
function toPorts({ ownPrefix, pools }: RuleContext): string[] {
  return [
    ...pools.map((block) => `-d ${block} -j RETURN`),
    `-m addrtype --dst-type LOCAL -j ${ownPrefix}PORTS`,
  ];
}

/** Adds DNAT from virtual IPs to tasks. */
function addVirtualIps(context: RuleContext): void {
  const { plan, features, ownPrefix, mesh } = context;
  const { nat } = context.chains;
  const { family } = plan;
  const syntax = syntaxOf(family);
  for (const { address, targets, hasAffinity } of plan.virtualIps) {
    if (targets.length === 0) continue;
    nat.set(
      addressChain(ownPrefix, family, address),
      dnatRules(plan, features, { targets, hasAffinity }),
    );
  }
  nat.set(
    `${ownPrefix}VIPS`,
    addressTree(context, nat, ({ address }) => [
      `-d ${address}/${syntax.bits} -g ${addressChain(ownPrefix, family, address)}`,
    ]),
  );
  nat.set(`${ownPrefix}PRE`, [
    // The sending node has already applied DNAT to packets that arrive through the tunnel.
    `-i ${mesh} -j RETURN`,
    `-i ${BRIDGE_PATTERN} -j ${ownPrefix}VIPS`,
    ...toPorts(context),
  ]);
  // Do not apply DNAT to connections to ::1, so that they are refused immediately. With DNAT they would hang, because
  // the kernel drops replies to ::1 that arrive from another interface.
  const notLoopback = family === "ipv4" ? [] : [`-d ${syntax.loopback} -j RETURN`];
  nat.set(`${ownPrefix}OUT`, [...notLoopback, `-j ${ownPrefix}VIPS`, ...toPorts(context)]);
}

/** Marks new connections to virtual IPs and published ports for IPVS. */
function addIpvsMarks(
  context: RuleContext,
  markOf: (virtualIp: VirtualIp) => number | undefined,
): void {
  const { plan, ownPrefix } = context;
  const { mangle, nat } = context.chains;
  const isIpv4 = plan.family === "ipv4";
  const syntax = syntaxOf(plan.family);
  const mark = (value: number) => `-j MARK --set-xmark ${hex(value)}/0xffffffff`;
  mangle.set(
    `${ownPrefix}VIPS`,
    addressTree(context, mangle, (virtualIp) => {
      const value = markOf(virtualIp);
      return value === undefined ? [] : [`-d ${virtualIp.address}/${syntax.bits} ${mark(value)}`];
    }),
  );
  mangle.set(
    `${ownPrefix}PORTS`,
    portTree(context, mangle, (port) => [
      ...(port.isSnat ? [`${portMatch(port)} -j CONNMARK --set-xmark ${masked(MARK_SNAT)}`] : []),
      `${portMatch(port)} ${mark(ipvsPortMark(port))}`,
    ]),
  );
  const choose = [
    ...toPorts(context),
    `-m mark --mark ${masked(IPVS_MARK | IPVS_MARK_PORT)} -j CONNMARK --set-xmark ${masked(MARK_PUBLISHED)}`,
  ];
  // IPVS traffic bypasses the FORWARD chain, so network isolation is enforced here.
  mangle.set(`${ownPrefix}IPVS`, [
    // Do not load-balance connections to ::1. The host's loopback connections also pass through this chain, and must
    // not be sent to other nodes.
    ...(isIpv4 ? [] : [`-d ${syntax.loopback} -j RETURN`]),
    ...perBridge(plan.networks, mangle, `${ownPrefix}FROM`, "-i", ({ bridge, subnet }) => [
      `-i ${bridge} -d ${subnet} -j ${ownPrefix}VIPS`,
    ]),
    ...choose,
  ]);
  mangle.set(`${ownPrefix}HOST`, [`-j ${ownPrefix}VIPS`, ...choose]);
  mangle.set(`${ownPrefix}OUT`, [`-d ${syntax.loopback} -j RETURN`, `${NEW} -j ${ownPrefix}HOST`]);
  // Only IPv4 loopback connections get DNAT. Connections to ::1 would hang, because the kernel drops replies to ::1
  // that arrive from another interface.
  nat.set(`${ownPrefix}OUT`, isIpv4 ? [`-d ${syntax.loopback} -j ${ownPrefix}PORTS`] : []);
}

/**
 * Redirects port 53 of the overlay gateway addresses to the node's DNS server. These rules come first, so that a
 * service that publishes port 53 does not receive the queries.
 */
function addDnsRedirect({ plan, chains: { nat }, ownPrefix, mesh }: RuleContext): void {
  const protocols = ["udp", "tcp"];
  nat.set(
    `${ownPrefix}DNS-TO`,
    protocols.map((protocol) => `-p ${protocol} -j DNAT --to-destination :${DNS_SERVER_PORT}`),
  );
  const gateways = plan.gateways.map((address) => ({
    address,
    rules: [`-d ${address}/32 -g ${ownPrefix}DNS-TO`],
  }));
  nat.set(`${ownPrefix}DNS`, buildAddressTree(nat, `${ownPrefix}GW`, plan.family, gateways));
  const queries = (match: string) =>
    protocols.map(
      (protocol) => `${match}-p ${protocol} -m ${protocol} --dport 53 -j ${ownPrefix}DNS`,
    );
  nat.set(`${ownPrefix}PRE`, [...queries(`! -i ${mesh} `), ...(nat.get(`${ownPrefix}PRE`) ?? [])]);
  nat.set(`${ownPrefix}OUT`, [...queries(""), ...(nat.get(`${ownPrefix}OUT`) ?? [])]);
}

/** Masquerades connections whose replies would otherwise not return through this node's conntrack. */
function addMasquerading({
  plan,
  features,
  chains: { nat },
  ownPrefix,
  pools,
  mesh,
}: RuleContext): void {
  const { family } = plan;
  const syntax = syntaxOf(family);
  const host = `/${syntax.bits}`;
  nat.set(`${ownPrefix}SELF`, [
    ...(plan.isBeyondMarks ? [`-o ${mesh} -j MASQUERADE`] : []),
    `-m connmark --mark ${masked(MARK_SNAT)} -j MASQUERADE`,
    ...pools.map((block) => `-s ${block} -j MASQUERADE`),
    `-s ${syntax.loopback} -j MASQUERADE`,
    ...buildAddressTree(
      nat,
      `${ownPrefix}LOOP`,
      family,
      plan.selfLoops.map(({ node: from, task }) => ({
        address: task,
        rules: [`-s ${from}${host} -d ${task}${host} -j MASQUERADE`],
      })),
    ),
  ]);
  nat.set(
    `${ownPrefix}HAIRPIN`,
    buildAddressTree(
      nat,
      `${ownPrefix}HP`,
      family,
      plan.localAddresses.map((address) => ({
        address,
        rules: [`-s ${address}${host} -d ${address}${host} -j MASQUERADE`],
      })),
    ),
  );
  const state = features.balancer === "ipvs" ? "NEW" : "DNAT";
  nat.set(`${ownPrefix}POST`, [
    `-o ${BRIDGE_PATTERN} -j ${ownPrefix}HAIRPIN`,
    `-m connmark --mark ${masked(MARK_PUBLISHED)} -j ${ownPrefix}SELF`,
    // Without br_netfilter, replies from a task on the same bridge would bypass conntrack and keep the task's address
    // instead of the virtual IP. Masquerading forces them back through the host.
    ...(plan.hasBrNetfilter
      ? []
      : plan.networks.map(
          ({ bridge, subnet }) =>
            `-s ${subnet} -d ${subnet} -o ${bridge} -m conntrack --ctstate ${state} -j MASQUERADE`,
        )),
    // Traffic that stays on the host keeps its source address.
    "-o lo -j RETURN",
    ...pools.map((block) => `-s ${block} ! -o ${BRIDGE_PATTERN} -j MASQUERADE`),
  ]);
}

/** Rejects connections to virtual IPs that have no ready task. */
function addRejectRules({ plan, chains: { filter }, ownPrefix }: RuleContext): void {
  const syntax = syntaxOf(plan.family);
  const withoutTargets = plan.virtualIps.filter(({ targets }) => targets.length === 0);
  filter.set(
    `${ownPrefix}REFUSE`,
    buildAddressTree(
      filter,
      `${ownPrefix}DEAD`,
      plan.family,
      withoutTargets.map(({ address }) => ({
        address,
        rules: [
          `-d ${address}/${syntax.bits} -p tcp -j REJECT --reject-with tcp-reset`,
          `-d ${address}/${syntax.bits} -j REJECT --reject-with ${syntax.iptables.reject}`,
        ],
      })),
    ),
  );
}

const USER_CHAIN = "DOCKER-USER";

/**
 * Returns the jumps from the built-in chains and DOCKER-USER into shoal's chains. They are the same whichever services
 * exist.
 */
export function iptablesHooks(
  balancer: IptablesFeatures["balancer"],
  family: Family,
): IptablesHook[] {
  const isIpvs = balancer === "ipvs";
  const ownPrefix = chainPrefix(balancer);
  const refuse = `${NEW} -j ${ownPrefix}REFUSE`;
  const hook = (table: IptablesTable, chain: string, rule: string) => ({ table, chain, rule });
  return [
    hook("raw", "PREROUTING", `-j ${ownPrefix}PRE`),
    ...(family === "ipv4" ? [hook("raw", "OUTPUT", `-j ${ownPrefix}OUT`)] : []),
    hook("mangle", "PREROUTING", `-j ${ownPrefix}PRE`),
    hook("mangle", "FORWARD", `-j ${ownPrefix}FORWARD`),
    hook("mangle", "POSTROUTING", `-j ${ownPrefix}POST`),
    ...(isIpvs ? [hook("mangle", "OUTPUT", `-j ${ownPrefix}OUT`)] : []),
    ...(isIpvs && family !== "ipv4" ? [] : [hook("nat", "PREROUTING", `-j ${ownPrefix}PRE`)]),
    hook("nat", "OUTPUT", `-j ${ownPrefix}OUT`),
    hook("nat", "POSTROUTING", `-j ${ownPrefix}POST`),
    hook("filter", USER_CHAIN, refuse),
    hook("filter", "OUTPUT", refuse),
    ...(isIpvs ? [hook("filter", "INPUT", refuse)] : []),
  ];
}

/**
 * Returns only the chains that load-balance a single virtual IP or published port. When a service's tasks change, these
 * are the only chains that change.
 */
export function leafChains(rules: IptablesRules, ownPrefix: string): IptablesRules {
  const nat = [...rules.chains.nat].filter(
    ([name]) => name.startsWith(`${ownPrefix}V-`) || name.startsWith(`${ownPrefix}P-`),
  );
  const none = () => new Map<string, string[]>();
  return {
    chains: { raw: none(), mangle: none(), nat: new Map(nat), filter: none() },
    hooks: rules.hooks,
  };
}

/**
 * Describes where the connection counters are in the nat table. `roots` are the top chains for virtual IPs and
 * published ports. `isLeaf` reports whether a chain is the load-balancing chain of a single service.
 */
export function counterChains(ownPrefix: string): {
  roots: string[];
  isLeaf(chain: string): boolean;
} {
  return {
    roots: [`${ownPrefix}VIPS`, `${ownPrefix}PORTS`],
    isLeaf: (chain) => chain.startsWith(`${ownPrefix}V-`) || chain.startsWith(`${ownPrefix}P-`),
  };
}

/**
 * Returns the number of new connections per load-balancing chain, parsed from `iptables-save -c -t nat` output. The
 * counts are read from the rules that jump to those chains.
 */
export function connectionCounts(saved: string, ownPrefix: string): Map<string, number> {
  const counts = new Map<string, number>();
  // For example: [12:720] -A SH-VIP.a650000.16 -d 10.101.0.2/32 -g SH-V-a650002
  const leaf = new RegExp(`^\\[(\\d+):\\d+\\] -A ${ownPrefix}\\S+ .*-g (${ownPrefix}[VP]-\\S+)$`);
  for (const line of saved.split("\n")) {
    const [, packets, chain] = leaf.exec(line) ?? [];
    if (chain !== undefined) counts.set(chain, (counts.get(chain) ?? 0) + Number(packets));
  }
  return counts;
}

/** Converts connection counts by iptables chain into counts by virtual IP and by published port. */
export function countsByFrontend(
  plan: FilterPlan,
  counts: ReadonlyMap<string, number>,
): { byAddress: Map<string, number>; byPort: Map<string, number> } {
  const ownPrefix = chainPrefix("nat");
  const byAddress = plan.virtualIps.map(
    ({ address }) =>
      [address, counts.get(addressChain(ownPrefix, plan.family, address)) ?? 0] as const,
  );
  const byPort = plan.ports.map(
    (port) => [portFrontend(port), counts.get(portChain(ownPrefix, port)) ?? 0] as const,
  );
  return { byAddress: new Map(byAddress), byPort: new Map(byPort) };
}

/**
 * The names of shoal's chains that already exist in the kernel, by table. Used when the rules in those chains are
 * unknown.
 */
export type ExistingChains = Record<IptablesTable, ReadonlySet<string>>;

/**
 * Returns the `iptables-restore --noflush` input that turns `before` into `after`, or "" if they are equal. Each table
 * is one transaction, and only changed chains are written. If `before` holds only chain names (`ExistingChains`),
 * every chain is rewritten and chains that are no longer needed are deleted.
 */
export function iptablesChangeText(
  before: IptablesRules | ExistingChains,
  after: IptablesRules,
): string {
  const lines: string[] = [];
  for (const table of IPTABLES_TABLES) {
    const desired = after.chains[table];
    const old = "hooks" in before ? before.chains[table] : undefined;
    const names = "hooks" in before ? [...before.chains[table].keys()] : [...before[table]];
    const changed = [...desired].filter(([name, rules]) => !isSameText(old?.get(name), rules));
    const removed = names.filter((name) => !desired.has(name));
    if (changed.length + removed.length === 0) continue;
    lines.push(`*${table}`);
    for (const [name] of changed) lines.push(`:${name} - [0:0]`);
    for (const [name, rules] of changed) {
      for (const rule of rules) lines.push(`-A ${name} ${rule}`);
    }
    for (const name of removed) lines.push(`-F ${name}`);
    for (const name of removed) lines.push(`-X ${name}`);
    lines.push("COMMIT");
  }
  return lines.length === 0 ? "" : `${lines.join("\n")}\n`;
}

function isSameText(a: string[] | undefined, b: string[]): boolean {
  return (
    a !== undefined && a.length === b.length && a.every((rule, position) => rule === b[position])
  );
}

/** Extracts shoal's chain declarations (without counters) and their rules from `iptables-save` output. */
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

/** Extracts the names of shoal's chains from `iptables-save` output. */
export function parseExistingChains(output: string, prefix: string): ExistingChains {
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
 * Returns the `iptables-restore --noflush` input that makes each jump in `hooks` the first rule of its chain, or "" if
 * all jumps are already first. `saved` is `iptables-save` output. Misplaced jumps are deleted by content rather than by
 * rule number, because the chains may have changed since `saved` was read.
 */
export function hookChangeText(hooks: readonly IptablesHook[], saved: string): string {
  const lines: string[] = [];
  for (const { table, chain, rule } of hooks) {
    const listed = tableOf(saved, table);
    const prefix = `-A ${chain} `;
    const positions = listed
      .filter((line) => line.startsWith(prefix))
      .flatMap((line, position) => (line.slice(prefix.length).trim() === rule ? [position] : []));
    if (positions.length === 1 && positions[0] === 0) continue;
    lines.push(`*${table}`);
    // Create DOCKER-USER if Docker has not created it yet. firewall.ts adds the jump from FORWARD to it.
    const isMissing = !listed.some((line) => line.startsWith(`:${chain} `));
    // Use -N: a ":chain" declaration would flush the chain if it has been created since the listing.
    if (chain === USER_CHAIN && isMissing) lines.push(`-N ${chain}`);
    lines.push(...positions.map(() => `-D ${chain} ${rule}`), `-I ${chain} 1 ${rule}`, "COMMIT");
  }
  return lines.length === 0 ? "" : `${lines.join("\n")}\n`;
}

/** Returns how many jump rules the `iptables-restore` input from `hookChangeText` inserts. */
export function countHooks(text: string): number {
  return text.split("\n").filter((line) => line.startsWith("-I ")).length;
}

/** Returns the `iptables-restore --noflush` input that removes all jumps from other chains into shoal's chains. */
export function hookRemovalText(saved: string, ownPrefix: string): string {
  const lines: string[] = [];
  for (const table of IPTABLES_TABLES) {
    const jumps = tableOf(saved, table).filter(
      (line) =>
        line.startsWith("-A ") &&
        !line.startsWith(`-A ${ownPrefix}`) &&
        line.includes(` -j ${ownPrefix}`),
    );
    if (jumps.length === 0) continue;
    lines.push(`*${table}`, ...jumps.map((line) => line.replace("-A ", "-D ").trim()), "COMMIT");
  }
  return lines.length === 0 ? "" : `${lines.join("\n")}\n`;
}

/** Returns the lines of one table from `iptables-save` output. */
function tableOf(saved: string, table: string): string[] {
  const lines = saved.split("\n");
  const start = lines.indexOf(`*${table}`);
  if (start < 0) return [];
  return lines.slice(start + 1, lines.indexOf("COMMIT", start));
}
