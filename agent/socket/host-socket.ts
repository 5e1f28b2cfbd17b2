/**
 * Serves the cluster API at the host's `docker.sock`. The engine's socket is renamed and the keeper's socket takes its
 * path. Both are in `/run`, so after a reboot, or if shoal is missing, the path belongs to the engine again.
 *
 * /run/docker.sock          the keeper's socket; the engine's while no keeper can run
 * /run/docker-engine.sock   the engine's socket
 * /run/shoal/host.sock      the keeper's socket; removing it restores the original paths
 *
 * 1. Only an existing engine socket is replaced. While dockerd restarts, the path stays free so that it can bind.
 * 2. A keeper's socket is never mistaken for the engine's, or the keeper would proxy to itself.
 * 3. The engine's socket always has a path: the paths are swapped atomically, and the result is checked afterwards.
 */
import { chmodSync, chownSync, linkSync, lstatSync, renameSync, rmSync, watch } from "node:fs";
import { dirname, join } from "node:path";
import type { Logger } from "../host/logger.ts";
import { swapFiles, fileIdOf, removeName } from "./file-id.ts";
import type { HostNames } from "./holder.ts";
import { connectTo } from "../host/socket-peer.ts";

/** Polling interval for the socket, in case a directory watch event is lost. */
const POLL_PERIOD_MS = 2_000;
/** Wait before replacing a new socket: dockerd and systemd bind it first, then set its owner and mode by path. */
const SETTLE_MS = 100;

export type HostSocket = {
  /** Returns the current path of the engine's socket. */
  engineSocket(): string;
  /** True until the marker is removed or another keeper takes over. */
  isWanted(): boolean;
};

/** `socketDir` is the directory of the agent's socket. */
export function hostNames(taken: string, socketDir: string): HostNames {
  return {
    taken,
    marker: join(socketDir, "host.sock"),
    saved: taken.replace(/(\.sock)?$/, "-engine.sock"),
  };
}

/** Swaps the sockets, and again whenever the engine recreates its socket. Restores them when the marker is removed. */
export function keepHostSocket(
  taken: string,
  { file, before, agent }: { file: string; before?: string; agent: string },
  log: Logger,
): HostSocket {
  const names = hostNames(taken, dirname(agent));
  let isWanted = true;
  let seen: { text: string; atMs: number } | undefined;

  const look = () => {
    if (!isWanted) return;
    const marked = fileIdOf(names.marker);
    if (marked !== file) {
      isWanted = false;
      // If another keeper has taken over, that keeper now manages the paths.
      if (marked === undefined) giveBack(names, file);
      log.info({ path: taken }, "Stopped serving the host's Docker socket");
      return;
    }
    const there = lstatSync(taken, { throwIfNoEntry: false });
    const id = there?.isSocket() ? `${there.dev}:${there.ino}` : undefined;
    if (!there || id === undefined || id === file) return;
    const text = `${id} ${there.mode} ${there.uid} ${there.gid}`;
    if (id !== before && seen?.text !== text) seen = { text, atMs: performance.now() };
    if (id !== before && performance.now() - (seen?.atMs ?? 0) < SETTLE_MS) {
      setTimeout(guarded, SETTLE_MS);
      return;
    }
    chownSync(names.marker, there.uid, there.gid);
    chmodSync(names.marker, there.mode & 0o777);
    const own = `${taken}.${process.pid}`;
    linkSync(names.marker, own);
    const isDone = swapFiles(own, taken);
    // The swapped-out file is the engine's socket, unless it belongs to this or the previous keeper.
    if ([file, before].includes(fileIdOf(own))) rmSync(own);
    else renameSync(own, names.saved);
    if (isDone)
      log.info(
        { path: taken, engine: names.saved },
        "Serving the cluster API on the host's Docker socket",
      );
  };
  const guarded = () => {
    try {
      look();
    } catch (error) {
      // A path changed between two steps. The next check starts from the new state.
      log.warn(
        { path: taken, err: String(error) },
        "Failed to take over the host's Docker socket; retrying",
      );
    }
  };
  guarded();
  setInterval(guarded, POLL_PERIOD_MS);
  for (const folder of new Set([dirname(taken), dirname(names.marker)])) watch(folder, guarded);
  return {
    // Use the saved path, because the original path leads to this keeper or its successor.
    engineSocket: () => (isWanted || fileIdOf(names.saved) !== undefined ? names.saved : taken),
    isWanted: () => isWanted,
  };
}

/** Moves the engine's socket back to its original path, and applies any owner and mode set on that path since. */
function giveBack({ taken, saved }: HostNames, file: string): void {
  const own = lstatSync(taken, { throwIfNoEntry: false });
  if (!own || fileIdOf(taken) !== file || fileIdOf(saved) === undefined) return;
  chownSync(saved, own.uid, own.gid);
  chmodSync(saved, own.mode & 0o777);
  if (!swapFiles(saved, taken)) return;
  if (fileIdOf(saved) === file) removeName(saved, file);
  else swapFiles(saved, taken);
}

/** Restores the engine's socket if the keeper and the holder were both killed. Returns true if it did so. */
export async function repairHostSocket(names: HostNames): Promise<boolean> {
  const file = fileIdOf(names.taken);
  if (file === undefined || fileIdOf(names.saved) === undefined) return false;
  if (!(await isDead(names.taken)) || (await isDead(names.saved))) return false;
  giveBack(names, file);
  return true;
}

async function isDead(path: string): Promise<boolean> {
  const connection = await connectTo(path);
  connection?.destroy();
  return connection === undefined;
}
