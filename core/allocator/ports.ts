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
 * Returns the service's ports with protocol, mode and published port filled in, and records them in `table`. Dynamic
 * ports that were allocated earlier are kept. In host mode, a published port of 0 stays 0, so that the engine chooses
 * the port. Returns an error message on failure.
 */
export function allocatePorts(table: PortTable, service: Service): AllocatedPort[] | string {
  const wishes = service.spec.EndpointSpec?.Ports ?? [];
  const named = new Set(wishes.map((wish) => `${wish.Protocol ?? "tcp"}/${wish.PublishedPort}`));
  // An earlier dynamic port cannot be kept if the spec now publishes that port explicitly.
  const kept = (service.endpoint?.ports ?? []).filter(
    ({ Protocol, PublishedPort }) => !named.has(`${Protocol}/${PublishedPort}`),
  );
  const ports: AllocatedPort[] = [];
  for (const wish of wishes) {
    const port: AllocatedPort = {
      Protocol: wish.Protocol ?? "tcp",
      TargetPort: wish.TargetPort,
      PublishedPort: wish.PublishedPort ?? 0,
      PublishMode: wish.PublishMode ?? "ingress",
    };
    if (port.PublishedPort === 0 && port.PublishMode === "ingress") {
      const found = takeKept(kept, port) ?? firstFree(table, port.Protocol);
      if (found === undefined) {
        return `Cannot publish port ${port.TargetPort}/${port.Protocol}: all dynamic ports from ${DYNAMIC_PORT_MIN} to ${DYNAMIC_PORT_MAX} are in use; specify a published port`;
      }
      port.PublishedPort = found;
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
 * Reuses a dynamically allocated published port. Finds the entry of `kept` (the service's earlier ports) with the same
 * target port, removes it, and returns its published port.
 */
function takeKept(kept: AllocatedPort[], port: AllocatedPort): number | undefined {
  const index = kept.findIndex(
    (other) =>
      other.Protocol === port.Protocol &&
      other.TargetPort === port.TargetPort &&
      other.PublishMode === port.PublishMode &&
      other.PublishedPort >= DYNAMIC_PORT_MIN &&
      other.PublishedPort <= DYNAMIC_PORT_MAX,
  );
  return index < 0 ? undefined : kept.splice(index, 1)[0]?.PublishedPort;
}

function firstFree(table: PortTable, protocol: string): number | undefined {
  for (let port = DYNAMIC_PORT_MIN; port <= DYNAMIC_PORT_MAX; port += 1) {
    if (!table.has(`${protocol}/${port}`)) return port;
  }
  return undefined;
}
