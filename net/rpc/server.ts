/**
 * The RPC listener. It owns the port, the server certificate and the connection limits.
 *
 * 1. A peer's role and cluster come from its verified certificate (tls.ts). A peer with an invalid certificate receives
 *    the reason and is disconnected. Peers without a certificate are limited in number and time, and may only call
 *    methods of role `any`.
 * 2. A new certificate (setTls) applies to new connections. Existing connections stay open unless the root that signed
 *    the peer's certificate is no longer trusted.
 */
import type { X509Certificate } from "node:crypto";
import { Socket } from "node:net";
import { type Server, type TLSSocket, createServer } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import { createConnection, describe } from "./connection.ts";
import { isProtocolUnknown, type OwnedConnection } from "./channel.ts";
import { divertRaft } from "./divert.ts";
import type { PeerIdentity, RpcConnection } from "./peer.ts";
import { RELAY_QUEUE_BYTES_MAX } from "./relay.ts";
import { clusterTimeMs, type TlsIdentity } from "../pki/identity.ts";
import { isSignedBy } from "../pki/read.ts";
import { listenTcp } from "../sockets/listen.ts";
import type { Admit, RpcHandlers, RpcNoteHandlers } from "./serving.ts";
import {
  type Trust,
  certificateOf,
  contextOptions,
  trustOf,
  trustOfNode,
  verifyPeer,
  STREAM_ALPN,
} from "./tls.ts";

export type { Admit, Call, RpcHandlers, RpcNoteHandlers } from "./serving.ts";

/** The limit on open sockets. Further sockets are closed at once. */
export const CONNECTIONS_MAX = 10_000;
/** The limit on sockets that have not yet completed the TLS handshake and sent their `hello` message. */
export const OPENING_MAX = 1_024;
/** The limit on connections without a certificate, which are mostly joining nodes. */
export const UNAUTHENTICATED_MAX = 64;
/** The time limit for a handshake, and for a connection without a certificate. */
export const UNAUTHENTICATED_TIMEOUT_MS = 10_000;

export type RpcServerOptions = {
  host: string;
  /** The port to listen on. 0 selects any free port. */
  port: number;
  tls: TlsIdentity;
  /** The cluster ID that peers' certificates must have. @default the cluster ID in this node's certificate */
  clusterId?: string;
  handlers: RpcHandlers;
  notes?: RpcNoteHandlers;
  /**
   * Authorizes an authenticated peer. Called for its opening `hello` message and for each request and one-way message.
   * Throws to reject the message.
   */
  admit?: Admit;
  /** Called for each new connection, once the peer has sent its opening `hello` message. */
  onConnection?: (connection: RpcConnection) => void;
  /** Receives each incoming stream (net/stream) and must close it eventually. @default streams are rejected */
  onStream?: (socket: TLSSocket, nodeId: string) => void;
  /** Takes over the descriptor of each socket that is meant for the consensus thread (divert.ts). */
  onRaftSocket?: (fd: number) => void;
  /**
   * A logging callback. It receives unexpected exceptions from handlers, and the errors that caused connections to be
   * rejected.
   */
  onError?: (where: string, error: unknown) => void;
  limits?: Partial<RpcServerLimits>;
  /**
   * The feature level that this node announces to its peers. The level identifies the cluster features that this
   * version supports. @default OWN_LEVEL
   */
  level?: number;
};
export type RpcServerLimits = {
  connectionsMax: number;
  openingMax: number;
  unauthenticatedMax: number;
  unauthenticatedLifeMs: number;
  tickMs: number;
};

const DEFAULT_LIMITS: RpcServerLimits = {
  connectionsMax: CONNECTIONS_MAX,
  openingMax: OPENING_MAX,
  unauthenticatedMax: UNAUTHENTICATED_MAX,
  unauthenticatedLifeMs: UNAUTHENTICATED_TIMEOUT_MS,
  tickMs: 1_000,
};

export type RpcServer = {
  readonly port: number;
  /**
   * Replaces the server's certificate for new connections.
   * @throws {ClusterError} with code `invalid-argument` if the certificate is unreadable. The old certificate then
   * stays in use.
   */
  setTls(identity: TlsIdentity): void;
  /** Returns the established connections, whose peers have sent their opening `hello` message. */
  connections(): RpcConnection[];
  /** Closes the matching connections and sends `reason` to their peers. */
  end(matches: (connection: RpcConnection) => boolean, reason: ClusterError): void;
  /** Closes the listener and every connection. */
  close(): Promise<void>;
};

