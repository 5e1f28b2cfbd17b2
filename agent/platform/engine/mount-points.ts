/** Finds the disks that are mounted in a volume's directory. Source: proc_pid_mountinfo(5). */
import { readFileSync } from "node:fs";
import { opendir, readdir, readFile, realpath } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { commandRunner, errorSummary } from "../../../net/mesh/backends/backend.ts";

/** An I/O error says nothing about which disk is there. */
export function unlessMissing(error: unknown): undefined {
  const code = error instanceof Error && "code" in error ? error.code : undefined;
  if (code !== "ENOENT" && code !== "ENOTDIR") throw error;
  return undefined;
}

const unescaped = (field: string) =>
  field.replaceAll(/\\([0-7]{3})/g, (_, code: string) => String.fromCharCode(parseInt(code, 8)));
const isWithin = (path: string, dir: string) => `${path}/`.startsWith(`${dir}/`) || dir === "/";

export async function mountsOf(pid: string) {
  const lines = (await readFile(`/proc/${pid}/mountinfo`, "utf8")).split("\n").filter(Boolean);
  return lines.map((line) => {
    const [device = "", root = "", path = "", options] = line.split(" ").slice(2, 6).map(unescaped);
    return { device, root, path, isWritable: options?.startsWith("rw") === true };
  });
}

const LOCAL_TYPE =
  /^(ext[234]|xfs|btrfs|zfs|f2fs|bcachefs|ubifs|jffs2|vfat|exfat|ntfs3?|fuseblk|(dev)?tmpfs|proc|sysfs|cgroup2?)$/;

/** Returns the process's mount points whose files other hosts may reach. Unlike statfs, it waits for no server. */
export function remoteMountsOf(pid: number): string[] {
  try {
    return readFileSync(`/proc/${pid}/mountinfo`, "utf8")
      .split("\n")
      .filter((line) => line && !LOCAL_TYPE.test(line.split(" - ")[1]?.split(" ")[0] ?? ""))
      .map((line) => unescaped(line.split(" ")[4] ?? ""));
  } catch {
    // The process has ended.
    return [];
  }
}

/** Returns the innermost mount point that contains a path without links. */
export async function mountPointOf(real: string): Promise<string> {
  const paths = (await mountsOf("self")).flatMap(({ path }) => (isWithin(real, path) ? path : []));
  return paths.sort((a, b) => b.length - a.length)[0] ?? "/";
}

/** Returns the mount points at and below the directory, without its own path. */
export async function mountsIn(dir: string): Promise<string[]> {
  const real = await realpath(dir).catch(unlessMissing);
  if (real === undefined) return [];
  return (await mountsOf("self")).flatMap(({ path }) =>
    isWithin(path, real) ? path.slice(real.length) : [],
  );
}

/**
 * Reports whether the directory has files, or returns undefined if no disk is mounted in it. When the engine deletes
 * such a volume, it erases all but the mount points and then fails, so that the marker stays.
 */
export async function hasMountedFiles(dir: string): Promise<boolean | undefined> {
  const mounts = await mountsIn(dir);
  const hasFiles = async (at: string): Promise<boolean> => {
    for await (const { name } of await opendir(`${dir}${at}`)) {
      const path = `${at}/${name}`;
      if (!mounts.some((it) => isWithin(it, path)) || (await hasFiles(path))) return true;
    }
    return false;
  };
  return mounts.length > 0 ? hasFiles("") : undefined;
}

/** Reports whether a running container has one of the disks that are mounted in the directory. */
export async function isMountedInContainer(dir: string): Promise<boolean> {
  const [real, own] = await Promise.all([realpath(dir), mountsOf("self")]);
  const disks = own.filter(({ path }) => isWithin(path, real));
  // Sandboxed units and monitoring containers see the host's own mounts, the latter below a prefix.
  const isHosts = (device: string, path: string) =>
    own.some((it) => it.device === device && path.endsWith(it.path));
  for (const pid of (await readdir("/proc")).filter((it) => /^\d+$/.test(it))) {
    const mounts = await mountsOf(pid).catch(() => []);
    const isUsed = mounts.some(
      ({ device, root, path }) =>
        disks.some((it) => it.device === device && isWithin(root, it.root)) &&
        !isHosts(device, path),
    );
    if (isUsed) return true;
  }
  return false;
}

/** Reports whether a running container can write to the directory, or to a part of it. */
export async function isWritableInContainer(dir: string): Promise<boolean> {
  const real = await realpath(dir).catch(unlessMissing);
  if (real === undefined) return false;
  const [own, at] = await Promise.all([mountsOf("self"), mountPointOf(real)]);
  const disk = own.findLast(({ path }) => path === at);
  if (!disk) return false;
  const inner = join(disk.root, relative(at, real));
  for (const pid of (await readdir("/proc")).filter((it) => /^\d+$/.test(it)))
    for (const { device, root, path, isWritable } of await mountsOf(pid).catch(() => []))
      if (isWritable && device === disk.device && isWithin(root, inner)) {
        // A disk of the volume's own is also mounted on the host.
        const isHosts = own.some((it) => it.root === root && path.endsWith(it.path));
        if (!isHosts) return true;
      }
  return false;
}

export const INNER_DISKS_MAX = 32;

/** Starts the second ID of a disk whose mount point has files. */
export const HIDING = "hiding ";

/** A new disk is an addition, unless it hides files. */
export function hasOtherDisks(
  { inner = [] }: { inner?: string[] | undefined },
  found: readonly string[] = [],
): boolean {
  return (
    inner.some((id) => !id.startsWith(HIDING) && !found.includes(id)) ||
    found.some((id) => id.startsWith(HIDING) && !inner.includes(id))
  );
}

/** Looks below a mount, from a mount namespace of its own. In a user namespace, that finds nothing. */
export async function hidesFiles(path: string): Promise<boolean> {
  // The list of mounts includes those that a later one has covered.
  const script =
    '[ "$(stat -c %d "$0")" != "$(stat -c %d "$0/..")" ] || exit 0; umount -nil "$0" || exit 0; find "$0" -xdev ! -type d -print -quit || exit 3';
  const result = await commandRunner()([
    "unshare",
    "--mount",
    "--propagation=private",
    "sh",
    "-c",
    script,
    path,
  ]);
  // Exit code 1 means that unshare is not permitted.
  if (result.code > 1 && result.stdout === "")
    throw refusal(`Cannot look below the mount at ${path}: ${errorSummary(result)}`);
  return result.stdout !== "";
}

const LISTING_MS = 100;
let listing = { atMs: -Infinity, parents: Promise.resolve(new Set<string>()) };

/** Reports whether anything is mounted below the directory. A report of many volumes reads the mounts only once. */
export async function hasInnerMounts(dir: string): Promise<boolean> {
  const parentsOf = (path: string): string[] =>
    path === dirname(path) ? [] : [dirname(path), ...parentsOf(dirname(path))];
  if (performance.now() - listing.atMs > LISTING_MS) {
    const parents = mountsOf("self").then(
      (all) => new Set(all.flatMap(({ path }) => parentsOf(path))),
    );
    listing = { atMs: performance.now(), parents };
  }
  return (await listing.parents).has((await realpath(dir).catch(unlessMissing)) ?? "");
}
