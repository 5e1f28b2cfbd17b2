/**
 * Computes the plan, which is the desired kernel networking state of this node, from the endpoint table. The result
 * depends neither on the order of the table's items nor on earlier plans.
 *
 * Each overlay network is a Docker bridge with the same subnet and gateway on every node. Traffic between nodes is
 * routed over one VXLAN device, and virtual IPs and published ports use DNAT in the host's namespace (see DESIGN.md).
 * The nftables, iptables and IPVS backends turn the plan into rules.
 *
 * Conflicting entries, such as two services with the same published port, must not fail the whole kernel transaction.
 * One of them is skipped and reported in `conflicts`.
 *
 * `family-plan.ts` handles tasks and services, `node-plan.ts` nodes, and `patch.ts` incremental updates.
 */
import type { EndpointEntry, Peer, ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../../core/ids.ts";
import {
  compareDefaultRoutePriority,
  isEncrypted,
  type Network,
} from "../../../core/objects/network.ts";
import { isMarked } from "../../../core/objects/node.ts";
import { overlayMtu } from "./docker-network.ts";
import { planEncryption } from "./encryption-plan.ts";
import { isIpv4 } from "../../../core/ipv4.ts";
import { compareText } from "../../../core/text.ts";
import {
  BRIDGE_LINK_LOCAL,
  bridgeName,
  ENCRYPTED_DEVICE,
  encryptedMac,
  encryptedProbeAddress,
  meshAddress6,
  MESH_VNI,
  meshMac,
} from "./names.ts";
import { uniqueAddresses } from "./addresses.ts";
import {
  chooseNetworks,
  choosePeers,
  choosePorts,
  type OverlayNetwork,
  type PortEntry,
} from "./choices.ts";
import { type FamilyState, planFamily } from "./family-plan.ts";
import {
  hopInIpv6,
  isIpv6,
  meshDevices,
  neighboursInIpv6,
  networksInIpv6,
  planSysctls6,
  servicesInIpv6,
  taskInIpv6,
} from "./ipv6-plan.ts";
import { snapshotInputs, isSameInputs, snapshotEntries } from "./memory.ts";
import {
  deviceSysctls,
  encryptedReturns,
  type Hop,
  peerRoutes,
  planEncryptedRules,
  planRules,
  planSysctls,
  probeRoutes,
} from "./node-plan.ts";
import { planNatTunnel } from "./nat-tunnel-plan.ts";
import { type FixedPlan, patchPlan, type PlanState, withLists } from "./patch.ts";
import { type NodeRank, rankOf } from "../../endpoints/subset.ts";
import type { MeshTable } from "../../endpoints/table.ts";
import type { EncryptionPlan, FilterPlan, MeshPlan, MeshSysctl, PlanOptions } from "./plan.ts";
import type { PlannedTask } from "./targets.ts";

/** Holds the last computed desired state, so that the next one can be derived from it incrementally. */
export type PlanMemory = { last?: PlanState };

export function createPlanMemory(): PlanMemory {
  return {};
}

/**
 * Computes the desired kernel networking state of this node. `table.settings` identifies the node, and
 * `presentNetworkIds` lists the overlay networks in the local Docker Engine. Returns undefined if this node is not
 * among the table's peers.
 *
 * `memory` holds the previous result, so that the state can be updated incrementally. The outcome is the same as with a
 * full computation. Changes are detected by object identity, so table entries must be replaced rather than mutated.
 */
export function planMesh(
  table: MeshTable,
  presentNetworkIds: ReadonlySet<NetworkId>,
  options: PlanOptions,
  memory: PlanMemory = createPlanMemory(),
): MeshPlan | undefined {
  const { last } = memory;
  // Remove the previous state from `memory` first, because `patchPlan` modifies it in place.
  delete memory.last;
  const next =
    (last && isSameInputs(last.inputs, table, presentNetworkIds, options)
      ? patchPlan(last, table)
      : undefined) ?? planAll(table, presentNetworkIds, options);
  if (next) memory.last = next;
  return next?.plan;
}

/** The valid, conflict-free entries of the endpoint table, from which both the IPv4 and the IPv6 state are computed. */
type Choices = {
  self: Peer;
  rank: NodeRank;
  peers: Peer[];
  networks: OverlayNetwork[];
  presentIds: ReadonlySet<NetworkId>;
  isSupported(network: Network | undefined): boolean;
  hasEncryption: boolean;
  services: ReadonlyMap<string, ServiceEntry>;
  publishedOf: ReadonlyMap<string, PortEntry[]>;
  options: PlanOptions;
  conflicts: string[];
};

function planAll(
  table: MeshTable,
  presentNetworkIds: ReadonlySet<NetworkId>,
  options: PlanOptions,
): PlanState | undefined {
  const { settings } = table;
  const self = [...table.peers.values()].find((peer) => peer.nodeId === settings?.nodeId);
  if (!settings || !self || !isIpv4(self.dataPathAddr) || !isIpv4(self.meshAddress))
    return undefined;
  const conflicts: string[] = [];
  const peers = choosePeers(table, self, conflicts);
  const networks = chooseNetworks(table, conflicts);
  const networkById = new Map(networks.map((network) => [network.id, network]));
  // A node that cannot encrypt ignores encrypted networks, so their packets are never sent in plaintext.
  const isSupported = (network: Network | undefined) =>
    network !== undefined && (options.canEncrypt === true || !isEncrypted(network));
  const services = servicesInOrder(table, conflicts);
  const portsTaken = new Set(options.swarmPorts);
  const publishedOf = choosePorts(services.values(), portsTaken, conflicts, options.swarmPorts);

  const nodeIds = new Set([self, ...peers].map(({ nodeId }) => nodeId));
  const isUsable = (attachment: EndpointEntry["addresses"][number]) =>
    isSupported(networkById.get(attachment.networkId)) && isIpv4(attachment.address);
  const inIpv4 = (key: string, entry: EndpointEntry): PlannedTask | undefined => {
    if (!nodeIds.has(entry.nodeId)) return undefined;
    const endpoint = entry.addresses.every(isUsable)
      ? entry
      : { ...entry, addresses: entry.addresses.filter(isUsable) };
    return { key, endpoint, published: publishAddressOf(endpoint, networkById) };
  };
  const tasks = [...table.endpoints.keys()].sort(compareText).flatMap((key) => {
    const entry = table.endpoints.get(key);
    return (entry && inIpv4(key, entry)) ?? [];
  });
  const localAddressCounts = countLocalAddresses(tasks, self);
  // Also include networks that Docker has not created yet, if a task on this node needs them. Their routes then exist
  // before the first packet is sent.
  const presentIds = new Set([...presentNetworkIds, ...localAddressCounts.keys()]);
  const present = networks.filter((network) => presentIds.has(network.id) && isSupported(network));

  const encryption = options.canEncrypt
    ? planEncryption({
        networks,
        self,
        peers,
        keys: table.keys,
        dataPathPort: settings.dataPathPort,
        underlayMtu: options.underlayMtu,
      })
    : undefined;
  const hops: Hop[] = peers.map(({ nodeId, index, dataPathAddr, meshAddress }) => ({
    nodeId,
    index,
    clear: dataPathAddr,
    encrypted: dataPathAddr,
    meshAddress,
  }));
  const meshAddresses = uniqueAddresses([self, ...peers].map(({ meshAddress }) => meshAddress));
  const rank = rankOf(self, table.peers.values());
  const ipv4 = planFamily(
    {
      selfId: self.nodeId,
      rank,
      source: self.meshAddress,
      hopOf: new Map(hops.map((hop) => [hop.nodeId, hop])),
      networkById,
      presentIds,
      sources: new Map(
        [self, ...peers].map(({ nodeId, dataPathAddr, addresses4 = [] }) => [
          nodeId,
          [dataPathAddr, ...addresses4.filter(isIpv4)],
        ]),
      ),
      bridges: bridgesOf(present),
      proxyBridges: new Set(),
      services,
      publishedOf,
      isSparse: false,
      hasLocalVirtualIps: options.hasLocalVirtualIps === true,
      needsUnready: options.needsUnready === true,
      formerlyRoutedIds: new Set(options.formerlyRoutedIds),
      isAddress: isIpv4,
    },
    tasks,
    // Reserve the nodes' own addresses, so that no task can claim them. These are the overlay addresses, and the
    // addresses that `shoal net doctor` probes on the encrypted device.
    [
      ...meshAddresses,
      ...(encryption ? peers.map(({ index }) => encryptedProbeAddress(index)) : []),
    ],
    conflicts,
  );
  const common = commonFilter({ self, peers, encryption }, settings.dataPathPort, options);
  const ipv6 = planIpv6(
    {
      self,
      rank,
      peers,
      networks,
      presentIds,
      isSupported,
      hasEncryption: encryption !== undefined,
      services,
      publishedOf,
      options,
      conflicts,
    },
    tasks,
    common,
  );

  const { dataPathPort } = settings;
  const natTunnel = planNatTunnel(table, self, { peers, dataPathPort, mtu: options.underlayMtu });
  const fixed: FixedPlan = {
    ...meshDevice(self, peers, dataPathPort, options.underlayMtu),
    routes: [
      ...peerRoutes(hops, self.meshAddress),
      ...(encryption
        ? [...encryptedReturns(hops, self.meshAddress), ...probeRoutes(peers, self)]
        : []),
    ],
    rules: [...planRules(peers), ...(encryption ? planEncryptedRules(peers, present) : [])],
    sysctls: [
      ...planSysctls(present, options),
      ...(encryption ? deviceSysctls(ENCRYPTED_DEVICE) : []),
      ...(ipv6?.sysctls ?? []),
    ],
    filter: {
      family: "ipv4",
      ...common,
      meshAddresses,
      ...networkParts(networks, present),
      ...encryptedParts(networks),
    },
    ...(ipv6 ? { six: ipv6.fixed } : {}),
    ...(encryption ? { encryption } : {}),
    ...(natTunnel ? { passage: natTunnel } : {}),
    conflicts,
  };
  return {
    inputs: snapshotInputs(table, presentNetworkIds, options),
    self,
    services: snapshotEntries(table.services),
    endpoints: snapshotEntries(table.endpoints),
    portsTaken,
    fixed,
    ipv4,
    ...(ipv6 ? { ipv6: ipv6.state } : {}),
    inIpv4,
    inIpv6: (task) => ipv6?.view(task),
    localAddressCounts,
    plan: withLists(fixed, ipv4, ipv6?.state),
  };
}

/** Counts the addresses that this node's tasks have on each network. */
function countLocalAddresses(tasks: readonly PlannedTask[], self: Peer): Map<NetworkId, number> {
  const localAddressCounts = new Map<NetworkId, number>();
  for (const { endpoint } of tasks) {
    if (endpoint.nodeId !== self.nodeId) continue;
    for (const { networkId } of endpoint.addresses) {
      localAddressCounts.set(networkId, (localAddressCounts.get(networkId) ?? 0) + 1);
    }
  }
  return localAddressCounts;
}

/** Returns the filter settings that IPv4 and IPv6 share. */
function commonFilter(
  nodes: { self: Peer; peers: readonly Peer[]; encryption: EncryptionPlan | undefined },
  dataPathPort: number,
  options: PlanOptions,
) {
  const { self, peers, encryption } = nodes;
  return {
    dataPathPort,
    balance: options.balance,
    hasBrNetfilter: options.hasBrNetfilter,
    peers: peers.map((peer) => ({
      address: peer.dataPathAddr,
      mac: meshMac(peer.dataPathAddr),
      index: peer.index,
      ...(encryption ? { encryptedMac: encryptedMac(peer.dataPathAddr) } : {}),
    })),
    ...(encryption ? { encryptedPort: encryption.link.port } : {}),
    ...(isMarked(self) ? {} : { isBeyondMarks: true as const }),
  };
}

/**
 * Returns the desired state of the VXLAN device: its address, and a neighbour entry and a forwarding entry for each
 * peer.
 */
function meshDevice(
  self: Peer,
  peers: readonly Peer[],
  dataPathPort: number,
  underlayMtu: number,
): Pick<FixedPlan, "link" | "meshAddress" | "neighbours" | "forwarding"> {
  return {
    link: {
      mac: meshMac(self.dataPathAddr),
      mtu: overlayMtu(underlayMtu),
      vni: MESH_VNI,
      local: self.dataPathAddr,
      port: dataPathPort,
    },
    meshAddress: self.meshAddress,
    neighbours: peers.map((peer) => ({
      address: peer.dataPathAddr,
      mac: meshMac(peer.dataPathAddr),
    })),
    forwarding: peers.map((peer) => ({
      mac: meshMac(peer.dataPathAddr),
      address: peer.dataPathAddr,
    })),
  };
}

/**
 * Returns the services sorted by ID. If two table entries have the same service ID, the entry whose key sorts last
 * wins.
 */
function servicesInOrder(table: MeshTable, conflicts: string[]): Map<string, ServiceEntry> {
  const sorted = [...table.services].sort(
    ([key, a], [other, b]) => compareText(a.serviceId, b.serviceId) || compareText(key, other),
  );
  const services = new Map<string, ServiceEntry>();
  for (const [, service] of sorted) {
    if (services.has(service.serviceId))
      conflicts.push(`service ${service.name}: duplicate service ID`);
    services.set(service.serviceId, service);
  }
  return services;
}

function bridgesOf(present: readonly Network[]): Map<NetworkId, string> {
  return new Map(present.map((network) => [network.id, bridgeName(network.id)]));
}

type Ipv6Part = {
  state: FamilyState;
  fixed: NonNullable<FixedPlan["six"]>;
  sysctls: MeshSysctl[];
  view(task: PlannedTask): PlannedTask | undefined;
};

/** The smallest MTU that IPv6 allows. Source: RFC 8200, section 5. */
const IPV6_MTU_MIN = 1_280;

/**
 * Computes the desired IPv6 networking state, starting from the tasks as planned for IPv4. Returns undefined if no
 * network has IPv6 or this node cannot use IPv6.
 */
function planIpv6(
  choices: Choices,
  tasks: readonly PlannedTask[],
  common: Pick<
    FilterPlan,
    "dataPathPort" | "encryptedPort" | "balance" | "hasBrNetfilter" | "isBeyondMarks" | "peers"
  >,
): Ipv6Part | undefined {
  const { self, peers, presentIds, hasEncryption, options, conflicts } = choices;
  if (!choices.networks.some((network) => network.subnet6 !== undefined)) return undefined;
  if (options.hasIpv6 === false) {
    conflicts.push(
      "IPv6 is disabled on this node's overlay networks: the kernel does not support IPv6",
    );
    return undefined;
  }
  const mtu = overlayMtu(options.underlayMtu);
  if (mtu < IPV6_MTU_MIN) {
    // Skip IPv6 entirely. With this MTU the kernel would reject the IPv6 addresses, and that error would block the IPv4
    // configuration too.
    conflicts.push(
      `IPv6 is disabled on this node's overlay networks: IPv6 requires an MTU of ${IPV6_MTU_MIN}, but the overlay MTU is ${mtu}`,
    );
    return undefined;
  }
  const networks = networksInIpv6(choices.networks, conflicts);
  const networkById = new Map(networks.map((network) => [network.id, network]));
  const present = networks.filter(
    (network) => presentIds.has(network.id) && choices.isSupported(network),
  );
  const view = (task: PlannedTask) => taskInIpv6(task, networkById);
  const source = meshAddress6(self.meshAddress);
  const hops = peers.map((peer) => hopInIpv6(peer));
  const meshAddresses = uniqueAddresses([source, ...hops.map(({ meshAddress }) => meshAddress)]);
  const bridges = bridgesOf(present);
  const existingBridges = [...bridges.values()].filter(
    (name) => options.devices?.has(name) ?? true,
  );
  const state = planFamily(
    {
      selfId: self.nodeId,
      rank: choices.rank,
      source,
      hopOf: new Map(hops.map((hop) => [hop.nodeId, hop])),
      networkById,
      presentIds,
      sources: new Map(
        [self, ...peers].map(({ nodeId, addresses6 }) => [
          nodeId,
          (addresses6 ?? []).filter(isIpv6),
        ]),
      ),
      bridges,
      proxyBridges: new Set(existingBridges),
      services: servicesInIpv6(choices.services),
      publishedOf: choices.publishedOf,
      isSparse: true,
      hasLocalVirtualIps: options.hasLocalVirtualIps === true,
      needsUnready: options.needsUnready === true,
      isAddress: isIpv6,
    },
    tasks.flatMap((task) => view(task) ?? []),
    meshAddresses,
    conflicts,
  );
  return {
    state,
    view,
    fixed: {
      filter: {
        family: "ipv6",
        ...common,
        meshAddresses,
        ...networkParts(networks, present),
        ...encryptedParts(networks),
      },
      routing: {
        addresses: [
          ...meshDevices(hasEncryption).map((device) => ({
            device,
            address: source,
            prefixLength: 128,
          })),
          ...existingBridges.map((device) => ({
            device,
            address: BRIDGE_LINK_LOCAL,
            prefixLength: 64,
          })),
        ],
        rules: [...planRules(peers), ...(hasEncryption ? planEncryptedRules(peers, present) : [])],
        neighbours: peers.flatMap((peer) => neighboursInIpv6(peer, hasEncryption)),
        routes: [
          ...peerRoutes(hops, source),
          ...(hasEncryption ? encryptedReturns(hops, source) : []),
        ],
      },
    },
    sysctls: planSysctls6(meshDevices(hasEncryption), [...bridges.values()], {
      advertisedDevices: options.advertisedDevices ?? [],
    }),
  };
}

function encryptedParts(networks: OverlayNetwork[]): Pick<FilterPlan, "encryptedSubnets"> {
  const encryptedSubnets = networks.filter(isEncrypted).map(({ subnet }) => subnet);
  return encryptedSubnets.length > 0 ? { encryptedSubnets } : {};
}

function networkParts(
  networks: OverlayNetwork[],
  present: OverlayNetwork[],
): Pick<FilterPlan, "networks" | "subnets" | "gateways"> {
  return {
    networks: present.map((network) => ({
      bridge: bridgeName(network.id),
      subnet: network.subnet,
      isOpen: !network.spec.Ingress,
      ...(network.spec.Internal && !network.spec.Ingress
        ? { internal: { gateway: network.gateway } }
        : {}),
      ...(isEncrypted(network) ? { isEncrypted: true as const } : {}),
    })),
    subnets: networks.map((network) => network.subnet),
    gateways: networks.map((network) => network.gateway),
  };
}

/** Returns the task address that published ports forward to, or undefined if the task has only internal networks. */
export function publishAddressOf(
  endpoint: Pick<EndpointEntry, "addresses">,
  networkById: ReadonlyMap<NetworkId, Network>,
): string | undefined {
  // Use the network with the container's default route, so that requests and replies cross the same bridge.
  let best: { network: Network; address: string } | undefined;
  for (const attachment of endpoint.addresses) {
    const network = networkById.get(attachment.networkId);
    if (!network || network.spec.Internal) continue;
    if (!best || compareDefaultRoutePriority(network, best.network) < 0) {
      best = { network, address: attachment.address };
    }
  }
  return best?.address;
}
