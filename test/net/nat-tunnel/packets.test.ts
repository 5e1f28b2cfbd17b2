import { expect, test } from "bun:test";
import { parseIpv4 } from "../../../core/ipv4.ts";
import { natTunnelAddress } from "../../../net/mesh/plan/names.ts";
import { innerPacket, outerWriter } from "../../../net/nat-tunnel/packets.ts";

const PORT = 4_789;
/** The sending host. */
const HOST = { address: "10.0.0.2", port: PORT };
const INNER = Buffer.concat([Buffer.from([0x45]), Buffer.alloc(99, 7)]);

function written(packet: Buffer): Buffer {
  const into = Buffer.alloc(2_000);
  const write = outerWriter({ from: 300, address: "10.0.0.1", port: PORT });
  return into.subarray(0, write(packet, into));
}
/** Returns the packet as the local mesh would send it to the node with index 4095. */
function toPeer(packet: Buffer): Buffer {
  const outer = written(packet);
  outer.writeUInt32BE(parseIpv4(HOST.address) ?? 0, 12);
  outer.writeUInt32BE(parseIpv4(natTunnelAddress(4_095)) ?? 0, 16);
  return outer;
}

test("extracts the inner packet and node index, and rebuilds valid outer headers", () => {
  expect(innerPacket(toPeer(INNER), HOST)).toEqual({ index: 4_095, packet: INNER });
  const outer = written(INNER);
  expect(outer.length).toBe(INNER.length + 50);
  let sum = 0;
  for (let at = 0; at < 20; at += 2) sum += outer.readUInt16BE(at);
  expect((sum & 0xffff) + (sum >>> 16)).toBe(0xffff);
  expect([...outer.subarray(12, 20)]).toEqual([169, 254, 33, 44, 10, 0, 0, 1]);
  // The Ethernet header: to this host's VXLAN device, from that of node 300.
  expect(outer.subarray(36, 50).toString("hex")).toBe("02530a0000010253a9fe212c0800");
  const six = written(Buffer.concat([Buffer.from([0x60]), Buffer.alloc(50)]));
  expect(six.readUInt16BE(48)).toBe(0x86dd);
});

test("rejects all other packets", () => {
  expect(written(Buffer.from([0xf0, 0, 1, 2]))).toHaveLength(0);
  expect(written(Buffer.alloc(1_999, 0x45))).toHaveLength(0);
  const change = (act: (outer: Buffer) => void) => {
    const outer = toPeer(INNER);
    act(outer);
    return innerPacket(outer, HOST);
  };
  const changes: ((outer: Buffer) => void)[] = [
    (outer) => outer.writeUInt8(6, 9), // TCP
    (outer) => outer.writeUInt16BE(0x2000, 6), // a fragment
    (outer) => outer.writeUInt16BE(53, 22), // another port
    (outer) => outer.writeUInt32BE(4_097 << 8, 32), // an encrypted network
    (outer) => outer.writeUInt32BE(parseIpv4("169.254.48.0") ?? 0, 16), // no node's address
    (outer) => outer.writeUInt32BE(parseIpv4("172.17.0.2") ?? 0, 12), // forged by a container
    (outer) => outer.writeUInt32BE(parseIpv4(natTunnelAddress(1)) ?? 0, 12), // forged, then masqueraded by Docker
  ];
  expect(changes.map(change)).toEqual(changes.map(() => undefined));
  expect(innerPacket(Buffer.alloc(0), HOST)).toBeUndefined();
});
