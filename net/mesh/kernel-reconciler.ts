/**
 * Applies the desired networking state (the plan) to the kernel and repairs drift. This covers routing, the backend's
 * rules, encryption, sysctls and the host firewall. Objects are created before anything refers to them.
 *
 * The reconciler remembers the plan that it last applied, and clears it at the start of each update. If an update fails
 * partway, the next update therefore reads the kernel's actual state.
 */
import type { RunningBackend } from "./backends/running.ts";
import type { Encryption } from "./encryption/encryption.ts";
import { changedRouting } from "./kernel/diff.ts";
import { addCounts, type DriftCounts } from "./kernel/drift.ts";
import {
  ENCRYPTION_OUTPUT_RULE,
  encryptionInputRules,
  NAT_TUNNEL_OUTPUT_RULE,
  PROBE_OUTPUT_RULE,
  natTunnelRule,
  PEER_DISCOVERY_RULE,
} from "./kernel/firewall.ts";
import type { Interface } from "./kernel/observe.ts";
import type { MeshPlan } from "./plan/plan.ts";
import { type ForeignRulesByFamily, withVpnBypass } from "./plan/vpn-bypass.ts";
import type { Routing } from "./routing.ts";

export type KernelReconciler = {
  applied(): MeshPlan | undefined;
  /**
   * Applies the desired state to the kernel. `interfaces` are the host's interfaces from which `plan` was computed.
   * Returns the interfaces after the update.
   */
  apply(plan: MeshPlan, interfaces: Interface[]): Promise<Interface[]>;
  /**
   * Compares the kernel with the already applied `plan` and repairs any differences. Returns the number of repairs by
   * kind of object.
   */
  repair(plan: MeshPlan, interfaces: Interface[]): Promise<DriftCounts>;
  /** Marks the kernel's state as unknown, for example after a backend switch or a wipe. */
  forget(): void;
};

type KernelReconcilerDeps = {
  routing: Routing;
  backend: RunningBackend;
  encryption: Encryption;
  /** Returns true if Docker may still be adding the iptables rules for a new bridge. */
  isEngineBusy(): boolean;
  /** Returns true if no manager is reachable. */
  isOffline(): boolean;
};

