/**
 * Polls each starting container until it listens on its ports. The interval grows with the container's age, so polling
 * adds at most a fifth to the startup time. A container that never listens is polled about 40 times in the first 30 s,
 * and about 40 more times over the next day. The ports of routes are polled for as long as the task runs.
 */
import type { UnixMs } from "../../../core/ids.ts";
import { isTaskDead, type Task } from "../../../core/objects/task.ts";
import { awaitedPorts, listenWait, routedPorts, sinceStartMs } from "./listening.ts";
import type { TaskRecord } from "./local-store.ts";
import type { ObservedContainer } from "./observed.ts";
import { currentRecord } from "./task-step.ts";

/** The minimum time between two polls of a container. */
const PERIOD_MS_MIN = 50;
/** The poll interval, as a fraction of the time since the container started. */
const PERIOD_SHARE = 0.15;
/** The longest interval while a route's port is closed, because deployments and alerts depend on it. */
const ROUTED_PERIOD_MS_MAX = 2_000;
/** The longest interval while the routes' ports are open. A server can die while its supervisor keeps running. */
const OPEN_PERIOD_MS_MAX = 10_000;
/** A route's port counts as lost once it has been closed for this long, which a reload of the server does not take. */
const LOST_AFTER_MS = 10_000;
/**
 * For this long after a container starts, its ports are polled promptly, even if its task already counts as running.
 * This applies only if nothing is known about the previous task's ports. If the service is updated soon, the results
 * tell the replacement task which ports to wait for.
 */
const YOUNG_MS = 30_000;

export type PortWatch = {
  /** Returns the containers with `openPorts` filled in where needed, and the time of the next poll. */
  poll(
    containers: ReadonlyMap<string, ObservedContainer>,
    tasks: ReadonlyMap<string, Task>,
    records: ReadonlyMap<string, TaskRecord>,
    nowMs: UnixMs,
  ): { containers: Map<string, ObservedContainer>; wakeAtMs?: UnixMs };
};

type PortPoll = {
  pid: number;
  atMs: UnixMs;
  nextAtMs: UnixMs;
  openPorts: string[] | undefined;
  /** Since when each poll has found a route's port closed. */
  missedSinceMs: UnixMs | undefined;
  task: Task;
};

export function createPortWatch(readOpenPorts: (pid: number) => string[] | undefined): PortWatch {
  /** The latest poll of each container, by container ID. */
  let polls = new Map<string, PortPoll>();
  const pollContainer = (task: Task, container: ObservedContainer, nowMs: UnixMs): PortPoll => {
    const last = polls.get(container.id);
    const isDue =
      !last ||
      last.pid !== container.pid ||
      nowMs >= last.nextAtMs ||
      routedPorts(last.task).join() !== routedPorts(task).join();
    // If the clock was set back, poll now instead of waiting.
    if (!isDue && nowMs >= last.atMs) return last;
    const periodMs = Math.max(PERIOD_MS_MIN, PERIOD_SHARE * sinceStartMs(container, nowMs));
    const openPorts = readOpenPorts(container.pid);
    const isMissed = missesRoute(task, openPorts);
    const openMsMax = routedPorts(task).length > 0 ? OPEN_PERIOD_MS_MAX : periodMs;
    const periodMsMax = isMissed ? ROUTED_PERIOD_MS_MAX : openMsMax;
    const sinceMs = last?.pid === container.pid ? last.missedSinceMs : undefined;
    const missedSinceMs = isMissed ? Math.min(sinceMs ?? nowMs, nowMs) : undefined;
    const nextAtMs = nowMs + Math.min(periodMs, periodMsMax);
    return { pid: container.pid, atMs: nowMs, nextAtMs, openPorts, missedSinceMs, task };
  };
  return {
    poll: (containers, tasks, records, nowMs) => {
      const next: typeof polls = new Map();
      const seen = new Map(containers);
      const wakes: UnixMs[] = [];
      for (const [taskId, container] of containers) {
        const task = tasks.get(taskId);
        if (!task || !needsPolling(task, records.get(taskId), container)) continue;
        const result = pollContainer(task, container, nowMs);
        next.set(container.id, result);
        if (!result.openPorts) continue;
        const isLost = result.atMs - (result.missedSinceMs ?? result.atMs) >= LOST_AFTER_MS;
        const withPorts = {
          ...container,
          openPorts: result.openPorts,
          ...(isLost && { hasLostRoute: true as const }),
        };
        seen.set(taskId, withPorts);
        const isYoung = !task.portsSeenBefore && sinceStartMs(container, nowMs) < YOUNG_MS;
        // Wake the reconciler for the next poll only if the task is new, waits for a port or has routes. Otherwise
        // the poll can wait until the reconciler runs anyway.
        if (isYoung || listenWait(task, withPorts, nowMs) || routedPorts(task).length > 0)
          wakes.push(result.nextAtMs);
      }
      polls = next;
      return { containers: seen, ...(wakes.length > 0 ? { wakeAtMs: Math.min(...wakes) } : {}) };
    },
  };
}

const missesRoute = (task: Task, openPorts: readonly string[] | undefined) =>
  openPorts !== undefined && routedPorts(task).some((port) => !openPorts.includes(port));

/** Returns true if the task is running, and has routes or has not yet been seen listening on an expected port. */
function needsPolling(
  task: Task,
  record: TaskRecord | undefined,
  container: ObservedContainer,
): boolean {
  if (container.state !== "running") return false;
  const { state, portsSeen = [] } = currentRecord(task, record).status;
  if (isTaskDead(state)) return false;
  const routed = task.desiredState === "running" ? routedPorts(task) : [];
  return awaitedPorts(task, container).some(
    (port) => routed.includes(port) || !portsSeen.some((seen) => seen.port === port && seen.isOpen),
  );
}
