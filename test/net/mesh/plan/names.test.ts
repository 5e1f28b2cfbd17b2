import { expect, test } from "bun:test";
import { parseIpv4 } from "../../../../core/ipv4.ts";
import { dockerNetworkBody, overlayMtu } from "../../../../net/mesh/plan/docker-network.ts";
import { parseLinkEvent } from "../../../../net/mesh/kernel/link-monitor.ts";
import {
  bridgeName,
  chainNamePart,
  encryptedProbeAddress,
  isBridgeName,
  isNatTunnelAddress,
  MESH_DEVICE,
  meshMac,
  nodeMark,
  natTunnelAddress,
  natTunnelIndex,
  returnMark,
} from "../../../../net/mesh/plan/names.ts";
import { labNetwork } from "../lab-state.ts";

test("a bridge name is stable, short and distinct from other devices", () => {
  expect(bridgeName("id-netA")).toBe("sh40a11906");
  expect(bridgeName("3n9hrcdq6wtvt8xn2w4bnmv5y").length).toBeLessThanOrEqual(15);
  expect(isBridgeName(bridgeName("x"))).toBeTrue();
  expect(isBridgeName(MESH_DEVICE)).toBeFalse();
  expect(isBridgeName("sh1234567g")).toBeFalse();
});

test("addresses and indexes become MAC addresses and marks", () => {
  expect(meshMac("192.168.77.10")).toBe("02:53:c0:a8:4d:0a");
  expect(() => meshMac("fe80::1")).toThrow("must be IPv4");
  expect(nodeMark(4095)).toBe(0x0fff0000);
  expect(returnMark(4095)).toBe(0x8fff0000);
  expect(chainNamePart('a"; flush ruleset')).toBe("a___flush_ruleset");
});

test("addresses derived from node indexes are unique and reversible", () => {
  const indexes = [1, 255, 4_095, 4_096, 5_000, 65_535];
  expect(indexes.map(encryptedProbeAddress)).toEqual([
    "169.254.16.1",
    "169.254.16.255",
    "169.254.31.255",
    "240.84.16.0",
    "240.84.19.136",
    "240.84.255.255",
  ]);
  const passage = indexes.map(natTunnelAddress);
  expect(passage.slice(2, 4)).toEqual(["169.254.47.255", "240.83.16.0"]);
  expect(passage.map((address) => natTunnelIndex(parseIpv4(address) ?? 0))).toEqual(indexes);
  const others = ["169.254.32.0", "169.254.48.0", "240.83.0.1", "240.84.0.0", "10.0.0.1"];
  expect(others.filter(isNatTunnelAddress)).toEqual([]);
});

test("the Docker network has the overlay's name, subnet, bridge and label", () => {
  const body = dockerNetworkBody(labNetwork("netI"), overlayMtu(1500));
  expect(body.Name).toBe("netI");
  expect(body.Internal).toBeTrue();
  expect(body.IPAM.Config).toEqual([{ Subnet: "10.104.0.0/24", Gateway: "10.104.0.1" }]);
  expect(body.Options["com.docker.network.bridge.name"]).toBe(bridgeName("id-netI"));
  expect(body.Options["com.docker.network.driver.mtu"]).toBe("1450");
  expect(body.Labels).toEqual({ "shoal.network.id": "id-netI" });
});

test("the Docker network of an IPv6 overlay has both subnets", () => {
  const network = { ...labNetwork("netA"), subnet6: "fd00:101::/64", gateway6: "fd00:101::1" };
  expect(dockerNetworkBody(labNetwork("netA"), 1450).EnableIPv6).toBeFalse();
  const body = dockerNetworkBody(network, 1450);
  expect(body.EnableIPv6).toBeTrue();
  expect(body.IPAM.Config).toEqual([
    { Subnet: "10.101.0.0/24", Gateway: "10.101.0.1" },
    { Subnet: "fd00:101::/64", Gateway: "fd00:101::1" },
  ]);
});

test("parseLinkEvent reports the routing rules of other software, and not shoal's own", () => {
  expect(parseLinkEvent("89:\tnot from all fwmark 0xca6c lookup 51820")).toEqual({ type: "rule" });
  expect(parseLinkEvent("Deleted 5270:\tfrom all lookup 52")).toEqual({ type: "rule" });
  expect(parseLinkEvent("87:\tfrom all to 10.0.0.0/23 goto 19997")).toBeUndefined();
  expect(
    parseLinkEvent("20002:\tfrom all fwmark 0x80020000/0x8fff0000 lookup 117010002"),
  ).toBeUndefined();
});

test("parseLinkEvent recognizes only shoal's devices and ports", () => {
  const port = "12: v1@if2: <BROADCAST,UP> mtu 1450 qdisc noqueue master sh40a11906 state UP";
  expect(parseLinkEvent(port)).toEqual({ type: "port" });
  expect(parseLinkEvent("Deleted 4: shmesh: <BROADCAST> mtu 1450")).toEqual({
    type: "device",
    name: "shmesh",
  });
  expect(parseLinkEvent("9: sh40a11906: <BROADCAST,UP> mtu 1450")).toEqual({
    type: "device",
    name: "sh40a11906",
  });
  expect(parseLinkEvent("9: veth1@if3: <UP> mtu 1500 master docker0")).toBeUndefined();
  expect(parseLinkEvent("    link/ether 02:53:c0:a8:4d:01")).toBeUndefined();
});
