/** Creates and deletes the subvolumes of a pool. Source: btrfs-subvolume(8). */
import { lstat, mkdir, readdir, rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { reasonOf, refusal } from "../../../core/errors.ts";
import { unlessMissing } from "../engine/mount-points.ts";

/** A snapshot first writes all of the pool's dirty pages. */
const TIMEOUT_MS = 10 * 60_000;
/** The inode number of every subvolume's root. */
export const SUBVOLUME_INODE = 256;
export const POOL_FULL_TEXT =
  'its pool is full: delete volumes there, or enlarge it with "shoal pool grow"';

/** Runs a program, and returns its output. */
export async function runTool(command: readonly string[]): Promise<string> {
  const [program] = command;
  const env = { PATH: `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin`, LC_ALL: "C" };
  let child;
  try {
    child = Bun.spawn([...command], { stderr: "pipe", timeout: TIMEOUT_MS, env });
  } catch (error) {
    const fix = program?.includes("btrfs") ? "; install btrfs-progs on that host" : "";
    throw refusal(`cannot run ${program}: ${reasonOf(error)}${fix}`);
  }
  const [output, errors, code] = await Promise.all([
    child.stdout.text(),
    child.stderr.text(),
    child.exited,
  ]);
  if (code === 0) return output;
  throw toolError(
    command.slice(0, program === "btrfs" ? 2 : 1).join(" "),
    errors || `exit code ${code}`,
  );
}

export function toolError(name: string, errors: string) {
  if (errors.includes("No space left on device")) return refusal(POOL_FULL_TEXT);
  const lines = errors.trim().split("\n");
  const reason = lines.find((line) => line.startsWith("ERROR")) ?? lines[0];
  return refusal(`${name} failed: ${reason?.slice(0, 300)}`);
}

export const exists = async (path: string) =>
  (await lstat(path).catch(unlessMissing)) !== undefined;

export const entriesOf = async (dir: string) => (await readdir(dir).catch(unlessMissing)) ?? [];

/** Creates the subvolume unless it exists. */
export async function ensureSubvolume(path: string): Promise<void> {
  await mkdir(dirname(path), { recursive: true, mode: 0o700 });
  if (!(await exists(path))) await runTool(["btrfs", "subvolume", "create", path]);
}

/** The snapshot has every write from before the call, and is on the disk when this returns. */
export async function snapshot(from: string, to: string, mode: "ro" | "rw"): Promise<void> {
  await mkdir(dirname(to), { recursive: true, mode: 0o700 });
  // btrfs's own flush can skip files while a task writes, and then leaves out all that they have not synced.
  await runTool(["sync", "-f", from]);
  await runTool(["btrfs", "subvolume", "snapshot", ...(mode === "ro" ? ["-r"] : []), from, to]);
}

/** Deletes a subvolume or any other entry, if it exists. */
export async function removeEntry(path: string): Promise<void> {
  const stats = await lstat(path).catch(unlessMissing);
  if (stats?.ino === SUBVOLUME_INODE && stats.isDirectory())
    await runTool(["btrfs", "subvolume", "delete", path]);
  else await rm(path, { recursive: true, force: true });
}

/** Deletes the entries of a directory, except those named in `kept`. With none of those, it deletes the directory. */
export async function removeAllBut(dir: string, kept: readonly string[] = []): Promise<void> {
  for (const name of await entriesOf(dir))
    if (!kept.includes(name)) await removeEntry(join(dir, name));
  if (kept.length === 0) await rm(dir, { recursive: true, force: true });
}
