import { expect, test } from "bun:test";
import type { Peer } from "../../../../core/dispatcher/assignment.ts";
import { choosePeers } from "../../../../net/mesh/plan/choices.ts";
import { pathTo as pathAmong, planNatTunnel } from "../../../../net/mesh/plan/nat-tunnel-plan.ts";
import { emptyTable } from "../../../../net/endpoints/table.ts";

const peer = (nodeId: string, index: number, more: Partial<Peer> = {}): Peer => ({
  nodeId,
  hostname: nodeId,
  index,
  dataPathAddr: `10.0.0.${index}`,
  meshAddress: `10.255.0.${index}`,
  ...more,
});
const SHOP = { behind: "198.51.100.1" };
const SHIP = { behind: "198.51.100.2", dataPathAddr: "10.0.0.2" };
const PEERS = [
  peer("open", 1, { behind: "" }),
  peer("till", 2, SHOP),
  peer("scale", 3, SHOP),
  // This node has the same private address as "till", at another site.
  peer("radar", 4, SHIP),
];

function seenBy(nodeId: string, peers = PEERS) {
  const table = emptyTable();
  for (const one of peers) table.peers.set(`peer/${one.nodeId}`, one);
  const self = peers.find((one) => one.nodeId === nodeId) ?? peer("nobody", 9);
  const conflicts: string[] = [];
  const chosen = choosePeers(table, self, conflicts);
  const plan = planNatTunnel(table, self, { peers: chosen, dataPathPort: 4_789, mtu: 1_500 });
  return {
    addresses: Object.fromEntries(chosen.map((one) => [one.nodeId, one.dataPathAddr])),
    plan,
    conflicts: conflicts.length,
  };
}

test("without NAT, peers are reached directly", () => {
  const open = PEERS.map(({ behind: _behind, ...rest }, at) => ({
    ...rest,
    dataPathAddr: `10.0.0.${at}`,
  }));
  expect(seenBy("open", open)).toEqual({
    addresses: { till: "10.0.0.1", scale: "10.0.0.2", radar: "10.0.0.3" },
    plan: undefined,
    conflicts: 0,
  });
});

test("nodes behind NAT dial the public nodes, which listen", () => {
  const { addresses, plan, conflicts } = seenBy("open");
  expect(addresses).toEqual({
    till: "169.254.32.2",
    scale: "169.254.32.3",
    radar: "169.254.32.4",
  });
  expect(plan).toMatchObject({ isHeard: true, address: "10.0.0.1" });
  expect(plan?.peers.map(({ address }) => address)).toEqual([undefined, undefined, undefined]);
  expect(conflicts).toBe(0);
  const inner = seenBy("scale");
  expect(inner.addresses).toEqual({ open: "169.254.32.1", till: "10.0.0.2" });
  expect(inner.plan).toMatchObject({
    isHeard: false,
    peers: [{ nodeId: "open", index: 1, address: "10.0.0.1" }],
  });
  expect(inner.conflicts).toBe(1);
});

test("a node with unknown NAT status is reached directly", () => {
  const older = PEERS.map((one) => (one.behind === "" ? peer("open", 1) : one));
  expect(seenBy("scale", older).addresses).toEqual({ open: "10.0.0.1", till: "10.0.0.2" });
  expect(seenBy("open", older).plan).toBeUndefined();
});

test("a node cannot impersonate another by claiming its placeholder address", () => {
  const thief = peer("thief", 9, { behind: "", dataPathAddr: "169.254.32.2" });
  const { addresses, conflicts } = seenBy("open", [...PEERS, thief]);
  expect(addresses["till"]).toBe("169.254.32.2");
  expect(addresses["thief"]).toBeUndefined();
  expect(conflicts).toBe(1);
});

test("sites with different labels reach each other through a public node", () => {
  const named = PEERS.map((one) =>
    one.behind === "" ? one : { ...one, site: one.behind === SHOP.behind ? "shop" : "ship" },
  );
  const { addresses, plan, conflicts } = seenBy("scale", named);
  expect(addresses).toEqual({ open: "169.254.32.1", till: "10.0.0.2", radar: "169.254.32.4" });
  expect(plan?.peers).toEqual([
    { nodeId: "open", index: 1, address: "10.0.0.1" },
    { nodeId: "radar", index: 4, mayBeRelayed: true },
  ]);
  expect(conflicts).toBe(0);
});

const NEW = { hasNoiseTunnel: true } as const;
const mapped = (nodeId: string, index: number, more: Partial<Peer> = {}) =>
  peer(nodeId, index, {
    ...NEW,
    behind: "",
    isMapped: true,
    publicAddr: `203.0.113.${index}`,
    ...more,
  });
