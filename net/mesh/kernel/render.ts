/**
 * Renders the desired networking state as input for `nft`, `ip` and `bridge`, without I/O.
 *
 * When tasks change, only the elements of nftables sets and maps change. They are kept as objects so that an update can
 * send just the elements that differ. The base chains are constant and only do lookups.
 *
 * Load balancing uses shared maps from (address, index) to target task. Services with the same number of targets share
 * one chain. A map per service inside a rule would be an anonymous set, which is slow at scale because `nft` reads the
 * list of all sets and chains for every change.
 *
 * IPv4 and IPv6 each have a table with the same structure (`../plan/family.ts`).
 */
import { LINK_LOCAL_SOURCES, LINK_LOCAL_TARGETS, syntaxOf } from "../plan/family.ts";
import {
  BRIDGE_PREFIX,
  ENCRYPTED_DEVICE,
  isNatTunnelAddress,
  MARK_NODE_MASK,
  MARK_RETURN,
  MARK_PERMIT,
  MARK_PUBLISHED,
  MARK_SNAT,
  MESH_VNI,
  DNS_SERVER_PORT,
  ENCRYPTED_VNI,
  MESH_DEVICE,
  MESH_DEVICE_PREFIX,
  NFT_TABLE,
  nodeMark,
  NAT_TUNNEL_DEVICE,
  NAT_TUNNEL_SUBNETS,
  RETURN_MASK,
  ROUTE_PROTOCOL,
} from "../plan/names.ts";
import { nftDeclaration, nftElementText, type NftShape } from "./nft-elements.ts";
import {
  type Family,
  type FilterPlan,
  markedMacs,
  type MeshLink,
  type MeshRoute,
  type MeshRule,
} from "../plan/plan.ts";

export type NftSet = {
  kind: "set" | "map";
  name: string;
  /** The set's type and flags in `nft` syntax. */
  declaration: string;
  /**
   * The field types of the set's elements. Undefined for interval sets, whose elements are never updated individually
   * and change only when the whole table is replaced.
   */
  shape: NftShape | undefined;
  /** The elements, by key. The value is undefined for sets and defined for maps. */
  elements: Map<string, string | undefined>;
};
export type NftTable = {
  family: Family;
  sets: NftSet[];
  /** The rules of each load-balancing chain, by name. There is one chain per number of targets and balancing mode. */
  chains: Map<string, string>;
  fixed: string;
};

/** Optional features of nft and the kernel. */
export type NftFeatures = {
  /** True if set elements can have packet counters. */
  hasCounters: boolean;
};

/** The names of the nftables sets that count new connections: per virtual IP, and per published port. */
export const ADDRESS_COUNTERS = "viphits";
export const PORT_COUNTERS = "porthits";
/**
 * The hash seed for client affinity. It is the same on all nodes, so a client reaches the same task through any node.
 */
const AFFINITY_SEED = "0x73686f61";

/** Returns the table's family and name in `nft` syntax. */
export function nftTableName(family: Family): string {
  return `${syntaxOf(family).nft.family} ${NFT_TABLE}`;
}

const hex = (value: number) => `0x${value.toString(16)}`;
const quote = (device: string) => `"${device}"`;

/**
 * Renders the whole nftables table for the desired state. Virtual IPs without ready tasks go in the set `dead`, and
 * packets to them are rejected.
 */
export function renderNftTable(
  plan: FilterPlan,
  features: NftFeatures = { hasCounters: true },
): NftTable {
  return {
    family: plan.family,
    sets: [...topologySets(plan), ...balancingSets(plan, features)],
    chains: spreadChains(plan),
    fixed: fixedChains(plan, features),
  };
}

