/**
 * Keeps a database from creating a new data directory beside its own files, which a job or a mount has moved.
 * The search reads the mount itself, so it also holds after a move, a restore, a rename or the stack's removal.
 */
import { opendir, readFile, stat } from "node:fs/promises";
import { dirname, join, posix } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { namedDataPaths } from "../../../core/objects/data-paths.ts";
import { overlaps } from "../../../core/objects/local-data.ts";
import { startOnCommand } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { unlessMissing } from "../../platform/engine/mount-points.ts";
import {
  type createDirectoryUses,
  directoriesOf,
  firstUseMs,
  imageOf,
  isDatabaseDirectory,
  mountName,
  type Root,
  type Use,
} from "./directory-uses.ts";
import { isServer } from "./postgres-files.ts";

const DEPTH_MAX = 4;
const ENTRIES_MAX = 5_000;

/** The settings of each kind of server, and files that its data directory has. `pg_basebackup` skips that one. */
const KINDS = [
  { setting: /(?:^|\s)PGDATA=\S+/g, files: ["postmaster.opts"] },
  { setting: /--datadir[= ]\S+/g, files: ["ibdata1", "aria_log_control"] },
  { setting: /--dbpath[= ]\S+/g, files: ["WiredTiger"] },
];
const SERVER_FILES = [...KINDS.flatMap(({ files }) => files), "dump.rdb", "appendonlydir"];
const SERVED_FILES = [...SERVER_FILES, "PG_VERSION"];
const isOfServer = (use: Use) => isDatabaseDirectory(use) || /redis|valkey/.test(use.image);
const BACKUP_FILES = ["xtrabackup_checkpoints", "mariadb_backup_checkpoints"];

async function hasAny(dir: string, files: string[]): Promise<boolean> {
  const found = await Promise.all(files.map((it) => stat(join(dir, it)).catch(() => undefined)));
  return found.some(Boolean);
}

/** Returns the directories in `root` that have one of these files, the nearest first. */
async function findDirectories(root: string, files: string[]): Promise<string[]> {
  const found: string[] = [];
  const queue = [{ dir: root, depth: 0 }];
  let entries = 0;
  for (const { dir, depth } of queue) {
    if (await hasAny(dir, files)) {
      if (!(await hasAny(dir, BACKUP_FILES))) found.push(dir);
    } else if (depth < DEPTH_MAX && entries < ENTRIES_MAX)
      for await (const entry of (await opendir(dir).catch(() => undefined)) ?? []) {
        if (++entries > ENTRIES_MAX) break;
        if (entry.isDirectory()) queue.push({ dir: join(dir, entry.name), depth: depth + 1 });
      }
  }
  return found;
}

