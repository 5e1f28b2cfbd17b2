/** Deletes and snapshots pooled volumes, and deals with links that lead nowhere. See DESIGN.md. */
import { rename } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { POOL_ADVICE } from "../../../core/volumes/loss.ts";
import { forgetMarker } from "../engine/volume-markers.ts";
import { entriesOf, exists, POOL_FULL_TEXT, removeEntry, snapshot } from "./btrfs.ts";
import { isMounted, isNearlyFull } from "./pool.ts";
import {
  dropFormer,
  ensurePoolDirectory,
  groupDir,
  pooledAt,
  removeFileLink,
  removePooled,
} from "./pooled-volumes.ts";

/** No volume's name starts with a dot. */
const REMOVED_PREFIX = ".removed-";
/** The snapshots and directories that this process still needs. */
const inUse = new Set<string>();

/** Returns why the data directory `dir` leads nowhere, if it is a link into the pool that does. */
export async function danglingProblem(pool: string, dir: string): Promise<string | undefined> {
  const pooled = await pooledAt(pool, dir);
  if (!pooled) return undefined;
  const isThere = await isMounted(pool);
  if (isThere && (await exists(pooled.path))) return undefined;
  const state = isThere ? "no longer has it" : "is not mounted";
  return `volume ${basename(dirname(dir))} is in the node's pool, which ${state}: ${POOL_ADVICE}`;
}

export async function requireLinked(pool: string, dir: string): Promise<void> {
  const problem = await danglingProblem(pool, dir);
  if (problem !== undefined) throw refusal(problem);
}

/**
 * Gives each link that leads nowhere an empty directory without a marker. Its volume stays lost, but can be restored or
 * accepted. Returns their number.
 */
export async function emptyDanglingVolumes(pool: string, dirs: readonly string[]): Promise<number> {
  let count = 0;
  for (const dir of dirs) {
    const pooled = await pooledAt(pool, dir);
    if (!pooled || (await exists(pooled.path))) continue;
    await forgetMarker({ Mountpoint: dir });
    await ensurePoolDirectory(pool, pooled.group, pooled.name);
    count += 1;
  }
  return count;
}

/**
 * Deletes a volume with its files in the pool, if it has any. The engine deletes such a volume only while its link
 * dangles, so the files are set aside. They return if `removeInEngine` throws.
 */
export async function removePooledVolume(
  pool: string,
  dir: string,
  removeInEngine: () => Promise<void>,
): Promise<void> {
  const { path, name = "" } = (await pooledAt(pool, dir)) ?? {};
  if (path === undefined) return removeInEngine();
  if (!(await isMounted(pool))) await requireLinked(pool, dir);
  await dropFormer(pool, dir);
  if (!(await exists(path))) return removeInEngine();
  const aside = join(dirname(path), `${REMOVED_PREFIX}${crypto.randomUUID()}`);
  inUse.add(aside);
  await rename(path, aside);
  try {
    await removeInEngine();
  } catch (error) {
    await rename(aside, path);
    throw error;
  } finally {
    inUse.delete(aside);
  }
  await removeFileLink(join(dirname(path), name));
  await removePooled(aside);
}

/**
 * Calls `read` with the path of each pooled directory among `dirs` in a read-only snapshot. Those of one subvolume are
 * from the same instant.
 */
export async function withSnapshots<T>(
  pool: string,
  dirs: readonly string[],
  read: (paths: (string | undefined)[]) => Promise<T>,
): Promise<T> {
  const snapshots = new Map<string, string>();
  try {
    const paths: (string | undefined)[] = [];
    for (const dir of dirs) {
      const pooled = await pooledAt(pool, dir);
      if (pooled && !snapshots.has(pooled.group)) {
        await requireLinked(pool, dir);
        if (await isNearlyFull(pool)) throw refusal(`cannot take a snapshot: ${POOL_FULL_TEXT}`);
        const to = join(pool, "backup", crypto.randomUUID());
        snapshots.set(pooled.group, to);
        inUse.add(to);
        await snapshot(groupDir(pool, pooled.group), to, "ro");
      }
      paths.push(pooled && join(snapshots.get(pooled.group) ?? "", basename(pooled.path)));
    }
    return await read(paths);
  } finally {
    for (const path of snapshots.values()) inUse.delete(path);
    // The backup's own result matters more, and the next one tries again.
    if (snapshots.size > 0) await removeSnapshots(pool).catch(() => {});
  }
}

async function removeSnapshots(pool: string): Promise<void> {
  for (const name of await entriesOf(join(pool, "backup")))
    if (!inUse.has(join(pool, "backup", name))) await removeEntry(join(pool, "backup", name));
}

/** Deletes what a crash has left of backups and deletions. */
export async function removeLeftovers(pool: string): Promise<void> {
  await removeSnapshots(pool);
  for (const group of await entriesOf(groupDir(pool, "")))
    for (const name of await entriesOf(groupDir(pool, group))) {
      const path = join(groupDir(pool, group), name);
      if (name.startsWith(REMOVED_PREFIX) && !inUse.has(path)) await removePooled(path);
    }
}