function createSetList(plan: FilterPlan) {
  const sets: NftSet[] = [];
  const add = (
    kind: "set" | "map",
    name: string,
    shape: NftShape | string,
    elements: Iterable<string | readonly [string, string]>,
  ) => {
    const entries = new Map<string, string | undefined>();
    for (const element of elements) {
      if (typeof element === "string") entries.set(element, undefined);
      else entries.set(element[0], element[1]);
    }
    sets.push({
      kind,
      name,
      ...(typeof shape === "string"
        ? { declaration: `${shape}; flags interval`, shape: undefined }
        : { declaration: nftDeclaration(plan.family, shape), shape }),
      elements: entries,
    });
  };
  return { sets, add };
}

/** Returns the sets that describe peers, networks and local tasks. */
function topologySets(plan: FilterPlan): NftSet[] {
  const { family: ip, addressType } = syntaxOf(plan.family).nft;
  const { sets, add } = createSetList(plan);
  const { networks, peers } = plan;
  const marked = markedMacs(peers);

  add(
    "map",
    "mac2node",
    { key: ["mac"], value: ["mark"] },
    marked.map(({ mac, index }) => [mac, hex(nodeMark(index))] as const),
  );
  add(
    "map",
    "mac2zone",
    { key: ["mac"], value: ["zone"] },
    marked.map(({ mac, index }) => [mac, String(index)] as const),
  );
  // Only the IPv4 table needs the peers' addresses, because nodes always exchange VXLAN packets over IPv4.
  if (plan.family === "ipv4") {
    add(
      "set",
      "peers",
      { key: ["address"] },
      peers.map((peer) => peer.address),
    );
  }
  add(
    "set",
    "bridges",
    { key: ["device"] },
    networks.map((network) => quote(network.bridge)),
  );
  add("set", "ifs", { key: ["device"] }, [
    quote(MESH_DEVICE),
    ...(plan.encryptedPort === undefined ? [] : [quote(ENCRYPTED_DEVICE)]),
    ...networks.map((network) => quote(network.bridge)),
  ]);
  add("set", "pools", `type ${addressType}`, plan.subnets);
  add("set", "gateways", { key: ["address"] }, plan.gateways);
  add("set", "meships", { key: ["address"] }, plan.meshAddresses);
  add(
    "set",
    "legit",
    `typeof iifname . ${ip} saddr`,
    networks.map((network) => `${quote(network.bridge)} . ${network.subnet}`),
  );
  add(
    "set",
    "same",
    `typeof iifname . ${ip} saddr . ${ip} daddr`,
    networks
      .filter((network) => network.isOpen)
      .map((network) => `${quote(network.bridge)} . ${network.subnet} . ${network.subnet}`),
  );
  add(
    "set",
    "hairpin",
    { key: ["address", "address"] },
    plan.localAddresses.map((address) => `${address} . ${address}`),
  );
  add(
    "set",
    "selfloop",
    { key: ["address", "address"] },
    plan.selfLoops.map((loop) => `${loop.node} . ${loop.task}`),
  );
  add(
    "set",
    "pubtasks",
    { key: ["address", "protocol", "port"] },
    plan.publishedTasks.map((task) => `${task.address} . ${task.protocol} . ${task.port}`),
  );
  return sets;
}

