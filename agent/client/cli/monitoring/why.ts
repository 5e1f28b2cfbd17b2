/** `shoal why`: renders the response of GET /shoal/v1/why as text. */
import { ClusterError } from "../../../../core/errors.ts";
import { listText } from "../../../../core/text.ts";
import type { WhyReport } from "../../../api/routes/monitoring/why.ts";
import type { ApiClient } from "../../api-client.ts";
import { EXIT_CODES } from "../common/exit-codes.ts";
import { print, printJson } from "../common/print.ts";
import { ago, table } from "../common/table.ts";

export type WhyFlags = { json?: boolean; exitCode?: boolean };

/** Prints the diagnosis of a service or task. @throws {ClusterError} if the request fails. */
export async function printWhy(api: ApiClient, ref: string, flags: WhyFlags): Promise<void> {
  const response = await api.request(`/shoal/v1/why/${encodeURIComponent(ref)}`);
  const report = (await response.json()) as WhyReport;
  if (flags.json) printJson(report);
  else print(renderWhy(report, Date.now()));
  if (!flags.exitCode) return;
  if (report.isHealthy === undefined) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot use --exit-code: the agent at ${api.name} is too old; upgrade it`,
    );
  }
  if (!report.isHealthy) process.exitCode = EXIT_CODES.unhealthy;
}

/** Maximum number of task names to list; the others are only counted. */
const NAMES_MAX = 3;

export function renderWhy(report: WhyReport, nowMs: number): string {
  const blocks = [`${report.summary}.`];
  if (report.notes.length > 0) blocks.push(report.notes.map((note) => `- ${note}`).join("\n"));
  for (const group of report.pending) blocks.push(renderPending(group));
  if (report.underWay.length > 0) {
    blocks.push(
      table(
        ["STARTING", "NODE", "STATE", "SINCE", "MESSAGE"],
        report.underWay.map((task) => [
          task.task,
          task.node,
          task.state,
          ago(task.since, nowMs),
          task.message,
        ]),
      ),
    );
  }
  if (report.failures.length > 0) {
    blocks.push(
      table(
        ["FAILED", "NODE", "STATE", "WHEN", "ERROR"],
        report.failures.map((failure) => [
          failure.task,
          failure.node,
          failure.state,
          ago(failure.at, nowMs),
          failure.error,
        ]),
      ),
    );
  }
  return blocks.join("\n\n");
}

function renderPending(group: WhyReport["pending"][number]): string {
  const head = `${listText(group.tasks, NAMES_MAX)}: ${group.reason}`;
  if (group.nodes.length === 0) return head;
  const rows = group.nodes.flatMap(({ hostname, reasons }) =>
    reasons.length === 0
      ? [[hostname, "", "suitable; the task is about to be scheduled", ""]]
      : reasons.map(({ filter, text, fix }, i) => [i === 0 ? hostname : "", filter, text, fix]),
  );
  const lines = [head, table(["NODE", "FILTER", "REASON", "FIX"], rows)];
  const [nearest] = group.nodes;
  if (nearest && nearest.reasons.length > 0) {
    lines.push(
      `Closest match is ${nearest.hostname}: ${nearest.reasons.map(({ fix }) => fix).join("; ")}.`,
    );
  }
  return lines.join("\n");
}
