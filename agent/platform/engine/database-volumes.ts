/**
 * Notices that a database's volume has been emptied while its task was down. A replica may empty its own before it
 * copies its primary, and fail, so files that go while this agent runs the task do not count.
 */
import { readFileSync } from "node:fs";
import { readFile, truncate, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { isEmpty } from "./file-trees.ts";
import { isMountedInContainer, unlessMissing } from "./mount-points.ts";

/** The file is next to the marker. It is empty without files, and else has `STOPPED` or the agent that saw them. */
const FILE_NAME = "shoal-database";
const STOPPED = "stopped";

let agent: string | undefined;
/** The process's ID and start time are the same in all threads. */
const agentId = () =>
  (agent ??= `${process.pid}/${readFileSync("/proc/self/stat", "utf8").split(") ")[1]?.split(" ")[19]}`);

const fileOf = (Mountpoint: string) => join(dirname(Mountpoint), FILE_NAME);
// A full disk must not make the marker unreadable.
const write = (Mountpoint: string, text: string) =>
  writeFile(fileOf(Mountpoint), text, { flush: true }).catch(() => {});

/** Call before a database starts on the volume, and when it has been stopped. */
export async function noteDatabase(Mountpoint: string, isStopped: boolean): Promise<void> {
  await write(Mountpoint, (await isEmpty(Mountpoint)) ? "" : isStopped ? STOPPED : agentId());
}

/** Call when the volume gets other data on purpose. */
export const forgetFiles = (Mountpoint: string) => truncate(fileOf(Mountpoint)).catch(() => {});

export async function isEmptied(Mountpoint: string): Promise<boolean> {
  const seenBy = await readFile(fileOf(Mountpoint), "utf8").catch(unlessMissing);
  if (seenBy === undefined) return false;
  if (!(await isEmpty(Mountpoint))) {
    const isEarlier = seenBy !== STOPPED && seenBy !== agentId();
    if (seenBy === "" || (isEarlier && (await isMountedInContainer(Mountpoint))))
      await write(Mountpoint, agentId());
    return false;
  }
  if (seenBy === "") return false;
  // A job may move the files away for a while.
  const isInUse = seenBy === agentId() || (await isMountedInContainer(Mountpoint));
  if (isInUse && seenBy !== STOPPED) await forgetFiles(Mountpoint);
  return !isInUse && isEmpty(Mountpoint);
}