/** Returns the maps from virtual IPs and published ports to their targets, and the connection counters. */
function balancingSets(plan: FilterPlan, features: NftFeatures): NftSet[] {
  const { sets, add } = createSetList(plan);
  const live = plan.virtualIps.filter((virtualIp) => virtualIp.targets.length > 0);
  const livePorts = plan.ports.filter((port) => port.targets.length > 0);

  add(
    "set",
    "dead",
    { key: ["address"] },
    plan.virtualIps.filter((vip) => vip.targets.length === 0).map((vip) => vip.address),
  );
  add(
    "map",
    "slots",
    { key: ["address", "turn"], value: ["address"] },
    live.flatMap((vip) =>
      vip.targets.map((target, index) => [`${vip.address} . ${index}`, target] as const),
    ),
  );
  add(
    "map",
    "portslots",
    { key: ["protocol", "port", "turn"], value: ["address", "port"] },
    livePorts.flatMap((port) =>
      port.targets.map(
        (target, index) =>
          [`${portKey(port)} . ${index}`, `${target} . ${port.targetPort}`] as const,
      ),
    ),
  );
  add(
    "map",
    "vips",
    { key: ["address"], value: ["verdict"] },
    live.map((vip) => [vip.address, `goto ${spreadName("vip", vip)}`] as const),
  );
  add(
    "map",
    "ports",
    { key: ["protocol", "port"], value: ["verdict"] },
    livePorts.map((port) => [portKey(port), `goto ${spreadName("pub", port)}`] as const),
  );
  if (features.hasCounters) {
    // The counters have separate sets so that they survive changes to a service's tasks.
    add(
      "set",
      ADDRESS_COUNTERS,
      { key: ["address"], hasCounter: true },
      live.map((vip) => vip.address),
    );
    const shape: NftShape = { key: ["protocol", "port"], hasCounter: true };
    add("set", PORT_COUNTERS, shape, livePorts.map(portKey));
  }
  return sets;
}

function portKey(port: FilterPlan["ports"][number]): string {
  return `${port.protocol} . ${port.publishedPort}`;
}

/**
 * Load-balancing chains are created in blocks of this size. There is one chain for each number of target tasks, so the
 * blocks cover 1 to 8 tasks, 9 to 16 tasks, and so on. The first block always exists.
 *
 * Scaling a service therefore rarely adds a chain. Adding a chain is slow, and nft 1.0.6 must replace the whole table
 * to add a chain for a published port.
 */
const COUNTS_BLOCK = 8;

/**
 * Returns the block of consecutive numbers that contains `count`. For example, 11 gives 9 to 16. A load-balancing chain
 * is created for each number of target tasks in the block.
 */
function countsInBlock(count: number): number[] {
  const first = count - ((count - 1) % COUNTS_BLOCK);
  return Array.from({ length: COUNTS_BLOCK }, (_, index) => first + index);
}

/** The properties of a virtual IP or published port that determine which shared load-balancing chain it uses. */
type Spread = { targets: { length: number }; hasAffinity: boolean; isSnat?: boolean };

function spreadName(kind: "vip" | "pub", { targets, hasAffinity, isSnat }: Spread): string {
  // Affinity is irrelevant with a single target.
  const suffix = `${hasAffinity && targets.length > 1 ? "a" : ""}${isSnat ? "s" : ""}`;
  return `${kind}_${targets.length}${suffix === "" ? "" : `_${suffix}`}`;
}

/**
 * Returns the load-balancing chains that the services need. Services share a chain if they have the same balancing mode
 * and the same number of target tasks. Chains for similar numbers of tasks are created in advance (see COUNTS_BLOCK).
 */
export function spreadChains(plan: FilterPlan): NftTable["chains"] {
  const chains: NftTable["chains"] = new Map();
  const add = (
    kind: "vip" | "pub",
    entries: readonly Spread[],
    spread: (plan: FilterPlan, entry: Spread) => string,
  ) => {
    for (const { hasAffinity, isSnat, targets } of entries) {
      const mode = { hasAffinity, ...(isSnat ? { isSnat } : {}) };
      if (chains.has(spreadName(kind, { ...mode, targets }))) continue;
      for (const length of countsInBlock(targets.length)) {
        const entry = { ...mode, targets: { length } };
        chains.set(spreadName(kind, entry), spread(plan, entry));
      }
    }
  };
  const hasTargets = ({ targets }: Spread) => targets.length > 0;
  const first = { targets: { length: COUNTS_BLOCK } };
  const plain = { ...first, hasAffinity: false };
  const affine = { ...first, hasAffinity: true };
  const snat = { isSnat: true };
  add("vip", [plain, affine, ...plan.virtualIps.filter(hasTargets)], spreadAddress);
  const modes = [plain, affine, { ...plain, ...snat }, { ...affine, ...snat }];
  add("pub", [...modes, ...plan.ports.filter(hasTargets)], spreadPort);
  return chains;
}

