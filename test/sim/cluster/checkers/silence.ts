/**
 * Checks that unreachable nodes do not cause healthy tasks to be disrupted:
 *
 * 1. A running task is stopped only because of a user's action, or when another task serves its slot. User actions are
 *    updating, scaling or removing the service, moving its volume, and changing, rebooting or removing the node.
 * 2. While a node's agent is restarting after a shutdown notice, its tasks are not replaced, unless it is drained.
 * 3. More than half of the nodes are never marked down at once.
 * 4. A node that was down does not become ready with a task that counts as running but ended while its agent was away.
 *
 * Managers act on slightly stale information, so for rule 1 the other task also counts if it was serving shortly
 * before.
 */
import {
  RESTARTS_MESSAGE,
  HEARTBEAT_FAILURE_MESSAGE,
} from "../../../../core/dispatcher/absence.ts";
import { RESTART_HOLD_MS_DEFAULT } from "../../../../core/objects/node-absence.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { Task } from "../../../../core/objects/task.ts";
import type { Report } from "../../checkers/report.ts";
import type { History, Step } from "../history.ts";
import type { SimHost } from "../host.ts";

/** The longest delay between planning and applying, for a commit that waits for a partition to heal. */
const LATE_MS_MAX = 20_000;
/** The longest delay between a user's change to a node and its last consequence. */
const ORDER_MS_MAX = 60_000;
/** A node is marked down at most this long after its last heartbeat. */
const FOUND_MS_MAX = 6_500;
/** A node that is marked down sooner than this after being cut off was already unreachable. */
const FOUND_MS_MIN = 2_000;
/** The leader waits at least this long for the reports of a returning node, even if its clock runs fast. */
const REPORT_WAIT_MS_MIN = 8_000;

