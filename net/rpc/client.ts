/** Connects to a manager, either with this node's certificate or as a joining node with a token. */
import { X509Certificate } from "node:crypto";
import { type DetailedPeerCertificate, type TLSSocket, connect } from "node:tls";
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import { caDigest, parseJoinToken } from "../pki/join-token.ts";
import { encodePem } from "../pki/pem.ts";
import { identityOf, isSignedBy } from "../pki/read.ts";
import { createConnection, describe } from "./connection.ts";
import type { RpcConnection } from "./peer.ts";
import type { RpcHandlers, RpcNoteHandlers } from "./serving.ts";
import { clusterTimeMs, type TlsIdentity } from "../pki/identity.ts";
import {
  contextOptions,
  describeExpiry,
  type CertificateExpiry,
  inspectPeer,
  trustOf,
  trustOfNode,
} from "./tls.ts";

const DEFAULT_PORT = 2377;
/** How many certificates of a presented chain are examined. */
const CHAIN_MAX = 5;

export type ConnectOptions = {
  /** `host:port` or `[IPv6]:port`. */
  addr: string;
  /**
   * This node's certificate and key. A joining node has none, and passes the trusted root in `caCertificatePem`
   * instead.
   */
  tls?: TlsIdentity;
  caCertificatePem?: string;
  /**
   * Also accept a manager whose certificate has expired according to this node's clock. Use this only for requests
   * whose response can be verified independently (ask-time.ts).
   * @default false
   */
  allowExpired?: boolean;
  /** The total timeout for the TCP connection, the TLS handshake and the exchange of `hello` messages. */
  timeoutMs: number;
  /** Fail if a different node responds at this address. */
  expectNodeId?: string;
  /**
   * The role that the remote node must have. Workers accept connections only in special cases, such as health checks
   * between nodes (agent/node/offline/peer-health.ts). @default manager
   */
  expectRole?: NodeRole | "any";
  /**
   * The minimum feature level that the manager's version must support (core/store/levels.ts). Connecting to an older
   * manager fails.
   */
  minLevel?: number;
  /** The name to send in the TLS handshake (SNI). It plays no part in authentication. */
  serverName?: string;
  notes?: RpcNoteHandlers;
  /** The methods that the manager may call over this connection. @default none */
  handlers?: RpcHandlers;
  /** Called when a handler throws an unexpected error. */
  onHandlerError?: (method: string, error: unknown) => void;
  /** Called with the size of each received chunk. */
  onBytes?: (count: number) => void;
  /** The keepalive interval (keepalive.ts). */
  tickMs?: number;
  /** The send queue size above which one-way messages (notes) are dropped. @default 16 MiB */
  queueBytesMax?: number;
};

/**
 * Connects to a node of this cluster, verifies its certificate and waits for its `hello` message. Only that message
 * proves that the server accepted this client: with TLS 1.3, the handshake appears to succeed even if the client's
 * certificate is rejected.
 * @throws {ClusterError} that the server sent, or with one of these codes:
 * - `unavailable` if the node is unreachable or a different node responds.
 * - `deadline` on timeout.
 * - `unauthenticated` if either side rejects the other's certificate.
 */
