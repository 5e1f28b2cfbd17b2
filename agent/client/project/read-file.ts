/** Reads the local files that a Compose project or stack refers to. */
import { closeSync, openSync, readSync, type Stats, statSync } from "node:fs";
import { homedir } from "node:os";
import { resolve } from "node:path";
import { invalid, reasonOf } from "../../../core/errors.ts";
import { decodeText, INVALID_ENCODING } from "../../platform/host/text-file.ts";
import { IS_WINDOWS } from "../client-os.ts";

/** No request can hold a larger file. The limit also ends the reading of a device or pipe that has no end. */
const FILE_BYTES_MAX = 16 * 1024 * 1024;

/** The functions of this file also accept this path on Windows, which has no such file. */
export const STDIN_PATH = "/dev/stdin";

/** Resolves a path from a Compose file, in which `~` is the user's home directory. */
export function localPath(directory: string, path: string): string {
  return resolve(
    directory,
    path.replace(/^~(?=\/|$)/, () => homedir()),
  );
}

/** @throws {ClusterError} with code `invalid-argument` if the path may exist but cannot be examined. */
export function statIfExists(path: string): Stats | undefined {
  try {
    return statSync(path);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === "ENOENT" || code === "ENOTDIR") return undefined;
    throw invalid(`Cannot read ${path}: ${reasonOf(error)}`);
  }
}

/** @throws {ClusterError} like `statIfExists`. */
export function isFile(path: string): boolean {
  return statIfExists(path)?.isDirectory() === false;
}

/** @throws {ClusterError} with code `invalid-argument` if the file cannot be read or is too large. */
export function readBytes(path: string): Buffer {
  const chunks: Buffer[] = [];
  let descriptor: number | undefined;
  try {
    descriptor = IS_WINDOWS && path === STDIN_PATH ? 0 : openSync(path, "r");
    for (let size = 0; size <= FILE_BYTES_MAX;) {
      const chunk = Buffer.allocUnsafe(64 * 1024);
      const count = readSync(descriptor, chunk);
      if (count === 0) return Buffer.concat(chunks);
      chunks.push(chunk.subarray(0, count));
      size += count;
    }
  } catch (error) {
    throw invalid(`Cannot read ${path}: ${String(error)}`);
  } finally {
    if (descriptor !== undefined && descriptor !== 0) closeSync(descriptor);
  }
  throw invalid(`Cannot read ${path}: it has more than ${FILE_BYTES_MAX} bytes`);
}

/** @throws {ClusterError} with code `invalid-argument` if the file cannot be read or is not text. */
export function readText(path: string, decode = decodeText): string {
  const text = decode(readBytes(path));
  if (text !== undefined) return text;
  throw invalid(`Cannot read ${path}: ${INVALID_ENCODING}`);
}
