/** Remembers where the pool is stored, and mounts it. See DESIGN.md. */
import { mkdir, readFile, stat, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { z } from "zod";
import { reasonOf, refusal } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { unlessMissing } from "../engine/mount-points.ts";
import { writeDurably } from "../engine/volume-markers.ts";
import { POOL_RECORD } from "../host/default-paths.ts";
import { runTool } from "./btrfs.ts";
import { isMounted } from "./pool.ts";

export const POOL_LABEL = "shoal-pool";
const RECORD_NAME = basename(POOL_RECORD);
const recordSchema = z.object({ uuid: z.uuid(), path: z.string(), isFile: z.boolean() });
export type PoolRecord = z.output<typeof recordSchema>;

export async function readRecord(pool: string): Promise<PoolRecord | undefined> {
  const path = join(dirname(pool), RECORD_NAME);
  const text = await readFile(path, "utf8").catch(unlessMissing);
  if (text === undefined) return undefined;
  const record = recordSchema.safeParse(parseJson(text)).data;
  if (record) return record;
  throw refusal(`${path} is damaged: delete it, and repeat the "shoal pool create" command`);
}

export const writeRecord = (pool: string, record: PoolRecord) =>
  writeDurably(dirname(pool), RECORD_NAME, JSON.stringify(record));

/** Returns the UUID of the pool that the file or device holds, if it holds one. */
export async function poolIdAt(path: string): Promise<string | undefined> {
  const text = await runTool(["blkid", "-p", "-o", "export", path]).catch(() => "");
  const isPool = ["TYPE=btrfs", `LABEL=${POOL_LABEL}`].every((it) => text.split("\n").includes(it));
  return isPool ? /^UUID=(.+)$/m.exec(text)?.[1] : undefined;
}

/** Returns the loop devices that are attached to a file or device. */
export async function loopsOf(path: string): Promise<string[]> {
  const text = await runTool(["losetup", "--noheadings", "--output=NAME", "--associated", path]);
  return text.split("\n").filter(Boolean);
}

export async function requireKernelSupport(list = "/proc/filesystems"): Promise<void> {
  const isListed = async () => /\sbtrfs$/m.test(await readFile(list, "utf8"));
  if (await isListed()) return;
  const failure = await runTool(["modprobe", "btrfs"]).then(() => "", reasonOf);
  if (await isListed()) return;
  throw refusal(
    `its kernel has no btrfs${failure && ` (${failure})`}: install the btrfs module, or a kernel that has it`,
  );
}

/** A device's name can lead to another disk after a boot. */
async function locate({ uuid, path, isFile }: PoolRecord): Promise<string> {
  for (const candidate of isFile ? [path] : [`/dev/disk/by-uuid/${uuid}`, path])
    if ((await poolIdAt(candidate)) === uuid) return candidate;
  throw refusal(`${path} is missing, or does not hold the file system ${uuid}`);
}

/** Does nothing if the pool is mounted. */
export async function mountPool(pool: string, record: PoolRecord): Promise<void> {
  if (await isMounted(pool)) return;
  await requireKernelSupport();
  const source = await locate(record);
  await mkdir(pool, { recursive: true, mode: 0o700 });
  // Links then fail with ENOTDIR, so that the engine neither deletes their volumes nor creates their directories.
  await writeFile(join(pool, "live"), "", { flag: "a" });
  const mount = (device: string, options: string) =>
    runTool(["mount", "-t", "btrfs", "-o", options, device, pool]);
  if (!record.isFile) {
    await mount(source, "noatime");
    return;
  }
  // Containers may still use an earlier loop device, and a second one would corrupt the file system.
  const attach = ["losetup", "--find", "--show", "--nooverlap", "--sector-size=4096", source];
  const device = (await runTool(attach)).trim();
  try {
    // Some file systems lack direct I/O, which only saves a second copy in the page cache.
    await runTool(["losetup", "--direct-io=on", device]).catch(() => {});
    // A discard would give the file's space back to its disk.
    await mount(device, "noatime,nodiscard");
  } finally {
    // The kernel defers this until the last unmount.
    await runTool(["losetup", "--detach", device]);
  }
}

/** Reserves the file's space again after `fstrim` has released it. */
export async function keepAllocated({ path, isFile }: PoolRecord): Promise<void> {
  const { size = 0, blocks = 0 } = isFile ? await stat(path) : {};
  if (blocks * 512 < size) await runTool(["fallocate", "--keep-size", `--length=${size}`, path]);
}
