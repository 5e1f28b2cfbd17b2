/** Notices writes to a copy after a move has sent it or a restore has saved it. Standalone containers ignore fences. */
import { lstat, readdir, realpath, rm, stat, utimes, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { unlessMissing } from "./mount-points.ts";
import { DISK_MARKERS, hasOtherDirectory } from "./volume-markers.ts";

export const LATE_WRITES_TEXT = "has been written to since its data was moved away";

/** Like the marker, the file is next to the volume's data. Only its time matters. */
const sentPathOf = (dir: string) => join(dirname(dir), "shoal-sent");

/** Call when the volume's tasks have stopped, before its files are read for the last time. */
export async function markSent(dir: string): Promise<void> {
  try {
    await writeFile(sentPathOf(dir), "", { flush: true });
  } catch (error) {
    // A full disk is a common reason for a move. A time needs no space.
    if (!(error instanceof Error && "code" in error && error.code === "ENOSPC")) throw error;
    await utimes(dirname(dir), new Date(), new Date());
  }
}

export async function hasLateWrites(dir: string, signal?: AbortSignal): Promise<boolean> {
  // Nothing of that directory was sent, and the managers learn of it only with the next report.
  if (await hasOtherDirectory({ Mountpoint: dir })) return true;
  const sent = await stat(sentPathOf(dir)).catch(unlessMissing);
  // The directory's time is that of its marker, unless a node of 0.3.0 has sent the copy.
  if (!sent && !(await DISK_MARKERS.read({ Mountpoint: dir }))) return false;
  const { mtimeMs: sentAtMs } = sent ?? (await lstat(dirname(dir)));
  return hasChanged(dir, (atMs) => atMs > sentAtMs, signal);
}

const savedPathOf = (dir: string) => join(dirname(dir), "shoal-saved");

/** Call before a restore saves the volume's content. */
export const markSaved = (dir: string) => writeFile(savedPathOf(dir), "");
/** Call before a restore changes the files itself. */
export const unmarkSaved = (dir: string) => rm(savedPathOf(dir), { force: true });

export async function hasUnsavedWrites(dir: string, signal: AbortSignal): Promise<boolean> {
  const { mtimeMs: savedAtMs } = (await stat(savedPathOf(dir)).catch(unlessMissing)) ?? {};
  if (savedAtMs === undefined) return false;
  // Saving again would not help against times from before the clock was set back.
  return hasChanged(dir, (atMs) => atMs > savedAtMs && atMs <= Date.now() + 1, signal);
}

async function hasChanged(dir: string, isNew: (atMs: number) => boolean, signal?: AbortSignal) {
  // The directory of a pooled volume is a link.
  const real = await realpath(dir);
  // A program can set any modification time. After a copy of the whole disk, everything counts as changed.
  const isLate = async (at: Buffer, outerDev: number): Promise<boolean> => {
    signal?.throwIfAborted();
    const stats = await lstat(at);
    // The marker's witness changes the attributes of the top directory of each disk.
    if (isNew(stats.dev !== outerDev ? stats.mtimeMs : stats.ctimeMs)) return true;
    for (const name of stats.isDirectory() ? await readdir(at, { encoding: "buffer" }) : [])
      if (await isLate(Buffer.concat([at, Buffer.from("/"), name]), stats.dev)) return true;
    return false;
  };
  return isLate(Buffer.from(real), (await lstat(dirname(dir))).dev);
}
