/**
 * Forwards queries for external names to upstream DNS servers.
 *
 * To resist spoofing, each server has a connected UDP socket, query IDs are random, and a response must repeat the
 * question. If a server times out or fails, the next is tried. Queries above the total or per-client in-flight limit
 * fail immediately.
 */
import { randomInt } from "node:crypto";
import { readFile } from "node:fs/promises";
import { connect } from "node:net";
import { type QueryInContainer, createContainerResolver } from "./container-resolver.ts";

const IN_FLIGHT_MAX = 4_096;
/**
 * The limit on in-flight queries per client. Queries to an unresponsive server stay in flight for seconds, so one
 * client could otherwise use up the total limit.
 */
const IN_FLIGHT_PER_CLIENT_MAX = 256;
const TRY_TIMEOUT_MS = 2_000;
const RESOLVERS_MAX = 3;
/**
 * The maximum number of upstream sockets, since each service may configure its own servers. The oldest is closed first.
 */
const SOCKETS_MAX = 64;
const RESOLV_CONF_AGE_MS = 1_000;
const TCP_MESSAGE_BYTES_MAX = 65_535;

/**
 * The DNS response codes that cause a retry with the next server, as in libnetwork: SERVFAIL and REFUSED (RFC 1035
 * §4.1.1).
 */
const RETRY_RCODES = new Set([2, 5]);

export type Upstream = {
  /**
   * Forwards a query and returns the response with the original ID, or undefined if no server responded. If `servers`
   * is given, those servers are used instead of the host's.
   */
  forward(question: {
    query: Uint8Array;
    transport: "udp" | "tcp";
    clientAddress: string;
    servers?: Resolver[] | undefined;
  }): Promise<Uint8Array | undefined>;
  stop(): void;
};

export type Resolver = {
  address: string;
  port: number;
  /** Set if the server listens on a container's loopback interface: that container's name or ID. */
  container?: string;
};
type Socket = Bun.udp.ConnectedSocket<"buffer">;
type Waiter = { query: Uint8Array; resolve(answer: Uint8Array | undefined): void };

/**
 * Parses the name servers in a resolv.conf. Loopback servers (local stub resolvers) are returned separately, for use as
 * a fallback. They are reachable because queries are sent from the host's network namespace.
 */
