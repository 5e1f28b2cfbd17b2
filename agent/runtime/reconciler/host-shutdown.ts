/**
 * Stops this node's task containers because the host is shutting down. Their exits are reported only after the next
 * boot. If they were reported now, the managers would replace the tasks at once. A node that then boots without a
 * manager would have no tasks to restart.
 */
import { CONNECTION_DRAIN_MS, drainMsOf } from "../../../core/dispatcher/withdrawal.ts";
import type { DesiredSet } from "./desired-set.ts";
import type { ExecuteDeps } from "./execute.ts";
import type { ObservedContainer } from "./observed.ts";
import type { HostShutdown } from "./task-step.ts";

/** If no manager is reachable, other nodes get this long to remove this node's tasks from their load balancers. */
const OFFLINE_DRAIN_MS = 1_000;
/** Extra time to wait after the longest stop grace period, because the engine still needs to clean up after SIGKILL. */
const STOP_MARGIN_MS = 15_000;
const POLL_MS = 50;

/**
 * Stops the task containers. Resolves when they have stopped or the timeout has passed, with the names of those that
 * are still running.
 */
export async function stopForShutdown(deps: {
  set: Pick<DesiredSet, "now">;
  running(): ObservedContainer[];
  /** Returns true while a container is being started or stopped. */
  isBusy(): boolean;
  isOffline(): boolean;
  isEngineDown(): boolean;
  drainConnections: ExecuteDeps["drainConnections"];
  enter(stage: HostShutdown): void;
}): Promise<string[]> {
  const { running } = deps;
  deps.enter("draining");
  if (deps.isOffline() && running().length > 0) await Bun.sleep(OFFLINE_DRAIN_MS);
  // Drain all tasks before stopping any, because a request in progress may need another task on this host.
  await Promise.all(
    running().map(async ({ taskId, pid }) => {
      const task = deps.set.now().tasks.get(taskId);
      const hasOwnDrainTime = drainMsOf(task?.serviceLabels) !== undefined;
      if (task?.networks?.length && !hasOwnDrainTime) {
        await deps.drainConnections?.(pid, CONNECTION_DRAIN_MS);
      }
    }),
  );
  deps.enter("stopping");
  const startedMs = performance.now();
  let graceMs = 0;
  while ((running().length > 0 || deps.isBusy()) && !deps.isEngineDown()) {
    for (const { stopGraceSeconds } of running()) {
      graceMs = Math.max(graceMs, stopGraceSeconds * 1_000);
    }
    if (performance.now() - startedMs >= graceMs + STOP_MARGIN_MS) break;
    await Bun.sleep(POLL_MS);
  }
  return running().map(({ name }) => name);
}
