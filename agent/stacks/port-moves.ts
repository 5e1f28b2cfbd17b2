/**
 * Moves published ports between the services of a stack, including swaps and cycles. A single Raft proposal first
 * releases the ports and then assigns them, so two services never hold the same port.
 */
import type { PortConfig, Service, ServiceSpec } from "../../core/objects/service.ts";

/** Maps `<protocol>/<port>` to the names of the services that publish that port in the new revision. */
export type PortTakers = ReadonlyMap<string, ReadonlySet<string>>;

export function portTakers(wishes: readonly ServiceSpec[]): PortTakers {
  const takers = new Map<string, Set<string>>();
  for (const { Name, EndpointSpec } of wishes) {
    for (const port of EndpointSpec?.Ports ?? []) {
      const key = portKey(port);
      if (key !== undefined) takers.set(key, (takers.get(key) ?? new Set()).add(Name));
    }
  }
  return takers;
}

/**
 * Returns the service's spec and endpoint, minus the published ports that are moving to other services. Returns
 * `undefined` if no port is moving.
 * @param wish the service's spec in the stack's new revision
 */
export function withoutMovedPorts(
  { spec, endpoint }: Service,
  wish: ServiceSpec,
  takers: PortTakers,
): Partial<Pick<Service, "spec" | "endpoint">> | undefined {
  const named = spec.EndpointSpec?.Ports ?? [];
  const namedKeys = new Set(named.map(portKey));
  const isOpen = wish.EndpointSpec?.Ports?.some((port) => !port.PublishedPort) ?? false;
  const becomesHostPort = (port: PortConfig) =>
    port.PublishMode !== "host" &&
    wish.EndpointSpec?.Ports?.some(
      (one) => one.PublishMode === "host" && portKey(one) === portKey(port),
    );
  const stays = (port: PortConfig) => {
    const found = takers.get(portKey(port) ?? "");
    if (found === undefined) return true;
    // Several services can share a host-mode port, but only if none of them publishes it in ingress mode.
    return found.has(spec.Name) && (found.size === 1 || !becomesHostPort(port));
  };
  const kept = named.filter(stays);
  const served = endpoint?.ports.filter(
    // Keep an automatically assigned port as long as the file still asks for automatic assignment.
    (port) => stays(port) || (isOpen && !namedKeys.has(portKey(port))),
  );
  const without = {
    ...(kept.length === named.length
      ? {}
      : { spec: { ...spec, EndpointSpec: { ...spec.EndpointSpec, Ports: kept } } }),
    ...(!endpoint || served?.length === endpoint.ports.length
      ? {}
      : { endpoint: { ...endpoint, ports: served ?? [] } }),
  };
  return Object.keys(without).length === 0 ? undefined : without;
}

/** Returns `undefined` if the published port is assigned automatically. */
function portKey({ Protocol = "tcp", PublishedPort }: PortConfig): string | undefined {
  return PublishedPort ? `${Protocol}/${PublishedPort}` : undefined;
}
