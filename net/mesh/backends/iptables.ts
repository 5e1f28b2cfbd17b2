/**
 * The iptables backend, for kernels without nf_tables. It runs the host's `iptables` command, so it uses the same
 * variant (legacy or nft) as Docker.
 *
 * - It touches only chains named `SH-…` (`SI-…` with IPVS) and the jumps to them. IPv6 has the same chains.
 * - An update writes only the chains that changed, without listing the table. The legacy variant still sends the whole
 *   table to the kernel.
 * - If the kernel's state is unknown, as after a failure, the next update lists shoal's chains, rewrites them and
 *   deletes the unused ones. No needed chain is missing at any moment.
 * - Each table is one transaction, in the order raw, mangle, nat, filter. A jump is added after its chain is complete.
 *
 * Changes by other software are detected with `iptables-save`. That command is slow, so it is run for at most 1% of the
 * time. In between, a quick check of one small chain detects `iptables -t nat -F`.
 */
import { createHash } from "node:crypto";
import { ClusterError } from "../../../core/errors.ts";
import {
  type CommandResult,
  errorSummary,
  type ConnectionCount,
  type MeshBackend,
  type RunCommand,
} from "./backend.ts";
import { countsOf } from "./connections.ts";
import { syntaxOf } from "../plan/family.ts";
import { familyPair, type FamilyBackend } from "./family-pair.ts";
import {
  chainPrefix,
  connectionCounts,
  countHooks,
  counterChains,
  countsByFrontend,
  hookChangeText,
  hookRemovalText,
  type IptablesFeatures,
  type IptablesRules,
  iptablesChangeText,
  iptablesHooks,
  leafChains,
  ownIptablesLines,
  parseExistingChains,
  renderIptables,
} from "./iptables-rules.ts";
import { readChainCounts } from "../kernel/iptables-netlink.ts";
import { NETLINK_NETFILTER, type NetlinkSocket, openNetlink } from "../kernel/netlink.ts";
import type { Family, FilterPlan } from "../plan/plan.ts";
import { changedParts, membershipOf } from "../plan/change.ts";

/**
 * After a full comparison of the iptables rules, the next one waits this many times as long as the comparison took.
 * Full comparisons therefore use at most 1% of the time.
 */
const FULL_CHECK_COST_FACTOR = 100;
/** How long iptables waits for the xtables lock, in seconds. */
const LOCK_WAIT_S = "10";
const PROBE_PREFIX = "SHPROBE-";

/** The optional kernel features found by the probe. They apply to both IPv4 and IPv6. */
export type KernelFeatures = Omit<IptablesFeatures, "balancer">;
/** Returns the IPVS firewall mark of a virtual IP, or undefined if it is not balanced. */
export type MarkOf = (virtualIp: FilterPlan["virtualIps"][number]) => number | undefined;

type Programmed = { plan: FilterPlan; markOf: MarkOf | undefined };

/** Manages shoal's iptables chains and jumps. Used by the iptables and IPVS backends. */
export type IptablesFilter = {
  /**
   * Installs the chains and jumps for `plan`.
   * @throws {ClusterError} with code `unavailable` if iptables fails. The message contains the command's error output.
   */
  apply(plan: FilterPlan, markOf?: MarkOf): Promise<void>;
  /**
   * Restores chains and jumps that other software changed, and returns the number of repairs. Rewriting the chains
   * counts as one repair in total. Each restored jump counts as one more.
   */
  repair(): Promise<number>;
  /** Reports whether shoal's chains exist, including chains from an earlier run. */
  isPresent(): Promise<boolean>;
  wipe(): Promise<void>;
  /** Returns the number of new connections per load-balancing chain in the nat table. */
  readCounts(): Promise<ReadonlyMap<string, number>>;
  applied(): FilterPlan | undefined;
};

/**
 * Creates the manager of shoal's iptables chains for one address family. `kernel` returns the available kernel
 * features, and is called each time the chains are rendered.
 */
