/**
 * Switches the host's docker.sock to shoal's cluster API proxy or back to the engine, and supervises the proxy process.
 */
import { mkdirSync, renameSync, rmSync } from "node:fs";
import net from "node:net";
import { dirname } from "node:path";
import { assert } from "../../../core/assert.ts";
import { ClusterError } from "../../../core/errors.ts";
import { waitUntil } from "../../../net/wait.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { fileIdOf, isNameRemoved, removeName } from "./file-id.ts";
import { startHolder } from "./holder.ts";
import { hostNames, repairHostSocket } from "./host-socket.ts";
import { fdOf } from "../../../net/sockets/fd.ts";
import { listenOn } from "../../../net/sockets/listen.ts";
import { connectTo, peerPidOf } from "../../platform/host/socket-peer.ts";

const READY_WAIT = { periodMs: 50, timeoutMs: 10_000 };
const GUARD_PERIOD_MS = 5_000;

/**
 * Starts a proxy that serves the cluster API on the host's Docker socket. `taken` is the path of that socket.
 * @throws {ClusterError} with code `unavailable` on failure. The engine then keeps its socket.
 */
export async function takeHostSocket(taken: string, agent: string): Promise<void> {
  const names = hostNames(taken, dirname(agent));
  const { marker } = names;
  mkdirSync(dirname(marker), { recursive: true, mode: 0o755 });
  await repairHostSocket(names);
  const before = fileIdOf(marker);
  const fresh = `${marker}.new`;
  rmSync(fresh, { force: true });
  const server = net.createServer();
  await listenOn(server, fresh);
  const file = fileIdOf(fresh);
  const fd = fdOf(server);
  assert(
    file !== undefined && fd !== undefined,
    "the listening server has no socket file or no file descriptor",
  );
  renameSync(fresh, marker);
  const args = ["--agent", agent, "--host", taken, ...(before ? ["--before", before] : [])];
  startHolder({ listenerFd: fd, file, args, host: names });
  // The child process has inherited the listening socket, so this process can close its copy.
  server.close();
  const isReady = async () => {
    const connection = await connectTo(marker);
    const pid = connection && peerPidOf(connection);
    connection?.destroy();
    if (pid === undefined || pid === process.pid) return false;
    // Also ready if docker.sock is missing, which means that the engine is not running. The proxy will replace
    // docker.sock when the engine creates it.
    return [file, undefined].includes(fileIdOf(taken));
  };
  if (await waitUntil(READY_WAIT, isReady)) return;
  rmSync(marker, { force: true });
  throw new ClusterError(
    "unavailable",
    `Failed to serve the cluster API on ${taken}: the proxy was not ready after ${READY_WAIT.timeoutMs / 1_000} s. The socket still belongs to the Docker Engine`,
  );
}

/** Asks the proxy process to restore the engine's socket, or restores it directly if the proxy is not running. */
export async function giveHostSocketBack(taken: string, agent: string): Promise<void> {
  const names = hostNames(taken, dirname(agent));
  const file = fileIdOf(names.marker);
  rmSync(names.marker, { force: true });
  if (file === undefined) return;
  // The proxy swaps the two sockets first, and deletes its own afterwards. Until then, the path for the engine's
  // renamed socket leads to the proxy.
  const isDone = async () =>
    fileIdOf(taken) === file ? await repairHostSocket(names) : isNameRemoved(names.saved, file);
  if (await waitUntil(READY_WAIT, isDone)) return;
  if (fileIdOf(taken) !== file) return removeName(names.saved, file);
  throw new ClusterError(
    "unavailable",
    `Failed to return ${taken} to the Docker Engine: the shoal-socket process is not responding`,
  );
}

/**
 * Periodically checks that the proxy on the host's docker.sock is alive. If both the proxy and the shell process that
 * restarts it were killed, this function restores the engine's socket and starts a new proxy. It runs until the agent
 * exits. If `shoal host-socket` is not in use, each check costs only a file lookup.
 */
export async function guardHostSocket(taken: string, agent: string, log: Logger): Promise<never> {
  const names = hostNames(taken, dirname(agent));
  for (;;) {
    try {
      if (await repairHostSocket(names)) {
        log.warn(
          { path: taken },
          "shoal's proxy on the host's Docker socket died; restored the engine's socket, so docker commands now reach the local Docker Engine directly",
        );
        if (fileIdOf(names.marker) !== undefined) await takeHostSocket(taken, agent);
      }
    } catch (error) {
      log.warn({ path: taken, err: String(error) }, "Failed to repair the host's Docker socket");
    }
    await Bun.sleep(GUARD_PERIOD_MS);
  }
}
