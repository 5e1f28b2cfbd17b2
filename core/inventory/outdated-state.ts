/** Makes a state safe to use that may be older than the hosts: a restored one, or that of a lagging manager. */
import type { UnixMs } from "../ids.ts";
import { localVolumeMounts, mayShareData } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import type { Operation } from "../objects/operation.ts";
import { type Task, taskStateAtLeast } from "../objects/task.ts";
import { shouldRun } from "../placement/slot.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity, nodeLevel, VOLUMES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

/**
 * The running operations may have ended since, so their drivers must only clean up. An incomplete copy may have been
 * completed, and then written to. Any copy may have been moved or left, which only its node's next report can tell.
 * Apply the actions before any driver starts.
 */
export function distrustActions(
  view: ClusterView,
  cancelReason: string,
  nowMs: UnixMs,
  isExempt = (_node: NodeObject) => false,
): StoreAction[] {
  const running = view.operations().filter(({ state }) => state === "running");
  const incomplete = view.volumes().filter(({ stale }) => stale?.reason === "incomplete");
  const hasMarkers = hasDataIdentity(view);
  // The disks may have got markers after a state of an earlier level was saved.
  const nodes = view.nodes().filter((it) => nodeLevel(it) >= VOLUMES_LEVEL && !isExempt(it));
  return [
    ...running.map((operation) => cancel(operation, cancelReason)),
    ...incomplete.map(
      ({ id }): StoreAction => ({ type: "update", table: "volume", id, set: { isUnproven: true } }),
    ),
    ...nodes.map(
      ({ id }): StoreAction => ({
        type: "update",
        table: "node",
        id,
        set: { unreportedSinceMs: nowMs },
      }),
    ),
    ...(hasMarkers ? view.tasks().filter(isAboutToStart) : []).map(suspend),
  ];
}

/**
 * The only manager cannot tell its restart from a return to a snapshot of its disk. No replica with a volume starts
 * until the nodes' markers have shown which it was.
 */
export function doubtActions(view: ClusterView, nowMs: UnixMs): StoreAction[] {
  const nodes = view.nodes();
  const managers = nodes.filter(({ role }) => role === "manager");
  if (!hasDataIdentity(view) || managers.length > 1 || nodes.length === 1) return [];
  if (!view.services().some(({ spec }) => localVolumeMounts(spec.TaskTemplate)[0])) return [];
  const set = { uncheckedSinceMs: nowMs };
  // A container that has started is not disturbed.
  const isUnstarted = (task: Task) => isAboutToStart(task) && task.status.state !== "starting";
  return [
    ...nodes
      .filter((it) => nodeLevel(it) >= VOLUMES_LEVEL && it.status.state !== "disconnected")
      .map(({ id }): StoreAction => ({ type: "update", table: "node", id, set })),
    ...view.tasks().filter(isUnstarted).map(suspend),
  ];
}

const suspend = ({ id }: Task): StoreAction => ({
  type: "update",
  table: "task",
  id,
  set: { desiredState: "shutdown", isSuspended: true },
});

function cancel({ id, details }: Operation, cancelReason: string): StoreAction {
  const set = { isCancelled: true, cancelReason } as const;
  // A cancelled retirement gives the node its former role, but the former managers are now workers.
  const before = details.kind === "retire" ? details.before : undefined;
  const demoted = before && {
    details: { ...details, before: { ...before, Role: "worker" as const } },
  };
  // A restored state gets a new Raft log, and no driver may write to an operation that names a later term.
  return { type: "update", table: "operation", id, set: { ...set, ...demoted }, unset: ["term"] };
}

/** Reports whether the task's node would start it on a volume, although its slot may have gone elsewhere since. */
function isAboutToStart(task: Task): boolean {
  const { state } = task.status;
  const isPlaced = taskStateAtLeast(state, "assigned") && !taskStateAtLeast(state, "running");
  const isReplica = task.slot > 0 && !task.isStandby && task.jobIteration === undefined;
  const hasData = localVolumeMounts(task.spec).length > 0 || mayShareData(task.spec);
  return isPlaced && isReplica && shouldRun(task) && hasData;
}
