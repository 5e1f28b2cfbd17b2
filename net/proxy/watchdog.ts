/**
 * Kills a worker that hangs, so that its task is replaced. This runs in the agent, because a health check in the
 * proxy's spec would replace every proxy at an upgrade, and could not tell a hung worker from a slow one.
 */
import { readFile } from "node:fs/promises";
import { findOwners, readListeners } from "../sockets/listeners.ts";
import { masterSocketArgument } from "./layout.ts";

const HUNG_MS = 60_000;
/** The worker is examined this many times before it counts as hung. Each time searches the host's processes. */
const SAMPLES = 6;

type Process = { pid: number; parentPid: number; isIdle: boolean; cpuTicks: number };

/** Returns the process if it is an HAProxy that was started on `dir`. The fields are those of proc_pid_stat(5). */
async function readProcess(pid: number, dir: string): Promise<Process | undefined> {
  const read = (name: string) => readFile(`/proc/${pid}/${name}`, "utf8").catch(() => "");
  const [command, stat] = await Promise.all([read("cmdline"), read("stat")]);
  if (!command.split("\0").includes(masterSocketArgument(dir))) return undefined;
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return {
    pid,
    parentPid: Number(fields[1]),
    // A process that waits for a CPU or for the disk is only slow.
    isIdle: /^[STt]$/.test(fields[0] ?? ""),
    cpuTicks: Number(fields[11]) + Number(fields[12]),
  };
}

async function findWorker(ports: readonly number[], dir: string): Promise<Process | undefined> {
  const inodes = (await readListeners()).flatMap((it) => (ports.includes(it.port) ? it.inode : []));
  for (const pid of (await findOwners(inodes)).values()) {
    const worker = await readProcess(pid, dir);
    if (worker) return worker;
  }
  return undefined;
}

function kill(pid: number): void {
  try {
    process.kill(pid, "SIGKILL");
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ESRCH") throw error;
  }
}

/** Creates the watchdog for the HAProxy that sees the proxy's directory as `dir`. */
export function createWatchdog(dir: string, hungMs = HUNG_MS) {
  let idle: { key: string; samples: number } | undefined;
  let dueMs = 0;
  let silentSinceMs: number | undefined;
  return {
    /** Is true somewhat before the kill, and also for a worker that is busy or gone. */
    isDown: () => performance.now() - (silentSinceMs ?? Infinity) >= hungMs - hungMs / SAMPLES,
    answered: () => {
      silentSinceMs = undefined;
      idle = undefined;
    },
    /** Call when no worker has responded. Returns true if it has killed the one that holds `ports`. */
    unanswered: async (ports: readonly number[]): Promise<boolean> => {
      silentSinceMs ??= performance.now();
      if (performance.now() < dueMs) return false;
      dueMs = performance.now() + hungMs / SAMPLES;
      const worker = await findWorker(ports, dir);
      const key = worker?.isIdle ? `${worker.pid} ${worker.cpuTicks}` : undefined;
      idle = key ? { key, samples: key === idle?.key ? idle.samples + 1 : 0 } : undefined;
      if (!worker || !idle || idle.samples < SAMPLES) return false;
      idle = undefined;
      // The master exits with its worker, unless it hangs too.
      const master = await readProcess(worker.parentPid, dir);
      for (const { pid } of master ? [worker, master] : [worker]) kill(pid);
      return true;
    },
  };
}
