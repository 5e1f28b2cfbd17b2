/** Labels by which a node knows what it made in its engine. */

/** The label with the task that a container was made for. */
export const TASK_ID_LABEL = "shoal.task.id";
/** The label with the cluster's id; containers of another one are never touched. */
export const CLUSTER_ID_LABEL = "shoal.cluster.id";
/**
 * The label of the engine's networks that stand for ones of local drivers (core/objects/network.ts, isNodeLocal): the
 * config-only network that it was made from, or nothing.
 */
export const LOCAL_CONFIG_LABEL = "shoal.network.config-from";
/** Stock Swarm's label with the task's name; a container is ours only when it still has this name. */
export const TASK_NAME_LABEL = "com.docker.swarm.task.name";
/** On a plain container: the gateway that shoal, not the user, gave it as its DNS server. */
export const DNS_GATEWAY_LABEL = "shoal.dns.gateway";
