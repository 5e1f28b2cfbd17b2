/**
 * Logs tasks that were rescheduled to another host, with one event log entry per service and reason. The entries do not
 * depend on how state changes are batched, so every manager produces the same entries.
 */
import type { NodeId, UnixMs } from "../../../../core/ids.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { shownSlot, type Task } from "../../../../core/objects/task.ts";
import type { Change } from "../../../../core/store/action.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import type { AggregatedEntry } from "./entry.ts";

/** Tasks that are rescheduled within this period share one log entry, because a drain moves tasks one by one. */
const PERIOD_MS = 60_000;
/** How many task IDs are remembered, so that the same move is not logged twice. */
const LOGGED_TASKS_MAX = 10_000;
const GROUPS_MAX = 1_000;
/** Maximum number of hosts listed in an entry. */
const HOSTS_MAX = 3;

type Group = { atMs: UnixMs; first: Task; count: number; hosts: Set<string> };

/**
 * Returns a function that turns state changes into log entries about rescheduled tasks. A returned entry replaces any
 * earlier entry with the same aggregation key.
 */
export function createMoveAggregator(
  hostname: (nodeId: NodeId) => string | undefined,
): (changes: readonly Change[]) => AggregatedEntry[] {
  const loggedTasks = createRecent<true>(LOGGED_TASKS_MAX);
  const groups = createRecent<Group>(GROUPS_MAX);

  const groupOf = (task: Task, reason: string): Group => {
    const key = `${task.serviceId} ${reason}`;
    const existing = groups.get(key);
    const atMs = task.updatedAtMs;
    if (existing && Math.abs(atMs - existing.atMs) < PERIOD_MS) return existing;
    const group = { atMs, first: task, count: 0, hosts: new Set<string>() };
    groups.set(key, group);
    return group;
  };

  return (changes) => {
    const changedGroups = new Set<Group>();
    for (const { table, kind, object } of changes) {
      if (table !== "task" || kind === "remove") continue;
      const { id, nodeId, movedFrom, status } = object;
      if (!movedFrom || nodeId === undefined || status.state !== "assigned") continue;
      if (nodeId === movedFrom.nodeId || loggedTasks.get(id)) continue;
      loggedTasks.set(id, true);
      const group = groupOf(object, movedFrom.why);
      group.count += 1;
      group.hosts.add(hostname(nodeId) ?? nodeId);
      changedGroups.add(group);
    }
    return [...changedGroups].map(entryOf);
  };
}

function entryOf({ atMs, first, count, hosts }: Group): AggregatedEntry {
  const { serviceId, serviceName, serviceLabels, movedFrom } = first;
  const reason = movedFrom?.why ?? "";
  const names = [...hosts].slice(0, HOSTS_MAX);
  if (hosts.size > names.length) names.push(`${hosts.size - names.length} more`);
  return {
    atMs,
    type: "task",
    id: serviceId,
    name: count === 1 ? `${serviceName}.${shownSlot(first)}` : serviceName,
    text: `${count === 1 ? "" : `${count} tasks `}moved to ${names.join(", ")}: ${reason}`,
    stack: serviceLabels[STACK_LABEL] ?? "",
    counts: `${serviceId} ${atMs} ${reason}`,
  };
}
