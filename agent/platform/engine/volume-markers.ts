/**
 * Reads and writes the marker of a local volume (core/volumes/DESIGN.md). The engine keeps a volume's files in the
 * directory `_data`, and deletes its parent with it. The marker is in that parent, where no container sees it.
 */
import {
  lstat,
  open,
  readdir,
  readFile,
  realpath,
  rename,
  rm,
  stat,
  statfs,
} from "node:fs/promises";
import { dirname, join } from "node:path";
import { z } from "zod";
import { ClusterError, refusal } from "../../../core/errors.ts";
import { isBindOption } from "../../../core/objects/local-data.ts";
import {
  type BoundDirectory,
  DIRECTORY_PARENTS_MAX,
  type Marker,
  type MarkerRef,
} from "../../../core/objects/volume.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { lossOf, refOf } from "../../../core/volumes/loss.ts";
import { volumeMarker } from "../../../net/rpc/marker-schema.ts";
import { commandRunner, errorSummary } from "../../../net/mesh/backends/backend.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { asWitnessed, writeWitness } from "./disk-witness.ts";
import { isEmptied, noteArrival, noteHandOver, recountFiles } from "./database-volumes.ts";
import {
  hasMountedFiles,
  hasInnerMounts,
  hasOtherDisks,
  HIDING,
  hidesFiles,
  INNER_DISKS_MAX,
  isMountedInContainer,
  mountsIn,
  mountsOf,
  unlessMissing,
} from "./mount-points.ts";

const FILE_NAME = "shoal-marker.json";
const TAG_FILE_NAME = "shoal-restore";
const FILLED_FILE_NAME = "shoal-filled";
const stored = z.object({
  marker: volumeMarker,
  dir: z.string().optional(),
  parent: z.string().optional(),
  witness: z.string().optional(),
  inner: z.array(z.string()).optional(),
  /** The witness of each local disk inside the volume, by its path there. */
  innerWitnesses: z.record(z.string(), z.string()).optional(),
  isErasable: z.boolean().optional(),
  /** The marker of the directory that this one has replaced, whose disk may come back. */
  former: z
    .object({ marker: volumeMarker, dir: z.string(), witness: z.string().optional() })
    .optional(),
});

/** The fields of the engine's description of a volume that locate its files. */
export type VolumeLocation = {
  Mountpoint: string;
  Options?: Record<string, string> | null | undefined;
};

/** Engines before version 23 do not label anonymous volumes, but all give them such names. */
export const isAnonymousVolume = (name: string) => /^[0-9a-f]{64}$/.test(name);

/** `use` means that a container has mounted or unmounted the volume. */
export type VolumeEvent = { name: string; action: "create" | "delete" | "use" };

export type MarkerStore = {
  /** Returns undefined if the volume has no valid marker. */
  read(volume: VolumeLocation): Promise<Marker | undefined>;
  write(volume: VolumeLocation, marker: Marker): Promise<void>;
  /** Returns the marker that the agent remembers writing, even if the volume's disk no longer has it. */
  lastWritten?(volume: VolumeLocation): Promise<Marker | undefined>;
};

/** Returns the directory with the data, or undefined for a block device, which is mounted only while it is in use. */
export function dataPathOf({ Mountpoint, Options }: VolumeLocation): string | undefined {
  const device = Options?.["device"];
  return device === undefined ? Mountpoint : isBindOption(Options?.["o"]) ? device : undefined;
}

/** With `rbind`, the user has asked for the mounts below the `device`. */
export const wantsLaterMounts = ({ Options }: VolumeLocation) =>
  /(^|,)(rbind|r?shared|r?slave)(,|$)/.test(Options?.["o"] ?? "");