export function iptablesFilter(
  run: RunCommand,
  balancer: IptablesFeatures["balancer"],
  family: Family,
  kernel: () => KernelFeatures,
): IptablesFilter {
  const { tool } = syntaxOf(family).iptables;
  const prefix = chainPrefix(balancer);
  const sentinelChain = `${prefix}POST`;
  /** A rule that `sentinelChain` always contains. If it is missing, the nat table has been flushed. */
  const sentinelRule = `-j ${prefix}HAIRPIN`;
  let applied: Programmed | undefined;
  let digest: string | undefined;
  let fullCheckDueMs = 0;

  const runOrThrow = async (argv: string[], stdin?: string) => {
    const result = await run(argv, stdin);
    if (result.code === 0) return result.stdout;
    applied = undefined;
    throw new ClusterError(
      "unavailable",
      `Failed to update ${tool} rules with "${argv.slice(0, 6).join(" ")}": ${errorSummary(result)}`,
    );
  };
  const restore = (text: string) =>
    runOrThrow([`${tool}-restore`, "-w", LOCK_WAIT_S, "--noflush"], text);
  const save = () => runOrThrow([`${tool}-save`]);
  const render = (plan: FilterPlan, marks: MarkOf | undefined) =>
    renderIptables(plan, { balancer, ...kernel() }, marks);
  const digestOf = (output: string) =>
    createHash("sha256").update(ownIptablesLines(output, prefix).join("\n")).digest("hex");

  const replace = async (next: Programmed) => {
    const rules = render(next.plan, next.markOf);
    applied = undefined;
    digest = undefined;
    const output = await save();
    const hookText = hookChangeText(rules.hooks, output);
    await restore(iptablesChangeText(parseExistingChains(output, prefix), rules) + hookText);
    applied = next;
    return countHooks(hookText);
  };
  const changeText = (before: Programmed, after: Programmed) => {
    const parts = changedParts(before.plan, after.plan);
    const isMembershipSame = Bun.deepEquals(membershipOf(parts.before), membershipOf(parts.after));
    // The chains that dispatch to services change only when a virtual IP or port gains its first task or loses its last
    // task. Otherwise, compare only the per-service load-balancing chains.
    return isMembershipSame
      ? iptablesChangeText(
          leafChains(render(parts.before, before.markOf), prefix),
          leafChains(render(parts.after, after.markOf), prefix),
        )
      : iptablesChangeText(render(before.plan, before.markOf), render(after.plan, after.markOf));
  };

  return {
    apply: async (plan, markOf) => {
      const next = { plan, markOf };
      if (!applied) {
        await replace(next);
        return;
      }
      const change = changeText(applied, next);
      if (change === "") {
        applied = next;
        return;
      }
      digest = undefined;
      try {
        await restore(change);
        applied = next;
      } catch {
        // The kernel's chains differ from the expected state, so rewrite all of them.
        await replace(next);
      }
    },
    repair: async () => {
      const current = applied;
      if (!current) return 0;
      const sentinel = await run([tool, "-w", LOCK_WAIT_S, "-t", "nat", "-S", sentinelChain]);
      const hasSentinel = sentinel.code === 0 && sentinel.stdout.includes(sentinelRule);
      if (hasSentinel && digest !== undefined && performance.now() < fullCheckDueMs) return 0;
      const startMs = performance.now();
      const output = await save();
      const costMs = performance.now() - startMs;
      fullCheckDueMs = performance.now() + costMs * FULL_CHECK_COST_FACTOR;
      const actual = digestOf(output);
      if (!hasSentinel || (digest !== undefined && digest !== actual)) {
        return 1 + (await replace(current));
      }
      digest = actual;
      const hookText = hookChangeText(iptablesHooks(balancer, family), output);
      if (hookText !== "") await restore(hookText);
      return countHooks(hookText);
    },
    isPresent: async () => {
      const actual = await run([tool, "-w", LOCK_WAIT_S, "-t", "nat", "-S", sentinelChain]);
      return actual.code === 0;
    },
    wipe: async () => {
      const output = await save();
      const nothing = { chains: emptyChains(), hooks: [] };
      const text =
        hookRemovalText(output, prefix) +
        iptablesChangeText(parseExistingChains(output, prefix), nothing);
      if (text !== "") await restore(text);
      applied = undefined;
      digest = undefined;
    },
    readCounts: async () => {
      const result = await run([`${tool}-save`, "-c", "-t", "nat"]);
      if (result.code !== 0) {
        throw new ClusterError(
          "unavailable",
          `Failed to read ${tool} counters: ${errorSummary(result)}`,
        );
      }
      return connectionCounts(result.stdout, prefix);
    },
    applied: () => applied?.plan,
  };
}

/**
 * Detects the kernel's iptables features by installing the chains for `sample` under temporary names. A syntax check is
 * not enough, because it does not involve the kernel. `name` is the backend's name for error messages.
 * @throws {ClusterError} with code `unavailable` if the kernel or host lacks a required feature.
 */
