/** Validates a service's HTTP routes and ingress ports, and protects the service that runs the ingress proxy. */
import { labelSecretProblem } from "../../../core/objects/label-secrets.ts";
import { isLiveProxyTask } from "../../../core/certificates/proxy-tasks.ts";
import { invalid } from "../../../core/errors.ts";
import {
  declaredRoutes,
  hasRouteLabels,
  ROUTE_LABELS,
  routeName,
} from "../../../core/ingress/labels.ts";
import {
  barredFromFormerPorts,
  firstPageOf,
  prefixOf,
  servesPages,
} from "../../../core/ingress/former-pages.ts";
import { createRouteTable, ownerOf } from "../../../core/ingress/ownership.ts";
import { targetKey } from "../../../core/ingress/ports.ts";
import { mistypedRange } from "../../../core/ingress/ranges.ts";
import { isPrefixOf, isProtected } from "../../../core/ingress/rules.ts";
import { isAuthLabel, PROXY_LABEL, type Route } from "../../../core/objects/ingress.ts";
import { isOverlay } from "../../../core/objects/network.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { isOutdated } from "../../../core/placement/task-dirty.ts";
import {
  INGRESS_LEVEL,
  nodeLevel,
  requireLevel,
  ROUTE_RULES_LEVEL,
} from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import type { Vault } from "../../platform/sealing/vault.ts";
import { nodeName } from "../request/lookup.ts";
import { controlError } from "../request/problem.ts";
import { readRouteUsers } from "./route-users.ts";

const EXPOSED_MAX = 10;

/** Swarm's message, followed by the remedy. */
const NO_INGRESS =
  "service needs ingress network, but no ingress network is present: create it with docker network create --driver overlay --ingress ingress";

function refuseIf(problem: string | undefined): void {
  if (problem !== undefined) throw controlError("invalid-argument", problem);
}

/**
 * Checks the labels, and that no other stack holds their hostnames. Conflicts within the stack are checked separately,
 * because one deployment may move a route between services.
 */
export function validateRoutes(view: ClusterView, spec: ServiceSpec, before?: Service): void {
  if (!hasRouteLabels(spec.Labels)) return;
  const { routes, problems } = declaredRoutes(spec);
  refuseIf(problems[0]);
  const rangesOf = (all: readonly Route[] = []) => all.flatMap(({ rules }) => rules?.allow ?? []);
  const mistyped = mistypedRange(rangesOf(routes), rangesOf(before?.routing?.routes));
  refuseIf(mistyped && `the allowed range ${mistyped}`);
  requireLevel(view, INGRESS_LEVEL, `label ${ROUTE_LABELS.host}`);
  if (routes.some(({ rules }) => rules)) requireLevel(view, ROUTE_RULES_LEVEL, "rules on routes");
  refuseIf(labelSecretProblem(view, spec, Object.keys(spec.Labels ?? {}).filter(isAuthLabel)));
  const plain = routes.find(({ rules, tls }) => rules?.auth !== undefined && tls === "off");
  if (plain && !view.cluster()?.ingress?.trustedProxies)
    refuseIf(
      `route ${routeName(plain)}: basic authentication needs HTTPS: remove tls=off, or name the proxy that ends TLS with "shoal ingress enable --trusted-proxy"`,
    );
  refuseIf(networkProblem(view, spec));
  const others = view.services().filter((other) => ownerOf(other.spec) !== ownerOf(spec));
  refuseIf(newConflict(others, spec, before));
}

function usersProblem(view: ClusterView, vault: Pick<Vault, "open">, spec: ServiceSpec) {
  return readRouteUsers(view, vault, spec)
    .map(({ users }) => users)
    .find((it) => typeof it === "string");
}

/** Checks the routes' users, and that no other service of the same stack holds one of the routes. */
export function validateRoutesInStack(
  view: ClusterView,
  vault: Pick<Vault, "open">,
  spec: ServiceSpec,
  before?: Service,
): void {
  if (!hasRouteLabels(spec.Labels)) return;
  refuseIf(usersProblem(view, vault, spec));
  const others = view.services().filter((other) => ownerOf(other.spec) === ownerOf(spec));
  refuseIf(newConflict(others, spec, before));
}

/** Checks the routes' users, and that no two services of a planned stack declare the same route. */
export function validateStackRoutes(
  view: ClusterView,
  vault: Pick<Vault, "open">,
  stack: string,
): void {
  const table = createRouteTable();
  for (const { spec } of view.services()) {
    if (ownerOf(spec) !== stack) continue;
    const problem = usersProblem(view, vault, spec);
    if (problem) throw invalid(`service ${spec.Name}: ${problem}`);
    for (const route of declaredRoutes(spec).routes) {
      const conflict = table.conflict(spec, route);
      if (conflict) throw invalid(`service ${spec.Name}: ${conflict}`);
      table.add(spec, route);
    }
  }
}

