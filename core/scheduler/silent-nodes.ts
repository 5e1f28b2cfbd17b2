/** Keeps a stateful slot off shared storage while a node that an outdated state has not heard from may still run it. */
import { mayShareData } from "../objects/local-data.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import { STATEFUL_LABEL } from "../objects/stateful.ts";
import { hasStarted, isTaskAlive, type Task } from "../objects/task.ts";
import { tasksInSlot } from "../placement/slot.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";
import { nameOf } from "./home.ts";

/** A task that had ended earlier, or with its host, is reported within this time after its node has reconnected. */
const FIRST_STATUS_MS = 30_000;

/** Returns why the task has to wait for a user. Only a node's own report could show that its slot has moved there. */
export function silentNodeWait(view: ClusterView, task: Task): Advice | undefined {
  if (task.serviceLabels[STATEFUL_LABEL] !== "true" || !mayShareData(task.spec)) return undefined;
  const silent = view.nodes().filter((it) => isSilent(view, it) && !hasRunSince(view, task, it));
  if (silent.length === 0) return undefined;
  const names = silent.map(nameOf).join(", ");
  return {
    text: `the cluster's state may be outdated, and slot ${task.slot} may still run on ${names}, with the same storage`,
    fix: `join each of those hosts again, or power it off and remove it (docker node rm ${silent.map(({ id }) => id).join(" ")})`,
  };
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
