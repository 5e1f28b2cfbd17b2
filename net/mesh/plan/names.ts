/** The names and numbers of shoal's kernel objects. No other software on the host may use them. */
import { createHash } from "node:crypto";
import { assert } from "../../../core/assert.ts";
import type { NetworkId } from "../../../core/ids.ts";
import { isMarked, MARKED_INDEX_MAX, NODE_INDEX_MAX } from "../../../core/objects/node.ts";
import { formatAddress6, parseAddress6 } from "../../../core/store/cidr6.ts";
import { formatIpv4, parseIpv4 } from "../../../core/ipv4.ts";

/** The VXLAN device for all unencrypted overlay networks. */
export const MESH_DEVICE = "shmesh";
export const MESH_VNI = 4096;
/** The VXLAN device for encrypted networks. Its traffic is either encrypted or dropped. */
export const ENCRYPTED_DEVICE = "shmeshe";
export const ENCRYPTED_VNI = 4097;
export function isMeshDevice(device: string): boolean {
  return device === MESH_DEVICE || device === ENCRYPTED_DEVICE;
}
/** The common prefix of both VXLAN devices, for wildcards in nft (`"shmesh*"`) and iptables (`shmesh+`). */
export const MESH_DEVICE_PREFIX = MESH_DEVICE;
export const NFT_TABLE = "shoal";
/** The protocol number of shoal's routes: `ip route show proto 117` lists them. */
export const ROUTE_PROTOCOL = 117;
/**
 * The priority of the `ip rule` that lets replies marked by shoal skip the routing rules of other software. Without it,
 * a VPN could route these packets through its own table. For example, Tailscale's fwmark equals shoal's mark for node
 * index 8. The priority must be below 100, where NetBird's rules start.
 */
export const RULE_BYPASS_PRIORITY = 90;
/**
 * Shoal never moves a rule ahead of a foreign rule with this priority or a lower one. That keeps priorities free for
 * rules that are added without one, and lets an administrator override shoal's routing.
 */
export const RULE_RESERVED_PRIORITY_MAX = 10;
/** The priority of a no-op `ip rule`. Packets to overlay addresses jump to it, past the rules of other software. */
export const RULE_OVERLAY_PRIORITY = 19_997;
/** The priority of the `ip rule` that lets packets without shoal's fwmark skip the per-peer rules. */
export const RULE_GATE_PRIORITY = 19_999;
/**
 * The base priority of the per-peer `ip rule`s. When an external client connects through a peer, that peer's rule
 * routes the replies back to it. The rule's priority is this value plus the peer's node index. Peers with an index
 * above 4,095 have no rule.
 */
export const RULE_PEER_PRIORITY = 20_000;
/**
 * The base number of the routing tables that send replies back through a peer. A peer's table is this number plus its
 * node index. The value is high to avoid other software's tables: Amazon's tools, for example, start at 10,000 for
 * additional network interfaces.
 */
export const RETURN_TABLE = 117_010_000;
/**
 * The priority of a no-op `ip rule` placed after the last per-peer rule. It is the jump target for packets that skip
 * the per-peer rules.
 */
export const RULE_CLOSE_PRIORITY = RULE_PEER_PRIORITY + MARKED_INDEX_MAX + 1;
/** The lowest priority that shoal scans when it looks for its own `ip rule`s. */
export const RULE_FIRST_PRIORITY = 19_990;
/**
 * The priority of the `ip rule`s that match marked packets from an encrypted network's bridge. These rules jump to the
 * per-peer rules at `RULE_ENCRYPTED_PRIORITY`.
 */
export const RULE_BRANCH_PRIORITY = 20_000;
/**
 * The base priority of the per-peer `ip rule`s that route replies from encrypted networks back through a peer. Each
 * peer's rule uses this priority plus the peer's node index.
 */
export const RULE_ENCRYPTED_PRIORITY = 25_000;
/**
 * The priority of a no-op `ip rule` that serves as a jump target. It comes after the per-peer rules for encrypted
 * networks, so a packet skips those rules by jumping to it.
 */
export const RULE_ENCRYPTED_CLOSE_PRIORITY = RULE_ENCRYPTED_PRIORITY + MARKED_INDEX_MAX + 1;
/**
 * The routing table for traffic from encrypted networks to other nodes' overlay addresses. It uses the encrypted VXLAN
 * device. This value plus a peer's node index is the table that routes replies back through that peer.
 */
export const ENCRYPTED_TABLE = 117_020_000;

/** The IPsec request ID that identifies shoal's security associations and policies. */
export const XFRM_REQID = 7_563_373;
/**
 * The priorities of two kinds of IPsec policy. The first requires encryption on the encrypted VXLAN port, and the
 * second blocks all other traffic on that port.
 */
export const XFRM_PRIORITY = 1_170;
export const XFRM_BLOCK_PRIORITY = 1_171;

/**
 * Bits 16-27 of the conntrack mark and the packet mark. They hold the index of the ingress node, the node that an
 * external client connected to.
 */
