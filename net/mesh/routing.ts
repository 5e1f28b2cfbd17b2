/**
 * Programs the kernel state that all backends share: devices, addresses, neighbours, routes, policy rules, sysctls,
 * bridge ports and the iptables accept rules. `kernel/diff.ts` and `kernel/firewall.ts` compute the commands. It
 * remembers which bridges and ports it has configured, so that setting up a new one is not counted as a repair.
 */
import { ClusterError, reasonOf } from "../../core/errors.ts";
import { commandReaders, errorSummary, errorLinesOf, type RunCommand } from "./backends/backend.ts";
import { observedDevice } from "./kernel/device.ts";
import { diffRouting, diffSysctls, observedAddresses6, type RoutingState } from "./kernel/diff.ts";
import type { DriftCounts } from "./kernel/drift.ts";
import {
  planFirewall,
  planFirewall6,
  planFirewall6Removal,
  planFirewallRemoval,
  planRaw,
  planRawRemoval,
} from "./kernel/firewall.ts";
import { aliasLines, diffLinks } from "./kernel/links.ts";
import { isBridgeName, MESH_DEVICE, NAT_TUNNEL_DEVICE, ROUTE_PROTOCOL } from "./plan/names.ts";
import {
  type Interface,
  parseForeignRules,
  parseForwarding,
  parseInterfaces,
  parseNeighbours,
  parseNeighbours6,
  parseProxies,
  parseRoutes,
  parseRoutes6,
  parseRules,
  parseSysctls,
  portsWithoutHairpin,
} from "./kernel/observe.ts";
import { editSharedChains, type SharedChainsEdit } from "./shared-chains.ts";
import type { MeshPlan } from "./plan/plan.ts";

export type Routing = {
  interfaces(): Promise<Interface[]>;
  /**
   * Reads the routing state from the kernel. IPv6 is included if `hasIpv6` is set, or if an earlier agent process left
   * IPv6 addresses behind.
   * @throws {ClusterError} with code `unavailable` if the state cannot be read.
   */
  observe(hasIpv6: boolean): Promise<RoutingState>;
  /**
   * Changes the kernel's routing state from `actual` to the desired state `plan`. It first adds the missing objects,
   * then calls `filter` to update the filter rules, and finally removes obsolete objects.
   * @throws {ClusterError} with code `unavailable` if a command fails. All commands are attempted, and the first error
   * is reported.
   */
  apply(plan: MeshPlan, actual: RoutingState, filter: () => Promise<void>): Promise<DriftCounts>;
  /**
   * Sets the sysctls and bridge flags that differ from the desired values. Returns the number of values that shoal had
   * set earlier and other software has since changed.
   */
  repairSysctls(plan: MeshPlan, interfaces: Interface[]): Promise<number>;
  /**
   * Gives the ports of shoal's bridges hairpin mode and an alias. Returns the number of ports that had hairpin mode
   * before and lost it.
   */
  repairPorts(): Promise<number>;
  /**
   * Repairs the bridges and veths that containers use. Returns the number of repairs, and describes what could not be
   * repaired instead of throwing, because the other networks must still be updated.
   */
  repairLinks(
    plan: MeshPlan,
    interfaces: Interface[],
  ): Promise<{ count: number; problem?: string }>;
  repairFirewall(
    dataPathPort: number,
    backendRules: readonly string[],
    hasIpv6: boolean,
    /** Additional accept rules for the IPv4 INPUT chain. */
    rules4?: readonly string[],
    /** Accept rules for the IPv4 OUTPUT chain. */
    outputRules?: readonly string[],
  ): Promise<number>;
  wipe(dataPathPort: number): Promise<void>;
};

/** Errors which mean that the object already exists or is already gone. */
const HARMLESS =
  /File exists|No such process|No such file or directory|Cannot find device|Cannot assign requested address/;

