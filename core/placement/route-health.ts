/** Judges whether a service's routes reach its tasks. Deployments, alerts and `shoal why` all use this verdict. */
import { ROUTE_LABELS } from "../ingress/labels.ts";
import { isListening, originalPortsOf, routePortsOf } from "../ingress/ports.ts";
import { LISTEN_LABEL } from "../objects/listen.ts";
import { mayServe } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskAlive, type Task } from "../objects/task.ts";
import { clusterLevel, nodeLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView, TaskView } from "../store/view.ts";
import { shouldRun } from "./slot.ts";
import { isOutdated } from "./task-dirty.ts";

export type RouteView = TaskView & Pick<ClusterView, "cluster">;

export type RouteProblem = {
  text: string;
  taskId: string;
  /** False while the task may yet open the port. */
  isCertain: boolean;
  /** True if some route reaches no task at all. */
  isDown: boolean;
};

export const ROUTE_REMEDY = `check the label ${ROUTE_LABELS.port}, and that the application does not listen only on 127.0.0.1. If it needs more time, set ${LISTEN_LABEL}`;

/** Reports whether the proxies send requests to the task. */
export function isReady(view: TaskView, task: Task): boolean {
  return shouldRun(task) && isTaskAlive(task) && mayServe(view.node(task.nodeId ?? ""));
}

export const declaredPortsOf = ({ spec }: Service) =>
  routePortsOf(spec.Labels, spec.EndpointSpec?.Ports);

/** Reports whether the task's node checks the ports of routes that the service has gained since. */
export function followsRoutes(view: RouteView, { nodeId = "" }: Task): boolean {
  return Math.min(clusterLevel(view), nodeLevel(view.node(nodeId) ?? {})) >= READINESS_LEVEL;
}

/** Returns the first port of a route on which an up-to-date task is not known to listen. */
export function findRouteProblem(view: RouteView, service: Service): RouteProblem | undefined {
  const ports = declaredPortsOf(service);
  if (ports.length === 0 || !view.cluster()?.ingress) return undefined;
  const tasks = view.tasksByService(service.id);
  const ready = tasks.filter((task) => isReady(view, task));
  const held = tasks.filter((task) => shouldRun(task) && task.status.isAwaitingPorts);
  // An update replaces the others, and they may listen on the route's former port.
  const current = [...ready, ...held].filter((task) => !isOutdated(service, task));
  const find = (isMatch: (task: Task, port: number) => boolean) =>
    ports.flatMap((port) => {
      const task = current.find((it) => isMatch(it, port));
      return task ? { port, taskId: task.id } : [];
    })[0];
  // An older node gives up on a port so early that a slow start would count as a failure.
  const closed = find(
    (task, port) => isListening(task, port) === false && followsRoutes(view, task),
  );
  if (closed) {
    const isDown = (service.routing?.routes ?? []).some(({ port }) =>
      ready.every((task) => isListening(task, port) === false),
    );
    const text = `a task does not listen on port ${closed.port}, to which its route leads`;
    return { text, taskId: closed.taskId, isCertain: true, isDown };
  }
  // A node that cannot read a task's ports reports none of them.
  const unknown = find(
    (task, port) =>
      isListening(task, port) === undefined &&
      followsRoutes(view, task) &&
      (task.status.portsSeen !== undefined || !originalPortsOf(task).includes(port)),
  );
  if (!unknown) return undefined;
  const text = `not listening on ${unknown.port}/tcp yet`;
  return { text, taskId: unknown.taskId, isCertain: false, isDown: false };
}
