/** Messages for a stateful slot that cannot be scheduled on its pinned node. */
import { engineOutageOf } from "../objects/engine-outage.ts";
import { mayServe, type NodeObject } from "../objects/node.ts";
import type { Task } from "../objects/task.ts";
import type { Filter } from "../placement/filters.ts";

/**
 * Returns a message that explains why a stateful task is pending and what to do. `failed` is the scheduler filter that
 * rejected the node to which the task's slot is pinned.
 */
export function explainPinnedNode(task: Task, home: NodeObject, failed: Filter): string {
  const name = home.description?.Hostname || home.id;
  const { serviceName, slot } = task;
  const move = `move the slot to another node (${moveCommand(serviceName, slot)})`;
  return `slot ${slot} is pinned to node ${name}, which ${condition(task, home, failed)}, or ${move}`;
}

/** Returns the command that moves a slot to another node. */
export function moveCommand(serviceName: string, slot: number): string {
  return `shoal slots move ${serviceName} ${slot} --node NODE`;
}

function condition(task: Task, home: NodeObject, failed: Filter): string {
  const { status, spec } = home;
  if (mayServe(home) && engineOutageOf(home))
    return "has no working Docker Engine: start Docker there";
  if (status.state !== "ready") return `is ${status.state}: bring it back`;
  if (spec.Availability === "drain") return "is drained: activate it";
  if (spec.Availability === "pause") return "is paused: activate it";
  const { serviceName, slot } = task;
  return `cannot take it now (${failed.explain(1)}): see shoal why ${serviceName}.${slot}`;
}
