/** Finds the TCP ports on which the host listens, and the processes that own them. */
import { readdir, readFile, readlink } from "node:fs/promises";

/** State LISTEN in /proc/net/tcp. */
const LISTEN = "0A";
/** How many processes are searched for the owner of a socket. */
const PROCESSES_MAX = 4_096;
const FILES_MAX = 4_096;

/** Parses /proc/net/tcp or tcp6 into the listening ports and their socket inodes. */
export function parseListeners(text: string): { port: number; inode: string }[] {
  return text.split("\n").flatMap((line) => {
    const fields = line.trim().split(/\s+/);
    const [, local = "", , state] = fields;
    const port = Number.parseInt(local.split(":").at(-1) ?? "", 16);
    const inode = fields[9];
    if (state !== LISTEN || !Number.isInteger(port) || inode === undefined) return [];
    return [{ port, inode }];
  });
}

/** Returns the listening TCP sockets of this process's network namespace. */
export async function readListeners(): Promise<{ port: number; inode: string }[]> {
  const texts = await Promise.all(
    ["/proc/net/tcp", "/proc/net/tcp6"].map((path) => readFile(path, "utf8").catch(() => "")),
  );
  return texts.flatMap(parseListeners);
}

/** Returns the name and PID of the process that owns each socket, by inode. */
export async function findProcesses(inodes: readonly string[]): Promise<Map<string, string>> {
  const found = new Map<string, string>();
  for (const [inode, pid] of await findOwners(inodes)) {
    const name = await readFile(`/proc/${pid}/comm`, "utf8").catch(() => "");
    found.set(inode, `${name.trim() || "a process"} (pid ${pid})`);
  }
  return found;
}

/** Returns the PID of the process that owns each socket, by inode. */
export async function findOwners(inodes: readonly string[]): Promise<Map<string, number>> {
  const found = new Map<string, number>();
  const wanted = new Map(inodes.map((inode) => [`socket:[${inode}]`, inode]));
  if (wanted.size === 0) return found;
  const pids = (await readdir("/proc").catch(() => [])).filter((name) => /^\d+$/.test(name));
  for (const pid of pids.slice(0, PROCESSES_MAX)) {
    const files = await readdir(`/proc/${pid}/fd`).catch(() => []);
    for (const file of files.slice(0, FILES_MAX)) {
      const link = await readlink(`/proc/${pid}/fd/${file}`).catch(() => "");
      const inode = wanted.get(link);
      if (inode !== undefined && !found.has(inode)) found.set(inode, Number(pid));
    }
    if (found.size === wanted.size) break;
  }
  return found;
}
