/** Labels that identify the containers and networks that shoal created in the engine. */

/** The ID of the task that a container belongs to. */
export const TASK_ID_LABEL = "shoal.task.id";
/** The cluster's ID. Containers of another cluster are never touched. */
export const CLUSTER_ID_LABEL = "shoal.cluster.id";
/**
 * Marks an engine network that implements a node-local cluster network (isNodeLocal in core/objects/network.ts). The
 * value is the config-only network that it was created from, or empty.
 */
export const LOCAL_CONFIG_LABEL = "shoal.network.config-from";
/** Swarm's label for the task name. shoal manages a container only while the container still has this name. */
export const TASK_NAME_LABEL = "com.docker.swarm.task.name";
/** On a plain container: the gateway that shoal, not the user, gave it as its DNS server. */
export const DNS_GATEWAY_LABEL = "shoal.dns.gateway";
