/** Tests the NAT tunnel on a simulated network with public nodes and nodes behind NAT. */
import { beforeAll, beforeEach, expect, test } from "bun:test";
import { randomInt } from "node:crypto";
import { createNatTunnel, type NatTunnel } from "../../../net/nat-tunnel/tunnel.ts";
import type { TunnelPeer } from "../../../net/nat-tunnel/sessions.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { makeCluster, makeNode } from "../rpc/identities.ts";

const tls = new Map<string, TlsIdentity>();
beforeAll(async () => {
  const cluster = await makeCluster("c");
  for (const id of ["out", "in", "far", "alt"]) tls.set(id, await makeNode(cluster, "worker", id));
  tls.set("stranger", await makeNode(await makeCluster("other"), "worker", "in"));
});

const place = (host: number) => Buffer.from([0x12, 0xb8, 192, 0, 2, host]);
const OUT = place(1);
const ALT = place(2);
const INDEX = { out: 1, in: 2, far: 3, alt: 4 } as const;
type Name = keyof typeof INDEX;

let nowMs = 0;
/** Makes all sessions use the same number. */
let isCrowded = false;
/** The node at each UDP address. */
let there: Map<string, Pick<NatTunnel, "fromNet" | "open">>;
let sent: { data: Buffer; from: Buffer; to: Buffer }[];
let arrived: string[];
/** What the nodes know about each other's versions. It takes effect at their next `follow`. */
let requiresNoise = true;
/** The network drops the datagrams for which this returns true. */
let isDropped: (data: Buffer) => boolean;
const isNoiseHandshake = ([type = 0]: Buffer) => type >= 1 && type <= 5;
const isLegacyHandshake = (data: Buffer) => data.includes('{"type"');
beforeEach(() => {
  there = new Map();
  [sent, arrived] = [[], []];
  isCrowded = false;
  requiresNoise = true;
  isDropped = () => false;
});

function start(name: Name, at: Buffer, identity: string = name, more: Partial<TunnelPeer> = {}) {
  let own = at;
  const tunnel = createNatTunnel({
    send: (data, to) => sent.push({ data: Buffer.from(data), from: own, to: Buffer.from(to) }),
    deliver: (index, packet) => arrived.push(`${name} has from ${index}: ${packet.toString()}`),
    nowMs: () => nowMs,
    randomInt: (min, end) => (isCrowded ? min : randomInt(min, end)),
  });
  there.set(at.toString("hex"), tunnel);
  const peers: TunnelPeer[] =
    name === "out" || name === "alt"
      ? [
          { nodeId: "in", index: 2, isDialer: true },
          { nodeId: "far", index: 3, isDialer: true },
        ]
      : [
          { nodeId: "out", index: 1, place: OUT },
          { nodeId: "alt", index: 4, place: ALT },
          name === "in"
            ? { nodeId: "far", index: 3, mayBeRelayed: true }
            : { nodeId: "in", index: 2, mayBeRelayed: true },
        ];
  const plan = (without?: Name) => ({
    nodeId: name,
    peers: peers
      .filter(({ nodeId }) => nodeId !== without)
      .map((peer) => ({ ...peer, requiresNoise, ...(peer.nodeId === "out" ? more : {}) })),
  });
  const follow = (without?: Name) => {
    const known = tls.get(identity);
    if (known) tunnel.setPeers(plan(without), known);
  };
  follow();
  return {
    ...tunnel,
    follow,
    trust: (known: TlsIdentity) => tunnel.setPeers(plan(), known),
    /** Simulates the NAT assigning the node a new address and port. */
    moveTo: (next: Buffer) => {
      there.delete(own.toString("hex"));
      own = next;
      there.set(own.toString("hex"), tunnel);
    },
    say: (to: Name, text: string) => {
      tunnel.fromHost(INDEX[to], Buffer.from(text));
      run();
    },
  };
}

/** Delivers packets until none is in flight. */
function run() {
  const seen: typeof sent = [];
  // Reuse one address buffer for all packets, as the real socket does.
  const from = Buffer.alloc(6);
  for (let next = sent.shift(); next && seen.length < 1_000; next = sent.shift()) {
    seen.push(next);
    if (isDropped(next.data)) continue;
    next.from.copy(from);
    there.get(next.to.toString("hex"))?.fromNet(next.data, from);
  }
  return seen;
}
const pass = (seconds: number, ...all: Pick<NatTunnel, "tick">[]) => {
  for (let n = 0; n < seconds; n++) {
    nowMs += 1_000;
    for (const one of all) one.tick();
    run();
  }
};