/** Returns the expression that picks the target index for a connection. */
function targetIndexExpression(plan: FilterPlan, { targets, hasAffinity }: Spread): string {
  const count = targets.length;
  if (!hasAffinity || count === 1) {
    return `numgen ${plan.balance === "increment" ? "inc" : "random"} mod ${count}`;
  }
  return `jhash ${syntaxOf(plan.family).nft.family} saddr mod ${count} seed ${AFFINITY_SEED}`;
}

function spreadAddress(plan: FilterPlan, entry: Spread): string {
  return `dnat to ${syntaxOf(plan.family).nft.family} daddr . ${targetIndexExpression(plan, entry)} map @slots`;
}

function spreadPort(plan: FilterPlan, entry: Spread): string {
  const mark = (MARK_PUBLISHED | (entry.isSnat ? MARK_SNAT : 0)) >>> 0;
  return (
    `ct mark set ct mark | ${hex(mark)}; ` +
    `meta l4proto { tcp, udp, sctp } dnat ${syntaxOf(plan.family).nft.family} addr . port ` +
    `to meta l4proto . th dport . ${targetIndexExpression(plan, entry)} map @portslots`
  );
}

/** Returns the chains that do not depend on tasks or services. */
function fixedChains(plan: FilterPlan, features: NftFeatures): string {
  return [...inboundChains(plan), ...natChains(plan, features), ...filterChains(plan)].join("\n");
}

/** Returns the rule fragments that several chains use. */
function ruleFragments(plan: FilterPlan) {
  const syntax = syntaxOf(plan.family);
  const ip = syntax.nft.family;
  const isIpv4 = plan.family === "ipv4";
  const encryptedPort = plan.encryptedPort;
  /** An interface pattern that matches the VXLAN device and, if present, the encrypted VXLAN device. */
  const mesh = quote(encryptedPort === undefined ? MESH_DEVICE : `${MESH_DEVICE_PREFIX}*`);
  const internalBridges = plan.networks
    .flatMap(({ bridge, internal }) => (internal ? [quote(bridge)] : []))
    .join(", ");
  const published = `ct mark & ${hex(MARK_PUBLISHED)} != 0`;
  return { syntax, ip, isIpv4, encryptedPort, mesh, internalBridges, published };
}

/** Renders a chain. Rules that are `false` are skipped. */
function chain(name: string, hook: string, rules: (string | false)[]): string[] {
  return [
    `  chain ${name} {`,
    ...(hook === "" ? [] : [`    ${hook}`]),
    ...rules.filter((rule) => rule !== false).map((rule) => `    ${rule}`),
    "  }",
  ];
}

