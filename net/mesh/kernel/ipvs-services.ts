/**
 * Converts the desired load-balancing state to IPVS services, and computes the commands that turn one set of services
 * into another. Does no I/O.
 *
 * Each virtual IP and each published port is one firewall-mark service. A virtual IP's service covers all ports and
 * protocols. A published port's service covers all host addresses and also maps the port.
 *
 * A task that is no longer ready stays with weight 0, so it gets no new connections but keeps existing ones. Once the
 * task is gone its target is removed, which breaks its connections.
 *
 * Client affinity uses the stateless `mh` (Maglev hashing) scheduler. It hashes the client address identically on every
 * node, and reassigns few clients when a target changes. Without `mh`, IPVS persistence is used instead: each node
 * chooses independently and forgets a client after three idle hours.
 *
 * An IPv6 address does not fit in a firewall mark, so an IPv6 virtual IP reuses the mark of the service's IPv4 address
 * on the same network. IPVS keeps the two families apart.
 */
import { ipvsAddressMark, ipvsPortMark } from "../plan/names.ts";
import type { Family, FilterPlan } from "../plan/plan.ts";

/** The scheduler settings of an IPVS service. Flag values are from linux/ip_vs.h. */
export type IpvsScheduling = { scheduler: string; flags: number; timeoutS: number };
export type IpvsService = IpvsScheduling & {
  mark: number;
  /** Maps `address port` to a weight. Port 0 keeps the original destination port. */
  targets: ReadonlyMap<string, number>;
};
/** The IPVS services of one address family, keyed by firewall mark. */
export type IpvsServices = ReadonlyMap<number, IpvsService>;

export type IpvsCommand = { family: Family; mark: number } & (
  | ({ kind: "add-service" | "set-service" } & IpvsScheduling)
  | { kind: "delete-service" }
  | { kind: "add-target" | "set-target"; target: string; weight: number }
  | { kind: "delete-target"; target: string }
);

/** How client affinity is implemented: by the `mh` scheduler, or by IPVS persistence. */
export type IpvsAffinity = "hash" | "persistence";

const FLAG_PERSISTENT = 0x1;
/** Makes the `mh` scheduler fall back to another target if the hashed target has weight 0. */
const FLAG_HASH_FALLBACK = 0x8;
const PERSISTENCE_S = 10_800;

/** Weighted least connections. */
const LEAST_CONNECTIONS: IpvsScheduling = { scheduler: "wlc", flags: 0, timeoutS: 0 };
/** Round robin, which gives tests a predictable order. */
const ROUND_ROBIN: IpvsScheduling = { scheduler: "rr", flags: 0, timeoutS: 0 };
export const BY_CLIENT: Record<IpvsAffinity, IpvsScheduling> = {
  hash: { scheduler: "mh", flags: FLAG_HASH_FALLBACK, timeoutS: 0 },
  persistence: { scheduler: "wlc", flags: FLAG_PERSISTENT, timeoutS: PERSISTENCE_S },
};

export type VirtualIp = FilterPlan["virtualIps"][number];

/**
 * Returns a function that gives the IPVS firewall mark of a virtual IP. An IPv6 virtual IP shares the mark of its IPv4
 * counterpart, which has the same service and network. That counterpart always exists in `ipv4`.
 */
export function ipvsMarks(ipv4: FilterPlan): (virtualIp: VirtualIp) => number | undefined {
  let marks: Map<string, number> | undefined;
  const key = ({ serviceId, bridge }: VirtualIp) => `${serviceId} ${bridge}`;
  return (virtualIp) => {
    if (!virtualIp.address.includes(":")) return ipvsAddressMark(virtualIp.address);
    marks ??= new Map(ipv4.virtualIps.map((entry) => [key(entry), ipvsAddressMark(entry.address)]));
    return marks.get(key(virtualIp));
  };
}

/** Returns the desired IPVS services, one per virtual IP and published port, keyed by firewall mark. */
export function renderIpvs(
  plan: FilterPlan,
  markOf: (virtualIp: VirtualIp) => number | undefined = ipvsMarks(plan),
  affinity: IpvsAffinity = "hash",
): Map<number, IpvsService> {
  const defaultScheduling = plan.balance === "increment" ? ROUND_ROBIN : LEAST_CONNECTIONS;
  const services = new Map<number, IpvsService>();
  const add = (
    mark: number,
    entry: { targets: string[]; unready: string[]; hasAffinity: boolean },
    port: number,
  ) => {
    const targets = new Map<string, number>();
    for (const address of entry.unready) targets.set(`${address} ${port}`, 0);
    for (const address of entry.targets) targets.set(`${address} ${port}`, 1);
    services.set(mark, {
      mark,
      ...(entry.hasAffinity ? BY_CLIENT[affinity] : defaultScheduling),
      targets,
    });
  };
  for (const virtualIp of plan.virtualIps) {
    const mark = markOf(virtualIp);
    if (mark !== undefined) add(mark, virtualIp, 0);
  }
  for (const port of plan.ports) add(ipvsPortMark(port), port, port.targetPort);
  return services;
}

/**
 * Returns the IPVS commands that turn `before` into `after`. `removals` delete services; run them only after removing
 * the iptables rules that direct traffic to those services.
 */
export function diffIpvs(
  family: Family,
  before: IpvsServices,
  after: IpvsServices,
): { commands: IpvsCommand[]; removals: IpvsCommand[] } {
  const commands: IpvsCommand[] = [];
  const removals: IpvsCommand[] = [];
  for (const [mark, service] of after) {
    const old = before.get(mark);
    if (old === service) continue;
    const { scheduler, flags, timeoutS, targets } = service;
    const isSameScheduling =
      old?.scheduler === scheduler && old.flags === flags && old.timeoutS === timeoutS;
    if (!isSameScheduling) {
      const kind = old ? "set-service" : "add-service";
      commands.push({ kind, family, mark, scheduler, flags, timeoutS });
    }
    for (const [target, weight] of targets) {
      const oldWeight = old?.targets.get(target);
      if (oldWeight === undefined)
        commands.push({ kind: "add-target", family, mark, target, weight });
      else if (oldWeight !== weight) {
        commands.push({ kind: "set-target", family, mark, target, weight });
      }
    }
    for (const target of old?.targets.keys() ?? []) {
      if (!targets.has(target)) commands.push({ kind: "delete-target", family, mark, target });
    }
  }
  for (const mark of before.keys()) {
    if (!after.has(mark)) removals.push({ kind: "delete-service", family, mark });
  }
  return { commands, removals };
}
