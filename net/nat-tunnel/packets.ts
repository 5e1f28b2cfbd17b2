/**
 * Converts between the VXLAN packets on the tun device and the inner packets that cross the NAT tunnel. The outer
 * headers are meaningless on the other side, so the receiver rebuilds them.
 *
 * Layout: IPv4 (20) │ UDP (8) │ VXLAN (8) │ Ethernet (14) │ inner packet
 */
import { parseIpv4 } from "../../core/ipv4.ts";
import { MESH_VNI, meshMac, natTunnelAddress, natTunnelIndex } from "../mesh/plan/names.ts";

/** The total size of the outer headers. */
const HEAD_BYTES = 50;
const UDP = 17;
const IP_HEAD_BYTES = 20;
const ETHERNET = 36;
const VNI_VALID = 0x0800_0000;
const IPV4 = 0x0800;
const IPV6 = 0x86dd;

/**
 * Extracts the inner packet and the destination node's index from a VXLAN packet. Returns undefined if this host's
 * VXLAN device did not send the packet. The source address must be the host's own, which rejects packets forged by
 * containers.
 */
export function innerPacket(
  outer: Buffer,
  { address, port }: { address: string; port: number },
): { index: number; packet: Buffer } | undefined {
  if (outer.length <= HEAD_BYTES || outer[0] !== 0x45 || outer[9] !== UDP) return undefined;
  // Drop fragments. They occur only if the sending device has a larger MTU than the tun device.
  if ((outer.readUInt16BE(6) & 0x3fff) !== 0) return undefined;
  if (outer.readUInt16BE(IP_HEAD_BYTES + 2) !== port) return undefined;
  if (outer.readUInt32BE(12) !== parseIpv4(address)) return undefined;
  if (outer.readUInt32BE(32) !== MESH_VNI << 8) return undefined;
  const index = natTunnelIndex(outer.readUInt32BE(16));
  return index === undefined ? undefined : { index, packet: outer.subarray(HEAD_BYTES) };
}

/**
 * Returns a function that adds VXLAN headers to a packet, so that this host's VXLAN device accepts it. `from` is the
 * index of the sending node. The function writes the result to `into` and returns its length. It returns 0 if the
 * packet is not IP or does not fit.
 */
export function outerWriter(host: { from: number; address: string; port: number }) {
  const head = Buffer.alloc(HEAD_BYTES);
  const source = natTunnelAddress(host.from);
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
    // Write the UDP length. The UDP checksum stays 0 (none), which VXLAN allows.
    into.writeUInt16BE(length - IP_HEAD_BYTES, IP_HEAD_BYTES + 4);
    into.writeUInt16BE(version === 4 ? IPV4 : IPV6, HEAD_BYTES - 2);
    packet.copy(into, HEAD_BYTES);
    return length;
  };
}