test("traffic flows both ways after the node behind NAT dials, and after its address changes", () => {
  const outer = start("out", OUT);
  outer.say("in", "lost");
  const inner = start("in", place(7));
  run();
  inner.say("out", "hello");
  outer.say("in", "welcome");
  expect(arrived).toEqual(["out has from 2: hello", "in has from 1: welcome"]);
  expect([outer.open(), inner.open()]).toEqual([[2], [1]]);

  inner.moveTo(place(8));
  pass(25, outer, inner);
  outer.say("in", "again");
  expect(arrived.at(-1)).toBe("in has from 1: again");
});

test("reconnects after either agent restarts", () => {
  start("out", OUT);
  const inner = start("in", place(7));
  run();
  nowMs += 1_000;
  const outer = start("out", OUT);
  inner.say("out", "lost");
  outer.say("in", "here");
  expect(arrived).toEqual(["in has from 1: here"]);
  const next = start("in", place(9));
  run();
  outer.say("in", "there");
  next.say("out", "too");
  expect(arrived.slice(1)).toEqual(["in has from 1: there", "out has from 2: too"]);
});

test("retries until a broken path is restored", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  run();
  there.delete(OUT.toString("hex"));
  pass(60, outer, inner);
  expect(inner.open()).toEqual([]);
  there.set(OUT.toString("hex"), outer);
  pass(20, outer, inner);
  expect([outer.open(), inner.open()]).toEqual([[2], [1]]);
});

test("a dialer that only sends keeps its session alive with one keepalive every 20 s", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7), "in", { mayBeRelayed: true });
  run();
  let [keepalives, handshakes] = [0, 0];
  isDropped = (data) => {
    if (data.length === 22) keepalives += 1;
    if (data[0] === 5) handshakes += 1;
    return false;
  };
  for (let n = 0; n < 200; n++) {
    pass(1, outer, inner);
    inner.say("out", "syslog");
    expect(inner.open()).toEqual([1]);
  }
  expect(arrived).toHaveLength(200);
  // Each keepalive is answered.
  expect({ keepalives, handshakes }).toEqual({ keepalives: 2 * 10, handshakes: 0 });
});

test("without a relay, a session that receives nothing still sends", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7), "in", { mayBeRelayed: true });
  run();
  there.delete(place(7).toString("hex"));
  let keepalives = 0;
  isDropped = (data) => {
    if (data.length === 22) keepalives += 1;
    return false;
  };
  for (let n = 0; n < 100; n++) {
    pass(1, outer, inner);
    inner.say("out", "syslog");
  }
  expect(inner.open()).toEqual([]);
  expect(arrived).toHaveLength(100);
  expect(keepalives).toBe(2 * 5);
});

test("adds 22 bytes to a packet, so the overlay MTU still fits", () => {
  start("out", OUT);
  const inner = start("in", place(7));
  run();
  inner.fromHost(INDEX.out, Buffer.alloc(1_450));
  expect(sent.map(({ data }) => data.length)).toEqual([1_472]);
});

test("relays between nodes behind different NATs", () => {
  start("out", OUT);
  const [inner, far] = [start("in", place(7)), start("far", place(9))];
  run();
  inner.say("far", "ship");
  far.say("in", "shore");
  expect(arrived).toEqual(["far has from 2: ship", "in has from 3: shore"]);
});

test("selects a relay that reaches the other node", () => {
  const [out, alt] = [start("out", OUT), start("alt", ALT)];
  const [inner, far] = [start("in", place(7)), start("far", place(9))];
  run();
  for (const [broken, whole] of [
    [out, alt],
    [alt, out],
  ] as const) {
    whole.follow();
    broken.follow("far");
    pass(20, out, alt, inner, far);
    // Both nodes send, and each finds the working relay within two timeouts.
    for (let n = 0; n < 3; n++) {
      inner.say("far", "?");
      far.say("in", "!");
      pass(5, out, alt, inner, far);
    }
    arrived = [];
    for (let n = 0; n < 10; n++) {
      inner.say("far", "ship");
      far.say("in", "shore");
      pass(1, out, alt, inner, far);
    }
    expect(arrived).toHaveLength(20);
  }
});

