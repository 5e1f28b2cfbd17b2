/** Checks that a restore fits on the node's disks. */
import { refusal } from "../../../../core/errors.ts";
import { sizeText } from "../../../../core/text.ts";
import type { JobVolume } from "../../../../net/rpc/backup-schemas.ts";
import { directorySizes, restoreSize } from "./repository.ts";
import type { Restic } from "./restic.ts";
import { volumePath } from "./snapshot-tags.ts";

/** Prints a line for each directory: the name, the size and the free KiB of its file system, and its own KiB. */
const MEASURE = `for dir; do echo $(df -Pk "$dir" | awk 'END { print $1, $2, $4 }') $(du -sk "$dir" | awk '{ print $1 }'); done`;

type Disk = { paths: string[]; roomBytes: number; freeBytes: number };

/** Groups the directories by file system. Their present content counts as room, because a restore deletes it. */
async function measureDisks(restic: Restic, paths: string[]): Promise<Disk[]> {
  const lines = (await restic.shell(MEASURE, ...paths)).split("\n");
  const disks = new Map<string, Disk>();
  for (const [index, path] of paths.entries()) {
    const [name, size, freeKib = 0, usedKib = 0] = lines[index]?.split(" ") ?? [];
    // The datasets of a ZFS pool share its free space, of which a quota may show less.
    const pool = /^([^/:]+)\/[^:]*$/.exec(name ?? "")?.[1];
    const disk = disks.getOrInsert(pool ?? `${name} ${size}`, {
      paths: [],
      roomBytes: 0,
      freeBytes: 0,
    });
    const freeBytes = Math.max(disk.freeBytes, Number(freeKib) * 1024);
    disk.paths.push(path);
    disk.roomBytes += Number(usedKib) * 1024 + freeBytes - disk.freeBytes;
    disk.freeBytes = freeBytes;
  }
  return [...disks.values()];
}

const roomOf = (disks: Disk[]) => disks.reduce((sum, disk) => sum + disk.roomBytes, 0);

export const availableBytes = async (restic: Restic, paths: string[]) =>
  roomOf(await measureDisks(restic, paths));

export const tooLarge = (neededBytes: number, roomBytes: number, subject = "the snapshot") =>
  refusal(
    `${subject} needs ${sizeText(neededBytes)}, but the node has space for ${sizeText(roomBytes)}: free some space, or choose another node`,
  );

/** Each volume must be mounted at its `volumePath`. */
export async function requireSpace(
  restic: Restic,
  snapshotId: string,
  volumes: readonly Pick<JobVolume, "name" | "source">[],
): Promise<void> {
  const totalBytes = await restoreSize(restic, snapshotId);
  const disks = await measureDisks(
    restic,
    volumes.map(({ name }) => volumePath(name)),
  );
  if (disks.every(({ roomBytes }) => totalBytes <= roomBytes)) return;
  const sources = volumes.map(({ source }) => volumePath(source));
  const sizes = await directorySizes(restic, snapshotId, sources);
  // A dump does not say which volume its data will go to.
  if (sizes.size === 0 && totalBytes > roomOf(disks)) throw tooLarge(totalBytes, roomOf(disks));
  for (const { paths, roomBytes } of disks) {
    const own = volumes.filter(({ name }) => paths.includes(volumePath(name)));
    const listedBytes = own.reduce((sum, it) => sum + (sizes.get(volumePath(it.source)) ?? 0), 0);
    // The listing of an older restic counts a file once for each of its hard links.
    const neededBytes = Math.min(listedBytes, totalBytes);
    if (neededBytes > roomBytes)
      throw tooLarge(neededBytes, roomBytes, `the data of ${own.map((it) => it.name).join(", ")}`);
  }
}
