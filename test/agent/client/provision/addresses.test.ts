import { describe, expect, test } from "bun:test";
import {
  chooseNodeAddresses,
  type Network,
  parseSelectors,
  probeTargets,
  selectedAddress,
} from "../../../../agent/client/provision/addresses.ts";
import type { Host } from "../../../../agent/client/provision/facts.ts";
import type { Problem } from "../../../../agent/client/provision/remote.ts";
import { hostOf } from "./hosts.ts";

/** Hosts reach each other within a /24 network, unless `blocked` matches "HOST TARGET". */
function choose(
  hosts: Host[],
  options: { blocked?: RegExp; managerAddrs?: string[]; workers?: string[] } = {},
) {
  const { blocked, managerAddrs = [], workers = [] } = options;
  const nodes = hosts.map((host) => ({
    host,
    isNew: true,
    isManager: !workers.includes(host.name),
    address: undefined,
  }));
  const network: Network = { nodes, managerAddrs, port: 2377 };
  const probe = ({ name, facts }: Host, target: string) => {
    const source = facts.addresses.find(({ address }) =>
      target.startsWith(address.replace(/\d+$/, "")),
    )?.address;
    const result = managerAddrs.includes(target) ? "open" : "refused";
    return {
      source,
      result: source && !blocked?.test(`${name} ${target}`) ? result : "unreachable",
    };
  };
  const probes = hosts.map(
    (host) =>
      [host, new Map(probeTargets(host, network).map((it) => [it, probe(host, it)]))] as const,
  );
  const problems: Problem[] = [];
  const addresses = [...chooseNodeAddresses(network, new Map(probes), problems).values()];
  return problems.length > 0
    ? problems.map(({ host, message }) => `${host}: ${message}`).join("\n")
    : addresses;
}
const pair = (...addresses: string[]) =>
  [1, 2].map((i) =>
    hostOf(
      `h${i}`,
      addresses.map((it) => it.replace("N", String(i))),
    ),
  );

describe("the advertised addresses", () => {
  test.each([
    ["a private network over a public one", ["eth0=203.0.113.N", "eth1=10.1.0.N"]],
    ["a private network over Tailscale", ["tailscale0=100.64.0.N", "eth1=10.1.0.N"]],
    ["no address that all hosts share", ["eth0=10.0.2.15", "eth1=10.1.0.N"]],
    ["no container bridge", ["docker0=172.17.0.N", "virbr0=192.168.122.N", "eth1=10.1.0.N"]],
    ["no private address that is unreachable", ["eth0=10.N.9.5", "eth1=10.1.0.N"]],
  ])("%s", (_title, addresses) => {
    expect(choose(pair(...addresses))).toEqual(["10.1.0.1", "10.1.0.2"]);
  });

  test("the public network if the private one is blocked", () => {
    expect(choose(pair("eth0=203.0.113.N", "eth1=10.1.0.N"), { blocked: / 10\./ })).toEqual([
      "203.0.113.1",
      "203.0.113.2",
    ]);
  });

  test("two private networks need a choice", () => {
    expect(choose(pair("eth0=192.168.1.N", "eth1=10.1.0.N"))).toContain(
      "h1: The cluster could use 192.168.1.1 or 10.1.0.1",
    );
  });

  test("a manager must be reachable, but a worker need not be", () => {
    const [hosts, blocked] = [pair("eth0=10.1.0.N"), /^h1 /];
    expect(choose(hosts, { blocked })).toContain(
      "h2: This manager cannot be reached at 10.1.0.2:2377 from h1",
    );
    expect(choose(hosts, { blocked, workers: ["h2"] })).toEqual(["10.1.0.1", "10.1.0.2"]);
  });

  test("new nodes use their route to the existing managers, and must reach all of them", () => {
    const [hosts, managerAddrs] = [
      pair("eth0=203.0.113.N", "eth1=10.1.0.N"),
      ["203.0.113.8:2377", "203.0.113.9:2377"],
    ];
    expect(choose(hosts, { managerAddrs })).toEqual(["203.0.113.1", "203.0.113.2"]);
    expect(choose(hosts, { managerAddrs, blocked: /h2 .*\.9:/ })).toStartWith(
      "h2: This host cannot connect to the managers at 203.0.113.9:2377.",
    );
  });
});

describe("--advertise-addr", () => {
  const hosts = pair("eth0=203.0.113.N", "eth1=10.1.0.N");
  const select = (...texts: string[]) =>
    hosts.map((host) => selectedAddress(parseSelectors("--advertise-addr", texts, hosts), host));

  test("takes an interface, a block, or an address for one host", () => {
    expect(select("eth0")).toEqual(["203.0.113.1", "203.0.113.2"]);
    expect(select("10.0.0.0/8", "h2=198.51.100.7")).toEqual(["10.1.0.1", "198.51.100.7"]);
    expect(select("h2=eth1")).toEqual([undefined, "10.1.0.2"]);
  });

  test.each([
    ["10.1.0.1", "write HOST=10.1.0.1"],
    ["h3=eth0", "must name one of h1, h2"],
    ["=eth0", "must name one of"],
    ["h1=", "expected an IPv4 address"],
    ["h1=127.0.0.1", "expected an IPv4 address"],
    ["h1=10.1.0.1:2377", "without a port"],
    ["eth0;id", "expected an IPv4 address"],
    ["eth0 eth1", "already got eth0"],
    ["eth9", "matches 0 addresses of this host, which has 203.0.113.1 on eth0"],
    ["0.0.0.0/0", "matches 2 addresses"],
  ])("refuses %s", (texts, message) => {
    expect(() => select(...texts.split(" "))).toThrow(message);
  });
});
