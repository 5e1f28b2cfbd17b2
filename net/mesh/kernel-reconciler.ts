/**
 * Makes the kernel as a plan says, and mends it: routing, the back-end's filter, encryption, kernel settings and the
 * host's firewall, in an order in which nothing refers to what is not there.
 *
 * Invariant: `applied` is what the kernel holds. It is undefined while that is not known, from before the first step
 * until after the last: a failure half way makes the next round start from the kernel itself.
 */
import type { RunningBackend } from "./backends/running.ts";
import type { Encryption } from "./encryption/encryption.ts";
import { changedRouting } from "./kernel/diff.ts";
import { addCounts, type Counts } from "./kernel/drift.ts";
import { encryptionInputRules, passageRule, WHEREABOUTS_RULE } from "./kernel/firewall.ts";
import type { Interface } from "./kernel/observe.ts";
import type { MeshPlan } from "./plan/plan.ts";
import type { Routing } from "./routing.ts";

export type KernelKeeper = {
  applied(): MeshPlan | undefined;
  /** Takes the host's devices as they were when this was planned; gives them as they are then. */
  apply(plan: MeshPlan, interfaces: Interface[]): Promise<Interface[]>;
  /** Compares the kernel with the applied plan; gives what had drifted and was mended. */
  mend(plan: MeshPlan, interfaces: Interface[]): Promise<Counts>;
  /** The kernel, or what it is made by, was changed otherwise. */
  forget(): void;
};

type Parts = {
  routing: Routing;
  backend: RunningBackend;
  encryption: Encryption;
  /** The engine may still be at its rules for a new bridge. */
  isEngineBusy(): boolean;
  /** No manager is in reach. */
  isAlone(): boolean;
};

/** Nothing is known of the kernel yet. */
export function keepKernel(parts: Parts): KernelKeeper {
  const { routing, backend, encryption } = parts;
  const firewall = keepFirewall(parts);
  let applied: MeshPlan | undefined;
  let settledDevices = "";

  const applyRouting: typeof routing.apply = async (...round) => {
    try {
      return await routing.apply(...round);
    } catch (error) {
      // Routes over a device that could not be made say less than why it could not.
      throw encryption.failure() ?? error;
    }
  };

  return {
    applied: () => applied,
    apply: async (plan, before) => {
      const encrypted = await encryption.begin(plan.encryption, before, false);
      const { plan: wanted, found } =
        applied && !encrypted.isLinkNew
          ? changedRouting(applied, plan)
          : { plan, found: await routing.observe(plan.ipv6 !== undefined) };
      applied = undefined;
      await applyRouting(wanted, found, () => backend.current().apply(plan.filter, plan.filter6));
      await firewall.follow(plan, before);
      await backend.wipeOthers();
      const isLinkNew = found.link === undefined || encrypted.isLinkNew;
      const interfaces = isLinkNew ? await routing.interfaces() : before;
      const devices = deviceKey(plan, interfaces);
      if (devices !== settledDevices) {
        await routing.mendSysctls(plan, interfaces);
        await routing.mendPorts();
        settledDevices = devices;
      }
      await encryption.end(plan.encryption);
      applied = plan;
      return interfaces;
    },
    mend: async (plan, before) => {
      const counts: Counts = {};
      const encrypted = await encryption.begin(plan.encryption, before, true);
      const found = await routing.observe(plan.ipv6 !== undefined);
      applied = undefined;
      const mended = await applyRouting(plan, found, async () => {
        Object.assign(counts, await backend.current().mend());
      });
      Object.assign(counts, mended);
      addCounts(counts, encrypted.counts);
      counts.iptables = await firewall.mend(plan, before);
      const isLinkNew = mended.link || encrypted.isLinkNew;
      const interfaces = isLinkNew ? await routing.interfaces() : before;
      counts.sysctl = await routing.mendSysctls(plan, interfaces);
      counts.hairpin = await routing.mendPorts();
      settledDevices = deviceKey(plan, interfaces);
      await encryption.end(plan.encryption);
      applied = plan;
      return counts;
    },
    forget: () => {
      applied = undefined;
      settledDevices = "";
      firewall.forget();
    },
  };
}

/** How long after a new bridge the engine may put its rules in: a moment, on a busy host some seconds. */
const ENGINE_RULES_MS = 10_000;

/** Our rules among those of the engine and others: they must come first, and accept what we need. */
function keepFirewall({ routing, backend, isEngineBusy, isAlone }: Parts) {
  /** What they were made for last. */
  let made:
    | { hasIpv6: boolean; hasEncryption: boolean; isAlone: boolean; isHeard: boolean }
    | undefined;
  /** Indexes of the host's bridges that were there when the rules were last looked at. */
  let knownBridges = new Set<number>();
  let bridgeSeenMs = Number.NEGATIVE_INFINITY;
  const mend = ({ filter, ipv6, passage }: MeshPlan) =>
    routing.mendFirewall(filter.dataPathPort, backend.current().inputRules, ipv6 !== undefined, [
      ...encryptionInputRules(filter.encryptedPort),
      ...(isAlone() ? [WHEREABOUTS_RULE] : []),
      ...(passage?.isHeard ? [passageRule(filter.dataPathPort)] : []),
    ]);
  return {
    /** Makes those that a new plan needs. */
    follow: async (plan: MeshPlan, interfaces: readonly Interface[]) => {
      const wanted = {
        hasIpv6: plan.ipv6 !== undefined,
        hasEncryption: plan.encryption !== undefined,
        isAlone: isAlone(),
        isHeard: plan.passage?.isHeard === true,
      };
      const isEncryptionNew = wanted.hasEncryption && !made?.hasEncryption;
      const isAsMade =
        made?.hasIpv6 === wanted.hasIpv6 &&
        made.isAlone === wanted.isAlone &&
        made.isHeard === wanted.isHeard;
      if (!isAsMade || isEncryptionNew) await mend(plan);
      if (!made) knownBridges = new Set(bridgesOf(interfaces));
      made = wanted;
    },
    /** Gives how many had drifted. With each network that it makes the engine puts rules before ours: that is no drift. */
    mend: async (plan: MeshPlan, interfaces: readonly Interface[]) => {
      const bridges = bridgesOf(interfaces);
      const nowMs = performance.now();
      if (bridges.some((index) => !knownBridges.has(index))) bridgeSeenMs = nowMs;
      if (!isEngineBusy()) knownBridges = new Set(bridges);
      const count = await mend(plan);
      return nowMs - bridgeSeenMs < ENGINE_RULES_MS ? 0 : count;
    },
    forget: () => {
      made = undefined;
    },
  };
}

/** Bridges that exist: what depends on them is done again when one is made anew. */
function deviceKey(plan: MeshPlan, interfaces: readonly Interface[]): string {
  const wanted = new Set(plan.sysctls.map((sysctl) => sysctl.device));
  const there = interfaces
    .filter((device) => wanted.has(device.name))
    .map((device) => `${device.name}=${device.index}`);
  // Settings of IPv6 come with the first network that has it, wherever that is.
  return [...there, ...(plan.ipv6 ? ["ipv6"] : [])].sort().join(" ");
}

/** The indexes of all bridges, ours and others'. */
function bridgesOf(interfaces: readonly Interface[]): number[] {
  return interfaces.flatMap(({ index, isFiltered }) => (isFiltered === undefined ? [] : [index]));
}
