/**
 * The limits and formats that both the senders of RPCs and their schemas use. They are apart from schemas.ts, because
 * loading the schemas costs each thread about a megabyte.
 */

/**
 * The default size limit of a request's parameters, which keeps a node from stalling a manager. It is generous because
 * nodes on version 0.1.0 do not truncate the node description that they send.
 */
export const PARAMS_BYTES_MAX = 1024 * 1024;
/** Size limit of an encrypted bootstrap message. The largest message holds two join tokens. */
export const BOOTSTRAP_BYTES_MAX = 4_096;
/** The maximum number of network attachments in one `detach` request. */
export const DETACH_MAX = 1_000;
/**
 * The maximum number of network attachments in one `attachment-names` request. Further attachments follow in the next
 * request.
 */
export const ATTACHMENT_NAMES_MAX = 50;
/**
 * The maximum number of secrets and configs that a node may report as cached when it opens a session. The leader
 * resends any that the node does not report.
 */
export const PAYLOADS_MAX = 1_000;
/** The maximum number of tasks in one `logs-open` or `logs-more` message. */
export const LOG_TASKS_MAX = 10_000;
/** The maximum number of findings in one node's report for `shoal net doctor`. */
export const FINDINGS_MAX = 300;
/** The maximum number of entries in one node's list of open connections per published port and task. */
export const PORT_CONNECTIONS_MAX = 1_000;
/**
 * The maximum number of samples in a resource usage history. It allows for an agent in a restart loop, which adds a
 * sample at each start.
 */
export const USAGE_POINTS_MAX = 1_000;
/** The number of Docker Swarm subnets that a joining host may list. */
export const SWARM_SUBNETS_MAX = 256;

/** The format of an image layer digest. Registries and engines use only SHA-256 for layers. */
export const LAYER_DIGEST = /^sha256:[0-9a-f]{64}$/;
