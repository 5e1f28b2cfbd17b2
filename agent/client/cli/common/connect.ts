/** Connects a command to the selected endpoint. */
import { ClusterError } from "../../../../core/errors.ts";
import { type ApiClient, createClusterApi, textOf } from "../../api-client.ts";
import { type EndpointFlags, resolveEndpoint, targetName } from "../../endpoint.ts";
import { DEFAULT_SOCKET } from "../../../platform/host/default-paths.ts";
import { plainText } from "../../../platform/host/plain-text.ts";

/**
 * Creates the API client. If the command will change a remote cluster, the cluster's address is first printed on
 * standard error.
 * @throws {ClusterError} with code `invalid-argument` if the endpoint settings are invalid, or `unavailable` if the
 * endpoint is unreachable.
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
  // Check the connection with a ping, which has a short timeout. The command's own requests may wait for minutes, so
  // without this check the command would hang if the host drops packets.
  if (target.type === "tcp") await textOf(await api.call("/_ping"));
  return api;
}

/**
 * Returns the local socket for a command that acts only on this host.
 * @throws {ClusterError} with code `failed-precondition` if another endpoint is selected.
 */
export function localSocket(command: string, flags: EndpointFlags): string {
  const { target, selectedBy } = resolveEndpoint(flags, process.env);
  if (selectedBy === undefined) return flags.socket ?? DEFAULT_SOCKET;
  throw new ClusterError(
    "failed-precondition",
    `"shoal ${command}" acts only on this host, but ${selectedBy} selects ${targetName(target)}. Run the command on that host, or pass --socket ${DEFAULT_SOCKET} to act on this one`,
  );
}
