/**
 * The tags and paths of snapshots. They name the service and the slot instead of a node or an ID, so that snapshots are
 * still found after a move, a new deployment or the loss of the cluster. Repositories outlive releases, so this format
 * must stay readable.
 */
import type { Series, Snapshot } from "../../../../net/rpc/backup-schemas.ts";

export type SnapshotKind = "files" | "dump" | "before-restore" | "cluster";
type Owner = { serviceName: string; stack: string | undefined };

/** Stands for a dump where a volume's name in a snapshot is expected. */
export const DUMP_SOURCE = "";
export const CLUSTER_FILE = "cluster.backup";
export const CLUSTER_TAGS = ["shoal", "kind=cluster"];

export const volumePath = (name: string) => `/volumes/${name}`;
export const dumpFileName = (serviceName: string) => `${serviceName}.dump`;
export const shortId = (snapshotId: string) => snapshotId.slice(0, 8);

/** restic separates tags with commas, and a stack name or hostname could contain one. */
const tag = (name: string, value: string) => `${name}=${encodeURIComponent(value)}`;

/** Returns the tags that select all snapshots of a service. */
export function serviceTags({ serviceName, stack = "" }: Owner): string[] {
  return ["shoal", tag("stack", stack), tag("service", serviceName)];
}

/** Returns the tags that select the snapshots to which one retention policy applies. */
export function retentionTags(owner: Owner, key: string, kind: SnapshotKind): string[] {
  return [...serviceTags(owner), tag("slot", key), tag("kind", kind)];
}

/** Returns the host and tags of a replica's new snapshot. restic finds the previous snapshot by its host. */
export function replicaSeries(
  owner: Owner,
  snapshot: {
    key: string;
    kind: SnapshotKind;
    volumes: string[];
    hostname: string;
    operationId: string;
    /** The slots whose data the volumes hold. */
    owners?: string[];
  },
): Series {
  const tags = [
    ...retentionTags(owner, snapshot.key, snapshot.kind),
    ...snapshot.volumes.map((name) => tag("volume", name)),
    tag("node", snapshot.hostname),
    tag("operation", snapshot.operationId),
    ...(snapshot.owners ? [tag("owners", snapshot.owners.join("~"))] : []),
  ];
  return { host: `${owner.serviceName}.${snapshot.key}`, tags };
}

/** Returns the values of the snapshot's tags with this name. */
export function tagValues({ tags }: Pick<Snapshot, "tags">, name: string): string[] {
  const named = tags.filter((text) => text.startsWith(`${name}=`));
  // URLSearchParams tolerates malformed escapes, which another tool may have written.
  return named.flatMap((text) => new URLSearchParams(text).get(name) ?? []);
}

export function tagValue(snapshot: Pick<Snapshot, "tags">, name: string): string {
  return tagValues(snapshot, name)[0] ?? "";
}

/** Returns the slot's latest snapshot, ignoring the content that restores have replaced. */
export function latestSnapshot(snapshots: readonly Snapshot[], key: string): Snapshot | undefined {
  return snapshots.findLast(
    (it) => tagValue(it, "slot") === key && tagValue(it, "kind") !== "before-restore",
  );
}