/** Returns the options with which to create a volume. Unlike `pinVolumes`, they also work while the agent is down. */
export function withPrivateBind(options: Record<string, string>): Record<string, string> {
  const flags = options["o"]?.split(",") ?? [];
  const isChosen = flags.some((it) => /^(r?(private|shared|slave|unbindable)|ro)$/.test(it));
  return flags.includes("bind") && !isChosen
    ? { ...options, o: `${options["o"]},private` }
    : options;
}

/** The engine keeps a `device` mounted while a container uses it, even if another disk is at that path by now. */
async function usedPathOf(volume: VolumeLocation): Promise<string | undefined> {
  const path = dataPathOf(volume);
  if (path === undefined || path === volume.Mountpoint) return path;
  return (await mountsIn(volume.Mountpoint)).includes("") ? volume.Mountpoint : path;
}

/** The types of FUSE, CIFS, SMB2, 9p and overlayfs, whose inode numbers can change at any time. Source: statfs(2). */
const UNSTABLE_TYPES = new Set([0x65735546, 0xff534d42, 0xfe534d42, 0x01021997, 0x794c7630]);

const EXT4 = 0xef53;
const TMPFS = 0x01021994;
/** The types of ext2 to ext4, XFS, Btrfs, ZFS, F2FS and tmpfs. Source: statfs(2), OpenZFS. */
const LOCAL_TYPES = new Set([EXT4, 0x58465342, 0x9123683e, 0x2fc12fc1, 0xf2f52010, TMPFS]);

export const isOnLocalDisk = async (path: string) =>
  LOCAL_TYPES.has((await statfs(path)).type >>> 0);

/** Tells a directory from the mount point below it. Device numbers can change with each boot. */
async function directoryId(path: string | undefined): Promise<string | undefined> {
  if (path === undefined) return undefined;
  const found = await Promise.all([statfs(path), stat(path)]).catch(unlessMissing);
  if (!found) return "";
  const [{ type }, { ino, birthtimeMs }] = found;
  return UNSTABLE_TYPES.has(type >>> 0) ? `${type}` : `${type}/${ino}/${Math.floor(birthtimeMs)}`;
}

/** The link of a pooled volume dangles while its pool is not mounted. */
const isDangling = async (path: string) =>
  (await lstat(path).catch(unlessMissing))?.isSymbolicLink() === true &&
  !(await stat(path).catch(unlessMissing));

/** Returns what `read` finds in the directory that the volume's containers see. */
async function inUsedDirectory<T>(
  volume: VolumeLocation,
  read: (path: string | undefined) => Promise<T>,
): Promise<T> {
  const path = await usedPathOf(volume);
  const found = await read(path);
  // The last container may have stopped meanwhile.
  const later = await usedPathOf(volume);
  return later === path ? found : read(later);
}

/** The exit code of blkid(8) for a device that is missing or has no file system. */
const NOT_IDENTIFIED = 2;
/** No task can start meanwhile, so the volume is missing, and does not hold other data. */
export class AbsentDevice extends ClusterError {
  constructor(device: string) {
    super(
      "failed-precondition",
      `${device} is missing or has no file system: attach the disk, or declare a volume of another name with its present path`,
    );
  }
}

/** A block device's name can lead to another disk after a boot. */
async function fileSystemId({ Options }: VolumeLocation): Promise<string | undefined> {
  const { device, type = "", o } = Options ?? {};
  // The path may also be a link elsewhere.
  const isBlock = /^(ext[234]|xfs|btrfs|f2fs)$/.test(type) && !isBindOption(o);
  if (!device?.startsWith(isBlock ? "/" : "/dev/")) return undefined;
  const result = await commandRunner()(["blkid", "-p", "-s", "UUID", "-o", "value", device]);
  if (result.code === NOT_IDENTIFIED) throw new AbsentDevice(device);
  if (result.code !== 0)
    throw refusal(`Cannot identify the file system on ${device}: ${errorSummary(result)}`);
  return result.stdout.trim();
}

