import { expect, test } from "bun:test";
import {
  findMissingRules,
  missingInBoth,
  parseBridges,
} from "../../../../../agent/features/monitoring/doctor/engine-rules.ts";

const natPrerouting = "-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER\n";
const bridge = (device: string) => ({ network: device, device, isInternal: false });
const missing = (device: string, ...lines: string[]) =>
  findMissingRules([bridge(device)], { filter: `${lines.join("\n")}\n`, natPrerouting });

test("uses Docker's bridge names and skips other drivers and IPv6-only networks", () => {
  const Id = "0123456789abcdef";
  const Options = { "com.docker.network.bridge.name": "docker0" };
  expect(
    parseBridges([
      { Id, Name: "bridge", Driver: "bridge", Options },
      { Id, Name: "back", Driver: "bridge", Internal: true, Options: null },
      { Id, Name: "six", Driver: "bridge", EnableIPv4: false },
      { Id, Name: "lan", Driver: "macvlan" },
    ]),
  ).toEqual([
    { network: "bridge", device: "docker0", isInternal: false },
    { network: "back", device: "br-0123456789ab", isInternal: true },
  ]);
  expect(parseBridges({ message: "page not found" })).toEqual([]);
});

test("rules that Engine 28.0 keeps in an ipset are not reported as missing", () => {
  const byIpset = "-m set --match-set docker-ext-bridges-v4 dst -j DOCKER";
  const intact = { shared: [], networks: [] };
  expect(
    missing("br1", "-N DOCKER", "-A FORWARD -j DOCKER-ISOLATION-STAGE-1", `-A FORWARD ${byIpset}`),
  ).toEqual(intact);
  const chains = ["-N DOCKER", "-N DOCKER-FORWARD", "-A FORWARD -j DOCKER-FORWARD"];
  expect(
    missing("br1", ...chains, `-A DOCKER-FORWARD ${byIpset}`, "-A DOCKER-FORWARD -i br1 -j ACCEPT"),
  ).toEqual(intact);
});

test("a rule for a bridge with a longer name does not match", () => {
  const chains = ["-N DOCKER", "-N DOCKER-FORWARD", "-A FORWARD -j DOCKER-FORWARD"];
  const { networks } = missing("br1", ...chains, "-A DOCKER-FORWARD -i br10 -j ACCEPT");
  expect(networks[0]?.rules).toContain("-A DOCKER-FORWARD -i br1");
});

test("a rule that only one of two checks misses is not reported", () => {
  const network = (...rules: string[]) => [{ network: "a", rules }];
  expect(
    missingInBoth(
      { shared: ["jump"], networks: network("x", "y") },
      { shared: [], networks: [...network("y", "z"), { network: "b", rules: ["w"] }] },
    ),
  ).toEqual({ shared: [], networks: network("y") });
});
