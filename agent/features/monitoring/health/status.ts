/** Rates single nodes, services and tasks. These functions are pure, because they also run in the browser. */
import { STATUS_TEXTS } from "../../../../core/frozen.ts";
import { capitalize } from "../../../../core/text.ts";
import type { OverviewNode, OverviewService, OverviewTask } from "../../../specs/overview.ts";
import type { Alert, AlertKind, HealthReport, Status } from "./alert.ts";

export function isUnreachable({ state }: OverviewNode): boolean {
  return state === "down" || state === "disconnected";
}

/** Reports whether the last reported state of the node's tasks cannot be trusted. */
export function isOutOfService(node: OverviewNode): boolean {
  return isUnreachable(node) || node.isEngineDown === true;
}

export function isShutDown(node: OverviewNode): boolean {
  // The overview of version 0.2.0 has only the message.
  return node.isShutDown === true || node.message === STATUS_TEXTS.hostShutDown;
}

export function hasLeft({ state, message }: OverviewNode): boolean {
  return state === "down" && message === STATUS_TEXTS.nodeLeft;
}

export function nodeStatus(node: OverviewNode): Status {
  const { state, message, availability } = node;
  const detail = message === "" ? {} : { detail: message };
  if (hasLeft(node)) return { level: "inactive", label: "Left", ...detail };
  if (isShutDown(node))
    return { level: "warning", label: state === "down" ? "Shut down" : "Shutting down", ...detail };
  if (node.isEngineDown) return { level: "critical", label: "Engine down", ...detail };
  if (state === "down") return { level: "critical", label: "Down", ...detail };
  if (state === "disconnected") return { level: "warning", label: "Disconnected", ...detail };
  if (message === STATUS_TEXTS.agentRestarting) return { level: "progress", label: "Restarting" };
  if (state === "unknown") return { level: "unknown", label: "Unknown", ...detail };
  if (message !== "") return { level: "warning", label: "Degraded", ...detail };
  if (availability === "active") return { level: "healthy", label: "Ready" };
  return { level: "inactive", label: availability === "drain" ? "Drained" : "Paused" };
}

/** `node` is the task's node. A task on an unreachable node or a dead engine is unknown, whatever it last reported. */
export function taskStatus(
  { state, isIdle }: Pick<OverviewTask, "state" | "isIdle">,
  node: OverviewNode | undefined,
): Status {
  const label = capitalize(state);
  if (state === "failed" || state === "rejected") return { level: "critical", label };
  if (["complete", "shutdown", "remove", "orphaned"].includes(state))
    return { level: "inactive", label };
  if (node && isOutOfService(node)) {
    const detail = `Last reported as ${state}. Node ${node.name}: ${nodeStatus(node).label}`;
    return { level: "unknown", label: "Unknown", detail };
  }
  if (isIdle) return { level: "inactive", label: "Waiting" };
  return { level: state === "running" ? "healthy" : "progress", label };
}

const ALERT_LABELS: Partial<Record<AlertKind, string>> = {
  "deployment-failed": "Deploy failed",
  "crash-loop": "Crash loop",
  "oom-kill": "OOM killed",
  "update-stuck": "Update stuck",
  "job-failed": "Failed",
  "backup-overdue": "Backup overdue",
  "repository-check": "Backup check failed",
};

/** `alert` is the most urgent alert whose subject is the service, so that a badge never contradicts the alerts. */
export function serviceStatus(service: OverviewService, alert: Alert | undefined): Status {
  const { running, wanted, idle = 0, update } = service;
  if (alert) {
    const label =
      ALERT_LABELS[alert.kind] ??
      (running === 0 || service.closedRoute?.isDown ? "Down" : "Degraded");
    return { level: alert.severity, label, detail: alert.reason };
  }
  if (service.mode.endsWith("job")) return jobStatus(service);
  if (wanted === 0) return { level: "inactive", label: "Stopped" };
  const detail = update ? { detail: update.message } : {};
  // The exit of a one-off service pauses its update, although it has completed.
  const isCompleted = running === 0 && idle > 0 && service.notServing === undefined;
  if (update?.state.endsWith("paused") && !isCompleted)
    return { level: "warning", label: "Update stuck", ...detail };
  if (service.isCanary) return { level: "progress", label: "Canary", ...detail };
  if (update?.state === "updating") return { level: "progress", label: "Updating", ...detail };
  if (update?.state === "rollback_started")
    return { level: "progress", label: "Rolling back", ...detail };
  if (running + idle < wanted) return { level: "progress", label: "Starting" };
  if (running === 0)
    return { level: "inactive", label: service.completed > 0 ? "Completed" : "Stopped" };
  if (service.notServing !== undefined && idle === 0)
    return { level: "progress", label: "Not ready", detail: service.notServing };
  if (update?.state === "rollback_completed")
    return { level: "healthy", label: "Rolled back", ...detail };
  return { level: "healthy", label: "Running" };
}

function jobStatus({ job, running, completed }: OverviewService): Status {
  if (running > 0) return { level: "progress", label: "Running" };
  // Version 0.2.0 does not describe the run.
  if (!job)
    return completed > 0
      ? { level: "healthy", label: "Completed" }
      : { level: "inactive", label: "Idle" };
  const result = job.lastRun?.result;
  if (result === "running") return { level: "progress", label: "Starting" };
  if (result === "failed") return { level: "warning", label: "Failed" };
  return { level: "healthy", label: job.schedule === undefined ? "Completed" : "Scheduled" };
}

/** Indexes the most urgent alert of each subject by the subject's ID. */
export function alertsBySubject({ alerts }: HealthReport): Map<string, Alert> {
  const bySubject = new Map<string, Alert>();
  // A consequence comes first, because it describes a service better than the failed deployment that caused it.
  for (const alert of alerts.flatMap((root) => [...root.consequences, root])) {
    const known = bySubject.get(alert.subject.id);
    const isMoreUrgent = known?.severity === "warning" && alert.severity === "critical";
    if (!known || isMoreUrgent) bySubject.set(alert.subject.id, alert);
  }
  return bySubject;
}
