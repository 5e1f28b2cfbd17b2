/** `shoal net`: prints the network doctor's report, and runs DNS queries on the doctor's behalf. */
import type { NetReport } from "../../../net/rpc/methods.ts";
import { askDns } from "../../doctor/probes.ts";
import { renderReport } from "../../doctor/render.ts";
import type { ApiClient } from "../api-client.ts";
import { print } from "./print.ts";

/**
 * Runs GET /shoal/v1/net/doctor. Sets exit code 1 if the report has errors, but not for warnings.
 * @throws {ClusterError} unavailable, docker.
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
  const text = flags.json === true ? JSON.stringify(report, null, 2) : renderReport(report);
  print(text);
  if (report.errors > 0) process.exitCode = 1;
}

/** Runs one DNS query and prints the result. The doctor starts this in a container's network namespace. */
export async function printDnsQuery(
  server: string,
  name: string,
  timeoutMs: number,
): Promise<void> {
  const outcome = await askDns(server, { type: "A", name }, timeoutMs);
  process.stdout.write(`${JSON.stringify(outcome)}\n`);
}
