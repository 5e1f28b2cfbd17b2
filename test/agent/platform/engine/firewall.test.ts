import { expect, test } from "bun:test";
import {
  createHostCheck,
  findBlockedPorts,
  firewallProblem,
} from "../../../../agent/platform/engine/firewall.ts";

const tables = (stdout: string) => async () => ({ code: 0, stdout, stderr: "" });
const FLUSHED = "-P FORWARD DROP\n-N DOCKER\n-A FORWARD -j DOCKER-USER\n";
const NAT = `-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A DOCKER ! -i sh1 -p tcp -m tcp --dport 8082 -j DNAT --to-destination 10.0.2.4:80
-A DOCKER -d 127.0.0.1/32 ! -i sh1 -p tcp -m tcp --dport 8083 -j DNAT --to-destination 10.0.2.4:80
`;
const OWN = "table ip shoal\n";
const ENGINES = `${OWN}table ip docker-bridges\n`;

test.each([
  ["an engine before 28", {}, ENGINES, false],
  ["iptables", { FirewallBackend: { Driver: "iptables+firewalld" } }, ENGINES, false],
  ["nftables without rules", { FirewallBackend: { Driver: "nftables" } }, OWN, false],
  ["nftables", { FirewallBackend: { Driver: "nftables+firewalld" } }, ENGINES, true],
])("%s", async (_name, info, listed, isProblem) => {
  const problem = await firewallProblem(info, tables(listed));
  expect(problem === undefined).toBe(!isProblem);
  if (isProblem) expect(problem).toContain('set "firewall-backend": "iptables"');
});

test.each([
  ["1\n", "-N DOCKER\n", true, undefined],
  ["0\n", "-N DOCKER\n", true, "ip_forward is 0"],
  ["1\n", "-N DOCKER-USER\n", true, "lacks the chain DOCKER"],
  ["1\n", "", false, undefined],
  ["1\n", `${FLUSHED}${NAT}`, true, "lacks the jumps"],
  ["1\n", `${FLUSHED}-A FORWARD -o sh2 -j DOCKER\n${NAT}`, true, "lacks the jumps"],
  ["1\n", `${FLUSHED}-A FORWARD -o docker0 -j DOCKER\n${NAT}`, true, undefined],
  ["1\n", FLUSHED, true, undefined],
])("a host with forwarding %j and the rules %j", async (forwarding, rules, usesIptables, text) => {
  const host = { forwarding, rules, nowMs: 0 };
  const check = createHostCheck("", {
    run: () => tables(host.rules)(),
    readForwarding: async () => host.forwarding,
    usesIptables: () => usesIptables,
    nowMs: () => host.nowMs,
  });
  expect(await check()).toBeUndefined();
  host.nowMs = 60_000;
  expect(await check()).toEqual(text && expect.stringContaining(text));
  Object.assign(host, { forwarding: "1\n", rules: "-N DOCKER\n" });
  expect(await check()).toBeUndefined();
  Object.assign(host, { forwarding, rules });
  expect(await check()).toBeUndefined();
});

test.each<[string, string, string, string, [boolean, string[]] | undefined]>([
  ["Docker's rules", "1", `${FLUSHED}-A FORWARD -o sh1 -j DOCKER\n`, NAT, undefined],
  ["those of Docker 28", "1", `${FLUSHED}-A FORWARD -j DOCKER-FORWARD\n`, NAT, undefined],
  ["a flushed filter table", "1", FLUSHED, NAT, [false, ["tcp/8082"]]],
  ["a policy that accepts", "1", FLUSHED.replace("DROP", "ACCEPT"), NAT, undefined],
  ["an engine without iptables", "1", "-P FORWARD DROP\n", "", undefined],
  ["no forwarding", "0", "", NAT, [true, ["tcp/8082"]]],
  [
    "no forwarding, and no docker-proxy",
    "0",
    "",
    NAT.replaceAll("! -i sh1 ", ""),
    [true, ["tcp/8082"]],
  ],
  [
    "Docker's rules, and no docker-proxy",
    "1",
    `${FLUSHED}-A FORWARD -o sh1 -j DOCKER\n`,
    NAT.replaceAll("! -i sh1 ", ""),
    undefined,
  ],
  ["no forwarding, and docker-proxy", "0", "", "", [true, []]],
])("the blocked ports of a host with %s", async (_title, forwarding, filter, nat, expected) => {
  const run = (argv: readonly string[]) => tables(argv.includes("nat") ? nat : filter)();
  const blocked = await findBlockedPorts([], run, async () => forwarding);
  expect(blocked && [blocked.hasIngress, blocked.hostPorts]).toEqual(expected);
});

const UNPROXIED = NAT.replaceAll("! -i sh1 ", "");
const INTACT = `${FLUSHED}-A FORWARD -o sh1 -j DOCKER\n-A FORWARD -o docker0 -j DOCKER\n`;

test.each<[string, string, string | undefined, string | undefined]>([
  ["Docker's rules", INTACT, UNPROXIED, undefined],
  ["a flushed filter table", FLUSHED, UNPROXIED, "lacks the jumps"],
  ["a flushed NAT table", INTACT, "", "lacks Docker's NAT rules"],
  ["only a later port's rule", INTACT, UNPROXIED.replace("8082", "9"), "lacks Docker's NAT rules"],
  ["a NAT table that cannot be read", INTACT, undefined, undefined],
])("a port without docker-proxy, and %s", async (_title, filter, nat, reason) => {
  const addr_info = [{ family: "inet", local: "10.0.2.1", prefixlen: 24 }];
  const links = JSON.stringify([{ ifname: "sh1", linkinfo: { info_kind: "bridge" }, addr_info }]);
  const run = async (argv: readonly string[]) => {
    const stdout = argv[0] === "ip" ? links : argv.includes("nat") ? nat : filter;
    return { code: stdout === undefined ? 4 : 0, stdout: stdout ?? "", stderr: "" };
  };
  const readForwarding = async () => "1";
  const blocked = await findBlockedPorts(["tcp/8082"], run, readForwarding);
  expect(blocked?.hostPorts).toEqual(reason === undefined ? undefined : ["tcp/8082"]);
  let nowMs = 0;
  const check = createHostCheck("", {
    run,
    readForwarding,
    usesIptables: () => true,
    listUnproxied: async () => ["tcp/8082"],
    nowMs: () => (nowMs += 60_000),
  });
  expect(await check()).toEqual(reason && expect.stringContaining(reason));
});

test("a host's lost chains stay reported while iptables cannot be read", async () => {
  const host = { code: 0, nowMs: 0 };
  const check = createHostCheck("", {
    run: async () => ({ code: host.code, stdout: "", stderr: "" }),
    readForwarding: async () => "1\n",
    usesIptables: () => true,
    nowMs: () => (host.nowMs += 60_000),
  });
  await check();
  for (const code of [0, 4, 0]) {
    host.code = code;
    expect(await check()).toContain("lacks the chain DOCKER");
  }
});