/** Creates the reconciler. The kernel's state is initially unknown. */
export function createKernelReconciler(deps: KernelReconcilerDeps): KernelReconciler {
  const { routing, backend, encryption } = deps;
  const firewall = createFirewallReconciler(deps);
  let applied: MeshPlan | undefined;
  let settledDevices = "";
  /** The policy routing rules of other software, as of the last time that the kernel was read. */
  let foreign: ForeignRulesByFamily = {};
  /** The host's interfaces from which the VPN bypass rules of the applied plan were computed. */
  let bypassInterfaces: Interface[] = [];

  /** Reads the kernel's routing state, and adapts the plan to the rules of other software. */
  const observe = async (plan: MeshPlan, interfaces: Interface[]) => {
    const actual = await routing.observe(plan.ipv6 !== undefined);
    foreign = actual.foreign ?? {};
    return { plan: withVpnBypass(plan, foreign, interfaces), found: actual };
  };

  const applyRouting: typeof routing.apply = async (...args) => {
    try {
      return await routing.apply(...args);
    } catch (error) {
      // Prefer the encryption error: if the device could not be created, the route errors are only a symptom.
      throw encryption.failure() ?? error;
    }
  };

  return {
    applied: () => applied,
    apply: async (plan, before) => {
      const encrypted = await encryption.begin(plan.encryption, before, false);
      const { plan: desired, found: actual } =
        // The IPv6 rules of other software are unknown until the first IPv6 network.
        applied && !encrypted.isLinkNew && (applied.ipv6 || !plan.ipv6)
          ? changedRouting(
              withVpnBypass(applied, foreign, bypassInterfaces),
              withVpnBypass(plan, foreign, before),
            )
          : await observe(plan, before);
      bypassInterfaces = before;
      applied = undefined;
      await applyRouting(desired, actual, () => backend.current().apply(plan.filter, plan.filter6));
      await firewall.follow(plan, before);
      await backend.wipeOthers();
      const isLinkNew = actual.link === undefined || encrypted.isLinkNew;
      const interfaces = isLinkNew ? await routing.interfaces() : before;
      const devices = deviceKey(plan, interfaces);
      if (devices !== settledDevices) {
        await routing.repairSysctls(plan, interfaces);
        await routing.repairPorts();
        settledDevices = devices;
      }
      await encryption.end(plan.encryption);
      applied = plan;
      return interfaces;
    },
    repair: async (plan, before) => {
      const counts: DriftCounts = {};
      const encrypted = await encryption.begin(plan.encryption, before, true);
      const { plan: desired, found: actual } = await observe(plan, before);
      bypassInterfaces = before;
      applied = undefined;
      const repaired = await applyRouting(desired, actual, async () => {
        Object.assign(counts, await backend.current().repair());
      });
      Object.assign(counts, repaired);
      addCounts(counts, encrypted.counts);
      counts.iptables = await firewall.repair(plan, before);
      const isLinkNew = repaired.link || encrypted.isLinkNew;
      const interfaces = isLinkNew ? await routing.interfaces() : before;
      counts.sysctl = await routing.repairSysctls(plan, interfaces);
      counts.hairpin = await routing.repairPorts();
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

/** How long Docker may take to add the rules for a new bridge on a busy host. */
const ENGINE_RULES_MS = 10_000;

/** Maintains shoal's accept rules, and their position, in the iptables chains shared with Docker and other software. */
function createFirewallReconciler({
  routing,
  backend,
  isEngineBusy,
  isOffline,
}: KernelReconcilerDeps) {
  /**
   * The conditions under which the firewall rules were last written. `isOffline` is true if no manager was reachable.
   * `isHeard` is true if this node listened for NAT tunnel connections.
   */
  let written:
    | {
        hasIpv6: boolean;
        hasEncryption: boolean;
        isOffline: boolean;
        isHeard: boolean;
        hasNatTunnel: boolean;
      }
    | undefined;
  /** The interface indexes of the bridges that existed at the last check. */
  let knownBridges = new Set<number>();
  let bridgeSeenMs = Number.NEGATIVE_INFINITY;
  const writeRules = ({ filter, ipv6, passage }: MeshPlan) =>
    routing.repairFirewall(
      filter.dataPathPort,
      backend.current().inputRules,
      ipv6 !== undefined,
      [
        ...encryptionInputRules(filter.encryptedPort),
        ...(isOffline() ? [PEER_DISCOVERY_RULE] : []),
        ...(passage?.isHeard ? [natTunnelRule(filter.dataPathPort)] : []),
      ],
      [
        PROBE_OUTPUT_RULE,
        ...(filter.encryptedPort === undefined ? [] : [ENCRYPTION_OUTPUT_RULE]),
        ...(passage ? [NAT_TUNNEL_OUTPUT_RULE] : []),
      ],
    );
  return {
    /** Updates the firewall's accept rules if the desired state needs different rules than before. */
    follow: async (plan: MeshPlan, interfaces: readonly Interface[]) => {
      const desired = {
        hasIpv6: plan.ipv6 !== undefined,
        hasEncryption: plan.encryption !== undefined,
        isOffline: isOffline(),
        isHeard: plan.passage?.isHeard === true,
        hasNatTunnel: plan.passage !== undefined,
      };
      const isEncryptionNew = desired.hasEncryption && !written?.hasEncryption;
      const isUnchanged =
        written?.hasIpv6 === desired.hasIpv6 &&
        written.isOffline === desired.isOffline &&
        written.isHeard === desired.isHeard &&
        written.hasNatTunnel === desired.hasNatTunnel;
      if (!isUnchanged || isEncryptionNew) await writeRules(plan);
      if (!written) knownBridges = new Set(bridgesOf(interfaces));
      written = desired;
    },
    /**
     * Repairs the firewall's accept rules and returns the number of repairs. Repairs made shortly after a bridge was
     * created are not counted, because Docker normally reorders the rules then.
     */
    repair: async (plan: MeshPlan, interfaces: readonly Interface[]) => {
      const count = await writeRules(plan);
      // If rules needed repair, read the interfaces again: Docker may have started creating a network since
      // `interfaces` was read.
      const bridges = bridgesOf(count > 0 ? await routing.interfaces() : interfaces);
      const nowMs = performance.now();
      if (bridges.some((index) => !knownBridges.has(index))) bridgeSeenMs = nowMs;
      if (!isEngineBusy()) knownBridges = new Set(bridges);
      return nowMs - bridgeSeenMs < ENGINE_RULES_MS ? 0 : count;
    },
    forget: () => {
      written = undefined;
    },
  };
}

/**
 * Returns a string that changes whenever a device that needs sysctls is created or recreated. The caller then applies
 * the device's settings again.
 */
function deviceKey(plan: MeshPlan, interfaces: readonly Interface[]): string {
  const desired = new Set(plan.sysctls.map((sysctl) => sysctl.device));
  const present = interfaces
    .filter((device) => desired.has(device.name))
    .map((device) => `${device.name}=${device.index}`);
  // Include "ipv6" so that the string also changes when the cluster gets its first IPv6 network, because the IPv6
  // sysctls must be applied then.
  return [...present, ...(plan.ipv6 ? ["ipv6"] : [])].sort().join(" ");
}

/** Returns the interface indexes of all bridges on the host. */
function bridgesOf(interfaces: readonly Interface[]): number[] {
  return interfaces.flatMap(({ index, isFiltered }) => (isFiltered === undefined ? [] : [index]));
}
