/**
 * Reads the ports that a container listens on, with a sock_diag query in its network namespace. This opens no
 * connection and also finds the sockets of child processes. It takes about 0.5 ms regardless of the host's connection
 * count, because it scans only listening sockets, whereas /proc/PID/net/tcp scans every connection.
 *
 * Source: the kernel's linux/sock_diag.h, linux/inet_diag.h, linux/tcp.h.
 */
import { ENGINE_RESOLVER } from "../../../net/dns/resolv-conf-redirect.ts";
import { existsSync, readFileSync } from "node:fs";
import { ClusterError } from "../../../core/errors.ts";
import {
  ADDRESS_FAMILY,
  type NetlinkSocket,
  netlinkMessage,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_ERROR,
  openNetlink,
  parseAttributes,
} from "../../../net/mesh/kernel/netlink.ts";
import { attempt, readSocketInodes } from "./own-sockets.ts";

const NETLINK_SOCK_DIAG = 4;
const SOCK_DIAG_BY_FAMILY = 20;
const REQUEST_BYTES = 56;
const MESSAGE_BYTES = 72;
const INODE_OFFSET = 68;
const INET_DIAG_INFO = 2;
/** Offsets in struct tcp_info. */
const TCPI_LAST_DATA_SENT = 44;
const TCPI_LAST_DATA_RECV = 52;

type Query = { protocol: number; states: number; extensions?: number };
/**
 * The query for TCP connections on which the server may still have a response to send: states ESTABLISHED, SYN_RECV,
 * FIN_WAIT1, CLOSE_WAIT and LAST_ACK.
 */
const CONNECTIONS: Query = {
  protocol: 6,
  states: (1 << 1) | (1 << 3) | (1 << 4) | (1 << 8) | (1 << 9),
  extensions: 1 << (INET_DIAG_INFO - 1),
};
/** The sockets that count as open ports: listening TCP sockets, and bound but unconnected UDP sockets. */
const KINDS = [
  { name: "tcp", protocol: 6, states: 1 << 10 },
  { name: "udp", protocol: 17, states: 1 << 7 },
] as const;
/** A line of /proc/net/unix with the flag `__SO_ACCEPTCON` and a path. */
const UNIX_LISTENER = / 00010000 \w+ \w+ +\d+ \//;
/** The maximum number of netlink datagrams read for one query. Each datagram describes a few hundred sockets. */
const DATAGRAMS_MAX = 1_000;

/**
 * Returns the sorted open ports, such as `80/tcp` and `53/udp`. A TCP socket that only the container can reach is
 * `80/loopback`, and `0/unix` stands for all Unix sockets with a path. On the host's network, only the ports of the
 * container's own processes count. Returns `undefined` if they are too many, or the kernel lacks sock_diag.
 */
export function readOpenPorts(pid: number, isOnHost = false): string[] | undefined {
  const inodes = isOnHost ? readSocketInodes(pid) : undefined;
  if (isOnHost && !inodes) return undefined;
  const open = withSockDiag(pid, (socket) => {
    const ports = new Set<string>();
    for (const kind of KINDS) {
      const found = dumpSockets(socket, kind);
      if (!found) return undefined;
      for (const message of found) {
        if (inodes?.has(message.readUInt32LE(INODE_OFFSET)) === false) continue;
        if (!isLoopback(message)) ports.add(`${localPort(message)}/${kind.name}`);
        else if (kind.name === "tcp" && message.subarray(8, 12).join(".") !== ENGINE_RESOLVER)
          ports.add(`${localPort(message)}/loopback`);
      }
    }
    const unix = isOnHost ? "" : attempt(() => readFileSync(`/proc/${pid}/net/unix`, "latin1"));
    if (UNIX_LISTENER.test(unix ?? "")) ports.add("0/unix");
    return [...ports].sort();
  });
  // A process that has exited listens nowhere. Unknown ports would count as ready until the engine reports the exit.
  return open ?? (existsSync(`/proc/${pid}/ns/net`) ? undefined : []);
}

/**
 * Returns the time since any inbound TCP connection of the container last sent or received data. Returns Infinity if
 * there are no connections, and `undefined` if they cannot be read. Loopback connections, such as health checks, do not
 * count. This query scans the host's whole connection table, so it is used only while draining a task's connections
 * before a stop.
 */
export function readConnectionIdleMs(pid: number): number | undefined {
  return withSockDiag(pid, (socket) => {
    const listeners = dumpSockets(socket, KINDS[0])?.filter((it) => !isLoopback(it));
    if (!listeners) return undefined;
    const ports = new Set(listeners.map(localPort));
    if (ports.size === 0) return Infinity;
    return dumpSockets(socket, CONNECTIONS)
      ?.filter((message) => ports.has(localPort(message)) && !isLoopback(message))
      .reduce((least, message) => Math.min(least, idleMs(message)), Infinity);
  });
}

function withSockDiag<T>(pid: number, read: (socket: NetlinkSocket) => T): T | undefined {
  let socket: NetlinkSocket | undefined;
  try {
    socket = openNetlink(NETLINK_SOCK_DIAG, `/proc/${pid}/ns/net`);
    return read(socket);
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  } finally {
    socket?.close();
  }
}

/** Returns the inet_diag_msg of each matching IPv4 and IPv6 socket. */
function dumpSockets(socket: NetlinkSocket, query: Query): Buffer[] | undefined {
  const ipv4 = dumpFamily(socket, ADDRESS_FAMILY.ipv4, query);
  const ipv6 = ipv4 && dumpFamily(socket, ADDRESS_FAMILY.ipv6, query);
  return ipv6 && [...ipv4, ...ipv6];
}

function dumpFamily(
  socket: NetlinkSocket,
  family: number,
  { protocol, states, extensions = 0 }: Query,
): Buffer[] | undefined {
  const body = Buffer.alloc(REQUEST_BYTES);
  body.writeUInt8(family, 0);
  body.writeUInt8(protocol, 1);
  body.writeUInt8(extensions, 2);
  body.writeUInt32LE(states, 4);
  const flags = NLM_F_REQUEST | NLM_F_DUMP;
  socket.send(netlinkMessage({ type: SOCK_DIAG_BY_FAMILY, flags, sequence: 1, body }));
  const messages: Buffer[] = [];
  for (let count = 0; count < DATAGRAMS_MAX; count++) {
    for (const { type, payload } of socket.receive()) {
      if (type === NLMSG_ERROR) return undefined;
      // The dump ends with an errno if the kernel lacks the diag module for this protocol.
      if (type === NLMSG_DONE) return payload.readInt32LE(0) < 0 ? undefined : messages;
      messages.push(Buffer.from(payload));
    }
  }
  return undefined;
}

function localPort(message: Buffer): number {
  return message.readUInt16BE(4);
}

function idleMs(message: Buffer): number {
  const info = parseAttributes(message.subarray(MESSAGE_BYTES)).get(INET_DIAG_INFO);
  // A connection has no tcp_info until its handshake is complete.
  if (!info) return 0;
  return Math.min(info.readUInt32LE(TCPI_LAST_DATA_SENT), info.readUInt32LE(TCPI_LAST_DATA_RECV));
}

function isLoopback(message: Buffer): boolean {
  // Byte 0 of inet_diag_msg holds the family, and bytes 8 to 23 the local address.
  const [family, address] = [message[0], message.subarray(8, 24)];
  if (family === ADDRESS_FAMILY.ipv4) return address[0] === 127;
  const text = address.toString("hex");
  return text === "1".padStart(32, "0") || text.startsWith("ffff7f".padStart(26, "0"));
}