/** Returns the chains that run before NAT: they guard the VXLAN port, drop spoofed packets and mark connections. */
function inboundChains(plan: FilterPlan): string[] {
  const { syntax, ip, isIpv4, encryptedPort, mesh, internalBridges } = ruleFragments(plan);
  const port = plan.dataPathPort;
  const ports = encryptedPort === undefined ? port : `{ ${port}, ${encryptedPort} }`;
  const [node, returning] = [hex(MARK_NODE_MASK), hex(MARK_RETURN)];
  return [
    // Only the IPv4 table needs to protect the VXLAN port, because nodes always exchange VXLAN packets over IPv4.
    ...(isIpv4
      ? [
          ...chain("vx_in", "type filter hook input priority raw + 10;", [
            // Drop VXLAN packets from hosts outside the cluster. Match only shoal's VNIs (at bit 96 from the start of
            // the UDP header), because other software may use the same port.
            `udp dport ${ports} @th,96,24 { ${MESH_VNI}, ${ENCRYPTED_VNI} } ip saddr != @peers drop`,
            // Peers behind NAT have placeholder addresses, which are valid only on the NAT tunnel's tun device. On any
            // other interface such a source address is spoofed.
            plan.peers.some(({ address }) => isNatTunnelAddress(address)) &&
              `udp dport ${ports} ip saddr { ${NAT_TUNNEL_SUBNETS.join(", ")} } iifname != ${quote(NAT_TUNNEL_DEVICE)} drop`,
            // Drop unencrypted packets on the VXLAN port of encrypted networks, in case the IPsec policies have been
            // flushed.
            encryptedPort !== undefined && `udp dport ${encryptedPort} meta ipsec missing drop`,
          ]),
          ...chain("raw_out", "type filter hook output priority raw;", [
            encryptedPort !== undefined && `udp dport ${encryptedPort} rt ipsec missing drop`,
            `udp dport ${ports} notrack`,
          ]),
        ]
      : []),
    ...chain("raw_pre", "type filter hook prerouting priority raw;", [
      isIpv4 && `udp dport ${ports} fib daddr type local notrack`,
      // Return early for traffic that is not from an overlay, so that the host's own packets cost one lookup.
      "iifname != @ifs accept",
      // Block access to the host's loopback addresses through shoal's devices. This is needed because route_localnet is
      // enabled on them.
      `${ip} daddr ${syntax.loopback} drop`,
      // Anti-spoofing: a container may only use source addresses from its own network.
      `iifname @bridges iifname . ${ip} saddr != @legit ${ip} saddr != ${syntax.nft.unsourced} drop`,
      // An external client can reach the same task through two nodes, using the same source port. The two connections
      // would then have identical conntrack entries. To keep them apart, use one conntrack zone per forwarding node.
      // The zone applies only to packets from the client (the original direction).
      `iifname ${mesh} ${ip} saddr != @pools ct original zone set ether saddr map @mac2zone`,
    ]),
    // Use a priority that runs after the mangle rules of other software, because those rules may overwrite the packet
    // mark. For example, WireGuard copies the whole connection mark to every UDP packet.
    ...chain("mark_pre", "type filter hook prerouting priority mangle + 5;", [
      // Route replies back through the node that the external client connected to. The first rule saves that node's
      // index in the connection mark. The second copies it to the packet mark of replies. It matches only connections
      // to a task address, because other software may use the same mark bits on other connections.
      `iifname ${mesh} ct direction original ${ip} saddr != @pools ct mark set ether saddr map @mac2node`,
      `iifname @bridges ct direction reply ct original ${ip} daddr @pools ct mark & ${node} != 0 meta mark set ct mark & ${node} | ${returning}`,
      // Block containers on internal networks from the host's addresses. This must happen before DNAT, while
      // connections to published ports still have the host as their destination.
      internalBridges !== "" &&
        `iifname { ${internalBridges} } ct state new fib daddr type local goto internal`,
    ]),
    ...chain("internal", "", [
      `${ip} daddr @gateways meta l4proto { tcp, udp } th dport 53 accept`,
      `${ip} daddr @gateways meta l4proto ${syntax.icmp} accept`,
      "drop",
    ]),
  ];
}

