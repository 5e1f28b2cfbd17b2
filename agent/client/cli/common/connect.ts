/** Connects a command to the selected endpoint. */
import { ClusterError } from "../../../../core/errors.ts";
import { type ApiClient, createClusterApi, messageOf, textOf } from "../../api-client.ts";
import { type EndpointFlags, resolveEndpoint, targetName } from "../../endpoint.ts";
import { connectToManager } from "../../failover.ts";
import { DEFAULT_SOCKET } from "../../../platform/host/default-paths.ts";
import { plainText } from "../../../platform/host/plain-text.ts";

/**
 * Creates the API client. If the command will change a remote cluster, the cluster's address is first printed on
 * standard error. Another manager may stand in, unless the user has named a host or `isAboutNode` is set.
 * @throws {ClusterError} with code `invalid-argument` if the endpoint settings are invalid, or `unavailable` if the
 * endpoint is unreachable.
 */
export async function connect(
  flags: EndpointFlags,
  effect: "reads" | "changes",
  { isAboutNode = false } = {},
): Promise<ApiClient> {
  const { target, selectedBy, context } = resolveEndpoint(flags, process.env);
  const note = (text: string) => void process.stderr.write(plainText(`${text}\n`));
  if (effect === "changes" && selectedBy !== undefined)
    note(`Target: ${targetName(target)} (${selectedBy})`);
  if (target.type === "unix") return createClusterApi(target);
  if (flags.host === undefined && !isAboutNode) {
    const hint =
      context === undefined ? "" : '. To make docker use it too, run "shoal cluster repoint"';
    const onSwitch = (reason: string, name: string) =>
      note(`warning: ${reason}\nUsing the manager ${name}${hint}`);
    return connectToManager(target, {
      env: process.env,
      onSwitch,
      onStale: (it) => note(`warning: ${it}`),
    });
  }
  // Check the connection with a ping, which has a short timeout. The command's own requests may wait for minutes, so
  // without this check the command would hang if the host drops packets. Over SSH, they can then share its login.
  const api = createClusterApi(target);
  const response = await api.call("/_ping");
  const text = await textOf(response);
  // An agent whose engine is down responds with 503 too, and can still serve the command.
  const message = messageOf(text);
  if (message.startsWith(`Cannot reach the cluster at ${api.name}`))
    throw new ClusterError("unavailable", message);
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
