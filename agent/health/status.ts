/** Rates single nodes, services and tasks. These functions are pure, because they also run in the browser. */
import type { OverviewNode, OverviewService, OverviewTask } from "../specs/overview.ts";
import type { Alert, HealthReport, Status } from "./alert.ts";

function capitalize(word: string): string {
  return word.charAt(0).toUpperCase() + word.slice(1);
}

export function nodeStatus(node: OverviewNode): Status {
  if (node.isEngineDown) return { level: "critical", label: "Engine down" };
  if (node.state === "down") return { level: "critical", label: "Down" };
  if (node.state === "disconnected") return { level: "warning", label: "Disconnected" };
  if (node.state === "unknown") return { level: "unknown", label: "Unknown" };
  if (node.availability === "active") return { level: "healthy", label: "Ready" };
  return { level: "inactive", label: node.availability === "drain" ? "Drained" : "Paused" };
}

/** `node` is the task's node. A task on an unreachable node is unknown, whatever it last reported. */
export function taskStatus(
  { state }: Pick<OverviewTask, "state">,
  node: OverviewNode | undefined,
): Status {
  const label = capitalize(state);
  if (state === "failed" || state === "rejected") return { level: "critical", label };
  if (state === "complete" || state === "shutdown") return { level: "inactive", label };
  if (node && node.state !== "ready") return { level: "unknown", label: "Unknown" };
  return { level: state === "running" ? "healthy" : "progress", label };
}

/** `alert` is the most urgent alert whose subject is the service, so that a badge never contradicts the alerts. */
export function serviceStatus(service: OverviewService, alert: Alert | undefined): Status {
  if (alert) return { level: alert.severity, label: "Degraded", detail: alert.reason };
  if (service.mode.endsWith("job")) return { level: "healthy", label: "Completed" };
  if (service.wanted === 0) return { level: "inactive", label: "Stopped" };
  return service.running < service.wanted
    ? { level: "progress", label: "Starting" }
    : { level: "healthy", label: "Running" };
}

/** Indexes the most urgent alert of each subject by the subject's ID. */
export function alertsBySubject({ alerts }: HealthReport): Map<string, Alert> {
  const bySubject = new Map<string, Alert>();
  for (const alert of alerts.flatMap((root) => [root, ...root.consequences])) {
    if (!bySubject.has(alert.subject.id)) bySubject.set(alert.subject.id, alert);
  }
  return bySubject;
}
