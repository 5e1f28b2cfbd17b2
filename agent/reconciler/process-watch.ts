/**
 * Watches the first process of each task's container, so that an exit is noticed when the engine is down or hung. It
 * runs on its own timer, because the reconciler's loop may be blocked in an engine call. It only reports statuses
 * (`stepWithoutEngine`) and never touches a container.
 */
import { ClusterError } from "../../core/errors.ts";
import { isTaskDead } from "../../core/objects/task.ts";
import type { EngineLink } from "./engine-link.ts";
import type { LivenessProbes } from "./liveness-probes.ts";
import type { Observed } from "./observed.ts";
import { stepWithoutEngine } from "./step-without-engine.ts";
import type { TaskRecords } from "./task-records.ts";
import { currentRecord, type TaskRecord } from "./task-step.ts";
import type { DesiredSet } from "./desired-set.ts";

const PERIOD_MS = 400;

export type ProcessWatch = {
  /** Stores the processes of running containers in their tasks' records, where a restarted agent finds them. */
  track(containers: Observed["containers"]): void;
  /**
   * Checks that newly observed exits were not caused by an engine shutdown. The engine still responds on open
   * connections while it stops its containers.
   * @throws {ClusterError} unavailable if the engine is shutting down. The periodic check then handles these tasks.
   */
  confirmExits(containers: Observed["containers"]): Promise<void>;
  stop(): void;
};

export function startProcessWatch(options: {
  probes: LivenessProbes;
  set: Pick<DesiredSet, "now">;
  records: TaskRecords;
  engine: Pick<EngineLink, "outage" | "probe" | "hasStopped" | "hasLiveRestore">;
  nowMs(): number;
  /** Called after each check that reported a status, and after every check during an outage. */
  onChecked(): void;
}): ProcessWatch {
  const { probes, set, records, engine } = options;
  /** The monotonic time at which each exit was first noticed, by task ID. */
  let exits = new Map<string, number>();

  const hasExited = ({ process }: TaskRecord) => {
    if (!process) return false;
    // The cheap PID check is enough while the engine works, because the engine reports the exits that it misses.
    if (!engine.outage() && probes.hasPid(process.pid)) return false;
    return probes.hasExited(process);
  };
  const check = () => {
    const isEngineDown = engine.outage() !== undefined;
    const steadyMs = performance.now();
    const before = exits;
    exits = new Map();
    let hasReported = false;
    for (const task of set.now().tasks.values()) {
      const record = currentRecord(task, records.all.get(task.id));
      if (isTaskDead(record.status.state)) continue;
      const exitedAtMs = hasExited(record) ? (before.get(task.id) ?? steadyMs) : undefined;
      if (exitedAtMs === undefined && !isEngineDown && !engine.hasStopped()) continue;
      if (exitedAtMs !== undefined) exits.set(task.id, exitedAtMs);
      const next = stepWithoutEngine(task, record, {
        exitedForMs: exitedAtMs === undefined ? undefined : steadyMs - exitedAtMs,
        isEngineDown,
        stopsContainers: engine.hasStopped() && !engine.hasLiveRestore(),
        nowMs: options.nowMs(),
      });
      if (!next) continue;
      if (next.status === record.status) records.put(task.id, next);
      else records.report(task.id, next);
      hasReported = true;
    }
    if (exits.size > 0 && !isEngineDown) void engine.probe();
    // A new session waits for all statuses, and no observation will trigger that report while the engine is down.
    if (isEngineDown) records.allObserved();
    if (isEngineDown || hasReported) options.onChecked();
  };
  const timer = setInterval(check, PERIOD_MS);

  return {
    track: (containers) => {
      for (const [taskId, container] of containers) {
        const record = records.all.get(taskId);
        if (!record || container.state !== "running" || isTaskDead(record.status.state)) continue;
        if (container.pid <= 0 || record.process?.pid === container.pid) continue;
        const process = probes.findProcess(container);
        if (!process) continue;
        // An earlier engine shutdown does not apply to a new process.
        const { engineStoppedAtMs: _, ...rest } = record;
        records.put(taskId, { ...rest, process });
      }
    },
    confirmExits: async (containers) => {
      if (engine.hasLiveRestore()) return;
      const hasNewExit = [...containers].some(([taskId, { state }]) => {
        const reported = records.all.get(taskId)?.status.state;
        return state === "exited" && (reported === "starting" || reported === "running");
      });
      if (!hasNewExit) return;
      await engine.probe();
      if (engine.hasStopped()) {
        throw new ClusterError("unavailable", "The Docker Engine is shutting down");
      }
    },
    stop: () => clearInterval(timer),
  };
}
