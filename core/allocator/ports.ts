/**
 * Allocates the published ports that a service's spec leaves unspecified.
 *
 * An ingress port belongs to one service per protocol, cluster-wide. Several services may publish the same host-mode
 * port, because the scheduler places them on different nodes, but it must not equal an ingress port.
 */
import type { ServiceId } from "../ids.ts";
import type { PortConfig, Service, ServiceEndpoint } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";

/** The range of dynamically allocated published ports. Source: SwarmKit manager/allocator/portallocator.go. */
export const DYNAMIC_PORT_MIN = 30_000;
export const DYNAMIC_PORT_MAX = 32_767;

export type AllocatedPort = ServiceEndpoint["ports"][number];

/** Maps `<protocol>/<port>` to the services that publish the port, with their publish modes. */
export type PortTable = Map<string, { serviceId: ServiceId; mode: "ingress" | "host" }[]>;

/** Collects the cluster's published ports, both specified and dynamically allocated. */
export function openPortTable(view: ClusterView): PortTable {
  const table: PortTable = new Map();
  for (const service of view.services()) {
    const ports = [...(service.spec.EndpointSpec?.Ports ?? []), ...(service.endpoint?.ports ?? [])];
    for (const port of ports) addPort(table, service.id, port);
  }
  return table;
}

function addPort(table: PortTable, serviceId: ServiceId, port: PortConfig): void {
  if (!port.PublishedPort) return;
  const key = `${port.Protocol ?? "tcp"}/${port.PublishedPort}`;
  const holders = table.get(key);
  const holder = { serviceId, mode: port.PublishMode ?? "ingress" };
  if (holders) holders.push(holder);
  else table.set(key, [holder]);
}

/**
 * Allocates the service's published ports, and records them in `table`. Returns the ports with all fields filled in, or
 * an error message on failure.
 *
 * The service keeps dynamic ports that it was given earlier. In host mode, a published port of 0 stays 0, so that the
 * Docker Engine chooses the port.
 */
export function allocatePorts(table: PortTable, service: Service): AllocatedPort[] | string {
  const specPorts = service.spec.EndpointSpec?.Ports ?? [];
  const explicitPorts = new Set(
    specPorts.map((specPort) => `${specPort.Protocol ?? "tcp"}/${specPort.PublishedPort}`),
  );
  // An earlier dynamic port cannot be kept if the spec now publishes that port explicitly.
  const previousPorts = (service.endpoint?.ports ?? []).filter(
    ({ Protocol, PublishedPort }) => !explicitPorts.has(`${Protocol}/${PublishedPort}`),
  );
  const ports: AllocatedPort[] = [];
  for (const specPort of specPorts) {
    const port: AllocatedPort = {
      Protocol: specPort.Protocol ?? "tcp",
      TargetPort: specPort.TargetPort,
      PublishedPort: specPort.PublishedPort ?? 0,
      PublishMode: specPort.PublishMode ?? "ingress",
    };
    if (port.PublishedPort === 0 && port.PublishMode === "ingress") {
      const published =
        takePreviousPort(previousPorts, port) ?? firstFreePort(table, port.Protocol);
      if (published === undefined) {
        return `Cannot publish port ${port.TargetPort}/${port.Protocol}: all dynamic ports from ${DYNAMIC_PORT_MIN} to ${DYNAMIC_PORT_MAX} are in use; specify a published port`;
      }
      port.PublishedPort = published;
    }
    const conflict = (table.get(`${port.Protocol}/${port.PublishedPort}`) ?? []).find(
      (holder) =>
        holder.serviceId !== service.id &&
        (port.PublishMode === "ingress" || holder.mode === "ingress"),
    );
    if (conflict !== undefined && port.PublishedPort !== 0) {
      return `Cannot publish port ${port.PublishedPort}/${port.Protocol}: service ${conflict.serviceId} already publishes it in ${conflict.mode} mode; choose another port`;
    }
    addPort(table, service.id, port);
    ports.push(port);
  }
  return ports;
}

/**
 * Reuses a published port that was allocated to the service earlier. Finds the entry of `previousPorts` with the same
 * target port, removes it, and returns its published port.
 */
function takePreviousPort(previousPorts: AllocatedPort[], port: AllocatedPort): number | undefined {
  const index = previousPorts.findIndex(
    (other) =>
      other.Protocol === port.Protocol &&
      other.TargetPort === port.TargetPort &&
      other.PublishMode === port.PublishMode &&
      other.PublishedPort >= DYNAMIC_PORT_MIN &&
      other.PublishedPort <= DYNAMIC_PORT_MAX,
  );
  return index < 0 ? undefined : previousPorts.splice(index, 1)[0]?.PublishedPort;
}

function firstFreePort(table: PortTable, protocol: string): number | undefined {
  for (let port = DYNAMIC_PORT_MIN; port <= DYNAMIC_PORT_MAX; port += 1) {
    if (!table.has(`${protocol}/${port}`)) return port;
  }
  return undefined;
}
