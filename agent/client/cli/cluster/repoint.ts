/** `shoal cluster repoint`. */
import { ClusterError } from "../../../../core/errors.ts";
import { addressOf, type EndpointFlags, resolveEndpoint } from "../../endpoint.ts";
import { connectToManager, staleness } from "../../failover.ts";
import { repointContext } from "../../provision/context.ts";
import { print, printError, printJson } from "../common/print.ts";

/** @throws {ClusterError} if no manager responds, or no context selects the cluster. */
export async function repoint(flags: EndpointFlags & { json?: boolean }): Promise<void> {
  const { env } = process;
  const { target, context, selectedBy = "--socket" } = resolveEndpoint(flags, env);
  if (target.type === "unix")
    throw new ClusterError(
      "failed-precondition",
      "Cannot repoint a local socket: select the Docker context of a remote cluster with --context",
    );
  const api = await connectToManager(target, {
    env,
    staysInCluster: true,
    onSwitch: (reason) => printError(reason),
  });
  await api.json("/nodes");
  const address = addressOf(api.target);
  const isChanged = api.target !== target;
  const stale = await staleness(api);
  if (stale && !isChanged) throw stale;
  // No manager with a leader has answered, and docker needs this one to repair the cluster.
  if (stale) printError(`warning: ${stale.message}`);
  if (isChanged) {
    if (context === undefined)
      throw new ClusterError(
        "failed-precondition",
        `Cannot repoint ${selectedBy}, which is not a Docker context: set it to ${address}`,
      );
    repointContext({ name: context, address }, env);
  }
  if (flags.json) printJson({ Context: context ?? null, Host: address, IsChanged: isChanged });
  else if (isChanged) print(`The Docker context ${context} now points to ${address}.`);
  else print(`${address} is a working manager: nothing was changed.`);
}
