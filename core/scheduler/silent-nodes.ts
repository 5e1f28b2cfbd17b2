/** Keeps a stateful slot off shared storage while a node that is down may still have another writer there. */
import { mayShareData, remoteVolumeMounts } from "../objects/local-data.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import { replaceAfterMs, STATEFUL_LABEL } from "../objects/stateful.ts";
import {
  hasStarted,
  isTaskAlive,
  isTaskDead,
  type Task,
  taskStateAtLeast,
} from "../objects/task.ts";
import { tasksInSlot } from "../placement/slot.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";
import { endingTasks, storagePaths } from "../volumes/task-volumes.ts";
import { nameOf } from "./home.ts";

/** A task that had ended earlier, or with its host, is reported within this time after its node has reconnected. */
const FIRST_STATUS_MS = 30_000;

/** Returns why the task has to wait for a user. Only a node's own report could show that its slot has moved there. */
export function silentNodeWait(view: ClusterView, task: Task): Advice | undefined {
  if (task.serviceLabels[STATEFUL_LABEL] !== "true" || !mayShareData(task.spec)) return undefined;
  const silent = view.nodes().filter((it) => isSilent(view, it) && !hasRunSince(view, task, it));
  if (silent.length === 0) return removedWriterWait(view, task);
  const names = silent.map(nameOf).join(", ");
  return {
    text: `the cluster's state may be outdated, and slot ${task.slot} may still run on ${names}, with the same storage`,
    fix: `join each of those hosts again, or power it off and remove it (docker node rm ${silent.map(({ id }) => id).join(" ")})`,
  };
}

/** A node that is cut off does not learn that a stateful service or a one-off command has been removed. */
function removedWriterWait(view: ClusterView, task: Task): Advice | undefined {
  // With `replace-after`, the user has said that a node that is down writes no more.
  if (Number.isFinite(replaceAfterMs(task.serviceLabels))) return undefined;
  const storageOf = (it: Task) =>
    storagePaths(
      it,
      remoteVolumeMounts(it.spec).map(({ storage }) => storage),
    );
  const own = storageOf(task);
  for (const other of own.length > 0 ? endingTasks(view) : []) {
    const node = view.node(other.nodeId ?? "");
    if (node?.status.state !== "down" || hasLeft(node) || view.service(other.serviceId)) continue;
    const { state } = other.status;
    const mayWrite = taskStateAtLeast(state, "assigned") && !isTaskDead(state);
    const isExclusive = other.runsAs ?? other.serviceLabels[STATEFUL_LABEL] === "true";
    const storage = mayWrite && isExclusive && storageOf(other).find((it) => own.includes(it));
    if (storage)
      return {
        text: `a task of the removed service ${other.serviceName} may still write to ${storage} on ${nameOf(node)}, which is down`,
        fix: `bring that node back, or power it off and remove it (docker node rm ${node.id})`,
      };
  }
  return undefined;
}

/** A host that has left or joined again has removed its containers. */
function isSilent(view: ClusterView, node: NodeObject): boolean {
  if (node.unreportedSinceMs === undefined || node.status.state !== "down" || hasLeft(node))
    return false;
  const isSuccessor = (it: NodeObject) =>
    it.unreportedSinceMs === undefined &&
    it.engineId !== undefined &&
    it.engineId === node.engineId &&
    nameOf(it) === nameOf(node);
  return !view.nodes().some(isSuccessor);
}

/** A slot whose task has run since the state was restored had not moved. */
function hasRunSince(view: ClusterView, { serviceId, slot }: Task, node: NodeObject): boolean {
  const { unreportedSinceMs: sinceMs = 0 } = node;
  return tasksInSlot(view, serviceId, slot).some((task) => {
    if (hasStarted(task) && task.createdAtMs >= sinceMs) return true;
    const own = view.node(task.nodeId ?? "");
    if (own?.status.state !== "ready" || own.unreportedSinceMs !== undefined) return false;
    return (
      isTaskAlive(task) ||
      (hasStarted(task) && task.status.atMs > own.updatedAtMs + FIRST_STATUS_MS)
    );
  });
}
