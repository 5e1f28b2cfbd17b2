/** Has a stack's tunnels and published ports checked now, because the nodes' own reports can be a minute old. */
import { ClusterError } from "../../../../core/errors.ts";
import { publishPolicyOf } from "../../../../core/objects/balancing.ts";
import { hasSlowHeartbeat } from "../../../../core/objects/node-absence.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { Stack } from "../../../../core/objects/stack.ts";
import { isTaskAlive } from "../../../../core/objects/task.ts";
import { findCutOff, isInUse } from "../../../../core/placement/broken-tunnels.ts";
import { hostPortsOf } from "../../../../core/placement/node-info.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { type NodeResult, TUNNEL_PEERS_MAX } from "../../../../net/rpc/node-queries.ts";
import { findDeletedBridge } from "../../../specs/deleted-bridges.ts";
import type { ApiContext } from "../common/context.ts";

const NODES_MAX = 32;

const servicesOf = (view: ClusterView, { revisions }: Stack) =>
  (revisions.at(-1)?.model.services ?? []).flatMap(({ Name }) => view.serviceByName(Name) ?? []);

/** Routes and the traffic between tasks pass such a host, so a service without a published port is not cut off. */
function findBlockedPort(
  view: ClusterView,
  service: Service,
  results: readonly NodeResult<"tunnels-here">[],
): string | undefined {
  const tasks = view.tasksByService(service.id).filter(isTaskAlive);
  for (const { nodeId, blocked } of results) {
    if (!blocked || tasks.length === 0) continue;
    const own = tasks.filter((it) => it.nodeId === nodeId);
    const ingress = service.endpoint?.ports.find(
      (it) =>
        blocked.hasIngress &&
        it.PublishMode === "ingress" &&
        (own.length > 0 || publishPolicyOf(service.spec.Labels, it) !== "local"),
    );
    const host = own.flatMap(hostPortsOf).find((it) => blocked.hostPorts.includes(it));
    const port = ingress?.PublishedPort ?? host?.split("/")[1];
    if (port !== undefined)
      return `port ${port} is blocked on ${view.node(nodeId)?.description?.Hostname ?? nodeId}: ${blocked.reason}`;
  }
  return undefined;
}

/** Returns why services are cut off, by service ID. A node that does not answer proves nothing. */
export async function probeTunnels(
  deps: Pick<ApiContext["deps"], "read" | "callLeader">,
  stackIn: (view: ClusterView) => Stack,
): Promise<Map<string, string>> {
  const { peerIds, nodeIds } = await deps.read((view) => {
    const tasks = servicesOf(view, stackIn(view)).flatMap(({ id }) => view.tasksByService(id));
    const hosts = new Set(tasks.filter(isTaskAlive).map(({ nodeId }) => nodeId));
    const all = view.nodes().flatMap((it) => (isInUse(it) && !hasSlowHeartbeat(it) ? it.id : []));
    const own = all.filter((id) => hosts.has(id)).slice(0, TUNNEL_PEERS_MAX);
    return { peerIds: own, nodeIds: [...new Set([...own, ...all])].slice(0, NODES_MAX) };
  });
  if (peerIds.length === 0) return new Map();
  const ask = async (nodeId: string): Promise<NodeResult<"tunnels-here">[]> => {
    try {
      return (await deps.callLeader("tunnels-on", { nodeId, peerIds })).nodes;
    } catch (error) {
      if (error instanceof ClusterError) return [];
      throw error;
    }
  };
  const results = (await Promise.all(nodeIds.map(ask))).flat();
  const mtuOf = (id: string) => results.find(({ nodeId }) => nodeId === id)?.mtu ?? 0;
  return deps.read((view) => {
    const reports = results.flatMap(({ nodeId: fromId, broken }) =>
      broken.flatMap(({ nodeId, ...tunnel }) => {
        const [from, to] = [view.node(fromId), view.node(nodeId)];
        // TCP never sends a peer more than that peer's own MTU.
        const isHarmless = (tunnel.lostBytes ?? 0) > mtuOf(nodeId);
        return from && to && isInUse(to) && !isHarmless ? { ...tunnel, from, to } : [];
      }),
    );
    return new Map(
      servicesOf(view, stackIn(view)).flatMap((service) => {
        const reason =
          findCutOff(view, service, reports) ??
          findDeletedBridge(view, view.tasksByService(service.id), results) ??
          findBlockedPort(view, service, results);
        return reason ? [[service.id, reason] as const] : [];
      }),
    );
  });
}