/** Returns the chains for load balancing (DNAT) and masquerading. */
function natChains(plan: FilterPlan, features: NftFeatures): string[] {
  const { syntax, ip, isIpv4, mesh, published } = ruleFragments(plan);
  // DNS is served over IPv4 only.
  const redirectDns = (isIpv4 ? ["udp", "tcp"] : []).map(
    (protocol) => `ip daddr @gateways ${protocol} dport 53 dnat to :${DNS_SERVER_PORT}`,
  );
  /**
   * Returns `rule` if the kernel supports counters in sets, and otherwise false, which omits the rule. Such a rule only
   * increments the counter of the matching set element. It counts connections, because NAT chains see only the first
   * packet of each connection.
   */
  const count = (rule: string) => features.hasCounters && rule;
  return [
    // Run before Docker's DNAT rules, which have priority dstnat.
    ...chain("nat_pre", "type nat hook prerouting priority dstnat - 5;", [
      count(`iifname @bridges ${ip} daddr @${ADDRESS_COUNTERS}`),
      // This rule applies DNAT even if the sender is not on the virtual IP's network. The forward chain drops such
      // packets later.
      `iifname @bridges ${ip} daddr vmap @vips`,
      `iifname ${mesh} return`,
      // Redirect DNS before handling published ports, so that a service that publishes port 53 does not receive queries
      // for the cluster's DNS server.
      ...redirectDns,
      `${ip} daddr @gateways return`,
      count(`fib daddr type local meta l4proto . th dport @${PORT_COUNTERS}`),
      "fib daddr type local meta l4proto . th dport vmap @ports",
    ]),
    ...chain("nat_out", "type nat hook output priority -105;", [
      // Do not apply DNAT to connections to ::1, so that they are refused immediately. With DNAT they would hang,
      // because the kernel drops replies to ::1 that arrive from another interface.
      !isIpv4 && `${ip} daddr ${syntax.loopback} return`,
      count(`${ip} daddr @${ADDRESS_COUNTERS}`),
      `${ip} daddr vmap @vips`,
      ...redirectDns,
      `${ip} daddr @gateways return`,
      count(`fib daddr type local meta l4proto . th dport @${PORT_COUNTERS}`),
      "fib daddr type local meta l4proto . th dport vmap @ports",
    ]),
    ...chain("nat_post", "type nat hook postrouting priority srcnat - 5;", [
      `${ip} saddr . ${ip} daddr @hairpin masquerade`,
      `${published} jump pub_post`,
      // Without br_netfilter, replies from a task on the same bridge would bypass conntrack and keep the task's address
      // instead of the virtual IP. Masquerading forces them back through the host.
      !plan.hasBrNetfilter && "ct status dnat iifname @bridges oifname @bridges masquerade",
      // Masquerade outbound traffic. Traffic that stays on the host keeps its source address.
      `${ip} saddr @pools oifname != @ifs oifname != "lo" masquerade`,
    ]),
    // Masquerade a connection to a published port in these cases:
    // - The task is on another node, and this node's index is above 4,095. Such an index does not fit in the packet
    //   mark that routes replies back here.
    // - The port is configured with the `snat` policy.
    // - The client has an overlay or loopback address, or is the node that runs the task.
    ...chain("pub_post", "", [
      plan.isBeyondMarks === true && `oifname ${mesh} masquerade`,
      `ct mark & ${hex(MARK_SNAT)} != 0 masquerade`,
      `${ip} saddr @pools masquerade`,
      `${ip} saddr ${syntax.loopback} masquerade`,
      `${ip} saddr . ${ip} daddr @selfloop masquerade`,
    ]),
  ];
}

