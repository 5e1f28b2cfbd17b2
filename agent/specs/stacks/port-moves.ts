/**
 * Moves published ports between the services of a stack, including swaps and cycles. A single Raft proposal first
 * releases the ports and then assigns them, so two services never hold the same port.
 */
import type { PortConfig, Service, ServiceSpec } from "../../../core/objects/service.ts";

/** Maps `<protocol>/<port>` to the names of the services that publish that port in the new revision. */
export type PortTakers = ReadonlyMap<string, ReadonlySet<string>>;

export function portTakers(specs: readonly ServiceSpec[]): PortTakers {
  const takers = new Map<string, Set<string>>();
  for (const { Name, EndpointSpec } of specs) {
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
 * @param newSpec the service's spec in the stack's new revision
 */
export function withoutMovedPorts(
  { spec, endpoint }: Service,
  newSpec: ServiceSpec,
  takers: PortTakers,
): Partial<Pick<Service, "spec" | "endpoint">> | undefined {
  const specPorts = spec.EndpointSpec?.Ports ?? [];
  const specPortKeys = new Set(specPorts.map(portKey));
  const wantsDynamicPort =
    newSpec.EndpointSpec?.Ports?.some((port) => !port.PublishedPort) ?? false;
  const becomesHostPort = (port: PortConfig) =>
    port.PublishMode !== "host" &&
    newSpec.EndpointSpec?.Ports?.some(
      (other) => other.PublishMode === "host" && portKey(other) === portKey(port),
    );
  const keepsPort = (port: PortConfig) => {
    const publishers = takers.get(portKey(port) ?? "");
    if (publishers === undefined) return true;
    // Several services can share a host-mode port, but only if none of them publishes it in ingress mode.
    return publishers.has(spec.Name) && (publishers.size === 1 || !becomesHostPort(port));
  };
  const remainingSpecPorts = specPorts.filter(keepsPort);
  const remainingEndpointPorts = endpoint?.ports.filter(
    // Keep an automatically assigned port as long as the file still asks for automatic assignment.
    (port) => keepsPort(port) || (wantsDynamicPort && !specPortKeys.has(portKey(port))),
  );
  const update = {
    ...(remainingSpecPorts.length === specPorts.length
      ? {}
      : { spec: { ...spec, EndpointSpec: { ...spec.EndpointSpec, Ports: remainingSpecPorts } } }),
    ...(!endpoint || remainingEndpointPorts?.length === endpoint.ports.length
      ? {}
      : { endpoint: { ...endpoint, ports: remainingEndpointPorts ?? [] } }),
  };
  return Object.keys(update).length === 0 ? undefined : update;
}

/** Returns `<protocol>/<published port>`, or `undefined` if the published port is assigned automatically. */
function portKey({ Protocol = "tcp", PublishedPort }: PortConfig): string | undefined {
  return PublishedPort ? `${Protocol}/${PublishedPort}` : undefined;
}
