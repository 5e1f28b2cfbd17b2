/**
 * Renders the `Peers` (nodes) and verbose `Services` fields of an overlay network inspection. Swarm learns these by
 * gossip; shoal reads them from the cluster state. No I/O.
 *
 * Source: moby daemon/network (buildDetailedNetworkResources), libnetwork agent.go (Services).
 */
import type { Network } from "../../../../core/objects/network.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { type Task, taskName } from "../../../../core/objects/task.ts";
import { networkIdsOf } from "../../../../core/store/claims.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Json } from "../../../specs/render/render.ts";

/** The length of a name in the `Peers` list, the same as in Swarm. */
const PEER_NAME_LENGTH = 12;

/** Returns the nodes that have a running task or an attached container on the network, sorted by name. */
export function renderPeers(network: Network, view: ClusterView): Json[] {
  const nodeIds = new Set<string>();
  for (const task of view.tasks()) {
    if (addressOn(network, task) !== undefined && task.nodeId) nodeIds.add(task.nodeId);
  }
  for (const { networkId, nodeId } of view.attachments()) {
    if (networkId === network.id) nodeIds.add(nodeId);
  }
  return [...nodeIds].sort().map((id) => ({
    Name: id.slice(0, PEER_NAME_LENGTH),
    IP: view.node(id)?.status.addr ?? "",
  }));
}

/** Returns the network's services, keyed by name. The endpoint ID is empty for containers on other nodes. */
export function renderNetworkServices(
  network: Network,
  view: ClusterView,
  endpointIdOf: (containerId: string) => string,
): Json {
  const isOn = (service: Service) =>
    network.spec.Ingress
      ? service.endpoint?.virtualIps.some(({ networkId }) => networkId === network.id)
      : networkIdsOf(service.spec).includes(network.id);
  const services = view.services().filter(isOn);
  return Object.fromEntries(
    services.map((service) => {
      const tasks = view.tasksByService(service.id).flatMap((task) => {
        const address = addressOn(network, task);
        if (address === undefined) return [];
        return [
          {
            Name: taskName(task),
            EndpointID: endpointIdOf(task.status.container?.id ?? ""),
            EndpointIP: address,
            Info: { "Host IP": view.node(task.nodeId ?? "")?.status.addr ?? "" },
          },
        ];
      });
      const vip = service.endpoint?.virtualIps.find(({ networkId }) => networkId === network.id);
      return [
        service.spec.Name,
        {
          // Use an empty string if there is no VIP. Swarm returns "<nil>", but newer clients parse this field as an
          // address.
          VIP: vip?.address ?? "",
          Ports: network.spec.Ingress ? ingressPorts(service) : [],
          LocalLBIndex: 0,
          Tasks: tasks,
        },
      ];
    }),
  );
}

/** Returns the task's address on the network if the task is running. */
function addressOn(network: Network, task: Task): string | undefined {
  if (task.status.state !== "running") return undefined;
  return task.networks?.find(({ networkId }) => networkId === network.id)?.address;
}

function ingressPorts(service: Service): string[] {
  return (service.endpoint?.ports ?? [])
    .filter(({ PublishMode }) => PublishMode === "ingress")
    .map(({ TargetPort, PublishedPort }) => `Target: ${TargetPort}, Publish: ${PublishedPort}`);
}
