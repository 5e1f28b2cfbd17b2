/** Judges whether a service's routes reach its tasks. Deployments, alerts and `shoal why` all use this verdict. */
import {
  findLeftClient,
  findWrongPorts,
  hasSuccessor,
  hasMovedToSocket,
  isOnHostNetwork,
  neighborsOf,
  openPortsText,
  portChangeOf,
  sharesMount,
} from "./backends.ts";
import type { FilesView } from "./named-ports.ts";
import { isInRange, targetNameOf } from "./port-history.ts";
import { isStateful } from "../objects/stateful.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { ROUTE_LABELS, routeName } from "../ingress/labels.ts";
import {
  addedPortsOf,
  answerOf,
  distinctTargets,
  errorStatusOf,
  isListening,
  isMissingPage,
  isRegression,
  originalTargetsOf,
  routesOf,
  routeTargetsOf,
  servesTarget,
} from "../ingress/ports.ts";
import type { Route } from "../objects/ingress.ts";
import { LISTEN_LABEL, listenMsOf } from "../objects/listen.ts";
import { endpointsOf } from "../objects/named-hosts.ts";
import { mayServe } from "../objects/node.ts";
import { bundlesOf } from "../objects/project-files.ts";
import type { Service } from "../objects/service.ts";
import type { WorkingRoutes } from "../objects/stack.ts";
import { ANY_PORT, isTaskAlive, mustKeepPorts, type PortSeen, type Task } from "../objects/task.ts";
import { clusterLevel, INGRESS_LEVEL, nodeLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView, TaskView } from "../store/view.ts";
import { shouldRun } from "./slot.ts";
import { isOutdated, isSameSpec } from "./task-dirty.ts";

export type RouteView = TaskView & Pick<ClusterView, "cluster">;

/** `text` continues "a task". */
export type RouteFault = {
  text: string;
  remedy: string;
  /** True for server errors, which another service may cause, and for a port that may yet open beside a new one. */
  mayRecover?: true;
};

export type RouteProblem = RouteFault & {
  taskId: string;
  /** False while the task may yet open the port. */
  isCertain: boolean;
  /** True if no task is known to serve one of the routes. */
  isDown: boolean;
  /** True if the problem is that of a port without a route. */
  isUnrouted?: true;
  /** True for an error status that counts only because a deployment has caused it. */
  isRegression?: true;
  /** True for a paused container. It may be resumed, but not by the task. */
  isPaused?: true;
  /** Set if a deployment waits only this long for a problem that is not certain. */
  graceMs?: number;
  /** It has lasted at least since then, which a new leader could not know otherwise. */
  sinceMs?: number;
};

/** The proxy itself sends these if a task hangs up, accepts no connection or hangs. */
const SILENT_STATUSES = [502, 503, 504];
/** Projects publish these for the debuggers and reloaders of Node.js, Java, Python, Go, PHP, Ruby and front ends. */
const DEBUGGER_PORTS = [9229, 5005, 5678, 2345, 9003, 1234, 35_729, 24_678].map(
  (it) => `${it}/tcp`,
);
const LOOPBACK_MS = 60_000;
const MORE_TIME = `If it needs more time, set ${LISTEN_LABEL}`;
const ROUTE_REMEDY = `check the label ${ROUTE_LABELS.port}, and that the application does not listen only on 127.0.0.1. ${MORE_TIME}`;

/** Describes why the task's node has found that the target does not work, if it has. */
export function faultOf(task: Task, target: Route): RouteFault | undefined {
  const { host, path, port, protocol } = target;
  const where = `on port ${port}, to which its route leads`;
  if (isListening(task, port) === false)
    return { text: `does not listen ${where}`, remedy: ROUTE_REMEDY };
  const { isOpen = true, status, route = `${host}${path}` } = answerOf(task, target) ?? {};
  if (isOpen) return undefined;
  if (status === undefined)
    return {
      text: `does not speak ${protocol === "h2c" ? "h2c" : "HTTP/1.1"} ${where}`,
      remedy: `check the labels ${ROUTE_LABELS.protocol} and ${ROUTE_LABELS.port}. The task must not use TLS`,
    };
  return serverErrorOf(route, status);
}

/** Describes a route that answers only with a server error. */
export function serverErrorOf(route: string, status: number): RouteFault {
  return {
    text: `answers GET ${route} only with status ${status}${SILENT_STATUSES.includes(status) ? ", or not at all" : ""}`,
    remedy: `see the service's log. If that is expected, set ${LISTEN_LABEL}=none. ${MORE_TIME}`,
    mayRecover: true,
  };
}