/** Reports whether the data is on a local file system other than the marker's. */
async function hasOwnDisk(path: string, parent: string): Promise<boolean> {
  const found = await Promise.all([statfs(path), stat(path), stat(parent)]).catch(unlessMissing);
  const type = (found?.[0].type ?? 0) >>> 0;
  return LOCAL_TYPES.has(type) && type !== TMPFS && found?.[1].dev !== found?.[2].dev;
}

/**
 * Identifies the directory that a volume's containers see. For a block device, one of them must be running. An image
 * of the disk has the same directory, so `tag` is first written beside it, and the last tag is part of the result.
 */
export async function taggedDirectoryId(volume: VolumeLocation, tag?: string): Promise<string> {
  const parent = dirname(volume.Mountpoint);
  if (tag !== undefined) await writeDurably(parent, TAG_FILE_NAME, tag);
  const found = await readFile(join(parent, TAG_FILE_NAME), "utf8").catch(unlessMissing);
  const used = (await usedPathOf(volume)) ?? volume.Mountpoint;
  // Running containers keep a disk that has been unmounted, but the next one gets what is at its path.
  const ids = [used, dataPathOf(volume) ?? used].map(async (path) => {
    const id = (await directoryId(path)) ?? "";
    return `${id}${await diskSuffix(id, path)}`;
  });
  return [...(await Promise.all(ids)), found].join(" ");
}

/** A file that was reported and then lost in a power failure would look like another disk. */
export async function writeDurably(parent: string, name: string, text: string): Promise<void> {
  const path = join(parent, name);
  await using file = await open(`${path}.tmp`, "w", 0o600);
  await file.writeFile(text);
  await file.sync();
  await rename(`${path}.tmp`, path);
  await using directory = await open(parent, "r");
  await directory.sync();
}

/** The root directories of ext4 file systems that were made in the same second differ only in the file system's ID. */
async function diskSuffix(id: string, path: string): Promise<string> {
  if (!id.startsWith(`${EXT4}/2/`)) return "";
  const result = await commandRunner()(["stat", "--file-system", "--format=%i", path]);
  if (result.code !== 0)
    throw refusal(`Cannot read the ID of the file system at ${path}: ${errorSummary(result)}`);
  return result.stdout;
}

/** Identifies a directory on a disk. Files are often replaced, and a tmpfs is new after each boot. */
export async function lastingDirectoryId(path: string): Promise<string | undefined> {
  const id = (await stat(path).catch(unlessMissing))?.isDirectory() && (await directoryId(path));
  return id && !id.startsWith(`${TMPFS}/`) ? `${id}${await diskSuffix(id, path)}` : undefined;
}

/** The volumes and layers of an engine, and snapshots. */
const PASSING_MOUNTS =
  /\/volumes\/[^/]+\/_data$|\/[\da-f]{64}(-init|\/rootfs)?$|\/(\.zfs|\.snapshots?)\//;

/** Returns the disks that are mounted inside a directory. */
export async function innerDisks(dir: string | undefined) {
  const paths = dir === undefined ? [] : await mountsIn(dir);
  const disks: { at: string; ids: string[] }[] = [];
  const lasting = paths.filter((it) => it !== "" && !PASSING_MOUNTS.test(`${dir}${it}`));
  for (const at of new Set(lasting)) {
    const id = disks.length < INNER_DISKS_MAX && (await lastingDirectoryId(`${dir}${at}`));
    if (!id || !id.includes("/")) continue;
    const prefixes = (await hidesFiles(`${dir}${at}`)) ? ["", HIDING] : [""];
    disks.push({ at, ids: prefixes.map((it) => `${it}${at} ${id}`) });
  }
  return disks;
}

/** Returns the directory whose inner mounts the volume's next container gets. */
const treeOf = (volume: VolumeLocation) =>
  volume.Options?.["device"] === undefined || volume.Options["o"]?.includes("rbind")
    ? dataPathOf(volume)
    : undefined;

