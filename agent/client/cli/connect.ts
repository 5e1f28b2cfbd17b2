/** Connects a command to the selected endpoint. */
import { ClusterError } from "../../../core/errors.ts";
import { type ApiClient, createClusterApi, textOf } from "../api-client.ts";
import { type EndpointFlags, resolveEndpoint, targetName } from "../endpoint.ts";
import { DEFAULT_SOCKET } from "../../host/default-paths.ts";
import { plainText } from "../../host/plain-text.ts";

/**
 * Creates the client. If the command changes a remote cluster, first prints the target on standard error.
 * @throws {ClusterError} invalid-argument, unavailable
 */
export async function connect(
  flags: EndpointFlags,
  effect: "reads" | "changes",
): Promise<ApiClient> {
  const { target, selectedBy } = resolveEndpoint(flags, process.env);
  const api = createClusterApi(target);
  if (effect === "changes" && selectedBy !== undefined) {
    process.stderr.write(plainText(`Target: ${api.name} (${selectedBy})\n`));
  }
  // A command's own requests may take minutes, so they cannot detect a host that drops packets.
  if (target.type === "tcp") await textOf(await api.call("/_ping"));
  return api;
}

/**
 * Returns the local socket for a command that acts only on this host.
 * @throws {ClusterError} failed-precondition if another endpoint is selected.
 */
export function localSocket(command: string, flags: EndpointFlags): string {
  const { target, selectedBy } = resolveEndpoint(flags, process.env);
  if (selectedBy === undefined) return flags.socket ?? DEFAULT_SOCKET;
  throw new ClusterError(
    "failed-precondition",
    `"shoal ${command}" acts only on this host, but ${selectedBy} selects ${targetName(target)}. Run it on that host, or pass --socket ${DEFAULT_SOCKET} to act on this one`,
  );
}