/** Returns the chains that isolate networks, reject traffic to services without tasks, and clear packet marks. */
function filterChains(plan: FilterPlan): string[] {
  const { syntax, ip, isIpv4, mesh, internalBridges, published } = ruleFragments(plan);
  const encrypted = plan.networks.filter((network) => network.isEncrypted);
  const encryptedBridges = encrypted.map(({ bridge }) => quote(bridge)).join(", ");
  const encryptedSubnets = plan.encryptedSubnets ?? [];
  const allowedDevices = ["lo", ENCRYPTED_DEVICE, ...encrypted.map(({ bridge }) => bridge)].map(
    quote,
  );
  const returning = hex(MARK_RETURN);
  /**
   * Returns an nft statement that clears the given bits of the packet mark and keeps the bits that other software uses.
   */
  const unmark = (bits: number) => `meta mark set meta mark & ${hex(~bits >>> 0)}`;
  const rejectRules = [
    // Reject TCP with a reset. The kernel ignores an ICMP error that arrives during the connect() call, so the client
    // would wait a second for its next SYN.
    `${ip} daddr @dead meta l4proto tcp reject with tcp reset`,
    `${ip} daddr @dead reject with ${syntax.nft.reject}`,
  ];
  return [
    ...chain("forward", "type filter hook forward priority mangle;", [
      "iifname != @ifs oifname != @ifs accept",
      // Keep encrypted networks off the plaintext VXLAN device, in both directions.
      encrypted.length > 0 && `iifname ${quote(MESH_DEVICE)} oifname { ${encryptedBridges} } drop`,
      encrypted.length > 0 && `iifname { ${encryptedBridges} } oifname ${quote(MESH_DEVICE)} drop`,
      ...rejectRules,
      "ct state established,related goto permit",
      // If other software has marked a packet to a published port, accept it without changing its mark, because that
      // software may match on the whole mark. Such a packet lacks shoal's "permit" bit, so a rule in DOCKER-USER
      // accepts it by its DNAT state instead.
      `${published} meta mark != 0 accept`,
      `${published} goto permit`,
      // Traffic from outside the overlay networks may reach only the service ports permitted above, and host-mode ports
      // that Docker itself publishes. This must be enforced on the sending node: after Docker has masqueraded a
      // standalone container's packet, other nodes cannot tell it from the host's own traffic.
      "iifname != @ifs ct status dnat accept",
      "iifname != @ifs drop",
      // Permit link-local traffic such as neighbour discovery, which never leaves the bridge.
      !isIpv4 && `iifname @bridges ip6 daddr { ${LINK_LOCAL_TARGETS.join(", ")} } goto permit`,
      !isIpv4 && `iifname @bridges ip6 saddr ${LINK_LOCAL_SOURCES} goto permit`,
      `iifname @bridges iifname . ${ip} saddr . ${ip} daddr @same goto permit`,
      `oifname @bridges oifname . ${ip} saddr . ${ip} daddr @same goto permit`,
      `iifname ${mesh} oifname @bridges ${ip} daddr . meta l4proto . th dport @pubtasks goto permit`,
      `iifname ${mesh} oifname @bridges ${ip} saddr @meships goto permit`,
      // Drop all remaining traffic from internal networks. Docker's own rules cannot be relied on here: they are
      // missing with `--iptables=false`, and usually for IPv6.
      internalBridges !== "" && `iifname { ${internalBridges} } drop`,
      // Permit connections to ports that Docker itself publishes on this host. Docker's DNAT sends them to a container
      // on another bridge. The rule excludes connections that were originally sent to an overlay address, such as a
      // virtual IP.
      `iifname @bridges oifname != ${mesh} ct status dnat ct original ${ip} daddr != @pools goto permit`,
      // Drop traffic between networks. Outbound traffic is left to Docker's rules.
      "iifname @bridges oifname @ifs drop",
      `iifname ${mesh} drop`,
    ]),
    // Reject the host's own connections to virtual IPs that have no ready task. Only packets that leave through the
    // VXLAN device need this check, because all virtual IPs are routed to that device.
    ...chain("refuse_out", "type filter hook output priority filter - 5;", [
      // Drop outgoing ICMP redirects, because they would make clients bypass the load balancer. The kernel sends them
      // if the host-wide sysctl enables them.
      isIpv4 && "oifname @ifs icmp type redirect drop",
      `oifname != ${mesh} accept`,
      ...rejectRules,
    ]),
    ...chain("permit", "", [`meta mark set meta mark | ${hex(MARK_PERMIT)} accept`]),
    ...chain("clamp", "type filter hook forward priority mangle + 5;", [
      `oifname ${mesh} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu`,
    ]),
    ...chain("post", "type filter hook postrouting priority mangle;", [
      // Even with a wrong or missing route, traffic for an encrypted subnet must not leave in plaintext.
      encryptedSubnets.length > 0 &&
        `${ip} daddr { ${encryptedSubnets.join(", ")} } oifname != { ${allowedDevices.join(", ")} } drop`,
      // Clear the packet mark that routes replies back through the client's entry node. Otherwise the outer VXLAN
      // packet would inherit the mark and be routed into the tunnel again.
      `meta mark & ${returning} != 0 ${unmark(RETURN_MASK)}`,
      `meta mark & ${hex(MARK_PERMIT)} != 0 ${unmark(MARK_PERMIT)}`,
    ]),
  ];
}

