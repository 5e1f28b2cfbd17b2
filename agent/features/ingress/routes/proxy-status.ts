/** Describes each node's proxy, from its task and from the node's own report. No I/O. */
import { hasStopped, isProxyTask } from "../../../../core/certificates/proxy-tasks.ts";
import { neededProxyLevel, proxyServiceOf } from "../../../../core/ingress/proxy-service.ts";
import { engineOutageOf } from "../../../../core/objects/engine-outage.ts";
import { PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import { hasLeft, type NodeObject } from "../../../../core/objects/node.ts";
import { isUpdateActive, type Service } from "../../../../core/objects/service.ts";
import { isTaskDead, type Task } from "../../../../core/objects/task.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { isTaskDirty } from "../../../../core/placement/task-dirty.ts";
import { INGRESS_LEVEL, nodeLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { entranceOf } from "../../../../net/proxy/trust.ts";
import type { RpcMethods } from "../../../../net/rpc/methods.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import type { ProxyInfo } from "../../../specs/ingress.ts";

export type ProxyReport = RpcMethods["proxies"]["result"]["nodes"][number];

type Verdict = Pick<ProxyInfo, "State" | "Problem" | "IsExcluded">;

const TOO_OLD =
  "it trusts no other proxy and answers routes with rules with 503, because the node's shoal is too old: upgrade it";
const EXCLUDED = "the constraints exclude it, so it stops once a proxy on another node works";
const HELD = "the node is paused, so the update leaves it out until you make it active";

/** Lists the nodes that match the proxy's constraints, and others that may still run one. */
export function proxyInfos(view: ClusterView, reports: readonly ProxyReport[]): ProxyInfo[] {
  const service = proxyServiceOf(view);
  if (!service) return [];
  const reportOf = new Map(reports.map((report) => [report.nodeId, report]));
  const tasksOf = Map.groupBy(view.tasksByService(service.id), ({ nodeId }) => nodeId);
  const constraints = service.spec.TaskTemplate.Placement?.Constraints ?? [];
  const level = neededProxyLevel(view);
  const mayStillRun = ({ id, status }: NodeObject) =>
    tasksOf
      .get(id)
      ?.some((task) => (status.state === "ready" ? isActive(task) : !hasStopped(task)));
  return view
    .nodes()
    .filter((node) => matchesConstraints(constraints, node) || mayStillRun(node))
    .map((node) => {
      const report = reportOf.get(node.id);
      const tasks = tasksOf.get(node.id) ?? [];
      const reason = whyUnavailable(node, tasks);
      return {
        NodeID: node.id,
        Hostname: nodeName(node),
        ...(level > INGRESS_LEVEL &&
          nodeLevel(node) < level && { Problem: TOO_OLD, IsTooOld: true as const }),
        ...(reason === undefined
          ? verdictOf(view, service, tasks, report)
          : ({ State: "unavailable", Problem: reason } as const)),
        ...(mayBeStale(node, tasks, report) && { MayBeStale: true as const }),
        ...(report?.haproxyVersion && {
          HAProxyVersion: report.haproxyVersion,
          OldWorkers: report.oldWorkers,
        }),
      };
    })
    .sort((a, b) => (a.Hostname < b.Hostname ? -1 : 1));
}

/** Returns the names of the nodes whose proxy is not known to have stopped. Orphaned tasks are deleted. */
export function stillServing(view: ClusterView): string[] {
  const stale = new Set(view.cluster()?.staleProxies?.flatMap(({ nodeIds }) => nodeIds));
  const mayRun = (node: NodeObject) =>
    (stale.has(node.id) && node.status.state !== "ready") ||
    view.tasksByNode(node.id).some((it) => isProxyTask(it) && !hasStopped(it));
  return view
    .nodes()
    .filter((node) => !hasLeft(node) && mayRun(node))
    .map(nodeName)
    .sort();
}

/** The proxy of a node that is out of reach keeps running, unless a drain is known to have stopped it. */
function mayBeStale(node: NodeObject, tasks: readonly Task[], report?: ProxyReport): boolean {
  // A node that is cut off counts as ready for a while.
  if (node.status.state === "ready")
    return (
      tasks.some((it) => it.status.state === "running" || it.status.isAwaitingPorts) &&
      (!report?.isServing || report.isBehind === true)
    );
  const isDrained =
    node.spec.Availability === "drain" && tasks.length > 0 && tasks.every(hasStopped);
  return !hasLeft(node) && !isDrained;
}

function whyUnavailable(node: NodeObject, tasks: readonly Task[]): string | undefined {
  const { Availability } = node.spec;
  if (node.status.state === "unknown" && engineOutageOf(node))
    return "the node's Docker Engine is not working: start it there";
  if (node.status.state !== "ready")
    return `the node's state is ${node.status.state}. If its proxy still runs, it serves without later routes and rules: start its agent, or take it out of DNS and the load balancer`;
  const { meshProblem } = node.description ?? {};
  if (meshProblem?.isStalled)
    return `the node cannot configure its overlay networks: ${meshProblem.text}`;
  if (nodeLevel(node) < INGRESS_LEVEL) return "the node's shoal is too old for ingress: upgrade it";
  const isKept = Availability === "active" || (Availability === "pause" && tasks.some(isActive));
  return isKept ? undefined : `the node's availability is ${Availability}, so it gets no proxy`;
}

function isActive(task: Task): boolean {
  return shouldRun(task) && !isTaskDead(task.status.state);
}

/** Says why the update has paused, because the proxy that has failed may be serving again. */
export function pauseProblem(view: ClusterView): string | undefined {
  const { state, message } = proxyServiceOf(view)?.updateStatus ?? {};
  return state === "paused"
    ? `Service ${PROXY_SERVICE_NAME}: ${message} (see shoal why ${PROXY_SERVICE_NAME})`
    : undefined;
}

function pausedText({ spec }: Service, task: Task): string {
  const { Image } = task.spec.ContainerSpec;
  return Image === spec.TaskTemplate.ContainerSpec.Image
    ? "it has not been replaced, because the update has paused"
    : `the update has paused, so it keeps its image: to go back, run "shoal ingress enable --image ${Image}"`;
}

function verdictOf(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
  report: ProxyReport | undefined,
): Verdict {
  const isCurrent = (task: Task) => !isTaskDirty(view, service, task);
  const running = tasks.find((task) => isActive(task) && task.status.state === "running");
  const problem = report?.problem === undefined ? {} : { Problem: report.problem };
  if (running && report?.isServing) {
    const entrance = entranceOf(view.cluster()?.ingress);
    if ((report.entrance ?? entrance) !== entrance) return { State: "starting" };
    if (isCurrent(running)) return { State: "serving", ...problem };
    const node = view.node(running.nodeId ?? "");
    if (node && !matchesConstraints(service.spec.TaskTemplate.Placement?.Constraints ?? [], node))
      return { State: "serving", IsExcluded: true, Problem: EXCLUDED, ...problem };
    if (node?.spec.Availability === "pause")
      return { State: "serving", IsExcluded: true, Problem: HELD, ...problem };
    return service.updateStatus?.state === "paused"
      ? { State: "serving", Problem: pausedText(service, running) }
      : { State: "starting" };
  }
  if (running) {
    const isDue = !isCurrent(running) && isUpdateActive(service);
    return { State: isDue || report?.problem === undefined ? "starting" : "failed", ...problem };
  }
  // The next task waits while the former one gives notice.
  const isStopping = (task: Task) =>
    task.status.state === "running" || (task.status.state === "starting" && !shouldRun(task));
  if (tasks.some(isStopping)) return { State: "starting" };
  const error = tasks
    .filter((task) => isCurrent(task) && task.status.err !== undefined)
    .filter(
      (it) =>
        ["pending", "failed", "rejected"].includes(it.status.state) || it.status.isAwaitingPorts,
    )
    .sort((a, b) => b.status.atMs - a.status.atMs)[0]?.status.err;
  if (error === undefined) return { State: "starting" };
  const detail = report?.problem === undefined ? "" : `; ${report.problem}`;
  return { State: "failed", Problem: `${error}${detail} (see shoal why ${PROXY_SERVICE_NAME})` };
}

/** Returns one sentence for each problem, with the nodes that have it. */
export function proxyProblems(proxies: readonly ProxyInfo[]): string[] {
  if (proxies.length === 0) {
    return [
      'No node matches the constraints of the proxy: change them with "shoal ingress enable"',
    ];
  }
  const affected = proxies.filter(({ Problem }) => Problem !== undefined);
  return [...Map.groupBy(affected, ({ State, Problem }) => `${State} ${Problem}`).values()].map(
    (group) => {
      const nodes = group.map(({ Hostname }) => Hostname).join(", ");
      const lack = group[0]?.State === "unavailable" ? "up to date" : "serving";
      const subject = group[0]?.State === "serving" ? "The proxy" : `No proxy is ${lack}`;
      return `${subject} on ${nodes}: ${group[0]?.Problem}`;
    },
  );
}
