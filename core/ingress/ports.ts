/** Finds the ports to which routes lead, and what a task's node has reported about them. */
import { type Route, ROUTE_PROTOCOLS, type RouteTarget } from "../objects/ingress.ts";
import { listenMsOf } from "../objects/listen.ts";
import type { Labels } from "../objects/object-meta.ts";
import type { WorkingRoutes } from "../objects/stack.ts";
import type { Task } from "../objects/task.ts";
import { declaredRoutes, hasRouteLabels, routeName } from "./labels.ts";

type Published = { Protocol?: string; TargetPort: number }[];

/** Tasks share their labels (store/shared-values.ts), and are checked in every round. */
const parsed = new WeakMap<Labels, Map<string, RouteTarget[]>>();
/** A node checks at most this many targets of a task, and routes of a target. */
const TARGETS_MAX = 16;

/** Names a target in `TaskStatus.portsSeen`. */
export const targetKey = ({ port, protocol }: Pick<Route, "port" | "protocol">) =>
  `${port}/${protocol}`;

export const isTargetKey = (key: string) => ROUTE_PROTOCOLS.some((it) => key.endsWith(`/${it}`));

/** Returns a function that finds a route's entry in `ServiceRouting.skipped`, converted once for all its routes. */
export function lookupByRoute<T>(
  skipped: Record<string, string[]> | undefined,
  convert: (addresses: ReadonlySet<string>) => T,
): (route: Route) => T | undefined {
  const entries = new Map(
    Object.entries(skipped ?? {}).flatMap(([keys, addresses]) => {
      const value = convert(new Set(addresses));
      return keys.split(" ").map((key) => [key, value] as const);
    }),
  );
  return (route) => entries.get(routeName(route)) ?? entries.get(targetKey(route));
}

/** Returns one route for each port and protocol, in the order of the ports. */
export function distinctTargets(routes: readonly Route[]): Route[] {
  return [...Map.groupBy(routes, targetKey).values()]
    .flatMap((group) => group.slice(0, 1))
    .sort((a, b) => a.port - b.port)
    .slice(0, TARGETS_MAX);
}

/** Returns the targets that must work. With `shoal.listen=none`, nothing is checked. */
export function routeTargetsOf(Labels: Labels | undefined, Ports: Published = []): RouteTarget[] {
  if (!Labels || !hasRouteLabels(Labels) || listenMsOf(Labels) === 0) return [];
  const key = Ports.map(({ Protocol = "tcp", TargetPort }) => `${TargetPort}/${Protocol}`).join();
  return parsed
    .getOrInsert(Labels, new Map())
    .getOrInsertComputed(key, () =>
      withOtherRoutes(asTasksSee(declaredRoutes({ Labels, EndpointSpec: { Ports } }).routes)),
    );
}

/** Returns the routes that reach a task, with the only rule that a probe needs. Each keeps its path, which names it. */
export function asTasksSee(routes: readonly Route[]): Route[] {
  return routes.flatMap(({ rules, ...route }) =>
    rules?.redirectTo
      ? []
      : { ...route, ...(rules?.stripsPrefix && { rules: { stripsPrefix: rules.stripsPrefix } }) },
  );
}

function withOtherRoutes(routes: readonly Route[]): RouteTarget[] {
  return distinctTargets(routes).map((first) => {
    const others = routes.filter((it) => it !== first && targetKey(it) === targetKey(first));
    // The probe of h2c sends no request.
    const isAsked = others.length > 0 && first.protocol !== "h2c";
    return isAsked ? { ...first, others: others.slice(0, TARGETS_MAX - 1) } : first;
  });
}

/** Returns the targets of the routes that the service had when the task was created. */
export const originalTargetsOf = ({ serviceLabels, ports }: Task) =>
  routeTargetsOf(serviceLabels, ports);

/** Returns the targets that the task's node checks. */
export const targetsOf = (task: Task) => task.routeTargets ?? originalTargetsOf(task);

/** Returns the ports of `targets` that a node of 0.3.0 checks only if `withPortLabels` adds them. */
export function addedPortsOf(task: Task, targets: readonly Route[]): number[] {
  const own = new Set(originalTargetsOf(task).map(({ port }) => port));
  const added = new Set(targets.map(({ port }) => port)).difference(own);
  const hasRoom = (task.ports?.length ?? 0) + own.size + added.size <= TARGETS_MAX;
  return own.size > 0 && hasRoom ? [...added] : [];
}

/** A node of 0.3.0 ignores `routeTargets`, but watches the ports that the task's labels name, also later ones. */
export function withPortLabels<T extends Task>(task: T): T {
  const labels = addedPortsOf(task, task.routeTargets ?? []).flatMap((port) => [
    [`shoal.ingress.shoal-port-${port}.host`, `port-${port}.invalid`],
    [`shoal.ingress.shoal-port-${port}.port`, `${port}`],
  ]);
  if (labels.length === 0) return task;
  return { ...task, serviceLabels: { ...task.serviceLabels, ...Object.fromEntries(labels) } };
}

/** Returns whether the task listens on the TCP port, or undefined if its node has not said so. */
export function isListening({ status }: Task, port: number): boolean | undefined {
  return status.portsSeen?.find((seen) => seen.port === `${port}/tcp`)?.isOpen;
}

/** Returns what the task's node has found when it probed the target. */
export const answerOf = ({ status }: Task, target: Pick<Route, "port" | "protocol">) =>
  status.portsSeen?.find(({ port }) => port === targetKey(target));

/** Returns all routes that a node probes for the targets. */
export const routesOf = (targets: readonly RouteTarget[]): Route[] =>
  targets.flatMap((it) => [it, ...(it.others ?? [])]);

/** A server without its files answers with one of these. So do many working ones, so only a change counts. */
export const isMissingPage = (status: number | undefined) => status === 403 || status === 404;

/** Reports whether the route's error status is worse than its answer before the deployment. */
export function isRegression(
  before: WorkingRoutes,
  route: string,
  status: number | undefined,
): boolean {
  return isMissingPage(status) ? before[route] === "page" : status !== undefined && route in before;
}

/** Returns the error status of the route in the task's last probe. A closed port has it for all its routes. */
export function errorStatusOf(task: Task, route: Route): number | undefined {
  const { status, excused } = answerOf(task, route) ?? {};
  return status ?? excused?.find((it) => it.route === route.host + route.path)?.status;
}

/** Returns whether requests to the target reach the task and succeed, or undefined if its node has not said so. */
export function servesTarget(
  task: Task,
  target: Pick<Route, "port" | "protocol">,
): boolean | undefined {
  return isListening(task, target.port) && answerOf(task, target)?.isOpen;
}

/** Reports whether the task is known to listen, and not to fail one of its own routes. */
export function servesRoutes(task: Task): boolean {
  return (
    task.status.portsSeen?.some(({ isOpen }) => isOpen) === true &&
    originalTargetsOf(task).every((target) => servesTarget(task, target) !== false)
  );
}
