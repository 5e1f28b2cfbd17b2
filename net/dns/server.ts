/**
 * The node's DNS server. It listens on UDP and TCP at the gateway address of each local overlay network.
 *
 * Docker's embedded resolver forwards unknown names to the gateway from inside the container's namespace, so the source
 * address identifies the client. Binding is retried until the gateway's bridge exists, and sockets survive when a
 * bridge is recreated. Malformed messages are dropped and counted.
 */
import { createServer, type Server, type Socket } from "node:net";
import type { NameTable } from "../endpoints/name-table.ts";
import { within } from "../wait.ts";
import { answerQuestion, type DnsAnswer } from "./answer.ts";
import { decodeQuery, type DecodedQuery, encodeAnswer } from "./codec.ts";
import { createContainerResolver, type FindNamespace } from "./container-resolver.ts";
import {
  allowedResolvers,
  type DnsClient,
  dnsClientAt,
  engineResolver,
  shouldUseEngineResolver,
} from "./forwarding.ts";
import { createNameCache, type FindTasks } from "./name-cache.ts";
import type { StandaloneContainers } from "./plain-containers.ts";
import { answerFrom, lookupFor } from "./unnamed.ts";
import { hostResolvers, type Resolver, startUpstream } from "./upstream.ts";

const BIND_RETRY_MS = 1_000;
const TCP_CONNECTIONS_MAX = 256;
/** Per-client limit, so that one container cannot use up all connections. */
const TCP_CONNECTIONS_PER_CLIENT_MAX = 32;
const TCP_IDLE_MS = 10_000;
/** A connection is closed if it has more queries than this waiting for upstream servers. */
const TCP_PENDING_MAX = 16;

/** Timeout for forwarded queries of single-label names. */
const SINGLE_LABEL_TIMEOUT_MS = 1_500;

export type DnsCounts = { asked: number; forwarded: number; malformed: number; failed: number };

export type DnsServer = {
  /** Sets the addresses to listen on and closes all other listeners. */
  setAddresses(addresses: string[]): void;
  /** Returns the addresses on which both UDP and TCP are bound. */
  bound(): { address: string; udpPort: number; tcpPort: number }[];
  counts(): DnsCounts;
  stop(): void;
};

export type DnsServerOptions = {
  /** The port to listen on. Tests pass 0 to let the kernel choose. */
  port: number;
  /** The index of the cluster's DNS names. The caller updates it in place while the server runs. */
  names: NameTable;
  containers?: Pick<StandaloneContainers, "at" | "engineSocket" | "engineServers">;
  findNamespace?: FindNamespace;
  /** Looks up unnamed tasks at the managers. If absent, the managers count as unreachable. */
  findTasks?: FindTasks;
  resolvers?: () => Promise<Resolver[]>;
};

type Listener = {
  udp: Bun.udp.Socket<"buffer"> | undefined;
  tcp: Server | undefined;
  isOpening: boolean;
};

