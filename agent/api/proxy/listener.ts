/**
 * The listeners of the docker-compatible API: the unix socket, and whoever else has clients to serve. What is done with
 * a client's bytes is connection.ts's.
 */
import { chmodSync, chownSync } from "node:fs";
import { lstat, readFile, rmdir, unlink } from "node:fs/promises";
import net from "node:net";
import { ClusterError } from "../../../core/errors.ts";
import { connectTo, destroyWhenGone, fdOf, isAlive, peerPidOf } from "../../host/socket-peer.ts";
import { type ClientLimits, createClientRoom } from "./connection-limit.ts";
import { type FrontUpstreams, type ServedClient, serveClient } from "./connection.ts";

/** The socket's owner and group may connect, others not, as with dockerd's. */
const SOCKET_MODE = 0o660;
/** How long requests that came before the end may still take to be answered. */
const LAST_ANSWERS_MS = 1_000;

export type FrontOptions = FrontUpstreams & {
  /** Where docker clients connect. */
  socketPath: string;
  limits?: Partial<ClientLimits>;
};

export type Front = {
  server: net.Server;
  clientCount(): number;
  /** Ends all connections; answers that are due get a moment for it. */
  close(): Promise<void>;
};

/** Serves whoever connects to `server`, which is the caller's to let listen. */
export function createFront(options: FrontUpstreams, limits?: Partial<ClientLimits>): Front {
  const clients = new Map<net.Socket, ServedClient>();
  const room = createClientRoom(limits);
  const server = net.createServer({ allowHalfOpen: true }, (client) => {
    client.on("close", () => clients.delete(client));
    destroyWhenGone(client);
    clients.set(client, serveClient(client, options, room));
  });
  return {
    server,
    clientCount: () => clients.size,
    close: async () => {
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      for (const served of clients.values()) served.retire();
      const timer = setTimeout(() => {
        for (const client of clients.keys()) client.destroy();
      }, LAST_ANSWERS_MS);
      await closed;
      clearTimeout(timer);
    },
  };
}

/**
 * Listens on `socketPath`; a socket file that nobody serves is replaced. `fd` is the listening socket's, for
 * whoever keeps it open beyond this process.
 * @throws {ClusterError} in-use when another process serves that path, or it is no socket.
 */
export async function startFront(
  options: FrontOptions,
): Promise<{ fd: number | undefined; close(): Promise<void> }> {
  await removeStaleSocket(options.socketPath);
  const gid = process.getuid?.() === 0 ? await dockerGroupId() : undefined;
  const front = createFront(options, options.limits);
  await new Promise<void>((resolve, reject) => {
    front.server.once("error", reject);
    front.server.listen(options.socketPath, resolve);
  });
  // Under the usual umask nobody but root can connect before these two are done. From here to what the caller does
  // next no connection is served: it may still have to begin what answers them.
  if (gid !== undefined) chownSync(options.socketPath, 0, gid);
  chmodSync(options.socketPath, SOCKET_MODE);
  return {
    fd: fdOf(front.server),
    close: async () => {
      await front.close();
      await unlink(options.socketPath).catch(ignoreMissing);
    },
  };
}

async function removeStaleSocket(path: string): Promise<void> {
  const found = await lstat(path).catch(ignoreMissing);
  if (!found) return;
  // Where an engine was to mount the socket while it was not there, it has made a directory.
  if (found.isDirectory()) await rmdir(path).catch(() => undefined);
  else if (found.isSocket()) {
    if (await isServed(path)) {
      throw new ClusterError("in-use", `Cannot listen on "${path}": another process serves it`);
    }
    await unlink(path).catch(ignoreMissing);
  }
  if (await lstat(path).catch(ignoreMissing)) {
    throw new ClusterError(
      "in-use",
      `Cannot listen on "${path}": a file that is no socket is there`,
    );
  }
}

/** Not by an agent that has ended, whose listener a holder keeps open (../../socket/holder.ts). */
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
