/**
 * The NAT tunnel's handshake: a stateless cookie exchange as in DTLS, followed by the three messages of Noise XX. The
 * dialer is the Noise initiator. Each datagram starts with its type (1 byte) and the random ID of the attempt (16).
 *
 * | Type | Sender | Body |
 * |---|---|---|
 * | 1, cookie request | Dialer | Padding (16), both node IDs |
 * | 2, cookie | Listener | The cookie (16), bound to the dialer's address and the attempt |
 * | 3, initiation | Dialer | The cookie (16), Noise `e` (32), both node IDs |
 * | 4, response | Listener | Noise `e, ee, s, es` with the listener's identity |
 * | 5, completion | Dialer | Noise `s, se` with the dialer's identity |
 *
 * The listener then sends a keepalive, and the dialer switches to the new session when that arrives.
 */
import { randomBytes } from "node:crypto";
import { KDF_LABELS } from "../../core/frozen.ts";
import type { NodeId } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { COOKIE_LENGTH, createCookies } from "../pki/proof.ts";
import { createIdentity, type NoiseIdentity, verifyPayload } from "./identity.ts";
import { type NoiseHandshake, PUBLIC_KEY_BYTES, startNoise } from "./noise.ts";
import {
  activateSession,
  createSession,
  KEEPALIVE,
  type PeerState,
  sendPacket,
  setPendingSession,
  type TunnelState,
} from "./sessions.ts";
import { isSameEndpoint, type UdpEndpoint } from "./udp-endpoint.ts";

const [COOKIE_REQUEST, COOKIE, INITIATION, RESPONSE, COMPLETION] = [1, 2, 3, 4, 5];
const ID_BYTES = 16;
const COOKIE_BYTES = COOKIE_LENGTH / 2;
/**
 * Limits on the initiations answered per second, in total and per source address. A handshake costs the listener about
 * 1.5 ms of CPU. The limit per address is WireGuard's.
 */
const INITIATIONS_PER_SECOND = 100;
const INITIATIONS_PER_ADDRESS = 20;
/** How long the listener waits for a completion. With the limit above, this bounds the half-open handshakes. */
const HALF_OPEN_MS = 16_000;
const NO_PAYLOAD = Buffer.alloc(0);

/** A handshake that the listener has answered. Its dialer has a validated address but is not authenticated yet. */
type HalfOpen = {
  peer: PeerState;
  place: UdpEndpoint;
  noise: NoiseHandshake;
  number: number;
  expiresMs: number;
};

export type NoiseHandshakes = {
  /** Sends the first message of the attempt `id` to each address of a listening peer. */
  start(peer: PeerState, id: string): void;
  /** Handles a handshake message, and ignores any other datagram. */
  receive(data: Buffer, from: UdpEndpoint): void;
  /** Resets the rate limits and drops expired half-open handshakes. Call once per second. */
  tick(): void;
};

export function newAttemptId(): string {
  return randomBytes(ID_BYTES).toString("hex");
}

/** Creates the dialer and listener sides of the handshake. */
export function createNoiseHandshakes(state: TunnelState): NoiseHandshakes {
  let identity: NoiseIdentity | undefined;
  const context: Context = {
    state,
    identity: (tls) => {
      if (identity?.certificatePem !== tls.certificatePem) identity = createIdentity(tls);
      return identity;
    },
    send: (type, id, parts, to) =>
      state.deps.send(Buffer.concat([Buffer.of(type), Buffer.from(id, "hex"), ...parts]), to),
  };
  const dialer = createDialer(context);
  const listener = createListener(context);
  const handlers = new Map([
    [COOKIE_REQUEST, listener.onCookieRequest],
    [COOKIE, dialer.onCookie],
    [INITIATION, listener.onInitiation],
    [RESPONSE, dialer.onResponse],
    [COMPLETION, listener.onCompletion],
  ]);
  return {
    start: dialer.start,
    receive: (data, from) => {
      const handle = handlers.get(data[0] ?? 0);
      const body = data.subarray(1 + ID_BYTES);
      if (!handle || !state.tls || body.length < COOKIE_BYTES) return;
      handle({ id: data.toString("hex", 1, 1 + ID_BYTES), body, from }, state.tls);
    },
    tick: listener.tick,
  };
}

type Context = {
  state: TunnelState;
  identity(tls: TlsIdentity): NoiseIdentity;
  send(type: number, id: string, parts: Buffer[], to: UdpEndpoint): void;
};
type Handler = (message: { id: string; body: Buffer; from: UdpEndpoint }, tls: TlsIdentity) => void;

const namesOf = (dialer: NodeId, listener: NodeId) => Buffer.from(`${dialer} ${listener}`);
const prologueOf = (dialer: NodeId, listener: NodeId) =>
  Buffer.from(KDF_LABELS.natTunnelPrologue(dialer, listener));

