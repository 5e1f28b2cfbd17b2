/**
 * Formats IPv6 addresses, routes and neighbours as `ip -6` arguments. Desired and actual objects use the same format so
 * that they can be compared as strings.
 */
import type { MeshAddress6, MeshNeighbour6, MeshProxy, MeshRoute } from "../plan/plan.ts";
import { neighbourLine, scopedRouteLine } from "./render.ts";

/** Returns the arguments of `ip -6 addr`. */
export function addressLine6({ address, prefixLength, device }: MeshAddress6): string {
  return `${address}/${prefixLength} dev ${device}`;
}

/** Returns the arguments of `ip -6 route`. Unlike IPv4 routes, these have no scope. */
export function routeLine6(route: MeshRoute): string {
  return scopedRouteLine(route, route.via === undefined ? "" : " onlink");
}

/** Returns the arguments of `ip -6 neigh replace`. */
export function neighbourLine6(neighbour: MeshNeighbour6): string {
  return neighbourLine(neighbour, neighbour.device);
}

/** Returns the arguments of `ip -6 neigh del`. */
export function neighbourKey6({
  address,
  device,
}: Pick<MeshNeighbour6, "address" | "device">): string {
  return `${address} dev ${device}`;
}

/** Returns the arguments of `ip -6 neigh … proxy`. */
export function proxyLine({ address, bridge }: MeshProxy): string {
  return `${address} dev ${bridge}`;
}
