import { expect, test } from "bun:test";
import { createHostCheck, firewallProblem } from "../../../../agent/platform/engine/firewall.ts";

const tables = (stdout: string) => async () => ({ code: 0, stdout, stderr: "" });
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
