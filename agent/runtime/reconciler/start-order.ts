/**
 * Orders task restarts by the `shoal.depends-on` label when the host has rebooted and no manager is reachable. (For a
 * task's first start, the managers do this in core/placement/start-order.ts.) Dependencies on jobs are ignored, because
 * those jobs have already completed. No task waits longer than DEPENDENCY_WAIT_MS.
 */
import type { UnixMs } from "../../../core/ids.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import type { Task } from "../../../core/objects/task.ts";
import { hasStarted } from "../../../core/placement/start-order.ts";
import type { TaskRecord } from "./local-store.ts";

/**
 * The longest time that a task waits for its dependencies. Most databases finish crash recovery after a power failure
 * within this time.
 */
export const DEPENDENCY_WAIT_MS = 60_000;

/** A task on another node. `isServing` is true if that node reports that the task can receive traffic. */
export type RemoteTask = { serviceName: string; isServing: boolean };

type TaskStates = {
  tasks: ReadonlyMap<string, Task>;
  records: ReadonlyMap<string, TaskRecord>;
  /** The tasks on other nodes of the services that local tasks depend on. Absent until they are known. */
  elsewhere?: readonly RemoteTask[] | undefined;
};

/** Returns the names of the services that local tasks must wait for before they restart. */
export function awaitedServices({ tasks, records }: TaskStates): string[] {
  const names = new Set<string>();
  for (const [taskId, { hasEndedWithHost }] of records) {
    const task = hasEndedWithHost && tasks.get(taskId);
    if (task) for (const { serviceName } of awaitedOf(task)) names.add(serviceName);
  }
  return [...names].sort();
}

/**
 * Returns the time until which the task's restart is delayed because a service that it depends on is not running yet.
 * Returns undefined if the task need not wait.
 */
export function heldUntilMs(
  task: Task,
  states: TaskStates & { aloneFromMs: UnixMs },
): UnixMs | undefined {
  const isHeld = awaitedOf(task).some(({ serviceName, condition }) => {
    const localReadiness = [...states.tasks.values()].flatMap((other) => {
      if (other.serviceName !== serviceName || other.desiredState !== "running") return [];
      const status = states.records.get(other.id)?.status ?? other.status;
      return condition === "healthy"
        ? status.state === "running"
        : hasStarted({ ...other, status });
    });
    if (condition === "started" && localReadiness.includes(true)) return false;
    if (!states.elsewhere) return true;
    const remoteTasks = states.elsewhere.filter((other) => other.serviceName === serviceName);
    const all = [...localReadiness, ...remoteTasks.map(({ isServing }) => isServing)];
    // Do not wait for a service without tasks, which was removed or scaled to 0.
    return condition === "started" ? all.length > 0 && !all.includes(true) : all.includes(false);
  });
  return isHeld ? states.aloneFromMs + DEPENDENCY_WAIT_MS : undefined;
}

function awaitedOf({ serviceLabels }: Task) {
  return dependenciesOf(serviceLabels).filter(({ condition }) => condition !== "completed");
}
