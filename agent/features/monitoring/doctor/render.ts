/** Formats a `shoal net doctor` report for a terminal. */
import { plural } from "../../../../core/text.ts";
import type { NetFinding, NetReport } from "../../../../net/rpc/methods.ts";

const MARKS = { error: "ERROR", warning: "WARN", ok: "ok" } as const;

/** Prints the findings grouped by node, in the report's order, followed by the totals. */
export function renderReport(report: NetReport): string {
  const groups: { title: string; findings: NetFinding[] }[] = report.nodes.map(
    ({ hostname, findings }) => ({ title: hostname, findings }),
  );
  if (report.cluster.length > 0) groups.unshift({ title: "cluster", findings: report.cluster });
  const all = groups.flatMap(({ findings }) => findings);
  const width = Math.max(0, ...all.map(({ check }) => check.length));
  const blocks = groups.map(({ title, findings }) =>
    [title, ...findings.map((finding) => renderFinding(finding, width))].join("\n"),
  );
  if (report.note !== undefined) blocks.unshift(`Note: ${report.note}`);
  blocks.push(renderTotals(report));
  return blocks.join("\n\n");
}

function renderFinding({ check, severity, about, seen, fix }: NetFinding, width: number): string {
  const head = `  ${MARKS[severity].padEnd(5)}  ${check.padEnd(width)}  `;
  const line = `${head}${severity === "ok" || !seen.includes(about) ? `${about}: ` : ""}${seen}`;
  return fix === undefined ? line : `${line}\n${" ".repeat(head.length)}→ ${fix}`;
}

function renderTotals({ checks, warnings, errors }: NetReport): string {
  return `${plural(checks, "check")}, ${plural(warnings, "warning")}, ${plural(errors, "error")}`;
}
