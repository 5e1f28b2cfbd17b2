/**
 * Feature levels: what all managers of a cluster understand, as one number in the cluster object. Every
 * manager applies the same log, so a rule of `apply`, a table or a kind of action that some manager does not know
 * must not be used while that one may apply it. The leader raises the level once every manager can
 * (agent/manager/level-controller.ts); it never falls.
 *
 * A new optional field of an object needs no level as long as no rule of `apply` reads it: every version keeps
 * fields that it does not know.
 *
 * | level | since | what it allows |
 * |---|---|---|
 * | 1 | 0.1.0 | everything of the first release, whose managers know nothing of levels |
 * | 2 | 0.2.0 | levels themselves: managers below the cluster's level take no part; more than 4,095 nodes |
 * | 3 | unreleased | updates of attachments; every manager that can lead honours engine outages and `hasExited` |
 *
 * What two programs say to each other is by the peer's own level, which its hello tells, not by the cluster's.
 */
import { ClusterError } from "../errors.ts";
import type { NodeObject } from "../objects/node.ts";
import type { ClusterView } from "./view.ts";

/** Set by scripts/build.ts for a program of the future, by which today's is tried. */
declare const SHOAL_LEVEL: number | undefined;
/** The feature level that this program understands. */
export const OWN_LEVEL = typeof SHOAL_LEVEL === "number" ? SHOAL_LEVEL : 3;
/** Nodes from this one on take what all nodes have in steps (core/dispatcher/shared-table.ts). */
export const STEPS_LEVEL = 2;
/** Peers from this one on take large messages in parts (net/rpc/send-queue.ts). */
export const PARTS_LEVEL = 2;
/** In clusters from this one on a leader knows tasks that are held while another one of their slot is to go on. */
export const CLUSTER_KNOWS_HELD_LEVEL = 2;
/** Nodes from this one on reach those beyond the marks (core/objects/node.ts, `isMarked`); others leave them out. */
export const BEYOND_MARKS_LEVEL = 2;
/** From this level on, nodes update the names of their attachments (agent/node/local/attachment-names.ts). */
export const ATTACHMENT_NAMES_LEVEL = 3;
/** The feature level of clusters and nodes that say none. */
export const FIRST_LEVEL = 1;

export function clusterLevel(view: Pick<ClusterView, "cluster">): number {
  return view.cluster()?.level ?? FIRST_LEVEL;
}

export function nodeLevel(node: Pick<NodeObject, "level">): number {
  return node.level ?? FIRST_LEVEL;
}

/** The error of a manager whose program is older than the cluster. */
export function outdated(level: number): ClusterError {
  return new ClusterError(
    "unavailable",
    `This host's shoal is older than its cluster (feature level ${OWN_LEVEL}, needed is ${level}): install the cluster's version here. Until then this manager takes no part; its containers, connections and published ports go on`,
  );
}

/** What the managers have in common, those that are away included; undefined when there is none. */
export function commonLevel(view: Pick<ClusterView, "nodes">): number | undefined {
  const levels = view
    .nodes()
    .filter((node) => node.role === "manager" || node.spec.Role === "manager")
    .map(nodeLevel);
  return levels.length === 0 ? undefined : Math.min(...levels);
}

/** Names of the managers whose program understands less. */
export function oldManagers(view: Pick<ClusterView, "nodes">, level: number): string[] {
  return view
    .nodes()
    .filter((node) => node.role === "manager" && nodeLevel(node) < level)
    .map((node) => node.description?.Hostname ?? node.id);
}

/**
 * Refuses a proposal that older managers would understand otherwise.
 * @throws {ClusterError} failed-precondition, naming the managers that hold the level back.
 */
export function requireLevel(view: ClusterView, level: number, what: string): void {
  const known = clusterLevel(view);
  if (known >= level) return;
  const old = oldManagers(view, level);
  const cure =
    old.length > 0
      ? `install this version of shoal on ${old.join(", ")}, or remove what is gone for good; the level then rises by itself`
      : "all managers are new enough, and the level rises by itself within a minute";
  throw new ClusterError(
    "failed-precondition",
    `Cannot use ${what} yet: it needs feature level ${level}, the cluster has level ${known}: ${cure}`,
  );
}