export async function probeIptables(
  run: RunCommand,
  balancer: IptablesFeatures["balancer"],
  name: string,
  sample: FilterPlan,
): Promise<KernelFeatures> {
  const prefix = chainPrefix(balancer);
  const restore = (text: string) => run(["iptables-restore", "-w", LOCK_WAIT_S, "--noflush"], text);
  const tryRules = async (candidate: KernelFeatures) => {
    const rules = renderIptables(sample, { balancer, ...candidate });
    const text = iptablesChangeText(parseExistingChains("", prefix), rules);
    const outcome = await restore(text.replaceAll(prefix, PROBE_PREFIX));
    const lines: string[] = [];
    for (const [table, chains] of Object.entries(rules.chains)) {
      const names = [...chains.keys()].map((chain) => chain.replace(prefix, PROBE_PREFIX));
      // Declare the chains first, so that deleting them succeeds even if the probe failed to create them.
      lines.push(`*${table}`, ...names.map((chain) => `:${chain} - [0:0]`));
      lines.push(...names.map((chain) => `-X ${chain}`), "COMMIT");
    }
    await restore(`${lines.join("\n")}\n`);
    return outcome;
  };
  let lastFailure: CommandResult | undefined;
  for (const candidate of CANDIDATES) {
    const outcome = await tryRules(candidate);
    if (outcome.code === 0) return candidate;
    if (outcome.code === 127) {
      throw new ClusterError(
        "unavailable",
        `Cannot use the ${name} back-end: command "iptables-restore" not found; install package iptables`,
      );
    }
    lastFailure = outcome;
  }
  throw new ClusterError(
    "unavailable",
    `Cannot use the ${name} back-end: the kernel rejected its rules (requires the iptables tables raw, mangle, nat and filter with addrtype, connmark, conntrack, CT, mac, mark, statistic, MASQUERADE, REJECT and TCPMSS): ${lastFailure ? errorSummary(lastFailure) : ""}`,
  );
}

/** Describes the limitations caused by missing kernel modules, for the status output. */
export function kernelNotes({ hasCluster, hasU32 }: KernelFeatures): string[] {
  const notes: string[] = [];
  if (!hasCluster) {
    notes.push(
      "iptables: kernel module xt_cluster is missing, so client affinity uses the last bits of the client's address instead of a hash, which may spread clients unevenly",
    );
  }
  if (!hasU32) {
    notes.push(
      "iptables: kernel module xt_u32 is missing, so other software's VXLAN traffic on the cluster's data path port is dropped",
    );
  }
  return notes;
}

export const ALL_FEATURES: KernelFeatures = { hasZones: true, hasCluster: true, hasU32: true };

/** All combinations of features, most capable first. */
const CANDIDATES: readonly KernelFeatures[] = [true, false].flatMap((hasZones) =>
  [true, false].flatMap((hasCluster) =>
    [true, false].map((hasU32) => ({ hasZones, hasCluster, hasU32 })),
  ),
);

function emptyChains(): IptablesRules["chains"] {
  return { raw: new Map(), mangle: new Map(), nat: new Map(), filter: new Map() };
}

/** Creates the iptables backend. It runs no command until it is used. */
export function iptablesBackend(run: RunCommand, namespacePath?: string): MeshBackend {
  /**
   * The netlink socket for reading counters, opened on first use. It works only with iptables-nft; with
   * iptables-legacy, counters come from `iptables-save`.
   */
  let socket: NetlinkSocket | undefined;
  const readCounts = async (filter: IptablesFilter, family: Family) => {
    socket ??= openNetlink(NETLINK_NETFILTER, namespacePath);
    const { roots, isLeaf } = counterChains(chainPrefix("nat"));
    return (await readChainCounts(socket, family, roots, isLeaf)) ?? filter.readCounts();
  };
  let kernel = ALL_FEATURES;
  const ipv4 = iptablesFilter(run, "nat", "ipv4", () => kernel);
  const ipv6 = iptablesFilter(run, "nat", "ipv6", () => kernel);
  const oneFamily = (filter: IptablesFilter): FamilyBackend => ({
    apply: (plan) => filter.apply(plan),
    repair: async () => ({ "iptables-chains": await filter.repair() }),
    isPresent: filter.isPresent,
    wipe: filter.wipe,
  });
  return {
    name: "iptables",
    hasLocalVirtualIps: false,
    sysctls: [],
    inputRules: [],
    notes: () => kernelNotes(kernel),
    probe: async (sample) => {
      kernel = await probeIptables(run, "nat", "iptables", sample);
    },
    ...familyPair(oneFamily(ipv4), oneFamily(ipv6)),
    readConnections: async () => {
      const counts: ConnectionCount[] = [];
      for (const filter of [ipv4, ipv6]) {
        const plan = filter.applied();
        if (!plan) continue;
        counts.push(
          ...countsOf(plan, countsByFrontend(plan, await readCounts(filter, plan.family))),
        );
      }
      return counts;
    },
  };
}
