/**
 * The way between nodes of which one is behind address translation: packets of the mesh over UDP, between two agents.
 * The inner node dials, since nothing comes in there unasked; the outer one answers to wherever it was heard from last.
 *
 *     dialer ── ask ──▶ listener ── may, with a proof for the dialer's address ──▶ dialer
 *     dialer ── hello (signed: key, number, proof) ──▶ listener ── welcome (signed: key, number) ──▶ dialer
 *     both: two keys by X25519 (seal.ts); the first packet of the dialer's makes them count at the listener
 *
 * 1. Every packet is sealed, and what cannot be opened changes nothing: neither its content counts, nor where it came
 *    from.
 * 2. An agreement ends when a newer one counts, and after LIFE_MS: whose certificate is not believed any more is out by
 *    then. What is under way by the older one is still taken for a while.
 * 3. The dialer keeps the translation open by a packet without content, which is answered, so it knows that the way is
 *    there; without answers it says hello again.
 * 4. Strangers cost a listener next to nothing: it answers them with no more bytes than they sent, remembers nothing,
 *    and checks signatures only for nodes that it knows, from where they are heard, so many a second of each.
 * 5. Two nodes behind different translations have no way to each other. A packet between them goes by a listener that
 *    both have dialed, with a mark (FORWARD) and the index of the other one before it.
 *
 * Here are the decisions; sockets and the device are in `host.ts`.
 */
import { randomBytes } from "node:crypto";
import { z } from "zod";
import { backOffMs, scatterMs } from "../../core/back-off.ts";
import { SIGNATURE_LABELS } from "../../core/frozen.ts";
import type { NodeId } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { createProofs, PROOF_LENGTH } from "../pki/proof.ts";
import {
  readJson,
  readWord,
  type SignedWord,
  signedWord,
  signWord,
} from "../pki/signed-message.ts";
import { createNumbers, NUMBER_MAX, NUMBER_MIN } from "./numbers.ts";
import { agree, createOpener, createSealer, type KeyPair, makeKeyPair, numberOf } from "./seal.ts";

/** Routers forget a flow after 30 s at the earliest. */
const KEEP_OPEN_MS = 20_000;
/** Two packets without an answer. */
const SILENT_MS = 45_000;
const RENEW_MS = 30 * 60_000;
/** At both ends. */
const LIFE_MS = 2 * RENEW_MS;
const HELLO_MS_MIN = 1_000;
const HELLO_MS_MAX = 16_000;
/** How long packets of an older agreement are taken. */
const OLD_MS = 30_000;
/** Of all nodes, and of one: each costs 1.5 ms. */
const HELLOS_A_SECOND = 100;
const HELLOS_OF_ONE = 5;
/** How long a listener that forwards may be without an answer. */
const FORWARD_MS = 5_000;
const HELLO = SIGNATURE_LABELS.natTunnelHello;
const WELCOME = SIGNATURE_LABELS.natTunnelWelcome;
const MESSAGE_BYTES_MAX = 8_192;
/** In a question, so that the answer is not longer. */
const NO_PROOF = "0".repeat(PROOF_LENGTH);
const EMPTY = Buffer.alloc(0);
/** Where an IP packet has its version. Two bytes follow: to a listener whom it is for, from it whose it is. */
const FORWARD = 0xf0;
const FORWARD_BYTES = 3;

/** Address and port, as 6 bytes. */
export type Place = Buffer;

export type PassagePeer = {
  nodeId: NodeId;
  index: number;
  /** Where it listens; absent: it dials. */
  place?: Place;
  /** It dials as this node does: others forward. */
  isFar?: boolean;
};

export type PassagePorts = {
  send(data: Buffer, to: Place): void;
  /** A packet for a container of this host's, or one that its host forwards. */
  deliver(index: number, packet: Buffer): void;
  nowMs(): number;
  /** From the first number on, below the second. */
  randomInt(min: number, end: number): number;
};

const shortText = z.string().max(256);
const number = z.int().min(NUMBER_MIN).max(NUMBER_MAX);
const hex = z.string().regex(/^[0-9a-f]{32}$/);
const messages = z.union([
  z.discriminatedUnion("type", [
    z.object({ type: z.literal("ask"), salt: hex, proof: hex }),
    z.object({ type: z.literal("may"), salt: hex, proof: hex }),
    z.object({ type: z.literal("hello"), ...signedWord.shape }),
    z.object({ type: z.literal("welcome"), ...signedWord.shape }),
  ]),
  // Shorter than the shortest packet, which it answers.
  z.object({ type: z.undefined().optional(), lost: number }),
]);
type Message = z.infer<typeof messages>;
/** `number`: of packets to its speaker; `salt`: of this agreement. A welcome's proof is the hello's. */
const words = z.object({
  from: shortText,
  to: shortText,
  key: shortText,
  number,
  salt: hex,
  proof: hex,
});
type Word = z.infer<typeof words>;