/** Reports whether the proxies send requests to the task. */
export function isReady(view: TaskView, task: Task): boolean {
  return shouldRun(task) && isTaskAlive(task) && mayServe(view.node(task.nodeId ?? ""));
}

export const declaredTargetsOf = ({ spec }: Service) =>
  routeTargetsOf(spec.Labels, spec.EndpointSpec?.Ports);

/** Returns the service's probed routes, each with the worst error status of a ready task's last probe, if any. */
export function probedRoutesOf(view: TaskView, service: Service) {
  const ready = view.tasksByService(service.id).filter((task) => isReady(view, task));
  return routesOf(declaredTargetsOf(service)).flatMap((target) => {
    const answers = ready.flatMap((task) => answerOf(task, target) ?? []);
    const status = Math.max(0, ...ready.map((it) => errorStatusOf(it, target) ?? 0)) || undefined;
    return answers.some(({ isOpen }) => isOpen) ? { route: target.host + target.path, status } : [];
  });
}

/** Finds a route that each of the tasks answers worse than before the deployment. */
export function findRegression(service: Service, tasks: readonly Task[], before: WorkingRoutes) {
  const [task] = tasks;
  const target = routesOf(declaredTargetsOf(service)).find((it) =>
    tasks.every((each) => isRegression(before, it.host + it.path, errorStatusOf(each, it))),
  );
  const status = task && target && errorStatusOf(task, target);
  if (!status) return undefined;
  const fault = serverErrorOf(target.host + target.path, status);
  const check = isMissingPage(status) ? "" : "passes its health check, but ";
  const text = `a task ${check}${fault.text}, unlike before the deployment`;
  return { target, fault: { ...fault, text, taskId: task.id } };
}

/** Finds one of a revision's `brokenRoutes` that still does not work. */
export function findUnrepairedRoute(
  view: RouteView,
  service: Service,
  broken: WorkingRoutes | undefined,
): RouteProblem | undefined {
  if (!broken || !view.cluster()?.ingress) return undefined;
  const all = readyTasksIn(view)(service);
  const ready = all.filter((it) => followsRoutes(view, it));
  const outage = findRegression(service, ready, broken);
  // The old replicas prove nothing for a canary.
  const current = ready.filter((it) => !isOutdated(service, it));
  const found = outage ?? findRegression(service, current, broken);
  if (!found) return undefined;
  // The route of a renamed service stays with the former one.
  const isHeld = service.routing?.routes.some((it) => routeName(it) === routeName(found.target));
  // A task on an older node may serve it.
  const isDown = outage !== undefined && isHeld === true && ready.length === all.length;
  return { ...found.fault, isCertain: true, isDown, isRegression: true };
}

/** Reports whether the task's node checks the ports of routes that the service has gained since. */
export function followsRoutes(view: RouteView, { nodeId = "" }: Task): boolean {
  return Math.min(clusterLevel(view), nodeLevel(view.node(nodeId) ?? {})) >= READINESS_LEVEL;
}

/** Reports whether a node of 0.3.0 will say if the task listens on a port that its route has gained since. */
export function checksAddedPort(view: RouteView, task: Task, target: Route): boolean {
  return (
    clusterLevel(view) >= READINESS_LEVEL &&
    nodeLevel(view.node(task.nodeId ?? "") ?? {}) === INGRESS_LEVEL &&
    task.status.portsSeen !== undefined &&
    addedPortsOf(task, [...(task.routeTargets ?? []), target]).includes(target.port)
  );
}

/** Reports whether a node of 0.3.0 has stopped waiting for a port that the task must open (`Task.mustListen`). */
export function isRunningTooEarly(service: Service, task: Task): boolean {
  if (!task.mustListen || !isTaskAlive(task) || task.runningAtMs !== undefined) return false;
  const own = new Set(originalTargetsOf(task).map(({ port }) => port));
  return declaredTargetsOf(service).some(
    ({ port }) => own.has(port) && isListening(task, port) === false,
  );
}