function createDialer({ state, identity, send }: Context) {
  const { deps } = state;
  const placesOf = ({ place, publicPlace }: PeerState) =>
    [place, publicPlace].filter((one) => one !== undefined);

  const start = (peer: PeerState, id: string) => {
    const parts = [Buffer.alloc(COOKIE_BYTES), namesOf(state.nodeId, peer.nodeId)];
    for (const place of placesOf(peer)) send(COOKIE_REQUEST, id, parts, place);
  };
  const onCookie: Handler = ({ id, body, from }, tls) => {
    const peer = state.attempts.get(id);
    const attempt = peer?.attempt;
    // The first address that responds is used for the session.
    const place = peer && placesOf(peer).find((one) => isSameEndpoint(one, from));
    if (!attempt || attempt.place || !place) return;
    const own = identity(tls);
    const prologue = prologueOf(state.nodeId, peer.nodeId);
    const noise = startNoise({ isInitiator: true, staticKeys: own.staticKeys, prologue });
    const message = noise.write(NO_PAYLOAD);
    if (!message) return;
    attempt.place = place;
    attempt.noise = { handshake: noise, identity: own };
    attempt.sentMs = deps.nowMs();
    const cookie = body.subarray(0, COOKIE_BYTES);
    send(INITIATION, id, [cookie, message, namesOf(state.nodeId, peer.nodeId)], place);
  };
  const onResponse: Handler = ({ id, body }, tls) => {
    const peer = state.attempts.get(id);
    const attempt = peer?.attempt;
    if (!peer || !attempt?.noise || !attempt.place) return;
    const { handshake: noise, identity: own } = attempt.noise;
    delete attempt.noise;
    const remoteNumber = readIdentity(noise, body, peer, tls);
    if (remoteNumber === undefined) return;
    const number = state.sessions.choose();
    const message = noise.write(own.payload(number));
    if (!message) return;
    const { place } = attempt;
    const keys = noise.split();
    setPendingSession(state, createSession(state, peer, { keys, number, remoteNumber, place }));
    attempt.sentMs = deps.nowMs();
    send(COMPLETION, id, [message], place);
  };
  return { start, onCookie, onResponse };
}

function createListener({ state, identity, send }: Context) {
  const { deps } = state;
  const cookies = createCookies(deps.nowMs);
  const halfOpen = new Map<string, HalfOpen>();
  /** The initiations answered in the current second, by source address and in total. */
  const answered = new Map<number, number>();
  let answeredTotal = 0;

  // Like WireGuard, stay silent unless the sender knows whom it is calling. The dialer relies on this too: at the
  // dialer's site, another node may have the listener's private address.
  const dialerOf = (names: Buffer) => {
    const [dialer = "", listener] = names.toString().split(" ");
    const peer = listener === state.nodeId ? state.peersById.get(dialer) : undefined;
    return peer?.isDialer ? peer : undefined;
  };
  const onCookieRequest: Handler = ({ id, body, from }) => {
    if (!dialerOf(body.subarray(COOKIE_BYTES))) return;
    send(COOKIE, id, [Buffer.from(cookies.make(from.toString("hex"), id), "hex")], from);
  };
  const onInitiation: Handler = ({ id, body, from }, tls) => {
    const peer = dialerOf(body.subarray(COOKIE_BYTES + PUBLIC_KEY_BYTES));
    if (!peer || halfOpen.has(id)) return;
    if (!cookies.isTrue(body.toString("hex", 0, COOKIE_BYTES), from.toString("hex"), id)) return;
    const address = from.readUInt32BE(2);
    const count = answered.get(address) ?? 0;
    if (answeredTotal >= INITIATIONS_PER_SECOND || count >= INITIATIONS_PER_ADDRESS) return;
    answeredTotal += 1;
    answered.set(address, count + 1);
    const own = identity(tls);
    const prologue = prologueOf(peer.nodeId, state.nodeId);
    const noise = startNoise({ isInitiator: false, staticKeys: own.staticKeys, prologue });
    const number = state.sessions.choose();
    const ephemeral = body.subarray(COOKIE_BYTES, COOKIE_BYTES + PUBLIC_KEY_BYTES);
    const message = noise.read(ephemeral) && noise.write(own.payload(number));
    if (!message) return;
    const expiresMs = deps.nowMs() + HALF_OPEN_MS;
    halfOpen.set(id, { peer, place: Buffer.from(from), noise, number, expiresMs });
    send(RESPONSE, id, [message], from);
  };
  const onCompletion: Handler = ({ id, body, from }, tls) => {
    const open = halfOpen.get(id);
    if (!open || !isSameEndpoint(open.place, from)) return;
    halfOpen.delete(id);
    const { peer, noise, number, place } = open;
    // The peer may have been removed since its initiation.
    if (state.peers.get(peer.index) !== peer) return;
    const remoteNumber = readIdentity(noise, body, peer, tls);
    if (remoteNumber === undefined) return;
    // The dialer has abandoned its earlier attempts, so a delayed completion must not replace this session.
    for (const [otherId, other] of halfOpen) {
      if (other.peer === peer && other.expiresMs <= open.expiresMs) halfOpen.delete(otherId);
    }
    const keys = noise.split();
    const session = createSession(state, peer, { keys, number, remoteNumber, place });
    activateSession(state, session);
    sendPacket(state, session, KEEPALIVE);
  };
  const tick = () => {
    answered.clear();
    answeredTotal = 0;
    const nowMs = deps.nowMs();
    for (const [id, { expiresMs }] of halfOpen) if (nowMs >= expiresMs) halfOpen.delete(id);
  };
  return { onCookieRequest, onInitiation, onCompletion, tick };
}

/** Reads the message with the peer's static key. Returns its session number if the message authenticates `peer`. */
function readIdentity(
  noise: NoiseHandshake,
  message: Buffer,
  { nodeId }: PeerState,
  tls: TlsIdentity,
): number | undefined {
  const payload = noise.read(message);
  return payload && verifyPayload(payload, { nodeId, staticKey: noise.remoteKey() }, tls);
}
