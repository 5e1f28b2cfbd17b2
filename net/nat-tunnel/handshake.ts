/**
 * The NAT tunnel's handshake between a dialer (the node behind NAT) and a listener. Its four messages are unencrypted
 * JSON:
 *
 * 1. `ask`: the dialer requests a cookie.
 * 2. `may`: the listener returns a cookie that is bound to the dialer's address.
 * 3. `hello`: the dialer sends its public key, a session number and the cookie, signed.
 * 4. `welcome`: the listener sends its public key and a session number, signed.
 *
 * Both sides then derive the session keys with X25519 (`seal.ts`). The listener activates the session when the dialer's
 * first encrypted packet arrives.
 *
 * To limit denial of service, the listener stores nothing for unauthenticated senders and replies with no more bytes
 * than it received. It verifies a signature only for a known node with a valid cookie, and at a limited rate.
 */
import { randomBytes } from "node:crypto";
import { z } from "zod";
import { backOffMs, withJitterMs } from "../../core/back-off.ts";
import { SIGNATURE_LABELS } from "../../core/frozen.ts";
import { createCookies, COOKIE_LENGTH } from "../pki/proof.ts";
import {
  readJson,
  verifySignedMessage,
  type SignedMessage,
  signedMessageSchema,
  signMessage,
} from "../pki/signed-message.ts";
import { SESSION_NUMBER_MAX, SESSION_NUMBER_MIN } from "./numbers.ts";
import { makeKeyPair } from "./seal.ts";
import {
  activateSession,
  createSession,
  isAlive,
  KEEPALIVE,
  type PeerState,
  type UdpEndpoint,
  REKEY_MS,
  sendPacket,
  type TunnelState,
} from "./sessions.ts";

const RETRY_MS_MIN = 1_000;
const RETRY_MS_MAX = 16_000;
/**
 * Limits on the `hello` handshake messages verified per second, in total and per peer. Verifying a signature costs 1.5
 * ms of CPU.
 */
const HELLOS_PER_SECOND = 100;
const HELLOS_PER_PEER = 5;
const HELLO = SIGNATURE_LABELS.natTunnelHello;
const WELCOME = SIGNATURE_LABELS.natTunnelWelcome;
const MESSAGE_BYTES_MAX = 8_192;
/**
 * A dummy cookie that pads the first handshake message (`ask`) to the length of its reply. This prevents traffic
 * amplification attacks through the listener.
 */
const NO_PROOF = "0".repeat(COOKIE_LENGTH);

const shortText = z.string().max(256);
const number = z.int().min(SESSION_NUMBER_MIN).max(SESSION_NUMBER_MAX);
const hex = z.string().regex(/^[0-9a-f]{32}$/);
const messages = z.union([
  z.discriminatedUnion("type", [
    z.object({ type: z.literal("ask"), salt: hex, proof: hex }),
    z.object({ type: z.literal("may"), salt: hex, proof: hex }),
    z.object({ type: z.literal("hello"), ...signedMessageSchema.shape }),
    z.object({ type: z.literal("welcome"), ...signedMessageSchema.shape }),
  ]),
  // Tells the sender of a packet that its session number is unknown. This message has no `type` field, so that it is
  // shorter than any packet that triggers it and cannot amplify traffic.
  z.object({ type: z.undefined().optional(), lost: number }),
]);
type Message = z.infer<typeof messages>;
/**
 * The signed content of the `hello` and `welcome` handshake messages. `number` is the session number to use in packets
 * to the sender. `salt` is unique to the handshake. `proof` is the address validation cookie, which `welcome` echoes.
 */
const offers = z.object({
  from: shortText,
  to: shortText,
  key: shortText,
  number,
  salt: hex,
  proof: hex,
});
type Offer = z.infer<typeof offers>;

export type Handshakes = {
  /** Starts a handshake with a listening peer. */
  start(peer: PeerState): void;
  /** Handles a datagram that is not an encrypted packet. */
  receive(data: Buffer, from: UdpEndpoint): void;
  /** Notifies the sender of a packet that its session number is unknown here. */
  reportLost(sessionNumber: number, to: UdpEndpoint): void;
  /** Resets the limit on handshakes verified across all peers. Call once per second. */
  resetLimit(): void;
  /** Resets the peer's rate limit, and starts or retries its handshake if one is due. Call once per second. */
  tickPeer(peer: PeerState, nowMs: number): void;
};

