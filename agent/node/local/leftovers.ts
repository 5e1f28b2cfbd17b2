/**
 * Finds and removes a former node's containers and networks by their engine labels, for when its data directory was
 * deleted by hand.
 */
import { ClusterError } from "../../../core/errors.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { TASK_ID_LABEL, TASK_NAME_LABEL } from "../../host/engine-labels.ts";
import { STOP_GRACE_SECONDS_DEFAULT } from "../../reconciler/container-spec.ts";
import { createDocker } from "../../reconciler/docker.ts";

export type Leftovers = {
  /** Task containers. */
  containers: { id: string; name: string; stopGraceSeconds: number }[];
  /** Cluster networks that exist in the engine. */
  networks: { id: string; name: string }[];
};

/**
 * Lists the task containers and cluster networks that exist in the engine.
 * @throws {ClusterError} unavailable if the engine is unreachable.
 */
export async function findLeftovers(engineSocket: string): Promise<Leftovers> {
  const docker = createDocker(engineSocket);
  const containers: Leftovers["containers"] = [];
  for (const { id } of await docker.listContainers(TASK_ID_LABEL)) {
    const details = await docker.inspectContainer(id);
    const name = details?.Name.replace(/^\//, "");
    // Also compare the container's name with its task label. A user's container has the same labels if its image was
    // committed from a task container.
    if (!details || !name || details.Config.Labels?.[TASK_NAME_LABEL] !== name) continue;
    const stopGraceSeconds = details.Config.StopTimeout ?? STOP_GRACE_SECONDS_DEFAULT;
    containers.push({ id, name, stopGraceSeconds });
  }
  const networks = await docker.listNetworks(NETWORK_ID_LABEL);
  return { containers, networks: networks.map(({ id, name }) => ({ id, name })) };
}

/**
 * Stops and removes the leftovers. Returns the networks that remain because user containers are attached.
 * @throws {ClusterError} the engine's error.
 */
export async function removeLeftovers(engineSocket: string, found: Leftovers): Promise<string[]> {
  const docker = createDocker(engineSocket);
  await Promise.all(
    found.containers.map(async ({ id, stopGraceSeconds }) => {
      await docker.stopContainer(id, stopGraceSeconds);
      await docker.removeContainer(id);
    }),
  );
  const kept: string[] = [];
  for (const { id, name } of found.networks) {
    try {
      await docker.removeNetwork(id);
    } catch (error) {
      // The engine responds with 403 if the network has active endpoints.
      if (!(error instanceof ClusterError) || error.details["status"] !== 403) throw error;
      kept.push(name);
    }
  }
  return kept;
}
