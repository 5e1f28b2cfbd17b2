/**
 * The tags and paths of snapshots. They name the service and the slot instead of a node or an ID, so that snapshots are
 * still found after a move, a new deployment or the loss of the cluster. Repositories outlive releases, so this format
 * must stay readable.
 */
import { namedDataPaths } from "../../../../core/objects/data-paths.ts";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { shortId, type VolumeData } from "../../../../core/objects/backup.ts";
import type { TaskSpec } from "../../../../core/objects/task.ts";
import type { DataRef } from "../../../../core/objects/volume.ts";
import type { Series, Snapshot } from "../../../../net/rpc/backup-schemas.ts";

export type SnapshotKind = "files" | "dump" | "before-restore" | "cluster";
type Owner = { serviceName: string; stack: string | undefined };

/** Stands for a dump where a volume's name in a snapshot is expected. */
export const DUMP_SOURCE = "";
/** Marks a snapshot that lacks files which restic could not read. */
const INCOMPLETE_TAG = "incomplete";
export const CLUSTER_FILE = "cluster.backup";
export const CLUSTER_TAGS = ["shoal", "kind=cluster"];

export const volumePath = (name: string) => `/volumes/${name}`;
export const dumpFileName = (serviceName: string) => `${serviceName}.dump`;

/** restic separates tags with commas, and a stack name or hostname could contain one. */
const tag = (name: string, value: string) => `${name}=${encodeURIComponent(value)}`;

/** Returns the tags that select all snapshots of a service. */
export function serviceTags({ serviceName, stack = "" }: Owner): string[] {
  return ["shoal", tag("stack", stack), tag("service", serviceName)];
}

/** Returns the tags that select the snapshots of a volume, of whichever service. */
export const volumeTags = (name: string) => ["shoal", tag("volume", name)];

type Content = {
  key: string;
  kind: SnapshotKind;
  volumes: string[];
  data?: VolumeData[];
  source?: string;
  directories?: string;
  servers?: string;
};

/**
 * Identifies what a dump reads. After a change of a mount's path, or of a path in PGDATA or --datadir, a database
 * starts empty although its volume is intact, and those dumps must not expire the earlier ones.
 */
