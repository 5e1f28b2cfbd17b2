/**
 * `shoal net`: prints the report of the network diagnostics (`shoal net doctor`), and implements the hidden DNS query
 * command that the diagnostics use.
 */
import type { NetReport } from "../../../../net/rpc/methods.ts";
import { askDns } from "../../../features/monitoring/doctor/probes.ts";
import { renderReport } from "../../../features/monitoring/doctor/render.ts";
import type { ApiClient } from "../../api-client.ts";
import { EXIT_CODES } from "../common/exit-codes.ts";
import { print, printJson } from "../common/print.ts";

/**
 * Requests the network diagnostics and prints the report. Sets exit code 1 if the report has errors, but not for
 * warnings.
 * @throws {ClusterError} if the cluster is unreachable or returns an error.
 */
export async function runDoctor(
  api: ApiClient,
  flags: {
    node?: string;
    json?: boolean;
  },
): Promise<void> {
  const query = flags.node === undefined ? "" : `?node=${encodeURIComponent(flags.node)}`;
  const response = await api.request(`/shoal/v1/net/doctor${query}`);
  const report = (await response.json()) as NetReport;
  if (flags.json === true) printJson(report);
  else print(renderReport(report));
  if (report.errors > 0) process.exitCode = EXIT_CODES.failed;
}

/**
 * Runs one DNS query and prints the result. `shoal net doctor` runs this command in a container's network namespace.
 */
export async function printDnsQuery(
  server: string,
  name: string,
  timeoutMs: number,
): Promise<void> {
  const outcome = await askDns(server, { type: "A", name }, timeoutMs);
  process.stdout.write(`${JSON.stringify(outcome)}\n`);
}
