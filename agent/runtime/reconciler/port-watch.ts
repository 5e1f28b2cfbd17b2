/**
 * Polls each starting container until it listens on its ports. The interval grows with the container's age, so polling
 * adds at most a fifth to the startup time. A container that never listens is polled about 40 times in the first 30 s,
 * and about 40 more times over the next day. One that listens, or has routes, is polled for as long as it runs.
 */
import { isProxyTask } from "../../../core/certificates/proxy-tasks.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { hasListened, isTaskDead, type Task } from "../../../core/objects/task.ts";
import {
  awaitedPorts,
  fixedPortsOf,
  isMissed,
  isOpen,
  listenWait,
  reportsPorts,
  routedPorts,
  sinceStartMs,
  udpPortsOf,
} from "./listening.ts";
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
/** The same two for other ports. Nothing else can take their traffic, so there is less hurry. */
const UNROUTED = { periodMsMax: 30_000, lostAfterMs: 45_000 };
/**
 * For this long after a container starts, its ports are polled promptly, even if its task already counts as running.
 * This applies only if the previous task's ports are unknown or lost. If the service is updated soon, the results
 * tell the replacement task which ports to wait for.
 */
const YOUNG_MS = 30_000;
const EXPECTED_MS = 120_000;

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
  /** Since when each poll has found a TCP port closed. */
  missedSinceMs: Map<string, UnixMs>;
  hasServed: boolean;
  task: Task;
};

export function createPortWatch(
  readOpenPorts: (pid: number, isOnHost: boolean) => string[] | undefined,
): PortWatch {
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
    const openPorts = readOpenPorts(container.pid, isOnHost(container));
    const previous = last?.pid === container.pid ? last : undefined;
    const [routed, watched] = [routedPorts(task), awaitedPorts(task, container).filter(isTcp)];
    const missed = watched.filter((port) => openPorts && !isOpen(port, openPorts));
    const missedSinceMs = new Map(
      missed.map((port) => [port, Math.min(previous?.missedSinceMs.get(port) ?? nowMs, nowMs)]),
    );
    const hasServed = previous?.hasServed === true || missed.length < watched.length;
    const periodMsMax = missed.some((port) => routed.includes(port))
      ? ROUTED_PERIOD_MS_MAX
      : routed.length > 0
        ? OPEN_PERIOD_MS_MAX
        : hasServed || hasListened(task.status) || isOnHost(container)
          ? UNROUTED.periodMsMax
          : periodMs;
    const nextAtMs = nowMs + Math.min(periodMs, periodMsMax);
    const { pid } = container;
    return { pid, atMs: nowMs, nextAtMs, openPorts, missedSinceMs, hasServed, task };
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
        if (!result.openPorts) {
          if (isOnHost(container)) seen.set(taskId, { ...container, hasUnknownPorts: true });
          continue;
        }
        const listensOn = reportsPorts(task) && fixedPortsOf(result.openPorts, isOnHost(container));
        const reported = listensOn && { listensOn, udpPorts: udpPortsOf(result.openPorts) };
        // A deployment waits for the ports of the previous task.
        const lacksPort =
          listensOn &&
          sinceStartMs(container, nowMs) < EXPECTED_MS &&
          task.listenedBefore?.at(-1)?.ports.some((it) => !listensOn.includes(it));
        if (lacksPort) wakes.push(result.nextAtMs);
        if (isOnHost(container)) {
          const isProxy = isProxyTask(task);
          if (isProxy) seen.set(taskId, { ...container, openPorts: result.openPorts });
          else if (listensOn) seen.set(taskId, { ...container, ...reported });
          if (isProxy || sinceStartMs(container, nowMs) < YOUNG_MS) wakes.push(result.nextAtMs);
          continue;
        }
        const lostPorts = [...result.missedSinceMs].flatMap(([port, sinceMs]) => {
          const afterMs = routedPorts(task).includes(port) ? LOST_AFTER_MS : UNROUTED.lostAfterMs;
          return result.atMs - sinceMs >= afterMs ? port : [];
        });
        const withPorts = {
          ...container,
          openPorts: result.openPorts,
          ...reported,
          ...(lostPorts.length > 0 && { lostPorts }),
        };
        seen.set(taskId, withPorts);
        const isYoung =
          sinceStartMs(container, nowMs) < YOUNG_MS &&
          awaitedPorts(task, container).some(
            (port) =>
              !isOpen(port, withPorts.openPorts) && (!task.portsSeenBefore || isMissed(task, port)),
          );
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

const isOnHost = ({ dockerNetworks }: ObservedContainer) => dockerNetworks.includes("host");
const isTcp = (port: string) => !port.endsWith("/udp");

/** Returns true if the task is running, and has a TCP port or has not yet been seen listening on an expected port. */
function needsPolling(
  task: Task,
  record: TaskRecord | undefined,
  container: ObservedContainer,
): boolean {
  if (container.state !== "running") return false;
  const { state, portsSeen = [] } = currentRecord(task, record).status;
  if (isTaskDead(state)) return false;
  const isStartingProxy = isProxyTask(task) && state !== "running";
  if (isOnHost(container)) return (isStartingProxy || reportsPorts(task)) && container.pid !== 0;
  return awaitedPorts(task, container).some(
    (port) =>
      (isTcp(port) && task.desiredState === "running") ||
      !portsSeen.some((seen) => seen.port === port && seen.isOpen),
  );
}