/**
 * Starts the RPC listener.
 * @throws {ClusterError} with code `unavailable` if the address cannot be bound.
 */
export async function startRpcServer(options: RpcServerOptions): Promise<RpcServer> {
  const { server, onSocket, operations } = createRpcServer(options);
  let isDiverted: ((socket: Socket) => boolean) | undefined;
  // In Bun, this event delivers the TLSSocket itself, before its handshake.
  server.on("connection", (socket: TLSSocket) => {
    if (!isDiverted?.(socket)) onSocket(socket);
  });
  await listenTcp(
    server,
    options.host,
    options.port,
    (cause) => `Cannot listen on ${options.host}:${options.port}: ${describe(cause)}`,
  );
  if (options.onRaftSocket) isDiverted = divertRaft(server, options.onRaftSocket);
  server.on("error", (error) => options.onError?.("listener", error));
  const address = server.address();
  const port = typeof address === "object" && address ? address.port : options.port;
  return { port, ...operations };
}

/** Creates a server without a port, for sockets that another thread has accepted. `accept` takes a descriptor. */
export function serveAcceptedSockets(
  options: ServeOptions,
): Omit<RpcServer, "port"> & { accept(fd: number): void } {
  const { server, onSocket, operations } = createRpcServer(options);
  // The TLS socket appears only after the handshake, which `handshakeTimeout` limits.
  server.prependListener("secureConnection", onSocket);
  return {
    ...operations,
    accept: (fd) => {
      const socket = new Socket();
      socket.on("error", () => socket.destroy());
      // Bun, unlike Node, opens a descriptor with connect().
      socket.connect({ fd } as never);
      server.emit("connection", socket);
    },
  };
}

type ServeOptions = Omit<RpcServerOptions, "host" | "port" | "onRaftSocket">;

