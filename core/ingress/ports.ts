/** Finds the ports to which routes lead, and what a task's node has reported about them. */
import { listenMsOf } from "../objects/listen.ts";
import type { Labels } from "../objects/object-meta.ts";
import type { Task } from "../objects/task.ts";
import { declaredRoutes, hasRouteLabels } from "./labels.ts";

type Published = { Protocol?: string; TargetPort: number }[];

/** Tasks share their labels (store/shared-values.ts), and are checked in every round. */
const parsed = new WeakMap<Labels, Map<string, number[]>>();

/** Returns the ports that must be open, in ascending order. With `shoal.listen=none`, nothing is checked. */
export function routePortsOf(Labels: Labels | undefined, Ports: Published = []): number[] {
  if (!Labels || !hasRouteLabels(Labels) || listenMsOf(Labels) === 0) return [];
  const key = Ports.map(({ Protocol = "tcp", TargetPort }) => `${TargetPort}/${Protocol}`).join();
  return parsed.getOrInsert(Labels, new Map()).getOrInsertComputed(key, () => {
    const { routes } = declaredRoutes({ Labels, EndpointSpec: { Ports } });
    return [...new Set(routes.map(({ port }) => port))].sort((a, b) => a - b);
  });
}

/** Returns the ports of the routes that the service had when the task was created. */
export const originalPortsOf = ({ serviceLabels, ports }: Task) =>
  routePortsOf(serviceLabels, ports);

/** Returns whether the task listens on the TCP port, or undefined if its node has not said so. */
export function isListening({ status }: Task, port: number): boolean | undefined {
  return status.portsSeen?.find((seen) => seen.port === `${port}/tcp`)?.isOpen;
}

/** Reports whether the task is known to listen, and not to miss a port of its own routes. */
export function servesRoutes(task: Task): boolean {
  return (
    task.status.portsSeen?.some(({ isOpen }) => isOpen) === true &&
    originalPortsOf(task).every((port) => isListening(task, port) !== false)
  );
}
