/**
 * Parses the output of `ip`, `bridge` and `sysctl` into the same canonical form that `diff.ts` uses for the desired
 * state. An object with unexpected fields gets a value that never equals a desired object, so the comparison replaces
 * it.
 */
import {
  ENCRYPTED_DEVICE,
  isBridgeName,
  isMeshDevice,
  MARK_NODE_MASK,
  MARK_RETURN,
  MESH_DEVICE,
  RETURN_MASK,
  RULE_CLOSE_PRIORITY,
  RULE_ENCRYPTED_CLOSE_PRIORITY,
  RULE_ENCRYPTED_PRIORITY,
  RULE_FIRST_PRIORITY,
  RULE_OVERLAY_PRIORITY,
  RULE_RESERVED_PRIORITY_MAX,
} from "../plan/names.ts";
import { neighbourKey6, neighbourLine6, proxyLine, routeLine6 } from "./ipv6-lines.ts";
import { bypassRule } from "../plan/node-plan.ts";
import { hostBlock } from "../plan/addresses.ts";
import type { MeshRoute } from "../plan/plan.ts";
import type { ForeignRules, RejectRule } from "../plan/vpn-bypass.ts";
import { fdbLine, neighbourLine, routeLine, ruleLine } from "./render.ts";

export type Interface = {
  name: string;
  index: number;
  mac: string;
  mtu: number;
  isUp: boolean;
  master?: string;
  alias?: string;
  hairpin?: boolean;
  /** True for a veth whose peer is in another network namespace. */
  hasRemotePeer?: true;
  /** Set for bridges only. True if the bridge is configured to pass bridged traffic through netfilter. */
  isFiltered?: boolean;
  vxlan?: { id: number; local: string; port: number; isLearning: boolean };
  addresses: { address: string; prefixLength: number }[];
  /** Absent if the interface has no IPv6 address. */
  addresses6?: { address: string; prefixLength: number; isAdvertised: boolean }[];
};

// The parts of iproute2's JSON output that are used. Any field may be missing in another version.
type LinkJson = {
  ifname?: string;
  ifindex?: number;
  address?: string;
  mtu?: number;
  flags?: string[];
  master?: string;
  ifalias?: string;
  link_netnsid?: number;
  linkinfo?: {
    info_kind?: string;
    info_data?: {
      id?: number;
      local?: string;
      port?: number;
      learning?: boolean;
      nf_call_iptables?: number;
      nf_call_ip6tables?: number;
    };
    info_slave_data?: { hairpin?: boolean };
  };
  addr_info?: {
    family?: string;
    local?: string;
    prefixlen?: number;
    dynamic?: boolean;
  }[];
};
type NeighbourJson = { dst?: string; lladdr?: string; dev?: string; state?: string[] };
type RouteJson = {
  type?: string;
  dst?: string;
  gateway?: string;
  dev?: string;
  table?: string;
  scope?: string;
  prefsrc?: string;
  flags?: string[];
};
type RuleJson = {
  priority?: number;
  fwmark?: string;
  fwmask?: string;
  goto?: number;
  table?: string;
  iif?: string;
  /** The rule's source selector, which is `all` if the rule matches any source. */
  src?: string;
  dst?: string;
  dstlen?: number;
  /** Set for rules that reject packets: `prohibit`, `blackhole` or `unreachable`. */
  action?: string;
  /** Present if the rule's selectors are inverted. */
  not?: null;
};
/** The fields that shoal's rules can have in `ip -j rule` output. Source: iproute2, ip/iprule.c. */
const RULE_FIELDS: ReadonlySet<string> = new Set(
  "priority src fwmark fwmask iif iif_detached table goto unresolved protocol".split(" "),
);

/** Parses a JSON list. Some iproute2 versions print nothing for an empty list. */
function parseList<T>(text: string): T[] {
  if (text.trim() === "") return [];
  const value: unknown = JSON.parse(text);
  // The cast is safe because all fields of the element types are optional.
  return Array.isArray(value) ? (value as T[]) : [];
}

/** Parses the output of `ip -j -d addr show`. */
export function parseInterfaces(text: string): Interface[] {
  return parseList<LinkJson>(text).map((link) => {
    const { info_kind: kind, info_data: data, info_slave_data: slave } = link.linkinfo ?? {};
    return {
      name: link.ifname ?? "",
      index: link.ifindex ?? 0,
      mac: link.address ?? "",
      mtu: link.mtu ?? 0,
      isUp: link.flags?.includes("UP") ?? false,
      ...(link.master === undefined ? {} : { master: link.master }),
      ...(link.ifalias === undefined ? {} : { alias: link.ifalias }),
      ...(slave?.hairpin === undefined ? {} : { hairpin: slave.hairpin }),
      ...(kind === "veth" && link.link_netnsid !== undefined ? { hasRemotePeer: true } : {}),
      ...(kind === "bridge"
        ? { isFiltered: data?.nf_call_iptables === 1 && data.nf_call_ip6tables === 1 }
        : {}),
      ...(kind === "vxlan"
        ? {
            vxlan: {
              id: data?.id ?? 0,
              local: data?.local ?? "",
              port: data?.port ?? 0,
              isLearning: data?.learning ?? true,
            },
          }
        : {}),
      addresses: (link.addr_info ?? [])
        .filter((info) => info.family === "inet")
        .map((info) => ({ address: info.local ?? "", prefixLength: info.prefixlen ?? 0 })),
      ...addresses6Part(link),
    };
  });
}