/** Creates the dialer and listener sides of the handshake. */
export function createHandshakes(state: TunnelState): Handshakes {
  const { deps, sessions } = state;
  const proofs = createCookies(deps.nowMs);
  let hellosLeft = HELLOS_PER_SECOND;

  const send = (message: Message, to: UdpEndpoint) =>
    deps.send(Buffer.from(JSON.stringify(message)), to);
  const peerOf = (id: string) => [...state.peers.values()].find((peer) => peer.nodeId === id);

  const start = (peer: PeerState) => {
    if (!peer.place) return;
    const salt = randomBytes(16).toString("hex");
    const fullMs = backOffMs(peer.failures, RETRY_MS_MIN, RETRY_MS_MAX);
    const waitMs = withJitterMs(fullMs, deps.randomInt(0, 1_000) / 1_000);
    peer.handshake = { salt, sentMs: deps.nowMs(), waitMs };
    send({ type: "ask", salt, proof: NO_PROOF }, peer.place);
  };
  const onCookie = (salt: string, proof: string) => {
    const { nodeId, tls } = state;
    const peer = [...state.peers.values()].find(({ handshake }) => handshake?.salt === salt);
    if (!peer?.handshake || peer.handshake.local || !peer.place || !tls) return;
    const local = { pair: makeKeyPair(), number: sessions.choose() };
    peer.handshake.local = local;
    const offer: Offer = {
      from: nodeId,
      to: peer.nodeId,
      key: local.pair.publicKey,
      number: local.number,
      salt,
      proof,
    };
    send({ type: "hello", ...signMessage(HELLO, offer, tls) }, peer.place);
  };
  const onHello = (message: SignedMessage, from: UdpEndpoint) => {
    const { nodeId, tls } = state;
    const offer = readJson(offers, message.signed);
    const peer = offer && peerOf(offer.from);
    if (!tls || !offer || !peer || peer.place || peer.isFar || offer.to !== nodeId) return;
    if (offer.salt === peer.lastSalt) return;
    if (!proofs.isTrue(offer.proof, from.toString("hex"), offer.salt)) return;
    if (hellosLeft <= 0 || peer.hellos >= HELLOS_PER_PEER) return;
    hellosLeft -= 1;
    peer.hellos += 1;
    if (verifySignedMessage(HELLO, message, { tls, shape: offers })?.nodeId !== peer.nodeId) return;
    peer.lastSalt = offer.salt;
    const local = { pair: makeKeyPair(), number: sessions.choose() };
    const session = createSession(state, peer, offer, { ...local, place: from, isDialer: false });
    if (!session) return;
    if (peer.pending) sessions.delete(peer.pending);
    peer.pending = session;
    const reply: Offer = {
      ...offer,
      from: nodeId,
      to: peer.nodeId,
      key: local.pair.publicKey,
      number: local.number,
    };
    send({ type: "welcome", ...signMessage(WELCOME, reply, tls) }, from);
  };
  const onWelcome = (message: SignedMessage) => {
    const { nodeId, tls } = state;
    const offer = readJson(offers, message.signed);
    const peer = offer && peerOf(offer.from);
    if (!tls || !offer || !peer?.place || offer.to !== nodeId) return;
    const { handshake, place } = peer;
    if (!handshake?.local || handshake.salt !== offer.salt) return;
    if (verifySignedMessage(WELCOME, message, { tls, shape: offers })?.nodeId !== peer.nodeId)
      return;
    delete peer.handshake;
    const session = createSession(state, peer, offer, {
      ...handshake.local,
      place,
      isDialer: true,
    });
    if (!session) return;
    activateSession(state, session);
    sendPacket(state, session, KEEPALIVE);
  };
  // Handles a peer's report that it does not know a session. The report is unauthenticated and could be forged, so it
  // only starts a new handshake and never drops the existing session.
  const onLost = (remoteNumber: number, from: UdpEndpoint) => {
    for (const peer of state.peers.values()) {
      const { session, handshake, place } = peer;
      if (session?.remoteNumber !== remoteNumber || handshake || !place?.equals(from)) continue;
      if (deps.nowMs() - session.createdMs >= RETRY_MS_MIN) start(peer);
    }
  };

  return {
    start,
    receive: (data, from) => {
      if (data.length > MESSAGE_BYTES_MAX) return;
      const message = readJson(messages, data.toString());
      if (!message) return;
      if (message.type === undefined) onLost(message.lost, from);
      else if (message.type === "ask") {
        const { salt } = message;
        send({ type: "may", salt, proof: proofs.make(from.toString("hex"), salt) }, from);
      } else if (message.type === "may") onCookie(message.salt, message.proof);
      else if (message.type === "hello") onHello(message, from);
      else onWelcome(message);
    },
    reportLost: (sessionNumber, to) => send({ lost: sessionNumber }, to),
    resetLimit: () => {
      hellosLeft = HELLOS_PER_SECOND;
    },
    tickPeer: (peer, nowMs) => {
      peer.hellos = 0;
      const { session, handshake } = peer;
      if (!peer.place) return;
      if (handshake) {
        if (nowMs - handshake.sentMs < handshake.waitMs) return;
        peer.failures += 1;
        start(peer);
      } else if (!session || !isAlive(state, session) || nowMs - session.createdMs >= REKEY_MS) {
        start(peer);
      }
    },
  };
}
