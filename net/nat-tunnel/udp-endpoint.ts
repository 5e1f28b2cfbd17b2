/** The binary form of the UDP addresses that the NAT tunnel sends to and receives from. */

/**
 * A remote UDP port and IPv4 address, as 6 bytes. The source of a received datagram has 4 more bytes: the local address
 * that the datagram was sent to. A datagram sent to such an endpoint leaves from that address.
 */
export type UdpEndpoint = Buffer;
export const REMOTE_BYTES = 6;

/** Compares the remote ports and addresses. */
export function isSameEndpoint(one: UdpEndpoint, other: UdpEndpoint): boolean {
  return one.compare(other, 0, REMOTE_BYTES, 0, REMOTE_BYTES) === 0;
}
