/**
 * Implements sd_notify(3) by sending one datagram to the socket in NOTIFY_SOCKET. Bun has no Unix datagram sockets, so
 * libc is called directly. Does nothing outside systemd.
 */
import { dlopen, FFIType, ptr } from "bun:ffi";

const AF_UNIX = 1;
const SOCK_DGRAM = 2;

/** Sends a state such as `READY=1`, `STOPPING=1` or `STATUS=…`. */
export function notifySystemd(state: string): void {
  const path = process.env["NOTIFY_SOCKET"];
  if (!path) return;
  const libc = dlopen("libc.so.6", {
    socket: { args: [FFIType.i32, FFIType.i32, FFIType.i32], returns: FFIType.i32 },
    sendto: {
      args: [FFIType.i32, FFIType.ptr, FFIType.u64, FFIType.i32, FFIType.ptr, FFIType.u32],
      returns: FFIType.i64,
    },
    close: { args: [FFIType.i32], returns: FFIType.i32 },
  });
  const fd = libc.symbols.socket(AF_UNIX, SOCK_DGRAM, 0);
  if (fd < 0) return;
  const name = Buffer.from(path);
  // Build a struct sockaddr_un: the address family (little-endian on every platform that Bun supports), then the path.
  // A leading "@" denotes an abstract socket.
  const address = Buffer.concat([Buffer.from([AF_UNIX, 0]), name, Buffer.from([0])]);
  if (path.startsWith("@")) address[2] = 0;
  const length = path.startsWith("@") ? address.length - 1 : address.length;
  const message = Buffer.from(state);
  libc.symbols.sendto(fd, ptr(message), message.length, 0, ptr(address), length);
  libc.symbols.close(fd);
}

const EXTEND_PERIOD_MS = 5_000;
/** The time that remains for the rest of the stop, like TimeoutStopSec in the unit. */
const EXTEND_BY_MS = 30_000;

/** Keeps systemd's stop timeout from expiring until `work` has settled. `work` must have its own deadline. */
export async function extendSystemdTimeout<T>(work: Promise<T>): Promise<T> {
  const extend = () => notifySystemd(`EXTEND_TIMEOUT_USEC=${EXTEND_BY_MS * 1_000}`);
  const timer = setInterval(extend, EXTEND_PERIOD_MS);
  extend();
  try {
    return await work;
  } finally {
    clearInterval(timer);
  }
}
