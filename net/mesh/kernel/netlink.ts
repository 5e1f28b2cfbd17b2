/**
 * Netlink message encoding, and a socket opened through FFI. It is used for operations that are too frequent to start a
 * process for each.
 *
 * Constants are from linux/netlink.h and linux/genetlink.h. Headers are in host byte order, which is little-endian on
 * all supported platforms.
 */
import { closeSync, openSync } from "node:fs";
import { getSystemErrorName } from "node:util";
import { dlopen, FFIType, ptr, read } from "bun:ffi";
import { assert } from "../../../core/assert.ts";
import { ClusterError, reasonOf } from "../../../core/errors.ts";

/** AF_INET and AF_INET6. */
export const ADDRESS_FAMILY = { ipv4: 2, ipv6: 10 } as const;
export const NETLINK_NETFILTER = 12;
export const NETLINK_GENERIC = 16;
export const NLMSG_ERROR = 2;
export const NLMSG_DONE = 3;
export const NLM_F_REQUEST = 1;
export const NLM_F_ACK = 4;
export const NLM_F_DUMP = 0x300;

const AF_NETLINK = 16;
const SOCK_RAW_CLOEXEC = 0x80003;
const SOL_SOCKET = 1;
const SO_RCVTIMEO = 20;
const SOL_NETLINK = 270;
const NETLINK_CAP_ACK = 10;
const CLONE_NEWNET = 0x40000000;
const ATTR_NESTED = 0x8000;
const ATTR_TYPE_MASK = 0x3fff;
const HEADER_BYTES = 16;
const RECEIVE_BYTES = 64 * 1024;
/**
 * The timeout for a netlink response. The kernel normally responds before the send call returns, so this only keeps a
 * lost response from blocking the thread forever.
 */
const RECEIVE_TIMEOUT_S = 5;

/** Encodes an attribute, padded to a multiple of four bytes. */
export function attribute(type: number, value: Buffer): Buffer {
  const length = 4 + value.length;
  const bytes = Buffer.alloc((length + 3) & ~3);
  bytes.writeUInt16LE(length, 0);
  bytes.writeUInt16LE(type, 2);
  value.copy(bytes, 4);
  return bytes;
}

export function u16Attribute(type: number, value: number): Buffer {
  const bytes = Buffer.alloc(2);
  bytes.writeUInt16LE(value);
  return attribute(type, bytes);
}

export function u32Attribute(type: number, value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32LE(value >>> 0);
  return attribute(type, bytes);
}

export function nestedAttribute(type: number, parts: Buffer[]): Buffer {
  return attribute(type | ATTR_NESTED, Buffer.concat(parts));
}

/** Encodes a message. `body` starts with the subsystem's four-byte header. */
export function netlinkMessage(message: {
  type: number;
  flags: number;
  sequence: number;
  body: Buffer;
}): Buffer {
  const header = Buffer.alloc(HEADER_BYTES);
  header.writeUInt32LE(HEADER_BYTES + message.body.length, 0);
  header.writeUInt16LE(message.type, 4);
  header.writeUInt16LE(message.flags, 6);
  header.writeUInt32LE(message.sequence, 8);
  return Buffer.concat([header, message.body]);
}

/** Parses attributes in order, ignoring a truncated last attribute. */
export function attributeList(bytes: Buffer): { type: number; value: Buffer }[] {
  const attributes: { type: number; value: Buffer }[] = [];
  let offset = 0;
  while (offset + 4 <= bytes.length) {
    const length = bytes.readUInt16LE(offset);
    if (length < 4 || offset + length > bytes.length) break;
    const type = bytes.readUInt16LE(offset + 2) & ATTR_TYPE_MASK;
    attributes.push({ type, value: bytes.subarray(offset + 4, offset + length) });
    offset += (length + 3) & ~3;
  }
  return attributes;
}

/** Parses attributes into a map by type. If a type repeats, the last value wins. */
export function parseAttributes(bytes: Buffer): Map<number, Buffer> {
  return new Map(attributeList(bytes).map(({ type, value }) => [type, value]));
}

export type NetlinkResponse = { type: number; sequence: number; payload: Buffer };

/** Parses the messages in a datagram, ignoring a truncated last message. */
export function parseMessages(bytes: Buffer): NetlinkResponse[] {
  const responses: NetlinkResponse[] = [];
  let offset = 0;
  while (offset + HEADER_BYTES <= bytes.length) {
    const length = bytes.readUInt32LE(offset);
    if (length < HEADER_BYTES || offset + length > bytes.length) break;
    responses.push({
      type: bytes.readUInt16LE(offset + 4),
      sequence: bytes.readUInt32LE(offset + 8),
      payload: Buffer.from(bytes.subarray(offset + HEADER_BYTES, offset + length)),
    });
    offset += (length + 3) & ~3;
  }
  return responses;
}

