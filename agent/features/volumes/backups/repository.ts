/** The restic commands that shoal uses. They work with restic 0.14 and later. */
import { z } from "zod";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import { type Retention, shortId } from "../../../../core/objects/backup.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import {
  type BackupJob,
  type JobProgress,
  type JobResult,
  type Series,
  type Snapshot,
  SNAPSHOTS_MAX,
} from "../../../../net/rpc/backup-schemas.ts";
import { forgetExcept, largerDumps, largerTrees } from "./larger-snapshots.ts";
import { INCOMPLETE_SNAPSHOT, NO_BUCKET, type Restic, type RunOptions } from "./restic.ts";
import { incompleteTags, isComplete, isNoteOn, NOTE_TAG, noteTags } from "./snapshot-tags.ts";
import { UNREADABLE } from "./unreadable.ts";

/** The deadline for opening the repository. */
const PROBE_MS = 60_000;
/** The deadline for the first response to a listing, for which a user waits. It outlasts one DNS timeout. */
const REACH_MS = 8_000;
/** Without a password, restic exits once it has found the repository, so the deadline excludes deriving the key. */
const REACH = ["--no-lock", "--password-file=/dev/null", "cat", "config"];
const REACHED = /an empty password is not/;
/** restic asks "Is there a repository at" after any error. Before 0.17, only the cause shows that there is none. */
const NO_REPOSITORY =
  /repository does not exist|open config file: .*(?:no such file or directory|key does not exist)/;

/** restic skips such a snapshot, and exits with 0. One that was removed during the listing is really absent. */
const UNREADABLE_SNAPSHOT =
  /(?:could not|failed to) load snapshot (\w+): (?!.*(?:no such file or directory|does not exist))(.*)/;

/** Only a query for their kind lists these snapshots, because their tags can exceed the limits of a job's result. */
const IMAGE_KIND_TAGS = ["kind=layers", "kind=layer-index"];

const CLOCK_SKEW_MS_MAX = 3_600_000;
/** Hard links to smaller files count as copies, so that a listing need not remember every file. */
const LINKED_BYTES_MIN = 256 * 1024;

const listing = z
  .array(
    z.object({
      id: z.string(),
      time: z.string(),
      tags: z.array(z.string()).nullish(),
      original: z.string().nullish(),
    }),
  )
  .nullable();
const config = z.object({ id: z.string().max(64) });
const listedFile = z.object({
  path: z.string(),
  size: z.number().optional(),
  inode: z.number().optional(),
});
const summary = z.object({
  message_type: z.literal("summary"),
  snapshot_id: z.string(),
  data_added: z.number(),
});

/**
 * restic takes a lock for stale if no process has its PID, but every container counts PIDs from 1. `unlock` therefore
 * runs early in a container, and commands that take a lock run after this script has used up the low PIDs.
 */
const SKIP_LOW_PIDS = "for _ in $(seq 300); do (:); done";

/** restic combines the tags of one option with "and". */
const tagOption = (tags: readonly string[]) => `--tag=${tags.join(",")}`;

/**
 * Lists the snapshots that have all the tags, oldest first. With `shouldPrepare`, it first creates a missing repository
 * and removes stale locks. Without that or `mayBePartial`, an unreadable snapshot is an error: it may be the latest.
 */
export async function listSnapshots(
  restic: Restic,
  {
    tags,
    alternatives = [],
    shouldPrepare,
    mustExist,
    mayBePartial = shouldPrepare,
    countMax = SNAPSHOTS_MAX,
  }: Omit<Extract<BackupJob, { type: "list" }>, "type"> & { countMax?: number },
  startAnew = "--force",
): Promise<JobResult> {
  // Each command with the password spends half a second on deriving the key.
  const isFound =
    !shouldPrepare &&
    REACHED.test((await restic.run(REACH, { allowed: "any", probeMs: REACH_MS })).stderr);
  const probe = shouldPrepare ? ["unlock"] : ["--no-lock", "cat", "config"];
  const opened = !isFound && (await restic.run(probe, { allowed: "any", probeMs: PROBE_MS }));
  if (opened && opened.code !== 0) {
    if (![NO_REPOSITORY, NO_BUCKET].some((it) => it.test(opened.stderr)))
      throw restic.failure(opened);
    if (!shouldPrepare || mustExist) {
      const { message } = restic.failure(opened);
      // The cluster records an address before the first snapshot, and the records of 0.3.0 name none.
      const repair = "if earlier backups went there, mount or repair its storage";
      const fix = mustExist
        ? `${repair}; if not, or if they are lost, start a new repository with ${startAnew}`
        : `${repair}; if not, check its address: the first backup creates a repository`;
      throw new ClusterError("not-found", `${PEER_ERROR_TEXTS.noRepository}: ${fix} (${message})`);
    }
    await restic.run(["init"], { probeMs: PROBE_MS });
    return { snapshots: [], isNewRepository: true, ...(await identify(restic)) };
  }
  const sets = [tags, ...alternatives, [NOTE_TAG]];
  const unwanted = IMAGE_KIND_TAGS.filter((tag) => !sets.flat().includes(tag));
  const { found, warning } = await readListing(restic, sets);
  if (warning && !mayBePartial) {
    const latest = found.findLast((it) => tags.every((tag) => it.tags.includes(tag)));
    // A recovery lists all services at once, and its --snapshot names the cluster state.
    const other =
      latest && tags.length > 1
        ? `, or name another with --snapshot, such as ${shortId(latest.id)} of ${new Date(latest.atMs).toISOString()}`
        : "";
    throw new ClusterError("docker", `${warning}${other}`, UNREADABLE);
  }
  const all = found.filter((it) => !unwanted.some((tag) => it.tags.includes(tag)));
  const { notes = [], others = [] } = Object.groupBy(all, (it) =>
    it.tags.includes(NOTE_TAG) ? "notes" : "others",
  );
  const snapshots = others.map((it) =>
    notes.some((note) => isNoteOn(note, it)) ? { ...it, tags: incompleteTags(it.tags) } : it,
  );
  return {
    snapshots: snapshots.slice(-countMax),
    ...(warning && { warning }),
    ...(shouldPrepare && (await identify(restic))),
  };
}

