/** Pure functions that rate the health of nodes, services and tasks for the web console and `shoal top`. */
import type { OverviewNode, OverviewService, OverviewTask } from "../../specs/overview.ts";

/** A health rating: `bad` means not working, `warning` means working but degraded, and `good` means healthy. */
export type Severity = "bad" | "warning" | "good";

/** A task may take this long to start before it raises a warning. */
export const STARTING_MS = 10_000;

/** Returns the down and disconnected nodes, by ID. Tasks on these nodes may still be listed as "running". */
export function unreachableHosts(nodes: readonly OverviewNode[]): Map<string, OverviewNode> {
  const offline = nodes.filter(({ state }) => state === "down" || state === "disconnected");
  return new Map(offline.map((node) => [node.id, node]));
}

export function taskSeverity({ state }: Pick<OverviewTask, "state">): Severity {
  if (state === "running" || state === "complete") return "good";
  return state === "failed" || state === "rejected" ? "bad" : "warning";
}

export function serviceSeverity({ running, wanted, update }: OverviewService): Severity {
  if (wanted > 0 && running === 0) return "bad";
  return running < wanted || update?.state.endsWith("paused") ? "warning" : "good";
}

/**
 * Rates the health of a node and its tasks. A task that has been starting for less than STARTING_MS does not count as a
 * warning.
 */
export function nodeSeverity(
  node: OverviewNode,
  tasks: readonly OverviewTask[],
  nowMs: number,
): Severity {
  if (node.state === "down") return "bad";
  const isDegraded = node.state === "disconnected" || node.availability !== "active";
  const needsAttention = (task: OverviewTask) => {
    const severity = taskSeverity(task);
    return severity === "bad" || (severity === "warning" && nowMs - task.sinceMs >= STARTING_MS);
  };
  return isDegraded || tasks.some(needsAttention) ? "warning" : "good";
}

/** Describes a node's state, such as `ready` or `disconnected, drained`. */
export function stateOf({ state, availability }: OverviewNode): string {
  return availability === "active"
    ? state
    : `${state}, ${availability === "drain" ? "drained" : "paused"}`;
}
