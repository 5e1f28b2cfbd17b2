/** Creates and enlarges the pool. See DESIGN.md. */
import { link, mkdir, open, realpath, rm, rmdir, stat, statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { reasonOf, refusal } from "../../../core/errors.ts";
import { sizeText } from "../../../core/text.ts";
import { unlessMissing } from "../engine/mount-points.ts";
import { DEFAULT_DATA_DIR } from "../host/default-paths.ts";
import { claimDevice, deviceBytes, eraseFormat, requireBlank } from "./blank-device.ts";
import { exists, runTool } from "./btrfs.ts";
import {
  loopsOf,
  mountPool,
  POOL_LABEL,
  poolIdAt,
  type PoolRecord,
  readRecord,
  requireKernelSupport,
  writeRecord,
} from "./mount.ts";
import { isMounted, requirePool } from "./pool.ts";

const MIB = 2 ** 20;
const POOL_BYTES_MIN = 512 * MIB;
/** What a file leaves free on its disk: a tenth, within these limits. */
const [ROOM_BYTES_MIN, ROOM_BYTES_MAX] = [1_024 * MIB, 10_240 * MIB];
/** Source: statfs(2). */
const TMPFS = 0x01021994;

export type PoolRequest = {
  sizeBytes?: number;
  file?: string;
  device?: string;
  /** Gives up a pool that cannot be mounted. */
  shouldReplace?: boolean;
};

const wholeSize = (sizeBytes: number) => Math.ceil(sizeBytes / MIB) * MIB;

function requireSize(sizeBytes: number): void {
  if (sizeBytes >= POOL_BYTES_MIN) return;
  throw refusal(`${sizeText(sizeBytes)} is too small: use at least ${sizeText(POOL_BYTES_MIN)}`);
}

async function requireRoom(dir: string, bytes: number): Promise<void> {
  const { bavail, blocks, bsize, type } = await statfs(dir);
  if (type === TMPFS) throw refusal(`${dir} is in memory: choose a file on a disk`);
  const keptBytes = Math.min(ROOM_BYTES_MAX, Math.max(ROOM_BYTES_MIN, (blocks * bsize) / 10));
  if (bytes <= bavail * bsize - keptBytes) return;
  throw refusal(
    `the disk of ${dir} has ${sizeText(bavail * bsize)} free and must keep ${sizeText(keptBytes)}, so ${sizeText(bytes)} do not fit: choose a smaller size, or free some space`,
  );
}

/** A second copy of the metadata would cost 70% more writes (DESIGN.md). */
const format = (path: string, uuid: string) =>
  runTool(["mkfs.btrfs", "-q", "--nodiscard", "-m", "single", "-L", POOL_LABEL, "-U", uuid, path]);

type Undo = (() => Promise<unknown>)[];

async function prepareFile(pool: string, path: string, sizeBytes: number, undo: Undo) {
  if (await exists(path)) {
    const found = (await stat(path)).isFile() ? await poolIdAt(path) : undefined;
    if (found === undefined) throw refusal(`${path} exists already: choose a new file`);
    const [loop] = await loopsOf(path);
    if (loop !== undefined) throw refusal(`${path} is in use by ${loop}: choose a new file`);
    return found;
  }
  requireSize(sizeBytes);
  const dir = await realpath(dirname(path)).catch(unlessMissing);
  if (dir === undefined) throw refusal(`the directory ${dirname(path)} does not exist: create it`);
  const reserved = [pool, DEFAULT_DATA_DIR].find((it) => `${dir}/`.startsWith(`${it}/`));
  if (reserved) throw refusal(`shoal manages ${reserved}: choose a file in another directory`);
  // After a crash, `path` is either absent or a complete pool.
  const temporary = `${path}.shoal-new`;
  await rm(temporary, { force: true });
  await requireRoom(dir, sizeBytes);
  const uuid = crypto.randomUUID();
  try {
    await using file = await open(temporary, "wx", 0o600);
    await runTool(["fallocate", `--length=${sizeBytes}`, temporary]);
    await format(temporary, uuid);
    await file.sync();
    await link(temporary, path);
    undo.push(() => rm(path));
  } finally {
    await rm(temporary, { force: true });
  }
  await using directory = await open(dir, "r");
  await directory.sync();
  return uuid;
}

async function prepareDevice(path: string, undo: Undo, onProgress: (text: string) => void) {
  if (!(await stat(path).catch(unlessMissing))?.isBlockDevice())
    throw refusal(`${path} is not a block device: see "lsblk" on that host`);
  {
    await using handle = await claimDevice(path);
    const found = await poolIdAt(path);
    if (found !== undefined) return found;
    requireSize(await deviceBytes(path));
    await requireBlank(path, handle, onProgress);
  }
  const uuid = crypto.randomUUID();
  undo.push(async () => (await poolIdAt(path)) === uuid && eraseFormat(path));
  await format(path, uuid);
  return uuid;
}

/** Returns false if the recorded pool is to be replaced. */
async function keepsRecorded(pool: string, record: PoolRecord, path: string, request: PoolRequest) {
  const problem = await mountPool(pool, record).then(() => undefined, reasonOf);
  if (problem !== undefined && request.shouldReplace) return false;
  if (problem !== undefined)
    throw refusal(
      `it has a pool that cannot be mounted (${problem}): bring that back, or give up its data with --replace`,
    );
  const isSame = path === record.path || (await poolIdAt(path)) === record.uuid;
  if (!isSame) throw refusal(`it has a pool already, on ${record.path}`);
  if (record.isFile && (await stat(record.path)).size < (request.sizeBytes ?? 0))
    throw refusal('it has a smaller pool already: enlarge that with "shoal pool grow"');
  return true;
}

/** Creates and mounts the pool. A file or device that holds a pool already is used as it is. */
export async function createPool(
  pool: string,
  request: PoolRequest,
  onProgress: (text: string) => void = () => {},
): Promise<void> {
  const { device, file, sizeBytes = 0 } = request;
  const home = dirname(pool);
  const path = device ?? file ?? join(home, "pool.img");
  const recorded = await readRecord(pool);
  if (recorded && (await keepsRecorded(pool, recorded, path, request))) return;
  await requireKernelSupport();
  for (const program of ["btrfs", "mkfs.btrfs"]) await runTool([program, "--version"]);
  if (await isMounted(pool)) throw refusal(`another file system is at ${pool}: unmount it`);
  const undo: Undo = [];
  try {
    if (await mkdir(home, { recursive: true, mode: 0o700 })) undo.push(() => rmdir(home));
    const uuid = await (device === undefined
      ? prepareFile(pool, path, wholeSize(sizeBytes), undo)
      : prepareDevice(path, undo, onProgress));
    if (!(await exists(pool)))
      undo.push(
        () => rmdir(pool),
        () => rm(join(pool, "live")),
      );
    const record = { uuid, path, isFile: device === undefined };
    await mountPool(pool, record);
    undo.push(() => runTool(["umount", pool]));
    await writeRecord(pool, record);
  } catch (error) {
    for (const step of undo.toReversed()) await step().catch(() => {});
    throw error;
  }
}

/** Enlarges the pool's file to `sizeBytes`, and its file system to the whole file or device. */
export async function growPool(pool: string, sizeBytes: number | undefined): Promise<void> {
  const record = await readRecord(pool);
  if (!record) throw refusal('it has no pool: see "shoal pool create"');
  await requirePool(pool);
  const { path, isFile } = record;
  if (!isFile && sizeBytes !== undefined)
    throw refusal(`its pool fills the device ${path}: enlarge that, and omit --size`);
  if (isFile) {
    if (sizeBytes === undefined) throw refusal(`its pool is the file ${path}: add --size`);
    const { size } = await stat(path);
    const wanted = wholeSize(sizeBytes);
    if (wanted < size) throw refusal(`its pool has ${sizeText(size)} already, and cannot shrink`);
    if (wanted > size) await requireRoom(dirname(path), wanted - size);
    await runTool(["fallocate", `--length=${wanted}`, path]);
    // The file system must not get ahead of the file's size on the disk.
    await runTool(["sync", path]);
    for (const loop of await loopsOf(path)) await runTool(["losetup", "--set-capacity", loop]);
  }
  await runTool(["btrfs", "filesystem", "resize", "max", pool]);
}
