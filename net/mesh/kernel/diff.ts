/**
 * Computes the minimal commands that turn the actual routing state into the desired state, without I/O.
 *
 * Both states map each object's key to its canonical command arguments, so objects are compared as strings. For an
 * incremental update, the last applied state serves as the actual state. For a resync, the actual state is read from
 * the kernel.
 */
import {
  addressLine6,
  neighbourKey6,
  neighbourLine6,
  proxyLine,
  routeLine6,
} from "./ipv6-lines.ts";
import {
  BRIDGE_LINK_LOCAL,
  isBridgeName,
  isMeshAddress6,
  isMeshDevice,
  MESH_DEVICE,
  ROUTE_PROTOCOL,
} from "../plan/names.ts";
import {
  type DeviceState,
  type DeviceSteps,
  diffDevice,
  linkIdentity,
  desiredDevice,
} from "./device.ts";
import { compareLines, countDrift, type DriftKind } from "./drift.ts";
import type { Interface } from "./observe.ts";
import type { MeshPlan, MeshProxy, MeshRoute, MeshSysctl } from "../plan/plan.ts";
import { differenceOf } from "../plan/lists.ts";
import type { ForeignRulesByFamily } from "../plan/vpn-bypass.ts";
import { routeLine, ruleLine } from "./render.ts";

/**
 * All overlay networking state in the kernel except the filter rules. In each map, the key identifies a kernel object,
 * and the value holds the `ip` or `bridge` arguments that create it.
 */
export type RoutingState = DeviceState & {
  routes: Map<string, string>;
  rules: Map<string, string>;
  /** The IPv6 routing state. Absent if IPv6 is not in use. */
  six?: RoutingState6;
  /** The policy routing rules of other software. Set only in a state that was read from the kernel. */
  foreign?: ForeignRulesByFamily;
};
export type RoutingState6 = Record<
  "addresses" | "neighbours" | "routes" | "rules" | "proxies",
  Map<string, string>
>;

export type RoutingSteps = DeviceSteps & {
  /** Commands for `ip -6 -batch`. `ip6` runs before the filter rules change, and `ip6Last` afterwards. */
  ip6: string[];
  ip6Last: string[];
};

/** Converts the desired configuration into a `RoutingState`, for comparison with the kernel. */
export function desiredRouting(plan: MeshPlan): RoutingState {
  const byKey = <T>(items: T[], key: (item: T) => string, line: (item: T) => string) =>
    new Map(items.map((item) => [key(item), line(item)]));
  const { link, neighbours, forwarding } = plan;
  const six = plan.ipv6 && {
    addresses: byKey(plan.ipv6.addresses, addressLine6, addressLine6),
    neighbours: byKey(plan.ipv6.neighbours, neighbourKey6, neighbourLine6),
    routes: byKey(plan.ipv6.routes, routeKey, routeLine6),
    rules: byKey(plan.ipv6.rules, ruleLine, ruleLine),
    proxies: byKey(plan.ipv6.proxies, proxyLine, proxyLine),
  };
  return {
    ...desiredDevice(MESH_DEVICE, { link, addresses: [plan.meshAddress], neighbours, forwarding }),
    routes: byKey(plan.routes, routeKey, routeLine),
    rules: byKey(plan.rules, ruleLine, ruleLine),
    ...(six ? { six } : {}),
  };
}

/**
 * Removes the routes and proxy NDP entries that are the same in `before` and `after`, so that only the differences need
 * to be compared. In a large cluster nearly all entries are unchanged.
 */
export function changedRouting(
  before: MeshPlan,
  after: MeshPlan,
): { plan: MeshPlan; found: RoutingState } {
  // The VXLAN device will be recreated, which removes all its routes, so unchanged routes must be added again too.
  if (linkIdentity(before.link) !== linkIdentity(after.link)) {
    return { plan: after, found: desiredRouting(before) };
  }
  const [oldRoutes, routes] = differenceOf(before.routes, after.routes, isSameRoute);
  const left = { ...before, routes: oldRoutes };
  const plan = { ...after, routes };
  if (before.ipv6 && after.ipv6) {
    const [old6, new6] = differenceOf(before.ipv6.routes, after.ipv6.routes, isSameRoute);
    const [oldProxies, proxies] = differenceOf(
      before.ipv6.proxies,
      after.ipv6.proxies,
      isSameProxy,
    );
    left.ipv6 = { ...before.ipv6, routes: old6, proxies: oldProxies };
    plan.ipv6 = { ...after.ipv6, routes: new6, proxies };
  }
  return { plan, found: desiredRouting(left) };
}

function isSameRoute(a: MeshRoute, b: MeshRoute): boolean {
  return (
    a.destination === b.destination &&
    a.via === b.via &&
    a.table === b.table &&
    a.source === b.source &&
    a.isLocal === b.isLocal &&
    a.device === b.device
  );
}

