/**
 * Identifies socket files by inode instead of by path, because a container's bind mount keeps pointing to the same
 * inode when the path is replaced.
 */
import { dlopen, FFIType, ptr } from "bun:ffi";
import {
  existsSync,
  linkSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  renameSync,
  rmSync,
  statSync,
} from "node:fs";
import { dirname, join } from "node:path";

/** Device and inode of a file. */
export type FileId = string;

/** Returns the device and inode of the file at `path`, or undefined if it does not exist. */
export function fileIdOf(path: string): FileId | undefined {
  const found = statSync(path, { throwIfNoEntry: false });
  return found && `${found.dev}:${found.ino}`;
}

/** Hard-links `path` as `to`, atomically replacing any existing file. */
export function linkReplacing(path: string, to: string): void {
  const fresh = `${to}.${process.pid}`;
  linkSync(path, fresh);
  renameSync(fresh, to);
}

/** Tells renameat2(2) to resolve relative paths against the working directory. */
const AT_FDCWD = -100;
const RENAME_EXCHANGE = 2;

/** Swaps two files atomically, so that both paths always exist. Returns false if either is missing. */
export function swapFiles(path: string, other: string): boolean {
  const { i32, u32, ptr: pointer } = FFIType;
  const libc = dlopen("libc.so.6", {
    renameat2: { args: [i32, pointer, i32, pointer, u32], returns: i32 },
  });
  const [from, to] = [Buffer.from(`${path}\0`), Buffer.from(`${other}\0`)];
  const result = libc.symbols.renameat2(AT_FDCWD, ptr(from), AT_FDCWD, ptr(to), RENAME_EXCHANGE);
  libc.close();
  return result === 0;
}

/** Removes `path` only if it still refers to `file`. A file that another process has put there is kept. */
export function removeName(path: string, file: FileId): void {
  if (fileIdOf(path) !== file) return;
  const aside = `${path}.${process.pid}`;
  renameSync(path, aside);
  if (fileIdOf(aside) === file) rmSync(aside);
  else renameSync(aside, path);
}

/** Returns true if `path` does not refer to `file`, and no `removeName` still has it set aside. */
export function isNameRemoved(path: string, file: FileId): boolean {
  if (fileIdOf(path) === file) return false;
  const folder = dirname(path);
  return (existsSync(folder) ? readdirSync(folder) : [])
    .map((name) => join(folder, name))
    .every((other) => !other.startsWith(`${path}.`) || fileIdOf(other) !== file);
}

/** Checks whether any container, including one that shoal did not create, has the socket mounted. */
export function isMounted(id: FileId): boolean {
  const seen = new Set([namespaceOf("self")]);
  return readdirSync("/proc").some((pid) => {
    if (!/^\d+$/.test(pid)) return false;
    const namespace = namespaceOf(pid);
    if (namespace === undefined || seen.has(namespace)) return false;
    seen.add(namespace);
    return socketMounts(pid).some((target) => {
      try {
        return fileIdOf(`/proc/${pid}/root${target}`) === id;
      } catch {
        return false; // The process has exited, or another mount hides a parent directory.
      }
    });
  });
}

function namespaceOf(pid: string): string | undefined {
  try {
    return readlinkSync(`/proc/${pid}/ns/mnt`);
  } catch {
    return undefined; // the process exited
  }
}

/** Returns the process's mount points that have ".sock" in their source path. Source: proc(5), mountinfo. */
function socketMounts(pid: string): string[] {
  let text: string;
  try {
    text = readFileSync(`/proc/${pid}/mountinfo`, "utf8");
  } catch {
    return []; // The process has exited.
  }
  return text.split("\n").flatMap((line) => {
    const [, , , root = "", target = ""] = line.split(" ");
    if (!root.includes(".sock")) return [];
    return [target.replaceAll(/\\(\d{3})/g, (_, octal) => String.fromCharCode(parseInt(octal, 8)))];
  });
}