test("distinguishes nodes that share a session number", () => {
  isCrowded = true;
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  const far = start("far", place(9));
  run();
  inner.say("out", "one");
  far.say("out", "two");
  inner.moveTo(place(8));
  inner.say("out", "three");
  outer.say("in", "four");
  outer.say("far", "five");
  expect(arrived).toEqual([
    "out has from 2: one",
    "out has from 3: two",
    "out has from 2: three",
    "in has from 1: four",
    "far has from 1: five",
  ]);
  // After a restart, a lost session must be detected even if another node now uses its number.
  arrived = [];
  nowMs += 1_000;
  const next = start("out", OUT);
  far.say("out", "lost");
  inner.say("out", "lost");
  next.say("in", "here");
  next.say("far", "there");
  expect(arrived).toEqual(["in has from 1: here", "far has from 1: there"]);
});

test("rejects replayed, modified and foreign packets", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  const said = run();
  inner.fromHost(1, Buffer.from("once"));
  const [packet] = run();
  expect(arrived).toEqual(["out has from 2: once"]);
  const thief = place(66);
  if (!packet) throw new Error("Nothing was sent");
  outer.fromNet(packet.data, thief);
  const changed = Buffer.from(packet.data);
  changed[10] = (changed[10] ?? 0) ^ 1;
  outer.fromNet(changed, thief);
  // Replay the captured messages from both the attacker's and the original address.
  for (const { data, to } of said) if (to.equals(OUT)) outer.fromNet(data, thief);
  for (const { data, to } of said) if (to.equals(OUT)) outer.fromNet(data, place(7));
  run();
  start("in", thief, "stranger");
  run();
  outer.say("in", "secret");
  expect(arrived).toEqual(["out has from 2: once", "in has from 1: secret"]);
  expect(there.get(thief.toString("hex"))?.open()).toEqual([]);
});

test("unauthenticated senders cannot amplify traffic or lock out peers", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  const captured = run().flatMap(({ data, to }) => (to.equals(OUT) ? [data] : []));
  const ask = JSON.stringify({ type: "ask", salt: "a".repeat(32), proof: "0".repeat(32) });
  const texts = ["", "{}", '{"lost":40000}', "x".repeat(9_000), ask];
  const truncated = captured.flatMap((data) => [1, 20, 40, 70].map((end) => data.subarray(0, end)));
  const sealed = Buffer.alloc(22, 0xff);
  requiresNoise = false;
  nowMs += 1_000;
  const next = start("out", OUT);
  for (let n = 0; n < 200; n++) {
    for (const data of [
      ...texts.map((text) => Buffer.from(text)),
      ...captured,
      ...truncated,
      sealed,
    ]) {
      const before = sent.length;
      next.fromNet(data, place(66));
      const answers = sent.splice(before);
      expect(answers.length).toBeLessThanOrEqual(1);
      expect(answers[0]?.data.length ?? 0).toBeLessThanOrEqual(data.length);
    }
  }
  inner.say("out", "lost");
  inner.say("out", "there");
  expect(arrived).toEqual(["out has from 2: there"]);
  expect(outer.open()).toEqual([2]);
});

test("a reordered packet does not restore a node's old address", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  run();
  inner.fromHost(1, Buffer.from("late"));
  const late = sent.splice(0);
  inner.moveTo(place(8));
  inner.say("out", "moved");
  for (const { data } of late) outer.fromNet(data, place(7));
  outer.say("in", "found");
  expect(arrived).toEqual([
    "out has from 2: moved",
    "out has from 2: late",
    "in has from 1: found",
  ]);
});

test("exchanges no packets with a removed node", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  run();
  outer.follow("in");
  inner.say("out", "still here");
  outer.say("in", "secret");
  pass(60, outer, inner);
  inner.say("out", "still here");
  expect(arrived).toEqual([]);
  expect([outer.open(), inner.open()]).toEqual([[], []]);
});

test("rotates keys, and drops a node whose certificate is no longer trusted", () => {
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  run();
  const talk = (minutes: number) => {
    for (let n = 0; n < minutes; n++) {
      pass(60, outer, inner);
      inner.say("out", String(n));
    }
    return arrived.splice(0).length;
  };
  expect(talk(90)).toBe(90);
  // Switch to a root CA that did not sign the dialing node's certificate.
  const other = tls.get("stranger");
  if (!other) throw new Error("No other cluster");
  outer.trust(other);
  expect(talk(60)).toBeGreaterThan(25);
  expect(talk(10)).toBe(0);
  expect(outer.open()).toEqual([]);
});

