/** Finds the sockets of a container that shares the host's network, through the file descriptors of its processes. */
import { readdirSync, readFileSync, readlinkSync } from "node:fs";

/** These bound one reading to about 20 ms. Servers open their listening sockets first, and in their first processes. */
const PROCESSES_MAX = 32;
const ENTRIES_MAX = 128;

/** Returns the sockets' inode numbers, or undefined if the container's processes cannot be read. */
export function readSocketInodes(pid: number): Set<number> | undefined {
  if (attempt(() => readFileSync(`/proc/${pid}/task/${pid}/children`)) === undefined)
    return undefined;
  const inodes = new Set<number>();
  const pids = [`${pid}`];
  for (const each of pids) {
    for (const fd of lowestIn(`/proc/${each}/fd`)) {
      const inode = attempt(() => readlinkSync(`/proc/${each}/fd/${fd}`))?.match(
        /^socket:\[(\d+)/,
      )?.[1];
      if (inode) inodes.add(Number(inode));
    }
    for (const thread of lowestIn(`/proc/${each}/task`)) {
      const text = attempt(() => readFileSync(`/proc/${each}/task/${thread}/children`, "utf8"));
      pids.push(...(text?.match(/\d+/g) ?? []).slice(0, PROCESSES_MAX - pids.length));
    }
  }
  return inodes;
}

const lowestIn = (directory: string) =>
  (attempt(() => readdirSync(directory)) ?? [])
    .map(Number)
    .sort((a, b) => a - b)
    .slice(0, ENTRIES_MAX);

/** A process or a descriptor can go at any moment. */
export function attempt<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
