/**
 * Tells local containers that a task's IP address has moved to another node. It sends a gratuitous ARP or an
 * unsolicited IPv6 neighbour advertisement on the local bridge. Without this, they keep sending to the old container's
 * MAC address for up to 44 s (measured). An address that moves to this node needs no announcement, because the bridge
 * routes its packets.
 *
 * Frames are sent on a packet socket, because starting a process per address would be too slow. Announcements are best
 * effort: if one is lost, containers recover when their neighbour cache entry expires.
 */
import { dlopen, FFIType, ptr } from "bun:ffi";
import { assert } from "../../core/assert.ts";
import { parseAddress6, parseCidr6 } from "../../core/store/cidr6.ts";
import { parseIpv4, parseIpv4Block } from "../../core/ipv4.ts";
import { BRIDGE_LINK_LOCAL } from "./plan/names.ts";
import { inNamespace } from "./kernel/netlink.ts";
import type { Interface } from "./kernel/observe.ts";
import type { FilterPlan, MeshPlan } from "./plan/plan.ts";

/** An address to announce, with the interface index and MAC address of its bridge. */
export type Announcement = { address: string; deviceIndex: number; mac: string };
export type Announcer = { announce(items: readonly Announcement[]): void; stop(): void };

const AF_PACKET = 17;
const SOCK_RAW_CLOEXEC = 0x80003;
const ETHERTYPE_ARP = 0x0806;
const ETHERTYPE_IPV6 = 0x86dd;
const BROADCAST = Buffer.alloc(6, 0xff);
/** The Ethernet address of ff02::1, the all-nodes multicast group. */
const ALL_NODES_MAC = Buffer.from("333300000001", "hex");
const ALL_NODES = addressBytes6("ff02::1");
const BRIDGE_ADDRESS = addressBytes6(BRIDGE_LINK_LOCAL);
const ICMPV6 = 58;
const NEIGHBOUR_ADVERTISEMENT = 136;
/** Sets only the Override flag: the advertisement is unsolicited and replaces cached entries. */
const OVERRIDE_FLAG = 0x20;
const TARGET_MAC_OPTION = 2;
/** Receivers require the maximum hop limit, which proves that no router forwarded the packet. */
const HOP_LIMIT = 255;
/**
 * The maximum number of addresses announced per update. Containers learn about any remaining addresses when their
 * neighbour cache entries expire.
 */
const ANNOUNCEMENTS_MAX = 1_024;
/**
 * Each announcement is sent a second time after this delay, because the kernel ignores an ARP update that arrives
 * within a second of the previous update.
 */
const REPEAT_DELAY_MS = 1_200;

type Bridge<T> = { first: T; last: T; deviceIndex: number; mac: string };

/**
 * Returns the ARP and NDP announcements for remote tasks that have just received an address in the subnet of a local
 * bridge. `addedAddresses` lists the new task addresses, each as `<address>@<node ID>`.
 */
export function announcementsOf(
  plan: Pick<MeshPlan, "filter" | "filter6">,
  addedAddresses: MeshPlan["legs"],
  nodeId: string | undefined,
  interfaces: readonly Interface[],
): Announcement[] {
  if (addedAddresses.length === 0) return [];
  const bridges = bridgesOf(plan.filter, parseIpv4Block, interfaces);
  const bridges6 = bridgesOf(plan.filter6, parseCidr6, interfaces);
  return addedAddresses.flatMap((entry) => {
    const [address = "", node] = entry.split("@");
    if (node === nodeId) return [];
    const bridge = address.includes(":")
      ? bridgeOf(bridges6, parseAddress6(address))
      : bridgeOf(bridges, parseIpv4(address));
    return bridge ? [{ address, deviceIndex: bridge.deviceIndex, mac: bridge.mac }] : [];
  });
}

function bridgesOf<T>(
  filter: Pick<FilterPlan, "networks"> | undefined,
  parseBlock: (subnet: string) => { first: T; last: T } | undefined,
  interfaces: readonly Interface[],
): Bridge<T>[] {
  return (filter?.networks ?? []).flatMap(({ bridge, subnet }) => {
    const device = interfaces.find(({ name }) => name === bridge);
    const block = parseBlock(subnet);
    return device && block ? [{ ...block, deviceIndex: device.index, mac: device.mac }] : [];
  });
}

function bridgeOf<T extends number | bigint>(
  bridges: readonly Bridge<T>[],
  value: T | undefined,
): Bridge<T> | undefined {
  if (value === undefined) return undefined;
  return bridges.find(({ first, last }) => value >= first && value <= last);
}

/** Builds the Ethernet frame of an announcement. Returns undefined if the IP or MAC address is invalid. */
export function announcementFrame(address: string, mac: string): Buffer | undefined {
  const sender = Buffer.from(mac.replaceAll(":", ""), "hex");
  if (sender.length !== 6) return undefined;
  const value = parseIpv4(address);
  if (value !== undefined) return arpFrame(value, sender);
  return parseAddress6(address) === undefined
    ? undefined
    : advertisementFrame(addressBytes6(address), sender);
}

