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
 * Used if the kernel lacks xt_cluster. The low bits of the client address then select the task, and each task gets at
 * least this many of the possible values.
 */
const LOW_VALUES_PER_TARGET = 4;
const LOW_BITS_MAX = 10;

/**
 * Implements client affinity by dividing all client addresses among the target tasks. Returns a list of iptables
 * matches for each task. Each match becomes one rule. The caller makes the last rule unconditional, to catch packets
 * without a conntrack entry.
 */
function affinityMatches(family: Family, count: number, hasCluster: boolean): string[][] {
  const places = Array.from({ length: count }, (_, place) => place);
  const one = (total: number, place: number, seed: string) =>
    `-m cluster --cluster-total-nodes ${total} --cluster-local-nodemask 0x${((1 << place) >>> 0).toString(16)} --cluster-hash-seed ${seed} `;
  if (hasCluster && count <= CLUSTER_MAX) {
    return places.map((place) => [one(count, place, AFFINITY_SEED)]);
  }
  if (hasCluster && count <= CLUSTER_MAX ** 2) {
    // One `cluster` match has too few buckets, so use two. The first hash selects one of several groups of nearly equal
    // size, and the second selects a target within that group.
    const groups = Math.ceil(count / CLUSTER_MAX);
    const sizeOf = (group: number) => Math.floor((count + groups - 1 - group) / groups);
    return places.map((place) => {
      const group = place % groups;
      const within = Math.floor(place / groups);
      return [one(groups, group, AFFINITY_SEED) + one(sizeOf(group), within, AFFINITY_SEED_WITHIN)];
    });
  }
  const bits = Math.min(LOW_BITS_MAX, Math.ceil(Math.log2(count * LOW_VALUES_PER_TARGET)));
  const mask = (2 ** bits - 1).toString(16);
  const text = (value: string) =>
    formatDigits(family, value.padStart(syntaxOf(family).bits / 4, "0"));
  return places.map((place) => {
    const matches: string[] = [];
    for (let value = place; value < 2 ** bits; value += count) {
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
  const rule = (share: string, target: string) =>
    `${match}${share}-j DNAT --to-destination ${destination(target)}`;
  if (entry.hasAffinity && targets.length > 1) {
    const shares = affinityMatches(plan.family, targets.length, features.hasCluster);
    return targets.flatMap((target, place) =>
      place === targets.length - 1
        ? [rule("", target)]
        : (shares[place] ?? []).map((share) => rule(share, target)),
    );
  }
  return targets.map((target, place) => {
    const left = targets.length - place;
    const share =
      left === 1
        ? ""
        : plan.balance === "increment"
          ? `-m statistic --mode nth --every ${left} --packet 0 `
          : `-m statistic --mode random --probability ${(Math.round(2 ** 31 / left) / 2 ** 31).toFixed(11)} `;
    return rule(share, target);
  });
}