export const MARK_NODE_MASK = 0x0fff_0000;
export const MARK_NODE_SHIFT = 16;
/**
 * Bit 31 of the packet mark, set when shoal has stored a node index in bits 16-27. If it is clear, bits 16-27 may
 * belong to another program and must not be read or cleared.
 */
export const MARK_RETURN = 0x8000_0000;
/** Bit 28 of the packet mark: shoal's forward chain permitted this packet. */
export const MARK_PERMIT = 0x1000_0000;
/** Bit 29 of the conntrack mark: the connection arrived at a published port on this node. */
export const MARK_PUBLISHED = 0x2000_0000;
/** Bit 30 of the conntrack mark: the connection must be masqueraded, so the task sees this node's address. */
export const MARK_SNAT = 0x4000_0000;

/**
 * Bit 30 of the packet mark flags a packet for IPVS. The whole mark then identifies the IPVS service
 * (`ipvsAddressMark`, `ipvsPortMark`). If bit 29 is also set, the service is a published port.
 */
export const IPVS_MARK = 0x4000_0000;
export const IPVS_MARK_PORT = 0x2000_0000;

export const BRIDGE_PREFIX = "sh";
const BRIDGE_NAME = /^sh[0-9a-f]{8}$/;

/**
 * Returns an overlay network's bridge name, which is the same on every node: `sh` and 8 hex digits. The network ID is
 * hashed because interface names are limited to 15 characters.
 */
export function bridgeName(networkId: NetworkId): string {
  const digest = createHash("sha256").update(networkId).digest("hex");
  return BRIDGE_PREFIX + digest.slice(0, 8);
}

/** Reports whether the name has the form that `bridgeName` returns. */
export function isBridgeName(device: string): boolean {
  return BRIDGE_NAME.test(device);
}

/**
 * Returns the UDP port of the encrypted VXLAN device. This port is not visible on the network, because the packets are
 * wrapped in IPsec ESP.
 */
export function encryptedPort(dataPathPort: number): number {
  return dataPathPort + 1;
}

/**
 * The base addresses from which shoal's own devices get their addresses. A node's address is the base plus its node
 * index.
 * - `marked` is the base for indexes up to 4,095. It is link-local.
 * - `beyond` is the base for higher indexes, which do not fit in the link-local block. It is in the reserved range
 *   240.0.0.0/4.
 */
type IndexBlocks = { marked: number; beyond: number };
const PROBE_BLOCKS: IndexBlocks = { marked: 0xa9fe_1000, beyond: 0xf054_0000 };
const NAT_TUNNEL_BLOCKS: IndexBlocks = { marked: 0xa9fe_2000, beyond: 0xf053_0000 };

/** The subnets of the addresses that `encryptedProbeAddress` returns. */
export const ENCRYPTED_PROBE_SUBNETS = ["169.254.16.0/20", "240.84.0.0/16"] as const;

function indexAddress(blocks: IndexBlocks, index: number): string {
  return formatIpv4((isMarked({ index }) ? blocks.marked : blocks.beyond) + index);
}

/**
 * Returns the IP address that `shoal net doctor` probes to test encrypted traffic to a node. The address is on that
 * node's encrypted VXLAN device.
 */
export function encryptedProbeAddress(index: number): string {
  return indexAddress(PROBE_BLOCKS, index);
}

/**
 * The name of the NAT tunnel's tun device (net/nat-tunnel). It must not start with `sh`, because the firewall rules
 * treat `sh*` devices as overlay interfaces, while this device carries the host's outer VXLAN packets.
 */
export const NAT_TUNNEL_DEVICE = "viashoal";
/** The subnets of the placeholder addresses that stand in for peers reached through the NAT tunnel. */
export const NAT_TUNNEL_SUBNETS = ["169.254.32.0/20", "240.83.0.0/16"] as const;

/** Returns the placeholder address that routes traffic for this node index into the NAT tunnel. */
export function natTunnelAddress(index: number): string {
  return indexAddress(NAT_TUNNEL_BLOCKS, index);
}

/** Returns the node index of a NAT tunnel placeholder address, or undefined for any other address. */
export function natTunnelIndex(address: number): number | undefined {
  const { marked, beyond } = NAT_TUNNEL_BLOCKS;
  const index = address - (address < beyond ? marked : beyond);
  const isValid = index >= 1 && index <= NODE_INDEX_MAX && isMarked({ index }) === address < beyond;
  return isValid ? index : undefined;
}

export function isNatTunnelAddress(address: string): boolean {
  return natTunnelIndex(parseIpv4(address) ?? 0) !== undefined;
}

/**
 * Returns the UDP port on which the NAT tunnel listens: the data path port + 3. An offset of 2 would give 4791 by
 * default, which is the port for RDMA.
 */
export function natTunnelPort(dataPathPort: number): number {
  return dataPathPort + 3;
}

/**
 * Derives the MAC address of a node's VXLAN device from its underlay address, so nodes need not exchange MAC addresses.
 */