/** Returns the marker as of the disks inside the volume, or undefined if they are not the recorded ones. */
async function asOfInnerDisks(volume: VolumeLocation, file: z.infer<typeof stored>) {
  const dir = treeOf(volume);
  if (dir === undefined || !(file.inner ?? (await hasInnerMounts(dir)))) return file.marker;
  if (
    hasOtherDisks(
      file,
      (await innerDisks(dir)).flatMap((it) => it.ids),
    )
  )
    return undefined;
  return Object.entries(file.innerWitnesses ?? {}).reduce<Marker | undefined>(
    (marker, [at, name]) => marker && asWitnessed(`${dir}${at}`, name, marker),
    file.marker,
  );
}

/** Identifies the host directory that a volume mounts, if it exists. */
export async function boundDirectory(volume: VolumeLocation): Promise<BoundDirectory | undefined> {
  const path = dataPathOf(volume);
  if (path === undefined || path === volume.Mountpoint) return undefined;
  const real = await realpath(path).catch(unlessMissing);
  if (real === undefined) return undefined;
  const chain: string[] = [];
  let inode: string | undefined;
  for (let at = real; at !== "/" && chain.length <= DIRECTORY_PARENTS_MAX; at = dirname(at)) {
    const id = (await directoryId(at)) ?? "";
    if (at === real) inode = id.split("/")[1];
    // Without stable inode numbers, the path has to do.
    chain.push(
      Bun.hash(id.includes("/") ? `${id}${await diskSuffix(id, at)}` : `${id}:${at}`).toString(36),
    );
  }
  const [id = "/", ...parents] = chain;
  return { path, id, parents, isLocal: await isOnLocalDisk(real), ...(inode && { inode }) };
}

/** Like `boundDirectory`, but running containers keep the directory that a share has been mounted over since. */
export async function usedDirectory(volume: VolumeLocation): Promise<BoundDirectory | undefined> {
  const bound = await boundDirectory(volume);
  if (!bound) return undefined;
  const used = await inUsedDirectory(volume, async (device = bound.path) => {
    if ((await directoryId(device)) === (await directoryId(bound.path))) return bound;
    const found = await boundDirectory({ Mountpoint: "", Options: { o: "bind", device } });
    return found && { ...found, path: bound.path, parents: [] };
  });
  return used ?? bound;
}

async function readStored(parent: string) {
  const text = await readFile(join(parent, FILE_NAME), "utf8").catch(unlessMissing);
  return stored.safeParse(parseJson(text ?? "")).data;
}

/** Reports whether the files that the last read has found are gone. An application may empty its own volume. */
async function isErased(dir: string): Promise<boolean> {
  const sign = Bun.file(join(dirname(dir), FILLED_FILE_NAME));
  const [hadFiles, hasFiles] = await Promise.all([sign.exists(), hasMountedFiles(dir)]);
  if (hasFiles === undefined || hasFiles === hadFiles) return false;
  // A full disk must not make the marker unreadable.
  if (hasFiles) await sign.write("").catch(() => {});
  else if (await isMountedInContainer(dir)) await sign.delete().catch(unlessMissing);
  else return true;
  return false;
}

/** Reports whether any process has mounted the data directory with this ID. */
async function isStillMounted(id: string): Promise<boolean> {
  for (const pid of (await readdir("/proc")).filter((it) => /^\d+$/.test(it)))
    for (const { root, path } of await mountsOf(pid).catch(() => [])) {
      const found =
        /\/_data(\/\/deleted)?$/.test(root) &&
        (await directoryId(`/proc/${pid}/root${path}`).catch(() => ""));
      if (found === id && id.includes("/")) return true;
    }
  return false;
}