export function silenceRules(options: {
  report: Report;
  /** Returns when the task last had a running container, or Infinity if it has one now. */
  ranUntilMs(taskId: string): number;
  hostOf(nodeId: string): Pick<SimHost, "cutOffAtMs" | "lastStart"> | undefined;
}): { step(step: Step): void } {
  const { report, ranUntilMs, hostOf } = options;
  /** Each task's slot, and until when the managers considered it serving (Infinity if they still do). */
  const served = new Map<string, { slot: string; untilMs: number }>();
  /** When a user last changed each node. */
  const orderedAtMs = new Map<string, number>();
  /** When each restarting node announced its restart. */
  const restartsSinceMs = new Map<string, number>();
  /** For each time at which nodes were cut off: how many were marked down without a hold, out of how many. */
  const givenUp = new Map<number, { count: number; total: number }>();

  const note = (task: Task, { history, entry }: Step) => {
    const slot = slotOf(task);
    if (isServing(task, history)) served.set(task.id, { slot, untilMs: Infinity });
    else if (served.get(task.id)?.untilMs === Infinity)
      served.set(task.id, { slot, untilMs: entry.atMs });
  };

  const checkEnd = (task: Task, { history, entry }: Step) => {
    const service = history.services.get(task.serviceId);
    const isOrdered =
      task.isSuspended === true ||
      service?.specVersion !== task.specVersion ||
      !history.nodes.has(task.nodeId ?? "") ||
      // A drain moves one task at a time and waits for successors, so it has no time limit.
      history.nodes.get(task.nodeId ?? "")?.spec.Availability === "drain" ||
      history.nodes.get(task.nodeId ?? "")?.description?.shutdown !== undefined ||
      entry.atMs - (orderedAtMs.get(task.nodeId ?? "") ?? -Infinity) < ORDER_MS_MAX;
    // The managers may not know that the container runs, if its node was cut off before reporting it.
    const isKnownToRun = task.status.state === "running" && ranUntilMs(task.id) === Infinity;
    if (isOrdered || !isKnownToRun) return;
    const sinceMs = entry.atMs - LATE_MS_MAX;
    const isReplaced = [...served].some(
      ([id, { slot, untilMs }]) =>
        id !== task.id && slot === slotOf(task) && untilMs >= sinceMs && ranUntilMs(id) >= sinceMs,
    );
    if (isReplaced) return;
    const what = `task ${task.id} of slot ${slotOf(task)} is shut down at ${entry.index}`;
    report("silence", `${what} although it is running and no replacement serves`);
  };

  const checkCreation = (task: Task, { history, entry }: Step) => {
    for (const other of history.tasks.values()) {
      const sinceMs = restartsSinceMs.get(other.nodeId ?? "");
      const isHeld =
        sinceMs !== undefined && entry.atMs - sinceMs < RESTART_HOLD_MS_DEFAULT - 1_000;
      const isInPlace = slotOf(other) === slotOf(task) && other.specVersion === task.specVersion;
      if (!isHeld || !isInPlace || other.id === task.id || other.desiredState !== "running")
        continue;
      if (history.nodes.get(other.nodeId ?? "")?.spec.Availability === "drain") continue;
      if (other.status.state !== "running" || ranUntilMs(other.id) !== Infinity) continue;
      const what = `task ${task.id} is created at ${entry.index} to replace ${other.id}`;
      report("silence", `${what}, which runs on a node whose agent restarts`);
    }
  };

  const checkReturn = (node: NodeObject, { history, entry }: Step) => {
    const start = hostOf(node.id)?.lastStart;
    // An entry from before the start concerns an earlier session.
    if (!start || entry.index <= start.index || entry.atMs - start.atMs > REPORT_WAIT_MS_MIN)
      return;
    for (const task of history.tasks.values()) {
      if (task.nodeId !== node.id || !isServing(task, history)) continue;
      // A node that is restarting the container on its own reports the exit with this flag, which stops its traffic.
      if (task.status.hasExited) continue;
      const endedAtMs = ranUntilMs(task.id);
      if (!Number.isFinite(endedAtMs) || endedAtMs >= start.atMs) continue;
      const what = `node ${node.id} is ready at ${entry.index} with task ${task.id} running`;
      report("silence", `${what}, although its container ended before the agent started`);
    }
  };

  const nodeChanged = (node: NodeObject, before: NodeObject | undefined, step: Step) => {
    const { atMs, index } = step.entry;
    const isOrder =
      JSON.stringify([before?.spec, before?.role]) !== JSON.stringify([node.spec, node.role]);
    if (isOrder) orderedAtMs.set(node.id, atMs);
    const { state, message } = node.status;
    const isSaid = state === "unknown" && message === RESTARTS_MESSAGE;
    if (isSaid && before?.status.message !== RESTARTS_MESSAGE) restartsSinceMs.set(node.id, atMs);
    else if (state === "ready") restartsSinceMs.delete(node.id);
    for (const task of step.history.tasks.values()) if (task.nodeId === node.id) note(task, step);
    const wasLost = before?.status.state === "down" || before?.status.state === "disconnected";
    if (wasLost && state === "ready") checkReturn(node, step);
    const sinceMs = hostOf(node.id)?.cutOffAtMs;
    const isFound =
      state === "down" && message === HEARTBEAT_FAILURE_MESSAGE && before?.status.state === "ready";
    if (!isFound || sinceMs === undefined) return;
    if (atMs - sinceMs < FOUND_MS_MIN || atMs - sinceMs > FOUND_MS_MAX) return;
    const others = [...step.history.nodes.values()].filter((one) => one.status.state !== "down");
    const known = givenUp.get(sinceMs) ?? { count: 0, total: others.length + 1 };
    const count = known.count + 1;
    givenUp.set(sinceMs, { ...known, count });
    if (count < 2 || count * 2 <= known.total) return;
    report(
      "silence",
      `${count} of ${known.total} nodes are marked down at once, the last at ${index}`,
    );
  };

  return {
    step: (step) => {
      const { change } = step;
      if (change.kind === "remove") return;
      if (change.table === "node") {
        nodeChanged(change.object, step.before as NodeObject | undefined, step); // `before` is from the same table.
        return;
      }
      if (change.table !== "task") return;
      const before = step.before as Task | undefined; // `before` is from the same table.
      const task = change.object;
      if (change.kind === "create") checkCreation(task, step);
      else if (task.desiredState === "shutdown" && before?.desiredState === "running") {
        checkEnd(task, step);
      }
      note(task, step);
    },
  };
}

function isServing(task: Task, history: History): boolean {
  const state = history.nodes.get(task.nodeId ?? "")?.status.state;
  const isHeard = state === "ready" || state === "unknown";
  return isHeard && task.status.state === "running" && task.desiredState === "running";
}

function slotOf(task: Task): string {
  return `${task.serviceId}/${task.slot > 0 ? task.slot : (task.nodeId ?? "")}`;
}
