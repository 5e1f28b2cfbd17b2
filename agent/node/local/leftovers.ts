/**
 * Finds and removes the containers and networks that a node left behind when its data directory was deleted by hand.
 * They are identified by their Docker labels.
 */
import { ClusterError } from "../../../core/errors.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { createEngine } from "../../platform/engine/client.ts";
import { holderName } from "../../platform/engine/holders.ts";
import { createReserve } from "../../platform/engine/reserve.ts";
import { HOLD_LABEL, TASK_ID_LABEL, TASK_NAME_LABEL } from "../../platform/host/engine-labels.ts";
import { STOP_GRACE_SECONDS_DEFAULT } from "../../runtime/reconciler/container-spec.ts";
import { createDocker } from "../../runtime/reconciler/docker.ts";

export type Leftovers = {
  /** Task containers, and the holders of their volumes, which also outlast an orderly leave. */
  containers: { id: string; name: string; stopGraceSeconds: number; isHolder?: true }[];
  /** Cluster networks that exist in the engine. */
  networks: { id: string; name: string }[];
};

/**
 * Lists the task containers and cluster networks that exist in the engine.
 * @throws {ClusterError} with code `unavailable` if the engine is unreachable.
 */
export async function findLeftovers(engineSocket: string): Promise<Leftovers> {
  const docker = createDocker(engineSocket);
  const containers: Leftovers["containers"] = [];
  for (const { id } of await docker.listContainers(TASK_ID_LABEL)) {
    const details = await docker.inspectContainer(id);
    const name = details?.Name.replace(/^\//, "");
    // Also compare the container's name with its task label. Labels alone prove nothing: an image made from a task's
    // container with `docker commit` passes the task labels on to a user's container.
    if (!details || !name || details.Config.Labels?.[TASK_NAME_LABEL] !== name) continue;
    const stopGraceSeconds = details.Config.StopTimeout ?? STOP_GRACE_SECONDS_DEFAULT;
    containers.push({ id, name, stopGraceSeconds });
  }
  for (const { id, labels } of await docker.listContainers(HOLD_LABEL)) {
    const name = holderName(labels[HOLD_LABEL] ?? "");
    if ((await docker.inspectContainer(id))?.Name === `/${name}`)
      containers.push({ id, name, stopGraceSeconds: 0, isHolder: true });
  }
  const networks = await docker.listNetworks(NETWORK_ID_LABEL);
  return { containers, networks: networks.map(({ id, name }) => ({ id, name })) };
}

/**
 * Stops and removes the leftover task containers and cluster networks. Returns the networks that could not be removed
 * because user containers are attached to them.
 * @throws {ClusterError} if the engine reports an error.
 */
export async function removeLeftovers(
  engineSocket: string,
  leftovers: Leftovers,
): Promise<string[]> {
  const docker = createDocker(engineSocket);
  await Promise.all(
    leftovers.containers.map(async ({ id, stopGraceSeconds }) => {
      await docker.stopContainer(id, stopGraceSeconds);
      // Nothing tells any more which tasks were stateful.
      await docker.removeContainer(id, { keepsVolumes: true });
    }),
  );
  await createReserve(createEngine(engineSocket)).remove();
  const inUse: string[] = [];
  for (const { id, name } of leftovers.networks) {
    try {
      await docker.removeNetwork(id);
    } catch (error) {
      // The engine responds with 403 if the network has active endpoints.
      if (!(error instanceof ClusterError) || error.details["status"] !== 403) throw error;
      inUse.push(name);
    }
  }
  return inUse;
}
