/**
 * Watches the main process of each task's container, so that an exit is noticed even when the engine is down or hung.
 * It runs on its own timer, because the reconciler's loop may be blocked in an engine call. It only updates task
 * statuses (`stepWithoutEngine`) and never starts or stops a container.
 */
import { ClusterError } from "../../../core/errors.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import type { EngineLink } from "./engine-link.ts";
import type { LivenessProbes } from "./liveness-probes.ts";
import type { TaskRecord } from "./local-store.ts";
import type { Observed } from "./observed.ts";
import { stepWithoutEngine } from "./step-without-engine.ts";
import type { TaskRecords } from "./task-records.ts";
import { currentRecord } from "./task-step.ts";
import type { DesiredSet } from "./desired-set.ts";

const PERIOD_MS = 400;

export type ProcessWatch = {
  /**
   * Stores the PID and start time of each running container in its task's record, so that a restarted agent can keep
   * watching the process.
   */
  track(containers: Observed["containers"]): void;
  /**
   * Checks whether an engine shutdown caused any new container exits. The check pings the engine over a new connection,
   * because existing connections keep working while the engine stops its containers.
   * @throws {ClusterError} with code `unavailable` if the engine is shutting down. The periodic process check then
   * updates the affected tasks.
   */
  confirmExits(containers: Observed["containers"]): Promise<void>;
  stop(): void;
};

export function startProcessWatch(options: {
  probes: LivenessProbes;
  set: Pick<DesiredSet, "now">;
  records: TaskRecords;
  engine: Pick<EngineLink, "outage" | "probe" | "hasStopped" | "hasLiveRestore">;
  wasSignalled(containerId: string): boolean;
  nowMs(): number;
  /**
   * Called after a process check that reported a task status. During an engine outage, it is called after every check.
   */
  onChecked(): void;
}): ProcessWatch {
  const { probes, set, records, engine } = options;
  /** The monotonic time at which each exit was first noticed, by task ID. */
  let exits = new Map<string, number>();

  const hasExited = ({ process }: TaskRecord) => {
    if (!process) return false;
    // While the engine is up, it is enough to check that the PID exists. This cheap check misses zombies and reused
    // PIDs, but the engine reports those exits.
    if (!engine.outage() && probes.hasPid(process.pid)) return false;
    return probes.hasExited(process);
  };
  const check = () => {
    const isEngineDown = engine.outage() !== undefined;
    const monotonicMs = performance.now();
    const before = exits;
    exits = new Map();
    let hasReported = false;
    for (const task of set.now().tasks.values()) {
      const record = currentRecord(task, records.all.get(task.id));
      if (isTaskDead(record.status.state)) continue;
      const exitedAtMs = hasExited(record) ? (before.get(task.id) ?? monotonicMs) : undefined;
      if (exitedAtMs === undefined && !isEngineDown && !engine.hasStopped()) continue;
      if (exitedAtMs !== undefined) exits.set(task.id, exitedAtMs);
      const next = stepWithoutEngine(task, record, {
        exitedForMs: exitedAtMs === undefined ? undefined : monotonicMs - exitedAtMs,
        isEngineDown,
        stopsContainers: engine.hasStopped() && !engine.hasLiveRestore(),
        wasSignalled: options.wasSignalled(record.status.container?.id ?? ""),
        nowMs: options.nowMs(),
      });
      if (!next) continue;
      if (next.status === record.status) records.put(task.id, next);
      else records.report(task.id, next);
      hasReported = true;
    }
    if (exits.size > 0 && !isEngineDown) void engine.probe();
    // After connecting, the manager waits for a report of all task statuses. That report normally follows an inspection
    // of all containers, which is impossible while the engine is down, so trigger it here.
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
        // The container has a new process, so clear the time of any earlier engine shutdown.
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
