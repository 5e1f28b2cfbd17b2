/**
 * Combines an IPv4 backend and an IPv6 backend into one. IPv4 is always configured, and its errors are thrown. IPv6 is
 * configured only while an overlay network uses it; its errors are reported and retried without blocking IPv4.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { MeshBackend } from "./backend.ts";
import type { DriftCounts } from "../kernel/drift.ts";
import type { FilterPlan } from "../plan/plan.ts";

export type FamilyBackend = {
  /**
   * Installs the rules for `plan`, the desired state of this backend's address family. `ipv4` is always the desired
   * IPv4 state, because the IPv6 backend needs it too.
   * @throws {ClusterError} with code `unavailable` if a command fails. The message includes the command's error output.
   */
  apply(plan: FilterPlan, ipv4: FilterPlan): Promise<void>;
  /**
   * Restores rules that were changed or removed since the last `apply()`. Returns the number of repairs by kind of
   * object.
   */
  repair(): Promise<DriftCounts>;
  isPresent(): Promise<boolean>;
  wipe(): Promise<void>;
};

export type FamilyPair = Pick<MeshBackend, "apply" | "problem" | "repair" | "isPresent" | "wipe">;

/**
 * Combines an IPv4 and an IPv6 backend. If the first `apply()` needs no IPv6, any IPv6 rules left by an earlier agent
 * process are removed.
 */
export function familyPair(ipv4: FamilyBackend, ipv6: FamilyBackend): FamilyPair {
  /**
   * The state of the IPv6 rules:
   * - `desired`: they should exist.
   * - `absent`: they are known not to exist.
   * - `unknown`: an earlier agent process may have left some behind.
   */
  let state: "unknown" | "wanted" | "absent" = "unknown";
  let desired: { plan: FilterPlan; ipv4: FilterPlan } | undefined;
  let problem: string | undefined;

  const applyIpv6 = async () => {
    try {
      if (desired) {
        state = "wanted";
        await ipv6.apply(desired.plan, desired.ipv4);
      } else if (state === "wanted" || (state === "unknown" && (await ipv6.isPresent()))) {
        await ipv6.wipe();
        state = "absent";
      } else state = "absent";
      problem = undefined;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      problem = desired
        ? `Failed to configure IPv6 on this node (IPv4 is unaffected): ${error.message}`
        : `Failed to remove unused IPv6 rules on this node: ${error.message}`;
    }
  };

  return {
    apply: async (plan, plan6) => {
      desired = plan6 ? { plan: plan6, ipv4: plan } : undefined;
      await ipv4.apply(plan, plan);
      await applyIpv6();
    },
    problem: () => problem,
    repair: async () => {
      const counts = await ipv4.repair();
      if (problem === undefined) return desired ? sum(counts, await ipv6.repair()) : counts;
      await applyIpv6();
      return counts;
    },
    isPresent: async () => (await ipv4.isPresent()) || (await ipv6.isPresent()),
    wipe: async () => {
      await ipv4.wipe();
      if (state === "wanted" || (await ipv6.isPresent())) await ipv6.wipe();
      desired = undefined;
      problem = undefined;
      state = "absent";
    },
  };
}

function sum(a: DriftCounts, b: DriftCounts): DriftCounts {
  const total: DriftCounts = { ...a };
  // The cast is needed because Object.keys types the keys as strings.
  for (const kind of Object.keys(b) as (keyof DriftCounts)[])
    total[kind] = (a[kind] ?? 0) + (b[kind] ?? 0);
  return total;
}
