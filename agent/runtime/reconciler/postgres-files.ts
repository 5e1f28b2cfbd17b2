/** Recognizes PostgreSQL's servers and data directories, where the node has no record of an earlier task. */
import { opendir } from "node:fs/promises";
import { join } from "node:path";
import type { Task } from "../../../core/objects/task.ts";

/** The official images keep the files at the top of a volume, or in `data` or `MAJOR/docker`. */
const DEPTH_MAX = 2;
const ENTRIES_MAX = 200;

/** A client with that image may share the server's variables. */
export function isServer({ ContainerSpec: { Command = [], Args = [] } }: Task["spec"]): boolean {
  return Command.length === 0 && /^(postgres$|-)/.test(Args[0] ?? "postgres");
}

/** Returns a data directory at or near the top of `root`, as a path relative to that. */
export async function findDataDirectory(root: string): Promise<string | undefined> {
  const queue = [{ rest: "", depth: 0 }];
  let count = 0;
  for (const { rest, depth } of queue) {
    for await (const entry of await opendir(join(root, rest))) {
      if (entry.name === "PG_VERSION") return rest;
      if (++count > ENTRIES_MAX) return undefined;
      if (entry.isDirectory() && depth < DEPTH_MAX)
        queue.push({ rest: join(rest, entry.name), depth: depth + 1 });
    }
  }
  return undefined;
}