/** Returns the first route that an up-to-date task is not known to serve. */
export function findRouteProblem(view: RouteView, service: Service): RouteProblem | undefined {
  const targets = declaredTargetsOf(service);
  if (targets.length === 0 || !view.cluster()?.ingress) return undefined;
  const tasks = view.tasksByService(service.id);
  const ready = tasks.filter((task) => isReady(view, task));
  // A task keeps its last status while its node is down.
  const held = tasks.filter(
    (task) =>
      shouldRun(task) && task.status.isAwaitingPorts && mayServe(view.node(task.nodeId ?? "")),
  );
  // An update replaces the outdated tasks, which may listen on the route's former port. An older node gives up on a
  // port so early that a slow start would count as a failure.
  const current = [...ready, ...held].filter(
    (task) => !isOutdated(service, task) && followsRoutes(view, task),
  );
  const pairs = targets.flatMap((target) => current.map((task) => ({ task, target })));
  // A node that cannot read a task's ports reports none of them.
  const isChecked = (task: Task) =>
    followsRoutes(view, task) && task.status.portsSeen !== undefined;
  const { routes = [], keptUntilMs = {} } = service.routing ?? {};
  const declared = routes.filter((route) => !Object.hasOwn(keptUntilMs, routeName(route)));
  const unserved = distinctTargets(declared).find((route) =>
    ready.every((task) =>
      isChecked(task)
        ? servesTarget(task, route) !== true
        : isListening(task, route.port) === false,
    ),
  );
  const isDown = unserved !== undefined;
  for (const { task, target } of pairs) {
    const fault = faultOf(task, target);
    if (fault)
      return { ...fault, text: `a task ${fault.text}`, taskId: task.id, isCertain: true, isDown };
  }
  const isUnknown = ({ task, target }: (typeof pairs)[number]) =>
    servesTarget(task, target) === undefined &&
    (isChecked(task) || !originalTargetsOf(task).some(({ port }) => port === target.port));
  // An older node keeps watching a port on which it has given up.
  const [late] = ready
    .filter((task) => !isOutdated(service, task) && !followsRoutes(view, task))
    .flatMap((task) => targets.map((target) => ({ task, target })))
    .filter(
      ({ task, target }) =>
        !(isListening(task, target.port) ?? !checksAddedPort(view, task, target)),
    );
  const { task = ready[0], target = unserved } = pairs.find(isUnknown) ?? late ?? {};
  if (!task || !target) return undefined;
  // Without a ready task, the lack of tasks is the better explanation.
  const isOnlyCause = isDown && ready.length > 0;
  const text = isListening(task, target.port)
    ? `not answering on port ${target.port} as its route needs yet`
    : `not listening on ${target.port}/tcp yet`;
  const remedy = isListening(task, target.port) ? "see the service's log" : ROUTE_REMEDY;
  return { text, remedy, taskId: task.id, isCertain: false, isDown: isOnlyCause };
}

/**
 * Returns the published ports on which the task does not listen, although earlier tasks did, or only on loopback. So
 * are all those of a task that listens nowhere or only on other ports.
 */
function lostPortsOf(task: Task, hasOtherClients: () => boolean): string[] {
  const { ports = [], portsSeenBefore = [], status } = task;
  const { portsSeen = [] } = status;
  const names = ports.map(targetNameOf);
  const served = [...portsSeenBefore, ...portsSeen].filter((it) => it.isOpen || it.wasOpen);
  const closed = portsSeen.filter((it) => !it.isOpen && names.includes(it.port));
  const isTcp = (port: string) => port.endsWith("/tcp");
  const tcp = closed.map(({ port }) => port).filter(isTcp);
  const isAll = tcp.length > 0 && tcp.length === new Set(names.filter(isTcp)).size;
  if (!portsSeen.some(({ isOpen }) => isOpen)) {
    const local = closed.flatMap((it) => (it.isLoopback ? it.port : []));
    if (local.length > 0) return local;
    if (isAll && served.some(({ port }) => isTcp(port))) return tcp;
    if (isAll && closed.some((it) => it.isSilent)) return tcp;
  }
  const isSpare = () => tcp.every((it) => DEBUGGER_PORTS.includes(it)) && hasOtherClients();
  if (isAll && closed.some((it) => it.otherPort) && !isSpare()) return tcp;
  const isNeeded = (port: string) => {
    const last = served.findLast((it) => it.port === port);
    return last !== undefined && !last.isOnDemand && (last.wasOpen ?? mustKeepPorts(task, port));
  };
  return closed.map(({ port }) => port).filter((port) => isNeeded(port) && !isInRange(names, port));
}

function historyText({ status: { portsSeen = [] }, portsSeenBefore = [] }: Task): string {
  if (portsSeen.some((it) => it.isLoopback)) return "except on 127.0.0.1";
  const { otherPort } = portsSeen.find((it) => it.otherPort) ?? {};
  if (otherPort !== undefined) return `but on port ${otherPort}`;
  if (portsSeen.some((it) => it.wasOpen)) return "although it has served before";
  const hasServed = portsSeenBefore.some((it) => it.isOpen || it.wasOpen);
  return hasServed ? "although an earlier one served" : "or on any other";
}

