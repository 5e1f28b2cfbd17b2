/** Notices writes to a copy after a move has sent it away. Standalone containers ignore stale marks. */
import { lstat, readdir, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";

export const LATE_WRITES_TEXT = "has been written to since its data was moved away";

/** Like the marker, the file is next to the volume's data. Only its time matters. */
const sentPathOf = (dir: string) => join(dirname(dir), "shoal-sent");

/** Call when the volume's tasks have stopped, before its files are read for the last time. */
export const markSent = (dir: string) => writeFile(sentPathOf(dir), "\n", { flush: true });

export async function hasLateWrites(dir: string, signal?: AbortSignal): Promise<boolean> {
  const path = sentPathOf(dir);
  if (!(await Bun.file(path).exists())) return false;
  const { mtimeMs: sentAtMs } = await lstat(path);
  // An application can set any modification time, and a copy of the whole disk renews every change time.
  const isLate = async (at: Buffer): Promise<boolean> => {
    signal?.throwIfAborted();
    const stats = await lstat(at);
    if (Math.min(stats.mtimeMs, stats.ctimeMs) > sentAtMs) return true;
    for (const name of stats.isDirectory() ? await readdir(at, { encoding: "buffer" }) : [])
      if (await isLate(Buffer.concat([at, Buffer.from("/"), name]))) return true;
    return false;
  };
  return isLate(Buffer.from(dir));
}
