/** Tells users where leases are not enforced, and what waits for one. */
import { holdsLease, leaseMsOf } from "../objects/lease.ts";
import type { NodeObject } from "../objects/node.ts";
import type { Service, ServiceSpec } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { nameOf } from "../scheduler/home.ts";
import { clusterLevel, LEASES_LEVEL, nodeLevel } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { showDuration } from "../text.ts";

const NODES_SHOWN_MAX = 3;
const RISK = "so two tasks of a replica can run at once (see shoal help leases)";

/** Returns why the node cannot enforce leases, with the remedy. */
export function fenceProblemOf(
  view: Pick<ClusterView, "cluster">,
  node: NodeObject,
): string | undefined {
  if (nodeLevel(node) < LEASES_LEVEL) return "its version of shoal is too old: upgrade it";
  if (clusterLevel(view) < LEASES_LEVEL)
    return `the cluster is below feature level ${LEASES_LEVEL}: upgrade all managers`;
  return node.description?.fenceProblem;
}

function describeUnfenced(view: ClusterView, nodes: readonly NodeObject[]): string[] {
  const unfenced = nodes.filter((node) => fenceProblemOf(view, node) !== undefined);
  return [...Map.groupBy(unfenced, (node) => fenceProblemOf(view, node))].map(([why, all]) => {
    const names = all.slice(0, NODES_SHOWN_MAX).map(nameOf).join(", ");
    const more = all.length > NODES_SHOWN_MAX ? ` and ${all.length - NODES_SHOWN_MAX} more` : "";
    return `tasks on ${names}${more} cannot be fenced (${why}), ${RISK}`;
  });
}

/** Returns the warnings for a service that needs leases, about the nodes on which it could run. */
export function fenceWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  if (leaseMsOf(spec) === undefined) return [];
  const constraints = spec.TaskTemplate.Placement?.Constraints ?? [];
  const isEligible = (node: NodeObject) =>
    node.description && node.spec.Availability !== "drain" && matchesConstraints(constraints, node);
  return describeUnfenced(view, view.nodes().filter(isEligible));
}

/** Returns what `shoal why` says about the leases of these tasks. */
export function leaseNotes(view: ClusterView, service: Service, tasks: readonly Task[]): string[] {
  if (leaseMsOf(service.spec) === undefined) return [];
  const live = tasks.filter(({ status }) => !isTaskDead(status.state));
  const nodes = [...new Set(live.map(({ nodeId = "" }) => nodeId))].flatMap(
    (id) => view.node(id) ?? [],
  );
  const waits = live.filter(holdsLease).flatMap(({ lease, nodeId = "" }) => {
    if (lease?.state !== "revoked") return [];
    const node = view.node(nodeId);
    const length = showDuration(Math.max(lease.ms, lease.longerMs ?? 0));
    return `A task may still run on ${node ? nameOf(node) : "a removed node"}, so no replacement starts until its lease of ${length} has expired (see shoal help leases)`;
  });
  const unfenced = describeUnfenced(view, nodes).map((text) => `The ${text}`);
  return [...new Set(waits), ...unfenced];
}
