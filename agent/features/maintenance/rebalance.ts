/** The driver of `shoal rebalance`: starts the planned moves in batches. See core/maintenance/DESIGN.md. */
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { Relocation } from "../../../core/maintenance/balance.ts";
import {
  movableTasks,
  planRebalance,
  whyImmovable,
} from "../../../core/maintenance/rebalance-plan.ts";
import type { RebalanceDetails } from "../../../core/objects/maintenance.ts";
import { isTaskDead, isUnschedulable, type Task } from "../../../core/objects/task.ts";
import { progressDeadlineMs } from "../../../core/orchestrator/progress-deadline.ts";
import { newRelocation } from "../../../core/orchestrator/relocation.ts";
import { failedFilter, requirementsOf } from "../../../core/placement/filters.ts";
import { occupy } from "../../../core/placement/node-info.ts";
import { mayStillRun, shouldRun, stopWaitMs } from "../../../core/placement/slot.ts";
import type { Random } from "../../../core/random.ts";
import { hostnameOf } from "../../../core/scheduler/home.ts";
import { observeCapacity } from "../../../core/scheduler/reserved-capacity.ts";
import { hypotheticalTask } from "../../../core/scheduler/why.ts";
import type { Draft, StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { plural, showDuration } from "../../../core/text.ts";
import type { OperationRun, OperationUpdate } from "../../manager/operation-runner.ts";
import { isReconnecting, settleNodes } from "./settle.ts";

/** The maximum number of tasks that move at once. Each service is also limited by its update parallelism. */
const BATCH_MAX = 16;
/** After this many services have failed, the cause is probably a node, so the operation ends. */
const FAILURES_MAX = 5;

type Run = OperationRun<RebalanceDetails>;
type Move = RebalanceDetails["batch"][number];
export type RebalanceDeps = { random: Random; nowMs(): UnixMs };

export async function rebalance(run: Run, deps: RebalanceDeps): Promise<void> {
  try {
    await finishBatch(run, deps);
    await settleNodes(run);
    // The plan can have thousands of moves, so it is not stored. The next leader plans the rest again.
    let queue = run.read((view) => {
      const { serviceIds } = run.operation.details;
      const services = serviceIds?.flatMap((id) => view.service(id) ?? []) ?? view.services();
      return planRebalance(view, services, deps.nowMs()).moves;
    });
    while (queue.length > 0 && run.operation.details.failures.length < FAILURES_MAX) {
      await settleNodes(run);
      await run.commit((view, { details }) => startBatch(view, details, queue, deps));
      const started = new Set(run.operation.details.batch.map(({ oldId }) => oldId));
      if (started.size === 0) break;
      queue = queue.filter(({ task }) => !started.has(task.id));
      await finishBatch(run, deps);
    }
    await run.commit((_view, { details }) => outcome(details, queue.length));
  } catch (error) {
    // Other errors interrupt the driver, and the next one resumes the operation.
    if (!(error instanceof ClusterError) || run.signal.aborted) throw error;
    await run.commit((view, { details: { batch, movedCount } }) => {
      const starting = batch.flatMap(({ newId }) => view.task(newId) ?? []).filter(isUnfinished);
      return {
        state: "failed",
        message: `${error.message}. Moved ${plural(movedCount + batch.length - starting.length, "task")}; the others keep running where they are`,
        actions: starting.map(stop),
      };
    });
  }
}

function isUnfinished(task: Task): boolean {
  return task.status.state !== "running";
}

/** The version check keeps a replacement that has just started, whose old task may be stopping already. */
function stop({ id, version, desiredState }: Task): StoreAction {
  const set = { desiredState: desiredState === "remove" ? desiredState : "shutdown" } as const;
  return { type: "update", table: "task", id, ifVersion: version, set };
}

/** Starts the first moves that are possible now. A move may need capacity that an earlier move frees. */
function startBatch(
  view: ClusterView,
  details: RebalanceDetails,
  queue: readonly Relocation[],
  { random, nowMs: now }: RebalanceDeps,
): OperationUpdate<RebalanceDetails> {
  const nowMs = now();
  const infos = observeCapacity(view, nowMs);
  const started: Draft<"task">[] = [];
  for (const [serviceId, moves] of Map.groupBy(queue, ({ task }) => task.serviceId)) {
    if (started.length >= BATCH_MAX) break;
    const service = view.service(serviceId);
    if (!service || whyImmovable(view, service) !== undefined) continue;
    if (details.failures.some((failure) => failure.serviceId === serviceId)) continue;
    const movable = new Set(movableTasks(view, service).map(({ id }) => id));
    const next = hypotheticalTask(view, service, 1, nowMs);
    const requirements = requirementsOf(next, view);
    const { Parallelism = 1 } = service.spec.UpdateConfig ?? {};
    const limit = Math.min(BATCH_MAX, started.length + Number(Parallelism || BATCH_MAX));
    for (const { task, targetId } of moves) {
      if (started.length >= limit) break;
      const info = infos.get(targetId);
      if (!movable.has(task.id) || !info || failedFilter(requirements, info)) continue;
      const object = newRelocation({ view, nowMs, random }, service, task, targetId);
      if (object) started.push(object);
      occupy(view, info, next);
    }
  }
  if (started.length === 0) return {};
  const names = started.map(
    (task) => `${task.serviceName}.${task.slot} to ${hostnameOf(view, task.nodeId)}`,
  );
  return {
    details: {
      ...details,
      batch: started.map(({ id, relocates = "" }) => ({ oldId: relocates, newId: id })),
    },
    message: `Moving ${names.join(", ")} (${details.movedCount} of ${details.movedCount + queue.length} done)`,
    actions: started.map((object) => ({ type: "create", table: "task", object })),
  };
}

/** Waits until every move of the batch has succeeded or failed, and stops the replacements that failed. */
async function finishBatch(run: Run, deps: RebalanceDeps): Promise<void> {
  while (run.operation.details.batch.length > 0) {
    const { batch } = run.operation.details;
    await run.until((view) =>
      batch.some((move) => resultOf(view, move, deps.nowMs()) !== undefined),
    );
    await run.commit((view, { details }) => {
      const next: RebalanceDetails = { ...details, batch: [], failures: [...details.failures] };
      const actions: StoreAction[] = [];
      for (const move of details.batch) {
        const result = resultOf(view, move, deps.nowMs());
        if (result === undefined) next.batch.push(move);
        else if (result === "moved") next.movedCount += 1;
        else if (result !== "superseded") {
          const { task, reason } = result;
          actions.push(stop(task));
          if (next.failures.some(({ serviceId }) => serviceId === task.serviceId)) continue;
          const message = `${task.serviceName}.${task.slot} did not start on ${hostnameOf(view, task.nodeId)}: ${reason}`;
          next.failures.push({ serviceId: task.serviceId, message });
        }
      }
      return { details: next, actions };
    });
  }
}

/** Returns the result of a move, or undefined while it is in progress. An update or a scale-down supersedes a move. */
function resultOf(
  view: ClusterView,
  { oldId, newId }: Move,
  nowMs: UnixMs,
): "moved" | "superseded" | { task: Task; reason: string } | undefined {
  const [old, task] = [view.task(oldId), view.task(newId)];
  const service = task && view.service(task.serviceId);
  if (!task || !service) return "superseded";
  const { state, err, message } = task.status;
  if (isTaskDead(state) && state !== "shutdown") return { task, reason: err ?? message };
  if (!shouldRun(task)) return "superseded";
  if (state === "running" && !(old && shouldRun(old))) {
    // The next batch may need the old task's resources.
    const isStopping = old && mayStillRun(view, old) && nowMs < old.updatedAtMs + stopWaitMs([old]);
    return isStopping ? undefined : "moved";
  }
  const node = view.node(task.nodeId ?? "");
  if (isUnschedulable(task) && !isReconnecting(node)) return { task, reason: err ?? message };
  if (node?.status.state === "down") return { task, reason: "the node is down" };
  const deadlineMs = progressDeadlineMs(service.spec);
  if (nowMs < task.updatedAtMs + deadlineMs) return undefined;
  return { task, reason: `it is still ${state} after ${showDuration(deadlineMs)}` };
}

function outcome(
  { movedCount, failures }: RebalanceDetails,
  skippedCount: number,
): OperationUpdate<RebalanceDetails> {
  const moved = `Moved ${plural(movedCount, "task")}`;
  if (failures.length > 0) {
    const reasons = failures.map(({ message }) => message).join("; ");
    return {
      state: "failed",
      message: `${reasons}. ${moved}; the others keep running where they are`,
    };
  }
  if (skippedCount === 0) return { state: "done", message: moved };
  return {
    state: "done",
    message: `${moved}, and skipped ${plural(skippedCount, "task")} because the cluster changed or had no room for a second task. Run "shoal rebalance" again for a new plan`,
  };
}
