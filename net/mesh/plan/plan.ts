/** The plan: the desired kernel networking state of this node. `planner.ts` computes it, and the backends apply it. */
import { isMarked } from "../../../core/objects/node.ts";
import type { Association } from "./esp.ts";
import type { NatTunnelPlan } from "./nat-tunnel-plan.ts";

export type PlanOptions = {
  /** MTU of the device that carries the node's data path address. */
  underlayMtu: number;
  /** How a task is chosen for each connection. `increment` means round robin, which gives tests a predictable order. */
  balance: "random" | "increment";
  /**
   * True if bridged packets pass through conntrack. If false, connections from a client on the same node are
   * masqueraded, so the task does not see the client's address.
   */
  hasBrNetfilter: boolean;
  /**
   * If true, virtual IPs are configured as local addresses of the host, as IPVS requires. Otherwise they get a
   * link-scope route. @default false
   */
  hasLocalVirtualIps?: boolean;
  /**
   * True if the backend drops the connections of tasks that it does not list, as IPVS does. Otherwise `unready` is left
   * empty for large services, because sorting it would dominate the cost of a change. @default false
   */
  needsUnready?: boolean;
  /** Additional sysctls that the backend needs. @default none */
  sysctls?: readonly MeshSysctl[];
  /** False if the kernel has no IPv6. Networks are then IPv4-only on this node. @default true */
  hasIpv6?: boolean;
  /** False if this node cannot encrypt. It then ignores encrypted networks. @default false */
  canEncrypt?: boolean;
  /** Shoal's bridges that exist on the host. Some objects can only be added to an existing bridge. @default all */
  devices?: ReadonlySet<string>;
  /** The interfaces with IPv6 addresses from router advertisements. @default none */
  advertisedDevices?: readonly string[];
  /** The ports that a Docker Swarm on this host publishes, such as `80/tcp`. They are skipped. @default none */
  swarmPorts?: readonly string[];
  /** The services that have lost their HTTP routes. The proxy may still have connections to their tasks. */
  formerlyRoutedIds?: readonly string[];
};

export type MeshLink = { mac: string; mtu: number; vni: number; local: string; port: number };
export type MeshRoute = {
  /** The route's destination: a single address (`a.b.c.d/32`, or `…/128` in IPv6) or `default`. */
  destination: string;
  /** The routing table: `main` or a table number. */
  table: string;
  /**
   * The next hop. For IPv4, this is the remote node's host address. For IPv6, it is the remote node's overlay address.
   * Absent for routes to virtual IPs.
   */
  via?: string;
  /** The preferred source address, which is this node's own address inside the overlay (its mesh address). */
  source?: string;
  /** True for a `local` route, whose destination is an address of this host. */
  isLocal?: boolean;
  /** The outgoing device. @default MESH_DEVICE, the unencrypted VXLAN device */
  device?: string;
};
export type MeshRule =
  | { priority: number; mark: number; mask: number; goto: number }
  | { priority: number; mark: number; mask: number; table: number }
  | { priority: number; to: string; goto: number }
  | { priority: number; from: string; goto: number }
  | { priority: number; from: string; table: number };
export type MeshSysctl = {
  key: string;
  value: number;
  /** The network device that the sysctl belongs to. The sysctl is set only while this device exists. */
  device?: string;
  /** True if `value` is a minimum, so that a higher current value is left unchanged. */
  isMinimum?: boolean;
  /** Set the sysctl only if its current value equals this. */
  from?: number;
};
/** A proxy NDP entry: the bridge answers neighbour solicitations for this remote address. */
export type MeshProxy = { bridge: string; address: string };
export type MeshAddress6 = { device: string; address: string; prefixLength: number };
export type MeshNeighbour6 = { device: string; address: string; mac: string };
/** The desired IPv6 routing state. */
export type Ipv6Plan = {
  addresses: MeshAddress6[];
  rules: MeshRule[];
  neighbours: MeshNeighbour6[];
  routes: MeshRoute[];
  proxies: MeshProxy[];
};

export type FilterNetwork = {
  bridge: string;
  subnet: string;
  /** True if containers on this network may reach each other. False for the ingress network. */
  isOpen: boolean;
  /** True for an encrypted network, whose traffic must never use the plaintext VXLAN device. */
  isEncrypted?: true;
  /** Set for an `--internal` network: its containers reach the host only at this address, for DNS and ping. */
  internal?: { gateway: string };
};
export type Family = "ipv4" | "ipv6";
/**
 * The desired packet filtering and load-balancing state, from which a backend (nftables, iptables or IPVS) renders its
 * rules. There is one per address family. All addresses are of that family, except the host addresses in `peers`, which
 * are always IPv4.
 */
