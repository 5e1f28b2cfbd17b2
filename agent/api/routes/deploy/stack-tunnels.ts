/** Has a stack's tunnels and published ports checked now, because the nodes' own reports can be a minute old. */
import { ClusterError } from "../../../../core/errors.ts";
import { publishPolicyOf } from "../../../../core/objects/balancing.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { hasSlowHeartbeat } from "../../../../core/objects/node-absence.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { Stack } from "../../../../core/objects/stack.ts";
import { isTaskAlive } from "../../../../core/objects/task.ts";
import { findCutOff, isInUse } from "../../../../core/placement/broken-tunnels.ts";
import { hostPortsOf } from "../../../../core/placement/node-info.ts";
import { nodeLevel, READINESS_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { type NodeResult, TUNNEL_PEERS_MAX } from "../../../../net/rpc/node-queries.ts";
import { findDeletedBridge } from "../../../specs/deleted-bridges.ts";
import type { ApiContext } from "../common/context.ts";

const NODES_MAX = 32;

type Deps = Pick<ApiContext["deps"], "read" | "callLeader" | "netDoctor">;
type Result = NodeResult<"tunnels-here">;

const servicesOf = (view: ClusterView, { revisions }: Stack) =>
  (revisions.at(-1)?.model.services ?? []).flatMap(({ Name }) => view.serviceByName(Name) ?? []);

/** Routes and the traffic between tasks pass such a host, so a service without a published port is not cut off. */
function findBlockedPort(
  view: ClusterView,
  service: Service,
  results: readonly Result[],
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

/** Returns the stack's nodes, whose tunnels are probed, and the nodes that probe them. */
function chooseNodes(view: ClusterView, stack: Stack) {
  const services = servicesOf(view, stack);
  const tasks = services.flatMap(({ id }) => view.tasksByService(id));
  const hosts = new Set(tasks.filter(isTaskAlive).map(({ nodeId }) => nodeId));
  const isExposed = services.some(({ routing, endpoint }) => routing ?? endpoint?.ports.length);
  // A metered node comes last, and is spared the traffic if it cannot serve the stack.
  const all = view
    .nodes()
    .filter((it) => isInUse(it) && (isExposed || hosts.has(it.id) || !hasSlowHeartbeat(it)))
    .sort((a, b) => Number(hasSlowHeartbeat(a)) - Number(hasSlowHeartbeat(b)));
  const peers = all.filter(({ id }) => hosts.has(id)).slice(0, TUNNEL_PEERS_MAX);
  return { peers, nodes: [...new Set([...peers, ...all])].slice(0, NODES_MAX) };
}

/** Before 0.4.0, only a node's doctor probes its tunnels, and a leader passes on no other such query. */
async function askDoctor(deps: Deps, node: NodeObject, peers: NodeObject[]): Promise<Result[]> {
  const { nodes } = await deps.netDoctor({ node: node.id });
  const { findings = [] } = nodes.find(({ nodeId }) => nodeId === node.id) ?? {};
  if (!findings.some(({ check }) => check === "tunnel")) return [];
  const broken = await deps.read((view) =>
    findings.flatMap(({ check, severity, about, fix = "" }) => {
      if (severity !== "error" || (check !== "tunnel" && check !== "encryption")) return [];
      const named = view.nodes().filter((it) => it.description?.Hostname === about);
      const peer = named.length === 1 && peers.find(({ id }) => id === named[0]?.id);
      // Separate sites behind NAT are not expected to have a tunnel.
      if (!peer || (peer.description?.behind && node.description?.behind)) return [];
      if (check === "encryption") return { nodeId: peer.id };
      const port = /UDP (\d+)/.exec(fix)?.[1];
      return port ? { nodeId: peer.id, port: Number(port) } : [];
    }),
  );
  return [{ nodeId: node.id, broken }];
}

/** Returns why services are cut off, by service ID. A node that does not answer proves nothing. */
export async function probeTunnels(
  deps: Deps,
  stackIn: (view: ClusterView) => Stack,
): Promise<Map<string, string>> {
  const { peers, nodes } = await deps.read((view) => chooseNodes(view, stackIn(view)));
  if (peers.length === 0) return new Map();
  const peerIds = peers.map(({ id }) => id);
  const ask = async (node: NodeObject, isOld: boolean): Promise<Result[]> => {
    try {
      if (isOld) return await askDoctor(deps, node, peers);
      return (await deps.callLeader("tunnels-on", { nodeId: node.id, peerIds })).nodes;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      return error.code === "not-implemented" && !isOld ? ask(node, true) : [];
    }
  };
  const asked = nodes.map((it) => ask(it, nodeLevel(it) < READINESS_LEVEL));
  const results = (await Promise.all(asked)).flat();
  // A metered node stays ready for minutes while its link is down, which is no fault of the tunnel.
  const isAway = (node: NodeObject) =>
    hasSlowHeartbeat(node) && !results.some((it) => it.nodeId === node.id && !it.problem);
  const mtuOf = (id: string) => results.find(({ nodeId }) => nodeId === id)?.mtu ?? 0;
  return deps.read((view) => {
    const reports = results.flatMap(({ nodeId: fromId, broken }) =>
      broken.flatMap(({ nodeId, ...tunnel }) => {
        const [from, to] = [view.node(fromId), view.node(nodeId)];
        // TCP never sends a peer more than that peer's own MTU.
        const isHarmless = (tunnel.lostBytes ?? 0) > mtuOf(nodeId);
        return from && to && isInUse(to) && !isAway(to) && !isHarmless
          ? { ...tunnel, from, to }
          : [];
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
