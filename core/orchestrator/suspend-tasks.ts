/**
 * Stops the tasks that must not run for now: tasks on a fenced or stale copy of a volume, stateful tasks whose volume
 * is lost, and the tasks of a stopped slot. The orchestrators replace them whatever the restart policy says, and the
 * scheduler keeps the replacements pending for as long as the reason lasts.
 */
import { hasWriter, returningReaders } from "../volumes/readers.ts";
import { hasStarted, isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import type { VolumeMount } from "../objects/local-data.ts";
import { type Volume, volumeId } from "../objects/volume.ts";
import { findDataPlaces } from "../placement/data-places.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import { closeDraft, openDraft, updateTask } from "../placement/plan-draft.ts";
import { shouldRun } from "../placement/slot.ts";
import { volumeObstacles } from "../placement/volume-obstacles.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import {
  assumeDevice,
  closesSharers,
  seemsShared,
  storageSharers,
} from "../volumes/shared-storage.ts";
import { volumesOf, writersOf } from "../volumes/task-volumes.ts";
import { isSlotStopped, isStateful } from "../objects/stateful.ts";

export const planSuspension: Planner = (input) => {
  const draft = openDraft(input);
  const { view } = input;
  const suspend = (task: Task) => {
    if (!shouldRun(task) || draft.stoppedIds.has(task.id)) return;
    if (task.isStandby) updateTask(draft, task, { desiredState: "remove" });
    else updateTask(draft, task, { desiredState: "shutdown", isSuspended: true });
  };

  const fences = view
    .operations()
    .flatMap(({ state, fenced }) => (state === "running" ? fenced : []));
  const stale = view.volumes().filter((it) => it.stale);
  const damaged = stale
    .filter(closesSharers)
    .flatMap((it) => storageSharers(view, it, assumeDevice(it)));
  for (const copy of [...fences, ...stale, ...damaged]) {
    for (const task of writersOf(view, copy)) suspend(task);
    // A pending task that is bound to this node for the sake of its data has to be free to follow that data.
    for (const task of view.tasksByNode(copy.nodeId)) {
      const isBound = task.isPinned && !taskStateAtLeast(task.status.state, "assigned");
      if (isBound && volumesOf(task).some(({ name }) => name === copy.name)) suspend(task);
    }
  }
  for (const copy of view.volumes().filter(({ loss }) => loss)) {
    for (const task of writersOf(view, copy)) {
      const spec = view.service(task.serviceId)?.spec;
      if (spec && isStateful(spec)) suspend(task);
    }
  }
  for (const task of outrunTasks(view)) suspend(task);
  for (const task of misplacedTasks(view)) suspend(task);
  for (const task of returningReaders(view)) suspend(task);
  for (const service of view.services()) {
    if (!service.slots) continue;
    for (const task of view.tasksByService(service.id)) {
      const { state } = task.status;
      const isPlaced = taskStateAtLeast(state, "assigned") && !isTaskDead(state);
      if (isPlaced && isSlotStopped(service, task.slot)) suspend(task);
    }
  }
  return closeDraft(draft);
};

/**
 * Returns the tasks on nodes that are down whose slots have since run on another copy. When its node returned, such a
 * task would start or win over its replacement, and serve older data.
 */
function outrunTasks(view: ClusterView): Task[] {
  if (view.volumes().length === 0 || !hasDataIdentity(view)) return [];
  const places = findDataPlaces(view);
  const isOutrun = (task: Task, { name, isWritable }: VolumeMount) => {
    const own = task.slot > 0 ? places.recorded(task, name) : [];
    const here = view.volume(volumeId({ nodeId: task.nodeId ?? "", name }));
    // A reader's copy is outdated only once the writer has left it too.
    const isWritten = (copy: Volume | undefined) => copy && hasWriter(view, copy);
    if (!isWritable && (isWritten(here) || !own.some(isWritten))) return false;
    return own.length > 0 && own.every((it) => it.nodeId !== task.nodeId && !seemsShared(it, here));
  };
  return view
    .nodes()
    .flatMap(({ id, status }) => (status.state === "down" ? view.tasksByNode(id) : []))
    .filter(
      (task) => volumesOf(task).some((it) => isOutrun(task, it)) && isDisconnected(view, task),
    );
}

/** Returns the tasks that are about to start on a copy which their slot has left, as its node has just reported. */
function misplacedTasks(view: ClusterView): Task[] {
  const left = view.volumes().filter(({ users }) => users.some((it) => it.hasLeft));
  return left.flatMap((copy) =>
    writersOf(view, copy).filter((task) => {
      const node = view.node(copy.nodeId);
      return node && !hasStarted(task) && volumeObstacles(view, task)?.(node)?.isLeft;
    }),
  );
}
