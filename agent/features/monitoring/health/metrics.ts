/** Renders a health report and the standby copies as Prometheus metrics. */
import type { SlotStandby, StandbyInfo } from "../../../specs/volumes.ts";
import { ALERT_KINDS, type HealthReport } from "./alert.ts";

const gauge = (name: string, help: string, samples: string[]) => [
  `# HELP ${name} ${help}`,
  `# TYPE ${name} gauge`,
  ...samples.map((sample) => name + sample),
];

/** The labels have fixed values, so the number of series is fixed. */
export function renderAlertMetrics({ alerts, unknown }: HealthReport): string {
  const count = (keys: string[]) => {
    const groups = Map.groupBy(keys, (key) => key);
    return (key: string) => groups.get(key)?.length ?? 0;
  };
  const roots = count(alerts.map(({ kind, severity }) => `${kind} ${severity}`));
  const consequences = count(alerts.flatMap((root) => root.consequences.map(({ kind }) => kind)));
  const unknowns = count(unknown.flatMap(({ kinds }) => kinds));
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

/** A reason is no label, because its text changes with every scrape. */
export function renderStandbyMetrics(slots: readonly SlotStandby[]): string {
  const family = (
    name: string,
    help: string,
    valueOf: (info: StandbyInfo) => number | undefined,
    labelsOf: (info: StandbyInfo) => string = () => "",
  ) => {
    const samples = slots.flatMap(({ serviceName, slot, info }) => {
      const value = valueOf(info);
      const labels = `service="${serviceName}",slot="${slot}"${labelsOf(info)}`;
      return value === undefined ? [] : `{${labels}} ${value}`;
    });
    return samples.length === 0 ? [] : gauge(name, `${help} Managers only.`, samples);
  };
  const lines = [
    ...family(
      "shoal_standby_state",
      "Always 1; the labels give the node and the state of a slot's standby copy.",
      () => 1,
      ({ Node, State }) => `,node=${JSON.stringify(Node?.Hostname ?? "")},state="${State}"`,
    ),
    ...family("shoal_standby_age_seconds", "Age of the standby copy.", (it) => it.AgeSeconds),
    ...family(
      "shoal_standby_pass_seconds",
      "Duration of the last transfer to the standby copy.",
      (it) => it.LastPass?.DurationSeconds,
    ),
    ...family(
      "shoal_standby_pass_bytes",
      "Size of the last transfer to the standby copy.",
      (it) => it.LastPass?.SentBytes,
    ),
  ];
  return lines.map((line) => `${line}\n`).join("");
}
