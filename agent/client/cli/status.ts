import type { ApiClient } from "../api-client.ts";

/** GET /shoal/v1/status, indented. @throws {ClusterError} unavailable, docker. */
export async function printStatus(api: ApiClient): Promise<void> {
  const response = await api.request("/shoal/v1/status");
  process.stdout.write(`${JSON.stringify(await response.json(), null, 2)}\n`);
}
