/**
 * Feature levels. The cluster object records the highest level that all managers support. Every manager applies the
 * same log, so a new `apply` rule, table or action type must not be used until all of them understand it. The leader
 * raises the level once every manager supports the next one, and never lowers it.
 *
 * Levels 1 to 3 are released and frozen, so new replicated state belongs to level 4. A new optional field needs no
 * level if `apply` does not read it and an older leader may ignore it, because every version preserves unknown fields.
 *
 * | Level | Since | Enables |
 * |---|---|---|
 * | 1 | 0.1.0 | The features of the first release, which has no feature levels |
 * | 2 | 0.2.0 | Exclusion of managers below the cluster's level; more than 4,095 nodes |
 * | 3 | 0.3.0 | Attachment updates, standbys, canaries, outages, `hasExited`; the tables after `stack` |
 * | 4 | 0.4.0 | Data identity; route checks and rules; exact rollbacks; bundles; one-off jobs; `mon-sun`; Int64 |
 *
 * RPC features depend on the level that the peer announces in its hello, not on the cluster's level.
 */
import { type NodeId } from "../ids.ts";
import { ClusterError } from "../errors.ts";
import type { NodeObject } from "../objects/node.ts";
import type { ClusterView } from "./view.ts";

/**
 * A build-time override of the feature level. scripts/build.ts defines it to build a simulated future version for
 * upgrade tests.
 */
declare const SHOAL_LEVEL: number | undefined;
/** The highest feature level that this binary supports. */
export const OWN_LEVEL = typeof SHOAL_LEVEL === "number" ? SHOAL_LEVEL : 4;
/**
 * From this feature level on, a node receives cluster-wide data (peers, networks, services, endpoints) as incremental
 * updates, separately from its own tasks. See core/dispatcher/shared-table.ts.
 */
export const SHARED_UPDATES_LEVEL = 2;
/**
 * From this feature level on, a node receives the endpoints of large services without names, and its own assignments
 * compressed. See core/dispatcher/shared-updates.ts.
 */
export const COMPACT_UPDATES_LEVEL = 3;
/** From this feature level on, a peer accepts large RPC messages in chunks. */
export const CHUNKED_MESSAGES_LEVEL = 2;
/**
 * From this cluster feature level on, a rolling update can pull the new task's image while the old task keeps running.
 */
export const PREPARED_UPDATES_LEVEL = 2;
/**
 * From this feature level on, a node can reach peers with any node index. At lower levels, the index must fit in a
 * netfilter packet mark (`isMarked` in objects/node.ts).
 */
export const UNMARKED_PEERS_LEVEL = 2;
/** From this feature level on, a node admits the probes of its tunnels through its host's iptables rules. */
export const TUNNEL_PROBES_LEVEL = 2;
/** From this cluster feature level on, nodes may update the DNS names and hostnames of their standalone containers. */
export const ATTACHMENT_NAMES_LEVEL = 3;
/** From this feature level on, a node's NAT tunnel uses the Noise handshake and supports mapped public addresses. */
export const NOISE_TUNNEL_LEVEL = 3;
/** From this feature level on, managers maintain the standby tasks of cron jobs, and nodes run them. */
export const STANDBY_TASKS_LEVEL = 3;
/** From this feature level on, the store has volumes and operations, and nodes report and transfer volumes. */
export const VOLUMES_LEVEL = 3;
/** From this feature level on, the leader supervises deployments and canaries, and nodes store and share images. */
export const DEPLOYMENTS_LEVEL = 3;
/** From this feature level on, the leader sends the list of revoked API certificates to the nodes. */
export const REVOCATION_LEVEL = 3;
/** From this feature level on, the cluster stores HTTP routes and certificates, and nodes configure the proxy. */
export const INGRESS_LEVEL = 3;
/** From this feature level on, the store has notification destinations and silences. */
export const NOTIFICATIONS_LEVEL = 3;
/** From this feature level on, a node expects no keepalives while the cluster's size lengthens the heartbeat period. */
export const SCALED_HEARTBEAT_LEVEL = 3;
/** From this feature level on, the cluster knows which data each copy of a volume holds, and nodes keep markers. */
export const IDENTITY_LEVEL = 4;
/** From this feature level on, the leader keeps standby copies of volumes, and nodes have pools for them. */
export const STANDBY_COPIES_LEVEL = 4;
/** From this feature level on, tasks that must never run twice have leases, and nodes enforce them. */
export const LEASES_LEVEL = 4;
/** From this feature level on, nodes check the ports of a service's current routes, and deployments depend on them. */
export const READINESS_LEVEL = 4;
/** From this feature level on, the proxies enforce the rules of routes, and trust other proxies. */
export const ROUTE_RULES_LEVEL = 4;
/** From this feature level on, a range of weekdays in a cron expression can end with `sun` or 0. */
export const SUNDAY_RANGE_LEVEL = 4;
/** From this feature level on, nodes mount the files of a Compose project from the image store. */
export const PROJECT_FILES_LEVEL = 4;
/** From this feature level on, the leader plans the jobs of one-off commands. */
export const ONE_OFF_LEVEL = 4;
/** From this feature level on, a variable's template can read a secret. */
export const SECRET_VARIABLES_LEVEL = 4;
/** From this feature level on, a stack's new secret gets a name against which no one can test guesses. */
export const KEYED_NAMES_LEVEL = 4;
/** From this feature level on, a node can limit its image cleanup to images that it could get again. */
export const CLEANUP_SCOPE_LEVEL = 4;
/** From this feature level on, specs can hold integers above 2^53, some in string form (objects/int64.ts). */
export const LONG_INTEGERS_LEVEL = 4;
/** From this feature level on, a node compares revoked names with the unescaped common name. */
export const PLAIN_NAMES_LEVEL = 4;
/** From this feature level on, every leader raises a heartbeat period that is below the minimum. */
export const HEARTBEAT_FLOOR_LEVEL = 2;
/** From this feature level on, the leader uses DNS zones, external account binding and renewal information. */
export const ACME_EXTENSIONS_LEVEL = 4;
/** From this feature level on, managers can sign certificates with an RSA root. */
export const RSA_ROOT_LEVEL = 4;
/** The feature level that is assumed for a cluster or node with no recorded level. */
export const FIRST_LEVEL = 1;

