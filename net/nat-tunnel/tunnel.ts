/**
 * The NAT tunnel carries overlay packets over UDP between two agents when at least one of them is behind NAT. The node
 * behind NAT (the dialer) opens the session. The other node (the listener) replies to the source address of the
 * dialer's newest authenticated packet.
 *
 * - Every packet is encrypted and authenticated. A packet that fails authentication changes no state.
 * - Sessions expire, so a node whose certificate is no longer valid loses access within the session lifetime.
 * - The dialer sends keepalives to hold the NAT mapping open, and starts a new handshake if they go unanswered.
 *
 * This file does no I/O: the socket and the tun device are in `host.ts`.
 */
import type { NodeId } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { createHandshakes, type Handshakes } from "./dialing.ts";
import { createSessionRegistry, SESSION_NUMBER_MIN } from "./numbers.ts";
import { routePacket, sendThroughRelay } from "./relay.ts";
import { sessionNumberOf } from "./seal.ts";
import {
  activateSession,
  endAttempt,
  isAlive,
  isOutdated,
  type PeerState,
  retireSession,
  KEEPALIVE,
  type TunnelPeer,
  type TunnelDeps,
  type Session,
  sendPacket,
  type TunnelState,
} from "./sessions.ts";
import { isSameEndpoint, type UdpEndpoint } from "./udp-endpoint.ts";

/** The keepalive interval. It must be below 30 s, because some routers drop an idle UDP mapping after that long. */
const KEEPALIVE_MS = 20_000;

export type NatTunnel = {
  /**
   * Replaces the list of peers. Unchanged peers keep their sessions. A handshake starts immediately with each publicly
   * reachable peer that needs one.
   */
  setPeers(plan: { nodeId: NodeId; peers: readonly TunnelPeer[] }, tls: TlsIdentity): void;
  /** Sends a packet to the node with this index, or drops it if there is no session. */
  fromHost(index: number, packet: Buffer): void;
  /** Handles a datagram from the UDP socket. */
  fromNet(data: Buffer, from: UdpEndpoint): void;
  /** Runs the timers. Call once per second. */
  tick(): void;
  /** Returns the indexes of the nodes that have a live session. */
  open(): number[];
  /** Returns the indexes of the nodes whose live session comes from the legacy handshake. */
  legacy(): number[];
};

/** Creates a tunnel endpoint without peers. */
export function createNatTunnel(deps: TunnelDeps): NatTunnel {
  const sessions = createSessionRegistry<Session>(deps.randomInt);
  const state: TunnelState = {
    deps,
    sessions,
    nodeId: "",
    peers: new Map(),
    peersById: new Map(),
    attempts: new Map(),
  };
  const handshakes = createHandshakes(state);
  const liveSessions = () =>
    [...state.peers.values()].flatMap(({ session }) =>
      session && isAlive(state, session) ? [session] : [],
    );

  return {
    setPeers: (plan, identity) => {
      state.nodeId = plan.nodeId;
      state.tls = identity;
      replacePeers(state, handshakes, plan.peers);
    },
    fromHost: (index, packet) => {
      const peer = state.peers.get(index);
      if (!peer) return;
      const { session, mayBeRelayed } = peer;
      const needsRelay = mayBeRelayed && !(session && isAlive(state, session));
      if (needsRelay && sendThroughRelay(state, peer, packet)) return;
      // A session that has timed out may still work in this direction, so it is better than dropping the packet.
      if (session) sendPacket(state, session, packet);
    },
    fromNet: (data, from) => receive(state, handshakes, data, from),
    tick: () => {
      const nowMs = deps.nowMs();
      for (const session of sessions.all()) {
        if (nowMs < session.expiresMs) continue;
        sessions.delete(session);
        if (session.peer.session === session) delete session.peer.session;
      }
      for (const peer of state.peers.values()) {
        const { session } = peer;
        if (!peer.place || !session || !needsKeepalive(session, nowMs)) continue;
        session.keepaliveMs = nowMs;
        sendPacket(state, session, KEEPALIVE);
      }
      handshakes.tick();
    },
    open: () => liveSessions().map(({ peer }) => peer.index),
    legacy: () => liveSessions().flatMap(({ peer, isLegacy }) => (isLegacy ? [peer.index] : [])),
  };
}

