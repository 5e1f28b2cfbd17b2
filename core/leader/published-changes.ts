/**
 * Reduces the store's changes to what the main thread needs. Nearly all changes in a rollout are routine steps of
 * tasks, and copying those objects between threads costs more than applying them. They are therefore only listed, and
 * a consumer that needs such a task reads it from state.db.
 */
import type { ServiceId } from "../ids.ts";
import type { Task } from "../objects/task.ts";
import { exitedOnItsOwn } from "../placement/may-restart.ts";
import type { Change } from "../store/action.ts";
import type { ChangedTasks } from "../threads/protocol.ts";

/** Returns the fields `changes` and `tasks` of an `applied` message. */
export function publishedChanges(all: readonly Change[]): {
  changes: Change[];
  tasks?: ChangedTasks[];
} {
  const changes: Change[] = [];
  const byService = new Map<ServiceId, ChangedTasks>();
  for (const change of all) {
    if (change.table !== "task") {
      changes.push(withoutData(change));
      continue;
    }
    const { index, kind, id, object } = change;
    const { serviceId } = object;
    const tasks = byService.get(serviceId) ?? { serviceId, index, states: new Map() };
    byService.set(serviceId, tasks);
    tasks.index = index;
    tasks.states.set(id, kind === "remove" ? undefined : object.status.state);
    if (kind !== "remove" && isNotable(object)) changes.push(change);
  }
  return byService.size === 0 ? { changes } : { changes, tasks: [...byService.values()] };
}

/** Omits the content of a config or secret, which can be a megabyte. Only its name and labels appear in events. */
function withoutData(change: Change): Change {
  if (change.table !== "config" && change.table !== "secret") return change;
  const { Data: _data, Sealed: _sealed, ...spec } = change.object.spec;
  return { ...change, object: { ...change.object, spec } };
}

/**
 * Reports whether the event log or the supervisor of deployments must see this version of the task. They cannot read it
 * later, because it may have changed again or been removed by then.
 */
function isNotable(task: Task): boolean {
  const { status, movedFrom, dataNotice } = task;
  if (exitedOnItsOwn(task) || status.startedAgain !== undefined) return true;
  return status.state === "assigned" && (movedFrom !== undefined || dataNotice !== undefined);
}
