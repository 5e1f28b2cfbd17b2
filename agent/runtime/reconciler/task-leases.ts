/** Connects the reconciler to the fence (../fence), whose code is loaded with the first lease. */
import { existsSync } from "node:fs";
import { refusal } from "../../../core/errors.ts";
import type { LeaseRequest, LeaseVerdict } from "../../../core/leases/request.ts";
import { asksBeforeStart } from "../../../core/objects/lease.ts";
import { localVolumeMounts } from "../../../core/objects/local-data.ts";
import type { Task } from "../../../core/objects/task.ts";
import { expandTemplate, taskTemplateContext } from "../../../core/objects/template.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { RunningFence, FenceTasks } from "../fence/run.ts";
import type { DesiredSet } from "./desired-set.ts";
import type { EngineLink } from "./engine-link.ts";
import type { EngineSnapshot } from "./engine-snapshot.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import type { StepRunner } from "./step-runner.ts";
import type { TaskRecords } from "./task-records.ts";
import { currentRecord } from "./task-step.ts";

const NO_LEASE = 'waiting for a lease: see "shoal help leases"';
const MAY_BE_REPLACED =
  'waiting for a manager or the node of its standby copy, which may have been promoted: see "shoal help standby"';

export type LeaseOptions = {
  /** The tmpfs directory of the lease files. It exists only while there are any. */
  dir: string;
  askLeader(requests: LeaseRequest[]): Promise<LeaseVerdict[] | undefined>;
  askStandby(volumes: string[], leaseMs: number): Promise<boolean>;
};

export type TaskLeases = {
  /** Call when tasks or their records may have changed. */
  sync(): void;
  /** Call when a manager has sent assignments, which replace the stored ones. */
  assigned(): void;
  renewNow(): Promise<void>;
  /**
   * Runs `start` once the task has a valid lease, if it needs one.
   * @throws {ClusterError} with code `failed-precondition` if it gets none in time.
   */
  permit(taskId: string, start: () => Promise<void>): Promise<void>;
  stop(): void;
};

type Parts = {
  set: DesiredSet;
  records: TaskRecords;
  steps: StepRunner;
  snapshot: EngineSnapshot;
  engine: EngineLink;
  output(output: ReconcilerOutput): void;
  wake(): void;
};

export function createTaskLeases(options: LeaseOptions | undefined, parts: Parts): TaskLeases {
  const { set, records, steps, output } = parts;
  let loading: Promise<void> | undefined;
  let fence: RunningFence | undefined;
  let isStopped = false;
  let isAssigned = false;

  const askStandby = async (task: Task, leaseMs: number) => {
    const node = { nodeId: "", hostname: "", ...set.now().settings, ...parts.engine.platform() };
    const context = taskTemplateContext(task, node);
    const volumes = localVolumeMounts(task.spec).filter(({ isWritable }) => isWritable);
    const names = volumes.map(({ name }) => expandTemplate(name, context));
    return options?.askStandby(names, leaseMs) ?? true;
  };
  const tasks = (): FenceTasks => {
    const active: FenceTasks = new Map();
    for (const task of set.now().tasks.values()) {
      if (!task.lease && !fence?.holds(task.id)) continue;
      const { status, isNodeRemoved = false } = currentRecord(task, records.all.get(task.id));
      const container = parts.snapshot.seen().containers.get(task.id) ?? status.container;
      if (container && (status.state === "starting" || status.state === "running"))
        active.set(task.id, { task, container, isNodeRemoved });
    }
    return active;
  };
  const load = async (options: LeaseOptions) => {
    const { runFence } = await import("../fence/run.ts");
    if (isStopped) return;
    fence = runFence({
      ...options,
      tasks,
      askStandby,
      onKilled: (taskId) => {
        const record = records.all.get(taskId);
        if (record) records.put(taskId, { ...record, isFenced: true });
      },
      onStartable: (taskId) => {
        if (steps.attempts.get(taskId)?.message !== NO_LEASE) return;
        steps.attempts.delete(taskId);
        parts.wake();
      },
      onProblem: (problem) => output({ type: "fence-problem", problem }),
      warn: (message) => output({ type: "traffic-unfenced", message }),
    });
    fence.sync();
  };
  const sync = () => {
    if (options && !loading && tasks().size > 0) loading = load(options).catch(crash);
    fence?.sync();
  };
  if (options && existsSync(options.dir)) loading = load(options).catch(crash);

  return {
    sync,
    assigned: () => {
      if (isAssigned) return;
      isAssigned = true;
      for (const [taskId, { message }] of steps.attempts)
        if (message === MAY_BE_REPLACED) steps.attempts.delete(taskId);
      parts.wake();
    },
    renewNow: async () => fence?.renewNow(),
    permit: async (taskId, start) => {
      await loading;
      const task = set.now().tasks.get(taskId);
      // The shortest grant shows that no promotion has begun.
      if (task && !isAssigned && asksBeforeStart(task) && !(await askStandby(task, 1)))
        throw refusal(MAY_BE_REPLACED);
      if (!options || !(set.now().tasks.get(taskId)?.lease ?? fence?.holds(taskId))) return start();
      sync();
      await loading;
      if (!(await fence?.untilStartable(taskId))) throw refusal(NO_LEASE);
      await start();
      fence?.started(taskId);
    },
    stop: () => {
      isStopped = true;
      fence?.stop();
    },
  };
}