/**
 * Returns true if either direction has been idle for the keepalive interval. The listener answers only keepalives, so a
 * dialer with one-way traffic needs them to learn that the session is alive.
 */
function needsKeepalive({ sentMs, receivedMs, keepaliveMs }: Session, nowMs: number): boolean {
  return nowMs - Math.min(sentMs, Math.max(receivedMs, keepaliveMs)) >= KEEPALIVE_MS;
}

function replacePeers(
  state: TunnelState,
  handshakes: Handshakes,
  peers: readonly TunnelPeer[],
): void {
  const before = state.peers;
  state.peers = new Map(
    peers.map((peer) => [peer.index, updatePeer(before.get(peer.index), peer)]),
  );
  const kept = new Set(state.peers.values());
  state.peersById = new Map([...kept].map((peer) => [peer.nodeId, peer]));
  for (const peer of before.values()) if (!kept.has(peer)) endAttempt(state, peer);
  for (const session of state.sessions.all()) {
    if (!kept.has(session.peer)) state.sessions.delete(session);
    else if (isOutdated(session)) retireSession(state, session);
  }
  for (const peer of kept) {
    peer.failures = 0;
    if (peer.relay && !kept.has(peer.relay.listener)) delete peer.relay;
    if (!peer.place) continue;
    if (peer.session) sendPacket(state, peer.session, KEEPALIVE);
    else handshakes.start(peer);
  }
}

/** Keeps the peer's state unless its identity, its role or the address of its session has changed. */
function updatePeer(known: PeerState | undefined, peer: TunnelPeer): PeerState {
  const { place, publicPlace, isDialer, mayBeRelayed = false, requiresNoise = false } = peer;
  const dialed = known?.place && (known.session?.place ?? known.place);
  const isSamePlace = dialed
    ? [place, publicPlace].some((one) => one?.equals(dialed))
    : place === undefined;
  if (known?.nodeId !== peer.nodeId || known.isDialer !== isDialer || !isSamePlace) {
    return { ...peer, failures: 0 };
  }
  delete known.publicPlace;
  return Object.assign(known, peer, { mayBeRelayed, requiresNoise });
}

function receive(
  state: TunnelState,
  handshakes: Handshakes,
  data: Buffer,
  from: UdpEndpoint,
): void {
  const number = sessionNumberOf(data);
  if (number === undefined || number < SESSION_NUMBER_MIN) {
    handshakes.receive(data, from);
    return;
  }
  const candidates = state.sessions.having(number, from);
  let opened: ReturnType<Session["open"]>;
  const session = candidates.find((candidate) => {
    opened = candidate.open(data);
    return opened !== undefined;
  });
  if (!session || !opened) {
    // No session can decrypt the packet, probably because this agent has restarted. Tell the sender that its session is
    // unknown, so that it starts a new handshake.
    if (!candidates.some(({ place }) => isSameEndpoint(place, from)))
      handshakes.reportLost(number, from);
    return;
  }
  const { packet, isNewest } = opened;
  const { peer } = session;
  session.receivedMs = state.deps.nowMs();
  // Track the address changes of a peer behind NAT, which has no fixed address (`place`). Use only the newest packet,
  // because a reordered packet may come from the old address.
  if (isNewest && !peer.place && !session.place.equals(from)) session.place = Buffer.from(from);
  if (peer.pending === session) activateSession(state, session);
  if (packet.length > 0) routePacket(state, peer, packet);
  else if (!peer.place) sendPacket(state, session, KEEPALIVE);
}
