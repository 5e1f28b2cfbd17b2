/**
 * State shared by the parts of the NAT tunnel: the peers and their sessions. A session is the pair of keys that one
 * handshake produces.
 */
import type { NodeId } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import type { SessionRegistry } from "./numbers.ts";
import { deriveSessionKeys, createOpener, createSealer, type KeyPair } from "./seal.ts";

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

/** An IPv4 address and UDP port, as 6 bytes. */
export type UdpEndpoint = Buffer;

export type TunnelPeer = {
  nodeId: NodeId;
  index: number;
  /** The address that the peer listens on. Absent if the peer is behind NAT. */
  place?: UdpEndpoint;
  /** True if both this node and the peer are behind NAT, so that a third node must relay their packets. */
  isFar?: boolean;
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
  expiresMs: number;
};

/** This node's ephemeral key pair and chosen session number for one handshake. */
export type LocalKeys = { pair: KeyPair; number: number };

export type PeerState = TunnelPeer & {
  session?: Session;
  /** The replaced session, kept for packets in flight. */
  previous?: Session;
  /**
   * The session created by the peer's last `hello` handshake message. It becomes the current session when the first
   * packet encrypted with it arrives.
   */
  pending?: Session;
  /** The salt of the peer's last `hello` handshake message, used to ignore duplicates of that message. */
  lastSalt?: string;
  /** The number of this peer's `hello` handshake messages verified in the current second, for rate limiting. */
  hellos: number;
  /** The outgoing handshake in progress. `local` is set once the hello has been sent. */
  handshake?: { salt: string; sentMs: number; waitMs: number; local?: LocalKeys };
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
};

/** Derives the keys of a session and registers it. Returns undefined if the peer's public key is invalid. */
export function createSession(
  state: TunnelState,
  peer: PeerState,
  remote: { key: string; salt: string; number: number },
  local: LocalKeys & { place: UdpEndpoint; isDialer: boolean },
): Session | undefined {
  // Both node IDs go into the key derivation, so no third node can present the keys as its own.
  const names = local.isDialer ? [state.nodeId, peer.nodeId] : [peer.nodeId, state.nodeId];
  const keys = deriveSessionKeys(local.pair, remote.key, [remote.salt, ...names].join(" "));
  if (!keys) return undefined;
  const [sendKey, receiveKey] = local.isDialer
    ? [keys.ofDialer, keys.ofListener]
    : [keys.ofListener, keys.ofDialer];
  const nowMs = state.deps.nowMs();
  const session: Session = {
    peer,
    number: local.number,
    remoteNumber: remote.number,
    seal: createSealer(sendKey, remote.number),
    open: createOpener(receiveKey),
    // Copied because the caller may reuse the buffer for the next packet's address.
    place: Buffer.from(local.place),
    createdMs: nowMs,
    receivedMs: nowMs,
    sentMs: nowMs,
    expiresMs: nowMs + SESSION_LIFETIME_MS,
  };
  state.sessions.add(session);
  return session;
}

/** Makes the session the peer's current one. The replaced session expires after a grace period. */
export function activateSession(state: TunnelState, session: Session): void {
  const { peer } = session;
  if (peer.previous) state.sessions.delete(peer.previous);
  if (peer.session) {
    peer.previous = peer.session;
    const graceEndMs = state.deps.nowMs() + REPLACED_GRACE_MS;
    peer.previous.expiresMs = Math.min(peer.previous.expiresMs, graceEndMs);
  }
  peer.session = session;
  delete peer.pending;
  peer.failures = 0;
}

export function sendPacket({ deps }: TunnelState, session: Session, packet: Buffer): void {
  session.sentMs = deps.nowMs();
  deps.send(session.seal(packet), session.place);
}

export function isAlive({ deps }: TunnelState, session: Session): boolean {
  return deps.nowMs() - session.receivedMs < IDLE_TIMEOUT_MS;
}
