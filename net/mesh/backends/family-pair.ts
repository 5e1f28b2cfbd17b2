/**
 * Combines separately programmed IPv4 and IPv6 halves into one backend. IPv4 is always active and its errors are
 * thrown. IPv6 is active only while it is planned; its errors are reported and retried without blocking IPv4.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { MeshBackend } from "./backend.ts";
import type { DriftCounts } from "../kernel/drift.ts";
import type { FilterPlan } from "../plan/plan.ts";

export type FamilyBackend = {
  /**
   * Applies this family's plan. `ipv4` is always the IPv4 plan.
   * @throws {ClusterError} unavailable with the command's error output.
   */
  apply(plan: FilterPlan, ipv4: FilterPlan): Promise<void>;
  /** Repairs drift from the last applied plan and returns the number of repairs by kind. */
  mend(): Promise<DriftCounts>;
  isPresent(): Promise<boolean>;
  wipe(): Promise<void>;
};

export type FamilyPair = Pick<MeshBackend, "apply" | "problem" | "mend" | "isPresent" | "wipe">;

/** Combines the two families. IPv6 rules left by an earlier run are removed if the first plan has no IPv6. */
export function familyPair(ipv4: FamilyBackend, ipv6: FamilyBackend): FamilyPair {
  /** The IPv6 state. `unknown` means that an earlier run may have left rules. */
  let state: "unknown" | "wanted" | "absent" = "unknown";
  let wanted: { plan: FilterPlan; ipv4: FilterPlan } | undefined;
  let problem: string | undefined;

  const applyIpv6 = async () => {
    try {
      if (wanted) {
        state = "wanted";
        await ipv6.apply(wanted.plan, wanted.ipv4);
      } else if (state === "wanted" || (state === "unknown" && (await ipv6.isPresent()))) {
        await ipv6.wipe();
        state = "absent";
      } else state = "absent";
      problem = undefined;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      problem = wanted
        ? `Failed to configure IPv6 on this node (IPv4 is unaffected): ${error.message}`
        : `Failed to remove unused IPv6 rules on this node: ${error.message}`;
    }
  };

  return {
    apply: async (plan, plan6) => {
      wanted = plan6 ? { plan: plan6, ipv4: plan } : undefined;
      await ipv4.apply(plan, plan);
      await applyIpv6();
    },
    problem: () => problem,
    mend: async () => {
      const counts = await ipv4.mend();
      if (problem === undefined) return wanted ? sum(counts, await ipv6.mend()) : counts;
      await applyIpv6();
      return counts;
    },
    isPresent: async () => (await ipv4.isPresent()) || (await ipv6.isPresent()),
    wipe: async () => {
      await ipv4.wipe();
      if (state === "wanted" || (await ipv6.isPresent())) await ipv6.wipe();
      wanted = undefined;
      problem = undefined;
      state = "absent";
    },
  };
}

function sum(a: DriftCounts, b: DriftCounts): DriftCounts {
  const total: DriftCounts = { ...a };
  // Object.keys loses the key type.
  for (const kind of Object.keys(b) as (keyof DriftCounts)[])
    total[kind] = (a[kind] ?? 0) + (b[kind] ?? 0);
  return total;
}
