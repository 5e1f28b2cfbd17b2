/**
 * Other jobs may use the repository during a silent dump, and must replace neither its container nor its lock. A dump
 * therefore has a hostname of its own, and restic removes the lock of an interrupted one only under that hostname.
 */
import { z } from "zod";
import { parseJson } from "../../../../core/parse-json.ts";
import { type Restic, type ResticOptions, withRestic } from "./restic.ts";

const LOCKS_MAX = 16;
const SUFFIX_LENGTH = 12;
const lock = z.object({ hostname: z.string() });

/** The dumps that run on this node. Their containers end with the agent. */
const running = new Set<ResticOptions>();
/** The removals of locks in progress, by hostname. */
const unlocking = new Map<string, Promise<unknown>>();

export async function withDumpRestic<T>(
  options: ResticOptions,
  use: (restic: Restic) => Promise<T>,
): Promise<T> {
  const hostname = `${options.hostname}-${options.containerName.slice(-SUFFIX_LENGTH)}`;
  const own = { ...options, hostname };
  running.add(own);
  try {
    await Promise.allSettled([unlocking.get(hostname)]);
    return await withRestic(own, async (restic) => {
      await restic.run(["unlock"]);
      return use(restic);
    });
  } finally {
    running.delete(own);
  }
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

async function removeDumpLocks(options: ResticOptions, restic: Restic): Promise<boolean> {
  const read = async (...args: string[]) =>
    (await restic.run(["--no-lock", "--quiet", ...args], { probeMs: 60_000 })).stdout.toString();
  const ids = (await read("list", "locks")).match(/^[0-9a-f]{64}$/gm) ?? [];
  let hasRemoved = false;
  for (const id of ids.slice(0, LOCKS_MAX)) {
    const { hostname = "" } = lock.safeParse(parseJson(await read("cat", "lock", id))).data ?? {};
    const isInUse = unlocking.has(hostname) || [...running].some((it) => it.hostname === hostname);
    if (!hostname.startsWith(`${options.hostname}-`) || isInUse) continue;
    // This replaces the dump's container, if the engine has kept it.
    const containerName = `${options.containerName.slice(0, -SUFFIX_LENGTH)}${hostname.slice(-SUFFIX_LENGTH)}`;
    const removal = withRestic({ ...options, containerName, hostname }, (it) => it.run(["unlock"]));
    unlocking.set(hostname, removal);
    await removal.finally(() => unlocking.delete(hostname));
    hasRemoved = true;
  }
  return hasRemoved;
}
