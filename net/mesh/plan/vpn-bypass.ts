/**
 * Keeps overlay traffic out of the routing tables of VPNs and other software that uses policy routing. Does no I/O.
 *
 * Fixed priorities are not enough. The kernel places a rule that has no priority, such as wg-quick's, ahead of all
 * existing rules. Priority 0 would stay first, but later rules would then all get priority 0 and be evaluated in the
 * reverse of the order that wg-quick relies on. Shoal's rules therefore move ahead of the first foreign rule.
 */
import { blocksOverlap, mergeBlocks } from "./family.ts";
import {
  NAT_TUNNEL_DEVICE,
  NAT_TUNNEL_SUBNETS,
  RULE_BYPASS_PRIORITY,
  RULE_OVERLAY_PRIORITY,
} from "./names.ts";
import { bypassRule, jumpTargetRule } from "./node-plan.ts";
import type { Family, FilterPlan, MeshPlan, MeshRoute, MeshRule } from "./plan.ts";

/** A `prohibit`, `blackhole` or `unreachable` rule. Without `to`, it can match any destination. */
export type RejectRule = { priority: number; to?: string };
/** The policy routing rules that decide where shoal's bypass rules go, in one address family. */
export type ForeignRules = {
  /** The priorities of other software's rules that look up a table ahead of shoal's rules, in ascending order. */
  lookups: number[];
  /** The rules that reject packets ahead of shoal's rules, in ascending order. */
  rejects: RejectRule[];
  /** The priority of the rule for the host's own addresses. It is 0 unless other software has moved the rule. */
  local: number;
};
export type ForeignRulesByFamily = {
  ipv4?: ForeignRules | undefined;
  ipv6?: ForeignRules | undefined;
};

type HostDevice = {
  name: string;
  isUp: boolean;
  addresses: readonly { address: string }[];
  addresses6?: readonly { address: string }[];
};

/** Returns the plan with the rules that bypass the foreign rules. A host without such rules needs none. */
export function withVpnBypass(
  plan: MeshPlan,
  foreign: ForeignRulesByFamily,
  interfaces: readonly HostDevice[],
): MeshPlan {
  const { filter, filter6, ipv6 } = plan;
  const result = { ...plan };
  if (foreign.ipv4) {
    const hasTunnel = interfaces.some(({ name, isUp }) => name === NAT_TUNNEL_DEVICE && isUp);
    result.rules = bypassRules("ipv4", plan.rules, foreign.ipv4, [
      ...routedBlocks(filter, plan.routes, interfaces),
      ...(plan.passage && hasTunnel ? NAT_TUNNEL_SUBNETS : []),
    ]);
  }
  if (foreign.ipv6 && ipv6 && filter6) {
    const blocks = routedBlocks(filter6, ipv6.routes, interfaces);
    result.ipv6 = { ...ipv6, rules: bypassRules("ipv6", ipv6.rules, foreign.ipv6, blocks) };
  }
  return result;
}

/**
 * Returns the destinations that the main table routes to shoal's devices. No other destination may skip a VPN, because
 * its packets would follow the default route and leave the host unencrypted.
 */
function routedBlocks(
  { family, networks }: FilterPlan,
  routes: readonly MeshRoute[],
  interfaces: readonly HostDevice[],
): string[] {
  const devices = new Map(interfaces.map((device) => [device.name, device]));
  const connected = networks.filter(({ bridge, subnet }) => {
    const device = devices.get(bridge);
    if (!device?.isUp) return false;
    const addresses = family === "ipv4" ? device.addresses : (device.addresses6 ?? []);
    return addresses.some(({ address }) => blocksOverlap(family, address, subnet));
  });
  return [
    ...connected.map(({ subnet }) => subnet),
    ...routes.filter(({ table }) => table === "main").map(({ destination }) => destination),
  ];
}

function bypassRules(
  family: Family,
  rules: readonly MeshRule[],
  { lookups, rejects, local }: ForeignRules,
  blocks: readonly string[],
): MeshRule[] {
  /** Returns the priority just ahead of the first lookup that can be passed without passing any of `barriers`. */
  const priorityBehind = (barriers: readonly RejectRule[]) => {
    const last = barriers.at(-1)?.priority ?? 0;
    // Do not share a priority with a barrier, because the order would then depend on which rule was added first.
    const lookup = lookups.find((priority) => priority - 1 > last);
    return lookup === undefined ? undefined : lookup - 1;
  };
  // The rule for replies only ever moves forward, so it passes no reject rule that its fixed priority does not pass.
  const early = priorityBehind(rejects.filter(({ priority }) => priority <= RULE_BYPASS_PRIORITY));
  const replies = { ...bypassRule, priority: Math.min(RULE_BYPASS_PRIORITY, early ?? Infinity) };

  const byPriority = Map.groupBy(blocks, (block) => {
    const priority = priorityBehind(
      rejects.filter(({ to }) => to === undefined || blocksOverlap(family, to, block)),
    );
    // Never jump over the local table, because the gateways are local addresses.
    return priority !== undefined && local < RULE_OVERLAY_PRIORITY - 1
      ? Math.max(priority, local + 1)
      : priority;
  });
  return [
    ...rules.map((rule) => (rule === bypassRule ? replies : rule)),
    jumpTargetRule(RULE_OVERLAY_PRIORITY),
    // Jump instead of looking up the main table, so that the rules of encrypted networks still apply.
    ...[...byPriority].flatMap(([priority, group]) =>
      priority === undefined
        ? []
        : mergeBlocks(family, group).map((to) => ({ priority, to, goto: RULE_OVERLAY_PRIORITY })),
    ),
  ];
}