type Agreement = {
  peer: PeerState;
  /** Of packets that come by it. */
  number: number;
  /** Of packets that go. */
  theirs: number;
  seal: ReturnType<typeof createSealer>;
  open: ReturnType<typeof createOpener>;
  place: Place;
  bornMs: number;
  heardMs: number;
  sentMs: number;
  endsMs: number;
};
type PeerState = PassagePeer & {
  agreement?: Agreement;
  /** The one before, for what is under way. */
  previous?: Agreement;
  /** Made by its last hello; it counts from its first packet on. */
  offered?: Agreement;
  /** Of its last hello, which may come again. */
  heardSalt?: string;
  /** In this second. */
  hellos: number;
  /** Under way to it; `own`: it was asked for, and is said. */
  hello?: { salt: string; sentMs: number; waitMs: number; own?: { pair: KeyPair; number: number } };
  failures: number;
  /** Of a far one: who forwards to it. */
  by?: Forwarder;
};
/** `askedMs`: since when packets to the far node have gone by it without one from there. */
type Forwarder = { listener: PeerState; askedMs?: number };

export type Passage = {
  /** From now on; agreements with those that stay go on. The ways are tried at once. */
  follow(plan: { nodeId: NodeId; peers: readonly PassagePeer[] }, tls: TlsIdentity): void;
  /** A packet for the node with that index; dropped while there is no way. */
  fromHost(index: number, packet: Buffer): void;
  fromNet(data: Buffer, from: Place): void;
  /** To be called each second. */
  tick(): void;
  /** Indexes of the nodes to which there is a way now. */
  open(): number[];
};