export const DISK_MARKERS: MarkerStore = {
  read: async (volume) => {
    const parent = dirname(volume.Mountpoint);
    const file = await readStored(parent);
    if (!file) return undefined;
    const [{ dir, witness }, marker] = [file, await asOfInnerDisks(volume, file)];
    if (!marker) return undefined;
    const isPlain = dataPathOf(volume) === volume.Mountpoint;
    return inUsedDirectory(volume, async (path) => {
      const { former } = file;
      if (path === undefined) {
        const id = await fileSystemId(volume);
        return id === dir ? marker : id === former?.dir ? former?.marker : undefined;
      }
      if (await isDangling(path)) return undefined;
      if (dir === (await directoryId(path))) {
        const found = witness === undefined ? marker : asWitnessed(path, witness, marker);
        if (found !== file.marker) return found;
        // A `device` is at the mount point only while a container uses it.
        const isGone =
          (file.isErasable && (await isErased(path))) ||
          (isPlain &&
            !found.isIncomplete &&
            (await isEmptied(volume.Mountpoint, found.isStale === true)));
        if (!isGone) return found;
        // Otherwise the marker would count again once something has written to the disk.
        await rm(join(parent, FILE_NAME), { force: true });
        return undefined;
      }
      if (former && former.dir === (await directoryId(path)))
        return former.witness ? asWitnessed(path, former.witness, former.marker) : former.marker;
      // Unless the marker was copied along with the data, the data has a disk of its own, which is not mounted.
      if (isPlain && file.parent !== (await directoryId(parent))) {
        if (dir === undefined || !(await isStillMounted(dir))) return marker;
        // A container keeps writing to the original, and the copy must not count once that has stopped.
        await rm(join(parent, FILE_NAME), { force: true });
        return undefined;
      }
      // `replaceDataDirectory` may have run since the file was read.
      const later = await readStored(parent);
      return later && later.dir !== dir ? DISK_MARKERS.read(volume) : undefined;
    });
  },
  write: writeMarker,
};

/** `isMoved` means that the caller has replaced the data directory on purpose. */
export async function writeMarker(
  volume: VolumeLocation,
  marker: Marker,
  isMoved = false,
): Promise<void> {
  const parent = dirname(volume.Mountpoint);
  const identity = await inUsedDirectory(volume, async (path) => {
    if (path === undefined) return { dir: await fileSystemId(volume) };
    if (await isDangling(path)) throw refusal(`The link ${path} leads nowhere`);
    const dir = await directoryId(path);
    if (!(await hasOwnDisk(path, parent))) return { dir };
    return { dir, witness: await writeWitness(path, volume.Mountpoint, marker) };
  });
  // The engine deletes no files of a `device`, and an operation may empty an incomplete copy.
  const isPlain = dataPathOf(volume) === volume.Mountpoint && !marker.isIncomplete;
  const isErasable = isPlain && (await mountsIn(volume.Mountpoint)).length > 0;
  const content = {
    marker,
    ...identity,
    parent: await directoryId(parent),
    ...(isErasable && { isErasable }),
  };
  // A marker is written just after a task has stopped, which is when users unmount its disk.
  const last = await readStored(parent);
  const disks = await innerDisks(treeOf(volume));
  const ids = disks.flatMap((it) => it.ids);
  if (
    !isMoved &&
    last?.marker.copy === marker.copy &&
    last.parent === content.parent &&
    (last.dir !== content.dir || hasOtherDisks(last, ids))
  )
    throw refusal(`The disk of ${volume.Mountpoint} was mounted or unmounted meanwhile`);
  // The marker of other data, or of a restored copy, starts from what is there.
  if (!last?.isErasable || last.marker.copy !== marker.copy)
    await rm(join(parent, FILLED_FILE_NAME), { force: true });
  const hasWriters = marker.users.some((it) => !it.isReader);
  if (isPlain && last?.marker.copy !== marker.copy) await recountFiles(volume.Mountpoint);
  if (isPlain && last?.marker.isStale && !marker.isStale)
    await noteHandOver(volume.Mountpoint, hasWriters);
  const innerWitnesses: Record<string, string> = {};
  for (const { at } of disks) {
    const path = `${treeOf(volume)}${at}`;
    const name =
      (await hasOwnDisk(path, parent)) && (await writeWitness(path, volume.Mountpoint, marker));
    if (name) innerWitnesses[at] = name;
  }
  const inner = disks.length > 0 && { inner: ids, innerWitnesses };
  const former = isMoved ? undefined : formerOf(last, content.dir);
  await writeDurably(parent, FILE_NAME, JSON.stringify({ ...content, ...inner, former }));
}

