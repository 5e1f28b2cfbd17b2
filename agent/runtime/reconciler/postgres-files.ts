/** Recognizes PostgreSQL's servers and data directories, where the node has no record of an earlier task. */
import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import type { Task } from "../../../core/objects/task.ts";
import { unlessMissing } from "../../platform/engine/mount-points.ts";

/** A client with that image may share the server's variables. */
export function isServer({ ContainerSpec: { Command = [], Args = [] } }: Task["spec"]): boolean {
  return Command.length === 0 && /^(postgres$|-)/.test(Args[0] ?? "postgres");
}

async function usualPlacesIn(root: string): Promise<string[]> {
  const majors = (await readdir(root)).filter((it) => /^\d\d$/.test(it));
  const newest = majors.sort().toReversed();
  return ["", "data", "pgdata", "data/pgdata", "docker", ...newest.map((it) => `${it}/docker`)];
}

/** Returns a data directory at one of the usual places in a volume, as a path relative to that. */
export async function findDataDirectory(root: string): Promise<string | undefined> {
  for (const rest of await usualPlacesIn(root))
    if (await stat(join(root, rest, "PG_VERSION")).catch(unlessMissing)) return rest;
  return undefined;
}

/** A copy keeps the time of this file only as exactly as its program can. */
const PRECISION_MS = 1_000;
/** A server writes its control file when it starts and stops, and at each checkpoint. */
const controlFileOf = (dir: string) => stat(join(dir, "global/pg_control")).catch(unlessMissing);

/**
 * Like `findDataDirectory`, for one on which a server has run since the last one on `own`. If that was on this node,
 * whose last task there ended at `endedAtMs`, the node knows what came next: a failed upgrade leaves such a directory.
 */
export async function findLaterDirectory(
  root: string,
  own: string,
  { endedAtMs, mayBeShared }: { endedAtMs: number | undefined; mayBeShared: boolean },
) {
  const { mtimeMs: ownMs = 0, ctimeMs = 0 } = (await controlFileOf(own)) ?? {};
  // pg_upgrade runs the former server too. A move or restore changes the file later than its content.
  const ranHere =
    endedAtMs !== undefined &&
    (ownMs <= endedAtMs + PRECISION_MS || (!mayBeShared && ctimeMs <= ownMs + PRECISION_MS));
  for (const rest of ownMs > 0 && !ranHere ? await usualPlacesIn(root) : []) {
    const atMs = (await controlFileOf(join(root, rest)))?.mtimeMs ?? 0;
    if (atMs > ownMs + PRECISION_MS) return { rest, atMs };
  }
  return undefined;
}