async function identify(restic: Restic): Promise<{ repositoryId: string }> {
  const { stdout } = await restic.run(["--no-lock", "cat", "config"], { probeMs: PROBE_MS });
  const parsed = config.safeParse(parseJson(stdout.toString()));
  if (!parsed.success) throw new ClusterError("docker", "restic printed an invalid configuration");
  return { repositoryId: parsed.data.id };
}

const findSnapshots = async (restic: Restic, sets: (readonly string[])[]) =>
  (await readListing(restic, sets)).found;

/** Returns the snapshots that have all the tags of one of the sets, oldest first. `warning` names an unreadable one. */
async function readListing(restic: Restic, sets: (readonly string[])[]) {
  const { stdout, stderr } = await restic.run([
    "--no-lock",
    "snapshots",
    "--json",
    ...sets.map(tagOption),
  ]);
  const [, unreadable, reason = ""] = UNREADABLE_SNAPSHOT.exec(stderr) ?? [];
  const warning =
    unreadable &&
    `cannot read snapshot ${unreadable}, which may be the latest (${restic.failure({ stderr: reason }).message}): try again. If it is damaged, move the file snapshots/${unreadable}* out of the repository`;
  const parsed = listing.safeParse(parseJson(stdout.toString()));
  if (!parsed.success)
    throw new ClusterError("docker", "restic printed an invalid list of snapshots");
  const found = (parsed.data ?? [])
    .map(
      ({ id, time, tags, original }): Snapshot => ({
        id,
        atMs: Date.parse(time),
        tags: tags ?? [],
        ...(original && { isRewritten: true }),
      }),
    )
    .sort((a, b) => a.atMs - b.atMs);
  return { found, warning };
}

const markIncomplete = (
  restic: Restic,
  { id, tags }: Pick<Snapshot, "id" | "tags">,
  options?: RunOptions,
) => restic.run(["tag", `--set=${incompleteTags(tags).join(",")}`, id], options);

export type SnapshotSource =
  { paths: string[] } | { fileName: string; feed: NonNullable<RunOptions["feed"]> };

/** Saves a snapshot of directories, or of one file that `feed` writes. */
export async function saveSnapshot(
  restic: Restic,
  { host, tags, afterMs = 0 }: Series,
  source: SnapshotSource,
  onProgress: (progress: JobProgress) => void,
): Promise<JobResult> {
  await restic.shell(SKIP_LOW_PIDS);
  const input =
    "paths" in source ? source.paths : ["--stdin", `--stdin-filename=${source.fileName}`];
  // Retention and restores go by the time, and this node's clock may be behind that of the previous snapshot.
  const earliest = new Date(afterMs + 1_000).toISOString().slice(0, 19).replace("T", " ");
  const time = Date.now() <= afterMs ? [`--time=${earliest}`] : [];
  const outcome = await restic.run(
    ["backup", "--json", `--host=${host}`, tagOption(tags), ...time, ...input],
    {
      onProgress,
      ...("feed" in source ? { feed: source.feed } : { allowed: [INCOMPLETE_SNAPSHOT] }),
    },
  );
  const lines = outcome.stdout.toString().split("\n");
  const saved = lines.map((line) => summary.safeParse(parseJson(line)).data).find(Boolean);
  if (!saved) throw restic.failure(outcome);
  const result = { snapshotId: saved.snapshot_id, addedBytes: saved.data_added };
  if (outcome.code === 0) return result;
  const warning = restic.failure(outcome).message;
  const tagged = await markIncomplete(restic, { id: saved.snapshot_id, tags }, { allowed: "any" });
  if (tagged.code !== 0) {
    // Tagging needs the repository to itself, but a further snapshot does not.
    const note = [
      "backup",
      "--stdin",
      `--host=${NOTE_TAG}`,
      tagOption(noteTags(saved.snapshot_id)),
    ];
    await restic.run(note, { feed: (write) => write(Buffer.from(warning)) });
    return { ...result, warning };
  }
  // An attempt of this operation that ended just after saving has most likely missed the same files.
  if (tags.includes("kind=files"))
    for (const attempt of (await findSnapshots(restic, [tags])).filter(isComplete))
      await markIncomplete(restic, attempt, { allowed: "any" });
  // Tagging a snapshot changes its ID.
  const { id = saved.snapshot_id } =
    (await findSnapshots(restic, [incompleteTags(tags)])).at(-1) ?? {};
  return { ...result, snapshotId: id, warning };
}

