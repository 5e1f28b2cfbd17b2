/** Judges whether a service's routes reach its tasks. Deployments, alerts and `shoal why` all use this verdict. */
import { ROUTE_LABELS } from "../ingress/labels.ts";
import {
  answerOf,
  distinctTargets,
  isListening,
  originalTargetsOf,
  routeTargetsOf,
  servesTarget,
} from "../ingress/ports.ts";
import type { Route } from "../objects/ingress.ts";
import { LISTEN_LABEL, listenMsOf } from "../objects/listen.ts";
import { mayServe } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskAlive, type Task } from "../objects/task.ts";
import { clusterLevel, nodeLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView, TaskView } from "../store/view.ts";
import { shouldRun } from "./slot.ts";
import { isOutdated } from "./task-dirty.ts";

export type RouteView = TaskView & Pick<ClusterView, "cluster">;

/** `text` continues "a task". */
export type RouteFault = {
  text: string;
  remedy: string;
  /** True for server errors, which another service may cause. */
  mayRecover?: true;
};

export type RouteProblem = RouteFault & {
  taskId: string;
  /** False while the task may yet open the port. */
  isCertain: boolean;
  /** True if no task is known to serve one of the routes. */
  isDown: boolean;
  /** True if the problem is that of a published port instead of a route. */
  isPublished?: true;
};

/** The proxy itself sends these if a task hangs up, accepts no connection or hangs. */
const SILENT_STATUSES = [502, 503, 504];
const MORE_TIME = `If it needs more time, set ${LISTEN_LABEL}`;
const ROUTE_REMEDY = `check the label ${ROUTE_LABELS.port}, and that the application does not listen only on 127.0.0.1. ${MORE_TIME}`;

/** Describes why the task's node has found that the target does not work, if it has. */
export function faultOf(task: Task, target: Route): RouteFault | undefined {
  const { host, path, port, protocol } = target;
  const where = `on port ${port}, to which its route leads`;
  if (isListening(task, port) === false)
    return { text: `does not listen ${where}`, remedy: ROUTE_REMEDY };
  const { isOpen = true, status } = answerOf(task, target) ?? {};
  if (isOpen) return undefined;
  if (status === undefined)
    return {
      text: `does not speak ${protocol === "h2c" ? "h2c" : "HTTP/1.1"} ${where}`,
      remedy: `check the labels ${ROUTE_LABELS.protocol} and ${ROUTE_LABELS.port}. The task must not use TLS`,
    };
  return {
    text: `answers GET ${host}${path} only with status ${status}${SILENT_STATUSES.includes(status) ? ", or not at all" : ""}`,
    remedy: `see the service's log. If that status is expected, add a health check. ${MORE_TIME}`,
    mayRecover: true,
  };
}

/** Reports whether the proxies send requests to the task. */
export function isReady(view: TaskView, task: Task): boolean {
  return shouldRun(task) && isTaskAlive(task) && mayServe(view.node(task.nodeId ?? ""));
}

export const declaredTargetsOf = ({ spec }: Service) =>
  routeTargetsOf(spec.Labels, spec.EndpointSpec?.Ports);

/** Reports whether the task's node checks the ports of routes that the service has gained since. */
export function followsRoutes(view: RouteView, { nodeId = "" }: Task): boolean {
  return Math.min(clusterLevel(view), nodeLevel(view.node(nodeId) ?? {})) >= READINESS_LEVEL;
}

/** Returns the first route that an up-to-date task is not known to serve. */
export function findRouteProblem(view: RouteView, service: Service): RouteProblem | undefined {
  const targets = declaredTargetsOf(service);
  if (targets.length === 0 || !view.cluster()?.ingress) return undefined;
  const tasks = view.tasksByService(service.id);
  const ready = tasks.filter((task) => isReady(view, task));
  const held = tasks.filter((task) => shouldRun(task) && task.status.isAwaitingPorts);
  // An update replaces the outdated tasks, which may listen on the route's former port. An older node gives up on a
  // port so early that a slow start would count as a failure.
  const current = [...ready, ...held].filter(
    (task) => !isOutdated(service, task) && followsRoutes(view, task),
  );
  const pairs = targets.flatMap((target) => current.map((task) => ({ task, target })));
  // A node that cannot read a task's ports reports none of them.
  const isChecked = (task: Task) =>
    followsRoutes(view, task) && task.status.portsSeen !== undefined;
  const unserved = distinctTargets(service.routing?.routes ?? []).find((route) =>
    ready.every((task) => isChecked(task) && servesTarget(task, route) !== true),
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
  const { task = ready[0], target = unserved } = pairs.find(isUnknown) ?? {};
  if (!task || !target) return undefined;
  // Without a ready task, the lack of tasks is the better explanation.
  const isOnlyCause = isDown && ready.length > 0;
  const text = isListening(task, target.port)
    ? `not answering on port ${target.port} as its route needs yet`
    : `not listening on ${target.port}/tcp yet`;
  const remedy = isListening(task, target.port) ? "see the service's log" : ROUTE_REMEDY;
  return { text, remedy, taskId: task.id, isCertain: false, isDown: isOnlyCause };
}

/** Finds a task that listens on none of its published ports, although an earlier one did. */
export function findPortProblem(view: RouteView, service: Service): RouteProblem | undefined {
  if (!service.spec.EndpointSpec?.Ports?.length || listenMsOf(service.spec.Labels ?? {}) === 0)
    return undefined;
  const lostPortOf = (task: Task) => {
    const ports = (task.ports ?? []).flatMap((it) => (it.Protocol === "tcp" ? it.TargetPort : []));
    const wasOpen = (port: number) =>
      task.portsSeenBefore?.some((it) => (it.isOpen || it.wasOpen) && it.port === `${port}/tcp`);
    return ports.every((port) => isListening(task, port) === false)
      ? ports.find(wasOpen)
      : undefined;
  };
  const ready = view.tasksByService(service.id).filter((task) => isReady(view, task));
  const task = ready.find((it) => it.portsSeenBefore && lostPortOf(it) && !isOutdated(service, it));
  // Of several replicas, only the elected one may listen. Those of the old version prove nothing for a canary.
  const isServed = ready.some(
    (it) =>
      !isOutdated(service, it) && it.ports?.some(({ TargetPort }) => isListening(it, TargetPort)),
  );
  if (isServed) return undefined;
  return (
    task && {
      text: `a task does not listen on its published port ${lostPortOf(task)}, as an earlier one did`,
      remedy: `check that the application does not listen only on 127.0.0.1. If the port is no longer used, stop publishing it, or set ${LISTEN_LABEL}=none`,
      taskId: task.id,
      // Such a task has no deadline for opening its port.
      isCertain: false,
      isDown: ready.every(lostPortOf),
      isPublished: true,
    }
  );
}
