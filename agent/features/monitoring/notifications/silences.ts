/** Matches alerts against silences. */
import type { Silence } from "../../../../core/objects/notification.ts";
import type { Alert, HealthReport } from "../health/alert.ts";

/** Returns the report with `silencedUntilMs` set. The silence of a root cause also covers its consequences. */
export function applySilences(
  report: HealthReport,
  silences: readonly Silence[],
  nowMs: number,
): HealthReport {
  // Indexing each silence by its most specific field keeps the cost linear in the number of alerts.
  const byKey = Map.groupBy(
    silences.filter(({ endsAtMs }) => endsAtMs > nowMs),
    ({ alertId, service, node, stack, kind }) => alertId ?? service ?? node ?? stack ?? kind,
  );
  if (byKey.size === 0) return report;
  const mark = <T extends Alert>(alert: T, inheritedMs = 0): T => {
    const { id, kind, subject } = alert;
    const endsMs = [id, kind, subject.id, subject.name, subject.stack]
      .flatMap((key) => byKey.get(key) ?? [])
      .filter((silence) => matches(silence, alert))
      .map(({ endsAtMs }) => endsAtMs);
    const silencedUntilMs = Math.max(inheritedMs, ...endsMs);
    return silencedUntilMs > 0 ? { ...alert, silencedUntilMs } : alert;
  };
  const alerts = report.alerts.map((alert) => {
    const root = mark(alert);
    const consequences = root.consequences.map((one) => mark(one, root.silencedUntilMs));
    return { ...root, consequences };
  });
  return { ...report, alerts };
}

function matches({ alertId, kind, node, service, stack }: Silence, alert: Alert): boolean {
  const { subject } = alert;
  const isSubject = (type: string, ref: string | undefined) =>
    ref === undefined || (subject.type === type && (subject.name === ref || subject.id === ref));
  return (
    (alertId === undefined || alertId === alert.id) &&
    (kind === undefined || kind === alert.kind) &&
    (stack === undefined || stack === subject.stack) &&
    isSubject("node", node) &&
    isSubject("service", service)
  );
}
