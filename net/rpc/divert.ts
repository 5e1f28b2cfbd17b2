/**
 * Moves a Raft connection from the main thread, which owns the listening port, to the consensus thread. A TLS session
 * cannot change threads, so the socket moves before its handshake: the main thread peeks at the ClientHello, and passes
 * on a duplicate of the descriptor if the server name is RAFT_SERVER_NAME.
 *
 * Nothing here is trusted or required. The consensus thread authenticates the peer itself, and a connection that is
 * not diverted works through the main thread, only more slowly.
 */
import { dlopen, FFIType } from "bun:ffi";
import type { Server, Socket } from "node:net";
import { fdOf } from "../sockets/fd.ts";
import { RAFT_SERVER_NAME } from "./tls.ts";

/** Sources: tcp(7), recv(2) and fcntl(2). The values are the same on x86-64 and arm64. */
const IPPROTO_TCP = 6;
const TCP_DEFER_ACCEPT = 9;
const MSG_PEEK = 0x2;
const MSG_DONTWAIT = 0x40;
const F_DUPFD_CLOEXEC = 1030;

const PEEK_BYTES = 2_048;
/** Anyone can ask for the server name, so this limit keeps a flood of handshakes off the consensus thread. */
const DIVERTED_PER_SECOND_MAX = 32;

/**
 * Returns a function that takes each new socket of a listening server. It returns true if it has passed the socket to
 * `accept`, which then owns the descriptor.
 */
export function divertRaft(
  server: Server,
  accept: (fd: number) => void,
): (socket: Socket) => boolean {
  const { i32, i64_fast: size, ptr: pointer } = FFIType;
  const { symbols: libc } = dlopen("libc.so.6", {
    setsockopt: { args: [i32, i32, i32, pointer, i32], returns: i32 },
    recv: { args: [i32, pointer, size, i32], returns: size },
    fcntl: { args: [i32, i32, i32], returns: i32 },
  });
  // Accept a connection only once its first bytes have arrived, or after a second, so that there is something to see.
  libc.setsockopt(fdOf(server) ?? -1, IPPROTO_TCP, TCP_DEFER_ACCEPT, Int32Array.of(1), 4);
  const hello = Buffer.alloc(PEEK_BYTES);
  let window = { second: 0, count: 0 };

  return (socket) => {
    const fd = fdOf(socket);
    if (fd === undefined) return false;
    const length = Number(libc.recv(fd, hello, PEEK_BYTES, MSG_PEEK | MSG_DONTWAIT));
    if (length <= 0 || !hello.subarray(0, length).includes(RAFT_SERVER_NAME)) return false;
    const second = Math.floor(performance.now() / 1_000);
    if (second !== window.second) window = { second, count: 0 };
    if (++window.count > DIVERTED_PER_SECOND_MAX) return false;
    const duplicate = libc.fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (duplicate < 0) return false;
    socket.destroy();
    accept(duplicate);
    return true;
  };
}