const CLOUD = {
  leader: mapped("leader", 11),
  // The leader sees this manager at its public address.
  follower: mapped("follower", 12, { behind: "203.0.113.12" }),
  private: peer("private", 13, { ...NEW, behind: "" }),
  edge: peer("edge", 14, { ...NEW, ...SHOP }),
  public: peer("public", 15, { ...NEW, behind: "", dataPathAddr: "192.0.2.15" }),
};

const pathTo = (self: Peer, other: Peer) => pathAmong(self, other, [CLOUD.leader, CLOUD.follower]);

test.each([
  ["leader", "follower", "direct"],
  ["private", "follower", "direct"],
  ["edge", "leader", "dial"],
  ["edge", "follower", "dial"],
  ["leader", "public", "dial"],
  ["follower", "public", "dial"],
] as const)("with mapped addresses, the path from %s to %s is %s", (from, to, path) => {
  expect(pathTo(CLOUD[from], CLOUD[to])).toBe(path);
  expect(pathTo(CLOUD[to], CLOUD[from])).toBe(path === "dial" ? "listen" : path);
});

test("site labels override the guess whether a mapped node shares a network", () => {
  const [leader, follower] = [
    { ...CLOUD.leader, site: "a" },
    { ...CLOUD.follower, site: "b" },
  ];
  expect([pathTo(follower, leader), pathTo(leader, follower)]).toEqual(["dial", "listen"]);
  expect(pathTo({ ...CLOUD.edge, site: "a" }, leader)).toBe("direct");
});

test("a pair with a released node follows that version's rules and may use the legacy handshake", () => {
  const released = peer("released", 16, SHOP);
  expect(pathTo(released, CLOUD.follower)).toBe("direct");
  expect(seenBy("public", [CLOUD.public, CLOUD.edge, released]).plan?.peers).toEqual([
    { nodeId: "edge", index: 14, isDialer: true, requiresNoise: true },
    { nodeId: "released", index: 16, isDialer: true },
  ]);
});

test("a host without a public address keeps a session with the mapped nodes, which can relay for it", () => {
  const peers = [CLOUD.leader, CLOUD.private, CLOUD.edge];
  const { addresses, plan } = seenBy("private", peers);
  expect(addresses).toEqual({ leader: "10.0.0.11", edge: "169.254.32.14" });
  expect(plan?.peers).toMatchObject([
    { nodeId: "leader", address: "10.0.0.11", publicAddr: "203.0.113.11" },
    { nodeId: "edge", isDialer: true, mayBeRelayed: true },
  ]);
  expect(seenBy("leader", peers).plan?.peers.map(({ isDialer }) => isDialer)).toEqual([true, true]);
});

test.each([
  ["a", "b"],
  ["b", "a"],
])("a private host beside mapped node %s dials mapped node %s in another cloud", (near, far) => {
  const peers = [
    mapped(near, 1, { site: "c1" }),
    mapped(far, 2, { site: "c2", dataPathAddr: "10.9.0.1", behind: "203.0.113.2" }),
    { ...CLOUD.private, site: "c1" },
  ];
  expect(seenBy("private", peers).plan?.peers[1]).toMatchObject({
    nodeId: far,
    publicAddr: "203.0.113.2",
  });
  const entry = seenBy(far, peers).plan?.peers[1];
  expect(entry).toMatchObject({ nodeId: "private", isDialer: true });
  expect(entry?.address).toBeUndefined();
});

test("a mapped node in an intranet dials the private addresses outside its NAT", () => {
  const peers = [
    mapped("shop", 1, { site: "shop", dataPathAddr: "192.168.1.2", publicAddr: "10.0.0.1" }),
    { ...CLOUD.private, site: "office" },
  ];
  expect(seenBy("shop", peers).plan?.peers).toMatchObject([{ address: "10.0.0.13" }]);
  expect(seenBy("private", peers).plan?.peers).toMatchObject([{ isDialer: true }]);
});

test("nodes without NAT keep their direct paths, whatever their labels and advertised addresses", () => {
  const peers = [
    // The advertised address is on a bridge, so `addresses4` does not list it.
    peer("bridged", 1, { ...NEW, behind: "", publicAddr: "10.1.0.1", site: "a" }),
    peer("floating", 2, { ...NEW, behind: "", publicAddr: "203.0.113.2", site: "b" }),
    { ...CLOUD.private, site: "c" },
    { ...CLOUD.public, site: "d" },
  ];
  for (const { nodeId } of peers) expect(seenBy(nodeId, peers).plan).toBeUndefined();
});
