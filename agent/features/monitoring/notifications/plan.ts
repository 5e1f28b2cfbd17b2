/** Compares the health report with the alerts that a destination has been sent. No I/O. */
import type { Destination, Ledger, NotifiedAlert } from "../../../../core/objects/notification.ts";
import type { Alert, HealthReport, RootAlert } from "../health/alert.ts";
import type { Damper } from "./damper.ts";
import { type ClusterName, detailsOf, type MessageAlert, summarize } from "./message.ts";

export const ALERTS_PER_MESSAGE_MAX = 100;
/** Bounds a destination's row. Further alerts are sent when earlier ones have resolved. */
export const FIRING_MAX = 1_000;
const CONSEQUENCES_PER_ALERT_MAX = 20;
const CONSEQUENCES_PER_MESSAGE_MAX = 200;

/** `report` has the silences applied. */
export type Situation = {
  report: HealthReport;
  damper: Pick<Damper, "isFiring" | "isResolved">;
  cluster: ClusterName;
  nowMs: number;
};
type Settings = Destination["settings"];

/** `ledger` is the destination's ledger after the delivery. */
export type Batch = { status: "firing" | "resolved"; alerts: MessageAlert[]; ledger: Ledger };

/** Returns the root causes that are new to the destination, or have become critical since it was told. */
export function planFiring(
  { report, damper, nowMs }: Situation,
  settings: Settings,
  ledger: Ledger,
): Batch | undefined {
  const firing = new Map(ledger.firing.map((alert) => [alert.id, alert]));
  const due: NotifiedAlert[] = [];
  for (const root of report.alerts) {
    if (due.length >= ALERTS_PER_MESSAGE_MAX) break;
    const severity = damper.isFiring(root.id) ? severityFor(root, settings) : undefined;
    if (severity === undefined) continue;
    const old = firing.get(root.id);
    if (old ? old.severity === "critical" || severity === "warning" : firing.size >= FIRING_MAX)
      continue;
    const summary = { ...summarize(root), severity };
    const alert: NotifiedAlert = old
      ? { ...old, title: summary.title, severity, wasWarning: true }
      : { ...summary, startedAtMs: Math.min(root.sinceMs ?? nowMs, nowMs) };
    firing.set(alert.id, alert);
    due.push(alert);
  }
  if (due.length === 0) return undefined;
  return {
    status: "firing",
    alerts: withDetails(due, report, settings),
    ledger: { sequence: ledger.sequence + 1, firing: [...firing.values()] },
  };
}

/** Silences and filters do not apply here: a receiver that was told of an alert is always told of its end. */
export function planResolved({ damper }: Situation, ledger: Ledger): Batch | undefined {
  const alerts = ledger.firing
    .filter(({ id }) => damper.isResolved(id))
    .slice(0, ALERTS_PER_MESSAGE_MAX);
  if (alerts.length === 0) return undefined;
  const resolved = new Set(alerts);
  const firing = ledger.firing.filter((alert) => !resolved.has(alert));
  return { status: "resolved", alerts, ledger: { sequence: ledger.sequence + 1, firing } };
}

/** Adds the current reason and consequences to the alerts of one message. */
export function withDetails(
  alerts: readonly NotifiedAlert[],
  report: HealthReport,
  settings: Settings,
): MessageAlert[] {
  const roots = new Map(report.alerts.map((root) => [root.id, root]));
  const shownMax = Math.min(
    CONSEQUENCES_PER_ALERT_MAX,
    Math.floor(CONSEQUENCES_PER_MESSAGE_MAX / alerts.length),
  );
  return alerts.map((alert) => {
    const root = roots.get(alert.id);
    if (!root) return alert;
    const consequences = root.consequences.filter((one) => isWanted(one, settings));
    return {
      ...alert,
      ...detailsOf({ ...root, consequences }),
      consequences: consequences.slice(0, shownMax).map(summarize),
      consequenceCount: consequences.length,
    };
  });
}

/**
 * Returns the highest severity among the root cause and the consequences that concern the destination, or undefined if
 * it is not to be told. A destination for one stack thus learns of the node that took the stack's service down.
 */
function severityFor(root: RootAlert, settings: Settings): Alert["severity"] | undefined {
  const wanted = [root, ...root.consequences].filter((alert) => isWanted(alert, settings));
  if (wanted.some(({ severity }) => severity === "critical")) return "critical";
  return wanted.length > 0 && settings.minSeverity !== "critical" ? "warning" : undefined;
}

function isWanted({ silencedUntilMs, subject }: Alert, { stacks }: Settings): boolean {
  return silencedUntilMs === undefined && (!stacks || stacks.includes(subject.stack ?? ""));
}
