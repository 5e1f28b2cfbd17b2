/**
 * Keeps a database from creating a new data directory beside its own files, which a job or a user has moved. The check
 * reads the mount itself, so it also holds after a move, a restore, a rename or the removal of the stack.
 */
import { opendir, stat } from "node:fs/promises";
import { join, posix } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { namedDataPaths } from "../../../core/objects/data-paths.ts";
import { startOnCommand } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { unlessMissing } from "../../platform/engine/mount-points.ts";
import type { createDirectoryUses, Root, Use } from "./directory-uses.ts";
import { isServer } from "./postgres-files.ts";

const DEPTH_MAX = 4;
const ENTRIES_MAX = 5_000;

/** The settings of each kind of server, and files that only its data directory has. A base backup has none of them. */
const KINDS = [
  { setting: /(?:^|\s)PGDATA=\S+/g, files: ["postmaster.opts"] },
  { setting: /--datadir[= ]\S+/g, files: ["ibdata1", "aria_log_control"] },
  { setting: /--dbpath[= ]\S+/g, files: ["WiredTiger"] },
];

/** Returns the directories in `root` that have one of these files, the nearest first. */
async function findDirectories(root: string, files: string[]): Promise<string[]> {
  const found: string[] = [];
  const queue = [{ dir: root, depth: 0 }];
  let entries = 0;
  for (const { dir, depth } of queue) {
    const has = await Promise.all(files.map((it) => stat(join(dir, it)).catch(() => undefined)));
    if (has.some(Boolean)) found.push(dir);
    else if (depth < DEPTH_MAX && entries < ENTRIES_MAX)
      for await (const entry of (await opendir(dir).catch(() => undefined)) ?? []) {
        if (++entries > ENTRIES_MAX) break;
        if (entry.isDirectory()) queue.push({ dir: join(dir, entry.name), depth: depth + 1 });
      }
  }
  return found;
}

/** @param ofImage the image's variables that the spec does not override. */
function serversOf({ spec }: Task, ofImage: readonly string[]) {
  const { Env = [], Command = [], Args = [] } = spec.ContainerSpec;
  const settings = [...(isServer(spec) ? ofImage : []), ...Env, ...Command, ...Args].join(" ");
  return KINDS.flatMap(({ setting, files }) => {
    const path = namedDataPaths(settings.match(setting) ?? []).at(-1);
    return path ? { path, files } : [];
  });
}

export function createMovedDataCheck(
  { read, hasFiles, usesIn }: ReturnType<typeof createDirectoryUses>,
  isRunning: (service: string) => Promise<boolean>,
) {
  /** Reports whether the directory is another service's, or one that this service has been told to leave. */
  const isExplained = async (task: Task, other: string, dir: string, uses: Use[]) => {
    const users = uses.filter((it) => it.dir === other || other.startsWith(`${it.dir}/`));
    for (const { service } of users)
      if (service !== task.serviceName && (await isRunning(service))) return true;
    if (!users.some((it) => it.dir === other)) return false;
    const own = uses.findLast((it) => it.dir === dir);
    const { ctimeMs = 0 } = (await stat(other).catch(unlessMissing)) ?? {};
    return own ? ctimeMs < own.atMs : !task.rollback;
  };

  /** @throws {ClusterError} if the task's data directory is empty, and another one in its mount may have its files. */
  return async function requireNotMoved(task: Task, ofImage: readonly string[], roots: Root[]) {
    for (const { path, files } of serversOf(task, ofImage)) {
      const home = roots.find((it) => `${path}/`.startsWith(`${it.target}/`));
      const command = startOnCommand(task.serviceName, task.serviceLabels, path);
      if (!home?.root || !command) continue;
      const dir = posix.join(home.root, path.slice(home.target.length));
      if (await hasFiles(dir)) continue;
      const uses = await usesIn([home]);
      for (const other of (await read(home.root, () => findDirectories(home.root, files))) ?? []) {
        if (await isExplained(task, other, dir, uses)) continue;
        throw invalid(
          `the data directory ${path} is empty, but a database's files are in ${other} on this node, which is ${posix.join(home.target, other.slice(home.root.length))} in the container: move them back, or deploy the version that uses them. To start with a new database, run "${command}"`,
        );
      }
    }
  };
}
