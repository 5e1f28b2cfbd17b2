import type { ApiClient } from "../api-client.ts";

/** Prints GET /shoal/v1/status as indented JSON. @throws {ClusterError} if the request fails. */
export async function printStatus(api: ApiClient): Promise<void> {
  const response = await api.request("/shoal/v1/status");
  process.stdout.write(`${JSON.stringify(await response.json(), null, 2)}\n`);
}