export function dumpSourceOf({ ContainerSpec }: TaskSpec, command: string): string {
  const { Mounts = [], Env = [], Command = [], Args = [], EngineOptions } = ContainerSpec;
  const mounts = Mounts.filter(({ ReadOnly }) => !ReadOnly).map(
    ({ Source, Target, VolumeOptions }) =>
      JSON.stringify([
        Source,
        Target,
        (VolumeOptions as { Subpath?: string } | undefined)?.Subpath,
      ]),
  );
  const paths = [
    ...Env.filter((it) => /^[^=]*=\//.test(it)),
    ...namedDataPaths(Env.filter((it) => !/^[^=]*=\//.test(it))),
    ...[...Command, ...Args].flatMap((it) => it.match(/(?<=^|[\s="'])\/[^\s"']*/g) ?? []),
  ];
  const choices = dumpVariablesOf(Env, command);
  const inputs = [...mounts, ...(EngineOptions?.Binds ?? []), ...paths, ...choices];
  const parts = [command, ...inputs.sort()];
  return Bun.SHA256.hash(JSON.stringify(parts), "hex").slice(0, 16);
}

/** Returns the variables that can choose a dump's database. A new password leads to the same data. */
export function dumpVariablesOf(env: readonly string[], command: string): string[] {
  const words = new Set([...command.split(/\W+/), "PGDATABASE", "PGHOST", "PGPORT", "PGUSER"]);
  return env
    .filter((it) => {
      const [name = ""] = it.split("=", 1);
      return words.has(name) && !/(PASS(WORD|WD)?|PWD|SECRET|TOKEN|KEY)$/i.test(name);
    })
    .map((it) => it.replace(/:[^:@/]*@/, "@"));
}

export const directoryTags = (id: string | undefined) => (id ? [tag("directories", id)] : []);

/** restic also selects snapshots with further tags, so one tag stands for all volumes. */
function seriesTag(data: readonly Pick<VolumeData, "name" | "id">[], source = ""): string {
  const ids = data.map(({ name, id }) => `${name}~${id}${source}`).join();
  return tag("series", Bun.SHA256.hash(ids, "hex").slice(0, 16));
}

/** Reports whether the snapshot is a dump of what `dumpSourceOf` has identified. */
export function isDumpOf(snapshot: Snapshot, source: string): boolean {
  const data = tagValues(snapshot, "data").map((text) => {
    const [name = "", id = ""] = text.split("~");
    return { name, id };
  });
  return isDump(snapshot) && snapshot.tags.includes(seriesTag(data, source));
}

/** Returns the tags that select the snapshots to which one retention policy applies. */
export function retentionTags(
  owner: Owner,
  { key, kind, volumes, data, source, directories, servers }: Content,
): string[] {
  return [
    ...serviceTags(owner),
    // The files of a shared copy are one series, whichever slot they were saved as.
    ...(data && kind === "files" ? [] : [tag("slot", key)]),
    tag("kind", kind),
    ...volumes.map((name) => tag("volume", name)),
    ...(data ? [seriesTag(data, source)] : []),
    ...directoryTags(directories),
    ...(servers ? [tag("servers", servers)] : []),
  ];
}

/** Returns the host and tags of a replica's new snapshot. restic finds the previous snapshot by its host. */
export function replicaSeries(
  owner: Owner,
  snapshot: Content & {
    hostname: string;
    operationId: string;
    clusterId?: string | undefined;
    /** The slots whose data the volumes hold. */
    owners?: string[];
    /** Where in the volumes the service has its data directories. */
    layout?: string | undefined;
  },
): Series {
  const tags = [
    ...new Set([...retentionTags(owner, snapshot), tag("slot", snapshot.key)]),
    ...(snapshot.data ?? []).map(({ name, id, epoch }) => tag("data", `${name}~${id}~${epoch}`)),
    tag("node", snapshot.hostname),
    tag("operation", snapshot.operationId),
    ...(snapshot.clusterId ? [tag("cluster", snapshot.clusterId)] : []),
    ...(snapshot.layout ? [tag("layout", snapshot.layout)] : []),
    ...(snapshot.owners ? [tag("owners", snapshot.owners.join("~"))] : []),
  ];
  return { host: `${owner.serviceName}.${snapshot.key}`, tags };
}

/** The plan of a restore reads each tag of up to thousands of snapshots many times. */
const parsedTags = new WeakMap<readonly string[], Map<string, readonly string[]>>();

/** Returns the values of the snapshot's tags with this name. */
export function tagValues({ tags }: Pick<Snapshot, "tags">, name: string): readonly string[] {
  const parsed = parsedTags.getOrInsertComputed(tags, () => new Map());
  return parsed.getOrInsertComputed(name, () => {
    const named = tags.filter((text) => text.startsWith(`${name}=`));
    // URLSearchParams tolerates malformed escapes, which another tool may have written.
    return named.flatMap((text) => new URLSearchParams(text).get(name) ?? []);
  });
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

/** Retention must not select an incomplete snapshot, because the records do not show whether later ones continue it. */
export const incompleteTags = (tags: readonly string[]) => [
  ...tags.filter((it) => !it.startsWith("series=")),
  INCOMPLETE_TAG,
];

/** Marks a *note*, a small snapshot that says that another is incomplete, until that one can be tagged. */
export const NOTE_TAG = "shoal-note";
export const noteTags = (snapshotId: string) => [NOTE_TAG, tag(INCOMPLETE_TAG, snapshotId)];
export const isNoteOn = (note: Snapshot, { id }: Snapshot) =>
  tagValues(note, INCOMPLETE_TAG).some((it) => it !== "" && id.startsWith(it));

/** Returns the snapshots that another cluster has saved since this one began to. Earlier ones may be its past. */
export function concurrentSnapshots(
  snapshots: readonly Snapshot[],
  ...ids: string[]
): Set<Snapshot> {
  const first = snapshots.findIndex((it) => ids.includes(tagValue(it, "cluster")));
  const later = first < 0 ? [] : snapshots.slice(first);
  return new Set(later.filter((it) => ![...ids, ""].includes(tagValue(it, "cluster"))));
}

/** Reports whether the snapshot's cluster was recovered after `atMs`, and has the ID of the one named `name`. */
export function isOfRecoveryAfter(snapshot: Snapshot, name: string, atMs: number): boolean {
  const [id, recoveredAtMs = 0] = tagValue(snapshot, "cluster").split("~");
  return id === name.split("~")[0] && Number(recoveredAtMs) > atMs;
}

/** Drops what a cluster has saved after it was recovered elsewhere. `lineage` is from `lineageOf`. */
export function withoutSuperseded(snapshots: readonly Snapshot[], lineage: string[]): Snapshot[] {
  return snapshots.filter((it) => {
    const rank = lineage.indexOf(tagValue(it, "cluster"));
    const recoveredAtMs = rank < 0 ? undefined : lineage[rank + 1]?.split("~")[1];
    return recoveredAtMs === undefined || it.atMs <= Number(recoveredAtMs);
  });
}

export const isComplete = ({ tags }: Snapshot) => !tags.includes(INCOMPLETE_TAG);

/** Returns the data that one volume of the snapshot holds. Snapshots of 0.3.0 do not name it. */
export function dataOf(snapshot: Snapshot, name: string): DataRef | undefined {
  const value = tagValues(snapshot, "data").find((it) => it.startsWith(`${name}~`));
  const [, id, epoch] = /^[^~]+~([\w.-]{1,64})~(\d{1,15})$/.exec(value ?? "") ?? [];
  return id === undefined ? undefined : { id, epoch: Number(epoch) };
}

const SNAPSHOTS_NAMED_MAX = 10;

/** Finds a snapshot by a prefix of its ID. */
export function findSnapshot(snapshots: readonly Snapshot[], ref: string): Snapshot {
  const [match, other] = snapshots.filter(({ id }) => ref !== "" && id.startsWith(ref));
  // After a disaster, there is no cluster that could list them.
  const latest = snapshots
    .slice(-SNAPSHOTS_NAMED_MAX)
    .map(({ id, atMs }) => `${shortId(id)} (${new Date(atMs).toISOString()})`);
  const hint =
    latest.length > 0
      ? `choose another, such as ${latest.toReversed().join(", ")}`
      : "choose an ID from the list of snapshots";
  if (!match) throw new ClusterError("not-found", `snapshot ${ref} not found: ${hint}`);
  if (other) throw invalid(`snapshot ${ref} is ambiguous: use a longer ID`);
  return match;
}

export const isDump = (snapshot: Snapshot) => tagValue(snapshot, "kind") === "dump";