function addresses6Part(link: LinkJson): Pick<Interface, "addresses6"> {
  const addresses6 = (link.addr_info ?? [])
    .filter((info) => info.family === "inet6")
    .map(({ local = "", prefixlen = 0, dynamic = false }) => ({
      address: local,
      prefixLength: prefixlen,
      isAdvertised: dynamic,
    }));
  return addresses6.length > 0 ? { addresses6 } : {};
}

/** Returns the ports on shoal's bridges that have hairpin mode off. */
export function portsWithoutHairpin(interfaces: Interface[]): Interface[] {
  return interfaces
    .filter((port) => port.master !== undefined && isBridgeName(port.master))
    .filter((port) => port.hairpin === false);
}

/** Parses `ip -j -4 neigh show dev shmesh` into the permanent entries, by address. */
export function parseNeighbours(text: string, device = MESH_DEVICE): Map<string, string> {
  const lines = new Map<string, string>();
  for (const entry of parseList<NeighbourJson>(text)) {
    if (!entry.dst || !entry.lladdr || !entry.state?.includes("PERMANENT")) continue;
    lines.set(entry.dst, neighbourLine({ address: entry.dst, mac: entry.lladdr }, device));
  }
  return lines;
}

/** Parses `ip -j -6 neigh show nud permanent` into the entries on shoal's VXLAN devices, by address and device. */
export function parseNeighbours6(text: string): Map<string, string> {
  const lines = new Map<string, string>();
  for (const { dst, lladdr, dev } of parseList<NeighbourJson>(text)) {
    if (dst === undefined || lladdr === undefined || dev === undefined) continue;
    if (!isMeshDevice(dev)) continue;
    const neighbour = { address: dst, mac: lladdr, device: dev };
    lines.set(neighbourKey6(neighbour), neighbourLine6(neighbour));
  }
  return lines;
}

/** Parses `bridge -j fdb show dev shmesh` into the entries that have a destination, by MAC address. */
export function parseForwarding(text: string, device = MESH_DEVICE): Map<string, string> {
  const lines = new Map<string, string>();
  for (const entry of parseList<{ mac?: string; dst?: string; state?: string }>(text)) {
    if (!entry.mac || !entry.dst) continue;
    lines.set(
      entry.mac,
      entry.state === "permanent"
        ? fdbLine({ mac: entry.mac, address: entry.dst }, device)
        : "other",
    );
  }
  return lines;
}

/** Parses `ip -j -4 route show table all proto 117` into routes, by destination and table. */
export function parseRoutes(text: string): Map<string, string> {
  const lines = new Map<string, string>();
  for (const entry of parseList<RouteJson>(text)) {
    const { dst } = entry;
    if (dst === undefined) continue;
    const destination = dst === "default" || dst.includes("/") ? dst : `${dst}/32`;
    const table = entry.table ?? "main";
    const route: MeshRoute = { destination, table };
    if (entry.gateway !== undefined) route.via = entry.gateway;
    if (entry.prefsrc !== undefined) route.source = entry.prefsrc;
    if (entry.type === "local") route.isLocal = true;
    const scope = route.isLocal ? "host" : "link";
    const isOnlink = entry.flags?.includes("onlink") ?? false;
    if (entry.dev === ENCRYPTED_DEVICE) route.device = ENCRYPTED_DEVICE;
    const isOurs = entry.dev !== undefined && isMeshDevice(entry.dev);
    const isUnmodified = isOurs && (route.via === undefined ? entry.scope === scope : isOnlink);
    lines.set(`${destination} table ${table}`, isUnmodified ? routeLine(route) : "other");
  }
  return lines;
}

/** Parses `ip -j -6 route show table all proto 117` into routes, by destination and table. */
export function parseRoutes6(text: string): Map<string, string> {
  const lines = new Map<string, string>();
  for (const { dst, table = "main", gateway, prefsrc, type, dev, flags } of parseList<RouteJson>(
    text,
  )) {
    if (dst === undefined) continue;
    const destination = dst === "default" || dst.includes("/") ? dst : `${dst}/128`;
    const route: MeshRoute = { destination, table };
    if (gateway !== undefined) route.via = gateway;
    if (prefsrc !== undefined) route.source = prefsrc;
    if (type === "local") route.isLocal = true;
    if (dev === ENCRYPTED_DEVICE) route.device = dev;
    const isOurs = dev !== undefined && isMeshDevice(dev);
    const isUnmodified = isOurs && (gateway === undefined || flags?.includes("onlink"));
    lines.set(`${destination} table ${table}`, isUnmodified ? routeLine6(route) : "other");
  }
  return lines;
}

