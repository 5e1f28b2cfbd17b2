/** Describes the HTTP routes of services, with the reasons why a route does not work. No I/O. */
import { STATUS_TEXTS } from "../../../../core/frozen.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { readCertificateStatuses } from "../../../../core/ingress/certificate-status.ts";
import { declaredRoutes, ROUTE_LABELS, routeName } from "../../../../core/ingress/labels.ts";
import type { IngressSettings, Route, RouteRules } from "../../../../core/objects/ingress.ts";
import { servesPages } from "../../../../core/ingress/former-pages.ts";
import { isListening, lookupByRoute, targetKey } from "../../../../core/ingress/ports.ts";
import { isProtected } from "../../../../core/ingress/rules.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { servicesOfStack } from "../../../../core/placement/copy-jobs.ts";
import {
  declaredTargetsOf,
  faultOf,
  followsRoutes,
  isReady,
} from "../../../../core/placement/route-health.ts";
import { isOutdated } from "../../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { RouteInfo } from "../../../specs/ingress.ts";

export function routeInfos(
  view: ClusterView,
  services: readonly Service[],
  nowMs: UnixMs,
): RouteInfo[] {
  const routed = services.filter(({ routing }) => routing !== undefined);
  if (routed.length === 0) return [];
  const certificateOf = readCertificateStatuses(view, nowMs);
  const settings = view.cluster()?.ingress;
  const holders = view
    .services()
    .filter(({ routing }) => routing?.former?.some((it) => it.isNeeded));
  const holdersIn = (owner: string) =>
    holders.flatMap(({ routing, spec }) => (routing?.owner === owner ? spec.Name : [])).join(", ");
  const keepers = keepersIn(view);
  const byStack = new Map<string, Map<string, Service>>();
  const holderOf = (owner: string, route: Route) =>
    byStack.getOrInsertComputed(owner, () => servicesByRoute(view, owner)).get(routeName(route));
  const heldFor = new Map(
    holders.flatMap(
      ({ protection, spec }) => protection?.held?.map((it) => [routeName(it), spec.Name]) ?? [],
    ),
  );
  return routed
    .flatMap((service) => {
      const { id, spec, routing } = service;
      const { owner = "", routes = [], problems = [] } = routing ?? {};
      const held = new Map(routes.map((route) => [routeName(route), route]));
      const declared = new Map(declaredRoutes(spec).routes.map((it) => [routeName(it), it]));
      const keeperOf = (route: Route) => keepers.get(`${owner} ${routeName(route)}`);
      const dropped = routes.filter(
        (it) => isProtected(it) && !declared.has(routeName(it)) && !keeperOf(it),
      );
      const ready = view.tasksByService(id).filter((task) => isReady(view, task));
      // The former version need not have a new port.
      const current = ready.filter((task) => !isOutdated(service, task));
      const tasksOf = lookupByRoute(service.routing?.skipped, (it) => servingTasks(ready, it));
      return [...declared.values(), ...dropped].map((route): RouteInfo => {
        const live = held.get(routeName(route)) ?? route;
        const serving = tasksOf(live) ?? ready;
        const isOpening =
          isProtected(live) && (!isProtected(route) || !declared.has(routeName(route)));
        const needer = heldFor.get(routeName(route));
        // A route that is declared already cannot be added.
        const remedy = declared.has(routeName(route))
          ? "protect it with a label, and then remove that label"
          : `add a route for it to ${needer}`;
        const end = needer
          ? `until shoal deploys ${needer} again, because its present version has had that protection. To open it sooner, ${remedy}`
          : Object.hasOwn(routing?.keptUntilMs ?? {}, routeName(route))
            ? "for up to a minute, unless another service takes it"
            : routing?.hasFormerPort &&
              `until the former tasks of ${holdersIn(owner)} have stopped`;
        const keeper = keeperOf(route);
        const IsActive = held.has(routeName(route)) || keeper !== undefined;
        const status = IsActive && route.tls !== "off" && certificateOf(route.host, owner);
        const isFine = !status || (status.state === "valid" && !status.needsAttention);
        return {
          URL: urlOf(route, settings),
          Host: route.host,
          Path: route.path,
          Service: spec.Name,
          ...(owner === "" ? {} : { Stack: owner }),
          Port: route.port,
          Protocol: route.protocol,
          TLS: route.tls,
          ...(route.rules && { Rules: ruleTexts(route.rules) }),
          IsActive,
          ReadyTasks: serving.length,
          ...(status && {
            Certificate: {
              State: status.state,
              ...(status.source && { Source: status.source }),
              ...(status.expiresAtMs && { ExpiresAt: new Date(status.expiresAtMs).toISOString() }),
              Message: status.message,
            },
          }),
          Problems: IsActive
            ? [
                ...(keeper === undefined
                  ? taskProblems(view, service, { route, live }, { current, serving })
                  : [
                      `Route ${routeName(route)} stays with ${keeper} until the tasks of ${spec.Name} serve it: see "shoal why ${spec.Name}"`,
                    ]),
                ...(isOpening && end ? [`Route ${routeName(route)} stays protected ${end}`] : []),
                ...(isFine ? [] : [status.message]),
              ]
            : (renameNotice(view, { owner, name: spec.Name, route }, holderOf(owner, route)) ??
              problems
                .filter((text) => isAbout(text, route))
                .map((text) => `Service ${spec.Name} is waiting for a route: ${text}`)),
        };
      });
    })
    .sort((a, b) => (`${a.Host} ${a.Path}` < `${b.Host} ${b.Path}` ? -1 : 1));
}