/** Starts the server. It listens on no address until `setAddresses` is called. */
export function startDnsServer(options: DnsServerOptions): DnsServer {
  const listeners = new Map<string, Listener>();
  const { containers } = options;
  const readHostResolvers = options.resolvers ?? hostResolvers();
  const upstream = startUpstream(
    async () => {
      const configured = containers?.engineServers() ?? [];
      return configured.length > 0
        ? configured.map((address) => ({ address, port: 53 }))
        : readHostResolvers();
    },
    createContainerResolver(() => containers?.engineSocket(), options.findNamespace),
  );
  const counts: DnsCounts = { asked: 0, forwarded: 0, malformed: 0, failed: 0 };
  const respond = createResponder(options, upstream, counts);
  let retryTimer: Timer | undefined;
  let isStopped = false;

  const openUdp = (address: string) =>
    Bun.udpSocket({
      hostname: address,
      port: options.port,
      socket: {
        data: (socket, bytes, port, clientAddress) => {
          const answer = respond(bytes, clientAddress, address, "udp");
          if (!(answer instanceof Promise)) {
            if (answer) reply(socket, answer, port, clientAddress);
            return;
          }
          answer.then(
            (response) => reply(socket, response, port, clientAddress),
            () => {
              counts.failed += 1;
            },
          );
        },
        // The error only means that a client closed its socket before the response arrived.
        error: () => undefined,
      },
    });

  const openTcp = (address: string, port: number) =>
    new Promise<Server>((resolve, reject) => {
      const connectionsByClient = new Map<string, number>();
      const server = createServer((socket) => {
        const clientAddress = clientAddressOf(socket);
        const count = connectionsByClient.get(clientAddress) ?? 0;
        if (count >= TCP_CONNECTIONS_PER_CLIENT_MAX) {
          socket.destroy();
          return;
        }
        connectionsByClient.set(clientAddress, count + 1);
        socket.on("close", () => {
          const remaining = (connectionsByClient.get(clientAddress) ?? 1) - 1;
          if (remaining > 0) connectionsByClient.set(clientAddress, remaining);
          else connectionsByClient.delete(clientAddress);
        });
        serveConnection(socket, (bytes) => respond(bytes, clientAddress, address, "tcp"));
      });
      server.maxConnections = TCP_CONNECTIONS_MAX;
      server.once("error", reject);
      server.listen({ host: address, port }, () => {
        server.removeListener("error", reject);
        server.on("error", () => undefined);
        resolve(server);
      });
    });

  const open = async (address: string, listener: Listener) => {
    if (listener.isOpening || (listener.udp && listener.tcp)) return;
    listener.isOpening = true;
    try {
      listener.udp ??= await openUdp(address);
      listener.tcp ??= await openTcp(address, listener.udp.port);
    } catch {
      // The bridge does not exist yet, or another process uses the port. Retry in both cases.
      close(listener);
      retrySoon();
    } finally {
      listener.isOpening = false;
      if (isStopped || listeners.get(address) !== listener) close(listener);
    }
  };
  const close = (listener: Listener) => {
    listener.udp?.close();
    listener.tcp?.close();
    listener.udp = undefined;
    listener.tcp = undefined;
  };
  const retrySoon = () => {
    if (isStopped) return;
    retryTimer ??= setTimeout(() => {
      retryTimer = undefined;
      for (const [address, listener] of listeners) void open(address, listener);
    }, BIND_RETRY_MS);
  };

  return {
    setAddresses: (addresses) => {
      const desired = new Set(addresses);
      for (const [address, listener] of listeners) {
        if (desired.has(address)) continue;
        listeners.delete(address);
        close(listener);
      }
      for (const address of desired) {
        const listener = listeners.get(address) ?? {
          udp: undefined,
          tcp: undefined,
          isOpening: false,
        };
        listeners.set(address, listener);
        void open(address, listener);
      }
    },
    bound: () =>
      [...listeners].flatMap(([address, { udp, tcp }]) => {
        const tcpAddress = tcp?.address();
        if (!udp || typeof tcpAddress !== "object" || !tcpAddress) return [];
        return [{ address, udpPort: udp.port, tcpPort: tcpAddress.port }];
      }),
    counts: () => ({ ...counts }),
    stop: () => {
      isStopped = true;
      clearTimeout(retryTimer);
      for (const listener of listeners.values()) close(listener);
      listeners.clear();
      upstream.stop();
    },
  };
}

/**
 * Returns the query handler. It answers from the name table synchronously. It returns a promise for forwarded queries
 * and for the names of unnamed tasks.
 */
