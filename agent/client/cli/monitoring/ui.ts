/** `shoal ui`: serves the web console to a browser on this machine. */
import { ClusterError } from "../../../../core/errors.ts";
import type { ClusterApi } from "../../api-client.ts";
import { startConsole } from "../../console/serve.ts";
import { dockerEndpoint, type EndpointFlags } from "../../endpoint.ts";
import { print } from "../common/print.ts";

export type UiFlags = EndpointFlags & { readOnly?: boolean; port: string };

/**
 * Runs `shoal ui`, which serves the web console.
 * @throws {ClusterError} with code `invalid-argument` if the port is invalid, or `unavailable` if the cluster is
 * unreachable.
 */
export async function runConsole(api: ClusterApi, flags: UiFlags): Promise<void> {
  const port = Number(flags.port);
  if (!/^\d{1,5}$/.test(flags.port) || port > 65_535) {
    throw new ClusterError(
      "invalid-argument",
      `Invalid port "${flags.port}": expected a number up to 65535, or 0 for a free port`,
    );
  }
  // Test the connection, so that an error is reported before the user opens a browser.
  await api.json("/shoal/v1/picture");
  const hasAddress = flags.socket !== undefined || flags.host !== undefined;
  const name = hasAddress ? undefined : dockerEndpoint(process.env, flags.context)?.context;
  const server = await startConsole({ api, port, name, isReadOnly: flags.readOnly ?? false });
  server.prefetch();
  print(server.link());
  print(
    "The link can be opened only once, and only on this machine. Press Enter for a new link, or Ctrl-C to stop.",
  );
  process.stdin.on("data", () => print(server.link()));
  // Ignore errors on standard input, so that the console keeps running when started without a terminal.
  process.stdin.on("error", () => undefined);
}
