/**
 * Serves the cluster API at the host's `docker.sock`. The engine's socket is renamed, and the socket of shoal's proxy
 * (keeper.ts) takes its path. Both are in `/run`, so after a reboot, or if shoal is missing, the path belongs to the
 * engine again.
 *
 * /run/docker.sock          the proxy's socket, or the engine's while the proxy cannot run
 * /run/docker-engine.sock   the engine's renamed socket
 * /run/shoal/host.sock      a hard link to the proxy's socket; removing this marker restores the original paths
 *
 * 1. Only an existing engine socket is replaced. While dockerd restarts, the path stays free so that it can bind.
 * 2. A proxy's socket is never mistaken for the engine's, or the proxy would forward requests to itself.
 * 3. The engine's socket always has a path: the paths are swapped atomically, and the result is checked afterwards.
 */
import { chmodSync, chownSync, linkSync, lstatSync, renameSync, rmSync, watch } from "node:fs";
import { dirname, join } from "node:path";
import type { Logger } from "../../platform/host/logger.ts";
import { swapFiles, fileIdOf, removeName } from "./file-id.ts";
import type { HostNames } from "./holder.ts";
import { connectTo } from "../../platform/host/socket-peer.ts";

/** Polling interval for the socket, in case a directory watch event is lost. */
const POLL_PERIOD_MS = 2_000;
/**
 * How long to wait before replacing a newly created engine socket, because dockerd and systemd set its owner and mode
 * by path after binding it.
 */
const SETTLE_MS = 100;

export type HostSocket = {
  /** Returns the current path of the engine's socket. */
  engineSocket(): string;
  /**
   * Returns true while this proxy should serve docker.sock: until /run/shoal/host.sock is removed, or another proxy
   * process takes over.
   */
  isWanted(): boolean;
};

/**
 * Returns the paths used to take over the Docker socket at `taken`. `marker` is a hard link to the proxy's socket, in
 * the agent's `socketDir`. `saved` is where the engine's socket is moved.
 */
export function hostNames(taken: string, socketDir: string): HostNames {
  return {
    taken,
    marker: join(socketDir, "host.sock"),
    saved: taken.replace(/(\.sock)?$/, "-engine.sock"),
  };
}

/**
 * Puts the proxy's socket in place of the engine's socket at `taken`, and does so again whenever the engine recreates
 * its socket. Restores the engine's socket when the marker file (/run/shoal/host.sock) is removed.
 */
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
      // Restore the engine's socket only if the marker file was removed. If it was replaced, another proxy process now
      // manages the paths.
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
    // After the swap, the path `own` holds the file that was at docker.sock. Delete that file if it is the socket of
    // this proxy or of the previous proxy. Otherwise it is Docker Engine's socket, so keep it.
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
      // Another process changed one of the socket paths during the swap. The next check tries again.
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
    // Use the engine's renamed socket, because the original path leads to this proxy or its successor.
    engineSocket: () => (isWanted || fileIdOf(names.saved) !== undefined ? names.saved : taken),
    isWanted: () => isWanted,
  };
}

/**
 * Moves the engine's socket back to its original path. The socket gets the owner and mode of the proxy socket that it
 * replaces.
 */
function giveBack({ taken, saved }: HostNames, file: string): void {
  const own = lstatSync(taken, { throwIfNoEntry: false });
  if (!own || fileIdOf(taken) !== file || fileIdOf(saved) === undefined) return;
  chownSync(saved, own.uid, own.gid);
  chmodSync(saved, own.mode & 0o777);
  if (!swapFiles(saved, taken)) return;
  if (fileIdOf(saved) === file) removeName(saved, file);
  else swapFiles(saved, taken);
}

/**
 * Moves the engine's socket back to docker.sock if shoal's proxy on that path is dead. This happens when the proxy and
 * the shell process that runs it (holder.ts) are both killed. Returns true if a repair was needed.
 */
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