function createResponder(
  { names, containers, findTasks = async () => undefined }: DnsServerOptions,
  upstream: ReturnType<typeof startUpstream>,
  counts: DnsCounts,
) {
  const lookUp = createNameCache(names, findTasks);
  const respond = (
    bytes: Uint8Array,
    source: string,
    gateway: string,
    transport: "udp" | "tcp",
  ): Uint8Array | undefined | Promise<Uint8Array> => {
    const query = decodeQuery(bytes);
    if (!query) {
      counts.malformed += 1;
      return undefined;
    }
    counts.asked += 1;
    const client = dnsClientAt(names, source, gateway, containers?.at(source));
    const question = { ...query.question, transport };
    const answer = answerQuestion(question, names, source, Math.random, client.networks);
    const request = { bytes, query, transport, client };
    const isAnswered = answer.type === "reply" && answer.code === "NOERROR";
    const lookup = isAnswered ? undefined : lookupFor(question, names, client);
    if (!lookup) return replyOrForward(request, answer);
    return lookUp(lookup.query).then((found) => {
      const reply = answerFrom(question, names, lookup, found, Math.random);
      if (reply || lookup.kind === "hostname") return replyOrForward(request, reply ?? answer);
      return found.isCurrent
        ? replyOrForward(request, { type: "reply", code: "NXDOMAIN", records: [] })
        : orServfail(query, transport, Promise.resolve(undefined));
    });
  };
  const replyOrForward = (
    {
      bytes,
      query,
      transport,
      client,
    }: { bytes: Uint8Array; query: DecodedQuery; transport: "udp" | "tcp"; client: DnsClient },
    answer: DnsAnswer,
  ): Uint8Array | Promise<Uint8Array> => {
    const forward = (servers: Resolver[] | "none" | undefined) =>
      servers === "none"
        ? Promise.resolve(undefined)
        : upstream.forward({ query: bytes, transport, clientAddress: client.address, servers });
    if (shouldUseEngineResolver(client, query.question.name, answer)) {
      counts.forwarded += 1;
      // If Docker's resolver fails to resolve the name, for example because the local container is stopped, fall back
      // to the cluster's record of the same name.
      const fallBackToCluster = (response: Uint8Array | undefined) =>
        answer.type === "reply" && !isSuccess(response)
          ? encodeAnswer(query, { ...answer, isAuthority: true }, transport)
          : response;
      return orServfail(query, transport, forward(engineResolver(client)).then(fallBackToCluster));
    }
    if (answer.type === "reply") {
      return encodeAnswer(query, { ...answer, isAuthority: true }, transport);
    }
    counts.forwarded += 1;
    const upstreamResponse = forward(allowedResolvers(names, client));
    if (!answer.isBare) return orServfail(query, transport, upstreamResponse);
    // An unknown name without dots is usually a service that does not exist yet. Answer NXDOMAIN after a short timeout
    // instead of waiting for every upstream server to time out.
    const code = "NXDOMAIN";
    return within(upstreamResponse, SINGLE_LABEL_TIMEOUT_MS).then((response) =>
      isSuccess(response)
        ? response
        : encodeAnswer(query, { code, isAuthority: true, records: [] }, transport),
    );
  };
  const orServfail = async (
    query: DecodedQuery,
    transport: "udp" | "tcp",
    upstreamResponse: Promise<Uint8Array | undefined>,
  ): Promise<Uint8Array> => {
    const forwarded = await upstreamResponse;
    if (forwarded) return forwarded;
    counts.failed += 1;
    return encodeAnswer(query, { code: "SERVFAIL", isAuthority: false, records: [] }, transport);
  };
  return respond;
}

/**
 * Sends a UDP response, with retries. A send can fail because of an earlier response: if that response's client had
 * already closed its socket, the resulting ICMP error is reported on the next send.
 */
function reply(
  socket: Bun.udp.Socket<"buffer">,
  answer: Uint8Array,
  port: number,
  clientAddress: string,
) {
  for (let tries = 0; tries < SEND_TRIES_MAX && !socket.closed; tries += 1) {
    try {
      socket.send(answer, port, clientAddress);
      return;
    } catch {
      // Retry. A persistent error means that the client's network is gone or a firewall drops the packet.
    }
  }
}
const SEND_TRIES_MAX = 3;

function isSuccess(answer: Uint8Array | undefined): answer is Uint8Array {
  return answer !== undefined && ((answer[3] ?? 0) & 0xf) === 0;
}

function clientAddressOf({ remoteAddress = "" }: Socket): string {
  return remoteAddress.replace(/^::ffff:/, "");
}

/** Serves length-prefixed queries on a TCP connection, responding in any order (RFC 7766 §6). */
function serveConnection(
  socket: Socket,
  respond: (bytes: Uint8Array) => Uint8Array | undefined | Promise<Uint8Array>,
): void {
  let received = Buffer.alloc(0);
  let pending = 0;
  socket.setTimeout(TCP_IDLE_MS, () => socket.destroy());
  socket.on("error", () => socket.destroy());
  const answer = async (question: Uint8Array) => {
    pending += 1;
    const bytes = await respond(question);
    pending -= 1;
    if (!bytes || socket.destroyed) return;
    const length = Buffer.alloc(2);
    length.writeUInt16BE(bytes.length);
    socket.write(Buffer.concat([length, bytes]));
  };
  socket.on("data", (bytes: Buffer) => {
    received = Buffer.concat([received, bytes]);
    while (received.length >= 2 && received.length >= 2 + received.readUInt16BE(0)) {
      const end = 2 + received.readUInt16BE(0);
      const question = received.subarray(2, end);
      received = received.subarray(end);
      if (pending >= TCP_PENDING_MAX) {
        socket.destroy();
        return;
      }
      answer(question).catch(() => socket.destroy());
    }
  });
}
