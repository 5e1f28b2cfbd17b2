/**
 * The mesh's packets as the tun device gives and takes them, and what of them crosses the passage: the packet of the
 * containers alone. Addresses of hosts and devices mean nothing at the other end, and are made anew there.
 *
 *     IPv4 (20) │ UDP (8) │ VXLAN (8) │ Ethernet (14) │ the containers' packet
 */
import { parseIpv4 } from "../../core/ipv4.ts";
import { MESH_VNI, meshMac, passageAddress, passageIndex } from "../mesh/plan/names.ts";

/** Bytes around the containers' packet. */
const HEAD_BYTES = 50;
const UDP = 17;
const IP_HEAD_BYTES = 20;
const ETHERNET = 36;
const VNI_VALID = 0x0800_0000;
const IPV4 = 0x0800;
const IPV6 = 0x86dd;

/**
 * Whom a packet of the mesh is for, and the containers' packet in it; undefined for anything else. The mesh sends from
 * the host's own address, which no container can: what one of them makes up to look like it is not taken.
 */
export function innerPacket(
  outer: Buffer,
  { address, port }: { address: string; port: number },
): { index: number; packet: Buffer } | undefined {
  if (outer.length <= HEAD_BYTES || outer[0] !== 0x45 || outer[9] !== UDP) return undefined;
  // A fragment; its sender's device is larger than this one.
  if ((outer.readUInt16BE(6) & 0x3fff) !== 0) return undefined;
  if (outer.readUInt16BE(IP_HEAD_BYTES + 2) !== port) return undefined;
  if (outer.readUInt32BE(12) !== parseIpv4(address)) return undefined;
  if (outer.readUInt32BE(32) !== MESH_VNI << 8) return undefined;
  const index = passageIndex(outer.readUInt32BE(16));
  return index === undefined ? undefined : { index, packet: outer.subarray(HEAD_BYTES) };
}

/**
 * Writes packets from the node with index `from` as the mesh of this host takes them: `write` gives the length in
 * `into`, 0 for what is no IP packet.
 */
export function outerWriter(host: { from: number; address: string; port: number }) {
  const head = Buffer.alloc(HEAD_BYTES);
  const source = passageAddress(host.from);
  head.writeUInt16BE(0x4500, 0);
  head[8] = 64;
  head[9] = UDP;
  head.writeUInt32BE(parseIpv4(source) ?? 0, 12);
  head.writeUInt32BE(parseIpv4(host.address) ?? 0, 16);
  head.writeUInt16BE(host.port, IP_HEAD_BYTES);
  head.writeUInt16BE(host.port, IP_HEAD_BYTES + 2);
  head.writeUInt32BE(VNI_VALID, 28);
  head.writeUInt32BE(MESH_VNI << 8, 32);
  Buffer.from(meshMac(host.address).replaceAll(":", ""), "hex").copy(head, ETHERNET);
  Buffer.from(meshMac(source).replaceAll(":", ""), "hex").copy(head, ETHERNET + 6);
  let fixedSum = 0;
  for (let at = 0; at < IP_HEAD_BYTES; at += 2) fixedSum += head.readUInt16BE(at);
  return (packet: Buffer, into: Buffer): number => {
    const version = (packet[0] ?? 0) >> 4;
    const length = HEAD_BYTES + packet.length;
    if ((version !== 4 && version !== 6) || length > into.length) return 0;
    head.copy(into);
    into.writeUInt16BE(length, 2);
    let sum = fixedSum + length;
    while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
    into.writeUInt16BE(~sum & 0xffff, 10);
    // A checksum of 0 is none, as VXLAN has it.
    into.writeUInt16BE(length - IP_HEAD_BYTES, IP_HEAD_BYTES + 4);
    into.writeUInt16BE(version === 4 ? IPV4 : IPV6, HEAD_BYTES - 2);
    packet.copy(into, HEAD_BYTES);
    return length;
  };
}
