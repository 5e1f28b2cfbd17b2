/**
 * The one listening port of a manager. Owns the listener, its certificate and the bounds on who may
 * hold a connection; each connection is connection.ts's.
 *
 * 1. Role and cluster come from a verified certificate (tls.ts); a peer that shows a certificate we
 *    do not accept is told so and closed. Without certificate only methods of role `any` are
 *    served, a few connections at once, for a short time.
 * 2. A new certificate (setTls) counts for new connections; those that exist go on. But when a root is not
 *    trusted any more, whatever was opened by its certificates ends.
 */
import type { X509Certificate } from "node:crypto";
import { type Server, type TLSSocket, createServer } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import { createConnection, describe } from "./connection.ts";
import { isProtocolUnknown, type OwnedConnection } from "./channel.ts";
import type { PeerIdentity, RpcConnection } from "./peer.ts";
import { RELAY_QUEUE_BYTES_MAX } from "./relay.ts";
import { clusterTimeMs, type TlsIdentity } from "../pki/identity.ts";
import { isSignedBy } from "../pki/read.ts";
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

/** Sockets in all; more are closed at once. */
export const CONNECTIONS_MAX = 10_000;
/** Sockets that have not finished their handshake and hello; more are closed at once. */
export const OPENING_MAX = 1_024;
/** Open connections without certificate: joins under way. */
export const UNAUTHENTICATED_MAX = 64;
/** Life of a connection without certificate, and of a handshake. */
export const UNAUTHENTICATED_LIFE_MS = 10_000;

export type RpcServerOptions = {
  host: string;
  /** 0: any free one. */
  port: number;
  tls: TlsIdentity;
  /** Absent: the one that the own certificate names. */
  clusterId?: string;
  handlers: RpcHandlers;
  notes?: RpcNoteHandlers;
  /** Asked at a certified peer's hello and before each of its requests and notes; throws the refusal. */
  admit?: Admit;
  /** A peer has said hello. */
  onConnection?: (connection: RpcConnection) => void;
  /** A node of the cluster has dialled a line (stream/dial.ts); whoever takes it ends it. @default refused */
  onLine?: (socket: TLSSocket, nodeId: string) => void;
  /** Bugs in handlers and refused peers, for the log. */
  onError?: (where: string, error: unknown) => void;
  limits?: Partial<RpcServerLimits>;
  /** What this end says that it understands. @default OWN_LEVEL */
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
  unauthenticatedLifeMs: UNAUTHENTICATED_LIFE_MS,
  tickMs: 1_000,
};

export type RpcServer = {
  readonly port: number;
  /** @throws {ClusterError} invalid-argument when the certificate is unreadable; the old one stays. */
  setTls(identity: TlsIdentity): void;
  /** The connections whose peers said hello. */
  connections(): RpcConnection[];
  /** Ends those that are meant, telling the peers why. */
  end(isMeant: (connection: RpcConnection) => boolean, reason: ClusterError): void;
  /** Ends the listener and every connection. */
  close(): Promise<void>;
};

