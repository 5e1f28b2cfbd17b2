/**
 * The IPVS backend. IPVS does the load balancing and is programmed over netlink. iptables sets a firewall mark on each
 * connection to select its IPVS service, and handles anti-spoofing, isolation and the routing of replies.
 *
 * An update first adds IPVS services and targets, then changes the iptables chains, and then removes services, so a
 * firewall mark never refers to a missing service. IPVS services of other software are left alone. Changing one target
 * takes one netlink message, and starts no process unless chains change.
 *
 * Three IPVS defaults are overridden:
 * - Idle connections expire after five days, as in conntrack, instead of 15 minutes.
 * - Connections to a removed task are expired at their next packet instead of hanging.
 * - A new connection that reuses a source port is load-balanced again instead of going to the old task. This is enabled
 *   only on kernels that can do it without delaying the connection.
 *
 * A periodic check looks for changes by other software. It compares the whole list of services, but the targets of only
 * some services, taking them in rotation. Even with many services, all are checked within minutes.
 */
import { ClusterError } from "../../../core/errors.ts";
import {
  errorSummary,
  type ConnectionCount,
  type MeshBackend,
  type RunCommand,
} from "./backend.ts";
import { countsOf, portFrontend } from "./connections.ts";
import type { DriftCounts } from "../kernel/drift.ts";
import { familyPair, type FamilyBackend } from "./family-pair.ts";
import { IPVS_INPUT_RULE } from "../kernel/firewall.ts";
import {
  iptablesFilter,
  type IptablesFilter,
  kernelNotes,
  ALL_FEATURES,
  probeIptables,
} from "./iptables.ts";
import { type Ipvs, type IpvsTimeouts, openIpvs, readIpvs } from "../kernel/ipvs-netlink.ts";
import {
  BY_CLIENT,
  diffIpvs,
  type IpvsAffinity,
  type IpvsCommand,
  ipvsMarks,
  type IpvsService,
  renderIpvs,
} from "../kernel/ipvs-services.ts";
import { IPVS_MARK, ipvsPortMark } from "../plan/names.ts";
import type { Family, FilterPlan, MeshSysctl } from "../plan/plan.ts";
import { changedParts, membershipOf } from "../plan/change.ts";

const TIMEOUTS: IpvsTimeouts = { tcpS: 432_000, finS: 120, udpS: 300 };
/**
 * The maximum number of IPVS services whose targets are compared with the kernel in one drift check. Comparing this
 * many takes about 10 ms.
 */
const CHECK_TARGETS_MAX = 256;
/**
 * The first Linux version (5.9) on which IPVS can load-balance a reused source port again without delaying the
 * connection by a second. kube-proxy uses the same threshold.
 */
const REUSE_KERNEL = [5, 9] as const;

/** Returns the IPVS sysctls for a kernel release (`uname -r`). */
export function ipvsSysctls(release: string): MeshSysctl[] {
  const [major = 0, minor = 0] = release.split(".").map((part) => Number.parseInt(part, 10));
  const [minMajor, minMinor] = REUSE_KERNEL;
  const canReuse = major > minMajor || (major === minMajor && minor >= minMinor);
  return [
    { key: "net.ipv4.vs.conntrack", value: 1 },
    { key: "net.ipv4.vs.expire_nodest_conn", value: 1 },
    { key: "net.ipv4.vs.expire_quiescent_template", value: 1 },
    { key: "net.ipv4.vs.conn_reuse_mode", value: canReuse ? 1 : 0 },
  ];
}

/** The firewall mark of the temporary IPVS service that tests kernel support. No real service uses this value. */
const PROBE_MARK = IPVS_MARK;

type Programmed = {
  plan: FilterPlan;
  markOf: ReturnType<typeof ipvsMarks>;
  services: Map<number, IpvsService>;
};