/** A shell may expand the path, and then only the server knows it. */
const isLiteral = (path: string) => !/[$`*]/.test(path);

/** Returns when the directory, or one around it, has last been moved or has got other entries. */
async function changedAtMs(root: string, dir: string): Promise<number> {
  const { ctimeMs = 0 } = (await stat(dir).catch(unlessMissing)) ?? {};
  const parent = dirname(dir);
  return parent.length > root.length ? Math.max(ctimeMs, await changedAtMs(root, parent)) : ctimeMs;
}

const pathOf = ({ root, target }: Root, dir: string) => posix.join(target, dir.slice(root.length));

/** Reports whether `other` is another service's, or one that this service has used or been told to leave. */
async function isExplained(task: Task, home: Root, dir: string, other: string, uses: Use[]) {
  const { root } = home;
  // A program such as Patroni passes the server a directory from its own configuration.
  const options = await readFile(join(other, "postmaster.opts"), "utf8").catch(() => "");
  const isUpgrade = options.includes('"-b"');
  const isConfigured = !isUpgrade && options.includes(`"-D" "${pathOf(home, other)}"`);
  const users = uses.filter((it) => it.dir === other);
  const own = uses.findLast((it) => it.dir === dir);
  // Nobody means to create a database inside or around the former one.
  if (!own) return isConfigured || (users.length > 0 && !task.rollback && !overlaps([dir], other));
  const endMs = own.endedAtMs ?? own.atMs;
  if (users.some((it) => it.service !== own.service && it.atMs > 0 && firstUseMs(it) < endMs))
    return true;
  return (await changedAtMs(root, other)) <= (isConfigured ? endMs : own.atMs);
}

/** `Env` is the spec's, with its templates expanded, and `implied` has the image's other variables. */
type Start = { task: Task; Env: readonly string[]; implied: readonly string[]; roots: Root[] };

/**
 * @param uses those of the service, under any name, in the mounts that it still has.
 * @throws {ClusterError} if the mount with its files has got another path, but its data directory has not.
 */
export async function requireNotRemounted(
  { hasFiles, read }: ReturnType<typeof createDirectoryUses>,
  { task, Env, implied, roots }: Start,
  uses: Use[],
): Promise<void> {
  const env = [...implied, ...Env];
  const named = directoriesOf(isServer(task.spec) ? env : Env, roots);
  const { Image, Command = [], Args = [] } = task.spec.ContainerSpec;
  const latest = uses.filter(({ atMs }) => atMs > 0 && atMs === uses.at(-1)?.atMs);
  for (const { variable, path, dir: former, image } of latest.filter(isOfServer)) {
    const isSame =
      variable === mountName(path)
        ? image === imageOf(Image) && !namedDataPaths([...env, ...Command, ...Args])[0]
        : named.some((it) => it.variable === variable && it.path === path);
    const [{ dir } = {}] = directoriesOf([`PGDATA=${path}`], roots);
    const command = startOnCommand(task.serviceName, task.serviceLabels, path);
    if (!isSame || !command || dir === former || (dir && (await hasFiles(dir)))) continue;
    const home = roots.find(({ root }) => root && `${former}/`.startsWith(`${root}/`));
    if (!home || !(await read(former, () => hasAny(former, SERVER_FILES)))) continue;
    throw invalid(
      `the data directory ${path} would be empty, because its files are now mounted at ${pathOf(home, former)}: mount ${home.source} as before. To start without them, run "${command}"`,
    );
  }
}

export function createMovedDataCheck(records: ReturnType<typeof createDirectoryUses>) {
  const { read, hasFiles, usesIn } = records;
  /** @throws {ClusterError} if the task's data directory is empty, and another one in its mount may have its files. */
  return async function requireNotMoved({ task, Env, implied, roots }: Start): Promise<void> {
    const { Command = [], Args = [] } = task.spec.ContainerSpec;
    const settings = [...(isServer(task.spec) ? implied : []), ...Env, ...Command, ...Args];
    for (const { setting, files } of KINDS) {
      const path = namedDataPaths(settings.join(" ").match(setting) ?? []).at(-1) ?? "";
      const home = roots.find((it) => `${path}/`.startsWith(`${it.target}/`));
      const command = startOnCommand(task.serviceName, task.serviceLabels, path);
      if (!home?.root || !command || !isLiteral(path)) continue;
      const { root, target } = home;
      const dir = posix.join(root, path.slice(target.length));
      const uses = await usesIn([home]);
      const isEmpty = !(await hasFiles(dir));
      // The former data directory may be all that this one has.
      const inner = uses.findLast((it) => it.dir.startsWith(`${dir}/`))?.dir;
      if (!isEmpty && (!inner || (await read(dir, () => hasAny(dir, SERVED_FILES))) !== false))
        continue;
      const start = isEmpty ? root : (inner ?? dir);
      for (const other of (await read(root, () => findDirectories(start, files))) ?? []) {
        if (await isExplained(task, home, dir, other, uses)) continue;
        throw invalid(
          `the data directory ${path} ${isEmpty ? "is empty" : "has no database"}, but a database's files are in ${other} on this node, which is ${pathOf(home, other)} in the container: move them back, or deploy the version that uses them. To start with the files as they are, run "${command}"`,
        );
      }
    }
  };
}