/** Routes that the service already declares are accepted, so that a service that waits for one can still be scaled. */
function newConflict(
  others: readonly Service[],
  spec: ServiceSpec,
  before: Service | undefined,
): string | undefined {
  const isSameOwner = before !== undefined && ownerOf(before.spec) === ownerOf(spec);
  const known = new Set(isSameOwner ? declaredRoutes(before.spec).routes.map(routeName) : []);
  const added = declaredRoutes(spec).routes.filter((route) => !known.has(routeName(route)));
  if (added.length === 0) return undefined;
  const table = createRouteTable();
  for (const other of others) {
    if (other.id === before?.id || !other.routing) continue;
    // A route that only keeps a former protection gives way.
    const declared = new Set(declaredRoutes(other.spec).routes.map(routeName));
    for (const route of [...other.routing.routes, ...(other.routing.awaited ?? [])])
      if (declared.has(routeName(route))) table.add(other.spec, route);
  }
  return added.map((route) => table.conflict(spec, route)).find((text) => text !== undefined);
}

function networkProblem(view: ClusterView, { TaskTemplate }: ServiceSpec): string | undefined {
  const subject = `label ${ROUTE_LABELS.host}`;
  if (TaskTemplate.PluginSpec) return `${subject}: a plugin service cannot have routes`;
  const networks = (TaskTemplate.Networks ?? []).flatMap(
    ({ Target }) => view.network(Target) ?? [],
  );
  const exclusive =
    TaskTemplate.ContainerSpec.EngineOptions?.NetworkMode ??
    networks.find(({ predefined, spec }) => predefined && spec.Driver !== "bridge")?.spec.Name;
  if (exclusive !== undefined) {
    return `${subject}: the proxy cannot reach tasks on network "${exclusive}": use an overlay network`;
  }
  return isReachable(view, TaskTemplate)
    ? undefined
    : `${subject}: the cluster has no ingress network: attach the service to an overlay network that is not internal`;
}

/** Returns true if the routing mesh and the proxy have a network on which to reach the tasks. */
function isReachable(view: ClusterView, { Networks = [] }: ServiceSpec["TaskTemplate"]): boolean {
  const own = Networks.flatMap(({ Target }) => view.network(Target) ?? []);
  return (
    own.some((network) => isOverlay(network) && !network.spec.Internal) ||
    view.networks().some(({ spec }) => spec.Ingress)
  );
}

/** Returns the published ports that cannot work, because the cluster has no ingress network. */
function strandedPorts(view: ClusterView, spec: ServiceSpec | undefined): string[] {
  const ports = (spec?.EndpointSpec?.Ports ?? []).filter((port) => port.PublishMode !== "host");
  if (!spec || ports.length === 0 || isReachable(view, spec.TaskTemplate)) return [];
  return ports.map((it) => `${it.PublishedPort ?? 0}:${it.TargetPort}/${it.Protocol ?? "tcp"}`);
}

/** Rejects a port that could not work. One that the service already has is accepted, so that it can still be scaled. */
export function validateIngressPorts(view: ClusterView, spec: ServiceSpec, before?: Service): void {
  const known = strandedPorts(view, before?.spec);
  if (strandedPorts(view, spec).some((port) => !known.includes(port)))
    throw controlError("failed-precondition", NO_INGRESS);
}

export function ingressWarning(view: ClusterView, spec: ServiceSpec): string | undefined {
  if (strandedPorts(view, spec).length === 0) return undefined;
  return `the published ports have no effect: ${NO_INGRESS}, then update the service`;
}

export function routeWarning(view: ClusterView, spec: ServiceSpec): string | undefined {
  if (view.cluster()?.ingress || !hasRouteLabels(spec.Labels)) return undefined;
  return `label ${ROUTE_LABELS.host} has no effect until an admin runs "shoal ingress enable"`;
}