export function clusterLevel(view: Pick<ClusterView, "cluster">): number {
  return view.cluster()?.level ?? FIRST_LEVEL;
}

export function hasDataIdentity(view: Pick<ClusterView, "cluster">): boolean {
  return clusterLevel(view) >= IDENTITY_LEVEL;
}

export function nodeLevel(node: Pick<NodeObject, "level">): number {
  return node.level ?? FIRST_LEVEL;
}

/** Returns the error with which a manager responds when its binary is older than the cluster's feature level. */
export function outdatedBinaryError(level: number): ClusterError {
  return new ClusterError(
    "unavailable",
    `This host's shoal is older than its cluster (it supports feature level ${OWN_LEVEL}, the cluster requires ${level}): install the cluster's version on this host. Until then this manager is inactive, but its containers, connections and published ports keep working`,
  );
}

/** Returns the lowest feature level among all managers, including offline ones, or undefined if there are none. */
export function commonLevel(view: Pick<ClusterView, "nodes">): number | undefined {
  const levels = view
    .nodes()
    .filter((node) => node.role === "manager" || node.spec.Role === "manager")
    .map(nodeLevel);
  return levels.length === 0 ? undefined : Math.min(...levels);
}

/** Returns the hostnames of the managers that do not support `level`. */
export function oldManagers(view: Pick<ClusterView, "nodes">, level: number): string[] {
  return view
    .nodes()
    .filter((node) => node.role === "manager" && nodeLevel(node) < level)
    .map((node) => node.description?.Hostname ?? node.id);
}

/**
 * Checks that the cluster's feature level is high enough for a feature.
 * @throws {ClusterError} with code `failed-precondition` if it is not. The message names the managers that need an
 * upgrade.
 */
export function requireLevel(view: ClusterView, level: number, feature: string): void {
  const currentLevel = clusterLevel(view);
  if (currentLevel >= level) return;
  const old = oldManagers(view, level);
  const hint =
    old.length > 0
      ? `install this version of shoal on ${old.join(", ")}, or remove managers that are permanently offline; the level then rises automatically`
      : "all managers are up to date, and the level will rise automatically within a minute";
  throw new ClusterError(
    "failed-precondition",
    `Cannot use ${feature} yet, because the cluster has not enabled this feature (it needs feature level ${level}, the cluster has level ${currentLevel}): ${hint}`,
  );
}

/** Reports whether the node writes and checks the markers of its volumes. */
export function keepsMarkers(view: ClusterView, nodeId: NodeId): boolean {
  return hasDataIdentity(view) && nodeLevel(view.node(nodeId) ?? {}) >= IDENTITY_LEVEL;
}
