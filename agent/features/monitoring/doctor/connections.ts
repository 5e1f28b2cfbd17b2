/**
 * Counts open connections to published ports, by ingress node and task. The conntrack table is read only on request.
 */
import { type Flow, kernelFlows } from "../../../../net/mesh/flows.ts";
import { addressDigits } from "../../../../net/mesh/plan/family.ts";
import { PROTOCOL_NUMBERS } from "../../../../net/mesh/plan/names.ts";
import type { PortConnections } from "../../../../net/rpc/methods.ts";
import type { MeshTable } from "../../../../net/endpoints/table.ts";
import { PORT_CONNECTIONS_MAX } from "../../../../net/rpc/limits.ts";

/** Returns a function that counts this node's connections. Concurrent callers share one read of the conntrack table. */
export function createConnectionCount(
  loadTable: () => Promise<MeshTable>,
): () => Promise<PortConnections[]> {
  let running: Promise<PortConnections[]> | undefined;
  return () => {
    running ??= loadTable()
      .then(countConnections)
      .finally(() => {
        running = undefined;
      });
    return running;
  };
}

/**
 * Counts the open connections to published ports.
 * @throws {ClusterError} with code `unavailable` if the conntrack table cannot be read.
 */
async function countConnections(table: MeshTable): Promise<PortConnections[]> {
  const addresses = new Set(
    [...table.endpoints.values()].flatMap((endpoint) => endpoint.addresses.flatMap(bothOf)),
  );
  const flows = kernelFlows();
  try {
    return connectionsOf(table, await flows.find(addresses));
  } finally {
    await flows.close();
  }
}

/**
 * Counts conntrack entries by published port and task. Connections to a service's virtual IP are internal to the
 * cluster, and are not counted.
 */
export function connectionsOf(
  table: Pick<MeshTable, "services" | "endpoints">,
  flows: readonly Pick<
    Flow,
    | "family"
    | "replySource"
    | "destination"
    | "destinationPort"
    | "protocol"
    | "isTranslated"
    | "isClosed"
  >[],
): PortConnections[] {
  const services = new Map([...table.services.values()].map((one) => [one.serviceId, one]));
  const digits = (address: string) =>
    addressDigits(address.includes(":") ? "ipv6" : "ipv4", address);
  const virtual = new Set(
    [...services.values()].flatMap((one) => one.virtualIps.flatMap(bothOf)).map(digits),
  );
  const taskOf = new Map(
    [...table.endpoints.values()].flatMap((endpoint) =>
      endpoint.addresses.flatMap(bothOf).map((address) => [digits(address), endpoint] as const),
    ),
  );
  const counts = new Map<string, PortConnections>();
  for (const flow of flows) {
    if (flow.isClosed || !flow.isTranslated || virtual.has(flow.destination)) continue;
    const endpoint = taskOf.get(flow.replySource);
    const service = endpoint && services.get(endpoint.serviceId);
    const port = service?.ports.find(
      ({ protocol, publishedPort }) =>
        publishedPort === flow.destinationPort && PROTOCOL_NUMBERS[protocol] === flow.protocol,
    );
    if (!endpoint || !port) continue;
    const { publishedPort, protocol } = port;
    const key = `${publishedPort}/${protocol} ${endpoint.taskId}`;
    const known = counts.get(key);
    if (known) known.count += 1;
    else counts.set(key, { port: publishedPort, protocol, taskId: endpoint.taskId, count: 1 });
  }
  return [...counts.values()]
    .toSorted((one, other) => other.count - one.count)
    .slice(0, PORT_CONNECTIONS_MAX);
}

function bothOf({ address, address6 }: { address: string; address6?: string }): string[] {
  return address6 === undefined ? [address] : [address, address6];
}
