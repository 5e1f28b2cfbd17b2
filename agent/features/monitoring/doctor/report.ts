/** Builds, sorts and validates the findings and reports of `shoal net doctor`. */
import { compareText, listText } from "../../../../core/text.ts";
import type { NetFinding, NetNodeReport, NetReport } from "../../../../net/rpc/methods.ts";
import { FINDINGS_MAX } from "../../../../net/rpc/limits.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";

const TEXT_CHARACTERS_MAX = 600;
/** The maximum number of names listed in one finding. */
const NAMES_MAX = 5;

/** Joins names for a finding, and only counts those beyond NAMES_MAX. */
export function listNames(names: readonly string[]): string {
  return listText(names, NAMES_MAX);
}

/** Returns a passing finding that covers `count` targets. */
export function ok(check: string, about: string, seen: string, count = 1): NetFinding {
  return { check, severity: "ok", about, seen, count };
}

export function warning(
  check: string,
  about: string,
  seen: string,
  fix: string,
  count = 1,
): NetFinding {
  return { check, severity: "warning", about, seen, fix, count };
}

export function error(
  check: string,
  about: string,
  seen: string,
  fix: string,
  count = 1,
): NetFinding {
  return { check, severity: "error", about, seen, fix, count };
}

const SEVERITIES = { error: 0, warning: 1, ok: 2 } as const;

/** Sorts findings by severity and truncates the list to {@link FINDINGS_MAX}. */
export function sortFindings(findings: readonly NetFinding[]): NetFinding[] {
  const sorted = findings.toSorted((a, b) => SEVERITIES[a.severity] - SEVERITIES[b.severity]);
  if (sorted.length <= FINDINGS_MAX) return sorted;
  const rest = sorted.slice(FINDINGS_MAX - 1);
  const [first] = rest;
  const count = rest.reduce((sum, finding) => sum + finding.count, 0);
  const what = `${rest.length} more findings were omitted`;
  const last: NetFinding =
    first && first.severity !== "ok"
      ? {
          ...warning(
            "findings",
            "more",
            what,
            "fix the findings above, then run shoal net doctor again",
          ),
          count,
        }
      : ok("findings", "more", what, count);
  return [...sorted.slice(0, FINDINGS_MAX - 1), last];
}

/** Assembles a report with totals. Nodes are sorted by their worst finding, then by hostname. */
export function makeReport(
  parts: Pick<NetReport, "scope" | "cluster" | "nodes"> & { note?: string },
): NetReport {
  const cluster = sortFindings(parts.cluster);
  const nodes = parts.nodes
    .map((node) => ({ ...node, findings: sortFindings(node.findings) }))
    .toSorted(
      (a, b) => worst(a.findings) - worst(b.findings) || compareText(a.hostname, b.hostname),
    );
  const all = [...cluster, ...nodes.flatMap(({ findings }) => findings)];
  const countOf = (some: readonly NetFinding[]) =>
    some.reduce((sum, finding) => sum + finding.count, 0);
  return {
    ...parts,
    cluster,
    nodes,
    checks: countOf(all),
    warnings: all.filter(({ severity }) => severity === "warning").length,
    errors: all.filter(({ severity }) => severity === "error").length,
  };
}

/**
 * Turns the errors that say nothing about a new host's network into warnings: services without tasks, and the nodes
 * that were down before. Replacing such a node is a reason to add a host.
 */
export function excuseOutages(report: NetReport, downIds: readonly string[]): NetReport {
  const isDown = ({ nodeId }: { nodeId: string }) => downIds.includes(nodeId);
  const isOfDownNode = ({ about }: NetFinding) => {
    const named = report.nodes.filter(({ hostname }) => hostname === about);
    return named.length > 0 && named.every(isDown);
  };
  const soften = (findings: NetFinding[], isExcused: (finding: NetFinding) => boolean) =>
    findings.map(
      (it): NetFinding =>
        it.severity === "error" && isExcused(it) ? { ...it, severity: "warning" } : it,
    );
  return makeReport({
    ...report,
    cluster: soften(report.cluster, ({ check }) => check === "services"),
    nodes: report.nodes.map((node) => ({
      ...node,
      findings: soften(node.findings, (it) => isDown(node) || isOfDownNode(it)),
    })),
  });
}

function worst(findings: readonly NetFinding[]): number {
  return Math.min(2, ...findings.map(({ severity }) => SEVERITIES[severity]));
}

/**
 * Makes the strings in another node's report safe to print: each is reduced to one line of limited length, without
 * control characters.
 */
export function sanitizeReport(report: NetNodeReport): NetNodeReport {
  const clean = (text: string) => plainLine(text).slice(0, TEXT_CHARACTERS_MAX);
  const findings = report.findings.map((finding) => ({
    ...finding,
    check: clean(finding.check),
    about: clean(finding.about),
    seen: clean(finding.seen),
    ...(finding.fix === undefined ? {} : { fix: clean(finding.fix) }),
  }));
  return { ...report, findings };
}