function createRpcServer(options: ServeOptions) {
  const limits = { ...DEFAULT_LIMITS, ...options.limits };
  const { sockets, opening, onSocket, ready } = trackSockets(limits);
  const open = new Map<RpcConnection, OwnedConnection & { certificate?: X509Certificate }>();
  let unauthenticatedCount = 0;
  const trustFor = (identity: TlsIdentity): Trust =>
    options.clusterId === undefined
      ? trustOfNode(identity)
      : trustOf(identity.caCertificatePem, options.clusterId, identity.clock);
  let trust = trustFor(options.tls);
  /**
   * Returns the cluster time to announce to peers. Returns undefined if this node has only estimated its clock offset,
   * because an estimate could mislead the peers.
   */
  const announcedTimeMs = () => (trust.clock?.isGuess ? undefined : clusterTimeMs(trust.clock));
  const tlsOptions = (identity: TlsIdentity) => ({
    ...contextOptions(identity),
    requestCert: true,
    // Do not let the TLS library reject clients, because a joining node has no certificate yet. verifyPeer() checks the
    // certificates that are presented.
    rejectUnauthorized: false,
    ALPNProtocols: [STREAM_ALPN],
  });

  const onSecure = (socket: TLSSocket) => {
    if (socket.destroyed) return;
    socket.setNoDelay(true);
    let peer: PeerIdentity = { address: socket.remoteAddress ?? "" };
    let rejection: ClusterError | undefined;
    try {
      peer = verifyPeer(socket, trust);
      if (peer.nodeId === undefined && unauthenticatedCount >= limits.unauthenticatedMax) {
        rejection = new ClusterError(
          "busy",
          `Too many nodes are joining at once (${unauthenticatedCount}); try again shortly`,
        );
      }
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      rejection = error;
    }
    if (socket.alpnProtocol === STREAM_ALPN) {
      ready(socket);
      if (rejection || peer.nodeId === undefined || !options.onStream) socket.destroy();
      else options.onStream(socket, peer.nodeId);
      return;
    }
    const owned = createConnection({
      socket,
      peer,
      side: "server",
      clock: { announcedMs: announcedTimeMs, nowMs: announcedTimeMs },
      handlers: options.handlers,
      tickMs: limits.tickMs,
      ...(options.notes ? { notes: options.notes } : {}),
      ...(options.admit ? { admit: options.admit } : {}),
      ...(options.level === undefined ? {} : { level: options.level }),
      ...(peer.role === "manager" ? { queueBytesMax: RELAY_QUEUE_BYTES_MAX } : {}),
      onHandlerError: (method, error) => options.onError?.(method, error),
    });
    const { connection } = owned;
    if (rejection) {
      options.onError?.("connection", rejection);
      owned.refuse(rejection);
      return;
    }
    if (peer.nodeId === undefined) {
      unauthenticatedCount++;
      const timer = setTimeout(
        () =>
          owned.refuse(
            new ClusterError(
              "deadline",
              "Unauthenticated connection timed out: a client without a node certificate may stay connected only briefly",
            ),
          ),
        limits.unauthenticatedLifeMs,
      );
      connection.onClose(() => {
        unauthenticatedCount--;
        clearTimeout(timer);
      });
    }
    const certificate = certificateOf(socket);
    owned.opened.then(
      () => {
        ready(socket);
        open.set(connection, { ...owned, ...(certificate ? { certificate } : {}) });
        connection.onClose(() => open.delete(connection));
        options.onConnection?.(connection);
      },
      // Log only protocol mismatches. A peer that is rejected for another reason receives the error and handles it.
      (error: unknown) => {
        if (!isProtocolUnknown(error)) return;
        options.onError?.(`connection of ${peer.nodeId ?? "a node"} at ${peer.address}`, error);
      },
    );
  };

  const server: Server = createServer(
    // Allow half-open sockets, which the raw streams on this port need (net/stream). RPC connections close themselves
    // as soon as either direction ends.
    {
      ...tlsOptions(options.tls),
      allowHalfOpen: true,
      handshakeTimeout: limits.unauthenticatedLifeMs,
    },
    onSecure,
  );
  server.on("tlsClientError", (_error, socket) => socket?.destroy());

  const operations: Omit<RpcServer, "port"> = {
    setTls: (identity) => {
      const next = trustFor(identity);
      server.setSecureContext(tlsOptions(identity));
      trust = next;
      const reason = new ClusterError(
        "unauthenticated",
        "The cluster's root CA has changed, and this connection used a certificate from the old CA; reconnect with a new certificate",
      );
      for (const { certificate, refuse } of open.values()) {
        if (certificate && !isSignedBy(certificate, next.authorities)) refuse(reason);
      }
    },
    connections: () => [...open.keys()],
    end: (matches, reason) => {
      for (const [connection, owned] of open) if (matches(connection)) owned.refuse(reason);
    },
    close: async () => {
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      const reason = new ClusterError("unavailable", "This manager is shutting down");
      for (const owned of open.values()) owned.refuse(reason);
      for (const socket of opening.keys()) socket.destroy();
      const lingering = setTimeout(() => {
        for (const socket of sockets) socket.destroy();
      }, 200);
      await closed;
      clearTimeout(lingering);
      for (const socket of sockets) socket.destroy();
    },
  };
  return { server, onSocket, operations };
}

/**
 * Enforces the limits on the number of sockets. A new socket is closed after the handshake timeout, unless the returned
 * `ready` function has been called for it.
 */
function trackSockets(limits: RpcServerLimits) {
  const sockets = new Set<TLSSocket>();
  /**
   * The sockets that have not yet completed the TLS handshake and sent their `hello` message, with their timeout
   * timers.
   */
  const opening = new Map<TLSSocket, Timer>();
  const onSocket = (socket: TLSSocket) => {
    if (sockets.size >= limits.connectionsMax || opening.size >= limits.openingMax) {
      socket.destroy();
      return;
    }
    sockets.add(socket);
    opening.set(
      socket,
      setTimeout(() => socket.destroy(), limits.unauthenticatedLifeMs),
    );
    // Handle errors until the RPC connection adds its own listener. An error event without a listener would crash the
    // process.
    socket.on("error", () => socket.destroy());
    socket.on("close", () => {
      sockets.delete(socket);
      ready(socket);
    });
  };
  const ready = (socket: TLSSocket) => {
    clearTimeout(opening.get(socket));
    opening.delete(socket);
  };

  return { sockets, opening, onSocket, ready };
}