/** Returns the errno of an NLMSG_ERROR message. 0 acknowledges success. */
export function errorNumber(response: NetlinkResponse): number {
  return -response.payload.readInt32LE(0);
}

export type NetlinkSocket = {
  /** @throws {ClusterError} with code `unavailable` if sending fails. */
  send(bytes: Buffer): void;
  /**
   * Blocks until the next datagram arrives.
   * @throws {ClusterError} with code `unavailable` if nothing arrives within 5 s.
   */
  receive(): NetlinkResponse[];
  close(): void;
};

function loadLibc() {
  const { i32, u64, ptr: pointer } = FFIType;
  return dlopen("libc.so.6", {
    socket: { args: [i32, i32, i32], returns: i32 },
    send: { args: [i32, pointer, u64, i32], returns: FFIType.i64 },
    recv: { args: [i32, pointer, u64, i32], returns: FFIType.i64 },
    setsockopt: { args: [i32, i32, i32, pointer, FFIType.u32], returns: i32 },
    setns: { args: [i32, i32], returns: i32 },
    close: { args: [i32], returns: i32 },
    __errno_location: { args: [], returns: pointer },
  }).symbols;
}
/** Cached, because loading libc takes ten times as long as a netlink request. */
let libc: ReturnType<typeof loadLibc> | undefined;

/**
 * Opens a netlink socket in the current network namespace, or in `namespacePath`.
 * @throws {ClusterError} with code `unavailable` if the socket cannot be opened.
 */
export function openNetlink(protocol: number, namespacePath?: string): NetlinkSocket {
  const c = (libc ??= loadLibc());
  const open = () => {
    const errnoAddress = c.__errno_location();
    const fd = c.socket(AF_NETLINK, SOCK_RAW_CLOEXEC, protocol);
    if (fd >= 0) return fd;
    const code = errnoAddress && getSystemErrorName(-read.i32(errnoAddress));
    const hint =
      code === "EPERM" || code === "EACCES"
        ? "run the agent as root"
        : code === "EPROTONOSUPPORT"
          ? "check that the kernel's modules are installed"
          : "check the agent's resource limits and sandbox settings";
    throw new ClusterError(
      "unavailable",
      `Cannot open a netlink socket (protocol ${protocol}) to configure networking: ${code}; ${hint}`,
    );
  };
  const socket = namespacePath === undefined ? open() : inNamespace(namespacePath, open);
  const timeout = Buffer.alloc(16);
  timeout.writeBigInt64LE(BigInt(RECEIVE_TIMEOUT_S));
  c.setsockopt(socket, SOL_SOCKET, SO_RCVTIMEO, ptr(timeout), timeout.length);
  // Omit the request from error responses, which could otherwise overflow the receive buffer.
  const enabled = Buffer.from([1, 0, 0, 0]);
  c.setsockopt(socket, SOL_NETLINK, NETLINK_CAP_ACK, ptr(enabled), enabled.length);
  const received = Buffer.alloc(RECEIVE_BYTES);
  return {
    send: (bytes) => {
      if (Number(c.send(socket, ptr(bytes), bytes.length, 0)) !== bytes.length) {
        throw new ClusterError("unavailable", "Failed to send a netlink message to the kernel");
      }
    },
    receive: () => {
      const count = Number(c.recv(socket, ptr(received), received.length, 0));
      if (count <= 0) {
        throw new ClusterError(
          "unavailable",
          `The kernel did not respond to a netlink request within ${RECEIVE_TIMEOUT_S} s`,
        );
      }
      return parseMessages(received.subarray(0, count));
    },
    close: () => {
      c.close(socket);
    },
  };
}

/**
 * Calls `create` inside another network namespace, then switches the thread back. A socket created by `create` stays in
 * that namespace.
 * @throws {ClusterError} with code `unavailable` if the namespace cannot be entered.
 */
export function inNamespace(path: string, create: () => number): number {
  const { setns } = (libc ??= loadLibc());
  const original = openNamespace("/proc/thread-self/ns/net");
  try {
    const target = openNamespace(path);
    try {
      if (setns(target, CLONE_NEWNET) !== 0) {
        throw new ClusterError(
          "unavailable",
          `Cannot enter network namespace ${path}: run the agent as root`,
        );
      }
      try {
        return create();
      } finally {
        assert(
          setns(original, CLONE_NEWNET) === 0,
          "Failed to return the thread to its original network namespace",
        );
      }
    } finally {
      closeSync(target);
    }
  } finally {
    closeSync(original);
  }
}

/**
 * Opens a network namespace file. All errors are reported as `unavailable`, because a process that is exiting can cause
 * any of ENOENT, ESRCH and EACCES.
 */
function openNamespace(path: string): number {
  try {
    return openSync(path, "r");
  } catch (error) {
    throw new ClusterError(
      "unavailable",
      `Cannot open network namespace ${path}: ${reasonOf(error)}`,
    );
  }
}
