/** Judges the nodes' reports of tunnels that carry no traffic (net/mesh/tunnel-watch.ts). */
import { publishPolicyOf } from "../objects/balancing.ts";
import { PROXY_LABEL } from "../objects/ingress.ts";
import { compareDefaultRoutePriority, isEncrypted, type Network } from "../objects/network.ts";
import { type BrokenTunnel, mayServe, type NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { nodeLevel, TUNNEL_PROBES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { shouldRun } from "./slot.ts";

type TunnelView = Pick<
  ClusterView,
  "index" | "node" | "nodes" | "network" | "services" | "tasksByService"
>;
type Report = Pick<BrokenTunnel, "port"> & { from: NodeObject; to: NodeObject; lostBytes?: number };

/** Every service's verdict needs the reports, and reading all nodes for each would be quadratic. */
const memo = new WeakMap<TunnelView, { index: number; reports: Report[] }>();

/** A node that is down or drained is expected to get no traffic. */
export const isInUse = (node: NodeObject) =>
  mayServe(node) &&
  !node.description?.shutdown &&
  node.spec.Availability !== "drain" &&
  nodeLevel(node) >= TUNNEL_PROBES_LEVEL;

/** Returns the broken tunnels between nodes that are in use. */
export function brokenTunnelsOf(view: TunnelView): Report[] {
  const known = memo.get(view);
  if (known?.index === view.index) return known.reports;
  const reports = view.nodes().flatMap((from) =>
    (from.description?.brokenTunnels ?? []).flatMap(({ nodeId, ...tunnel }) => {
      const to = view.node(nodeId);
      return to && isInUse(from) && isInUse(to) ? { ...tunnel, from, to } : [];
    }),
  );
  memo.set(view, { index: view.index, reports });
  return reports;
}

/** Returns the same text whichever of the two nodes has reported the tunnel, such as "h1 and h2 (UDP 4789)". */
export function tunnelName({ from, to, port }: Report): string {
  const names = [from, to].map(({ id, description }) => description?.Hostname ?? id).sort();
  return `${names.join(" and ")} (${port === undefined ? "ESP, IP protocol 50" : `UDP ${port}`})`;
}

/** Describes a broken tunnel between a task and a node that has a task of its network, its proxy or its port. */
export function findCutOff(
  view: TunnelView,
  service: Service,
  reports = brokenTunnelsOf(view),
): string | undefined {
  if (reports.length === 0) return undefined;
  const isActive = (task: Task) => shouldRun(task) && !isTaskDead(task.status.state);
  const tasksOf = ({ id }: Service) => view.tasksByService(id).filter(isActive);
  const networksOf = ({ networks = [] }: Task) =>
    networks.flatMap(({ networkId, address }) => (address && view.network(networkId)) || []);
  const isPublished = service.endpoint?.ports.some(
    (port) =>
      port.PublishMode === "ingress" && publishPolicyOf(service.spec.Labels, port) !== "local",
  );
  const own = new Map(tasksOf(service).map((task) => [task.nodeId, task]));
  const isCut = ({ port }: Report, here: NodeObject, there: NodeObject) => {
    const task = own.get(here.id);
    const all = task ? networksOf(task).sort(compareDefaultRoutePriority) : [];
    const carried = all.filter((it) => isEncrypted(it) === (port === undefined));
    if (carried.length === 0) return false;
    // Published ports and routes lead to the network with the task's default route.
    const isEntry = carried[0] === all[0];
    if (isEntry && isPublished) return true;
    const isShared = ({ id, spec }: Network) => !spec.Ingress && carried.some((it) => it.id === id);
    return view.services().some((other) => {
      const isProxy = isEntry && service.routing && other.spec.Labels?.[PROXY_LABEL] !== undefined;
      const tasks = tasksOf(other).filter(({ nodeId }) => nodeId === there.id);
      return tasks.some((it) => isProxy || networksOf(it).some(isShared));
    });
  };
  const report = reports.find((it) => isCut(it, it.to, it.from) || isCut(it, it.from, it.to));
  if (report?.lostBytes)
    return `packets of ${report.lostBytes} bytes are lost between ${tunnelName(report)}, so transfers hang: correct the MTU, as "shoal net doctor" describes`;
  return (
    report &&
    `no overlay traffic passes between ${tunnelName(report)}: check the firewalls, and run "shoal net doctor"`
  );
}
