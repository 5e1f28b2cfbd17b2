/** Finds the disks that are mounted in a volume's directory. Source: proc_pid_mountinfo(5). */
import { opendir, readdir, readFile, realpath } from "node:fs/promises";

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
    const [device = "", root = "", path = ""] = line.split(" ").slice(2, 5).map(unescaped);
    return { device, root, path };
  });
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

export const INNER_DISKS_MAX = 32;

/** Identifies the disks inside a directory, and those without which a user has decided to go on. */
export type InnerDisks = { inner?: string[] | undefined; formerInner?: string[] | undefined };

/** A disk that has never been there is an addition, and not other data. */
export function hasOtherDisks(
  { inner = [], formerInner = [] }: InnerDisks,
  found: readonly string[] = [],
): boolean {
  return inner.some((id) => !found.includes(id)) || formerInner.some((id) => found.includes(id));
}

/** Returns the record after tasks have gone on with the disks `inner`. */
export function withDisks(last: InnerDisks | undefined, inner: string[] = []): InnerDisks {
  const formerInner = [...(last?.inner ?? []), ...(last?.formerInner ?? [])]
    .filter((id) => !inner.includes(id))
    .slice(0, INNER_DISKS_MAX);
  return { ...(inner.length > 0 && { inner }), ...(formerInner.length > 0 && { formerInner }) };
}
