/**
 * State shared by the parts of the NAT tunnel: the peers and their sessions. A session is the pair of keys that one
 * handshake produces.
 */
import type { KeyObject } from "node:crypto";
import type { NodeId } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import type { NoiseIdentity } from "./identity.ts";
import type { NoiseHandshake } from "./noise.ts";
import type { SessionRegistry } from "./numbers.ts";
import { createOpener, createSealer, type SessionKeys } from "./seal.ts";
import type { UdpEndpoint } from "./udp-endpoint.ts";

/** A session is considered down after this long without a packet, which is two unanswered keepalives. */
const IDLE_TIMEOUT_MS = 45_000;
/** The node that opened a tunnel session starts a new handshake, to replace the keys, when the session is this old. */
export const REKEY_MS = 30 * 60_000;
/** Both sides drop a session at this age. */
const SESSION_LIFETIME_MS = 2 * REKEY_MS;
/** How long a replaced session still accepts packets that were in flight. */
const REPLACED_GRACE_MS = 30_000;
/** A packet without payload is a keepalive. */
export const KEEPALIVE = Buffer.alloc(0);

/** See `NatTunnelPlanPeer` for the flags. */
export type TunnelPeer = {
  nodeId: NodeId;
  index: number;
  /** The peer's data path address and tunnel port. Set if this node dials the peer. */
  place?: UdpEndpoint;
  /** The peer's advertised address, which is dialed too. */
  publicPlace?: UdpEndpoint;
  isDialer?: boolean;
  mayBeRelayed?: boolean;
  requiresNoise?: boolean;
};

export type TunnelDeps = {
  send(data: Buffer, to: UdpEndpoint): void;
  /** Passes a decrypted packet from the peer with this index to the host's network stack. */
  deliver(index: number, packet: Buffer): void;
  nowMs(): number;
  /** Returns a random integer in [min, end). */
  randomInt(min: number, end: number): number;
};

export type Session = {
  peer: PeerState;
  /** The session number in incoming packets. */
  number: number;
  /** The session number in outgoing packets. */
  remoteNumber: number;
  seal: ReturnType<typeof createSealer>;
  open: ReturnType<typeof createOpener>;
  place: UdpEndpoint;
  createdMs: number;
  receivedMs: number;
  sentMs: number;
  /** When the dialer sent its last periodic keepalive. */
  keepaliveMs: number;
  expiresMs: number;
  /** True if the legacy handshake produced the keys. */
  isLegacy: boolean;
};

/** This node's ephemeral key pair and session number for one handshake. */
export type LegacyKeys = { key: string; privateKey: KeyObject; number: number };

/** A dialer's handshake in progress. */
export type Attempt = {
  id: string;
  /** When the last message was sent, and how long to wait for its response. */
  sentMs: number;
  waitMs: number;
  /** The address whose cookie arrived first. That cookie also selects the protocol, `noise` or `legacy`. */
  place?: UdpEndpoint;
  noise?: { handshake: NoiseHandshake; identity: NoiseIdentity };
  legacy?: LegacyKeys;
};

export type PeerState = TunnelPeer & {
  session?: Session;
  /** The replaced session, kept for packets in flight. */
  previous?: Session;
  /** A new session, which becomes the current session when the peer's first packet in it arrives. */
  pending?: Session;
  attempt?: Attempt;
  /** The number of consecutive handshakes that timed out. */
  failures: number;
  /** The relay in use for a peer behind another NAT. */
  relay?: Relay;
};

/**
 * The node (`listener`) that relays packets to a peer. `waitingSinceMs` is when the oldest still unanswered packet was
 * sent through the relay.
 */
export type Relay = { listener: PeerState; waitingSinceMs?: number };

export type TunnelState = {
  readonly deps: TunnelDeps;
  readonly sessions: SessionRegistry<Session>;
  nodeId: NodeId;
  tls?: TlsIdentity;
  /** The tunnel's peers, keyed by node index. */
  peers: Map<number, PeerState>;
  peersById: Map<NodeId, PeerState>;
  /** The peers that have a handshake in progress, keyed by the ID of the attempt. */
  readonly attempts: Map<string, PeerState>;
};

/** Creates and registers a session. */
export function createSession(
  state: TunnelState,
  peer: PeerState,
  agreed: Pick<Session, "number" | "remoteNumber" | "place"> & {
    keys: SessionKeys;
    isLegacy?: boolean;
  },
): Session {
  const { keys, number, remoteNumber, isLegacy = false } = agreed;
  const nowMs = state.deps.nowMs();
  const session: Session = {
    peer,
    number,
    remoteNumber,
    seal: createSealer(keys.send, remoteNumber),
    open: createOpener(keys.receive),
    // Copied because the caller may reuse the buffer for the next packet's address.
    place: Buffer.from(agreed.place),
    createdMs: nowMs,
    receivedMs: nowMs,
    sentMs: nowMs,
    keepaliveMs: nowMs,
    expiresMs: nowMs + SESSION_LIFETIME_MS,
    isLegacy,
  };
  state.sessions.add(session);
  return session;
}

export function setPendingSession(state: TunnelState, session: Session): void {
  const { peer } = session;
  if (peer.pending) state.sessions.delete(peer.pending);
  peer.pending = session;
}

export function endAttempt(state: TunnelState, peer: PeerState): void {
  if (peer.attempt) state.attempts.delete(peer.attempt.id);
  delete peer.attempt;
}

/** Returns true for a session from the legacy handshake with a peer that has since been upgraded. */
export function isOutdated({ isLegacy, peer }: Session): boolean {
  return isLegacy && peer.requiresNoise === true;
}

/** Lets the session expire after a grace period for packets in flight. */
export function retireSession({ deps }: TunnelState, session: Session): void {
  session.expiresMs = Math.min(session.expiresMs, deps.nowMs() + REPLACED_GRACE_MS);
}

/** Makes the session the peer's current one. The replaced session expires after a grace period. */
export function activateSession(state: TunnelState, session: Session): void {
  const { peer } = session;
  if (peer.previous) state.sessions.delete(peer.previous);
  if (peer.session) {
    peer.previous = peer.session;
    retireSession(state, peer.previous);
  }
  peer.session = session;
  if (peer.pending && peer.pending !== session) state.sessions.delete(peer.pending);
  delete peer.pending;
  endAttempt(state, peer);
  peer.failures = 0;
}

export function sendPacket({ deps }: TunnelState, session: Session, packet: Buffer): void {
  session.sentMs = deps.nowMs();
  deps.send(session.seal(packet), session.place);
}

export function isAlive({ deps }: TunnelState, session: Session): boolean {
  return deps.nowMs() - session.receivedMs < IDLE_TIMEOUT_MS;
}
