/**
 * The NAT tunnel's I/O: a tun device that receives the overlay packets for tunnelled peers, and a UDP socket. One
 * thread waits on both with poll(2), which avoids an event-loop iteration per packet.
 *
 * The device is kept when the agent exits, so that packets routed to it are dropped. Without the device they would
 * follow the default route in plaintext.
 */
import { constants, openSync } from "node:fs";
import { dlopen, FFIType, ptr } from "bun:ffi";
import { ClusterError } from "../../core/errors.ts";
import { formatIpv4, parseIpv4 } from "../../core/ipv4.ts";
import { commandRunner } from "../mesh/backends/backend.ts";
import { NAT_TUNNEL_DEVICE, NAT_TUNNEL_SUBNETS, natTunnelAddress } from "../mesh/plan/names.ts";
import { REMOTE_BYTES, type UdpEndpoint } from "./udp-endpoint.ts";

const AF_INET = 2;
const SOCK_DGRAM_NONBLOCK_CLOEXEC = 0x80802;
const SOL_SOCKET = 1;
const SO_RCVBUF = 8;
const IPPROTO_IP = 0;
const IP_PKTINFO = 8;
const IP_MTU_DISCOVER = 10;
const IP_PMTUDISC_DONT = 0;
const SOCKET_BUFFER_BYTES = 4 * 1_024 * 1_024;
const SIOCGIFFLAGS = 0x8913;
const SIOCGIFADDR = 0x8915;
const IFF_UP = 1;
const TUNSETIFF = 0x400454ca;
const IFF_TUN_NO_PI = 0x1001;
const POLLIN = 1;
const POLL_PROBLEMS = 0x38; // POLLERR, POLLHUP, POLLNVAL
const PACKET_BYTES_MAX = 65_536;
/** The maximum number of packets read from the device or the socket before switching to the other. */
const BATCH = 64;

export type TunnelHost = {
  /** Waits up to `timeoutMs` and passes the available packets to the callbacks. Returns false if there were none. */
  wait(timeoutMs: number): boolean;
  send(data: Buffer, to: UdpEndpoint): void;
  /** Injects a packet into the host. `write` fills the buffer and returns the packet's length. */
  deliver(write: (into: Buffer) => number): void;
  /** Returns false if the device was deleted, set down or lost its address. The caller must then reopen it. */
  isIntact(): boolean;
  close(): void;
};

export type TunnelHostOptions = {
  index: number;
  /** The UDP port to bind, or 0 for any. */
  port: number;
  mtu: number;
  fromHost(packet: Buffer): void;
  fromNet(data: Buffer, from: UdpEndpoint): void;
};

/**
 * Sets up the tun device and binds the UDP socket.
 * @throws {ClusterError} with code `unavailable` if the kernel lacks tun or the port is in use.
 */
export async function openTunnelHost(options: TunnelHostOptions): Promise<TunnelHost> {
  await prepareDevice(options);
  const c = loadLibc();
  const socket = openSocket(c, options.port);
  let tun: number;
  try {
    tun = openTun(c);
  } catch (error) {
    // Release the port for the next attempt.
    c.close(socket);
    throw error;
  }
  const polled = Buffer.alloc(16);
  for (const [at, file] of [tun, socket].entries()) {
    polled.writeInt32LE(file, 8 * at);
    polled.writeInt16LE(POLLIN, 8 * at + 4);
  }
  const received = Buffer.alloc(PACKET_BYTES_MAX);
  const written = Buffer.alloc(PACKET_BYTES_MAX);
  const [incoming, outgoing] = [createMessage(), createMessage()];
  const from = Buffer.alloc(REMOTE_BYTES + 4);
  const own = natTunnelAddress(options.index);
  let isGone = false;
  return {
    wait: (timeoutMs) => {
      if (c.poll(ptr(polled), 2n, timeoutMs) <= 0) return false;
      if ((polled.readUInt16LE(6) & POLL_PROBLEMS) !== 0) {
        isGone = true;
        // Stop polling the broken device, which would wake the thread constantly. poll(2) ignores negative descriptors.
        polled.writeInt32LE(-1, 0);
      }
      for (let n = 0; n < BATCH; n++) {
        const count = Number(c.read(tun, ptr(received), BigInt(received.length)));
        if (count <= 0) break;
        options.fromHost(received.subarray(0, count));
      }
      for (let n = 0; n < BATCH; n++) {
        incoming.setLengths(PACKET_BYTES_MAX, true);
        const count = Number(c.recvmsg(socket, incoming.pointer, 0));
        if (count < 0) break;
        incoming.remote.copy(from);
        incoming.local.copy(from, REMOTE_BYTES);
        options.fromNet(incoming.data.subarray(0, count), from);
      }
      return true;
    },
    // Sending never blocks: packets are dropped if the socket buffer is full.
    send: (data, place) => {
      place.copy(outgoing.remote);
      // Reply from the address that was called. The kernel would choose the route's source address, and the caller's
      // NAT would drop a reply from there.
      const hasLocal = place.length > REMOTE_BYTES;
      if (hasLocal) place.copy(outgoing.local, 0, REMOTE_BYTES);
      outgoing.setLengths(data.copy(outgoing.data), hasLocal);
      c.sendmsg(socket, outgoing.pointer, 0);
    },
    deliver: (write) => {
      const count = write(written);
      if (count > 0) c.write(tun, ptr(written), BigInt(count));
    },
    isIntact: () => !isGone && isDeviceUp(c, socket) && deviceAddress(c, socket) === own,
    close: () => {
      c.close(tun);
      c.close(socket);
    },
  };
}

