/**
 * Finds the Docker Engine's own iptables rules that are missing on a host. The engine writes them when it starts and
 * when it creates a network, and never repairs them.
 *
 * Source: moby libnetwork/drivers/bridge. Before Docker 28.0, each bridge's rules are in FORWARD. From 28.0.1 they are
 * in DOCKER-FORWARD and its subchains. Docker 28.0 implements some rules with an ipset, and those are not checked.
 */
import { z } from "zod";
import type { NetFinding } from "../../../../net/rpc/methods.ts";
import type { EngineRulesFact, NodeFacts } from "./facts.ts";
import { parseRules } from "./parse.ts";
import { error, ok } from "./report.ts";

export type EngineBridge = { network: string; device: string; isInternal: boolean };

/** `iptables -S` of the filter table and of the nat table's PREROUTING chain. */
export type RuleListings = { filter: string; natPrerouting: string };

const networksSchema = z.array(
  z.looseObject({
    Id: z.string(),
    Name: z.string(),
    Driver: z.string(),
    Internal: z.boolean().nullish(),
    EnableIPv4: z.boolean().nullish(),
    Options: z.record(z.string(), z.string()).nullish(),
  }),
);

/** Returns the bridge networks with IPv4 in the engine's response to GET /networks. */
export function parseBridges(response: unknown): EngineBridge[] {
  return (networksSchema.safeParse(response).data ?? [])
    .filter(({ Driver, EnableIPv4 }) => Driver === "bridge" && EnableIPv4 !== false)
    .map(({ Id, Name, Internal, Options }) => ({
      network: Name,
      device: Options?.["com.docker.network.bridge.name"] || `br-${Id.slice(0, 12)}`,
      isInternal: Internal === true,
    }));
}

const ESTABLISHED = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";

/**
 * An expected iptables rule: its chain and its text. If the end of the rule depends on the network's options, the text
 * contains only the start.
 */
type Expected = [chain: string, start: string];

function expectedRules({ device, isInternal }: EngineBridge, filter: string): Expected[] {
  const hasIpset = filter.includes("--match-set docker-ext-bridges");
  if (filter.includes("-N DOCKER-FORWARD\n")) {
    const outgoing: Expected = ["DOCKER-FORWARD", `-i ${device}`];
    if (isInternal || hasIpset) return [outgoing];
    return [
      outgoing,
      ["DOCKER-CT", `-o ${device} ${ESTABLISHED}`],
      ["DOCKER-BRIDGE", `-o ${device} -j DOCKER`],
    ];
  }
  if (hasIpset) return [];
  const within: Expected = ["FORWARD", `-i ${device} -o ${device}`];
  if (isInternal) return [within];
  return [
    ["FORWARD", `-o ${device} ${ESTABLISHED}`],
    ["FORWARD", `-o ${device} -j DOCKER`],
    ["FORWARD", `-i ${device} ! -o ${device} -j ACCEPT`],
    within,
  ];
}

/** Returns the engine's iptables rules for these bridge networks that are missing from the `iptables -S` output. */
export function findMissingRules(
  bridges: readonly EngineBridge[],
  { filter, natPrerouting }: RuleListings,
): EngineRulesFact {
  const jump = filter.includes("-N DOCKER-FORWARD\n")
    ? "DOCKER-FORWARD"
    : "DOCKER-ISOLATION-STAGE-1";
  const jumpsTo = (listing: string, chain: string, target: string) =>
    parseRules(listing, chain).some((rule) => ` ${rule}`.endsWith(` -j ${target}`));
  if (!filter.includes("-N DOCKER\n")) return { shared: ["the chain DOCKER"], networks: [] };
  const shared = [
    ...(jumpsTo(filter, "FORWARD", jump) ? [] : [`the jump from FORWARD to ${jump}`]),
    ...(jumpsTo(natPrerouting, "PREROUTING", "DOCKER")
      ? []
      : ["the jump from PREROUTING to DOCKER in the nat table"]),
  ];
  const listing = filter.replaceAll("\n", " \n");
  const networks = bridges.flatMap((bridge) => {
    const rules = expectedRules(bridge, filter)
      .map(([chain, start]) => `-A ${chain} ${start}`)
      .filter((rule) => !listing.includes(`${rule} `));
    return rules.length === 0 ? [] : [{ network: bridge.network, rules }];
  });
  return { shared, networks };
}

/**
 * Returns the rules that were missing in both of two consecutive checks. One check is not enough, because the engine
 * may have been moving a jump rule or removing a network at that moment.
 */
export function missingInBoth(first: EngineRulesFact, second: EngineRulesFact): EngineRulesFact {
  const missed = new Set(first.networks.flatMap(({ rules }) => rules));
  return {
    shared: second.shared.filter((rule) => first.shared.includes(rule)),
    networks: second.networks
      .map(({ network, rules }) => ({ network, rules: rules.filter((rule) => missed.has(rule)) }))
      .filter(({ rules }) => rules.length > 0),
  };
}

const RESTART =
  'restart Docker to recreate its rules: systemctl restart docker. Unless "live-restore" is true, this stops the host\'s containers, so drain the node first';

/** Reports the Docker Engine's iptables rules that are missing. */
export function checkEngineRules({ engineRules, firewall }: NodeFacts): NetFinding[] {
  if (!engineRules || firewall?.isEngines) return [];
  const findings = [
    ...engineRules.shared.map((rule) =>
      error(
        "firewall",
        "Docker's chains",
        `iptables lacks ${rule}, so Docker may fail to create networks, isolate them or publish ports`,
        `${RESTART}. The usual cause is "nft flush ruleset", which systemctl restart nftables runs, or iptables -F`,
      ),
    ),
    ...engineRules.networks.map(({ network, rules }) =>
      error(
        "firewall",
        `network ${network}`,
        `Docker's rules for this network are incomplete, so its containers may lose traffic; missing: ${rules.join("; ")}`,
        RESTART,
      ),
    ),
  ];
  return findings.length > 0
    ? findings
    : [
        ok(
          "firewall",
          "Docker's rules",
          "Docker's chains and the rules of its bridges are present",
        ),
      ];
}
