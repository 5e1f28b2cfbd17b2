/** Notices writes to a copy after a move has sent it away. Standalone containers ignore stale marks. */
import { lstat, readdir, utimes, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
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
  const path = sentPathOf(dir);
  const isSent = await Bun.file(path).exists();
  // The directory's time is that of its marker, unless a node of 0.3.0 has sent the copy.
  if (!isSent && !(await DISK_MARKERS.read({ Mountpoint: dir }))) return false;
  const { mtimeMs: sentAtMs } = await lstat(isSent ? path : dirname(dir));
  const hasOwnDisk = (await lstat(dir)).dev !== (await lstat(dirname(dir))).dev;
  // A program can set any modification time. After a copy of the whole disk, everything counts as changed.
  const isLate = async (at: Buffer, isWitness = false): Promise<boolean> => {
    signal?.throwIfAborted();
    const stats = await lstat(at);
    // The marker's witness changes the attributes of the directory itself.
    if ((isWitness ? stats.mtimeMs : stats.ctimeMs) > sentAtMs) return true;
    for (const name of stats.isDirectory() ? await readdir(at, { encoding: "buffer" }) : [])
      if (await isLate(Buffer.concat([at, Buffer.from("/"), name]))) return true;
    return false;
  };
  return isLate(Buffer.from(dir), hasOwnDisk);
}
