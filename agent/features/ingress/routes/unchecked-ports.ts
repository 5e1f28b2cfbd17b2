/** Finds the routes whose port no node checks. One of 0.3.0 leaves out the tasks with a health check. */
import { routeName } from "../../../../core/ingress/labels.ts";
import { isListening, routesOf } from "../../../../core/ingress/ports.ts";
import type { Service } from "../../../../core/objects/service.ts";
import {
  declaredTargetsOf,
  followsRoutes,
  isReady,
} from "../../../../core/placement/route-health.ts";
import { isOutdated } from "../../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { publishAddressOf } from "../../../../net/mesh/plan/planner.ts";

const PROBES_MAX = 32;

/** Returns the address of one up-to-date task for each such route. */
export function uncheckedPorts(view: ClusterView, services: readonly Service[]) {
  const networks = new Map(view.networks().map((it) => [it.id, it]));
  const all = services.flatMap((service) => {
    const tasks = view
      .tasksByService(service.id)
      .filter((it) => isReady(view, it) && !isOutdated(service, it) && !followsRoutes(view, it));
    return routesOf(tasks.length > 0 ? declaredTargetsOf(service) : []).flatMap((route) => {
      const { port } = route;
      const task = tasks.find((it) => isListening(it, port) === undefined);
      const addresses = (task?.networks ?? []).flatMap(({ networkId, address }) =>
        address ? { networkId, address } : [],
      );
      const host = publishAddressOf({ addresses }, networks);
      return host ? { service: service.spec.Name, route: routeName(route), host, port } : [];
    });
  });
  return all.slice(0, PROBES_MAX);
}
