/**
 * Notices that a database's files have been deleted. A queue may empty itself, and a replica may delete its own before
 * it copies its primary. Those that go while this agent runs the task therefore count only for a known kind of server.
 */
import { readFileSync } from "node:fs";
import { readFile, rm, stat, writeFile } from "node:fs/promises";
import { basename, dirname, join, relative } from "node:path";
import { z } from "zod";
import { listFiles } from "./file-trees.ts";
import { isWritableInContainer, unlessMissing } from "./mount-points.ts";

/** The file is next to the marker. */
const FILE_NAME = "shoal-database";
const STOPPED = "stopped";
const FILES_MAX = 1_000;
/** Bounds the cost of the periodic check. */
const RUNNING_FILES_MAX = 100;
const OTHER_FILES_MAX = 10_000;
/** A log or a note may remain, so the data is gone once less than this part of its files is left. */
const REMAINING_PART = 0.1;
/** The files by which PostgreSQL, MySQL, MariaDB, MongoDB and Redis recognize their data directories. */
const SIGNATURES = new Set([
  "PG_VERSION",
  "ibdata1",
  "aria_log_control",
  "WiredTiger",
  "dump.rdb",
  "appendonly.aof.manifest",
]);
/** An `initdb` that fails removes its files, and PostgreSQL has this one only once it has started. */
const SERVER_FILES = [
  "postmaster.opts",
  "appendonlydir",
  ...SIGNATURES.difference(new Set(["PG_VERSION"])),
];
/** The files of a PostgreSQL standby, of a base backup that is arriving, and of a Galera node. */
const REPLICA_FILES = ["standby.signal", "recovery.conf", "backup_label", "grastate.dat"];

const stored = z.object({
  /** `STOPPED`, or the agent that has seen the task run. */
  by: z.string(),
  /** The data directories within the volume, and the numbers of files in and outside them. */
  dirs: z.array(z.string()),
  count: z.number(),
  otherCount: z.number(),
  /** True if no task has named a data directory. The note then lasts until a service starts. */
  isGuess: z.literal(true).optional(),
  role: z.enum(["server", "replica"]).optional(),
});
type Note = z.infer<typeof stored>;

let agent: string | undefined;
/** The process's ID and start time are the same in all threads. */
const agentId = () =>
  (agent ??= `${process.pid}/${readFileSync("/proc/self/stat", "utf8").split(") ")[1]?.split(" ")[19]}`);

const fileOf = (Mountpoint: string) => join(dirname(Mountpoint), FILE_NAME);
// A full disk must not make the marker unreadable.
const write = (Mountpoint: string, note: Note) =>
  writeFile(fileOf(Mountpoint), JSON.stringify(note), { flush: true }).catch(() => {});

const forget = (Mountpoint: string) => rm(fileOf(Mountpoint), { force: true });

async function read(Mountpoint: string): Promise<Note | undefined> {
  const text = await readFile(fileOf(Mountpoint), "utf8").catch(unlessMissing);
  try {
    return text ? stored.parse(JSON.parse(text)) : undefined;
  } catch {
    return undefined;
  }
}

const pathsOf = (Mountpoint: string, dirs: string[]) => dirs.map((it) => join(Mountpoint, it));
const countIn = async (Mountpoint: string, dirs: string[], max: number) =>
  (await listFiles(pathsOf(Mountpoint, dirs), max)).length;

/** A hidden directory counts only if a database has been set aside there. A shell may keep its logs in one. */
async function countOutside(Mountpoint: string, dirs: string[]): Promise<number> {
  const skipped = pathsOf(Mountpoint, dirs);
  const files = await listFiles([Mountpoint], OTHER_FILES_MAX, { skipped });
  const hiddenOf = (path: string) => /^.*?\/\.[^/]*\//.exec(path.slice(Mountpoint.length))?.[0];
  const aside = new Set(files.filter((it) => SIGNATURES.has(basename(it))).map(hiddenOf));
  return files.map(hiddenOf).filter((it) => it === undefined || aside.has(it)).length;
}

async function roleOf(Mountpoint: string, dirs: string[]): Promise<Note["role"]> {
  const has = async (names: string[]) => {
    const paths = pathsOf(Mountpoint, dirs).flatMap((dir) => names.map((it) => join(dir, it)));
    return (await Promise.all(paths.map((it) => stat(it).catch(unlessMissing)))).some(Boolean);
  };
  if (await has(REPLICA_FILES)) return "replica";
  return (await has(SERVER_FILES)) ? "server" : undefined;
}

async function noteOf(Mountpoint: string, dirs: string[], isStopped: boolean): Promise<Note> {
  // Another service may keep changing the files.
  const isAtRest = isStopped && !(await isWritableInContainer(Mountpoint));
  const count = await countIn(Mountpoint, dirs, isAtRest ? FILES_MAX : RUNNING_FILES_MAX);
  const otherCount = await countOutside(Mountpoint, dirs);
  const role = await roleOf(Mountpoint, dirs);
  return { by: isAtRest ? STOPPED : agentId(), dirs, count, otherCount, ...(role && { role }) };
}

