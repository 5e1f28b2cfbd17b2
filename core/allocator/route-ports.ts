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

/** Outdated tasks of one spec version. An open port does not show which route it is for, so their labels decide. */
type Version = {
  tasks: Task[];
  /** The routes of the last labels that they have run under. */
  routes: Route[];
  /** Those, and the ones that they have started with. */
  allRoutes: Route[];
  /** Reports whether they have the route on another port or protocol. */
  isElsewhere(route: Route): boolean;
};

function outdatedVersionsOf(view: ClusterView, service: Service): Version[] {
  const outdated = view
    .tasksByService(service.id)
    .filter((task) => shouldRun(task) && isOutdated(service, task));
  const specs = [service.previousSpec, convergedVersionOf(service)?.spec];
  return [...Map.groupBy(outdated, (it) => it.specVersion).values()].flatMap((tasks) =>
    tasks.slice(0, 1).map((task): Version => {
      const { serviceLabels: Labels, ports: Ports = [] } = task;
      const first = declaredRoutes({ Labels, EndpointSpec: { Ports } }).routes;
      const last = specs.find(
        (spec) => spec && !isOutdated({ ...service, spec, specVersion: -1 }, task),
      );
      const byName = new Map(first.map((it) => [routeName(it), it]));
      // A route has never moved to a port that the tasks do not serve.
      const isServed = (it: Route) =>
        tasks.some(
          (each) => servesTarget(each, it) ?? each.status.listensOn?.includes(it.port) ?? true,
        );
      const routes = (last ? declaredRoutes(last).routes : first).map((it) =>
        isServed(it) ? it : (byName.get(routeName(it)) ?? it),
      );
      const targets = new Map(routes.map((it) => [routeName(it), targetKey(it)]));
      const isElsewhere = (it: Route) =>
        (targets.get(routeName(it)) ?? targetKey(it)) !== targetKey(it);
      return { tasks, routes, allRoutes: [...routes, ...first], isElsewhere };
    }),
  );
}

/** Returns `wanted` with the ports that its routes have for now, and the tasks that the proxies skip for them. */
export function withPortsInUse(
  view: ClusterView,
  service: Service,
  wanted: ServiceRouting,
): ServiceRouting {
  const { routes = [], skipped, hasFormerPort, keptUntilMs } = service.routing ?? {};
  const held = new Map(routes.map((route) => [routeName(route), targetKey(route)]));
  const mayMove =
    (skipped ?? service.canary) !== undefined ||
    wanted.routes.some((it) => targetKey(it) !== (held.get(routeName(it)) ?? targetKey(it)));
  const isNewSpec = service.endpoint?.specVersion !== service.specVersion;
  if (!mayMove && !isNewSpec && !(hasFormerPort ?? keptUntilMs)) return wanted;
  if (declaredTargetsOf(service).length === 0 || clusterLevel(view) < READINESS_LEVEL)
    return wanted;
  const versions = outdatedVersionsOf(view, service);
  const routing = mayMove ? withWorkingPorts(view, service, wanted, versions) : wanted;
  return versions.length > 0 ? withSkippedTasks(view, service, routing, versions) : routing;
}