/** A database may listen only on loopback while it creates or upgrades its files. */
function loopbackGraceOf({ spec }: Service, seen: PortSeen | undefined, hasMoved = false) {
  if (!seen?.isLoopback || seen.wasOpen) return undefined;
  const usualMs = hasMoved && !isStateful(spec) ? LOOPBACK_MS : 2 * LOOPBACK_MS;
  return { graceMs: Math.max(usualMs, listenMsOf(spec.Labels ?? {}) ?? 0) };
}

type ServicesView = RouteView & Pick<ClusterView, "services" | "network">;

const dependentsOf = (view: ServicesView, { spec: { Name } }: Service) =>
  view
    .services()
    .filter(({ spec }) => dependenciesOf(spec.Labels).some((it) => it.serviceName === Name));

/** Finds a published port that should work, and on which no up-to-date task listens. */
export function findPortProblem(view: ServicesView, service: Service): RouteProblem | undefined {
  if (!service.spec.EndpointSpec?.Ports?.length || listenMsOf(service.spec.Labels ?? {}) === 0)
    return undefined;
  const ready = view.tasksByService(service.id).filter((task) => isReady(view, task));
  const current = ready.filter((it) => !isOutdated(service, it));
  // Of several replicas, only the elected one may listen. Those of the old version prove nothing for a canary.
  const open = new Set(
    current.flatMap(
      ({ status }) => status.portsSeen?.flatMap((it) => (it.isOpen ? it.port : [])) ?? [],
    ),
  );
  for (const task of current.filter(({ status }) =>
    status.portsSeen?.some(({ isOpen }) => !isOpen),
  )) {
    const lost = lostPortsOf(
      task,
      () => declaredTargetsOf(service).length > 0 || dependentsOf(view, service).length > 0,
    );
    const [port] = lost;
    if (port === undefined || lost.some((it) => open.has(it))) continue;
    const isOn = (it: PortSeen) => it.port === port;
    const hasMoved = task.portsSeenBefore?.some((it) => isOn(it) && it.isOpen);
    return {
      ...loopbackGraceOf(service, task.status.portsSeen?.find(isOn), hasMoved),
      sinceMs: view.tasksByService(service.id).reduce((ms, it) => Math.max(ms, it.updatedAtMs), 0),
      text: `a task does not listen on its published port ${port.replace("/tcp", "")}, ${historyText(task)}`,
      remedy: `check the port's number, and that the application does not listen only on 127.0.0.1. If the port is no longer used, stop publishing it, or set ${LISTEN_LABEL}=none. ${MORE_TIME}`,
      taskId: task.id,
      // A task has no deadline for opening such a port.
      isCertain: task.status.portsSeen?.some((it) => it.wasOpen && it.port === port) === true,
      isDown: ready.every(({ status }) =>
        status.portsSeen?.some((it) => it.port === port && !it.isOpen),
      ),
      isUnrouted: true,
    };
  }
  return undefined;
}

const readyTasksIn = (view: TaskView) => (service: Service) =>
  view.tasksByService(service.id).filter((task) => isReady(view, task));

/** Finds a server that has left the port at which its clients expect it. */
export function findMoveProblem(
  view: ServicesView & FilesView,
  service: Service,
): RouteProblem | undefined {
  const readyOf = readyTasksIn(view);
  const change = portChangeOf(service, readyOf);
  if (!change) return undefined;
  const { task, lost, open } = change;
  const left = findLeftClient(view, service, change, readyOf);
  // The host's network publishes every port.
  const isSilent = lost.length > 0 && open.length === 0 && isOnHostNetwork(view, task.spec);
  if (!left && !isSilent) return undefined;
  const port = left?.port ?? lost[0] ?? 0;
  const client = left ? `, where ${left.client.spec.Name} appears to expect it` : "";
  // Without another new port, it may just be slow to start.
  const hasMoved = hasSuccessor(change, port);
  return {
    text: `a task listens on ${openPortsText(open)}, and no longer on ${port}${client}`,
    remedy: `keep that port, or change its clients in the same deployment. If nothing uses it, set ${LISTEN_LABEL}=none`,
    taskId: task.id,
    isCertain: false,
    isDown: !readyOf(service).some(({ status }) => status.listensOn?.includes(port)),
    isUnrouted: true,
    ...(hasMoved && listenMsOf(service.spec.Labels ?? {}) === undefined && { mayRecover: true }),
  };
}

