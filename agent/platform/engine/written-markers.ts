/**
 * Remembers the last marker of each volume in the agent's own directory. A node that boots without managers then
 * recognizes a data disk that has gone back, although its tasks expect only the markers from their start.
 */
import { mkdir, readdir, readFile, rename, rm, stat, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import type { Marker } from "../../../core/objects/volume.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { volumeMarker } from "../../../net/rpc/marker-schema.ts";
import { DISK_MARKERS, type MarkerStore, type VolumeLocation } from "./volume-markers.ts";

/** The marker of a stateful task's volume is written twice a minute, so a much older one belongs to none. */
const KEEP_MS = 30 * 86_400_000;

const dirOf = (nodeDir: string) => join(nodeDir, "markers");
const pathOf = (nodeDir: string, { Mountpoint }: VolumeLocation) =>
  join(dirOf(nodeDir), basename(dirname(Mountpoint)));

export async function lastWrittenMarker(
  nodeDir: string,
  volume: VolumeLocation,
): Promise<Marker | undefined> {
  const text = await readFile(pathOf(nodeDir, volume), "utf8").catch(() => "");
  return volumeMarker.safeParse(parseJson(text)).data;
}

export function rememberedMarkers(nodeDir: string): MarkerStore {
  const dir = dirOf(nodeDir);
  let prunedAtMs = 0;
  const prune = async () => {
    prunedAtMs = Date.now();
    for (const name of await readdir(dir))
      if (prunedAtMs - (await stat(join(dir, name))).mtimeMs > KEEP_MS) await rm(join(dir, name));
  };
  return {
    read: (volume) => DISK_MARKERS.read(volume),
    lastWritten: (volume) => lastWrittenMarker(nodeDir, volume),
    write: async (volume, marker) => {
      await DISK_MARKERS.write(volume, marker);
      await mkdir(dir, { recursive: true, mode: 0o700 });
      // A power failure may undo the rename, since an earlier marker only proves less, but must not empty the file.
      // No volume's name starts with a dot.
      await writeFile(join(dir, ".tmp"), JSON.stringify(marker), { flush: true });
      await rename(join(dir, ".tmp"), pathOf(nodeDir, volume));
      if (Date.now() - prunedAtMs > KEEP_MS) await prune();
    },
  };
}
