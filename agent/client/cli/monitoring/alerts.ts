/** `shoal alerts`: prints the health report. */
import type {
  Alert,
  HealthReport,
  UnknownCheck,
} from "../../../features/monitoring/health/alert.ts";
import { ALERT_KINDS, remedyOf } from "../../../features/monitoring/health/alert.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { ApiClient } from "../../api-client.ts";
import { createHealthReader } from "../../health-reader.ts";
import { EXIT_CODES } from "../common/exit-codes.ts";
import { print, printJson } from "../common/print.ts";
import { ago, table } from "../common/table.ts";

export type AlertFlags = { json?: boolean; exitCode?: boolean };

/** Further unknown checks are only counted. */
const UNKNOWN_MAX = 10;

/** @throws {ClusterError} if the request fails. */
export async function printAlerts(api: ApiClient, flags: AlertFlags): Promise<void> {
  const report = await createHealthReader(api)({ shouldWait: true });
  if (flags.json) printJson(report);
  else print(renderAlerts(report, Date.now()));
  if (!flags.exitCode) return;
  if (report.alerts.length > 0) process.exitCode = EXIT_CODES.unhealthy;
  else if (report.unknown.length > 0) process.exitCode = EXIT_CODES.unknown;
}

export function renderAlerts({ alerts, unknown }: HealthReport, nowMs: number): string {
  const row = (alert: Alert, indent: string) => [
    alert.silencedUntilMs === undefined ? alert.severity : `${alert.severity} (silenced)`,
    indent + alert.title,
    alert.sinceMs === undefined ? "" : ago(new Date(alert.sinceMs).toISOString(), nowMs),
    alert.reason,
  ];
  const rows = alerts.flatMap((root) => [
    row(root, ""),
    ...root.consequences.map((alert) => row(alert, "  └ ")),
  ]);
  const none = unknown.length === 0 ? "No alerts." : "No alerts, but some checks could not run.";
  const remedies = alerts.flatMap((root) =>
    remedyOf(root) ? `${root.title}: ${remedyOf(root)}` : [],
  );
  const more = unknown.length - UNKNOWN_MAX;
  const unknowns = [
    ...unknown.slice(0, UNKNOWN_MAX).map(describeUnknown),
    ...(more > 0 ? [`${more} more; see --json`] : []),
  ];
  return [
    rows.length === 0 ? none : table(["SEVERITY", "ALERT", "SINCE", "REASON"], rows),
    ...section("What to do", remedies),
    ...section("Unknown", unknowns),
  ].join("\n\n");
}

function section(title: string, lines: readonly string[]): string[] {
  return lines.length === 0
    ? []
    : [`${title}:\n${lines.map((line) => `- ${plainLine(line)}`).join("\n")}`];
}

function describeUnknown({ kinds, reason }: UnknownCheck): string {
  return `${reason} (${kinds.length > ALERT_KINDS.length / 2 ? "all other checks" : kinds.join(", ")})`;
}
