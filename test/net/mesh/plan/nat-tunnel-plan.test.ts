import { expect, test } from "bun:test";
import type { Peer } from "../../../../core/dispatcher/assignment.ts";
import { choosePeers } from "../../../../net/mesh/plan/choices.ts";
import { planNatTunnel } from "../../../../net/mesh/plan/nat-tunnel-plan.ts";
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
    { nodeId: "radar", index: 4, isFar: true },
  ]);
  expect(conflicts).toBe(0);
});