test("a node cannot use another node's ID, in either role", () => {
  const outer = start("out", OUT);
  const impostor = start("in", place(7), "far");
  run();
  expect([outer.open(), impostor.open()]).toEqual([[], []]);
  const falseListener = start("out", OUT, "alt");
  const inner = start("in", place(7));
  run();
  expect([falseListener.open(), inner.open()]).toEqual([[], []]);
});

test.each([1, 2, 3, 4, 5, 6])("loses no packet if message %d of a rekey is lost", (lost) => {
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  run();
  pass(29 * 60 + 50, outer, inner);
  there.delete(ALT.toString("hex"));
  let [completions, drops] = [0, 0];
  isDropped = (data) => {
    if (data[0] === 5) completions += 1;
    // The sixth message is the listener's keepalive. Requests to the absent node "alt" do not count.
    const isTarget = lost === 6 ? completions > 0 && data.length === 22 : data[0] === lost;
    return isTarget && !data.includes("in alt") && ++drops === 1;
  };
  for (let n = 0; n < 60; n++) {
    pass(1, outer, inner);
    inner.say("out", "up");
    outer.say("in", "down");
  }
  expect(drops).toBeGreaterThan(0);
  expect(completions).toBeGreaterThan(0);
  expect(arrived).toHaveLength(120);
});

test("one source address cannot use up the listener's handshakes", () => {
  const outer = start("out", OUT);
  const busy = start("in", place(66), "stranger");
  let responses = 0;
  for (let n = 0; n < 120; n++) {
    responses += run().filter(({ data }) => data[0] === 4).length;
    busy.follow("out");
    busy.follow();
  }
  expect(responses).toBe(20);
  start("in", place(7));
  run();
  expect(outer.open()).toEqual([2]);
});

test("dials the public address if another node has the listener's private address", () => {
  const outer = start("out", OUT);
  start("alt", ALT);
  const inner = start("in", place(7), "in", { place: ALT, publicPlace: OUT });
  run();
  inner.follow();
  inner.say("out", "hello");
  expect(arrived).toEqual(["out has from 2: hello"]);
  expect(outer.open()).toEqual([2]);
});

test("relays to a listener that cannot be dialed", () => {
  start("out", OUT);
  const far = start("far", place(9));
  const inner = start("in", place(7));
  const known = tls.get("in");
  if (!known) throw new Error("No identity");
  const peers = [
    { nodeId: "out", index: 1, place: OUT },
    { nodeId: "far", index: 3, place: place(99), mayBeRelayed: true },
  ];
  inner.setPeers({ nodeId: "in", peers }, known);
  run();
  inner.say("far", "ship");
  far.say("in", "shore");
  expect(arrived).toEqual(["far has from 2: ship", "in has from 3: shore"]);
});

test("replaces a legacy session without loss once the peer is known to support Noise", () => {
  requiresNoise = false;
  isDropped = isNoiseHandshake;
  const outer = start("out", OUT);
  const inner = start("in", place(7));
  run();
  expect([outer.legacy(), inner.legacy()]).toEqual([[2], [1]]);
  [requiresNoise, isDropped] = [true, () => false];
  for (const node of [outer, inner]) node.follow();
  inner.say("out", "before");
  pass(1, outer, inner);
  inner.say("out", "after");
  expect(arrived).toHaveLength(2);
  expect([outer.open(), outer.legacy(), inner.legacy()]).toEqual([[2], [], []]);
});

test.each(["out", "in"] as const)(
  "blocking Noise causes no downgrade if %s requires it",
  (strict) => {
    requiresNoise = false;
    isDropped = isNoiseHandshake;
    const nodes = { out: start("out", OUT), in: start("in", place(7)) };
    run();
    requiresNoise = true;
    nodes[strict].follow();
    pass(120, nodes.out, nodes.in);
    expect([nodes.out.open(), nodes.in.open()]).toEqual([[], []]);
    // The other node still has its old peer list, as if it were cut off from the managers.
    isDropped = () => false;
    pass(20, nodes.out, nodes.in);
    expect([nodes.out.open(), nodes.out.legacy()]).toEqual([[2], []]);
  },
);

test("prefers Noise while both handshakes are allowed", () => {
  requiresNoise = false;
  const outer = start("out", OUT);
  start("in", place(7));
  expect(run().some(({ data }) => isLegacyHandshake(data))).toBe(true);
  expect([outer.open(), outer.legacy()]).toEqual([[2], []]);
});