/** Builds an ARP announcement (RFC 5227). */
function arpFrame(address: number, sender: Buffer): Buffer {
  const ip = Buffer.alloc(4);
  ip.writeUInt32BE(address);
  // Hardware type Ethernet, protocol IPv4, address lengths 6 and 4, operation "request".
  const kind = Buffer.from([0, 1, 8, 0, 6, 4, 0, 1]);
  const type = bytes16(ETHERTYPE_ARP);
  return Buffer.concat([BROADCAST, sender, type, kind, sender, ip, Buffer.alloc(6), ip]);
}

/** Builds a neighbour advertisement (RFC 4861 §4.4). */
function advertisementFrame(address: Buffer, sender: Buffer): Buffer {
  const flags = Buffer.from([OVERRIDE_FLAG, 0, 0, 0]);
  // The option's length is in units of 8 bytes.
  const option = Buffer.concat([Buffer.from([TARGET_MAC_OPTION, 1]), sender]);
  const body = Buffer.concat([flags, address, option]);
  const message = (checksum: number) =>
    Buffer.concat([Buffer.from([NEIGHBOUR_ADVERTISEMENT, 0]), bytes16(checksum), body]);
  const addresses = Buffer.concat([BRIDGE_ADDRESS, ALL_NODES]);
  const length = bytes16(message(0).length);
  const pseudoHeader = [addresses, bytes16(0), length, bytes16(0), bytes16(ICMPV6)];
  const sum = internetChecksum(Buffer.concat([...pseudoHeader, message(0)]));
  const header = Buffer.from([0x60, 0, 0, 0, ...length, ICMPV6, HOP_LIMIT]);
  const type = bytes16(ETHERTYPE_IPV6);
  return Buffer.concat([ALL_NODES_MAC, sender, type, header, addresses, message(sum)]);
}

/** The checksum of an even number of bytes. Source: RFC 1071. */
function internetChecksum(bytes: Buffer): number {
  let sum = 0;
  for (let offset = 0; offset < bytes.length; offset += 2) sum += bytes.readUInt16BE(offset);
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
  return ~sum & 0xffff;
}

function bytes16(value: number): Buffer {
  return Buffer.from([value >>> 8, value & 0xff]);
}

function addressBytes6(address: string): Buffer {
  const value = parseAddress6(address);
  assert(value !== undefined, `"${address}" must be an IPv6 address`);
  return Buffer.from(value.toString(16).padStart(32, "0"), "hex");
}

/** Builds the `struct sockaddr_ll` for sending the frame on this interface. */
function packetAddress(deviceIndex: number, frame: Buffer): Buffer {
  const bytes = Buffer.alloc(20);
  bytes.writeUInt16LE(AF_PACKET, 0);
  frame.copy(bytes, 2, 12, 14);
  bytes.writeInt32LE(deviceIndex, 4);
  bytes.writeUInt8(6, 11);
  frame.copy(bytes, 12, 0, 6);
  return bytes;
}

/**
 * Creates a sender of ARP and NDP announcements in the current network namespace, or in `namespacePath`. If the packet
 * socket cannot be opened, announcements are silently skipped.
 */
export function startAnnouncer(namespacePath?: string): Announcer {
  const { i32, u64, ptr: pointer } = FFIType;
  const c = dlopen("libc.so.6", {
    socket: { args: [i32, i32, i32], returns: i32 },
    sendto: { args: [i32, pointer, u64, i32, pointer, FFIType.u32], returns: FFIType.i64 },
    close: { args: [i32], returns: i32 },
  }).symbols;
  // Protocol 0 makes the socket send-only.
  const open = () => c.socket(AF_PACKET, SOCK_RAW_CLOEXEC, 0);
  let socket = -1;
  try {
    socket = namespacePath === undefined ? open() : inNamespace(namespacePath, open);
  } catch {
    // Announcements are best effort, so continue without a socket.
  }
  const send = (items: readonly Announcement[]) => {
    for (const { address, deviceIndex, mac } of items) {
      const frame = announcementFrame(address, mac);
      if (!frame || socket < 0) continue;
      const to = packetAddress(deviceIndex, frame);
      c.sendto(socket, ptr(frame), frame.length, 0, ptr(to), to.length);
    }
  };
  const timers = new Set<Timer>();
  return {
    announce: (items) => {
      if (items.length === 0) return;
      const batch = items.slice(0, ANNOUNCEMENTS_MAX);
      send(batch);
      const timer = setTimeout(() => {
        timers.delete(timer);
        send(batch);
      }, REPEAT_DELAY_MS);
      timers.add(timer);
    },
    stop: () => {
      for (const timer of timers) clearTimeout(timer);
      if (socket >= 0) c.close(socket);
      socket = -1;
    },
  };
}
