import { expect, test } from "bun:test";
import { diffLinks, portBridges } from "../../../../net/mesh/kernel/links.ts";
import type { Interface } from "../../../../net/mesh/kernel/observe.ts";

const BRIDGE = "sh01234567";
const family = (subnet: string, gateway: string) => ({
  networks: [{ bridge: BRIDGE, subnet, isOpen: true }],
  subnets: [subnet],
  gateways: [gateway],
});
const PLAN = { filter: family("10.1.0.0/24", "10.1.0.1") };
const base = { mac: "", mtu: 1450, isUp: true, addresses: [] };
const bridge = {
  ...base,
  name: BRIDGE,
  index: 1,
  addresses: [{ address: "10.1.0.1", prefixLength: 24 }],
};
const onHost = { ...base, name: "veth0a1b2c3", index: 2 };
const detached: Interface = { ...onHost, hasRemotePeer: true };
const port = { ...detached, master: BRIDGE };
const diff = (before: Interface[], now: Interface[]) =>
  diffLinks(PLAN, now, portBridges(portBridges(new Map(), before), now));
const NOTHING = { lines: [], missing: [] };

test("a veth returns to the bridge on which it was first seen", () => {
  expect(diff([port], [bridge, port])).toEqual(NOTHING);
  for (const now of [detached, { ...port, master: "sh89abcdef" }, { ...port, isUp: false }])
    expect(diff([port], [bridge, now]).lines).toEqual([
      `link set dev ${port.name} master ${BRIDGE} up`,
    ]);
});

test("devices that Docker is creating or removing are left alone", () => {
  expect(diff([], [{ ...bridge, isUp: false, addresses: [] }])).toEqual(NOTHING);
  expect(diff([], [bridge, { ...onHost, master: BRIDGE, isUp: false }])).toEqual(NOTHING);
  expect(diff([port], [bridge, { ...onHost, isUp: false }])).toEqual(NOTHING);
  expect(diff([port], [])).toEqual(NOTHING);
});

test("devices of unknown origin are left alone", () => {
  expect(diff([], [bridge, detached])).toEqual(NOTHING);
  expect(diff([port], [bridge, { ...detached, index: 3 }])).toEqual(NOTHING);
  expect(diff([], [bridge, { ...port, name: "debug0", isUp: false }])).toEqual(NOTHING);
  for (const name of ["docker0", "sh89abcdef"]) {
    const devices = [
      { ...bridge, name, isUp: false },
      { ...port, master: name, isUp: false },
    ];
    expect(diff([], devices)).toEqual(NOTHING);
  }
});

test("the IPv6 gateway is restored only if it is missing", () => {
  const plan = { ...PLAN, filter6: family("fd00:1::/64", "fd00:1:0::1") };
  const lines = (device: Interface) =>
    diffLinks(plan, [device, port], portBridges(new Map(), [port])).lines;
  expect(lines(bridge)).toEqual([`addr replace fd00:1:0::1/64 dev ${BRIDGE} nodad`]);
  const addresses6 = [{ address: "fd00:1::1", prefixLength: 64, isAdvertised: false }];
  expect(lines({ ...bridge, addresses6 })).toEqual([]);
});
