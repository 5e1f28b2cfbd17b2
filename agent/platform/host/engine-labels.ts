/** Labels that identify the containers and networks that shoal created in the engine. */

/** The ID of the task that a container belongs to. */
export const TASK_ID_LABEL = "shoal.task.id";
/** The cluster's ID. Containers of another cluster are never touched. */
export const CLUSTER_ID_LABEL = "shoal.cluster.id";

/** Returns true for the labels of a container or network that shoal created for a cluster other than `clusterId`. */
export function isOfEarlierCluster(
  labels: Readonly<Record<string, string>> | null | undefined,
  clusterId: string | undefined,
): boolean {
  const owner = labels?.[CLUSTER_ID_LABEL];
  return owner !== undefined && owner !== clusterId;
}

/**
 * Marks a Docker network as this node's instance of a cluster network that uses a local driver, such as macvlan. The
 * label's value names the config-only network that the instance was created from. It is empty if there is none.
 */
export const LOCAL_CONFIG_LABEL = "shoal.network.config-from";
/** Swarm's label for the task name. shoal manages a container only while the container still has this name. */
export const TASK_NAME_LABEL = "com.docker.swarm.task.name";
/**
 * Set on a standalone container if shoal, not the user, chose its DNS server. The value is that server's address, which
 * is a network gateway.
 */
export const DNS_GATEWAY_LABEL = "shoal.dns.gateway";
/** The volumes that the node has added to a task's container for those of its image, separated by commas. */
export const UNLISTED_VOLUMES_LABEL = "shoal.task.volumes";
/** Names the sandbox (agent/runtime/reconciler/sandbox.ts) that a container is, or that a volume belongs to. */
export const SANDBOX_LABEL = "shoal.sandbox";
/** Names the volume that a holder (agent/platform/engine/holders.ts) keeps from being pruned. */
export const HOLD_LABEL = "shoal.hold";
