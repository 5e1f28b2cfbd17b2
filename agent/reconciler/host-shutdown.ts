/**
 * Stops this node's task containers because the host is shutting down. Their exits are reported only after the next
 * boot: the managers would replace the tasks at once, and a node that boots without a manager would then have no tasks
 * to restart.
 */
import { CONNECTION_DRAIN_MS, drainMsOf } from "../../core/dispatcher/withdrawal.ts";
import type { DesiredSet } from "./desired-set.ts";
import type { ExecuteDeps } from "./execute.ts";
import type { ObservedContainer } from "./observed.ts";

/** How long the nodes of a site without managers get to remove this node's tasks from their load balancers. */
const OFFLINE_DRAIN_MS = 1_000;
/** Added to the longest grace period. After SIGKILL, the engine still needs time to clean up. */
const STOP_MARGIN_MS = 15_000;
const POLL_MS = 50;

/** `draining`: no container is started any more. `stopping`: all containers are stopped. */
export type HostShutdown = "draining" | "stopping";

/** Resolves once the containers have stopped or their time is up. Returns the names of those that still run. */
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