/** Keeps a route on its former port and protocol while more tasks serve only those than serve the new ones. */
function withWorkingPorts(
  view: ClusterView,
  service: Service,
  wanted: ServiceRouting,
  versions: readonly Version[],
): ServiceRouting {
  const { routes: held = [], former: records = [] } = service.routing ?? {};
  const current = view
    .tasksByService(service.id)
    .filter((task) => isReady(view, task) && !isOutdated(service, task));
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
    isReady(view, task) && (serves(task, target, true) ?? isUnanswered(task, target));
  const versionsOn = (route: Route) => versions.filter((it) => !it.isElsewhere(route));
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
      if (targetKey(former) === targetKey(route) || barred.has(wanted.routes[index] ?? route))
        return route;
      const key = [former, route]
        .flatMap((it) => [targetKey(it), ...versions.map((version) => version.isElsewhere(it))])
        .join();
      return results.getOrInsertComputed(key, () => isBetter(former, route)) ? former : route;
    });
  };
  // The present routes must not count, or a protected one that has moved would return, and move again.
  const known = [...records.map((it) => it.routes), ...versions.map((it) => it.allRoutes)];
  const closed = new Set(known.flatMap((all) => all.filter(isProtected).map(({ port }) => port)));
  // Skipping protects no page: the proxies use such tasks if they have no others.
  const isClosedBy = (all: readonly Version[], former: Route, { port }: Route) =>
    port !== former.port &&
    closed.has(port) &&
    all.some(({ allRoutes }) => allRoutes.some((it) => it.port === port));
  const isAwaited = (former: Route, route: Route) => {
    const staying = versionsOn(former).filter(({ tasks }) =>
      tasks.some((task) => stillServes(task, former)),
    );
    // Beside a canary, a task that restarts comes back as the former version.
    if (isClosedBy(service.canary ? versionsOn(former) : staying, former, route)) return true;
    const outdated = staying
      .flatMap(({ tasks }) => tasks)
      .filter((task) => service.canary ?? stillServes(task, former));
    const behind = current.filter(
      (task) => stillServes(task, former) && !serves(task, route, true),
    );
    const moved = current.filter((task) => serves(task, route, false));
    return outdated.length + behind.length > moved.length;
  };
  let routes = withPortsOf(wanted.routes, held, isAwaited);
  const mayReturn = new Set(service.canary ? wanted.routes : []);
  // The last task with that port may have stopped, while one of an earlier version still runs or has returned.
  for (const { tasks, routes: own } of versions) {
    routes = withPortsOf(routes, own, (former, route) => {
      const others = versionsOn(route).flatMap((it) => it.tasks);
      if (mayReturn.has(route) && others.length === 0 && isAwaited(former, route)) return true;
      const isServed = [...current, ...others].some((task) => stillServes(task, route));
      return !isServed && tasks.some((task) => stillServes(task, former));
    });
  }
  const waiting = wanted.routes.filter(
    (route, index) => targetKey(route) !== targetKey(routes[index] ?? route),
  );
  if (waiting.length === 0) return wanted;
  const awaitedPorts = Object.fromEntries(waiting.map((it) => [routeName(it), it.port]));
  return { ...wanted, routes, awaitedPorts, hasFormerPort: true };
}

/**
 * Lists the tasks that lack a route's port, or have the route on another one. It includes those that are still
 * starting, so that the proxies know before they are ready.
 */
function withSkippedTasks(
  view: ClusterView,
  service: Service,
  routing: ServiceRouting,
  versions: readonly Version[],
): ServiceRouting {
  const declared = declaredTargetsOf(service);
  const tasks = view
    .tasksByService(service.id)
    .filter((task) => shouldRun(task) && !isTaskDead(task.status.state));
  const outdated = new Set(versions.flatMap((it) => it.tasks));
  const { Labels, EndpointSpec } = service.previousSpec ?? {};
  const former = routeTargetsOf(Labels, EndpointSpec?.Ports);
  const addressesOf = (isSkipped: (task: Task) => boolean) =>
    tasks
      .filter(isSkipped)
      .flatMap((task) => task.networks?.find((it) => it.address)?.address ?? [])
      .sort();
  const lacks = (task: Task, target: Route) => {
    const isIn = (all: readonly Route[]) => all.some((it) => targetKey(it) === targetKey(target));
    const isOld = outdated.has(task);
    // The new version may have pages on the former port that were never meant for a route.
    if (!isOld && !isIn(declared)) return true;
    const guess = !isOld || isIn(former) || !isIn(declared);
    return !(isIn(originalTargetsOf(task)) || (reportOf(view, task, target) ?? guess));
  };
  const live = routing.routes.filter(servesPages);
  const lists = new Map(
    distinctTargets(live).map((it) => [targetKey(it), addressesOf((task) => lacks(task, it))]),
  );
  const isWaiting = (route: Route) => Object.hasOwn(routing.awaitedPorts ?? {}, routeName(route));
  const alike = Map.groupBy(live, (route) =>
    [targetKey(route), isWaiting(route), ...versions.map((it) => it.isElsewhere(route))].join(),
  );
  for (const routes of alike.values()) {
    const [route] = routes;
    if (!route) continue;
    const others = new Set(versions.flatMap((it) => (it.isElsewhere(route) ? it.tasks : [])));
    const addresses = addressesOf(
      (task) => (outdated.has(task) ? others.has(task) : isWaiting(route)) || lacks(task, route),
    );
    if (addresses.length !== lists.get(targetKey(route))?.length)
      lists.set(routes.map(routeName).join(" "), addresses);
  }
  const skipped = [...lists].filter(([, addresses]) => addresses.length > 0);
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
