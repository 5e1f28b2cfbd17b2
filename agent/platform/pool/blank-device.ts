/** Proves that a block device may be formatted. */
import { constants, type FileHandle, open, readFile, readlink, realpath } from "node:fs/promises";
import { basename, join } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { sizeText } from "../../../core/text.ts";
import { entriesOf, exists, runTool } from "./btrfs.ts";
import { loopsOf } from "./mount.ts";

const CHUNK_BYTES = 4 * 2 ** 20;

const sysDirOf = async (device: string) => `/sys/class/block/${basename(await realpath(device))}`;

export const deviceBytes = async (device: string) =>
  Number(await readFile(join(await sysDirOf(device), "size"), "utf8")) * 512;

/** Virtual machines and databases open their disks without claiming them. */
async function readerOf(real: string): Promise<string | undefined> {
  for (const pid of (await entriesOf("/proc")).filter((it) => /^\d+$/.test(it)))
    for (const fd of await entriesOf(`/proc/${pid}/fd`).catch(() => []))
      if ((await readlink(`/proc/${pid}/fd/${fd}`).catch(() => "")) === real) return pid;
  return undefined;
}

/** Returns a handle that keeps the device from being mounted. Source: open(2), O_EXCL. */
export async function claimDevice(device: string): Promise<FileHandle> {
  const refuse = (reason: string) => refusal(`${device} ${reason}: choose a spare device`);
  const sys = await sysDirOf(device);
  for (const name of await entriesOf(sys))
    if (await exists(join(sys, name, "partition"))) throw refuse(`has the partition ${name}`);
  const [holder] = [...(await entriesOf(join(sys, "holders"))), ...(await loopsOf(device))];
  if (holder !== undefined) throw refuse(`is in use by ${holder}`);
  // udev probes a device briefly after each change.
  const real = await realpath(device);
  const pid = (await readerOf(real)) && (await Bun.sleep(1_000).then(() => readerOf(real)));
  if (pid !== undefined) throw refuse(`is open in process ${pid}`);
  return open(device, constants.O_RDONLY | constants.O_EXCL).catch((error: unknown) => {
    const isBusy = error instanceof Error && "code" in error && error.code === "EBUSY";
    throw isBusy ? refuse("is mounted or in use") : error;
  });
}

/** Encrypted and raw data have no signature, so only a device that reads as zeros is known to be empty. */
export async function requireBlank(
  device: string,
  handle: FileHandle,
  onProgress: (text: string) => void,
): Promise<void> {
  const refuse = (what: string) =>
    refusal(
      `${device} holds ${what}: choose another device, or erase this one permanently with "blkdiscard --zeroout --force ${device}"`,
    );
  const types = await runTool(["wipefs", "--no-act", "--noheadings", "--output=TYPE", device]);
  if (types.trim() !== "") throw refuse(`data of type ${types.trim().split("\n")[0]}`);
  const sizeBytes = await deviceBytes(device);
  const [chunk, zeros] = [Buffer.alloc(CHUNK_BYTES), Buffer.alloc(CHUNK_BYTES)];
  for (let at = 0; at < sizeBytes;) {
    onProgress(`Checking that ${device} is empty: ${Math.floor((100 * at) / sizeBytes)}%`);
    const { bytesRead } = await handle.read(chunk, 0, CHUNK_BYTES, at);
    if (bytesRead === 0) throw refusal(`cannot read ${device} beyond ${sizeText(at)}`);
    at += bytesRead;
    if (chunk.compare(zeros, 0, bytesRead, 0, bytesRead) !== 0)
      throw refuse(`unknown data within its first ${sizeText(at)}`);
  }
}

/** Undoes a format. btrfs writes only near the start, and a superblock at 256 GiB. */
export async function eraseFormat(device: string): Promise<void> {
  const sizeBytes = await deviceBytes(device);
  await using handle = await open(device, constants.O_WRONLY | constants.O_EXCL);
  const zeros = Buffer.alloc(CHUNK_BYTES);
  const offsets = Array.from({ length: 32 }, (_, index) => index * CHUNK_BYTES);
  for (const at of [...offsets, 2 ** 38].filter((it) => it < sizeBytes))
    await handle.write(zeros, 0, Math.min(CHUNK_BYTES, sizeBytes - at), at);
  await handle.sync();
}
