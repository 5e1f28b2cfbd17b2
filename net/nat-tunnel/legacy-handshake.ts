/**
 * The custom handshake of version 0.2.0, kept for upgrades. It is neither offered to nor accepted from a peer that is
 * known to support Noise (`requiresNoise`). Its four messages are unencrypted JSON:
 *
 * 1. `ask`: the dialer requests a cookie.
 * 2. `may`: the listener returns a cookie that is bound to the dialer's address.
 * 3. `hello`: the dialer sends its X25519 key, a session number and the cookie, signed.
 * 4. `welcome`: the listener sends its key and a session number, signed.
 *
 * Both sides derive the session keys with HKDF-SHA256. The listener activates the session when the dialer's first
 * encrypted packet arrives.
 */
import { createPublicKey, diffieHellman, generateKeyPairSync, hkdfSync } from "node:crypto";
import { z } from "zod";
import { KDF_LABELS, SIGNATURE_LABELS } from "../../core/frozen.ts";
import { createCookies, COOKIE_LENGTH } from "../pki/proof.ts";
import {
  readJson,
  verifySignedMessage,
  type SignedMessage,
  signedMessageSchema,
  signMessage,
} from "../pki/signed-message.ts";
import { SESSION_NUMBER_MAX, SESSION_NUMBER_MIN } from "./numbers.ts";
import {
  activateSession,
  createSession,
  KEEPALIVE,
  type LegacyKeys,
  type PeerState,
  type Session,
  sendPacket,
  setPendingSession,
  type TunnelState,
} from "./sessions.ts";
import type { UdpEndpoint } from "./udp-endpoint.ts";

/**
 * Limits on the `hello` handshake messages verified per second, in total and per peer. Verifying a signature costs
 * 1.5 ms of CPU.
 */
const HELLOS_PER_SECOND = 100;
const HELLOS_PER_PEER = 5;
const HELLO = SIGNATURE_LABELS.natTunnelHello;
const WELCOME = SIGNATURE_LABELS.natTunnelWelcome;
const KEY_BYTES = 32;
/**
 * A dummy cookie that pads the first handshake message (`ask`) to the length of its reply. This prevents traffic
 * amplification attacks through the listener.
 */
const NO_PROOF = "0".repeat(COOKIE_LENGTH);

