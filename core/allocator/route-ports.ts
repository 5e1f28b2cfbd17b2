/** Decides which port a route leads to while its port changes, and which tasks get its requests meanwhile. */
import { barredFromFormerPorts, servesPages } from "../ingress/former-pages.ts";
import { declaredRoutes, routeName } from "../ingress/labels.ts";
import {
  answerOf,
  distinctTargets,
  isListening,
  originalTargetsOf,
  routeTargetsOf,
  servesTarget,
  targetKey,
} from "../ingress/ports.ts";
import { isProtected } from "../ingress/rules.ts";
import type { Route, ServiceRouting } from "../objects/ingress.ts";
import { convergedVersionOf, type Service } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import {
  checksAddedPort,
  declaredTargetsOf,
  followsRoutes,
  isReady,
} from "../placement/route-health.ts";
import { shouldRun } from "../placement/slot.ts";
import { isOutdated } from "../placement/task-dirty.ts";
import { clusterLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

const originalRoutesOf = ({ serviceLabels: Labels, ports: Ports = [] }: Task) =>
  declaredRoutes({ Labels, EndpointSpec: { Ports } }).routes;

/** Reports whether a version with the routes `own` has the port of `live`, but leads one of those elsewhere. */
function hasOtherUse(own: readonly Route[], live: readonly Route[]): boolean {
  const targets = new Map(own.map((it) => [routeName(it), targetKey(it)]));
  const all = new Set(targets.values());
  return live.some(
    (it) =>
      all.has(targetKey(it)) && (targets.get(routeName(it)) ?? targetKey(it)) !== targetKey(it),
  );
}

/** Keeps a route on its former port and protocol while more tasks serve only those than serve the new ones. */
export function withWorkingPorts(
  view: ClusterView,
  service: Service,
  wanted: ServiceRouting,
): ServiceRouting {
  const held = new Map(service.routing?.routes.map((route) => [routeName(route), route]));
  const isChanged = wanted.routes.some(
    (it) => targetKey(it) !== targetKey(held.get(routeName(it)) ?? it),
  );
  if ((!isChanged && !service.routing?.skipped) || declaredTargetsOf(service).length === 0)
    return wanted;
  const ready = view.tasksByService(service.id).filter((task) => isReady(view, task));
  if (clusterLevel(view) < READINESS_LEVEL) return wanted;
  // A node of 0.3.0 checks no protocol, and no port of a task with a health check. Its verdict on those is a guess.
  const serves = (task: Task, target: Route, guess: boolean) => {
    if (followsRoutes(view, task)) return servesTarget(task, target);
    if (checksAddedPort(view, task, target)) return isListening(task, target.port) === true;
    const isOwn = originalTargetsOf(task).some((it) => targetKey(it) === targetKey(target));
    return (isOwn || guess) && isListening(task, target.port) !== false;
  };
  // A node withdraws its answer for a moment whenever the routes that it probes on a port change.
  const isUnanswered = (task: Task, target: Route) =>
    followsRoutes(view, task) && isListening(task, target.port) && !answerOf(task, target);
  const stillServes = (task: Task, target: Route) =>
    serves(task, target, true) ?? isUnanswered(task, target);
  /** Gives each route the port of its namesake in `formers`, if that may be and `isBetter`. */
  const withPortsOf = (
    present: Route[],
    formers: readonly Route[],
    isBetter: (former: Route, route: Route) => boolean,
  ) => {
    const byName = new Map(formers.map((it) => [routeName(it), it]));
    const barred = barredFromFormerPorts(formers, [...wanted.routes, ...(wanted.awaited ?? [])]);
    const results = new Map<string, boolean>();
    return present.map((route, index) => {
      const { port, protocol } = byName.get(routeName(route)) ?? route;
      const former = { ...route, port, protocol };
      const isOther =
        targetKey(former) !== targetKey(route) && !barred.has(wanted.routes[index] ?? route);
      const key = `${targetKey(former)} ${targetKey(route)}`;
      return isOther && results.getOrInsertComputed(key, () => isBetter(former, route))
        ? former
        : route;
    });
  };
  const known = [...held.values(), ...(service.routing?.former ?? []).flatMap((it) => it.routes)];
  const closed = new Set(known.filter(isProtected).map(({ port }) => port));
  let routes = withPortsOf(wanted.routes, [...held.values()], (former, route) => {
    // Such a task has the new port for another route, or is a former canary that is being replaced.
    const hasOwnUse = (task: Task) =>
      isOutdated(service, task) &&
      originalTargetsOf(task).some((it) => targetKey(it) === targetKey(route));
    const moved = ready.filter((task) => serves(task, route, false) && !hasOwnUse(task));
    const staying = ready.filter((task) => stillServes(task, former));
    const behind = staying.filter(
      (task) => hasOwnUse(task) || !serves(task, route, !isOutdated(service, task)),
    );
    return behind.length > moved.length || (closed.has(route.port) && staying.some(hasOwnUse));
  });
  // The last task with that port may have stopped, while one of an earlier version still runs.
  const outdated = ready.filter((task) => isOutdated(service, task));
  for (const task of new Map(outdated.map((it) => [it.specVersion, it])).values()) {
    routes = withPortsOf(
      routes,
      originalRoutesOf(task),
      (former, route) =>
        stillServes(task, former) === true && !ready.some((it) => stillServes(it, route)),
    );
  }
  const waiting = wanted.routes.filter((route, index) => route !== routes[index]);
  if (waiting.length === 0) return wanted;
  const awaitedPorts = Object.fromEntries(waiting.map((it) => [routeName(it), it.port]));
  return { ...wanted, routes, awaitedPorts, hasFormerPort: true };
}

/**
 * Lists the tasks that lack a route's port, or have it for other routes, while two versions run. It includes those that
 * are still starting, so that the proxies know before they are ready.
 */
export function withSkippedTasks(
  view: ClusterView,
  service: Service,
  routing: ServiceRouting,
): ServiceRouting {
  const declared = declaredTargetsOf(service);
  const { skipped: listed, hasFormerPort, keptUntilMs } = service.routing ?? {};
  const isNewSpec = service.endpoint?.specVersion !== service.specVersion;
  if (!isNewSpec && !service.canary && !(listed ?? hasFormerPort ?? keptUntilMs)) return routing;
  if (declared.length === 0 || clusterLevel(view) < READINESS_LEVEL) return routing;
  const tasks = view
    .tasksByService(service.id)
    .filter((task) => shouldRun(task) && !isTaskDead(task.status.state));
  const outdated = new Set(tasks.filter((task) => isOutdated(service, task)));
  if (outdated.size === 0) return routing;
  const { Labels, EndpointSpec } = service.previousSpec ?? {};
  const former = routeTargetsOf(Labels, EndpointSpec?.Ports);
  const stable = convergedVersionOf(service)?.spec ?? service.previousSpec ?? service.spec;
  const [now = [], before = []] = [service.spec, stable].map((it) => declaredRoutes(it).routes);
  const live = routing.routes.filter(servesPages);
  const byTarget = Map.groupBy(live, targetKey);
  const skipped = distinctTargets(live).flatMap((target) => {
    const routes = byTarget.get(targetKey(target)) ?? [];
    const isLeft = hasOtherUse(now, routes);
    // A task's labels are those of its start, and a later change of labels alone may have given it the route.
    const isTaken = hasOtherUse(before, routes);
    const versions = new Map<number, boolean>();
    const isOthers = (task: Task) =>
      versions.getOrInsertComputed(task.specVersion, () =>
        hasOtherUse(originalRoutesOf(task), routes),
      );
    const isIn = (all: readonly Route[]) => all.some((it) => targetKey(it) === targetKey(target));
    const serves = (task: Task) => {
      const isOld = outdated.has(task);
      // The new version may have pages on the former port that were never meant for a route.
      if (isOld ? isTaken && isOthers(task) : isLeft || !isIn(declared)) return false;
      const guess = !isOld || isIn(former) || !isIn(declared);
      return isIn(originalTargetsOf(task)) || (reportOf(view, task, target) ?? guess);
    };
    const addresses = tasks.flatMap((task) =>
      serves(task) ? [] : (task.networks?.find((it) => it.address)?.address ?? []),
    );
    return addresses.length > 0 ? [[targetKey(target), addresses.sort()] as const] : [];
  });
  return skipped.length > 0 ? { ...routing, skipped: Object.fromEntries(skipped) } : routing;
}

/** Returns whether the task serves a target that it did not start with, or undefined if its node has not said so. */
function reportOf(view: ClusterView, task: Task, target: Route): boolean | undefined {
  if (checksAddedPort(view, task, target)) return isListening(task, target.port);
  if (!followsRoutes(view, task) || !task.status.portsSeen) return undefined;
  // A node reports an open port at once. If the task has it for another protocol, only the probe decides.
  const isOwnPort = originalTargetsOf(task).some(({ port }) => port === target.port);
  return servesTarget(task, target) ?? (!isOwnPort && isListening(task, target.port) === true);
}