export async function connectRpc(options: ConnectOptions): Promise<RpcConnection> {
  const { addr, timeoutMs, tls, expectNodeId, expectRole = "manager" } = options;
  const caCertificatePem = tls?.caCertificatePem ?? options.caCertificatePem;
  assert(caCertificatePem !== undefined, "connectRpc() requires the cluster's CA certificate");
  const trust = tls ? trustOfNode(tls) : trustOf(caCertificatePem);
  const deadlineMs = performance.now() + timeoutMs;
  const socket = await openSocket(addr, timeoutMs, {
    ...(tls ? contextOptions(tls) : {}),
    ...(options.serverName === undefined ? {} : { servername: options.serverName }),
    ca: trust.authorities.map((authority) => authority.toString()),
    // Disable the TLS library's rejection, because it checks expiry against the host's clock, which may be wrong.
    // inspectPeer() verifies the certificate below.
    rejectUnauthorized: false,
  });
  try {
    const { peer, expiry } = inspectPeer(socket, trust);
    const authError = (reason: string) =>
      new ClusterError("unauthenticated", `Cannot use the node at ${addr}: ${reason}`);
    if (expiry && !options.allowExpired) throw expiredCertificateError(addr, expiry);
    if (peer.nodeId === undefined) throw authError("it presented no certificate");
    if (expectRole !== "any" && peer.role !== expectRole)
      throw authError(`it is a ${peer.role}, not a ${expectRole}`);
    if (expectNodeId !== undefined && peer.nodeId !== expectNodeId) {
      // Another machine has taken over the address. The expected node may still be healthy, so allow a retry.
      throw new ClusterError(
        "unavailable",
        `Cannot use the node at ${addr}: it is node ${peer.nodeId}, not ${expectNodeId}`,
      );
    }
    const { connection, opened } = createConnection({
      socket,
      peer,
      side: "client",
      clock: { announcedMs: () => Date.now(), nowMs: () => clusterTimeMs(tls?.clock) },
      ...(options.notes ? { notes: options.notes } : {}),
      ...(options.handlers ? { handlers: options.handlers } : {}),
      ...(options.onHandlerError ? { onHandlerError: options.onHandlerError } : {}),
      ...(options.onBytes ? { onBytes: options.onBytes } : {}),
      ...(options.tickMs === undefined ? {} : { tickMs: options.tickMs }),
      ...(options.queueBytesMax === undefined ? {} : { queueBytesMax: options.queueBytesMax }),
    });
    // Record the timeout in a flag. Comparing the clock with the deadline afterwards would be unreliable, because a
    // timer can fire slightly early.
    let hasTimedOut = false;
    const timer = setTimeout(
      () => {
        hasTimedOut = true;
        connection.close();
      },
      Math.max(1, deadlineMs - performance.now()),
    );
    try {
      await opened;
    } catch (error) {
      throw hasTimedOut ? connectTimeoutError(addr, timeoutMs) : error;
    } finally {
      clearTimeout(timer);
    }
    const { minLevel = 0 } = options;
    if (connection.level < minLevel) {
      connection.close();
      throw new ClusterError(
        "unavailable",
        `Cannot use the manager at ${addr}: its shoal version is older than the cluster's (feature level ${connection.level}, required ${minLevel}); upgrade that manager`,
      );
    }
    return connection;
  } catch (error) {
    socket.destroy();
    throw error;
  }
}

/**
 * Fetches the root CA of the cluster at `addr` without sending any data. The presented chain must contain a CA that
 * matches the join token's digest. That CA must have issued a manager certificate to the server.
 * @throws {ClusterError} with one of these codes:
 * - `invalid-argument` if the token is malformed.
 * - `failed-precondition` if no CA matches the digest.
 * - `unauthenticated` if the server has no manager certificate from that CA.
 * - `unavailable` or `deadline` if the connection fails or times out.
 */
export async function fetchRootCa(options: {
  addr: string;
  token: string;
  timeoutMs: number;
}): Promise<string> {
  const { addr, timeoutMs } = options;
  const expected = parseJoinToken(options.token).caDigest;
  const socket = await openSocket(addr, timeoutMs, { rejectUnauthorized: false });
  const chain = presentedChain(socket);
  socket.destroy();
  const [leaf] = chain;
  const candidates = chain
    .slice(1)
    .map((certificate) => ({ certificate, pem: encodePem("CERTIFICATE", certificate.raw) }));
  const rootCa = candidates.find(({ pem }) => caDigest(pem) === expected);
  if (!rootCa) {
    const shown = candidates.map(({ pem }) => caDigest(pem)).join(", ") || "none";
    throw new ClusterError(
      "failed-precondition",
      // The message starts with Docker's text and adds the details that Docker omits.
      `remote CA does not match fingerprint. Expected: ${expected}, but the node at ${addr} presented: ${shown}. The join token does not match the cluster at that address. Check the address, or get a new token with "docker swarm join-token" on a manager of that cluster`,
      { details: { expected, shown } },
    );
  }
  const authError = (reason: string) =>
    new ClusterError("unauthenticated", `Cannot use the node at ${addr}: ${reason}`);
  if (!leaf || !isSignedBy(leaf, [rootCa.certificate])) {
    throw authError("its certificate is not signed by the CA that it presented");
  }
  const expiry = { endMs: Date.parse(leaf.validTo), nowMs: Date.now() };
  if (expiry.nowMs > expiry.endMs) {
    throw authError(
      `its certificate has expired (${describeExpiry(expiry)}). If this host's clock is wrong, correct it and join again`,
    );
  }
  const identity = identityOf(leaf);
  if (identity?.role !== "manager")
    throw authError(
      "its certificate is not a manager certificate; join through the address of a manager",
    );
  return rootCa.pem;
}

/**
 * Fetches the CA certificate that the node at `addr` presents, without verifying it. A connection that trusts this CA
 * is unauthenticated, so use it only for messages that are encrypted with a shared secret.
 * @throws {ClusterError} with code `unavailable` if the connection fails, or `deadline` if it times out.
 */