/** Renders a transaction that replaces any existing table with this table. */
export function nftTableText(table: NftTable): string {
  const name = nftTableName(table.family);
  const lines = [`table ${name}`, `delete table ${name}`, `table ${name} {`];
  for (const set of table.sets) {
    const elements = [...set.elements].map(nftElementText).join(", ");
    lines.push(
      `  ${set.kind} ${set.name} { ${set.declaration};${elements === "" ? "" : ` elements = { ${elements} };`} }`,
    );
  }
  for (const [chain, rule] of table.chains) {
    lines.push(`  chain ${chain} {${rule === "" ? "" : ` ${rule};`} }`);
  }
  lines.push(table.fixed, "}", "");
  return lines.join("\n");
}

/** Renders a transaction that deletes the family's table. It also succeeds if the table does not exist. */
export function nftDeleteText(family: Family): string {
  const name = nftTableName(family);
  return `table ${name}\ndelete table ${name}\n`;
}

/** Returns the `ip link add` arguments for a VXLAN device. */
export function linkLine(link: MeshLink, device = MESH_DEVICE): string {
  return (
    `${device} mtu ${link.mtu} address ${link.mac} type vxlan id ${link.vni} ` +
    `local ${link.local} dstport ${link.port} nolearning`
  );
}

/** Returns the canonical `ip route` arguments for a route over a VXLAN device. */
export function routeLine(route: MeshRoute): string {
  const scope = route.isLocal ? " scope host" : route.via === undefined ? " scope link" : " onlink";
  return scopedRouteLine(route, scope);
}

/** Returns the `ip route` arguments of either family. `scope` is empty or starts with a space. */
export function scopedRouteLine(route: MeshRoute, scope: string): string {
  const via = route.via === undefined ? "" : ` via ${route.via}`;
  const kind = route.isLocal ? "local " : "";
  const source = route.source === undefined ? "" : ` src ${route.source}`;
  return (
    `${kind}${route.destination}${via} dev ${route.device ?? MESH_DEVICE}${scope}${source} ` +
    `table ${route.table} proto ${ROUTE_PROTOCOL}`
  );
}

/** Returns the canonical `ip rule` arguments for a rule. */
export function ruleLine(rule: MeshRule): string {
  const target = "goto" in rule ? `goto ${rule.goto}` : `lookup ${rule.table}`;
  if ("to" in rule) return `pref ${rule.priority} to ${rule.to} ${target}`;
  if ("from" in rule) return `pref ${rule.priority} iif ${rule.from} ${target}`;
  const mark = rule.mark === 0 ? "0" : hex(rule.mark);
  return `pref ${rule.priority} fwmark ${mark}/${hex(rule.mask)} ${target}`;
}

/** Returns the `ip neigh` arguments for a permanent neighbour. */
export function neighbourLine(
  entry: { address: string; mac: string },
  device = MESH_DEVICE,
): string {
  return `${entry.address} lladdr ${entry.mac} dev ${device} nud permanent`;
}

export function fdbLine(entry: { mac: string; address: string }, device = MESH_DEVICE): string {
  return `${entry.mac} dev ${device} dst ${entry.address} self permanent`;
}

/** The iptables interface pattern for shoal's devices. */
export const BRIDGE_PATTERN = `${BRIDGE_PREFIX}+`;
