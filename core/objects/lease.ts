/** The lease of a task that must never run twice. See core/leases/DESIGN.md. */
import type { RaftIndex } from "../ids.ts";
import { isJob, type ServiceSpec } from "./service.ts";
import { standbyPolicyOf } from "./standby-copy.ts";
import { replaceAfterMs } from "./stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "./task.ts";
import { stopsAfterMs } from "./when-silent.ts";

const LEASE_MS_MIN = 10_000;
export const LEASE_MS_MAX = 30 * 86_400_000;
/** With `shoal.when-silent=stop`, the agent gets this long to notice the silence and stop the task gracefully. */
const GRACEFUL_STOP_MS = 12_000;

/** Returns the length of the leases that the service's labels ask for. */
export function leaseMsOf(spec: ServiceSpec): number | undefined {
  const { Labels, TaskTemplate } = spec;
  if (TaskTemplate.PluginSpec || isJob(spec)) return undefined;
  const stopMs = stopsAfterMs(Labels);
  if (stopMs !== undefined) return stopMs + GRACEFUL_STOP_MS;
  const afterMs = replaceAfterMs(Labels);
  if (Number.isFinite(afterMs)) return Math.min(Math.max(afterMs, LEASE_MS_MIN), LEASE_MS_MAX);
  return standbyPolicyOf(Labels)?.leaseMs;
}

/** Returns a lease that the task's node has yet to arm. `id` must differ from that of the task's earlier leases. */
export function newLease(spec: ServiceSpec, id: RaftIndex): Task["lease"] {
  const ms = leaseMsOf(spec);
  if (ms === undefined) return undefined;
  return { id, stamp: id, ms, ...(standbyPolicyOf(spec.Labels) && { hasStandby: true as const }) };
}

/**
 * Returns `none` if the task is not known to be fenced, `held` if it may still hold a lease, and `expired` if the
 * leader's lease has certainly run out. A standby's node may still be granting one.
 */
export function fenceOf({ lease }: Pick<Task, "lease">): "none" | "held" | "expired" {
  if (!lease?.isArmed) return "none";
  return lease.state === "expired" ? "expired" : "held";
}

/**
 * Reports whether nothing stops the task while its node is cut off. A task that was created with its lease, whose ID is
 * then 0, arms it before it starts. The node may not have heard of a later one.
 */
export const isUnfenced = (task: Pick<Task, "lease" | "status">) =>
  fenceOf(task) === "none" &&
  (task.lease?.id !== 0 || taskStateAtLeast(task.status.state, "running"));

/**
 * Reports whether a node has to ask before it starts the task from its stored assignment. A user may have forced a
 * failover while the host was off, and no lease would stop the task.
 */
export const asksBeforeStart = ({ lease, serviceLabels }: Pick<Task, "lease" | "serviceLabels">) =>
  !lease && standbyPolicyOf(serviceLabels) !== undefined;

/** Reports whether the task's successors have to wait for its lease, whatever the state of its node. */
export function holdsLease(task: Pick<Task, "lease" | "status">): boolean {
  return fenceOf(task) === "held" && !isTaskDead(task.status.state);
}