/** Without any peer yet. */
export function createPassage(ports: PassagePorts): Passage {
  let nodeId: NodeId = "";
  let tls: TlsIdentity | undefined;
  let byIndex = new Map<number, PeerState>();
  const agreements = createNumbers<Agreement>(ports.randomInt);
  let hellosLeft = HELLOS_A_SECOND;
  const proofs = createProofs(ports.nowMs);

  const tell = (message: Message, to: Place) =>
    ports.send(Buffer.from(JSON.stringify(message)), to);
  const forget = (agreement: Agreement | undefined) => {
    if (agreement) agreements.delete(agreement);
  };
  const peerOf = (id: NodeId) => [...byIndex.values()].find((peer) => peer.nodeId === id);
  const send = (agreement: Agreement, packet: Buffer) => {
    agreement.sentMs = ports.nowMs();
    ports.send(agreement.seal(packet), agreement.place);
  };
  const use = (agreement: Agreement) => {
    const { peer } = agreement;
    forget(peer.previous);
    if (peer.agreement) {
      peer.previous = peer.agreement;
      peer.previous.endsMs = Math.min(peer.previous.endsMs, ports.nowMs() + OLD_MS);
    }
    peer.agreement = agreement;
    delete peer.offered;
    peer.failures = 0;
  };
  const make = (
    peer: PeerState,
    word: Word,
    own: { pair: KeyPair; number: number; place: Place; isDialer: boolean },
  ): Agreement | undefined => {
    // With both names: nobody can pass off keys that others agreed on as its own.
    const names = own.isDialer ? [nodeId, peer.nodeId] : [peer.nodeId, nodeId];
    const keys = agree(own.pair, word.key, [word.salt, ...names].join(" "));
    if (!keys) return undefined;
    const [sends, receives] = own.isDialer
      ? [keys.ofDialer, keys.ofListener]
      : [keys.ofListener, keys.ofDialer];
    const nowMs = ports.nowMs();
    const agreement: Agreement = {
      peer,
      number: own.number,
      theirs: word.number,
      seal: createSealer(sends, word.number),
      open: createOpener(receives),
      // The given one may be a place that the next packet's is written to.
      place: Buffer.from(own.place),
      bornMs: nowMs,
      heardMs: nowMs,
      sentMs: nowMs,
      endsMs: nowMs + LIFE_MS,
    };
    agreements.add(agreement);
    return agreement;
  };

  const sendBy = (agreement: Agreement | undefined, index: number, packet: Buffer) => {
    if (!agreement) return;
    const marked = Buffer.allocUnsafe(FORWARD_BYTES + packet.length);
    marked[0] = FORWARD;
    marked.writeUInt16BE(index, 1);
    packet.copy(marked, FORWARD_BYTES);
    send(agreement, marked);
  };
  const isHeard = ({ heardMs }: Agreement) => ports.nowMs() - heardMs < SILENT_MS;
  /**
   * The listener by which packets to a far node go. One that does not reach it is left after a while without an answer;
   * of the two ends one goes by what it hears, so that both take the same.
   */
  const forwarderTo = (far: PeerState): Agreement | undefined => {
    const last = far.by;
    const known = last && !isUnanswered(last) ? last.listener.agreement : undefined;
    if (last && known && isHeard(known)) {
      last.askedMs ??= ports.nowMs();
      return known;
    }
    const listeners = [...byIndex.values()].filter(
      ({ place, agreement }) => place && agreement && isHeard(agreement),
    );
    const turn = last ? listeners.indexOf(last.listener) + 1 : far.index;
    const listener = listeners[turn % listeners.length];
    if (listener) far.by = { listener, askedMs: ports.nowMs() };
    return listener?.agreement;
  };
  const isUnanswered = ({ askedMs }: Forwarder) =>
    askedMs !== undefined && ports.nowMs() - askedMs >= FORWARD_MS;
  const heardBy = (far: PeerState, listener: PeerState) => {
    const isFree = !far.by || far.by.listener === listener || isUnanswered(far.by);
    if (isFree || nodeId > far.nodeId) far.by = { listener };
  };
  const take = (peer: PeerState, packet: Buffer) => {
    if (packet[0] !== FORWARD) {
      ports.deliver(peer.index, packet);
      return;
    }
    if (packet.length <= FORWARD_BYTES) return;
    const other = packet.readUInt16BE(1);
    const inner = packet.subarray(FORWARD_BYTES);
    if (!peer.place) sendBy(byIndex.get(other)?.agreement, peer.index, inner);
    else {
      const far = byIndex.get(other);
      if (!far?.isFar) return;
      heardBy(far, peer);
      ports.deliver(other, inner);
    }
  };

  const ask = (peer: PeerState) => {
    if (!peer.place) return;
    const salt = randomBytes(16).toString("hex");
    const fullMs = backOffMs(peer.failures, HELLO_MS_MIN, HELLO_MS_MAX);
    const waitMs = scatterMs(fullMs, ports.randomInt(0, 1_000) / 1_000);
    peer.hello = { salt, sentMs: ports.nowMs(), waitMs };
    tell({ type: "ask", salt, proof: NO_PROOF }, peer.place);
  };
  const sayHello = (salt: string, proof: string) => {
    const peer = [...byIndex.values()].find((one) => one.hello?.salt === salt);
    if (!peer?.hello || peer.hello.own || !peer.place || !tls) return;
    const own = { pair: makeKeyPair(), number: agreements.choose() };
    peer.hello.own = own;
    const { number: chosen, pair } = own;
    const word = {
      from: nodeId,
      to: peer.nodeId,
      key: pair.publicKey,
      number: chosen,
      salt,
      proof,
    };
    tell({ type: "hello", ...signWord(HELLO, word satisfies Word, tls) }, peer.place);
  };
  const hearHello = (message: SignedWord, from: Place) => {
    const word = readJson(words, message.signed);
    const peer = word && peerOf(word.from);
    if (!tls || !word || !peer || peer.place || peer.isFar || word.to !== nodeId) return;
    if (word.salt === peer.heardSalt || !proofs.isTrue(word.proof, from.toString("hex"), word.salt))
      return;
    if (hellosLeft <= 0 || peer.hellos >= HELLOS_OF_ONE) return;
    hellosLeft -= 1;
    peer.hellos += 1;
    if (readWord(HELLO, message, { tls, shape: words })?.nodeId !== peer.nodeId) return;
    peer.heardSalt = word.salt;
    const own = { pair: makeKeyPair(), number: agreements.choose() };
    const made = make(peer, word, { ...own, place: from, isDialer: false });
    if (!made) return;
    forget(peer.offered);
    peer.offered = made;
    const answer = {
      ...word,
      from: nodeId,
      to: peer.nodeId,
      key: own.pair.publicKey,
      number: own.number,
    };
    tell({ type: "welcome", ...signWord(WELCOME, answer satisfies Word, tls) }, from);
  };
  const hearWelcome = (message: SignedWord) => {
    const word = readJson(words, message.signed);
    const peer = word && peerOf(word.from);
    if (!tls || !word || !peer?.place || word.to !== nodeId) return;
    const { hello, place } = peer;
    if (!hello?.own || hello.salt !== word.salt) return;
    if (readWord(WELCOME, message, { tls, shape: words })?.nodeId !== peer.nodeId) return;
    delete peer.hello;
    const made = make(peer, word, { ...hello.own, place, isDialer: true });
    if (!made) return;
    use(made);
    send(made, EMPTY);
  };
  /** Whoever says so costs a question. */
  const hearLost = (theirs: number, from: Place) => {
    for (const peer of byIndex.values()) {
      const { agreement, hello, place } = peer;
      if (agreement?.theirs !== theirs || hello || !place?.equals(from)) continue;
      if (ports.nowMs() - agreement.bornMs >= HELLO_MS_MIN) ask(peer);
    }
  };

  const hear = (data: Buffer, from: Place) => {
    if (data.length > MESSAGE_BYTES_MAX) return;
    const message = readJson(messages, data.toString());
    if (!message) return;
    if (message.type === undefined) hearLost(message.lost, from);
    else if (message.type === "ask") {
      const { salt } = message;
      tell({ type: "may", salt, proof: proofs.make(from.toString("hex"), salt) }, from);
    } else if (message.type === "may") sayHello(message.salt, message.proof);
    else if (message.type === "hello") hearHello(message, from);
    else hearWelcome(message);
  };

  const tickOne = (peer: PeerState, nowMs: number) => {
    peer.hellos = 0;
    const { agreement, hello } = peer;
    if (!peer.place) return;
    if (agreement && nowMs - agreement.sentMs >= KEEP_OPEN_MS) send(agreement, EMPTY);
    if (hello) {
      if (nowMs - hello.sentMs < hello.waitMs) return;
      peer.failures += 1;
      ask(peer);
      return;
    }
    const isOver =
      !agreement || nowMs - agreement.heardMs >= SILENT_MS || nowMs - agreement.bornMs >= RENEW_MS;
    if (isOver) ask(peer);
  };

  return {
    follow: (plan, identity) => {
      nodeId = plan.nodeId;
      tls = identity;
      const before = byIndex;
      byIndex = new Map(
        plan.peers.map((peer) => {
          const known = before.get(peer.index);
          const isSame =
            known?.nodeId === peer.nodeId &&
            known.isFar === peer.isFar &&
            (known.place === peer.place || known.place?.equals(peer.place ?? EMPTY) === true);
          return [peer.index, isSame ? known : { ...peer, failures: 0, hellos: 0 }];
        }),
      );
      const kept = new Set(byIndex.values());
      for (const one of agreements.all()) if (!kept.has(one.peer)) agreements.delete(one);
      for (const peer of kept) {
        peer.failures = 0;
        if (peer.by && !kept.has(peer.by.listener)) delete peer.by;
        if (!peer.place) continue;
        if (peer.agreement) send(peer.agreement, EMPTY);
        else ask(peer);
      }
    },
    fromHost: (index, packet) => {
      const peer = byIndex.get(index);
      if (peer?.isFar) sendBy(forwarderTo(peer), index, packet);
      else if (peer?.agreement) send(peer.agreement, packet);
    },
    fromNet: (data, from) => {
      const own = numberOf(data);
      if (own === undefined || own < NUMBER_MIN) {
        hear(data, from);
        return;
      }
      const sharing = agreements.having(own, from);
      let opened: ReturnType<Agreement["open"]>;
      const agreement = sharing.find((one) => {
        opened = one.open(data);
        return opened !== undefined;
      });
      if (!agreement || !opened) {
        // This agent has begun anew, and the number is nobody's, or another's by now.
        if (!sharing.some(({ place }) => place.equals(from))) tell({ lost: own }, from);
        return;
      }
      const { packet, isNewest } = opened;
      const { peer } = agreement;
      agreement.heardMs = ports.nowMs();
      // Where a listener is, the cluster says. Of a dialer's packets a late one may be from where it was.
      if (isNewest && !peer.place && !agreement.place.equals(from)) {
        agreement.place = Buffer.from(from);
      }
      if (peer.offered === agreement) use(agreement);
      if (packet.length > 0) take(peer, packet);
      else if (!peer.place) send(agreement, EMPTY);
    },
    tick: () => {
      const nowMs = ports.nowMs();
      hellosLeft = HELLOS_A_SECOND;
      for (const agreement of agreements.all()) {
        if (nowMs < agreement.endsMs) continue;
        forget(agreement);
        if (agreement.peer.agreement === agreement) delete agreement.peer.agreement;
      }
      for (const peer of byIndex.values()) tickOne(peer, nowMs);
    },
    open: () =>
      [...byIndex.values()].flatMap(({ index, agreement }) =>
        agreement && isHeard(agreement) ? [index] : [],
      ),
  };
}
