/** The state of a cluster that was recovered on new hosts. See core/backups/DESIGN.md. */
import type { NodeId, UnixMs } from "../ids.ts";
import type { NodeRole } from "./node.ts";
import type { Labels } from "./object-meta.ts";

export type FormerNode = {
  id: NodeId;
  hostname: string;
  role: NodeRole;
  labels: Labels;
  successorId?: NodeId;
  /** True if there are fewer hosts, and the successor stands for another node in the first place. */
  isMerged?: true;
  /** The nodes whose place this one had taken in earlier recoveries, oldest first. */
  earlierIds?: NodeId[];
};

/** A slot's volume that has a snapshot from after the state was saved, and no record in that state. */
export type LaterVolume = {
  name: string;
  serviceName: string;
  slot: number;
  snapshotId: string;
  dataId?: string;
};

export type Recovery = {
  /** Rises with each recovery of a cluster. */
  atMs: UnixMs;
  /** The snapshot of the cluster state, or "" for a file. */
  snapshotId: string;
  /** When that state was saved. */
  savedAtMs?: UnixMs;
  laterVolumes?: LaterVolume[];
  /** The cluster writes to no repository, runs no schedule, sends no notification and orders no certificate. */
  isRehearsal?: true;
  /** Set until the first services are released. */
  isRestoring?: true;
  formerNodes: FormerNode[];
  /** The `backupIdOf` the clusters that this one continues, oldest first. */
  ancestorIds: string[];
};

type Recovered = { id: string; recovery?: Recovery };

/** Reports whether the cluster is a rehearsal, which must have no effect on the one that it was copied from. */
export const isRehearsal = (cluster: Recovered | undefined) =>
  cluster?.recovery?.isRehearsal === true;

/** Names the cluster in snapshots. Hosts that return after a recovery have the same cluster ID, but not this one. */
export const backupIdOf = (cluster: Recovered | undefined) =>
  cluster?.recovery ? `${cluster.id}~${cluster.recovery.atMs}` : (cluster?.id ?? "");

export const ANCESTORS_MAX = 32;

/** Returns the names in the snapshots of this cluster and of those that it continues, oldest first. */
export const lineageOf = (cluster: Recovered | undefined) => [
  ...(cluster?.recovery?.ancestorIds ?? []).slice(-ANCESTORS_MAX),
  backupIdOf(cluster),
];

/** Returns the node's entry if the latest recovery has replaced it, or the node that had taken its place. */
export const formerNodeOf = (cluster: Recovered | undefined, nodeId: NodeId | undefined) =>
  cluster?.recovery?.formerNodes.find(
    ({ id, earlierIds }) => id === nodeId || earlierIds?.includes(nodeId ?? ""),
  );
