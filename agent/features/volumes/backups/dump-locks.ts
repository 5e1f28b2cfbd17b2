/**
 * Other jobs may use the repository during a silent dump, and must replace neither its container nor its lock. A dump
 * therefore has a hostname of its own, and restic removes the lock of an interrupted one only under that hostname.
 */
import { z } from "zod";
import { reasonOf } from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { removeLock, type Restic, type ResticOptions, withRestic } from "./restic.ts";

const LOCKS_MAX = 16;
const SUFFIX_LENGTH = 12;
const lock = z.object({ hostname: z.string() });

export async function withDumpRestic<T>(
  options: ResticOptions,
  use: (restic: Restic) => Promise<T>,
): Promise<T> {
  const hostname = `${options.hostname}-${options.containerName.slice(-SUFFIX_LENGTH)}`;
  return withRestic({ ...options, hostname }, async (restic) => {
    await restic.run(["unlock"]);
    return use(restic);
  });
}

/** Runs an action that needs the repository to itself, and again if this node's interrupted dumps had left locks. */
export async function despiteDumpLocks<T>(
  options: ResticOptions,
  restic: Restic,
  action: () => Promise<T>,
): Promise<T> {
  try {
    return await action();
  } catch (error) {
    // The action's error says more than that of the repair.
    if (!(await removeDumpLocks(options, restic).catch(() => false))) throw error;
    return action();
  }
}

/** Returns a note if retention has met the lock of another job. Even if its node has died, that expires by itself. */
export function leftLockText(error: unknown): string | undefined {
  const [, nodeId] = /already locked.* on shoal-([a-z0-9]+)/.exec(reasonOf(error)) ?? [];
  return (
    nodeId &&
    `old snapshots stay until a later backup, because a job on node ${nodeId} has a lock in the repository; if that was interrupted, the lock expires after 30 minutes`
  );
}

async function removeDumpLocks(options: ResticOptions, restic: Restic): Promise<boolean> {
  const read = async (...args: string[]) =>
    (await restic.run(["--no-lock", "--quiet", ...args], { probeMs: 60_000 })).stdout.toString();
  const ids = (await read("list", "locks")).match(/^[0-9a-f]{64}$/gm) ?? [];
  let hasRemoved = false;
  for (const id of ids.slice(0, LOCKS_MAX)) {
    const { hostname = "" } = lock.safeParse(parseJson(await read("cat", "lock", id))).data ?? {};
    if (!hostname.startsWith(`${options.hostname}-`)) continue;
    const containerName = `${options.containerName.slice(0, -SUFFIX_LENGTH)}${hostname.slice(-SUFFIX_LENGTH)}`;
    if (await removeLock({ ...options, containerName, hostname })) hasRemoved = true;
  }
  return hasRemoved;
}
