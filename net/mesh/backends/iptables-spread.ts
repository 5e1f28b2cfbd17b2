/** Renders iptables load-balancing rules: random, round robin, or by client address. Does no I/O. */
import { formatDigits, syntaxOf } from "../plan/family.ts";
import type { Family, FilterPlan } from "../plan/plan.ts";

/**
 * Hash seeds for client affinity. They are the same on all nodes, so a client reaches the same task through any node.
 */
const AFFINITY_SEED = "0x73686f61";
const AFFINITY_SEED_WITHIN = "0x6c6d6573";
/** The maximum number of buckets in one `cluster` match. Source: linux/netfilter/xt_cluster.h. */
const CLUSTER_MAX = 32;
/**
 * The minimum number of address buckets per task for client affinity if the kernel lacks xt_cluster. In that case, the
 * low bits of the client's address select the bucket.
 */
const LOW_VALUES_PER_TARGET = 4;
const LOW_BITS_MAX = 10;

/**
 * Implements client affinity by dividing all client addresses among `count` tasks. Returns a list of iptables matches
 * for each task, and each match becomes one rule. The caller makes the last rule unconditional, to catch packets that
 * have no conntrack entry.
 */
function affinityMatches(family: Family, count: number, hasCluster: boolean): string[][] {
  const indexes = Array.from({ length: count }, (_, index) => index);
  const clusterMatch = (total: number, index: number, seed: string) =>
    `-m cluster --cluster-total-nodes ${total} --cluster-local-nodemask 0x${((1 << index) >>> 0).toString(16)} --cluster-hash-seed ${seed} `;
  if (hasCluster && count <= CLUSTER_MAX) {
    return indexes.map((index) => [clusterMatch(count, index, AFFINITY_SEED)]);
  }
  if (hasCluster && count <= CLUSTER_MAX ** 2) {
    // One `cluster` match has too few buckets, so use two. The first hash selects one of several groups of nearly equal
    // size, and the second selects a target within that group.
    const groups = Math.ceil(count / CLUSTER_MAX);
    const sizeOf = (group: number) => Math.floor((count + groups - 1 - group) / groups);
    return indexes.map((index) => {
      const group = index % groups;
      const within = Math.floor(index / groups);
      return [
        clusterMatch(groups, group, AFFINITY_SEED) +
          clusterMatch(sizeOf(group), within, AFFINITY_SEED_WITHIN),
      ];
    });
  }
  const bits = Math.min(LOW_BITS_MAX, Math.ceil(Math.log2(count * LOW_VALUES_PER_TARGET)));
  const mask = (2 ** bits - 1).toString(16);
  const text = (value: string) =>
    formatDigits(family, value.padStart(syntaxOf(family).bits / 4, "0"));
  return indexes.map((index) => {
    const matches: string[] = [];
    for (let value = index; value < 2 ** bits; value += count) {
      matches.push(`-s ${text(value.toString(16))}/${text(mask)} `);
    }
    return matches;
  });
}

/**
 * Returns the DNAT rules that distribute connections evenly over the target tasks. With n targets left, a rule matches
 * 1/n of the connections that reach it. Probabilities are rounded to 31 bits so that the rule text equals the output of
 * `iptables-save`.
 */
export function dnatRules(
  plan: Pick<FilterPlan, "family" | "balance">,
  features: { hasCluster: boolean },
  entry: { targets: string[]; hasAffinity: boolean; protocol?: string; targetPort?: number },
): string[] {
  const { targets, targetPort } = entry;
  const match = entry.protocol === undefined ? "" : `-p ${entry.protocol} `;
  const destination = (address: string) => {
    if (targetPort === undefined) return address;
    return plan.family === "ipv6" ? `[${address}]:${targetPort}` : `${address}:${targetPort}`;
  };
  const rule = (selector: string, target: string) =>
    `${match}${selector}-j DNAT --to-destination ${destination(target)}`;
  if (entry.hasAffinity && targets.length > 1) {
    const selectors = affinityMatches(plan.family, targets.length, features.hasCluster);
    return targets.flatMap((target, index) =>
      index === targets.length - 1
        ? [rule("", target)]
        : (selectors[index] ?? []).map((selector) => rule(selector, target)),
    );
  }
  return targets.map((target, index) => {
    const remaining = targets.length - index;
    const selector =
      remaining === 1
        ? ""
        : plan.balance === "increment"
          ? `-m statistic --mode nth --every ${remaining} --packet 0 `
          : `-m statistic --mode random --probability ${(Math.round(2 ** 31 / remaining) / 2 ** 31).toFixed(11)} `;
    return rule(selector, target);
  });
}