function isSameProxy(a: MeshProxy, b: MeshProxy): boolean {
  return a.address === b.address && a.bridge === b.bridge;
}

function routeKey(route: { destination: string; table: string }): string {
  return `${route.destination} table ${route.table}`;
}

/**
 * Returns the IPv6 addresses that shoal assigned in this or an earlier run, excluding those that the kernel assigned.
 */
export function observedAddresses6(interfaces: Interface[]): Map<string, string> {
  const isOurs = (device: string, address: string) =>
    isMeshDevice(device)
      ? isMeshAddress6(address)
      : isBridgeName(device) && address === BRIDGE_LINK_LOCAL;
  const lines = interfaces.flatMap(({ name, addresses6 = [] }) =>
    addresses6
      .filter(({ address }) => isOurs(name, address))
      .map(({ address, prefixLength }) => addressLine6({ device: name, address, prefixLength })),
  );
  return new Map(lines.map((line) => [line, line]));
}

/**
 * Returns the commands that turn the actual routing state into the desired state (`plan`). If the VXLAN device is
 * recreated, its routes and neighbours are added again.
 */
export function diffRouting(plan: MeshPlan, actual: RoutingState): RoutingSteps {
  const desired = desiredRouting(plan);
  const steps: RoutingSteps = {
    ip: [],
    bridge: [],
    ipLast: [],
    bridgeLast: [],
    ip6: [],
    ip6Last: [],
    counts: {},
  };
  const isLinkNew = diffDevice({ name: MESH_DEVICE, link: plan.link }, desired, actual, steps);
  const compare = (
    kind: DriftKind,
    want: Map<string, string>,
    have: Map<string, string>,
    put: (line: string) => void,
    remove: (key: string) => void,
  ) => {
    const isUnaffected = !isLinkNew || kind === "rule" || kind === "proxy";
    const changes = compareLines(want, isUnaffected ? have : new Map(), put, remove);
    if (isUnaffected) countDrift(steps.counts, kind, changes);
  };
  compare(
    "route",
    desired.routes,
    actual.routes,
    (line) => steps.ip.push(`route replace ${line}`),
    (key) => steps.ipLast.push(`route del ${key} proto ${ROUTE_PROTOCOL}`),
  );
  compare(
    "rule",
    desired.rules,
    actual.rules,
    (line) => steps.ip.push(`rule add ${line}`),
    (key) => removeRule(steps.ipLast, key),
  );
  if (!desired.six && !actual.six) return steps;
  const want = desired.six ?? emptyState6();
  const have = actual.six ?? emptyState6();
  compare(
    "address",
    want.addresses,
    have.addresses,
    // Skip duplicate address detection, during which the address would be unusable.
    (line) => steps.ip6.push(`addr replace ${line} nodad`),
    (key) => steps.ip6Last.push(`addr del ${key}`),
  );
  compare(
    "neighbour",
    want.neighbours,
    have.neighbours,
    (line) => steps.ip6.push(`neigh replace ${line}`),
    (key) => steps.ip6Last.push(`neigh del ${key}`),
  );
  compare(
    "route",
    want.routes,
    have.routes,
    (line) => steps.ip6.push(`route replace ${line}`),
    (key) => steps.ip6Last.push(`route del ${key} proto ${ROUTE_PROTOCOL}`),
  );
  compare(
    "rule",
    want.rules,
    have.rules,
    (line) => steps.ip6.push(`rule add ${line}`),
    (key) => removeRule(steps.ip6Last, key),
  );
  compare(
    "proxy",
    want.proxies,
    have.proxies,
    (line) => steps.ip6.push(`neigh replace proxy ${line}`),
    (key) => steps.ip6Last.push(`neigh del proxy ${key}`),
  );
  return steps;
}

/** Adds a rule's removal. A VPN bypass rule must go before its route, or packets would take the default route. */
function removeRule(commands: string[], line: string): void {
  if (line.includes(" to ")) commands.unshift(`rule del ${line}`);
  else commands.push(`rule del ${line}`);
}

function emptyState6(): RoutingState6 {
  const empty = () => new Map<string, string>();
  return {
    addresses: empty(),
    neighbours: empty(),
    routes: empty(),
    rules: empty(),
    proxies: empty(),
  };
}

/**
 * Returns the sysctls that need writing, as `key=value`. A key that is missing from `actual` does not exist in this
 * kernel and is skipped.
 */
export function diffSysctls(
  desired: MeshSysctl[],
  actual: Map<string, number>,
): { line: string; device: string | undefined }[] {
  return desired
    .filter(({ key, value, isMinimum, from }) => {
      const current = actual.get(key);
      if (current === undefined || (from !== undefined && current !== from)) return false;
      return isMinimum ? current < value : current !== value;
    })
    .map(({ key, value, device }) => ({ line: `${key}=${value}`, device }));
}
