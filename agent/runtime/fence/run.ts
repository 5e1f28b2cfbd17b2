/** Runs the keeper of a node's leases on its own timer, because the reconciler's loop may be blocked in the engine. */
import { isSystemError, reasonOf } from "../../../core/errors.ts";
import type { Task } from "../../../core/objects/task.ts";
import { crash } from "../../../core/threads/crash.ts";
import { waitUntil } from "../../../net/wait.ts";
import { createFenceHost } from "./host.ts";
import { type ActiveTasks, createLeaseKeeper, type KeeperDeps } from "./keeper.ts";

const START_WAIT_MS = 5_000;
const RETRY_MS = 1_000;

export type FenceTasks = Map<
  string,
  { task: Task; container: { id: string; pid: number }; isNodeRemoved: boolean }
>;

export type RunningFence = ReturnType<typeof runFence>;

type RunDeps = Pick<KeeperDeps, "askLeader" | "onProblem"> & {
  dir: string;
  /** Returns the tasks that are starting or running, and have or had a lease. */
  tasks(): FenceTasks;
  askStandby(task: Task, leaseMs: number): Promise<boolean>;
  onKilled(taskId: string): void;
  onStartable(taskId: string): void;
  warn(message: string): void;
};

export function runFence(deps: RunDeps) {
  let tasks: FenceTasks = new Map();
  let timer: Timer | undefined;
  let current: Promise<void> | undefined;
  let next: Promise<void> | undefined;
  let isStopped = false;
  let hasFailed = false;
  const host = createFenceHost({ ...deps, pidOf: (taskId) => tasks.get(taskId)?.container.pid });
  const keeper = createLeaseKeeper({
    ...deps,
    host,
    askStandby: async (taskId, leaseMs) => {
      const { task, isNodeRemoved } = tasks.get(taskId) ?? {};
      return task !== undefined && !isNodeRemoved && deps.askStandby(task, leaseMs);
    },
  });
  /** With a full /run, leases run out and no leased task starts, but the agent's other work continues. */
  const failed = (error: unknown) => {
    if (!isSystemError(error)) crash(error);
    hasFailed = true;
    deps.onProblem(`it cannot write to ${deps.dir}: ${reasonOf(error).split(",")[0]}`);
  };

  const follow = () => {
    tasks = deps.tasks();
    for (const taskId of keeper.held.keys()) if (host.takeKill(taskId)) deps.onKilled(taskId);
    const active: ActiveTasks = new Map(
      tasks
        .entries()
        .map(([id, { task, container }]) => [id, { containerId: container.id, lease: task.lease }]),
    );
    return keeper.sync(active);
  };
  const round = async () => {
    clearTimeout(timer);
    timer = undefined;
    let delayMs: number | undefined = RETRY_MS;
    try {
      follow();
      delayMs = await keeper.renew();
      if (hasFailed) deps.onProblem(undefined);
      hasFailed = false;
    } catch (error) {
      failed(error);
    }
    for (const taskId of tasks.keys()) if (keeper.mayStart(taskId)) deps.onStartable(taskId);
    if (delayMs !== undefined && !isStopped) timer = setTimeout(() => void renewNow(), delayMs);
  };
  /** Resolves after a round that began after this call. At most one round runs, and one waits. */
  const renewNow = (): Promise<void> => {
    if (isStopped) return Promise.resolve();
    if (current)
      return (next ??= current.then(() => {
        next = undefined;
        return renewNow();
      }));
    current = round().finally(() => (current = undefined));
    return current;
  };

  return {
    renewNow,
    holds: (taskId: string) => keeper.held.has(taskId),
    sync: () => {
      if (isStopped) return;
      try {
        if (follow() || (keeper.held.size > 0 && !timer && !current)) void renewNow();
      } catch (error) {
        failed(error);
        if (!timer && !current) void renewNow();
      }
    },
    untilStartable: (taskId: string) =>
      waitUntil({ periodMs: 20, timeoutMs: START_WAIT_MS }, () => keeper.mayStart(taskId)),
    started: (taskId: string) => {
      const lease = keeper.held.get(taskId);
      if (lease) host.limitTraffic(lease);
    },
    stop: () => {
      isStopped = true;
      clearTimeout(timer);
    },
  };
}
