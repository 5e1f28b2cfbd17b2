/** Combines the cluster state with the nodes' reports, for `shoal ingress ls`, `shoal deploy` and `shoal why`. */
import type { UnixMs } from "../../../../core/ids.ts";
import { routeName } from "../../../../core/ingress/labels.ts";
import { missingUsersProblem } from "../../../../core/ingress/rules.ts";
import { coversHost } from "../../../../core/objects/ingress.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { listText } from "../../../../core/text.ts";
import { servedCertificates } from "../certificates/distributor.ts";
import { settingsDigestOf, stillApplies } from "../certificates/plan.ts";
import {
  pauseProblem,
  proxyInfos,
  proxyProblems,
  type ProxyReport,
  stillServing,
} from "./proxy-status.ts";
import { stillServingProblem } from "./problems.ts";
import { routeInfos } from "./route-status.ts";
import { settingsInfo } from "./settings.ts";
import type { IngressStatus, ProxyInfo, RouteInfo } from "../../../specs/ingress.ts";

export type StatusInput = {
  /** The services whose routes are listed. */
  services: readonly Service[];
  /** Undefined if the nodes were not asked. The status then says nothing about the proxies. */
  reports: readonly ProxyReport[] | undefined;
  isScoped: boolean;
  nowMs: UnixMs;
};

export function ingressStatus(view: ClusterView, input: StatusInput): IngressStatus {
  const { services, reports, isScoped, nowMs } = input;
  const settings = view.cluster()?.ingress;
  const routes = routeInfos(view, services, nowMs);
  if (!settings) {
    const problem = 'Ingress is disabled, so no route is served: run "shoal ingress enable"';
    const StillServing = stillServing(view);
    const status = { Enabled: false, Proxies: [], Routes: routes, Problems: [problem] };
    if (StillServing.length === 0) return status;
    return { ...status, StillServing, Problems: [stillServingProblem(StillServing)] };
  }
  const paused = reports && !isScoped ? pauseProblem(view) : undefined;
  const proxies = reports ? proxyInfos(view, reports) : [];
  const Proxies = isScoped ? proxies.map(withoutDetails) : proxies;
  const account = isScoped ? undefined : unregisteredAccount(view, nowMs);
  return {
    Enabled: true,
    ...(isScoped ? {} : { Settings: settingsInfo(settings) }),
    ...(account && { UnregisteredAccount: account }),
    Proxies,
    Routes: withDelivery(
      withUsers(routes, reports ?? [], proxies),
      unloadedNames(view, reports ?? [], nowMs),
    ),
    ...(paused && { IsUpdatePaused: true }),
    Problems: [...(reports ? proxyProblems(Proxies) : []), ...(paused ? [paused] : [])],
  };
}

function unregisteredAccount(
  view: ClusterView,
  nowMs: UnixMs,
): IngressStatus["UnregisteredAccount"] {
  const { ingress: { acme } = {}, acmeAccount: { registration, failure } = {} } =
    view.cluster() ?? {};
  if (!acme || registration?.settingsDigest === settingsDigestOf(acme)) return undefined;
  if (!failure || !stillApplies(failure, acme, nowMs)) return {};
  const Problem = `No certificate can be ordered: ${failure.message}`;
  return { Problem, ...(failure.isRefused && { IsRefused: true }) };
}

/** A node's report can name the routes, certificates and containers of any stack. */
function withoutDetails({ Problem, ...proxy }: ProxyInfo): ProxyInfo {
  if (Problem === undefined || proxy.State === "serving") return proxy;
  return { ...proxy, Problem: proxy.State === "failed" ? "ask an admin for the reason" : Problem };
}

function withUsers(
  routes: RouteInfo[],
  reports: readonly ProxyReport[],
  proxies: readonly ProxyInfo[],
): RouteInfo[] {
  const nameOf = new Map(proxies.map((it) => [it.NodeID, it.Hostname]));
  const lacking = new Map<string, string[]>();
  for (const { nodeId, routesWithoutUsers = [] } of reports)
    for (const name of routesWithoutUsers)
      lacking.getOrInsert(name, []).push(nameOf.get(nodeId) ?? nodeId);
  return routes.map((route) => {
    const name = routeName({ host: route.Host, path: route.Path });
    const nodes = route.IsActive && lacking.get(name);
    if (!nodes) return route;
    return {
      ...route,
      Problems: [...route.Problems, missingUsersProblem(name, listText(nodes.sort(), 5))],
    };
  });
}

/** Returns the names of the stored certificates that a serving proxy has not loaded yet. */
function unloadedNames(
  view: ClusterView,
  reports: readonly ProxyReport[],
  nowMs: UnixMs,
): string[] {
  const loaded = reports
    .filter(({ isServing }) => isServing)
    .map((one) => new Set(one.certificateIds));
  if (loaded.length === 0) return [];
  return [...servedCertificates(view.certificates(), nowMs)]
    .filter(([id]) => loaded.some((ids) => !ids.has(id)))
    .flatMap(([, { names }]) => names);
}

/** A certificate counts as valid only once it works through every proxy. */
function withDelivery(routes: RouteInfo[], unloaded: readonly string[]): RouteInfo[] {
  return routes.map((route) => {
    const { Certificate, Host, Problems } = route;
    if (Certificate?.State !== "valid" || !unloaded.some((name) => coversHost(name, Host)))
      return route;
    const Message = `The certificate for ${Host} has not reached every proxy yet`;
    return {
      ...route,
      Certificate: { ...Certificate, State: "pending", Message },
      Problems: [...Problems, Message],
    };
  });
}
