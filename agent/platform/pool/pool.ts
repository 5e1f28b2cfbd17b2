/** The location and the free space of this node's pool. See DESIGN.md. */
import { stat, statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { unlessMissing } from "../engine/mount-points.ts";
import { POOL_RECORD } from "../host/default-paths.ts";
import { entriesOf, removeAllBut, SUBVOLUME_INODE } from "./btrfs.ts";

/** The mount point. It is outside the agent's own directory, because the data outlives a membership. */
export const POOL_DIR = join(dirname(POOL_RECORD), "mnt");

/** Source: statfs(2). */
const BTRFS = 0x9123683e;
const RESERVE_BYTES_MIN = 64 * 2 ** 20;
const RESERVE_SHARE = 0.1;

/** Also tells the pool from an empty mount point on a root file system that is btrfs itself. */
export async function isMounted(pool: string): Promise<boolean> {
  const found = await Promise.all([statfs(pool), stat(pool), stat(dirname(pool))]).catch(
    unlessMissing,
  );
  if (!found) return false;
  const [{ type }, { ino, dev }, parent] = found;
  return type >>> 0 === BTRFS && ino === SUBVOLUME_INODE && dev !== parent.dev;
}

/** @throws {ClusterError} if the pool is not mounted. */
export async function requirePool(pool: string): Promise<void> {
  if (!(await isMounted(pool)))
    throw refusal(`its pool is not mounted at ${pool}: see "shoal pool ls"`);
}

/** Reports whether the rest of the pool is needed for the volumes that are in use. Snapshots never get that part. */
export async function isNearlyFull(pool: string): Promise<boolean> {
  const { bavail, blocks, bsize } = await statfs(pool);
  return bavail * bsize < Math.max(RESERVE_BYTES_MIN, RESERVE_SHARE * blocks * bsize);
}

/** Frees the space that the parents of the next passes hold. Those passes then send everything. */
export async function dropSentSnapshots(pool: string): Promise<void> {
  for (const id of await entriesOf(join(pool, "sent"))) await removeAllBut(join(pool, "sent", id));
}
