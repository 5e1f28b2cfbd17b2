/** The errors of tasks that conflict with a Docker Swarm on their node. The API recognizes them by these prefixes. */
import type { TaskStatus } from "./task.ts";

/** Begins the error of a task that cannot start until Swarm releases a volume, a network name or a port. */
export const WAITING_FOR_SWARM = "waiting for Docker Swarm: ";
/** Begins the error of a running task whose volume Swarm mounts too. */
export const SHARED_WITH_SWARM = "DATA AT RISK: ";

export function hasSwarmConflict({ err }: TaskStatus): boolean {
  return (
    err !== undefined && (err.startsWith(WAITING_FOR_SWARM) || err.startsWith(SHARED_WITH_SWARM))
  );
}
