import { describe, expect, test } from "bun:test";
import {
  addressTowards,
  chooseAddresses,
  localAddresses,
  parseHostPort,
  describeAddresses,
  watchAddresses,
  withLocalDataPath,
} from "../../../../agent/platform/host/address.ts";

const one = { eth0: ["192.0.2.7"] };
const two = { eth0: ["192.0.2.7"], eth1: ["198.51.100.7"] };

test("localAddresses() excludes container and link-local addresses", () => {
  const one = (address: string, internal = false) => {
    const rest = { address, internal, netmask: "", mac: "", cidr: null };
    return address.includes(":")
      ? { ...rest, family: "IPv6" as const, scopeid: 0 }
      : { ...rest, family: "IPv4" as const };
  };
  const found = localAddresses({
    lo: [one("::1", true), one("127.0.0.1", true)],
    eth0: [one("fe80::1"), one("2001:db8::5"), one("2001:db8::4"), one("192.0.2.7")],
    wg0: [one("100.64.0.7"), one("169.254.3.4")],
    docker0: [one("fd00:1::1"), one("172.17.0.1")],
    podman0: [one("10.88.0.1")],
    sh01234567: [one("fd00:2::1")],
    shmesh: [one("fd73:686f:616c::aff:1")],
  });
  expect(found).toEqual({
    addresses4: ["100.64.0.7", "192.0.2.7"],
    addresses6: ["2001:db8::4", "2001:db8::5"],
  });
  expect(localAddresses({ eth0: [one("fe80::1")] })).toEqual({});
});

test("a node is mapped only if no interface at all has its advertised address", () => {
  const on = (...addresses: string[]) =>
    addresses.map((address) => ({
      address,
      family: "IPv4" as const,
      internal: false,
      netmask: "",
      mac: "",
      cidr: null,
    }));
  const interfaces = {
    "br-mgmt": on("10.1.0.1"),
    lo: on("10.3.0.1"),
    eth0: on(...Array.from({ length: 20 }, (_, n) => `10.2.0.${10 + n}`)),
  };
  for (const address of ["10.1.0.1", "10.3.0.1", "10.2.0.29"]) {
    const { addresses4, isMapped } = describeAddresses(`${address}:2377`, interfaces);
    expect(addresses4).not.toContain(address);
    expect(isMapped).toBeUndefined();
  }
  expect(describeAddresses("203.0.113.1:2377", interfaces).isMapped).toBe(true);
});

test("watchAddresses() reports a change once", async () => {
  const state = { addresses: { addresses4: ["192.0.2.7"] }, changes: 0 };
  const { promise, resolve } = Promise.withResolvers<void>();
  const watch = watchAddresses(
    () => {
      state.changes += 1;
      resolve();
    },
    { periodMs: 1, read: () => state.addresses },
  );
  state.addresses = { addresses4: ["192.0.2.7", "100.64.0.7"] };
  await promise;
  watch.stop();
  expect(state.changes).toBe(1);
});

test("addressTowards() returns the source address of the route to a manager", async () => {
  expect(await addressTowards(["127.0.0.1:2377"])).toBe("127.0.0.1");
  expect(await addressTowards(["[::1]:2377", "no-such-host.invalid", "localhost"])).toBe(
    "127.0.0.1",
  );
  expect(await addressTowards([])).toBeUndefined();
  await expect(addressTowards(["a:b"])).rejects.toThrow('invalid RemoteAddr "a:b"');
});

describe("chooseAddresses()", () => {
  test("takes the only address when none is named", () => {
    expect(chooseAddresses({}, one)).toEqual({
      listen: { host: "0.0.0.0", port: 2377 },
      advertise: { host: "192.0.2.7", port: 2377 },
      dataPath: "192.0.2.7",
    });
  });
  test("refuses to choose between several interfaces, naming them", () => {
    expect(() => chooseAddresses({}, two)).toThrow(
      "could not choose an IP address to advertise since this system has multiple addresses on different interfaces (192.0.2.7 on eth0 and 198.51.100.7 on eth1)",
    );
  });
  test("prefers the source address towards the cluster if the host has it", () => {
    expect(chooseAddresses({}, two, "198.51.100.7").advertise.host).toBe("198.51.100.7");
    expect(chooseAddresses({ AdvertiseAddr: "eth0" }, two, "198.51.100.7").dataPath).toBe(
      "192.0.2.7",
    );
    expect(() => chooseAddresses({}, two, "203.0.113.7")).toThrow("could not choose an IP address");
  });
  test("resolves an interface name to its address", () => {
    expect(chooseAddresses({ AdvertiseAddr: "eth1:7000", DataPathAddr: "eth0" }, two)).toEqual({
      listen: { host: "0.0.0.0", port: 2377 },
      advertise: { host: "198.51.100.7", port: 7000 },
      dataPath: "192.0.2.7",
    });
  });
  test("rejects an unknown interface and lists the existing ones", () => {
    expect(() => chooseAddresses({ AdvertiseAddr: "eth9" }, two)).toThrow("interfaces: eth0, eth1");
  });
  test("advertises a concrete listen address", () => {
    expect(chooseAddresses({ ListenAddr: "198.51.100.7:9999" }, two).advertise).toEqual({
      host: "198.51.100.7",
      port: 9999,
    });
  });
});

describe("parseHostPort()", () => {
  test.each([
    ["", "invalid empty address"],
    ["a:b", 'port "b" is not a number'],
    ["a:70000", 'port "70000" is not a number from 1 to 65535'],
    [":2377", "the host part is empty"],
  ])("refuses %p", (text, why) => {
    expect(() => parseHostPort(text, "ListenAddr", 2377)).toThrow(why);
  });
});

test("a mapped advertised address is not the default data path address", async () => {
  const dataPathOf = async (request: { AdvertiseAddr: string; DataPathAddr?: string }) => {
    const chosen = chooseAddresses({ ListenAddr: "127.0.0.5", ...request }, one);
    return (await withLocalDataPath(chosen, request)).dataPath;
  };
  const mapped = "203.0.113.77";
  expect(await dataPathOf({ AdvertiseAddr: mapped })).toBe("127.0.0.5");
  expect(await dataPathOf({ AdvertiseAddr: mapped, DataPathAddr: mapped })).toBe(mapped);
  expect(await dataPathOf({ AdvertiseAddr: "127.0.0.1" })).toBe("127.0.0.1");
});
