/**
 * Keeps overlay traffic out of the routing tables of VPNs and other software that uses policy routing. Does no I/O.
 *
 * Fixed priorities are not enough. The kernel places a rule that has no priority, such as wg-quick's, ahead of all
 * existing rules. Priority 0 would stay first, but later rules would then all get priority 0 and be evaluated in the
 * reverse of the order that wg-quick relies on. Shoal's rules therefore move ahead of the first foreign rule.
 */
import { MESH_POOL6 } from "../../../core/allocator/address6.ts";
import { DEFAULT_MESH_POOL } from "../../../core/allocator/ipam.ts";
import { mergeBlocks } from "./family.ts";
import {
  ENCRYPTED_PROBE_SUBNETS,
  NAT_TUNNEL_SUBNETS,
  RULE_BYPASS_PRIORITY,
  RULE_OVERLAY_PRIORITY,
} from "./names.ts";
import { bypassRule, jumpTargetRule } from "./node-plan.ts";
import type { FilterPlan, MeshPlan, MeshRule } from "./plan.ts";

/** The priorities of the policy routing rules that decide where shoal's bypass rules go, in one address family. */
export type ForeignRules = {
  /** The first rule of other software that looks up a table ahead of shoal's rules. */
  first: number;
  /** The rule for the host's own addresses. It has priority 0 unless other software has moved it. */
  local: number;
};
export type ForeignRulesByFamily = {
  ipv4?: ForeignRules | undefined;
  ipv6?: ForeignRules | undefined;
};

/** Returns the plan with the rules that bypass the foreign rules. A host without such rules needs none. */
export function withVpnBypass(plan: MeshPlan, foreign: ForeignRulesByFamily): MeshPlan {
  const { filter, filter6, ipv6 } = plan;
  const result = { ...plan };
  if (foreign.ipv4) {
    result.rules = bypassRules(plan.rules, foreign.ipv4, filter, [
      DEFAULT_MESH_POOL,
      ...(plan.passage ? NAT_TUNNEL_SUBNETS : []),
      ...(plan.encryption ? ENCRYPTED_PROBE_SUBNETS : []),
    ]);
  }
  if (foreign.ipv6 && ipv6 && filter6) {
    result.ipv6 = { ...ipv6, rules: bypassRules(ipv6.rules, foreign.ipv6, filter6, [MESH_POOL6]) };
  }
  return result;
}

function bypassRules(
  rules: readonly MeshRule[],
  { first, local }: ForeignRules,
  { family, subnets }: FilterPlan,
  ownSubnets: readonly string[],
): MeshRule[] {
  const replies = { ...bypassRule, priority: Math.min(RULE_BYPASS_PRIORITY, first - 1) };
  // Never jump over the local table, because the gateways and the mesh address are local addresses.
  const priority = local < RULE_OVERLAY_PRIORITY - 1 ? Math.max(first - 1, local + 1) : first - 1;
  return [
    ...rules.map((rule) => (rule === bypassRule ? replies : rule)),
    jumpTargetRule(RULE_OVERLAY_PRIORITY),
    // Jump instead of looking up the main table, so that the rules of encrypted networks still apply.
    ...mergeBlocks(family, [...subnets, ...ownSubnets]).map((to) => ({
      priority,
      to,
      goto: RULE_OVERLAY_PRIORITY,
    })),
  ];
}