export function parseResolvers(text: string): { remote: string[]; loopback: string[] } {
  const remote: string[] = [];
  const loopback: string[] = [];
  for (const line of text.split("\n")) {
    const address = /^\s*nameserver\s+([^\s#;]+)/.exec(line)?.[1];
    // A link-local address includes its interface: `fe80::1%eth0`.
    if (address === undefined || !/^[0-9a-fA-F.:]+(?:%[\w.-]+)?$/.test(address)) continue;
    if (address.startsWith("127.") || address === "::1") loopback.push(address);
    else remote.push(address);
  }
  return { remote, loopback };
}

/** The stub addresses of systemd-resolved. Its upstream servers are in /run/systemd/resolve/resolv.conf. */
const RESOLVED_STUBS = new Set(["127.0.0.53", "127.0.0.54"]);

/** Returns a function that reads the host's DNS servers and caches them for a second. */
export function hostResolvers(
  paths: readonly string[] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"],
): () => Promise<Resolver[]> {
  // Cache the promise, so that queries arriving during a read wait for its result.
  let cached = Promise.resolve<Resolver[]>([]);
  let readAtMs = Number.NEGATIVE_INFINITY;
  return () => {
    if (performance.now() - readAtMs >= RESOLV_CONF_AGE_MS) {
      readAtMs = performance.now();
      cached = readResolvers(paths);
    }
    return cached;
  };
}

async function readResolvers(paths: readonly string[]): Promise<Resolver[]> {
  const resolversAt = (addresses: string[]) =>
    addresses.slice(0, RESOLVERS_MAX).map((address) => ({ address, port: 53 }));
  const stubs: string[] = [];
  for (const path of paths) {
    const text = await readFile(path, "utf8").catch(() => "");
    const { remote, loopback } = parseResolvers(text);
    if (remote.length > 0) return resolversAt(remote);
    stubs.push(...loopback);
    // If the host has its own loopback resolver (not the systemd-resolved stub), stop searching and use it. It may know
    // names that the upstream servers do not.
    if (loopback.some((address) => !RESOLVED_STUBS.has(address))) break;
  }
  return resolversAt(stubs);
}

/**
 * Creates the forwarder. It calls `resolvers` for each query and tries those servers in order until one responds.
 * Sockets are opened on first use.
 */
export function startUpstream(
  resolvers: () => Promise<Resolver[]>,
  queryInContainer: QueryInContainer = createContainerResolver(() => undefined),
): Upstream {
  const sockets = new Map<string, { socket: Promise<Socket>; waiting: Map<number, Waiter> }>();
  let inFlight = 0;
  const inFlightByClient = new Map<string, number>();
  let isStopped = false;

  const openSocket = (resolver: Resolver) => {
    const key = `${resolver.address} ${resolver.port}`;
    const cached = sockets.get(key);
    if (cached) return cached;
    const [oldest] = sockets;
    if (oldest && sockets.size >= SOCKETS_MAX) {
      const [oldKey, { socket, waiting }] = oldest;
      sockets.delete(oldKey);
      for (const waiter of waiting.values()) waiter.resolve(undefined);
      void socket.then((open) => open.close()).catch(() => undefined);
    }
    const waiting = new Map<number, Waiter>();
    const drop = () => {
      sockets.delete(key);
      for (const waiter of waiting.values()) waiter.resolve(undefined);
      waiting.clear();
    };
    const socket = Bun.udpSocket({
      hostname: resolver.address.includes(":") ? "::" : "0.0.0.0",
      connect: { hostname: resolver.address, port: resolver.port },
      socket: {
        data: (_socket, bytes) => {
          if (bytes.length < 12) return;
          const id = bytes.readUInt16BE(0);
          const waiter = waiting.get(id);
          if (!waiter || !isAnswerTo(bytes, waiter.query)) return;
          waiting.delete(id);
          waiter.resolve(bytes);
        },
        // A socket error is typically "connection refused", when no server listens at that address.
        error: () => {
          const open = sockets.get(key);
          drop();
          void open?.socket.then((failedSocket) => failedSocket.close()).catch(() => undefined);
        },
      },
    });
    const entry = { socket, waiting };
    sockets.set(key, entry);
    socket.catch(drop);
    return entry;
  };

  const queryUdp = async (
    resolver: Resolver,
    query: Uint8Array,
  ): Promise<Uint8Array | undefined> => {
    const { socket: opening, waiting } = openSocket(resolver);
    const socket = await opening.catch(() => undefined);
    // An error on another query may have closed the socket in the meantime.
    if (!socket || socket.closed) return undefined;
    let id = randomInt(0x1_0000);
    while (waiting.has(id)) id = (id + 1) & 0xffff;
    const outgoing = Buffer.from(query);
    outgoing.writeUInt16BE(id, 0);
    const answer = await new Promise<Uint8Array | undefined>((resolve) => {
      const timer = setTimeout(() => resolve(undefined), TRY_TIMEOUT_MS);
      waiting.set(id, {
        query: outgoing,
        resolve: (bytes) => {
          clearTimeout(timer);
          resolve(bytes);
        },
      });
      try {
        socket.send(outgoing);
      } catch {
        // For example "network unreachable". Move on to the next server.
        waiting.get(id)?.resolve(undefined);
      }
    });
    waiting.delete(id);
    return answer;
  };

  return {
    forward: async ({ query, transport, clientAddress, servers }) => {
      const clientInFlight = inFlightByClient.get(clientAddress) ?? 0;
      if (isStopped || inFlight >= IN_FLIGHT_MAX || clientInFlight >= IN_FLIGHT_PER_CLIENT_MAX)
        return undefined;
      inFlight += 1;
      inFlightByClient.set(clientAddress, clientInFlight + 1);
      let errorResponse: Uint8Array | undefined;
      try {
        for (const resolver of servers?.slice(0, RESOLVERS_MAX) ?? (await resolvers())) {
          const { address: server, port, container } = resolver;
          const answer = await (container === undefined
            ? (transport === "udp" ? queryUdp : queryTcp)(resolver, query)
            : queryInContainer({ container, server, port, query, transport }));
          if (!answer) continue;
          const response = Buffer.from(answer);
          Buffer.from(query).copy(response, 0, 0, 2);
          if (!RETRY_RCODES.has((response[3] ?? 0) & 0xf)) return response;
          errorResponse ??= response;
        }
        return errorResponse;
      } finally {
        inFlight -= 1;
        const remaining = (inFlightByClient.get(clientAddress) ?? 1) - 1;
        if (remaining > 0) inFlightByClient.set(clientAddress, remaining);
        else inFlightByClient.delete(clientAddress);
      }
    },
    stop: () => {
      isStopped = true;
      for (const { socket, waiting } of sockets.values()) {
        for (const waiter of waiting.values()) waiter.resolve(undefined);
        void socket.then((open) => open.close()).catch(() => undefined);
      }
      sockets.clear();
    },
  };
}

/** Reports whether the message is a response that repeats the query's question. */
function isAnswerTo(answer: Buffer, query: Uint8Array): boolean {
  if ((answer[2] ?? 0) < 0x80) return false;
  const end = endOfQuestion(query);
  if (end === undefined || answer.length < end) return false;
  // Case may differ: some resolvers answer in lower case.
  const text = (bytes: Uint8Array) => Buffer.from(bytes.subarray(12, end)).toString("latin1");
  return text(answer).toLowerCase() === text(query).toLowerCase();
}

function endOfQuestion(bytes: Uint8Array): number | undefined {
  let offset = 12;
  while (offset < bytes.length) {
    const length = bytes[offset] ?? 0;
    if (length === 0) return offset + 5 <= bytes.length ? offset + 5 : undefined;
    if (length > 63) return undefined;
    offset += length + 1;
  }
  return undefined;
}

function queryTcp(resolver: Resolver, query: Uint8Array): Promise<Uint8Array | undefined> {
  return new Promise((resolve) => {
    const socket = connect({ host: resolver.address, port: resolver.port });
    let received = Buffer.alloc(0);
    const end = (answer: Uint8Array | undefined) => {
      clearTimeout(timer);
      socket.destroy();
      resolve(answer);
    };
    const timer = setTimeout(() => end(undefined), TRY_TIMEOUT_MS);
    socket.on("connect", () => {
      const length = Buffer.alloc(2);
      length.writeUInt16BE(query.length);
      socket.write(Buffer.concat([length, query]));
    });
    socket.on("data", (bytes: Buffer) => {
      received = Buffer.concat([received, bytes]);
      if (received.length > TCP_MESSAGE_BYTES_MAX + 2) return end(undefined);
      if (received.length < 2) return undefined;
      const size = received.readUInt16BE(0);
      if (received.length < size + 2) return undefined;
      return end(size < 12 ? undefined : received.subarray(2, size + 2));
    });
    socket.on("error", () => end(undefined));
    socket.on("close", () => end(undefined));
  });
}