/**
 * Allocates a `struct msghdr` together with the structures that it points to: an iovec, a sockaddr_in, an IP_PKTINFO
 * control message and the data. Their layout is the same on x86-64 and arm64.
 */
function createMessage() {
  const [iovec, name, control, data] = [56, 72, 88, 120];
  const controlBytes = data - control;
  const memory = Buffer.from(new ArrayBuffer(data + PACKET_BYTES_MAX));
  const pointer = ptr(memory);
  const point = (field: number, target: number) =>
    memory.writeBigUInt64LE(BigInt(pointer + target), field);
  point(0, name); // msg_name
  memory.writeUInt32LE(control - name, 8); // msg_namelen
  point(16, iovec); // msg_iov
  memory.writeUInt32LE(1, 24); // msg_iovlen
  point(32, control); // msg_control
  point(iovec, data); // iov_base
  memory.writeUInt16LE(AF_INET, name);
  memory.writeUInt32LE(28, control); // cmsg_len
  memory.writeInt32LE(IPPROTO_IP, control + 8);
  memory.writeInt32LE(IP_PKTINFO, control + 12);
  return {
    pointer,
    /** sin_port and sin_addr. */
    remote: memory.subarray(name + 2, name + 2 + REMOTE_BYTES),
    /** ipi_spec_dst: the local address. */
    local: memory.subarray(control + 20, control + 24),
    data: memory.subarray(data),
    setLengths: (dataBytes: number, hasControl: boolean) => {
      memory.writeUInt32LE(dataBytes, iovec + 8); // iov_len
      memory.writeUInt32LE(hasControl ? controlBytes : 0, 40); // msg_controllen
    },
  };
}

/** Encodes a UDP endpoint as in sockaddr_in: the port, then the address. */
export function udpEndpointOf(address: string, port: number): UdpEndpoint {
  const place = Buffer.alloc(REMOTE_BYTES);
  place.writeUInt16BE(port, 0);
  place.writeUInt32BE(parseIpv4(address) ?? 0, 2);
  return place;
}

async function prepareDevice({ index, mtu }: TunnelHostOptions): Promise<void> {
  const run = commandRunner([]);
  await run(["modprobe", "tun"]);
  // The result is ignored because the device may exist from an earlier run.
  await run(["ip", "tuntap", "add", "dev", NAT_TUNNEL_DEVICE, "mode", "tun"]);
  const lines = [
    `link set ${NAT_TUNNEL_DEVICE} mtu ${mtu} up`,
    // Give the device an address, because reverse-path filtering drops packets from a device that has none.
    `addr replace ${natTunnelAddress(index)}/32 dev ${NAT_TUNNEL_DEVICE}`,
    ...NAT_TUNNEL_SUBNETS.map((subnet) => `route replace ${subnet} dev ${NAT_TUNNEL_DEVICE}`),
  ];
  for (const line of lines) {
    const result = await run(["ip", ...line.split(" ")]);
    if (result.code === 0) continue;
    throw new ClusterError(
      "unavailable",
      `Failed to set up the NAT tunnel device ${NAT_TUNNEL_DEVICE}: ${result.stderr.trim()}`,
    );
  }
}

