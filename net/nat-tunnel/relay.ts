/**
 * Relays packets between two nodes that cannot dial each other, through a publicly reachable node (the listener) that
 * both have dialed.
 *
 * A relayed packet starts with the byte RELAY_MARKER and a two-byte node index. The index is the destination in packets
 * sent to the listener, and the source in packets sent by it. The listener decrypts each packet and encrypts it again
 * for the destination.
 */
import {
  isAlive,
  type PeerState,
  type Relay,
  type Session,
  sendPacket,
  type TunnelState,
} from "./sessions.ts";

/** Another relay is chosen after this long without a reply through the current relay. */
const RELAY_TIMEOUT_MS = 5_000;
/** The first byte of a relayed packet. It cannot be confused with an IP packet, which starts with version 4 or 6. */
const RELAY_MARKER = 0xf0;
const RELAY_HEADER_BYTES = 3;

/** Sends the packet through a relay. Returns false if no relay has a live session. */
export function sendThroughRelay(state: TunnelState, peer: PeerState, packet: Buffer): boolean {
  const session = chooseRelay(state, peer);
  sendWithHeader(state, session, peer.index, packet);
  return session !== undefined;
}

/** Delivers a decrypted packet to the host, or relays it if it is addressed to another node. */
export function routePacket(state: TunnelState, sender: PeerState, packet: Buffer): void {
  if (packet[0] !== RELAY_MARKER) {
    state.deps.deliver(sender.index, packet);
    return;
  }
  if (packet.length <= RELAY_HEADER_BYTES) return;
  const other = state.peers.get(packet.readUInt16BE(1));
  const inner = packet.subarray(RELAY_HEADER_BYTES);
  if (sender.isDialer) {
    // Forward only to another dialer. A listener would take the packet for a request to relay it.
    if (other?.isDialer) sendWithHeader(state, other.session, sender.index, inner);
  } else if (other?.mayBeRelayed) {
    noteRelayReply(state, other, sender);
    state.deps.deliver(other.index, inner);
  }
}

function sendWithHeader(
  state: TunnelState,
  session: Session | undefined,
  index: number,
  packet: Buffer,
): void {
  if (!session) return;
  const marked = Buffer.allocUnsafe(RELAY_HEADER_BYTES + packet.length);
  marked[0] = RELAY_MARKER;
  marked.writeUInt16BE(index, 1);
  packet.copy(marked, RELAY_HEADER_BYTES);
  sendPacket(state, session, marked);
}

/**
 * Returns the tunnel session with the node that relays packets to `peer`. If the current relay has timed out, switches
 * to the next publicly reachable node that has a live session.
 */
function chooseRelay(state: TunnelState, peer: PeerState): Session | undefined {
  const last = peer.relay;
  const current = last && !hasTimedOut(state, last) ? last.listener.session : undefined;
  if (last && current && isAlive(state, current)) {
    last.waitingSinceMs ??= state.deps.nowMs();
    return current;
  }
  const listeners = [...state.peers.values()].filter(
    ({ place, session }) => place && session && isAlive(state, session),
  );
  const next = last ? listeners.indexOf(last.listener) + 1 : peer.index;
  const listener = listeners[next % listeners.length];
  if (listener) peer.relay = { listener, waitingSinceMs: state.deps.nowMs() };
  return listener?.session;
}

/**
 * Records that a packet from `peer` arrived through the relay `listener`. If the two nodes use different relays, the
 * node with the greater ID switches, so that both directions end up on the same relay.
 */
function noteRelayReply(state: TunnelState, peer: PeerState, listener: PeerState): void {
  const { relay } = peer;
  const canAdopt = !relay || relay.listener === listener || hasTimedOut(state, relay);
  if (canAdopt || state.nodeId > peer.nodeId) peer.relay = { listener };
}

function hasTimedOut({ deps }: TunnelState, { waitingSinceMs }: Relay): boolean {
  return waitingSinceMs !== undefined && deps.nowMs() - waitingSinceMs >= RELAY_TIMEOUT_MS;
}
