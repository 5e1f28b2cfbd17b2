/**
 * Large services. Nodes receive the endpoints of a large service without names, and each node balances over a subset of
 * its tasks (../dispatcher/DESIGN.md).
 *
 * A service is large if it asks for more than LARGE_SERVICE_TASKS tasks. `shoal.subset=N` makes it large above N tasks,
 * with subsets of at least N. `shoal.subset=off` and client affinity exempt it.
 */
import { AFFINITY_LABEL, balancingOf } from "./balancing.ts";
import type { Labels } from "./object-meta.ts";
import { type ServiceSpec, TASKS_PER_SERVICE_MAX } from "./service.ts";

export const SUBSET_LABEL = "shoal.subset";
export const LARGE_SERVICE_TASKS = 512;
/** The smallest subset of a large service that has no label. */
export const SUBSET_TASKS = 64;

type Spec = Pick<ServiceSpec, "Labels" | "Mode">;

/** Parses the `shoal.subset` label. Returns undefined if it is absent or invalid. */
export function subsetLabelOf(labels: Labels | undefined): number | "off" | undefined {
  const text = labels?.[SUBSET_LABEL];
  if (text === undefined || text === "off") return text;
  return /^[1-9]\d*$/.test(text) && Number(text) <= TASKS_PER_SERVICE_MAX
    ? Number(text)
    : undefined;
}

/** Validates the `shoal.subset` label. Returns an error message, or undefined if it is valid. */
export function subsetProblem(labels: Labels | undefined): string | undefined {
  const text = labels?.[SUBSET_LABEL];
  if (text === undefined || text === "off") return undefined;
  if (subsetLabelOf(labels) === undefined) {
    return `label ${SUBSET_LABEL}: "${text}" is not a valid subset size: use a number of tasks from 1 to ${TASKS_PER_SERVICE_MAX}, or off`;
  }
  if (!balancingOf(labels).hasAffinity) return undefined;
  return `label ${SUBSET_LABEL}=${text} conflicts with ${AFFINITY_LABEL}=client, which needs every node to balance over all tasks: remove one of the labels`;
}

/**
 * Reports whether the service is large.
 * @param nodeCount the number of nodes in the cluster, which is the size of a global service.
 * @param endpointCount the number of its tasks that have an endpoint. A service that was scaled down stays large until
 * most of its tasks have stopped, or every node would be sent their names just before they are removed.
 */
export function isLarge(spec: Spec, nodeCount: number, endpointCount = 0): boolean {
  const label = subsetLabelOf(spec.Labels);
  if (label === "off" || balancingOf(spec.Labels).hasAffinity) return false;
  if (wantedTasks(spec, nodeCount) > (label ?? LARGE_SERVICE_TASKS)) return true;
  return isShrinking(endpointCount, label);
}

/**
 * Reports whether a service that no longer asks for many tasks, or was removed, still has many. The factor allows for a
 * start-first update, which doubles the tasks of a small service.
 */
export function isShrinking(endpointCount: number, label = 0): boolean {
  return endpointCount > 2 * Math.max(label, LARGE_SERVICE_TASKS);
}

/** Returns the smallest number of a large service's tasks that a node balances over. */
export function subsetSizeOf(labels: Labels | undefined): number {
  const label = subsetLabelOf(labels);
  return typeof label === "number" ? label : SUBSET_TASKS;
}

function wantedTasks(spec: Spec, nodeCount: number): number {
  const { Replicated, ReplicatedJob } = spec.Mode;
  if (Replicated) return Replicated.Replicas ?? 1;
  if (!ReplicatedJob) return nodeCount;
  const { MaxConcurrent = 1, TotalCompletions = MaxConcurrent } = ReplicatedJob;
  return Math.min(Number(MaxConcurrent), Number(TotalCompletions));
}