/** Deletes the tun device. Call this only when no peer needs the tunnel any more. */
export async function removeDevice(): Promise<void> {
  await commandRunner([])(["ip", "link", "del", NAT_TUNNEL_DEVICE]);
}

type Libc = ReturnType<typeof loadLibc>;

function openTun(c: Libc): number {
  let file: number;
  try {
    file = openSync("/dev/net/tun", constants.O_RDWR | constants.O_NONBLOCK);
  } catch (cause) {
    throw new ClusterError("unavailable", "Cannot open /dev/net/tun: load the kernel module tun", {
      cause,
    });
  }
  const request = Buffer.alloc(40);
  request.write(NAT_TUNNEL_DEVICE, 0);
  request.writeUInt16LE(IFF_TUN_NO_PI, 16);
  if (c.ioctl(file, BigInt(TUNSETIFF), ptr(request)) === 0) return file;
  c.close(file);
  throw new ClusterError(
    "unavailable",
    `Failed to attach to the NAT tunnel device ${NAT_TUNNEL_DEVICE}: run as root`,
  );
}

/**
 * Queries the tun device with an ioctl. `os.networkInterfaces` cannot be used, because it omits a newly opened device
 * for up to a second, until the kernel detects its carrier.
 */
function queryDevice(c: Libc, socket: number, question: number): Buffer | undefined {
  const request = Buffer.alloc(40);
  request.write(NAT_TUNNEL_DEVICE, 0);
  if (c.ioctl(socket, BigInt(question), ptr(request)) !== 0) return undefined;
  // In struct ifreq, the flags or the sockaddr_in follow the 16-byte name.
  return request.subarray(16);
}

function isDeviceUp(c: Libc, socket: number): boolean {
  return ((queryDevice(c, socket, SIOCGIFFLAGS)?.readUInt16LE(0) ?? 0) & IFF_UP) !== 0;
}

function deviceAddress(c: Libc, socket: number): string | undefined {
  const answer = queryDevice(c, socket, SIOCGIFADDR);
  return answer === undefined ? undefined : formatIpv4(answer.readUInt32BE(4));
}

function openSocket(c: Libc, port: number): number {
  const socket = c.socket(AF_INET, SOCK_DGRAM_NONBLOCK_CLOEXEC, 0);
  const size = Buffer.alloc(4);
  size.writeInt32LE(SOCKET_BUFFER_BYTES);
  c.setsockopt(socket, SOL_SOCKET, SO_RCVBUF, ptr(size), size.length);
  // Allow fragmentation, because many routers drop oversized packets without sending an ICMP error.
  size.writeInt32LE(IP_PMTUDISC_DONT);
  c.setsockopt(socket, IPPROTO_IP, IP_MTU_DISCOVER, ptr(size), size.length);
  size.writeInt32LE(1);
  c.setsockopt(socket, IPPROTO_IP, IP_PKTINFO, ptr(size), size.length);
  const address = Buffer.alloc(16);
  address.writeUInt16LE(AF_INET, 0);
  address.writeUInt16BE(port, 2);
  if (c.bind(socket, ptr(address), address.length) === 0) return socket;
  c.close(socket);
  throw new ClusterError(
    "unavailable",
    `Failed to listen on UDP ${port} for the NAT tunnel: check whether another process uses the port`,
  );
}

function loadLibc() {
  const { i32, i64, u32, u64, ptr: pointer } = FFIType;
  return dlopen("libc.so.6", {
    bind: { args: [i32, pointer, u32], returns: i32 },
    close: { args: [i32], returns: i32 },
    ioctl: { args: [i32, u64, pointer], returns: i32 },
    poll: { args: [pointer, u64, i32], returns: i32 },
    read: { args: [i32, pointer, u64], returns: i64 },
    recvmsg: { args: [i32, pointer, i32], returns: i64 },
    sendmsg: { args: [i32, pointer, i32], returns: i64 },
    setsockopt: { args: [i32, i32, i32, pointer, u32], returns: i32 },
    socket: { args: [i32, i32, i32], returns: i32 },
    write: { args: [i32, pointer, u64], returns: i64 },
  }).symbols;
}
