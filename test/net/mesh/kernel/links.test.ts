import { expect, test } from "bun:test";
import { aliasLines, deletedBridgesOf, diffLinks } from "../../../../net/mesh/kernel/links.ts";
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
/** Compares `now` with the plan, after the aliases for `before` have been set. */
const diff = (before: Interface[], now: Interface[]) => {
  const withAlias = (device: Interface) => {
    const [line] = aliasLines(before.filter(({ index }) => index === device.index));
    return line ? { ...device, alias: line.split(" ").at(-1) ?? "" } : device;
  };
  const devices = now.map(withAlias);
  return { lines: diffLinks(PLAN, devices), missing: deletedBridgesOf(devices) };
};
const NOTHING = { lines: [], missing: [] };

test("a veth returns to the bridge on which it was first seen", () => {
  expect(diff([port], [bridge, port])).toEqual(NOTHING);
  for (const now of [detached, { ...port, master: "sh89abcdef" }, { ...port, isUp: false }])
    expect(diff([port], [bridge, now]).lines).toEqual([
      `link set dev ${port.name} master ${BRIDGE} up`,
    ]);
});

test("a new agent knows a veth's bridge by its alias, which is set once", () => {
  expect(aliasLines([bridge, port])).toEqual([`link set dev ${port.name} alias ${BRIDGE}`]);
  expect(aliasLines([{ ...port, alias: BRIDGE, master: "sh89abcdef" }, detached])).toEqual([]);
  const known = { ...detached, alias: BRIDGE };
  expect(diffLinks(PLAN, [bridge, known])).toHaveLength(1);
  expect(deletedBridgesOf([known])).toEqual([BRIDGE]);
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
  const lines = (device: Interface) => diffLinks(plan, [device, port]);
  expect(lines(bridge)).toEqual([`addr replace fd00:1:0::1/64 dev ${BRIDGE} nodad`]);
  const addresses6 = [{ address: "fd00:1::1", prefixLength: 64, isAdvertised: false }];
  expect(lines({ ...bridge, addresses6 })).toEqual([]);
});
