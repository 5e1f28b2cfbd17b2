import { expect, test } from "bun:test";
import { firewallProblem } from "../../../../agent/platform/engine/firewall.ts";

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