export type FilterPlan = {
  family: Family;
  dataPathPort: number;
  /** The encrypted VXLAN port, which must only carry IPsec traffic. Set if the cluster has an encrypted network. */
  encryptedPort?: number;
  /** The subnets of all encrypted networks, even if this node cannot encrypt. Plaintext traffic to them is dropped. */
  encryptedSubnets?: string[];
  balance: "random" | "increment";
  hasBrNetfilter: boolean;
  /**
   * True if this node's index is above 4,095. Such a node must masquerade connections from its published ports to
   * remote tasks. The reason is that peers route replies back to a node by its index in the packet mark, which has only
   * 12 bits for it.
   */
  isBeyondMarks?: true;
  /** The other nodes. `address` is the underlay address, and `mac` is the source MAC of their VXLAN frames. */
  peers: {
    address: string;
    mac: string;
    /** The source MAC of the peer's encrypted frames. Set if the cluster has an encrypted network. */
    encryptedMac?: string;
    index: number;
  }[];
  /** The addresses of all nodes inside the overlay, including this node's. */
  meshAddresses: string[];
  /** Networks that are (or are about to be) on this node. */
  networks: FilterNetwork[];
  /** Subnets and gateways of all networks of the cluster. */
  subnets: string[];
  gateways: string[];
  /** The addresses of local tasks. A task may be balanced to itself, which needs hairpin NAT. */
  localAddresses: string[];
  /**
   * Pairs of a node's host address and a task on that node that has published ports. If that node connects to a
   * published port here and is balanced to its own task, the connection is masqueraded. Otherwise that node would drop
   * the packets, because their source is its own address.
   */
  selfLoops: { node: string; task: string }[];
  /** The target ports of local tasks that are behind published ports. */
  publishedTasks: { address: string; protocol: string; port: number }[];
  virtualIps: {
    serviceId: string;
    bridge: string;
    address: string;
    /**
     * True if connections from one client address go to the same task, for as long as the set of target tasks is
     * unchanged.
     */
    hasAffinity: boolean;
    chain: string;
    targets: string[];
    /** Tasks that get no new connections but may have existing ones. */
    unready: string[];
  }[];
  ports: {
    serviceId: string;
    protocol: "tcp" | "udp" | "sctp";
    publishedPort: number;
    targetPort: number;
    /**
     * True if connections from one client address go to the same task, for as long as the set of target tasks is
     * unchanged.
     */
    hasAffinity: boolean;
    /** True if connections are masqueraded, so that tasks see this node's address instead of the client's. */
    isSnat: boolean;
    targets: string[];
    unready: string[];
  }[];
};

/**
 * Returns the MAC address of each peer's VXLAN devices together with the peer's node index. Peers with an index above
 * 4,095 are skipped, because their index does not fit in the packet mark.
 */
export function markedMacs(peers: FilterPlan["peers"]): { mac: string; index: number }[] {
  return peers.filter(isMarked).flatMap(({ index, mac, encryptedMac }) => {
    const plain = { mac, index };
    return encryptedMac === undefined ? [plain] : [plain, { mac: encryptedMac, index }];
  });
}

export type EncryptionPolicy = {
  direction: "in" | "out";
  port: number;
  /**
   * The pair of hosts whose traffic must be encrypted. Undefined for the catch-all policy, which blocks all other
   * traffic on the port.
   */
  between?: { source: string; target: string };
};

export type Outbound = {
  peerId: string;
  keyId: string;
  target: string;
  /**
   * One outbound security association for each of this node's key generations, newest last. A key generation is a
   * random value from which the node derives its keys.
   */
  byGeneration: { generation: string; association: Association }[];
};

export type EncryptionPlan = {
  link: MeshLink;
  /**
   * The addresses of the encrypted VXLAN device: the node's address inside the overlay, and the address that `shoal net
   * doctor` probes.
   */
  addresses: string[];
  peers: { address: string; mac: string }[];
  policies: EncryptionPolicy[];
  /** This node's key generations (random inputs to its outbound IPsec keys) that the managers have confirmed. */
  generations: string[];
  /**
   * The IPsec security associations (SAs) derived from the cluster's keys. Absent while the keys are unknown, for
   * example after starting with no manager reachable. Existing SAs are then left in place.
   */
  keyed?: {
    keyIds: string[];
    inbound: Association[];
    outbound: Outbound[];
    /**
     * The outbound security associations that may stay in the kernel because their key is still valid. If there are
     * several for one peer, the kernel sends with the newest.
     */
    allowed: Association[];
  };
};

export type MeshPlan = {
  link: MeshLink;
  meshAddress: string;
  neighbours: { address: string; mac: string }[];
  forwarding: { mac: string; address: string }[];
  routes: MeshRoute[];
  rules: MeshRule[];
  sysctls: MeshSysctl[];
  filter: FilterPlan;
  /**
   * The desired IPv6 filtering and load-balancing state. Set, together with `ipv6`, if the cluster has an IPv6 network.
   */
  filter6?: FilterPlan;
  /** The desired IPsec state. Set if the cluster has an encrypted network and this node can encrypt. */
  encryption?: EncryptionPlan;
  ipv6?: Ipv6Plan;
  /** The NAT tunnel's configuration. Set if any peer is reached through the tunnel. */
  passage?: NatTunnelPlan;
  /**
   * Every task address in the cluster, as `address@nodeId@owner` (`legs.ts`). When an address changes its owner, its
   * conntrack entries must be deleted.
   */
  legs: string[];
  /** The addresses of this node's ready tasks. */
  ready: string[];
  /**
   * Descriptions of the peers, networks and services that were skipped because they are invalid or conflict with
   * others.
   */
  conflicts: string[];
};
