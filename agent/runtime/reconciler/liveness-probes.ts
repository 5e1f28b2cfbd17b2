/** Liveness probes that work while the engine is down: a ping of its socket, and container process state from /proc. */
import { readFileSync } from "node:fs";
import type { EngineOutage } from "../../../core/objects/engine-outage.ts";
import { pingEngine } from "../../platform/engine/probes.ts";
import { attempt } from "./own-sockets.ts";

/** A container's first process. `startedAt` distinguishes it from a later process with the same PID. */
export type ContainerProcess = { pid: number; startedAt: string };

export type LivenessProbes = {
  /** Resolves with the failure, or `undefined` if the engine responds. Never rejects. */
  pingEngine(): Promise<EngineOutage | undefined>;
  /**
   * Identifies a container's process. Returns `undefined` unless /proc shows that the PID belongs to this container.
   */
  findProcess(container: { id: string; pid: number }): ContainerProcess | undefined;
  /**
   * Returns true if a process with this PID exists. The check is cheap (one system call), but is also true for zombies
   * and reused PIDs.
   */
  hasPid(pid: number): boolean;
  /** Returns true only if the process has certainly exited. */
  hasExited(process: ContainerProcess): boolean;
};

/** Field numbers in /proc/PID/stat, counted from the field after the command name. Source: proc(5). */
const STAT = { state: 0, threads: 17, startTime: 19 };

export function createLivenessProbes(engineSocket: string): LivenessProbes {
  const bootId = readOrUndefined("/proc/sys/kernel/random/boot_id")?.trim() ?? "";
  const startOf = (fields: string[]) => `${bootId}/${fields[STAT.startTime]}`;
  return {
    pingEngine: () => pingEngine(engineSocket),
    findProcess: ({ id, pid }) => {
      const stat = readOrUndefined(`/proc/${pid}/stat`);
      // Check that the process is in this container's cgroup. Do so after reading `stat`, so that the start time cannot
      // belong to an earlier process with the same PID.
      const isOwn = readOrUndefined(`/proc/${pid}/cgroup`)?.includes(id);
      return stat && isOwn ? { pid, startedAt: startOf(statFields(stat)) } : undefined;
    },
    hasPid: (pid) => {
      try {
        return process.kill(pid, 0);
      } catch (error) {
        return !isNoSuchProcess(error);
      }
    },
    hasExited: ({ pid, startedAt }) => {
      try {
        const fields = statFields(readFileSync(`/proc/${pid}/stat`, "utf8"));
        // Check the thread count too, because a process also shows state Z when only its main thread has exited.
        const isZombie = fields[STAT.state] === "Z" && fields[STAT.threads] === "1";
        return isZombie || startOf(fields) !== startedAt;
      } catch (error) {
        return isNoSuchProcess(error);
      }
    },
  };
}

function statFields(stat: string): string[] {
  return stat.slice(stat.lastIndexOf(")") + 2).split(" ");
}

/**
 * Returns true if the error means that the process no longer exists. Other errors, such as EMFILE, say nothing about
 * the process.
 */
function isNoSuchProcess(error: unknown): boolean {
  const { code } = error as NodeJS.ErrnoException;
  return code === "ENOENT" || code === "ESRCH";
}

const readOrUndefined = (path: string) => attempt(() => readFileSync(path, "utf8"));
