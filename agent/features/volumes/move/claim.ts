/** Keeps a move from overwriting a disk that is mounted or unmounted at the target's directory while it runs. */
import { readdir, readFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { refusal } from "../../../../core/errors.ts";
import { mountsIn, unlessMissing } from "../../../platform/engine/mount-points.ts";
import {
  DISK_MARKERS,
  hasOtherDirectory,
  lastingDirectoryId,
  writeDurably,
} from "../../../platform/engine/volume-markers.ts";

/** A new copy gets its marker only after the final pass. Until then, this file beside it names the directory. */
const FILE_NAME = "shoal-move";

/** @throws {ClusterError} if the directory has files that neither a marker nor an earlier pass accounts for. */
export async function claimDirectory(name: string, dir: string): Promise<void> {
  const volume = { Mountpoint: dir };
  const mounts = await mountsIn(dir);
  const id = JSON.stringify([await lastingDirectoryId(dir), ...mounts]);
  const claimed = await readFile(join(dirname(dir), FILE_NAME), "utf8").catch(unlessMissing);
  if (claimed === id) return;
  // A restore, or a move of version 0.3.0, leaves an incomplete copy with neither.
  const isKnown =
    (mounts.every((it) => it === "") && (await DISK_MARKERS.read(volume)) !== undefined) ||
    (claimed === undefined && mounts.length === 0 && !(await hasOtherDirectory(volume)));
  if (!isKnown && (await hasFiles(dir)))
    throw refusal(
      `volume ${name} now has other data, which a move never overwrites: a disk was mounted or unmounted at ${dir}, so undo that`,
    );
  await writeDurably(dirname(dir), FILE_NAME, id);
}

async function hasFiles(dir: string): Promise<boolean> {
  const [first, ...rest] = await readdir(dir);
  if (first !== "lost+found" || rest.length > 0) return first !== undefined;
  return hasFiles(join(dir, first));
}
