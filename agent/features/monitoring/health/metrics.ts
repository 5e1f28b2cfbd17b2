/** Renders a health report as Prometheus metrics. The labels have fixed values, so the number of series is fixed. */
import { ALERT_KINDS, type HealthReport } from "./alert.ts";

export function renderAlertMetrics({ alerts, unknown }: HealthReport): string {
  const count = (keys: string[]) => {
    const groups = Map.groupBy(keys, (key) => key);
    return (key: string) => groups.get(key)?.length ?? 0;
  };
  const roots = count(alerts.map(({ kind, severity }) => `${kind} ${severity}`));
  const consequences = count(alerts.flatMap((root) => root.consequences.map(({ kind }) => kind)));
  const unknowns = count(unknown.flatMap(({ kinds }) => kinds));
  const gauge = (name: string, help: string, samples: string[]) => [
    `# HELP ${name} ${help}`,
    `# TYPE ${name} gauge`,
    ...samples.map((sample) => name + sample),
  ];
  const lines = [
    ...gauge(
      "shoal_alerts",
      "Firing alerts that no other alert explains. Managers only.",
      ALERT_KINDS.flatMap((kind) =>
        ["critical", "warning"].map(
          (severity) => `{kind="${kind}",severity="${severity}"} ${roots(`${kind} ${severity}`)}`,
        ),
      ),
    ),
    ...gauge(
      "shoal_alert_consequences",
      "Firing alerts that another alert explains. Managers only.",
      ALERT_KINDS.map((kind) => `{kind="${kind}"} ${consequences(kind)}`),
    ),
    ...gauge(
      "shoal_alert_unknown_checks",
      "Health checks that could not run. Managers only.",
      ALERT_KINDS.map((kind) => `{kind="${kind}"} ${unknowns(kind)}`),
    ),
  ];
  return `${lines.join("\n")}\n`;
}
