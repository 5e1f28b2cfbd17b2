/** Stores the HTTP routes that each service holds (agent/features/ingress/routes/DESIGN.md). */
import type { ServiceId, UnixMs } from "../ids.ts";
import { keepDroppedRoutes } from "../ingress/dropped-routes.ts";
import { hasProtection, shieldsOf, withFormerProtection } from "../ingress/former-protection.ts";
import { isBelow, latestProtections, nextProtection, revokedRoutes } from "./held-protection.ts";
import { pathsUpFrom, prefixOf } from "../ingress/former-pages.ts";
import { declaredRoutes, routeName } from "../ingress/labels.ts";
import { keepMovedRoutes, keptRoute, shareProtection } from "./moved-routes.ts";
import { withPortsInUse } from "./route-ports.ts";
import { grantRoutes } from "../ingress/ownership.ts";
import { asTasksSee, distinctTargets, originalTargetsOf, targetsOf } from "../ingress/ports.ts";
import { isProtected, withCurrentUsers } from "../ingress/rules.ts";
import type {
  FormerRoutes,
  HeldProtection,
  Route,
  RouteTarget,
  ServiceRouting,
} from "../objects/ingress.ts";
import { convergedVersionOf, type Service } from "../objects/service.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import {
  isFull,
  type PlanDraft,
  plannedService,
  planUnlessIdle,
  updateService,
  updateTask,
  wakeAt,
} from "../placement/plan-draft.ts";
import { declaredTargetsOf, followsRoutes } from "../placement/route-health.ts";
import { shouldRun } from "../placement/slot.ts";
import { isOutdated, isSameVersion } from "../placement/task-dirty.ts";
import { clusterLevel, nodeLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

/** Updates the services whose granted routes have changed, and the tasks that those affect. */
export function allocateRoutes(draft: PlanDraft): void {
  const { view } = draft;
  const services = view.services();
  // A protection can be held for months, during which most rounds concern other things.
  planUnlessIdle(draft, services, updateRoutings);
  const hasOldNode =
    clusterLevel(view) >= READINESS_LEVEL &&
    view.nodes().some((it) => nodeLevel(it) < READINESS_LEVEL);
  for (const service of services) {
    const isRemoved = draft.serviceUpdates.get(service.id)?.unset?.includes("routing");
    const routing = isRemoved ? undefined : plannedService(draft, service).routing;
    if (routing?.former && !service.canary) stopDisconnected(draft, service, routing.former);
    if (routing ?? service.routing) announcePorts(draft, service, routing);
    if (routing && hasOldNode) expectPorts(draft, service);
  }
}

function updateRoutings(draft: PlanDraft, services: readonly Service[]): void {
  // Only a new spec changes the result, or something for which a route is waiting.
  const isDue = services.some(
    ({ endpoint, specVersion, routing, canary }) =>
      endpoint?.specVersion !== specVersion ||
      // Tasks of the former version can return beside a canary.
      (routing && canary) !== undefined ||
      (routing?.problems ?? routing?.hasFormerPort ?? routing?.former) !== undefined ||
      (routing?.keptUntilMs ?? routing?.awaited ?? routing?.isRetiring ?? routing?.skipped) !==
        undefined,
  );
  if (!isDue && !hasLostShield(services)) return;
  const { routings, protections } = routingsOf(draft.view, services, draft.nowMs);
  const changed: ServiceId[] = [];
  let isProtecting = false;
  for (const service of services) {
    const routing = routings.get(service.id);
    if (routing?.keptUntilMs) wakeAt(draft, Math.min(...Object.values(routing.keptUntilMs)));
    const protection = protections.get(service.id);
    if (
      JSON.stringify([routing, protection]) ===
      JSON.stringify([service.routing, service.protection])
    )
      continue;
    if (routing) updateService(draft, service, { routing });
    else if (service.routing) updateService(draft, service, {}, ["routing"]);
    if (protection) updateService(draft, service, { protection });
    else if (service.protection) updateService(draft, service, {}, ["protection"]);
    changed.push(service.id);
    isProtecting ||= knowsProtection(routing) || knowsProtection(service.routing);
  }
  // A protection can pass between services. If only one of the updates were applied, its path would be open.
  for (const id of isProtecting && changed.length > 1 ? changed : []) {
    const update = draft.serviceUpdates.get(id);
    if (update) update.joint = "routes";
  }
}

function knowsProtection(routing: ServiceRouting | undefined): boolean {
  const { routes = [], awaited = [], shields, former } = routing ?? {};
  return (shields ?? former) !== undefined || [...routes, ...awaited].some(isProtected);
}

/** Reports whether a service has been removed that protected a path of another. */
function hasLostShield(services: readonly Service[]): boolean {
  const shields = services.flatMap(({ routing }) => routing?.shields ?? []);
  if (shields.length === 0) return false;
  const names = new Set(services.flatMap(({ routing }) => routing?.routes.map(routeName) ?? []));
  return shields.some((it) => !names.has(routeName(it)));
}

/** Returns the `routing` and `protection` that each of the services should have now. */
export function routingsOf(view: ClusterView, services: readonly Service[], nowMs: UnixMs) {
  const routings = grantRoutes(services);
  const closed = new Set(
    routings.values().flatMap(({ routes }) => routes.filter(isProtected).map(routeName)),
  );
  const revoked = revokedRoutes(view, services);
  const retiring = shareProtection(view, services, routings);
  keepDroppedRoutes(view, routings, nowMs);
  keepMovedRoutes(view, services, routings, nowMs);
  const allShields = shieldsOf(routings);
  const protections = new Map<ServiceId, HeldProtection>();
  for (const service of services) {
    const wanted = routings.get(service.id);
    const flag = retiring.has(service) && { isRetiring: true as const };
    const protection = nextProtection(view, service, { ...wanted, ...flag }, { closed, revoked });
    if (protection) protections.set(service.id, protection);
    if (!wanted) continue;
    const shields = allShields.get(service.id);
    const all = [...wanted.routes, ...(wanted.awaited ?? []), ...(shields ?? [])];
    const former = formerRoutesOf(view, service, all);
    const held = protection?.held?.filter((it) => isBelow(wanted.routes, it)) ?? [];
    if (held.length > 0)
      former.push({
        specVersions: [],
        routes: wanted.routes,
        shields: withCurrentUsers(held, all),
      });
    routings.set(service.id, {
      ...withPortsInUse(view, service, wanted),
      ...flag,
      ...(shields && { shields }),
      ...(former.length > 0 && { former }),
    });
  }
  return { routings: withFormerProtection(routings), protections };
}

/** Returns the routes that the outdated tasks had when they became outdated, if any version has a protected one. */
function formerRoutesOf(view: ClusterView, service: Service, wanted: Route[]): FormerRoutes[] {
  const { routes = [], granted: held = routes, awaited = [] } = service.routing ?? {};
  const { shields: present = [], former = [] } = service.routing ?? {};
  const shields = latestProtections([...(service.protection?.held ?? []), ...present]);
  const granted = [...held, ...awaited];
  const stable = service.canary && convergedVersionOf(service);
  const isProtecting = wanted.some(isProtected);
  if (
    former.length === 0 &&
    !stable &&
    !isProtecting &&
    ![...granted, ...shields].some(isProtected)
  )
    return [];
  // Beside a canary, a task that a restore has stopped comes back as the former version.
  const mayServe = (task: Task) => shouldRun(task) || (service.canary && task.isSuspended);
  const outdated = view
    .tasksByService(service.id)
    .filter((task) => mayServe(task) && isOutdated(service, task));
  const { keptUntilMs = {} } = service.routing ?? {};
  const kept = held.filter((it) => isProtected(it) && Object.hasOwn(keptUntilMs, routeName(it)));
  const routesOf = (version: number): Pick<FormerRoutes, "routes" | "shields">[] => {
    const known = former.filter(({ specVersions }) => specVersions.includes(version));
    if (known.length > 0) return known;
    if (version === stable?.specVersion)
      return [{ routes: [...declaredRoutes(stable.spec).routes, ...kept], shields }];
    // While a route waits for its port, the tasks may have its pages on either.
    const ports = new Map(Object.entries(service.routing?.awaitedPorts ?? {}));
    const moved = granted.map((it) => ({ ...it, port: ports.get(routeName(it)) ?? it.port }));
    return (ports.size > 0 ? [granted, moved] : [granted]).map((own) => ({ routes: own, shields }));
  };
  const { endpoint, specVersion, spec, previousSpec = spec } = service;
  const isReplaced = endpoint?.specVersion !== specVersion && !isSameVersion(previousSpec, spec);
  const withLater = (it: Pick<FormerRoutes, "routes" | "shields">) =>
    isReplaced ? withLaterProtections(it, granted, routes) : it;
  const versions = new Set(outdated.map((it) => it.specVersion));
  // A task that restarts beside a canary gets this version, which may be later than its own.
  if (stable && versions.size > 0) versions.add(stable.specVersion);
  const byRoutes = new Map<string, FormerRoutes>();
  const records = [...versions]
    .sort((a, b) => a - b)
    .flatMap((version) => routesOf(version).map((it) => ({ ...withLater(it), version })));
  for (const { version, routes: all, shields: others = [] } of records) {
    // Without an entry, the next round would take the new version's routes for this one's.
    const own = {
      routes: [...all, ...others].some(isProtected) ? withCurrentUsers(all, wanted) : [],
      ...(others.length > 0 && { shields: withCurrentUsers(others, wanted) }),
    };
    const entry = byRoutes.getOrInsert(JSON.stringify(own), { specVersions: [], ...own });
    if (entry.specVersions.at(-1) !== version) entry.specVersions.push(version);
  }
  const entries = [...byRoutes.values()];
  return isProtecting || entries.some(hasProtection) ? entries : [];
}

/** The protections of an unfinished update have covered the tasks that it has not replaced, so those keep them too. */
function withLaterProtections(
  { routes, shields = [] }: Pick<FormerRoutes, "routes" | "shields">,
  granted: readonly Route[],
  served: readonly Route[],
): Pick<FormerRoutes, "routes" | "shields"> {
  const later = new Map(granted.filter(isProtected).map((it) => [routeName(it), it]));
  const own = new Set(routes.filter(isProtected).map(routeName));
  const byName = new Map(served.map((it) => [routeName(it), it]));
  // No task may be left that has the route's own port, or expects its prefix.
  const asShield = (route: Route) => {
    const [above] = pathsUpFrom(route.path)
      .slice(1)
      .flatMap((path) => byName.get(routeName({ host: route.host, path })) ?? []);
    if (!above) return route;
    const { stripsPrefix: _, ...rules } = route.rules ?? {};
    const stripsPrefix = prefixOf(above);
    const { port, protocol } = above;
    return { ...route, port, protocol, rules: { ...rules, ...(stripsPrefix && { stripsPrefix }) } };
  };
  return {
    routes: routes.map((it) =>
      isProtected(it) ? keptRoute(it, later.get(routeName(it)) ?? it) : it,
    ),
    shields: latestProtections([
      ...shields,
      ...later
        .values()
        .filter((it) => !own.has(routeName(it)))
        .map(asShield),
    ]),
  };
}

/**
 * Stops the outdated tasks on nodes that are down, if they need a former protection. Each would get requests as soon as
 * its node returned, so the protection could not end before that.
 */
function stopDisconnected(draft: PlanDraft, service: Service, former: FormerRoutes[]): void {
  const versions = new Set(
    former.flatMap(({ isNeeded, specVersions }) => (isNeeded ? specVersions : [])),
  );
  for (const task of draft.view.tasksByService(service.id)) {
    if (!versions.has(task.specVersion) || isFull(draft)) continue;
    if (isOutdated(service, task) && isDisconnected(draft.view, task))
      updateTask(draft, task, { desiredState: "shutdown" });
  }
}

/** A change of labels replaces no task, so the tasks' nodes must be told which ports to check. */
function announcePorts(
  draft: PlanDraft,
  service: Service,
  routing: ServiceRouting | undefined,
): void {
  const { view } = draft;
  if (clusterLevel(view) < READINESS_LEVEL) return;
  const { routes = [], hasFormerPort } = routing ?? {};
  const declared = declaredTargetsOf(service);
  const targets = hasFormerPort ? distinctTargets([...declared, ...asTasksSee(routes)]) : declared;
  for (const task of view.tasksByService(service.id)) {
    const isStarting = !taskStateAtLeast(task.status.state, "running");
    if (task.specVersion === service.specVersion && (isStarting || !task.routeTargets)) continue;
    // A task of the former version, which starts beside a canary, would wait for the new port.
    if (isStarting && isOutdated(service, task)) continue;
    if (draft.stoppedIds.has(task.id)) continue;
    if (!shouldRun(task) || isTaskDead(task.status.state) || task.status.state === "new") continue;
    // The successor of an outdated task needs to know whether that has served its own routes.
    const own = isOutdated(service, task) ? originalTargetsOf(task) : [];
    // A new task would wait for the former port.
    const asked = isStarting ? declared : targets;
    const routeTargets = own.length > 0 ? distinctTargets([...asked, ...own]) : asked;
    if (isSameList(targetsOf(task), routeTargets)) continue;
    if (isFull(draft)) return;
    updateTask(draft, task, { routeTargets });
  }
}

/**
 * A node of 0.3.0 waits only 5 s for a port that no earlier task has opened, and reports it as closed only after
 * 30 s. In between, the task would count as serving. With this history, the node waits for a minute.
 */
function expectPorts(draft: PlanDraft, service: Service): void {
  for (const task of draft.view.tasksByService(service.id)) {
    const { nodeId, status, portsSeenBefore = [] } = task;
    if (nodeId === undefined || taskStateAtLeast(status.state, "running")) continue;
    if (followsRoutes(draft.view, task) || draft.stoppedIds.has(task.id) || isFull(draft)) continue;
    const ports = new Set(originalTargetsOf(task).map(({ port }) => `${port}/tcp`));
    for (const { port, isOpen } of portsSeenBefore) if (isOpen) ports.delete(port);
    if (ports.size === 0) continue;
    const others = portsSeenBefore.filter(({ port }) => !ports.has(port));
    const expected = [...ports].map((port) => ({ port, isOpen: true }));
    // The history alone would not make the dispatcher send the task again.
    const routeTargets = targetsOf(task);
    updateTask(draft, task, { portsSeenBefore: [...others, ...expected], routeTargets });
  }
}

const isSameList = (a: readonly RouteTarget[], b: readonly RouteTarget[]): boolean =>
  a.length === b.length &&
  a.every(({ host, path, port, protocol, tls, rules, others = [] }, at) => {
    const other = b[at];
    return (
      port === other?.port &&
      protocol === other.protocol &&
      host === other.host &&
      path === other.path &&
      tls === other.tls &&
      rules?.stripsPrefix === other.rules?.stripsPrefix &&
      isSameList(others, other.others ?? [])
    );
  });
