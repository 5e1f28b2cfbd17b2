/** Listens on the Docker-compatible Unix socket and hands each client to connection.ts. */
import { chmodSync, chownSync, renameSync, rmSync } from "node:fs";
import { lstat, readFile, rmdir, unlink } from "node:fs/promises";
import net from "node:net";
import { ClusterError } from "../../../core/errors.ts";
import { fdOf } from "../../../net/sockets/fd.ts";
import { listenOn } from "../../../net/sockets/listen.ts";
import { connectTo, destroyWhenGone, isAlive, peerPidOf } from "../../platform/host/socket-peer.ts";
import { isOnStandby, switchToStandby } from "../../platform/host/standby-socket.ts";
import { type ClientLimits, createConnectionLimiter } from "./connection-limit.ts";
import { type ServedClient, serveClient } from "./connection.ts";
import type { ProxyUpstreams } from "./upstreams.ts";

/** The socket's file mode. As with dockerd's socket, only the owner and the group may connect. */
const SOCKET_MODE = 0o660;
/** Grace period for in-flight requests when the listener closes. */
const SHUTDOWN_GRACE_MS = 1_000;

export type ApiProxyOptions = ProxyUpstreams & {
  socketPath: string;
  limits?: Partial<ClientLimits>;
};

export type ApiProxy = {
  server: net.Server;
  clientCount(): number;
  /** Closes all connections, after a short grace period for in-flight requests. */
  close(): Promise<void>;
};

/** Creates the proxy. The caller must make the returned `server` listen. */
export function createApiProxy(options: ProxyUpstreams, limits?: Partial<ClientLimits>): ApiProxy {
  const clients = new Map<net.Socket, ServedClient>();
  const limiter = createConnectionLimiter(limits);
  const server = net.createServer({ allowHalfOpen: true }, (client) => {
    client.on("close", () => clients.delete(client));
    destroyWhenGone(client);
    clients.set(client, serveClient(client, options, limiter));
  });
  return {
    server,
    clientCount: () => clients.size,
    close: async () => {
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      for (const served of clients.values()) served.retire();
      const timer = setTimeout(() => {
        for (const client of clients.keys()) client.destroy();
      }, SHUTDOWN_GRACE_MS);
      await closed;
      clearTimeout(timer);
    },
  };
}

/**
 * Listens on `socketPath`, replacing a stale or standby socket. Returns the listener's descriptor, so that
 * another process can keep the socket open after this one exits.
 * @throws {ClusterError} with code `in-use` if another process serves the path, or the path is not a socket.
 */
export async function startApiProxy(
  options: ApiProxyOptions,
): Promise<{ fd: number | undefined; close(): Promise<void> }> {
  const { socketPath } = options;
  if (!isOnStandby(socketPath)) await removeStaleSocket(socketPath);
  const gid = process.getuid?.() === 0 ? await dockerGroupId() : undefined;
  const proxy = createApiProxy(options, options.limits);
  // Bind another path and rename it, so that clients find the standby socket or this one at every moment.
  const boundPath = `${socketPath}.new`;
  rmSync(boundPath, { force: true });
  await listenOn(proxy.server, boundPath);
  // The socket is safe until its group and mode are set here, because the usual umask lets only root connect. Do not
  // use `await` below: a connection could then be served before the caller has started the upstream servers.
  if (gid !== undefined) chownSync(boundPath, 0, gid);
  chmodSync(boundPath, SOCKET_MODE);
  renameSync(boundPath, socketPath);
  return {
    fd: fdOf(proxy.server),
    close: async () => {
      switchToStandby(socketPath);
      await proxy.close();
    },
  };
}

async function removeStaleSocket(path: string): Promise<void> {
  const stats = await lstat(path).catch(ignoreMissing);
  if (!stats) return;
  // Remove an empty directory at the path. The engine creates one if a container bind-mounts the socket while the
  // socket is missing.
  if (stats.isDirectory()) await rmdir(path).catch(() => undefined);
  else if (stats.isSocket()) {
    if (await isServed(path)) {
      throw new ClusterError(
        "in-use",
        `Cannot listen on "${path}": another process is using this socket. Stop that process, or choose another path`,
      );
    }
    await unlink(path).catch(ignoreMissing);
  }
  if (await lstat(path).catch(ignoreMissing)) {
    throw new ClusterError(
      "in-use",
      `Cannot listen on "${path}": the path exists and is not a socket. Remove the file, or choose another path`,
    );
  }
}

/**
 * Returns true if a live process serves the socket. A successful connection is not enough, because a helper process may
 * keep the socket of an exited agent open (../socket/holder.ts).
 */
async function isServed(path: string): Promise<boolean> {
  const connection = await connectTo(path);
  if (!connection) return false;
  const pid = peerPidOf(connection);
  connection.destroy();
  return pid === undefined || isAlive(pid);
}

async function dockerGroupId(): Promise<number | undefined> {
  const groups = await readFile("/etc/group", "utf8").catch(ignoreMissing);
  const gid = /^docker:[^:]*:(\d+):/m.exec(groups ?? "")?.[1];
  return gid === undefined ? undefined : Number(gid);
}

function ignoreMissing(error: unknown): undefined {
  if (error instanceof Error && "code" in error && error.code === "ENOENT") return undefined;
  throw error;
}