/** Finds a client whose last change has replaced the port of its server with one that is closed. */
export function findClientProblem(
  view: ServicesView & FilesView,
  service: Service,
): RouteProblem | undefined {
  const { spec, previousSpec } = service;
  if (!previousSpec || listenMsOf(spec.Labels ?? {}) === 0) return undefined;
  const [before, after] = [previousSpec, spec].map((it) => {
    const { ContainerSpec } = it.TaskTemplate;
    return [endpointsOf(it), ContainerSpec.Configs, bundlesOf(ContainerSpec)];
  });
  if (isSameSpec(before, after)) return undefined;
  const readyOf = readyTasksIn(view);
  const task = readyOf(service).find((it) => !isOutdated(service, it));
  const wrong = task && findWrongPorts(view, service, readyOf).find((it) => it.hasWorked);
  return (
    wrong && {
      text: `it ${wrong.text}`,
      remedy: `name the container's port, not the published one. If that is intended, set ${LISTEN_LABEL}=none`,
      taskId: task.id,
      isCertain: false,
      isDown: false,
      isUnrouted: true,
      mayRecover: true,
    }
  );
}

/** Finds a backend that no longer listens, although another service may need it or it has moved to loopback. */
export function findBackendProblem(view: ServicesView, service: Service): RouteProblem | undefined {
  const { Labels = {} } = service.spec;
  const anyOf = (list: Task["portsSeenBefore"]) => list?.find(({ port }) => port === ANY_PORT);
  const isSilent = ({ status }: Task) => anyOf(status.portsSeen)?.isOpen === false;
  const tasks = view.tasksByService(service.id);
  if (!tasks.some(isSilent) || listenMsOf(Labels) === 0) return undefined;
  const ready = tasks.filter((task) => isReady(view, task));
  const current = ready.filter((it) => !isOutdated(service, it));
  const hasServed = ({ status, portsSeenBefore }: Task) =>
    [anyOf(status.portsSeen), anyOf(portsSeenBefore)].some((it) => it?.isOpen || it?.wasOpen);
  // A client that shares a volume may use a Unix socket in it.
  const isOutOfReach = ({ status, spec }: Task) =>
    anyOf(status.portsSeen)?.isLoopback &&
    dependentsOf(view, service).some((it) => !sharesMount(spec, it.spec.TaskTemplate));
  const task = current.find(hasServed) ?? current.find(isOutOfReach);
  if (!task || !current.every(isSilent)) return undefined;
  const { isLoopback, wasOpen } = anyOf(task.status.portsSeen) ?? {};
  const hasClient = dependentsOf(view, service).length > 0;
  // A client need not declare its dependency.
  const mayHaveClient = () =>
    !anyOf(task.portsSeenBefore)?.hasLapsed && neighborsOf(view, service).length > 0;
  if (hasMovedToSocket(view, service, readyTasksIn(view))) return undefined;
  if (!hasClient && (wasOpen ?? !(isLoopback ?? mayHaveClient()))) return undefined;
  return {
    text: `a task listens on no port, ${historyText(task)}${hasClient ? ", and another service depends on it" : ""}`,
    remedy: `check that the application does not listen only on 127.0.0.1. If it needs no port, set ${LISTEN_LABEL}=none. ${MORE_TIME}`,
    ...loopbackGraceOf(service, anyOf(task.status.portsSeen), hasServed(task)),
    taskId: task.id,
    isCertain: wasOpen === true,
    isDown: ready.every(isSilent),
    isUnrouted: true,
  };
}

/** A script that pauses a container for a backup may never resume it. */
export function findPauseProblem(view: RouteView, service: Service): RouteProblem | undefined {
  const tasks = view.tasksByService(service.id);
  const task = tasks.find((it) => it.status.isPaused && isReady(view, it));
  if (!task) return undefined;
  const host = view.node(task.nodeId ?? "")?.description?.Hostname;
  return {
    text: "a task's container is paused",
    remedy: `run "docker unpause ${task.status.container?.id.slice(0, 12)}" on ${host}`,
    taskId: task.id,
    isCertain: false,
    isDown: tasks.every((it) => it.status.isPaused ?? !isReady(view, it)),
    isUnrouted: true,
    isPaused: true,
    sinceMs: task.updatedAtMs,
  };
}

/** A container without its network still listens, and passes its health check. */
export function findLostNetwork(view: RouteView, service: Service): RouteProblem | undefined {
  const ready = readyTasksIn(view)(service);
  const task = ready.find(({ status }) => status.lostNetwork);
  if (!task) return undefined;
  return {
    text: `a task's container has been disconnected from network ${task.status.lostNetwork}`,
    remedy: `replace it with "docker service update --force ${service.spec.Name}"`,
    taskId: task.id,
    sinceMs: task.updatedAtMs,
    // It must not fail the deployment that replaces it.
    isCertain: !isOutdated(service, task),
    isDown: ready.every(({ status }) => status.lostNetwork),
    isUnrouted: true,
  };
}