const shortText = z.string().max(256);
const number = z.int().min(SESSION_NUMBER_MIN).max(SESSION_NUMBER_MAX);
const hex = z.string().regex(/^[0-9a-f]{32}$/);
const messages = z.discriminatedUnion("type", [
  z.object({ type: z.literal("ask"), salt: hex, proof: hex }),
  z.object({ type: z.literal("may"), salt: hex, proof: hex }),
  z.object({ type: z.literal("hello"), ...signedMessageSchema.shape }),
  z.object({ type: z.literal("welcome"), ...signedMessageSchema.shape }),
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

export type LegacyHandshakes = {
  /** Sends the first message of an attempt, unless the peer requires Noise. */
  start(peer: PeerState, salt: string): void;
  receive(json: string, from: UdpEndpoint): void;
  /** Resets the rate limits. Call once per second. */
  tick(): void;
};

/** Creates the dialer and listener sides of the legacy handshake. */
export function createLegacyHandshakes(state: TunnelState): LegacyHandshakes {
  const { deps } = state;
  const proofs = createCookies(deps.nowMs);
  let hellosLeft = HELLOS_PER_SECOND;
  /** The number of `hello` messages verified in the current second. */
  const hellos = new Map<PeerState, number>();
  /** The salt of each peer's last `hello`, used to ignore duplicates. */
  const lastSalts = new WeakMap<PeerState, string>();

  const send = (message: Message, to: UdpEndpoint) =>
    deps.send(Buffer.from(JSON.stringify(message)), to);
  const unlessUpgraded = (peer: PeerState | undefined) => (peer?.requiresNoise ? undefined : peer);

  const onAsk = (salt: string, from: UdpEndpoint) => {
    if (!state.peers.values().some((peer) => peer.isDialer && !peer.requiresNoise)) return;
    send({ type: "may", salt, proof: proofs.make(from.toString("hex"), salt) }, from);
  };
  const onCookie = (salt: string, proof: string) => {
    const { nodeId, tls } = state;
    const peer = unlessUpgraded(state.attempts.get(salt));
    if (!peer?.attempt || peer.attempt.place || !peer.place || !tls) return;
    const local = generateKeys(state);
    peer.attempt.place = peer.place;
    peer.attempt.legacy = local;
    const { key, number } = local;
    const offer: Offer = { from: nodeId, to: peer.nodeId, key, number, salt, proof };
    send({ type: "hello", ...signMessage(HELLO, offer, tls) }, peer.place);
  };
  const onHello = (message: SignedMessage, from: UdpEndpoint) => {
    const { nodeId, tls } = state;
    const offer = readJson(offers, message.signed);
    const peer = offer && unlessUpgraded(state.peersById.get(offer.from));
    if (!tls || !offer || !peer?.isDialer || offer.to !== nodeId) return;
    if (offer.salt === lastSalts.get(peer)) return;
    if (!proofs.isTrue(offer.proof, from.toString("hex"), offer.salt)) return;
    const count = hellos.get(peer) ?? 0;
    if (hellosLeft <= 0 || count >= HELLOS_PER_PEER) return;
    hellosLeft -= 1;
    hellos.set(peer, count + 1);
    if (verifySignedMessage(HELLO, message, { tls, shape: offers })?.nodeId !== peer.nodeId) return;
    lastSalts.set(peer, offer.salt);
    const local = generateKeys(state);
    const session = deriveSession(state, peer, offer, local, from);
    if (!session) return;
    setPendingSession(state, session);
    const { key, number } = local;
    const reply: Offer = { ...offer, from: nodeId, to: peer.nodeId, key, number };
    send({ type: "welcome", ...signMessage(WELCOME, reply, tls) }, from);
  };
  const onWelcome = (message: SignedMessage) => {
    const { nodeId, tls } = state;
    const offer = readJson(offers, message.signed);
    const peer = offer && unlessUpgraded(state.attempts.get(offer.salt));
    const local = peer?.attempt?.legacy;
    if (!tls || !offer || !peer?.place || !local || offer.to !== nodeId) return;
    if (verifySignedMessage(WELCOME, message, { tls, shape: offers })?.nodeId !== peer.nodeId)
      return;
    const session = deriveSession(state, peer, offer, local, peer.place);
    if (!session) return;
    activateSession(state, session);
    sendPacket(state, session, KEEPALIVE);
  };

  return {
    start: ({ place, requiresNoise }, salt) => {
      if (place && !requiresNoise) send({ type: "ask", salt, proof: NO_PROOF }, place);
    },
    receive: (json, from) => {
      const message = readJson(messages, json);
      if (!message) return;
      if (message.type === "ask") onAsk(message.salt, from);
      else if (message.type === "may") onCookie(message.salt, message.proof);
      else if (message.type === "hello") onHello(message, from);
      else onWelcome(message);
    },
    tick: () => {
      hellosLeft = HELLOS_PER_SECOND;
      hellos.clear();
    },
  };
}

function generateKeys({ sessions }: TunnelState): LegacyKeys {
  const { publicKey, privateKey } = generateKeyPairSync("x25519");
  const key = publicKey.export({ type: "spki", format: "der" }).toString("base64");
  return { key, privateKey, number: sessions.choose() };
}

/** Derives the keys of a session and registers it. Returns undefined if the peer's public key is invalid. */
function deriveSession(
  state: TunnelState,
  peer: PeerState,
  remote: Offer,
  { privateKey, number }: LegacyKeys,
  place: UdpEndpoint,
): Session | undefined {
  let secret: Buffer;
  try {
    const key = Buffer.from(remote.key, "base64");
    const publicKey = createPublicKey({ key, format: "der", type: "spki" });
    secret = diffieHellman({ privateKey, publicKey });
  } catch {
    return undefined;
  }
  // Both node IDs go into the key derivation, so no third node can present the keys as its own.
  const names = peer.isDialer ? [peer.nodeId, state.nodeId] : [state.nodeId, peer.nodeId];
  const salt = [remote.salt, ...names].join(" ");
  const both = Buffer.from(hkdfSync("sha256", secret, salt, KDF_LABELS.natTunnel, 2 * KEY_BYTES));
  const [ofDialer, ofListener] = [both.subarray(0, KEY_BYTES), both.subarray(KEY_BYTES)];
  const keys = peer.isDialer
    ? { send: ofListener, receive: ofDialer }
    : { send: ofDialer, receive: ofListener };
  const remoteNumber = remote.number;
  return createSession(state, peer, { keys, number, remoteNumber, place, isLegacy: true });
}
