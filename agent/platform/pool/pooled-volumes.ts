/** Links the data directories of volumes into the pool. See core/standby/DESIGN.md for the layout. */
import { dlopen } from "bun:ffi";
import { lstat, mkdir, open, readlink, rm, symlink } from "node:fs/promises";
import { dirname, join } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { fileLinkBeside } from "../engine/file-link.ts";
import { unlessMissing } from "../engine/mount-points.ts";
import { replaceDataDirectory } from "../engine/volume-markers.ts";
import { ensureSubvolume, entriesOf, removeEntry } from "./btrfs.ts";

/** Source: rename(2). */
const [AT_FDCWD, RENAME_EXCHANGE] = [-100, 2];

export const groupDir = (pool: string, group: string) => join(pool, "live", group);
/** What was at `_data` before the link: a directory, or a link into another subvolume. */
const formerOf = (dir: string) => join(dirname(dir), "_former");

/** Exists from the creation of a volume's first container until its start, if the volume belongs in the pool. */
export const newSignOf = (dir: string) => join(dirname(dir), "shoal-new");

/** Returns where in the pool the data directory `dir` leads, even if the pool is not mounted. */
export async function pooledAt(pool: string, dir: string) {
  if (!(await lstat(dir).catch(unlessMissing))?.isSymbolicLink()) return undefined;
  const path = await readlink(dir);
  const prefix = groupDir(pool, "/");
  const [group, name, rest] = path.startsWith(prefix) ? path.slice(prefix.length).split("/") : [];
  return group && name && rest === undefined ? { path, group, name } : undefined;
}

/** Returns the volume's directory in a subvolume, and creates both if necessary. */
export async function ensurePoolDirectory(pool: string, group: string, name: string) {
  await ensureSubvolume(groupDir(pool, group));
  const path = join(groupDir(pool, group), name);
  await mkdir(path, { recursive: true });
  return path;
}

/** Swaps two paths in one step, and syncs their directories. */
export async function exchange(a: string, b: string): Promise<void> {
  const renameat2 = { args: ["i32", "ptr", "i32", "ptr", "u32"], returns: "i32" } as const;
  const libc = dlopen("libc.so.6", { renameat2 });
  const [from, to] = [Buffer.from(`${a}\0`), Buffer.from(`${b}\0`)];
  const code = libc.symbols.renameat2(AT_FDCWD, from, AT_FDCWD, to, RENAME_EXCHANGE);
  libc.close();
  if (code !== 0) throw refusal(`cannot exchange ${a} and ${b}: is either a mount point?`);
  for (const parent of new Set([dirname(a), dirname(b)])) {
    await using directory = await open(parent, "r");
    await directory.sync();
  }
}

/**
 * Makes `dir` a link to `path`, which has the same files on its disk already. The volume keeps its marker, and its
 * former files stay until `dropFormer`. No container may have the volume mounted.
 */
export async function linkIntoPool(pool: string, dir: string, path: string): Promise<void> {
  await replaceDataDirectory({ Mountpoint: dir }, async () => {
    if ((await pooledAt(pool, dir))?.path === path) return;
    const former = formerOf(dir);
    // An interrupted call has left the new link there.
    if ((await pooledAt(pool, former))?.path === path) await rm(former);
    await dropFormer(pool, dir);
    await symlink(path, former);
    await exchange(former, dir);
  });
}

/** Deletes the files that a volume had before it was linked. */
export async function dropFormer(pool: string, dir: string): Promise<void> {
  const former = formerOf(dir);
  const pooled = await pooledAt(pool, former);
  if (pooled && pooled.path !== (await pooledAt(pool, dir))?.path) await removePooled(pooled.path);
  await rm(former, { recursive: true, force: true });
}

export const removeFileLink = (path: string) => rm(fileLinkBeside(path), { force: true });

/** Deletes a volume's directory in the pool, and its subvolume with the last one. */
export async function removePooled(path: string): Promise<void> {
  await rm(path, { recursive: true, force: true });
  await removeFileLink(path);
  if ((await entriesOf(dirname(path))).length === 0) await removeEntry(dirname(path));
}
