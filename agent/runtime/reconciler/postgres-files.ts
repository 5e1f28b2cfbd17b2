/** Recognizes PostgreSQL's servers and data directories, where the node has no record of an earlier task. */
import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import type { Task } from "../../../core/objects/task.ts";
import { unlessMissing } from "../../platform/engine/mount-points.ts";

/** A client with that image may share the server's variables. */
export function isServer({ ContainerSpec: { Command = [], Args = [] } }: Task["spec"]): boolean {
  return Command.length === 0 && /^(postgres$|-)/.test(Args[0] ?? "postgres");
}

/** Returns a data directory at one of the usual places in a volume, as a path relative to that. */
export async function findDataDirectory(root: string): Promise<string | undefined> {
  const majors = (await readdir(root)).filter((it) => /^\d\d$/.test(it));
  const newest = majors.sort().toReversed();
  const places = ["", "data", "pgdata", "data/pgdata", "docker"];
  for (const rest of [...places, ...newest.map((it) => `${it}/docker`)])
    if (await stat(join(root, rest, "PG_VERSION")).catch(unlessMissing)) return rest;
  return undefined;
}
