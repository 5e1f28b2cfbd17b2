/** Groups the firing alerts under their root causes, for all users or for a user who is limited to some stacks. */
import {
  type Alert,
  ALERT_KINDS,
  type AlertKind,
  type HealthReport,
  type RootAlert,
  type UnknownCheck,
} from "./alert.ts";
import type { FiringAlert } from "./history.ts";

/** The kinds whose subject can belong to a stack. */
const STACK_KINDS: ReadonlySet<AlertKind> = new Set([
  "deployment-failed",
  "service-unavailable",
  "crash-loop",
  "oom-kill",
  "update-stuck",
  "job-failed",
  "backup-overdue",
  "repository-check",
  "certificate",
  "image-lost",
  "volume-data",
  "standby",
  "failover",
]);

/** With `stacks`, the report has only the alerts of these stacks, and the alerts of the nodes that cause them. */
export function groupAlerts(
  { firing, unknown }: { firing: ReadonlyMap<string, FiringAlert>; unknown: UnknownCheck[] },
  stacks?: readonly string[],
): HealthReport {
  const isOwn = ({ stack }: Alert["subject"]) =>
    !stacks || (stack !== undefined && stacks.includes(stack));
  const roots = new Map<string, RootAlert>();
  for (const entry of firing.values()) {
    const { alert } = entry;
    if (!isOwn(alert.subject)) continue;
    let top = alert;
    for (let next = firing.get(entry.causeId ?? ""); next; next = firing.get(next.causeId ?? "")) {
      if (isOwn(next.alert.subject) || next.alert.subject.type === "node") top = next.alert;
    }
    const root = roots.get(top.id) ?? { ...top, consequences: [] };
    roots.set(top.id, root);
    if (top !== alert) root.consequences.push(alert);
    if (alert.severity === "critical") root.severity = "critical";
  }
  for (const { consequences } of roots.values()) consequences.sort(byUrgency);
  const visible = unknown.flatMap((check) => {
    if (check.subject || !stacks) return !check.subject || isOwn(check.subject) ? [check] : [];
    const kinds = check.kinds.filter((kind) => STACK_KINDS.has(kind));
    return kinds.length === 0 ? [] : [{ ...check, kinds }];
  });
  return { alerts: [...roots.values()].sort(byUrgency), unknown: visible };
}

function byUrgency(a: Alert, b: Alert): number {
  const text = (alert: Alert) => `${alert.subject.name} ${alert.id}`;
  return (
    Number(b.severity === "critical") - Number(a.severity === "critical") ||
    ALERT_KINDS.indexOf(a.kind) - ALERT_KINDS.indexOf(b.kind) ||
    (text(a) < text(b) ? -1 : 1)
  );
}