/** Without stable inode numbers, an ID does not tell one directory from the next at that path. */
function formerOf(last: z.infer<typeof stored> | undefined, next: string | undefined) {
  if (!last?.dir || /^\d+$/.test(last.dir) || last.dir === next) return last?.former;
  return { marker: last.marker, dir: last.dir, witness: last.witness };
}

/** Reports whether the volume's marker is that of another directory or a later state, because its disk has changed. */
export async function hasOtherDirectory(volume: VolumeLocation): Promise<boolean> {
  const { marker } = (await readStored(dirname(volume.Mountpoint))) ?? {};
  return (
    marker !== undefined &&
    lossOf(refOf(marker), { marker: await DISK_MARKERS.read(volume) }) !== undefined
  );
}

const inTurn = oneAtATimeByKey();

/** Writes what `change` returns, if anything, and returns it. Changes of one volume's marker run in turn. */
export function changeMarker<Next extends Marker | undefined>(
  store: MarkerStore,
  volume: VolumeLocation,
  change: (found: Marker | undefined) => Next,
): Promise<Next> {
  return inTurn(volume.Mountpoint, async () => {
    const next = change(await store.read(volume));
    if (next) await store.write(volume, next);
    return next;
  });
}

/** Call before an empty directory takes the place of one that is lost. */
export const forgetMarker = ({ Mountpoint }: VolumeLocation) =>
  inTurn(Mountpoint, () => writeDurably(dirname(Mountpoint), FILE_NAME, "{}"));

/** Keeps a plain volume's marker valid, even across a crash, while `replace` puts the same files in a new directory. */
export function replaceDataDirectory(volume: VolumeLocation, replace: () => Promise<void>) {
  return inTurn(volume.Mountpoint, async () => {
    const marker = await DISK_MARKERS.read(volume);
    if (!marker) return replace();
    // A file that names no directory counts as copied along with the data.
    await writeDurably(dirname(volume.Mountpoint), FILE_NAME, JSON.stringify({ marker }));
    try {
      await replace();
    } finally {
      await writeMarker(volume, marker, true);
    }
  });
}

/** Advances the marker of a volume that an operation has just filled, so that no earlier state of its disk passes. */
export async function stampVolume(
  volume: VolumeLocation,
  store = DISK_MARKERS,
  id: string = crypto.randomUUID(),
): Promise<MarkerRef> {
  const first: Marker = {
    copy: id,
    generation: 1,
    data: { id, epoch: 0 },
    isStale: true,
    users: [],
    version: 0,
  };
  const next = (found?: Marker) => {
    if (!found) return first;
    const { isIncomplete: _isIncomplete, ...complete } = found;
    return { ...complete, generation: found.generation + 1 };
  };
  // The operation ends before the managers have made the marker current.
  if (store === DISK_MARKERS && dataPathOf(volume) === volume.Mountpoint)
    await noteArrival(volume.Mountpoint);
  return refOf(await changeMarker(store, volume, next));
}

/** Marks a volume before a restore or move overwrites it, because the managers may be lost before they get to that. */
export const asOverwritten = (found: Marker | undefined): Marker | undefined =>
  found && !found.isIncomplete
    ? { ...found, generation: found.generation + 1, isStale: true, isIncomplete: true }
    : undefined;

/** Makes the volume count as other data until a user decides. */
export const removeMarker = (Mountpoint: string) =>
  inTurn(Mountpoint, () => rm(join(dirname(Mountpoint), FILE_NAME), { force: true }));