/** Applies the retention policy to the snapshots that have all the tags, and deletes unreferenced data. */
export async function forgetSnapshots(
  restic: Restic,
  { tags, keep }: { tags: readonly string[]; keep: Retention },
): Promise<JobResult> {
  await restic.shell(SKIP_LOW_PIDS);
  const hasPeriods = Object.keys(keep).some((period) => period !== "last");
  const isOfDumps = tags.includes("kind=dump");
  const isOfFiles = tags.includes("kind=files");
  const needsSeries = hasPeriods || isOfDumps || isOfFiles;
  const found = await findSnapshots(restic, needsSeries ? [[NOTE_TAG], tags] : [[NOTE_TAG]]);
  const notes = found.filter((it) => it.tags.includes(NOTE_TAG));
  for (const note of notes) {
    const snapshot = (await findSnapshots(restic, [["shoal"]])).find((it) => isNoteOn(note, it));
    if (snapshot) await markIncomplete(restic, snapshot);
    await restic.run(["forget", "--quiet", note.id]);
  }
  // Tagging takes a snapshot out of its series.
  const series = needsSeries && notes.length > 0 ? await findSnapshots(restic, [tags]) : found;
  // Snapshots that follow one from the future are a second apart, so a rule per period would keep only the latest.
  const latest = hasPeriods ? series.at(-1) : undefined;
  if (latest && latest.atMs > Date.now() + CLOCK_SKEW_MS_MAX)
    throw refusal(
      `the latest snapshots are dated in the future (${new Date(latest.atMs).toISOString()}): correct this node's clock, or remove them with "restic forget" and back up again`,
    );
  const policy = Object.entries(keep).map(([period, count]) => `--keep-${period}=${count}`);
  const selection = ["--group-by=", tagOption(tags), ...policy];
  const larger = isOfDumps ? await largerDumps(restic, series, tagOption(tags)) : [];
  if (larger.length > 0)
    return forgetExcept(restic, selection, "dump", () => ({ larger, unknown: [] }));
  const sizeOf = (id: string) => restoreSize(restic, id);
  if (isOfFiles && series.length > Math.max(1, keep.last ?? 0))
    return forgetExcept(restic, selection, "snapshot", (ids) => largerTrees(series, ids, sizeOf));
  await restic.run(["forget", "--quiet", "--prune", ...selection]);
  return {};
}

/** Returns the size of the snapshot's files. */
export async function restoreSize(restic: Restic, snapshotId: string): Promise<number> {
  const { stdout } = await restic.run(["--no-lock", "stats", "--json", snapshotId]);
  const stats = z.object({ total_size: z.number(), total_file_count: z.number() });
  const parsed = stats.safeParse(parseJson(stdout.toString().trim().split("\n").at(-1))).data;
  // A snapshot of volumes has at least two directories, which count as files.
  if (parsed?.total_file_count === 1 && parsed.total_size === 0) throw emptyDump(snapshotId);
  // restic only warns about an unknown snapshot, and counts nothing.
  if (parsed?.total_file_count) return parsed.total_size;
  throw new ClusterError(
    "not-found",
    `snapshot ${shortId(snapshotId)} is not in the repository that this node sees, or a backup has just expired it: see "shoal volume snapshots"`,
  );
}

/** Returns the size of the files in each of the directories that the snapshot has. `stats` cannot select any. */
export async function directorySizes(
  restic: Restic,
  snapshotId: string,
  directories: readonly string[],
): Promise<Map<string, number>> {
  const sizes = new Map<string, number>();
  const counted = new Set<string>();
  const consumeLine = (line: string) => {
    const { path, size = 0, inode } = listedFile.safeParse(parseJson(line)).data ?? {};
    const directory = directories.find((it) => `${path}/`.startsWith(`${it}/`));
    const key = `${directory} ${inode} ${size}`;
    if (directory === undefined || counted.has(key)) return true;
    if (inode && size >= LINKED_BYTES_MIN) counted.add(key);
    sizes.set(directory, (sizes.get(directory) ?? 0) + size);
    return true;
  };
  await restic.run(["--no-lock", "ls", "--json", "--recursive", snapshotId, ...directories], {
    consumeLine,
  });
  return sizes;
}

/** No backup saves an empty dump, and a load command may well accept one. */
export const emptyDump = (snapshotId: string) =>
  new ClusterError(
    "failed-precondition",
    `the dump in snapshot ${shortId(snapshotId)} is empty, as after a repair of the repository: choose another with --snapshot`,
  );
