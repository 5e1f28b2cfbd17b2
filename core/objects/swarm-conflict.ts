/** The errors of tasks that conflict with a Docker Swarm on their node. The API recognizes them by these prefixes. */
import { STATUS_TEXTS } from "../frozen.ts";
import type { TaskStatus } from "./task.ts";

export const WAITING_FOR_SWARM = STATUS_TEXTS.waitingForSwarmPrefix;
export const SHARED_WITH_SWARM = STATUS_TEXTS.sharedWithSwarmPrefix;

export function hasSwarmConflict({ err }: TaskStatus): boolean {
  return (
    err !== undefined && (err.startsWith(WAITING_FOR_SWARM) || err.startsWith(SHARED_WITH_SWARM))
  );
}
