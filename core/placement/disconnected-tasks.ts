/**
 * Tasks that are away: let run, on a node that is down. Silence is not death, so they are replaced and not stopped,
 * count for nothing meanwhile, and are in service again when their node returns; then the slot has one too many,
 * and the one that serves longest stays (`endDuplicates` in update.ts and jobs.ts).
 *
 * Nothing is written for it: a task is away by what its node is. So a leader that knows no such tasks, of an older
 * version, finds one that is wanted on a node that is down, and ends it as it always did.
 */
import { hasLeft } from "../objects/node.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { staysWhenSilent } from "../objects/when-silent.ts";
import type { TaskView } from "../store/view.ts";

/**
 * False where a user has drained the node or had it leave: that is an order to go. A stateful slot's task has rules of
 * its own (stateful.ts): at home it is waited for, elsewhere it is stopped. One that stays with its host by the
 * service's label is waited for as well.
 */
export function isAway(view: TaskView, task: Task): boolean {
  const { desiredState, status, nodeId } = task;
  const isLetRun = desiredState === "running" || desiredState === "complete";
  if (nodeId === undefined || !isLetRun) return false;
  const node = view.node(nodeId);
  if (node?.status.state !== "down" || node.spec.Availability === "drain" || hasLeft(node)) {
    return false;
  }
  if (isTaskDead(status.state) || !taskStateAtLeast(status.state, "assigned")) return false;
  const service = view.service(task.serviceId);
  return (
    service !== undefined && !isStateful(service.spec) && !staysWhenSilent(service.spec.Labels)
  );
}
