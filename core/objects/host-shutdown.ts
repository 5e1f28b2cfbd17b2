/**
 * The phases of a graceful host shutdown (core/dispatcher/DESIGN.md). The agent reports the phase in its node's
 * description, which keeps the last phase until the host is back.
 *
 * - `moving`: the node gets no new tasks. Its tasks keep serving while those that can move are replaced elsewhere.
 * - `stopping`: the remaining tasks are removed from the load balancers, and the node then stops them.
 */
export const SHUTDOWN_PHASES = ["moving", "stopping"] as const;
export type ShutdownPhase = (typeof SHUTDOWN_PHASES)[number];

/** The leader's report to a node that is shutting down. */
export type ShutdownProgress = {
  /** The phase that the leader has stored for the node. */
  phase?: ShutdownPhase;
  /** The names of the services that this phase is still waiting for, at most SHUTDOWN_SERVICES_MAX. */
  services: string[];
  /** How long the node waits for replacement tasks (node label `shoal.shutdown-wait`). */
  waitMs: number;
};
export const SHUTDOWN_SERVICES_MAX = 20;

/** Returns the phase if the node's host is shutting down, or has shut down and is not back yet. */
export function shutdownPhaseOf(
  node: { description?: { shutdown?: ShutdownPhase } } | undefined,
): ShutdownPhase | undefined {
  return node?.description?.shutdown;
}

/** Reports whether the node is still connected, and waits for its tasks to move before its host shuts down. */
export const isMovingOut = (node: {
  status: { state: string };
  description?: { shutdown?: ShutdownPhase };
}) => node.status.state === "unknown" && shutdownPhaseOf(node) === "moving";

/** The node's status message in each phase. */
export const SHUTDOWN_MESSAGES: Record<ShutdownPhase, string> = {
  moving: "its host is shutting down: moving its tasks to other nodes",
  stopping: "its host is shutting down: stopping its tasks",
};