/** @throws {ClusterError} unavailable when the address cannot be listened on. */
export async function startRpcServer(options: RpcServerOptions): Promise<RpcServer> {
  const limits = { ...DEFAULT_LIMITS, ...options.limits };
  const { sockets, opening, onSocket, ready } = trackSockets(limits);
  const open = new Map<RpcConnection, OwnedConnection & { certificate?: X509Certificate }>();
  let unauthenticatedCount = 0;
  const trustFor = (identity: TlsIdentity): Trust =>
    options.clusterId === undefined
      ? trustOfNode(identity)
      : trustOf(identity.caCertificatePem, options.clusterId, identity.clock);
  let trust = trustFor(options.tls);
  /** One that is only the last known would mislead the others. */
  const toldMs = () => (trust.clock?.isGuess ? undefined : clusterTimeMs(trust.clock));
  const tlsOptions = (identity: TlsIdentity) => ({
    ...contextOptions(identity),
    requestCert: true,
    // We judge ourselves (tls.ts): a joining node has no certificate yet.
    rejectUnauthorized: false,
    ALPNProtocols: [STREAM_ALPN],
  });

  const onSecure = (socket: TLSSocket) => {
    if (socket.destroyed) return;
    socket.setNoDelay(true);
    let peer: PeerIdentity = { address: socket.remoteAddress ?? "" };
    let refusal: ClusterError | undefined;
    try {
      peer = verifyPeer(socket, trust);
      if (peer.nodeId === undefined && unauthenticatedCount >= limits.unauthenticatedMax) {
        refusal = new ClusterError("busy", `${unauthenticatedCount} nodes are joining right now`, {
          retry: "later",
        });
      }
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      refusal = error;
    }
    if (socket.alpnProtocol === STREAM_ALPN) {
      ready(socket);
      if (refusal || peer.nodeId === undefined || !options.onLine) socket.destroy();
      else options.onLine(socket, peer.nodeId);
      return;
    }
    const owned = createConnection({
      socket,
      peer,
      side: "server",
      clock: { toldMs, nowMs: toldMs },
      handlers: options.handlers,
      tickMs: limits.tickMs,
      ...(options.notes ? { notes: options.notes } : {}),
      ...(options.admit ? { admit: options.admit } : {}),
      ...(options.level === undefined ? {} : { level: options.level }),
      ...(peer.role === "manager" ? { queueBytesMax: RELAY_QUEUE_BYTES_MAX } : {}),
      onHandlerError: (method, error) => options.onError?.(method, error),
    });
    const { connection } = owned;
    if (refusal) {
      options.onError?.("connection", refusal);
      owned.refuse(refusal);
      return;
    }
    if (peer.nodeId === undefined) {
      unauthenticatedCount++;
      const timer = setTimeout(
        () =>
          owned.refuse(
            new ClusterError("deadline", "A connection without certificate ends after a while"),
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
      // Whoever was closed before its hello, or is not admitted, is told so and knows by itself what to do.
      (error: unknown) => {
        if (!isProtocolUnknown(error)) return;
        options.onError?.(`connection of ${peer.nodeId ?? "a node"} at ${peer.address}`, error);
      },
    );
  };

  const server: Server = createServer(
    // Half open: for lines. An RPC connection ends with its first half.
    {
      ...tlsOptions(options.tls),
      allowHalfOpen: true,
      handshakeTimeout: limits.unauthenticatedLifeMs,
    },
    onSecure,
  );
  // In Bun this is the TLSSocket itself, before its handshake.
  server.on("connection", (socket) => onSocket(socket as TLSSocket));
  server.on("tlsClientError", (_error, socket) => socket?.destroy());

  await listen(server, options);
  server.on("error", (error) => options.onError?.("listener", error));
  const address = server.address();
  const port = typeof address === "object" && address ? address.port : options.port;

  return {
    port,
    setTls: (identity) => {
      const next = trustFor(identity);
      server.setSecureContext(tlsOptions(identity));
      trust = next;
      const reason = new ClusterError(
        "unauthenticated",
        "The cluster's root CA has changed, and this connection was opened by a certificate of the old one",
        { retry: "later" },
      );
      for (const { certificate, refuse } of open.values()) {
        if (certificate && !isSignedBy(certificate, next.authorities)) refuse(reason);
      }
    },
    connections: () => [...open.keys()],
    end: (isMeant, reason) => {
      for (const [connection, owned] of open) if (isMeant(connection)) owned.refuse(reason);
    },
    close: async () => {
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      const reason = new ClusterError("unavailable", "This manager stops", { retry: "later" });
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
}

/** Enforces the limits on sockets, and closes each socket that is not `ready` within the handshake timeout. */
function trackSockets(limits: RpcServerLimits) {
  const sockets = new Set<TLSSocket>();
  /** Sockets that are not yet through handshake and hello. */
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
    // Until the connection takes over; an unheard error would end the process.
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

function listen(server: Server, options: Pick<RpcServerOptions, "host" | "port">): Promise<void> {
  return new Promise<void>((resolve, reject) => {
    server.once("error", (cause) =>
      reject(
        new ClusterError(
          "unavailable",
          `Cannot listen on ${options.host}:${options.port}: ${describe(cause)}`,
          { cause },
        ),
      ),
    );
    server.listen(options.port, options.host, resolve);
  });
}
