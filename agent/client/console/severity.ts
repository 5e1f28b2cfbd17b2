/** How each object of the cluster is, the same for pages and terminals. Pure. */
import type { PictureNode, PictureService, PictureTask } from "../../specs/overview.ts";

/** `bad`: something does not work. `warning`: something works with less than it should have. */
export type Severity = "bad" | "warning" | "good";

/** How long a task that is not there yet is no news. */
export const STARTING_MS = 10_000;

/** By id: hosts that nobody hears. Of their tasks the last word may be that they run. */
export function silentHosts(nodes: readonly PictureNode[]): Map<string, PictureNode> {
  const silent = nodes.filter(({ state }) => state === "down" || state === "disconnected");
  return new Map(silent.map((node) => [node.id, node]));
}

export function taskSeverity({ state }: Pick<PictureTask, "state">): Severity {
  if (state === "running" || state === "complete") return "good";
  return state === "failed" || state === "rejected" ? "bad" : "warning";
}

export function serviceSeverity({ running, wanted, update }: PictureService): Severity {
  if (wanted > 0 && running === 0) return "bad";
  return running < wanted || update?.state.endsWith("paused") ? "warning" : "good";
}

/** `tasks`: those of the node. One that has only begun to start there is no reason to look. */
export function nodeSeverity(
  node: PictureNode,
  tasks: readonly PictureTask[],
  nowMs: number,
): Severity {
  if (node.state === "down") return "bad";
  const isOdd = node.state === "disconnected" || node.availability !== "active";
  const needsLook = (task: PictureTask) => {
    const severity = taskSeverity(task);
    return severity === "bad" || (severity === "warning" && nowMs - task.sinceMs >= STARTING_MS);
  };
  return isOdd || tasks.some(needsLook) ? "warning" : "good";
}

/** `ready`, `silent, drained` */
export function stateOf({ state, availability }: PictureNode): string {
  const said = state === "disconnected" ? "silent" : state;
  return availability === "active"
    ? said
    : `${said}, ${availability === "drain" ? "drained" : "paused"}`;
}
