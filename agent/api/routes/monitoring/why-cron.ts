/** The parts of `shoal why` that apply to cron jobs. */
import type { UnixMs } from "../../../../core/ids.ts";
import { SCHEDULE_LABEL } from "../../../../core/objects/job-schedule.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { isStandbyRunning } from "../../../../core/objects/standby.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { nextRunAtMs } from "../../../../core/orchestrator/scheduled-runs.ts";
import { standbyObstacle } from "../../../../core/orchestrator/standby-tasks.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { goTime } from "../../../specs/request/go-values.ts";
import { nodeName } from "../../../specs/request/lookup.ts";

/** The number of nodes that a note names. A global job has a standby task on every node. */
const NAMES_MAX = 10;

/** Summarizes a cron job that has no active task. */
export function idleSummary(view: ClusterView, service: Service): string {
  const subject = `Cron job ${service.spec.Name}`;
  const standbys = view.standbysByService(service.id);
  const running = standbys.filter(isStandbyRunning);
  if (running.length > 0) {
    return `${subject} is running on ${namesOf(view, running)}, where it started while no manager was reachable`;
  }
  // `lastExecutionAtMs` is also set when the schedule changes, so prefer the times of the tasks.
  const starts = [
    ...view.tasksByService(service.id).map(({ createdAtMs }) => createdAtMs),
    ...standbys.flatMap(({ status }) => status.startedAgain?.atMs ?? []),
  ];
  if (starts.length === 0) {
    return service.jobStatus?.iteration
      ? `${subject} is idle`
      : `${subject} is idle and has not run yet`;
  }
  const latestMs = starts.reduce((a, b) => Math.max(a, b));
  return `${subject} is idle; its last run started at ${goTime(latestMs)}`;
}

/** Returns notes on a cron job's next run, and on where it runs without managers. Other services have none. */
export function cronNotes(view: ClusterView, service: Service, nowMs: UnixMs): string[] {
  const runsAtMs = nextRunAtMs(view, service, nowMs);
  if (runsAtMs === undefined) return [];
  const notes = [`The next run is at ${goTime(runsAtMs)} (label ${SCHEDULE_LABEL})`];
  const obstacle = standbyObstacle(service);
  if (obstacle !== undefined) {
    return [...notes, `The job has no standby tasks for running without managers: ${obstacle}`];
  }
  const standbys = view.standbysByService(service.id).filter(shouldRun);
  const ready = standbys.filter(({ status }) => status.state === "ready");
  if (ready.length > 0) {
    notes.push(`Standby tasks for running without managers are ready on ${namesOf(view, ready)}`);
  }
  const unready = standbys.filter(({ status }) => status.state !== "ready");
  for (const [err, tasks] of Map.groupBy(unready, ({ status }) => status.err)) {
    if (err !== undefined)
      notes.push(`Standby tasks are not ready on ${namesOf(view, tasks)}: ${err}`);
  }
  return notes;
}

function namesOf(view: ClusterView, tasks: readonly Task[]): string {
  const nodes = tasks.flatMap(({ nodeId = "" }) => view.node(nodeId) ?? []);
  const names = [...new Set(nodes.map(nodeName))].sort();
  const more = names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more nodes` : "";
  return `${names.slice(0, NAMES_MAX).join(", ")}${more}`;
}
