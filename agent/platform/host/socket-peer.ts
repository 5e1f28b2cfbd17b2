/** The peer process of a Unix socket, which Bun does not expose. Source: unix(7), SO_PEERCRED. */
import { dlopen, FFIType, ptr } from "bun:ffi";
import { readFileSync } from "node:fs";
import net from "node:net";
import { fdOf } from "../../../net/sockets/fd.ts";

const SOL_SOCKET = 1;
const SO_PEERCRED = 17;
/** struct ucred: pid, uid, gid. */
const UCRED_BYTES = 12;

/**
 * Destroys a half-open server-side socket once its client has disappeared. Bun emits the same `end` event for a client
 * that only finished writing and for a killed client, so the descriptor is polled to tell them apart.
 */
export function destroyWhenGone(client: net.Socket): void {
  client.once("end", () => {
    const timer = setInterval(() => {
      if (fdOf(client) === undefined) client.destroy();
    }, CLOSED_POLL_MS).unref();
    client.once("close", () => clearInterval(timer));
  });
}
const CLOSED_POLL_MS = 1_000;

let libc: ReturnType<typeof openLibc> | undefined;
function openLibc() {
  const { i32, ptr: pointer } = FFIType;
  return dlopen("libc.so.6", {
    getsockopt: { args: [i32, i32, i32, pointer, pointer], returns: i32 },
  });
}

/**
 * Returns the PID of the process at the other end of a Unix socket, or undefined if the kernel does not report it. For
 * a client socket, this is the process that called listen(), even if it has since exited. For a server socket, it is
 * the process that connected.
 */
export function peerPidOf(socket: net.Socket): number | undefined {
  return credentialsOf(socket)?.[0] || undefined;
}

/** Returns the user ID of the peer process. */
export function peerUidOf(socket: net.Socket): number | undefined {
  return credentialsOf(socket)?.[1];
}

function credentialsOf(socket: net.Socket): Int32Array | undefined {
  const fd = fdOf(socket);
  if (fd === undefined) return undefined;
  libc ??= openLibc();
  const credentials = new Int32Array(UCRED_BYTES / Int32Array.BYTES_PER_ELEMENT);
  const length = new Int32Array([UCRED_BYTES]);
  const result = libc.symbols.getsockopt(
    fd,
    SOL_SOCKET,
    SO_PEERCRED,
    ptr(credentials),
    ptr(length),
  );
  return result === 0 ? credentials : undefined;
}

/** Checks whether a process is running. A zombie counts as dead. */
export function isAlive(pid: number): boolean {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    // The state follows the command name in parentheses, which may itself contain any character.
    return !/^[ZX]/.test(stat.slice(stat.lastIndexOf(") ") + 2));
  } catch {
    return false;
  }
}

/** Connects to a Unix socket. Resolves with undefined if the connection fails. */
export function connectTo(path: string): Promise<net.Socket | undefined> {
  return new Promise((resolve) => {
    const socket = net.connect({ path });
    socket.once("connect", () => resolve(socket));
    socket.on("error", () => resolve(undefined));
  });
}
