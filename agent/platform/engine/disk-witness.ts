/**
 * Repeats a marker in an extended attribute of the volume's data directory. A data disk can go back in time without the
 * disk that holds the marker. Containers do not see attributes in the namespace `trusted`. Source: xattr(7).
 */
import { dlopen, read } from "bun:ffi";
import { once } from "node:events";
import { open } from "node:fs/promises";
import { constants, hostname } from "node:os";
import { getSystemErrorName } from "node:util";
import { Worker } from "node:worker_threads";
import type { Marker } from "../../../core/objects/volume.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { volumeMarker } from "../../../net/rpc/marker-schema.ts";

export const WITNESS_PREFIX = "trusted.shoal.";
const VALUE_BYTES_MAX = 512;
const WRITE_TIMEOUT_MS = 10_000;
const witnessSchema = volumeMarker.omit({ users: true, version: true });

const cString = (text: string) => Buffer.from(`${text}\0`);
const openLibc = () =>
  dlopen("libc.so.6", {
    getxattr: { args: ["ptr", "ptr", "ptr", "u64"], returns: "i32" },
    __errno_location: { args: [], returns: "ptr" },
  });
let libc: ReturnType<typeof openLibc> | undefined;

/** The call blocks while the file system is frozen for a snapshot, so it gets a thread of its own. */
const WRITER = `
  const { parentPort, workerData: [path, name, value] } = require("node:worker_threads");
  const setxattr = { args: ["ptr", "ptr", "ptr", "u64", "i32"], returns: "i32" };
  const libc = require("bun:ffi").dlopen("libc.so.6", { setxattr });
  parentPort.postMessage(libc.symbols.setxattr(path, name, value, value.length, 0) === 0);
  libc.close();`;

/** Returns false if the file system has not taken the attribute, or `isMeant` rejects the opened directory. */
export async function writeAttribute(
  path: string,
  name: string,
  value: string,
  isMeant?: (opened: string) => Promise<boolean>,
): Promise<boolean> {
  await using directory = await open(path, "r");
  const opened = `/proc/${process.pid}/fd/${directory.fd}`;
  if (isMeant && !(await isMeant(opened))) return false;
  const workerData = [cString(opened), cString(name), Buffer.from(value)];
  const worker = new Worker(WRITER, { eval: true, workerData });
  const signal = AbortSignal.timeout(WRITE_TIMEOUT_MS);
  const [isWritten]: unknown[] = await once(worker, "message", { signal });
  if (isWritten === true) await directory.sync();
  return isWritten === true;
}

/** Returns the attribute's name, or undefined if the file system has not taken it. */
export async function writeWitness(
  path: string,
  mountpoint: string,
  marker: Marker,
): Promise<string | undefined> {
  // Several volumes and hosts can share a directory.
  const name = `${WITNESS_PREFIX}${Bun.hash(`${hostname()}${mountpoint}`).toString(36)}`;
  const value = JSON.stringify(witnessSchema.parse(marker));
  return (await writeAttribute(path, name, value)) ? name : undefined;
}

/** Returns "" if the directory lacks the attribute. */
export function readAttribute(path: string, name: string): string {
  const value = Buffer.alloc(VALUE_BYTES_MAX);
  libc ??= openLibc();
  const errnoAddress = libc.symbols.__errno_location();
  const length = libc.symbols.getxattr(cString(path), cString(name), value, value.length);
  const errno = length < 0 && errnoAddress ? read.i32(errnoAddress) : 0;
  // An I/O error says nothing about which disk is there.
  if (![0, constants.errno.ENODATA, constants.errno.ENOTSUP].includes(errno))
    throw Object.assign(new Error(`Cannot read the attribute ${name} of ${path}: errno ${errno}`), {
      code: getSystemErrorName(-errno),
      syscall: "getxattr",
    });
  return value.toString("utf8", 0, Math.max(length, 0));
}

/** Returns the marker as of the directory's own state, or undefined if the directory has never had that copy. */
export function asWitnessed(path: string, name: string, marker: Marker): Marker | undefined {
  const found = witnessSchema.safeParse(parseJson(readAttribute(path, name))).data;
  if (found?.copy !== marker.copy) return undefined;
  // The attribute is written first, so it is ahead after a power failure.
  const isBehind = found.generation < marker.generation || found.data.epoch < marker.data.epoch;
  return isBehind ? { ...found, users: marker.users, version: marker.version } : marker;
}
