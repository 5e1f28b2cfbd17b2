/** Finds the sockets of a container that shares the host's network, through the file descriptors of its processes. */
import { readdirSync, readFileSync, readlinkSync } from "node:fs";

/** The descriptors and threads of all processes. This bounds one reading to about 20 ms. */
const ENTRIES_MAX = 4_096;

/** Returns the sockets' inode numbers, or undefined if not all of the container's descriptors can be read. */
export function readSocketInodes(pid: number): Set<number> | undefined {
  if (attempt(() => readFileSync(`/proc/${pid}/task/${pid}/children`)) === undefined)
    return undefined;
  const inodes = new Set<number>();
  const pids = [`${pid}`];
  let count = 0;
  for (const each of pids) {
    const [fds, threads] = [entriesIn(`/proc/${each}/fd`), entriesIn(`/proc/${each}/task`)];
    count += 1 + fds.length + threads.length;
    if (count > ENTRIES_MAX) return undefined;
    for (const fd of fds) {
      const inode = attempt(() => readlinkSync(`/proc/${each}/fd/${fd}`))?.match(
        /^socket:\[(\d+)/,
      )?.[1];
      if (inode) inodes.add(Number(inode));
    }
    for (const thread of threads) {
      const text = attempt(() => readFileSync(`/proc/${each}/task/${thread}/children`, "utf8"));
      pids.push(...(text?.match(/\d+/g) ?? []));
    }
  }
  return inodes;
}

const entriesIn = (directory: string) => attempt(() => readdirSync(directory)) ?? [];

/** A process or a descriptor can go at any moment. */
export function attempt<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