/** Returns the names of the services that keep a route for another, by its stack and name. */
function keepersIn(view: ClusterView): Map<string, string> {
  const keysOf = ({ routing }: Service, routes: readonly Route[] = []) =>
    routes.map((route) => `${routing?.owner} ${routeName(route)}`);
  const awaited = new Set(view.services().flatMap((it) => keysOf(it, it.routing?.awaited)));
  return new Map(
    (awaited.size > 0 ? view.services() : []).flatMap((it) =>
      keysOf(it, it.routing?.routes).flatMap((key) =>
        awaited.has(key) ? [[key, it.spec.Name]] : [],
      ),
    ),
  );
}

const servicesByRoute = (view: ClusterView, stack: string) =>
  new Map(
    servicesOfStack(view, stack).flatMap(
      (it) => it.routing?.routes.map((route) => [routeName(route), it] as const) ?? [],
    ),
  );

/** A renamed service waits for its route, which is no conflict that its user would have to resolve. */
function renameNotice(
  view: ClusterView,
  { owner, name, route }: { owner: string; name: string; route: Route },
  former: Service | undefined,
): string[] | undefined {
  const { supervision, outcome, model } = view.stackByName(owner)?.revisions.at(-1) ?? {};
  if (!former) return undefined;
  const text = `Route ${routeName(route)} stays with ${former.spec.Name}`;
  if (supervision?.retiring?.includes(former.id))
    return [`${text} until the deployment has converged`];
  const isListed = (service: string) => model?.services.some(({ Name }) => Name === service);
  if (outcome !== "failed" || !isListed(name) || isListed(former.spec.Name)) return undefined;
  return [
    `${text}, because the deployment of ${name} has failed: deploy a version that works, or run "shoal stack rollback ${owner}"`,
  ];
}

function ruleTexts({ redirectTo, allow, auth, stripsPrefix, headers }: RouteRules): string[] {
  return [
    redirectTo && `redirect to ${redirectTo}`,
    allow && "allow",
    auth && "basic-auth",
    stripsPrefix && "strip-prefix",
    headers && "headers",
  ].filter((text) => text !== undefined);
}

function isAbout(problem: string, route: Route): boolean {
  const prefixes = [STATUS_TEXTS.hostTaken(route.host), STATUS_TEXTS.routeTaken(routeName(route))];
  return prefixes.some((prefix) => problem.startsWith(prefix));
}

/** Returns the tasks that get the route's requests. */
function servingTasks(ready: readonly Task[], skipped: ReadonlySet<string>): readonly Task[] {
  const rest = ready.filter(
    ({ networks = [] }) => !networks.some((it) => skipped.has(it.address ?? "")),
  );
  return rest.length > 0 ? rest : ready;
}

function taskProblems(
  view: ClusterView,
  service: Service,
  { route, live }: { route: Route; live: Route },
  { current, serving }: Record<"current" | "serving", readonly Task[]>,
): string[] {
  const { Name: name } = service.spec;
  if (serving.length === 0) {
    return [`Service ${name} has no ready task, so its routes return status 503`];
  }
  const { port, protocol } = route;
  const kept = live.port === port ? "" : `, so the route stays on port ${live.port}`;
  if (current.some((task) => isListening(task, port) === false))
    return [
      `Tasks of ${name} do not listen on port ${port}${kept}: check the label ${ROUTE_LABELS.port}, and that the application does not listen only on 127.0.0.1`,
    ];
  const judged = targetKey(live) === targetKey(route) ? serving : current;
  const [fault] = judged.flatMap((task) => faultOf(task, route) ?? []);
  if (fault) return [`A task of ${name} ${fault.text}: ${fault.remedy}`];
  const isTaken = service.routing?.former?.some(({ routes }) =>
    routes.some((it) => targetKey(it) === targetKey(route) && isProtected(it)),
  );
  if (targetKey(live) !== targetKey(route))
    return [
      `Route ${routeName(route)} stays on port ${live.port} (${live.protocol}) until ${isTaken ? "all" : "half of the"} tasks of ${name} serve port ${port} (${protocol})`,
    ];
  const isChecked = declaredTargetsOf(service).some((it) => it.port === port);
  const isClosed = (task: Task) =>
    followsRoutes(view, task) && task.status.portsSeen !== undefined && !isListening(task, port);
  return isChecked && servesPages(route) && serving.every(isClosed)
    ? [`No task of ${name} listens on port ${port} yet, so the route returns status 503`]
    : [];
}

function urlOf({ host, path, tls }: Route, settings: IngressSettings | undefined): string {
  const [scheme, port, usual] =
    tls === "off" ? ["http", settings?.httpPort, 80] : ["https", settings?.httpsPort, 443];
  return `${scheme}://${host}${port === undefined || port === usual ? "" : `:${port}`}${path}`;
}