/** Creates the routing layer. `run` executes ip, bridge, sysctl and iptables. */
export function kernelRouting(run: RunCommand): Routing {
  /** The devices whose sysctls have already been written, with their interface indexes. */
  const configuredDevices = new Map<string, number>();
  /** The interface indexes of the bridge ports known to have hairpin mode. */
  let hairpinned = new Set<number>();

  const { read, readOfDevice, batch, interfaces, observe } = createCommands(run);

  /** True if accept rules were added to ip6tables. They must be removed when the last IPv6 network is deleted. */
  let hasFirewall6 = false;
  const repairFirewall6 = async (backendRules: readonly string[], isNeeded: boolean) => {
    if (!isNeeded && !hasFirewall6) return 0;
    const count = await editSharedChains(run, {
      tool: "ip6tables",
      table: "filter",
      plan: (listing) =>
        isNeeded ? planFirewall6(listing, backendRules) : planFirewall6Removal(listing),
      // Optional, because a host without ip6tables has no IPv6 firewall that could block traffic.
      isOptional: true,
    });
    hasFirewall6 = isNeeded;
    return count;
  };

  const repairFilter = (plan: SharedChainsEdit["plan"]) =>
    editSharedChains(run, { tool: "iptables", table: "filter", plan });
  /** Edits the raw table. A missing table is not an error, because there are then no Docker rules in it to bypass. */
  const repairRaw = (tool: SharedChainsEdit["tool"], plan: SharedChainsEdit["plan"]) =>
    editSharedChains(run, { tool, table: "raw", plan, isOptional: true });

  const wipe6 = async () => {
    // These commands return nothing on a kernel without IPv6.
    const rules = parseRules(await readOfDevice(["ip", "-j", "-6", "rule", "show"]));
    const proxies = parseProxies(await readOfDevice(["ip", "-j", "-6", "neigh", "show", "proxy"]));
    const addresses = observedAddresses6(await interfaces());
    const lines = [...rules.keys()].map((line) => `rule del ${line}`);
    lines.push(...[...addresses.keys()].map((line) => `addr del ${line}`));
    lines.push(...[...proxies.keys()].map((line) => `neigh del proxy ${line}`));
    await batch("ip -6", lines, true);
    hasFirewall6 = true;
    await repairFirewall6([], false);
    await repairRaw("ip6tables", planRawRemoval);
  };

  return {
    interfaces,
    observe,
    apply: async (plan, actual, filter) => {
      const steps = diffRouting(plan, actual);
      const errors: unknown[] = [];
      const attempt = async (act: () => Promise<void>) => {
        try {
          await act();
        } catch (error) {
          errors.push(error);
        }
      };
      await attempt(() => batch("ip", steps.ip, false));
      await attempt(() => batch("bridge", steps.bridge, false));
      // Enable IPv6 on each device that is about to get an address. It may be disabled by default for new devices, or
      // may have been turned off manually.
      const ipv6Devices = steps.ip6.flatMap((line) => /^addr .* dev (\S+)/.exec(line)?.[1] ?? []);
      if (ipv6Devices.length > 0) {
        const keys = ipv6Devices.map((device) => `net.ipv6.conf.${device}.disable_ipv6=0`);
        await run(["sysctl", "-e", "-q", "-w", ...keys]);
      }
      await attempt(() => batch("ip -6", steps.ip6, false));
      await attempt(filter);
      await attempt(() => batch("ip", steps.ipLast, true));
      await attempt(() => batch("ip -6", steps.ip6Last, true));
      await attempt(() => batch("bridge", steps.bridgeLast, true));
      if (errors.length > 0) throw errors[0];
      return steps.counts;
    },
    repairSysctls: async (plan, devices) => {
      const indexes = new Map(devices.map((device) => [device.name, device.index]));
      const desired = plan.sysctls.filter(
        (sysctl) => sysctl.device === undefined || indexes.has(sysctl.device),
      );
      const current = await run(["sysctl", "-e", ...desired.map((sysctl) => sysctl.key)]);
      const changes = diffSysctls(desired, parseSysctls(current.stdout));
      if (changes.length > 0) {
        const lines = changes.map((change) => change.line);
        const result = await run(["sysctl", "-e", "-q", "-w", ...lines]);
        if (result.code !== 0) {
          throw new ClusterError(
            "unavailable",
            `Failed to set sysctls for overlay networking: ${errorSummary(result)}`,
          );
        }
      }
      const unfiltered = plan.filter.hasBrNetfilter
        ? devices.filter(({ name, isFiltered }) => isBridgeName(name) && isFiltered === false)
        : [];
      // Enable netfilter with per-bridge flags. The host-wide sysctl would also filter unrelated bridges, such as those
      // of virtual machines.
      await batch(
        "ip",
        unfiltered.map(
          ({ name }) => `link set dev ${name} type bridge nf_call_iptables 1 nf_call_ip6tables 1`,
        ),
        true,
      );
      const drifted = [...changes, ...unfiltered.map(({ name }) => ({ device: name }))].filter(
        ({ device = "" }) => configuredDevices.get(device) === (indexes.get(device) ?? 0),
      );
      configuredDevices.clear();
      configuredDevices.set("", 0);
      for (const { device } of desired) {
        if (device !== undefined) configuredDevices.set(device, indexes.get(device) ?? 0);
      }
      return drifted.length;
    },
    repairPorts: async () => {
      const devices = await interfaces();
      const ports = portsWithoutHairpin(devices);
      await batch(
        "bridge",
        ports.map(({ name }) => `link set dev ${name} hairpin on`),
        true,
      );
      await batch("ip", aliasLines(devices), true);
      const drifted = ports.filter(({ index }) => hairpinned.has(index));
      hairpinned = new Set([
        ...devices.filter(({ hairpin }) => hairpin).map(({ index }) => index),
        ...ports.map(({ index }) => index),
      ]);
      return drifted.length;
    },
    repairLinks: (plan, devices) => {
      const lines = diffLinks(plan, devices);
      return batch("ip", lines, true).then(
        () => ({ count: lines.length }),
        (error: unknown) => ({ count: 0, problem: reasonOf(error) }),
      );
    },
    repairFirewall: async (dataPathPort, backendRules, hasIpv6, rules4 = [], outputRules = []) => {
      const accepts = [...backendRules, ...rules4];
      const repairs4 = await repairFilter((listing) =>
        planFirewall(listing, dataPathPort, accepts, outputRules),
      );
      const repairs = repairs4 + (await repairFirewall6(backendRules, hasIpv6));
      const raw6 = hasIpv6 ? await repairRaw("ip6tables", planRaw) : 0;
      return repairs + (await repairRaw("iptables", planRaw)) + raw6;
    },
    wipe: async (dataPathPort) => {
      const rules = parseRules(await read(["ip", "-j", "-4", "rule", "show"]));
      const lines = [...rules.keys()].map((line) => `rule del ${line}`);
      // Deleting a device also deletes its addresses, neighbours and routes.
      lines.push(`link del ${MESH_DEVICE}`);
      lines.push(`link del ${NAT_TUNNEL_DEVICE}`);
      await batch("ip", lines, true);
      await wipe6();
      await repairFilter((listing) => planFirewallRemoval(listing, dataPathPort));
      await repairRaw("iptables", planRawRemoval);
      configuredDevices.clear();
    },
  };
}