/** Manages the IPVS services and iptables chains of one address family. */
function ipvsFamily(
  family: Family,
  filter: IptablesFilter,
  ipvs: () => Ipvs,
  affinity: () => IpvsAffinity,
): FamilyBackend & { applied(): Programmed | undefined } {
  let applied: Programmed | undefined;
  let checkFrom = 0;

  /** Reads the kernel's IPVS services and brings all of them, and the iptables chains, to the desired state. */
  const programAll = async (plan: FilterPlan, ipv4: FilterPlan) => {
    applied = undefined;
    const markOf = ipvsMarks(ipv4);
    const services = renderIpvs(plan, markOf, affinity());
    const { commands, removals } = diffIpvs(family, readIpvs(ipvs(), family), services);
    ipvs().execute(commands);
    await filter.apply(plan, markOf);
    ipvs().execute(removals);
    applied = { plan, markOf, services };
  };
  /**
   * Applies only the difference between the last applied state (`previous`) and the desired state (`plan`). The
   * iptables chains are updated only if they are affected.
   */
  const programChange = async (previous: Programmed, plan: FilterPlan, ipv4: FilterPlan) => {
    applied = undefined;
    const markOf = ipvsMarks(ipv4);
    const parts = changedParts(previous.plan, plan);
    const before = renderIpvs(parts.before, previous.markOf, affinity());
    const after = renderIpvs(parts.after, markOf, affinity());
    const { commands, removals } = diffIpvs(family, before, after);
    ipvs().execute(commands);
    const chainsOf = (part: FilterPlan) => ({
      ...membershipOf(part),
      // The iptables chains also depend on each published port's target tasks, because iptables, not IPVS,
      // load-balances connections to 127.0.0.1.
      ports: part.ports,
    });
    if (!Bun.deepEquals(chainsOf(parts.before), chainsOf(parts.after))) {
      await filter.apply(plan, markOf);
    }
    ipvs().execute(removals);
    for (const mark of before.keys()) previous.services.delete(mark);
    for (const [mark, service] of after) previous.services.set(mark, service);
    applied = { plan, markOf, services: previous.services };
  };

  return {
    applied: () => applied,
    apply: async (plan, ipv4) => {
      const previous = applied;
      if (!previous) {
        await programAll(plan, ipv4);
        return;
      }
      try {
        await programChange(previous, plan, ipv4);
      } catch {
        // The kernel's IPVS services differ from the last applied state, so read them and reapply everything.
        await programAll(plan, ipv4);
      }
    },
    repair: async (): Promise<DriftCounts> => {
      const desired = applied?.services;
      if (!desired) return {};
      const actual = new Map<number, IpvsService>();
      const services = ipvs().services(family);
      for (const [index, { mark, scheduler, flags, timeoutS }] of services.entries()) {
        const expected = desired.get(mark);
        const rotation = (index - checkFrom + services.length) % services.length;
        const shouldRead = rotation < CHECK_TARGETS_MAX || !expected;
        const targets = shouldRead ? ipvs().targets(family, mark) : expected.targets;
        actual.set(mark, { mark, scheduler, flags, timeoutS, targets });
      }
      checkFrom = services.length === 0 ? 0 : (checkFrom + CHECK_TARGETS_MAX) % services.length;
      const { commands, removals } = diffIpvs(family, actual, desired);
      ipvs().execute([...commands, ...removals]);
      return { ipvs: commands.length + removals.length, "iptables-chains": await filter.repair() };
    },
    // Check only for the iptables chains. Shoal's IPVS services never exist without them, and querying IPVS would load
    // its kernel module.
    isPresent: filter.isPresent,
    wipe: async () => {
      await filter.wipe();
      applied = undefined;
      const removal = ({ mark }: { mark: number }): IpvsCommand => ({
        kind: "delete-service",
        family,
        mark,
      });
      let socket: Ipvs;
      try {
        socket = ipvs();
      } catch {
        // The kernel has no IPVS, so there are no services to remove.
        return;
      }
      socket.execute(socket.services(family).map(removal));
    },
  };
}

