/**
 * Rounds of deploying and removing a stack with three networks leave every rule of the engine and of the
 * administrator intact. SHOAL_RULE_ROUNDS=100 runs the long form.
 */
import { beforeAll, expect, test } from "bun:test";
import { waitAtMost } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";

const ROUNDS = Number(process.env["SHOAL_RULE_ROUNDS"] ?? (IS_FULL ? 3 : 2));
if (!Number.isInteger(ROUNDS) || ROUNDS < 1) {
  throw new Error(`SHOAL_RULE_ROUNDS must be a positive integer, not ${ROUNDS}`);
}

const STACK = JSON.stringify({
  version: "3.8",
  services: {
    web: {
      image: "lab:latest",
      networks: ["a", "b", "c"],
      stop_grace_period: "1s",
      deploy: { mode: "global" },
    },
  },
  networks: { a: {}, b: {}, c: {} },
});

const ADMIN_RULES = `
iptables -w -I FORWARD -s 198.51.100.1 -j DROP
iptables -w -A FORWARD -s 198.51.100.2 -j DROP
iptables -w -I DOCKER-USER -s 198.51.100.3 -j DROP
iptables -w -I INPUT -s 198.51.100.4 -j DROP
iptables -w -t nat -I PREROUTING -s 198.51.100.5 -j RETURN
iptables -w -t mangle -I FORWARD -s 198.51.100.6 -j DROP
iptables -w -t raw -I PREROUTING -s 198.51.100.7 -j DROP`;

/**
 * Lists a host's iptables rules, sorted and prefixed with their table. Omits the chains of shoal's iptables backend.
 */
async function rulesOf(host: Host): Promise<string[]> {
  let table = "";
  const rules: string[] = [];
  for (const line of (await host.run(["iptables-save"])).split("\n")) {
    if (line.startsWith("*")) table = line.slice(1);
    else if (/^-A (?!SH-)/.test(line)) rules.push(`${table} ${line}`);
  }
  return rules.sort();
}

const BRIDGE = /sh[0-9a-f]{8}/;
/** The rules that Docker Engine 20.10 keeps per bridge in the filter table. */
const bridgeRules = (bridge: string) =>
  [
    `FORWARD -o ${bridge} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
    `FORWARD -o ${bridge} -j DOCKER`,
    `FORWARD -i ${bridge} ! -o ${bridge} -j ACCEPT`,
    `FORWARD -i ${bridge} -o ${bridge} -j ACCEPT`,
    `DOCKER-ISOLATION-STAGE-1 -i ${bridge} ! -o ${bridge} -j DOCKER-ISOLATION-STAGE-2`,
    `DOCKER-ISOLATION-STAGE-2 -o ${bridge} -j DROP`,
  ].map((rule) => `filter -A ${rule}`);

/** Waits until the host has the rules it had before the first round, and all rules of each of its bridges. */
async function expectIntact(host: Host, before: string[]): Promise<void> {
  // The engine adds and removes a network's rules one by one.
  await waitAtMost(scaledForLoad(20_000), `the rules of ${host.name}`, async () => {
    const links = await host.run(["ip", "-br", "link", "show", "type", "bridge"]);
    const bridges = links.split("\n").flatMap((line) => BRIDGE.exec(line)?.[0] ?? []);
    const rules = await rulesOf(host);
    expect(rules.filter((rule) => !BRIDGE.test(rule))).toEqual(before);
    expect(bridges.flatMap(bridgeRules).filter((rule) => !rules.includes(rule))).toEqual([]);
    return true;
  });
}

describeLab("rules of the engine and the administrator", { hosts: 2, agents: true }, (lab) => {
  const before = new Map<Host, string[]>();

  beforeAll(async () => {
    await lab().host(2).killAgent();
    await lab().host(2).startAgent(["--mesh-backend", "iptables"]);
    await formSwarm(lab(), "worker");
    for (const host of lab().hosts) {
      await host.run(["sh", "-ec", ADMIN_RULES]);
      // When the INPUT chain filters, the mesh adds its own ACCEPT rules.
      await waitFor(`the mesh's accepts on ${host.name}`, async () =>
        (await rulesOf(host)).some((rule) => rule.includes("INPUT -i shmesh")),
      );
      // The engine and the mesh may both have inserted the jump to DOCKER-USER just now.
      before.set(host, [...new Set(await rulesOf(host))]);
      expect(before.get(host)?.filter((rule) => rule.includes("198.51.100."))).toHaveLength(7);
    }
    await lab().host(1).run(["sh", "-c", "cat > /etc/stack.json"], { stdin: STACK });
  });

  for (let round = 1; round <= ROUNDS; round++) {
    test(`round ${round} of deploying and removing a stack leaves them intact`, async () => {
      const manager = lab().host(1);
      const flags = ["--resolve-image", "never", "-c", "/etc/stack.json"];
      await manager.docker("stack", "deploy", ...flags, "app");
      for (const host of lab().hosts) {
        await waitFor(
          `the task on ${host.name}`,
          async () => (await host.engine("ps", "-q")) !== "",
        );
        await expectIntact(host, before.get(host) ?? []);
      }
      await manager.docker("stack", "rm", "app");
      // The bridges linger: the next round's networks replace them.
      for (const host of lab().hosts) {
        await waitFor(
          `the task to leave ${host.name}`,
          async () => (await host.engine("ps", "-aq")) === "",
        );
        await expectIntact(host, before.get(host) ?? []);
      }
    });
  }
});
