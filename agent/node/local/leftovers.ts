/**
 * What a node has left on its host when no journal is there that could tell, as its state was removed by hand: known by
 * the labels that the engine keeps.
 */
import { ClusterError } from "../../../core/errors.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { TASK_ID_LABEL, TASK_NAME_LABEL } from "../../host/engine-labels.ts";
import { STOP_GRACE_SECONDS_DEFAULT } from "../../reconciler/container-spec.ts";
import { createDocker } from "../../reconciler/docker.ts";

export type Leftovers = {
  /** Of tasks. */
  containers: { id: string; name: string; stopGraceSeconds: number }[];
  /** Of the cluster's networks, in the engine. */
  networks: { id: string; name: string }[];
};

/** @throws {ClusterError} unavailable when the engine cannot be asked. */
export async function findLeftovers(engineSocket: string): Promise<Leftovers> {
  const docker = createDocker(engineSocket);
  const containers: Leftovers["containers"] = [];
  for (const { id } of await docker.listContainers(TASK_ID_LABEL)) {
    const details = await docker.inspectContainer(id);
    const name = details?.Name.replace(/^\//, "");
    // An image committed from a task's container has its labels, too: what runs from it is the user's.
    if (!details || !name || details.Config.Labels?.[TASK_NAME_LABEL] !== name) continue;
    const stopGraceSeconds = details.Config.StopTimeout ?? STOP_GRACE_SECONDS_DEFAULT;
    containers.push({ id, name, stopGraceSeconds });
  }
  const networks = await docker.listNetworks(NETWORK_ID_LABEL);
  return { containers, networks: networks.map(({ id, name }) => ({ id, name })) };
}

/**
 * Stops and removes them; gives the networks that stay because containers of the user are on them.
 * @throws {ClusterError} the engine's refusal.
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
      // 403: it has active endpoints.
      if (!(error instanceof ClusterError) || error.details["status"] !== 403) throw error;
      kept.push(name);
    }
  }
  return kept;
}