/** Creates the IPVS backend. `open` is called to create the netlink socket on first use. */
export function ipvsBackend(run: RunCommand, open: () => Ipvs = openIpvs): MeshBackend {
  const sysctls: MeshSysctl[] = [];
  let kernel = ALL_FEATURES;
  let affinity: IpvsAffinity = "hash";
  let socket: Ipvs | undefined;

  const ipvs = () => {
    socket ??= open();
    return socket;
  };
  const setTimeouts = () => {
    if (Bun.deepEquals(ipvs().timeouts(), TIMEOUTS)) return 0;
    ipvs().setTimeouts(TIMEOUTS);
    return 1;
  };
  /** Detects whether the kernel has the `mh` scheduler. Otherwise affinity uses IPVS persistence. */
  const probeAffinity = (): IpvsAffinity => {
    const probe = { family: "ipv4", mark: PROBE_MARK } as const;
    try {
      const isLeftover = ipvs()
        .services("ipv4")
        .some(({ mark }) => mark === PROBE_MARK);
      if (isLeftover) ipvs().execute([{ kind: "delete-service", ...probe }]);
      ipvs().execute([{ kind: "add-service", ...probe, ...BY_CLIENT.hash }]);
      ipvs().execute([{ kind: "delete-service", ...probe }]);
      return "hash";
    } catch {
      return "persistence";
    }
  };
  const familyOf = (family: Family) =>
    ipvsFamily(
      family,
      iptablesFilter(run, "ipvs", family, () => kernel),
      ipvs,
      () => affinity,
    );
  const ipv4 = familyOf("ipv4");
  const ipv6 = familyOf("ipv6");
  const pair = familyPair(ipv4, ipv6);

  return {
    name: "ipvs",
    hasLocalVirtualIps: true,
    sysctls,
    inputRules: [IPVS_INPUT_RULE],
    notes: () => [
      ...kernelNotes(kernel),
      ...(affinity === "hash"
        ? []
        : [
            "ipvs: kernel module ip_vs_mh is missing, so client affinity expires three hours after a client's last connection, and nodes may choose different tasks for the same client",
          ]),
    ],
    probe: async (sample) => {
      await run(["modprobe", "-a", "ip_vs", "ip_vs_wlc", "ip_vs_rr", "ip_vs_mh"]);
      const release = await run(["uname", "-r"]);
      sysctls.splice(0, sysctls.length, ...ipvsSysctls(release.stdout));
      ipvs().timeouts();
      // Set the sysctls before creating any IPVS service. One of them enables conntrack for IPVS, and a connection that
      // starts without conntrack cannot be masqueraded.
      const lines = sysctls.map(({ key, value }) => `${key}=${value}`);
      const set = await run(["sysctl", "-e", "-q", "-w", ...lines]);
      if (set.code !== 0) {
        throw new ClusterError(
          "unavailable",
          `Failed to set the IPVS sysctls: ${errorSummary(set)}`,
        );
      }
      affinity = probeAffinity();
      kernel = await probeIptables(run, "ipvs", "ipvs", sample);
    },
    ...pair,
    apply: async (plan, plan6) => {
      if (!ipv4.applied()) setTimeouts();
      await pair.apply(plan, plan6);
    },
    repair: async () => {
      if (!ipv4.applied()) return {};
      const count = setTimeouts();
      const counts = await pair.repair();
      return { ...counts, ipvs: (counts.ipvs ?? 0) + count };
    },
    readConnections: async () => {
      const counts: ConnectionCount[] = [];
      for (const [family, backend] of [
        ["ipv4", ipv4],
        ["ipv6", ipv6],
      ] as const) {
        const current = backend.applied();
        if (!current) continue;
        const byMark = new Map(
          ipvs()
            .services(family)
            .map(({ mark, connections }) => [mark, connections]),
        );
        const { plan, markOf } = current;
        const byAddress = plan.virtualIps.map((virtualIp) => {
          const mark = markOf(virtualIp);
          return [virtualIp.address, mark === undefined ? 0 : (byMark.get(mark) ?? 0)] as const;
        });
        const byPort = plan.ports.map(
          (port) => [portFrontend(port), byMark.get(ipvsPortMark(port)) ?? 0] as const,
        );
        counts.push(...countsOf(plan, { byAddress: new Map(byAddress), byPort: new Map(byPort) }));
      }
      return counts;
    },
    wipe: async () => {
      await pair.wipe();
      socket?.close();
      socket = undefined;
    },
  };
}