export async function fetchPresentedCa(options: {
  addr: string;
  timeoutMs: number;
}): Promise<string> {
  const socket = await openSocket(options.addr, options.timeoutMs, { rejectUnauthorized: false });
  const ca = presentedChain(socket).find((certificate) => certificate.ca);
  socket.destroy();
  if (ca) return encodePem("CERTIFICATE", ca.raw);
  throw new ClusterError(
    "unavailable",
    `The node at ${options.addr} presented no CA certificate; check that the address belongs to a manager`,
  );
}

/** Splits `host:port` or `[IPv6]:port`. The port defaults to 2377. */
export function splitAddress(addr: string): { host: string; port: number } {
  const match = /^(?:\[([^\]]+)\]|([^:]+))(?::(\d{1,5}))?$/.exec(addr);
  const host = match?.[1] ?? match?.[2];
  const port = match?.[3] === undefined ? DEFAULT_PORT : Number(match[3]);
  if (host === undefined || port < 1 || port > 65_535) {
    throw new ClusterError("invalid-argument", `Invalid address "${addr}": expected host:port`);
  }
  return { host, port };
}

function connectTimeoutError(addr: string, timeoutMs: number): ClusterError {
  return new ClusterError("deadline", `${addr} did not respond within ${timeoutMs} ms`);
}

/** Opens a socket and completes the TLS handshake. The caller must verify the server's certificate. */
export function openSocket(
  addr: string,
  timeoutMs: number,
  tlsOptions: Parameters<typeof connect>[0],
): Promise<TLSSocket> {
  const { host, port } = splitAddress(addr);
  return new Promise((resolve, reject) => {
    const socket = connect({
      ...tlsOptions,
      host,
      port,
      minVersion: "TLSv1.3",
      // A node is identified by the CN, OU and O of its certificate, not by its address.
      checkServerIdentity: () => undefined,
    });
    const timer = setTimeout(() => {
      socket.destroy();
      reject(connectTimeoutError(addr, timeoutMs));
    }, timeoutMs);
    const onError = (cause: unknown) => {
      clearTimeout(timer);
      socket.destroy();
      reject(connectError(addr, cause));
    };
    const onClose = () => onError(new Error("the connection was closed"));
    socket.once("error", onError);
    socket.once("close", onClose);
    socket.once("secureConnect", () => {
      clearTimeout(timer);
      socket.off("error", onError);
      socket.off("close", onClose);
      // Add a no-op listener. Otherwise an error event would crash the process if it occurred before the caller adds a
      // listener.
      socket.on("error", () => undefined);
      socket.setNoDelay(true);
      resolve(socket);
    });
  });
}

/**
 * Creates the error for a manager whose certificate has expired. The error is retryable: a manager that was powered off
 * renews its certificate once the cluster has a leader. A wrong clock on this host can also cause the error;
 * fetchTrustedTime() detects that case.
 */
function expiredCertificateError(addr: string, expiry: CertificateExpiry): ClusterError {
  return new ClusterError(
    "unavailable",
    `Cannot use the manager at ${addr} yet: its certificate has expired and has not been renewed (${describeExpiry(expiry)})`,
    { details: { [EXPIRED]: true } },
  );
}
const EXPIRED = "hasCertificateExpired";

/** Returns whether a connection failed only because the manager's certificate has expired. */
export function isExpired(error: unknown): boolean {
  return error instanceof ClusterError && error.details[EXPIRED] === true;
}

function connectError(addr: string, cause: unknown): ClusterError {
  const code = cause instanceof Error && "code" in cause ? String(cause.code) : "";
  // These OpenSSL codes concern the server's certificate. All other errors are network errors.
  if (/CERT|SELF_SIGNED|VERIFY|ISSUER|ALTNAME/.test(code)) {
    return new ClusterError(
      "unauthenticated",
      `Cannot accept the certificate of ${addr}: it is not valid in this cluster (${code})`,
      { cause },
    );
  }
  return new ClusterError("unavailable", `Cannot connect to ${addr}: ${describe(cause)}`, {
    cause,
  });
}

/** Returns the server's certificate chain, leaf first. */
function presentedChain(socket: TLSSocket): X509Certificate[] {
  const chain: X509Certificate[] = [];
  // Node's types declare these fields as required, but Bun omits them in two cases: when there is no certificate, and
  // at the end of the chain.
  let next: Partial<DetailedPeerCertificate> | undefined | null = socket.getPeerCertificate(true);
  while (next?.raw && chain.length < CHAIN_MAX) {
    const certificate = new X509Certificate(next.raw);
    if (chain.some((seen) => seen.fingerprint256 === certificate.fingerprint256)) break;
    chain.push(certificate);
    next = next.issuerCertificate;
  }
  return chain;
}