/** Reports whether a server's files are gone, even if a container can still write to the volume. */
export async function isServerGone(Mountpoint: string): Promise<boolean> {
  const note = await read(Mountpoint);
  return (
    note?.role === "server" &&
    !(await roleOf(Mountpoint, note.dirs)) &&
    (await areGone(Mountpoint, note))
  );
}

/** Call before a database starts on the volume, and when it has stopped. `dirs` are relative to the volume. */
export async function noteDatabase(Mountpoint: string, dirs: string[], isStopped: boolean) {
  const note = await noteOf(Mountpoint, dirs, isStopped);
  if (!(await isServerGone(Mountpoint))) await write(Mountpoint, note);
}

/** Call when a task has stopped whose files may be data. They may also be a queue, so they count only at rest. */
export async function noteFiles(Mountpoint: string, dirs: string[]): Promise<void> {
  const note = await noteOf(Mountpoint, dirs, true);
  if (note.by === STOPPED) await write(Mountpoint, { ...note, isGuess: true });
  else if ((await read(Mountpoint))?.isGuess) await forget(Mountpoint);
}

/** Call when a service starts on the volume. What it deletes is no accident. */
export async function noteWriter(Mountpoint: string): Promise<void> {
  const note = await read(Mountpoint);
  if (note?.isGuess) await forget(Mountpoint);
  else if (note?.by === STOPPED) await noteDatabase(Mountpoint, note.dirs, false);
}

/** Call when a move or a restore has filled the volume. No task may have named its data directory here yet. */
export async function noteArrival(Mountpoint: string): Promise<void> {
  if (await isWritableInContainer(Mountpoint)) return recountFiles(Mountpoint);
  const files = await listFiles([Mountpoint], OTHER_FILES_MAX);
  const found = files.filter((it) => SIGNATURES.has(basename(it))).map(dirname);
  // PostgreSQL repeats its file for each database.
  const tops = found.filter((it) => !found.includes(dirname(dirname(it))));
  const dirs = tops[0]
    ? [...new Set(tops)].map((it) => relative(Mountpoint, it))
    : (await read(Mountpoint))?.dirs;
  if (dirs) await noteFiles(Mountpoint, dirs);
}

/** Call when a user has accepted other data. */
export async function recountFiles(Mountpoint: string): Promise<void> {
  const note = await read(Mountpoint);
  if (note?.isGuess) await noteFiles(Mountpoint, note.dirs);
  else if (note)
    await write(Mountpoint, await noteOf(Mountpoint, note.dirs, note.by !== agentId()));
}

/** Call when a stale copy has become current. The operation that has filled it may have counted its files already. */
export async function noteHandOver(Mountpoint: string, hasWriters: boolean): Promise<void> {
  // No task would end the note.
  if (!hasWriters) await forget(Mountpoint);
  else if (!(await read(Mountpoint))?.isGuess) await noteArrival(Mountpoint);
}

async function areGone(Mountpoint: string, { dirs, count, otherCount }: Note): Promise<boolean> {
  const needed = Math.ceil(count * REMAINING_PART);
  const left = await countIn(Mountpoint, dirs, needed);
  if (left >= needed) return false;
  // An upgrade may have moved them to another directory of the volume.
  const others = await countOutside(Mountpoint, dirs);
  return others < OTHER_FILES_MAX && left + Math.max(0, others - otherCount) < needed;
}

/** @param isStale true for a copy that has been given up, or whose marker has yet to show its handover. */
export async function isEmptied(Mountpoint: string, isStale: boolean): Promise<boolean> {
  const note = await read(Mountpoint);
  if (!note || (isStale && !note.isGuess)) return false;
  const { by, dirs, count, otherCount, role } = note;
  const isGone = await areGone(Mountpoint, note);
  if (by === STOPPED && !isGone) return false;
  // A job may move the files away for a while.
  if (by !== agentId() && !(await isWritableInContainer(Mountpoint)))
    return isGone && areGone(Mountpoint, note);
  if (by === STOPPED) return false;
  // An entrypoint may be restoring the files, so it is not stopped.
  if (isGone && (await isServerGone(Mountpoint)))
    return !(await isWritableInContainer(Mountpoint)) && isServerGone(Mountpoint);
  const hasGrown =
    count < RUNNING_FILES_MAX && (await countIn(Mountpoint, dirs, count + 1)) > count;
  const hasOthers = otherCount < FILES_MAX && (await countOutside(Mountpoint, dirs)) > otherCount;
  // The server's file may go before the others.
  const isOther = ((await roleOf(Mountpoint, dirs)) ?? role) !== role;
  if (isGone || hasGrown || hasOthers || isOther || by !== agentId())
    await noteDatabase(Mountpoint, dirs, false);
  return false;
}