/** Names the proxies that cannot serve or do not get the service's rules, and the ways around its protected routes. */
export function ruleWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  const { routes } = declaredRoutes(spec);
  const service = view.serviceByName(spec.Name);
  const held = service?.routing?.routes ?? [];
  const targets = new Map(held.map((it) => [routeName(it), targetKey(it)]));
  const opened = service ? openedPorts(view, { ...service, spec, specVersion: -1 }, routes) : [];
  const hasRules = routes.some(({ rules }) => rules);
  const isMoved = routes.some(
    (it) => (targets.get(routeName(it)) ?? targetKey(it)) !== targetKey(it),
  );
  if (!hasRules && !isMoved && opened.length === 0) return [];
  const old = view
    .nodes()
    .filter(
      (it) => nodeLevel(it) < ROUTE_RULES_LEVEL && view.tasksByNode(it.id).some(isLiveProxyTask),
    )
    .map(nodeName);
  const away = (view.cluster()?.staleProxies ?? [])
    .flatMap(({ nodeIds }) => nodeIds.flatMap((id) => view.node(id) ?? []))
    .map(nodeName);
  const names = new Set(routes.map(routeName));
  const open = routes.filter((it) => !isProtected(it) && !it.rules?.redirectTo);
  const bypassOf = (route: Route) => {
    const { port } = route;
    const published = spec.EndpointSpec?.Ports?.find(({ TargetPort }) => TargetPort === port);
    if (published) return `its published port ${published.PublishedPort || `for ${port}`}`;
    const path = firstPageOf(route);
    for (const it of open.filter((other) => other.port === port)) {
      if (firstPageOf(it) !== "/" && !isPrefixOf(path, firstPageOf(it))) continue;
      const name = routeName({ host: it.host + prefixOf(it), path });
      if (name === routeName(it) || !names.has(name)) return name;
    }
    return undefined;
  };
  const remedyFor = (route: Route) => {
    const { host, port, path } = route;
    const [above] = open
      .filter((it) => it.host === host && it.port === port && isPrefixOf(path, it.path))
      .sort((a, b) => b.path.length - a.path.length);
    return above && prefixOf(above) && prefixOf(above) !== prefixOf(route)
      ? `to protect the pages of ${routeName(above)} below it, set its strip-prefix to ${prefixOf(above)}`
      : "protect or remove that too";
  };
  const exposed = routes
    .values()
    .filter((it) => isProtected(it) && bypassOf(it))
    .take(EXPOSED_MAX);
  const barred = [...barredFromFormerPorts(held, routes)].map(routeName);
  return [
    opened.length > 0 &&
      `${listText(opened, 5)} will be open at once on a port that only protected routes have led to, because no task is replaced: check that its pages may be public`,
    old.length > 0 &&
      isMoved &&
      `the proxies on ${old.join(", ")} can lose requests while a route's port or protocol changes, or send them to the wrong version's port: upgrade shoal there first`,
    old.length > 0 &&
      hasRules &&
      `the proxies on ${old.join(", ")} are too old for rules, and answer these routes with 503: upgrade shoal there`,
    away.length > 0 &&
      routes.some(isProtected) &&
      `${listText(away, 5)} may still serve its routes without the latest protection: bring its agent, engine and proxy back, or take that host out of DNS and the load balancer and remove its node`,
    barred.length > 0 &&
      `requests for ${listText(barred, 5)} can fail during the update, because another route protects the former port: to avoid that, move both routes to unused ports`,
    ...exposed.map(
      (it) =>
        `route ${routeName(it)} is protected, but the same tasks are open at ${bypassOf(it)}: ${remedyFor(it)}`,
    ),
  ].filter((text) => typeof text === "string");
}

/** Returns the open routes that lead to a port of protected ones. A route that drops its own protection says so. */
function openedPorts(view: ClusterView, service: Service, routes: readonly Route[]): string[] {
  const held = service.routing?.routes ?? [];
  const isReplaced = (task: Task) => shouldRun(task) && isOutdated(service, task);
  if (!held.some(isProtected) || view.tasksByService(service.id).some(isReplaced)) return [];
  const isOpen = (it: Route) => servesPages(it) && !isProtected(it);
  const portsOf = (all: Route[]) => new Set(all.map(({ port }) => port));
  const closed = portsOf(held.filter(isProtected)).difference(portsOf(held.filter(isOpen)));
  // A renamed service has declared routes that its former self still holds.
  const declared = declaredRoutes(view.service(service.id)?.spec ?? {}).routes;
  const ports = new Map([...declared, ...held].map((it) => [routeName(it), it.port]));
  return routes
    .filter((it) => isOpen(it) && closed.has(it.port) && ports.get(routeName(it)) !== it.port)
    .map(routeName);
}

/** @throws {ClusterError} if the service runs the ingress proxy, whose spec follows from the ingress settings. */
export function rejectProxyChange({ Name, Labels }: ServiceSpec): void {
  if (Labels?.[PROXY_LABEL] === undefined) return;
  throw invalid(
    `Service ${Name} is managed by shoal: change or restart it with "shoal ingress enable", or remove it with "shoal ingress disable"`,
  );
}