/** The `ip` and `bridge` commands that read and change devices, neighbours, routes and rules. */
function createCommands(run: RunCommand) {
  const { read, readOfDevice } = commandReaders(run);
  const batch = async (tool: "ip" | "ip -6" | "bridge", lines: string[], isRemoval: boolean) => {
    if (lines.length === 0) return;
    const argv = [...tool.split(" "), "-force", "-batch", "-"];
    const result = await run(argv, `${lines.join("\n")}\n`);
    // Ignore "Cannot find device" for IPv6 commands, which may name a bridge that was just deleted. The deletion's link
    // event triggers another reconciliation.
    const isGone = (line: string) => tool === "ip -6" && line.includes("Cannot find device");
    const serious = errorLinesOf(result).filter(
      (line) =>
        !(HARMLESS.test(line) && (isRemoval || line.includes("File exists") || isGone(line))),
    );
    // Creating the device starts with deleting it, which fails harmlessly if it did not exist.
    const first = lines[0] === `link del ${MESH_DEVICE}` ? /Cannot find device/ : undefined;
    const rest = first ? serious.filter((line) => !first.test(line)) : serious;
    if (rest.length > 0 || result.code === 127) {
      throw new ClusterError(
        "unavailable",
        `Failed to configure overlay routing with ${tool}: ${errorSummary({ ...result, stderr: rest.join("\n") })}`,
      );
    }
  };
  const interfaces = async () => parseInterfaces(await read(["ip", "-j", "-d", "addr", "show"]));

  const observe6 = async (devices: Interface[]) => {
    const proto = ["proto", String(ROUTE_PROTOCOL)];
    const [neighbours, routes, rules, proxies] = await Promise.all([
      read(["ip", "-j", "-6", "neigh", "show", "nud", "permanent"]),
      read(["ip", "-j", "-6", "route", "show", "table", "all", ...proto]),
      read(["ip", "-j", "-6", "rule", "show"]),
      read(["ip", "-j", "-6", "neigh", "show", "proxy"]),
    ]);
    const six = {
      addresses: observedAddresses6(devices),
      neighbours: parseNeighbours6(neighbours),
      routes: parseRoutes6(routes),
      rules: parseRules(rules),
      proxies: parseProxies(proxies),
    };
    return { six, foreign: parseForeignRules(rules) };
  };
  const observe = async (hasIpv6: boolean): Promise<RoutingState> => {
    const [devices, neighbours, forwarding, routes, rules] = await Promise.all([
      interfaces(),
      readOfDevice(["ip", "-j", "-4", "neigh", "show", "dev", MESH_DEVICE]),
      readOfDevice(["bridge", "-j", "fdb", "show", "dev", MESH_DEVICE]),
      read(["ip", "-j", "-4", "route", "show", "table", "all", "proto", String(ROUTE_PROTOCOL)]),
      read(["ip", "-j", "-4", "rule", "show"]),
    ]);
    const ipv6 =
      hasIpv6 || observedAddresses6(devices).size > 0 ? await observe6(devices) : undefined;
    return {
      ...observedDevice(devices, MESH_DEVICE),
      neighbours: parseNeighbours(neighbours),
      forwarding: parseForwarding(forwarding),
      routes: parseRoutes(routes),
      rules: parseRules(rules),
      ...(ipv6 ? { six: ipv6.six } : {}),
      foreign: { ipv4: parseForeignRules(rules), ipv6: ipv6?.foreign },
    };
  };
  return { read, readOfDevice, batch, interfaces, observe };
}