export function meshMac(dataPathAddr: string): string {
  return macOf("02:53", dataPathAddr);
}

/** Derives the MAC address of a node's encrypted VXLAN device from its underlay address. */
export function encryptedMac(dataPathAddr: string): string {
  return macOf("02:55", dataPathAddr);
}

function macOf(prefix: string, dataPathAddr: string): string {
  const value = parseIpv4(dataPathAddr);
  assert(value !== undefined, `The data path address "${dataPathAddr}" must be IPv4`);
  const bytes = formatIpv4(value).split(".");
  return `${prefix}:${bytes.map((byte) => Number(byte).toString(16).padStart(2, "0")).join(":")}`;
}

/**
 * The prefix of the nodes' own IPv6 addresses inside the overlay (mesh addresses). It is part of MESH_POOL6
 * (core/allocator/address6.ts), which is never assigned to a network.
 */
const MESH_PREFIX6 = 0xfd73_686f_616cn << 80n;

/** Derives a node's IPv6 overlay address from its IPv4 overlay address (`meshAddress`). */
export function meshAddress6(meshAddress: string): string {
  const value = parseIpv4(meshAddress);
  assert(value !== undefined, `The mesh address "${meshAddress}" must be IPv4`);
  return formatAddress6(MESH_PREFIX6 | BigInt(value));
}

/** An arbitrary link-local prefix for `encryptedGateway6`. The IPv4 mesh address fills the last 32 bits. */
const ENCRYPTED_PREFIX6 = 0xfe80_0000_0000_0000_0000_736fn << 32n;

/**
 * Returns the IPv6 next hop for reaching a node over the encrypted VXLAN device. It is a link-local address, because
 * the kernel would reject the node's regular overlay address here: that address is routed over the unencrypted device.
 */
export function encryptedGateway6(meshAddress: string): string {
  const value = parseIpv4(meshAddress);
  assert(value !== undefined, `The mesh address "${meshAddress}" must be IPv4`);
  return formatAddress6(ENCRYPTED_PREFIX6 | BigInt(value));
}

/**
 * A link-local address that is added to every IPv6 bridge. The bridge needs a link-local address to resolve containers'
 * MAC addresses. The kernel's own address is unusable for the first two seconds, during duplicate address detection.
 */
export const BRIDGE_LINK_LOCAL = "fe80::7368:6f61:6c";

/** Returns true if the address is in the IPv6 range reserved for the nodes' own overlay addresses. */
export function isMeshAddress6(address: string): boolean {
  const value = parseAddress6(address);
  return value !== undefined && value >> 32n === MESH_PREFIX6 >> 32n;
}

export function nodeMark(index: number): number {
  return (index << MARK_NODE_SHIFT) >>> 0;
}

/**
 * Returns the packet mark for replies to an external client. The mark routes them back through the node that the client
 * connected to. `index` is that node's index.
 */
export function returnMark(index: number): number {
  return (MARK_RETURN | nodeMark(index)) >>> 0;
}
export const RETURN_MASK = (MARK_RETURN | MARK_NODE_MASK) >>> 0;

/** Sanitizes an ID for use in an nftables chain name. */
export function chainNamePart(id: string): string {
  return id.replace(/[^A-Za-z0-9_]/g, "_").slice(0, 40);
}

/**
 * Derives a virtual IP's IPVS firewall mark from the low 28 bits of the address, so no mark allocator is needed. These
 * 28 bits are enough to tell private IPv4 addresses apart.
 */
export function ipvsAddressMark(address: string): number {
  return (IPVS_MARK | ((parseIpv4(address) ?? 0) & 0x0fff_ffff)) >>> 0;
}

export const PROTOCOL_NUMBERS = { tcp: 6, udp: 17, sctp: 132 } as const;

/** Returns the IPVS firewall mark of a published port. */
export function ipvsPortMark(port: {
  protocol: keyof typeof PROTOCOL_NUMBERS;
  publishedPort: number;
}): number {
  const number = PROTOCOL_NUMBERS[port.protocol];
  return (IPVS_MARK | IPVS_MARK_PORT | (number << 16) | port.publishedPort) >>> 0;
}

/**
 * The port that nodes use to talk to each other while no manager is reachable. TCP carries health checks, only on the
 * nodes' overlay addresses (agent/node/offline/peer-health.ts). UDP carries LAN peer discovery, on all addresses
 * (peer-discovery.ts).
 */
export const NEIGHBOUR_PORT = 2_378;
/**
 * The TCP port on which nodes with the same `shoal.site` label share image layers. It is served only on the nodes'
 * overlay addresses (agent/features/images/site-cache/DESIGN.md).
 */
export const LAYER_PORT = 2_374;
/**
 * The port of the node's DNS server. Queries to port 53 of a gateway are redirected here, which leaves port 53 of the
 * host to users' DNS servers. It lies above the ephemeral range, so no client socket takes it.
 */
export const DNS_SERVER_PORT = 61_053;
