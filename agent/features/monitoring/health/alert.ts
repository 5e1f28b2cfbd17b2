/** The results of the health model (DESIGN.md). This file has no imports, because the web console also loads it. */

/** Alerts of the same severity are listed in this order. */
export const ALERT_KINDS = [
  "quorum-lost",
  "quorum-at-risk",
  "manager-problem",
  "node-down",
  "node-shut-down",
  "node-network",
  "node-clock",
  "node-fence",
  "engine-down",
  "disk-full",
  "memory-full",
  "pool",
  "volume-data",
  "deployment-failed",
  "service-unavailable",
  "crash-loop",
  "oom-kill",
  "update-stuck",
  "job-failed",
  "failover",
  "standby",
  "backup-overdue",
  "repository-check",
  "certificate",
  "image-lost",
  "delivery-failed",
] as const;
export type AlertKind = (typeof ALERT_KINDS)[number];

export type AlertSeverity = "critical" | "warning";

export type AlertSubject = {
  type: "cluster" | "node" | "service" | "volume" | "certificate" | "image";
  id: string;
  name: string;
  stack?: string;
};

export type Alert = {
  /** The same on every manager for as long as the problem lasts, even if its kind, severity or wording changes. */
  id: string;
  kind: AlertKind;
  severity: AlertSeverity;
  subject: AlertSubject;
  title: string;
  reason: string;
  remedy?: string;
  /** For each slot of the service whose node is down: its standby copy and its latest snapshot, and how to use them. */
  restores?: string[];
  /** When the problem began, if the cluster state records it. */
  sinceMs?: number;
  /** A failed task whose log has the details. */
  failedTaskId?: string;
  /** The end of the silence that suppresses this alert's notifications. */
  silencedUntilMs?: number;
};

/** An alert that no other alert explains, with the alerts that it explains. */
export type RootAlert = Alert & { consequences: Alert[] };

const RESTORES_SHOWN_MAX = 2;

/** Returns what to do, starting with the slots' data. A node's own remedy cannot name it, since every stack sees it. */
export function remedyOf(alert: Alert & { consequences?: Alert[] }): string | undefined {
  const restores = [alert, ...(alert.consequences ?? [])].flatMap((it) => it.restores ?? []);
  const more = restores.splice(RESTORES_SHOWN_MAX).length;
  if (more > 0) restores.push(`For ${more} more, see "shoal why SERVICE"`);
  return [...restores, alert.remedy ?? []].flat().join(". ") || undefined;
}

/**
 * A check that could not run. The alerts of these kinds are neither firing nor resolved. With a subject, this applies
 * only to that subject's alerts.
 */
export type UnknownCheck = { kinds: AlertKind[]; subject?: AlertSubject; reason: string };

/** The response of GET /shoal/v1/alerts. */
export type HealthReport = {
  /** Ordered by urgency. */
  alerts: RootAlert[];
  unknown: UnknownCheck[];
};

/** `progress` is a normal transition, such as a start or an update. `inactive` is stopped on purpose. */
export type StatusLevel = "healthy" | "progress" | "inactive" | "unknown" | "warning" | "critical";

/** The state of one node, service or task, as a badge shows it. `label` is one or two words, such as `Running`. */
export type Status = { level: StatusLevel; label: string; detail?: string };