/** Parses `ip -j -6 neigh show proxy` into the proxy entries on shoal's bridges. */
export function parseProxies(text: string): Map<string, string> {
  const lines = new Map<string, string>();
  for (const { dst, dev } of parseList<{ dst?: string; dev?: string }>(text)) {
    if (dst === undefined || dev === undefined || !isBridgeName(dev)) continue;
    const line = proxyLine({ address: dst, bridge: dev });
    lines.set(line, line);
  }
  return lines;
}

/** Parses `ip -j rule` into shoal's policy routing rules. */
export function parseRules(text: string): Map<string, string> {
  const lines = new Map<string, string>();
  for (const entry of parseList<RuleJson>(text)) {
    const { priority, src = "all", fwmark, iif, dst, dstlen, goto } = entry;
    if (priority !== undefined && dst !== undefined && goto === RULE_OVERLAY_PRIORITY) {
      const to = dstlen === undefined ? hostBlock(dst) : `${dst}/${dstlen}`;
      const line = ruleLine({ priority, to, goto });
      lines.set(line, line);
    }
    const isPlain = src === "all" && Object.keys(entry).every((name) => RULE_FIELDS.has(name));
    // Skip rules with selectors that shoal never uses. They belong to other software, even if their priority is in
    // shoal's range.
    if (priority === undefined || !isPlain || (fwmark ?? iif) === undefined) continue;
    const line = lineOfRule({ ...entry, priority });
    const isOurs = isOurPriority(priority) && hasOurSelector(entry);
    if (isOurs || line === ruleLine({ ...bypassRule, priority })) lines.set(line, line);
  }
  return lines;
}

/**
 * Parses `ip -j rule` into the position of other software's rules that could route overlay traffic. Returns undefined
 * if there are none.
 */
export function parseForeignRules(text: string): ForeignRules | undefined {
  const rules = parseList<RuleJson>(text);
  const isLocal = ({ table }: RuleJson) => table === "local" || table === "255";
  const lookups = rules.flatMap((rule) => {
    const { priority = 0, table } = rule;
    const isAhead = priority > RULE_RESERVED_PRIORITY_MAX && priority < RULE_FIRST_PRIORITY;
    return isAhead && table !== undefined && !isLocal(rule) ? [priority] : [];
  });
  if (lookups.length === 0) return undefined;
  return { lookups, rejects: parseRejectRules(text), local: rules.find(isLocal)?.priority ?? 0 };
}

/**
 * Parses `ip -j rule` into the reject rules that a jump to shoal's rules could skip. Only the destination selector is
 * kept, because overlay traffic can have any source, mark, device or port.
 */
export function parseRejectRules(text: string): RejectRule[] {
  return parseList<RuleJson>(text).flatMap(({ priority = 0, action, not, dst, dstlen }) => {
    if (action === undefined || priority >= RULE_OVERLAY_PRIORITY) return [];
    if (dst === undefined || not !== undefined) return [{ priority }];
    return [{ priority, to: dstlen === undefined ? dst : `${dst}/${dstlen}` }];
  });
}

function lineOfRule(entry: RuleJson & { priority: number }): string {
  const { priority, iif: from, goto } = entry;
  const table = Number(entry.table);
  if (from !== undefined) {
    return ruleLine(goto === undefined ? { priority, from, table } : { priority, from, goto });
  }
  const base = {
    priority,
    mark: Number(entry.fwmark ?? 0),
    mask: Number(entry.fwmask ?? 0xffffffff),
  };
  return ruleLine(goto === undefined ? { ...base, table } : { ...base, goto });
}

/**
 * The fwmark masks that identify shoal's policy routing rules. MARK_NODE_MASK was used only by version 0.1.0. It is
 * listed so that an upgrade replaces that version's rules.
 */
const RULE_MASKS: readonly number[] = [MARK_RETURN, RETURN_MASK, MARK_NODE_MASK];

/**
 * Returns true if the policy routing rule selects by one of shoal's fwmark masks or bridges. The priority alone does
 * not prove ownership, because any program may add a rule in shoal's priority range.
 */
function hasOurSelector({ iif, fwmask }: RuleJson): boolean {
  return iif === undefined ? RULE_MASKS.includes(Number(fwmask)) : isBridgeName(iif);
}

function isOurPriority(priority: number): boolean {
  return (
    (priority >= RULE_FIRST_PRIORITY && priority <= RULE_CLOSE_PRIORITY) ||
    (priority >= RULE_ENCRYPTED_PRIORITY && priority <= RULE_ENCRYPTED_CLOSE_PRIORITY)
  );
}

/** Parses the output of `sysctl -e KEY…`. */
export function parseSysctls(text: string): Map<string, number> {
  const values = new Map<string, number>();
  for (const line of text.split("\n")) {
    const [key, value] = line.split(" = ");
    if (key !== undefined && value !== undefined) values.set(key.trim(), Number(value));
  }
  return values;
}
