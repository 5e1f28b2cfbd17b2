/**
 * Serves the Docker API to remote clients over mutual TLS.
 *
 * API access can amount to root on this host, so client certificates from the configured CA are mandatory. Node
 * certificates are rejected even if that CA is the cluster's own; otherwise every worker could control the cluster.
 *
 * The certificate files are reloaded every minute, and clients whose certificates are no longer valid (expired, or from
 * a replaced CA) are disconnected. If the files are unusable, the error is logged once and the previous ones stay in
 * use. A client whose certificate is revoked is disconnected at once.
 */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer, type TLSSocket } from "node:tls";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import type { CertificateIdentity } from "../../core/objects/revocation.ts";
import { decodeCertificates } from "../../net/pki/pem.ts";
import { isChainOf } from "../../net/pki/read.ts";
import { certificateOf, presentedPeerChain } from "../../net/rpc/tls.ts";
import { listenTcp } from "../../net/sockets/listen.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { ApiCertificateExpiry } from "../node/lifecycle/node-api.ts";
import type { LocalRevocations } from "../platform/revocation/local-list.ts";
import type { ProxyUpstreams } from "./proxy/upstreams.ts";
import { callerOfCertificate, certificateIdentity } from "./request/user-credential.ts";
import { type ClientLimits, createConnectionLimiter } from "./proxy/connection-limit.ts";
import { createRoleEnforcer, type EnforcerDeps } from "./authz/enforce.ts";
import { serveClient } from "./proxy/connection.ts";
import { certificateExpiryWarning } from "./authz/credential-expiry.ts";
import { requiredRole } from "./routes/required-role.ts";

/** Maximum concurrent handshakes. At the limit the oldest is dropped, so stalled handshakes cannot lock clients out. */
const HANDSHAKES_MAX = 256;
const HANDSHAKE_TIMEOUT_MS = 10_000;
const RELOAD_PERIOD_MS = 60_000;
/** Maximum number of client addresses whose rejection is logged per reload period. */
const LOGGED_ADDRESSES_MAX = 1_000;
const EXPIRY_WARNING_PERIOD_MS = 86_400_000;
/** The idle time before TCP keepalive probes start. The probes detect a dead client within a few minutes. */
const KEEP_ALIVE_MS = 30_000;

/** Paths of PEM files, as in dockerd's options of the same names. */
export type ApiTlsFiles = { tlscacert: string; tlscert: string; tlskey: string };

/** The address and certificates of the TLS listener. Port 0 selects a free port. */
export type ApiListen = { host: string; port: number; files: ApiTlsFiles };
export type TlsListenerOptions = ApiListen & {
  upstreams: ProxyUpstreams;
  /** Dependencies for enforcing roles on container requests (authz/enforce.ts). */
  limits?: EnforcerDeps;
  revocations?: Pick<LocalRevocations, "rejectionOf" | "onChange">;
  /** Called with a message to log when a client is rejected or a certificate file is unusable. */
  onProblem?: (message: string) => void;
  reloadPeriodMs?: number;
  clientLimits?: Partial<ClientLimits>;
};
export type TlsListener = {
  readonly port: number;
  certificateExpiry(): ApiCertificateExpiry;
  close(): Promise<void>;
};

/**
 * Parses the TLS listener's options. Returns undefined if none is set. The host in `apiListen` is optional.
 * @throws {ClusterError} with code `invalid-argument` if the options are invalid.
 */
export function parseApiListen(
  options: Partial<ApiTlsFiles> & { apiListen?: string },
): ApiListen | undefined {
  const { apiListen, tlscacert, tlscert, tlskey } = options;
  if (apiListen === undefined) {
    if (tlscacert === undefined && tlscert === undefined && tlskey === undefined) return undefined;
    throw new ClusterError(
      "invalid-argument",
      "--tlscacert, --tlscert and --tlskey require --api-listen",
    );
  }
  const { host, port } = parseAddress(apiListen);
  if (tlscacert === undefined || tlscert === undefined || tlskey === undefined) {
    throw new ClusterError(
      "invalid-argument",
      `Cannot serve the API at "${apiListen}" without client certificates, because API access amounts to root on this host: set --tlscacert, --tlscert and --tlskey ("shoal api-certs" creates the files)`,
    );
  }
  return { host, port, files: { tlscacert, tlscert, tlskey } };
}

function parseAddress(text: string): { host: string; port: number } {
  const match = /^tcp:\/\/(?:\[([0-9a-fA-F:.]+)\]|([^\s:/[\]]*)):(\d{1,5})\/?$/.exec(text);
  const port = Number(match?.[3]);
  if (!match || port < 1 || port > 65_535) {
    throw new ClusterError(
      "invalid-argument",
      `Invalid API address "${text}": use tcp://<address>:<port>, such as tcp://0.0.0.0:2376`,
    );
  }
  return { host: match[1] ?? (match[2] || "0.0.0.0"), port };
}

/**
 * Starts the TLS listener.
 * @throws {ClusterError} with code `invalid-argument` if a certificate file is unusable, or `unavailable` if the
 * address cannot be bound.
 */
export async function startTlsListener(options: TlsListenerOptions): Promise<TlsListener> {
  const { host, files, upstreams, revocations } = options;
  let context = readContext(files);
  const periodMs = options.reloadPeriodMs ?? RELOAD_PERIOD_MS;
  let lastLogged = "";
  const reportProblem = (message: string) => {
    if (message !== lastLogged) options.onProblem?.(message);
    lastLogged = message;
  };
  let expiryWarnedAtMs = Number.NEGATIVE_INFINITY;
  const warnIfExpiring = () => {
    const text = certificateExpiryWarning(context.end, Date.now());
    if (text === undefined || performance.now() - expiryWarnedAtMs < EXPIRY_WARNING_PERIOD_MS)
      return;
    expiryWarnedAtMs = performance.now();
    options.onProblem?.(text);
  };
  /**
   * The client addresses whose rejection has been logged since the last certificate reload. Each is logged once, so
   * that one client cannot flood the log.
   */
  const refused = new Set<string>();
  const refuse = (socket: TLSSocket, reason: string) => {
    const address = socket.remoteAddress ?? "";
    socket.destroy();
    if (refused.has(address) || refused.size >= LOGGED_ADDRESSES_MAX) return;
    refused.add(address);
    options.onProblem?.(`Refused API client ${address}: ${reason}`);
  };
  const upstreamsFor = createRoleEnforcer(upstreams, requiredRole, options.limits);
  const limiter = createConnectionLimiter(options.clientLimits);
  const sockets = new Set<TLSSocket>();
  const handshakes = new Map<TLSSocket, Timer>();
  const endHandshake = (socket: TLSSocket) => {
    clearTimeout(handshakes.get(socket));
    handshakes.delete(socket);
  };

  /** The certificates of the accepted clients. They are kept parsed, so that a revocation checks them quickly. */
  const identities = new WeakMap<TLSSocket, CertificateIdentity>();
  const revocationOf = (socket: TLSSocket) => {
    const identity = identities.get(socket);
    return identity && revocations?.rejectionOf(identity);
  };

  const onSocket = (socket: TLSSocket) => {
    const [oldest] = handshakes.keys();
    if (handshakes.size >= HANDSHAKES_MAX) oldest?.destroy();
    sockets.add(socket);
    handshakes.set(
      socket,
      setTimeout(() => socket.destroy(), HANDSHAKE_TIMEOUT_MS),
    );
    // Handle socket errors from the start. The proxy adds its own handler only later, and an unhandled error would
    // crash the process.
    socket.on("error", () => socket.destroy());
    socket.on("close", () => {
      sockets.delete(socket);
      endHandshake(socket);
    });
  };
  const onSecure = (socket: TLSSocket) => {
    if (socket.destroyed) return;
    endHandshake(socket);
    const invalidity = rejectionReasonOf(socket, context.authorities);
    const certificate = invalidity === undefined ? certificateOf(socket) : undefined;
    if (certificate) identities.set(socket, certificateIdentity(certificate));
    const rejection = invalidity ?? revocationOf(socket);
    if (rejection !== undefined) {
      refuse(socket, rejection);
      return;
    }
    socket.setNoDelay(true);
    socket.setKeepAlive(true, KEEP_ALIVE_MS);
    const caller = certificate && callerOfCertificate(certificate);
    if (caller) serveClient(socket, { ...upstreamsFor(caller), user: caller.name }, limiter);
    else socket.destroy();
  };

  const server = createServer(
    { ...context.options, allowHalfOpen: true, handshakeTimeout: HANDSHAKE_TIMEOUT_MS },
    onSecure,
  );
  // In Bun, the "connection" event already delivers the TLSSocket, before its handshake has completed.
  server.on("connection", (socket) => onSocket(socket as TLSSocket));
  server.on("tlsClientError", (_error, socket) => socket?.destroy());
  await listenTcp(
    server,
    host,
    options.port,
    (cause) => `Cannot serve the API at tcp://${host}:${options.port}: ${cause.message}`,
  );
  server.on("error", (error) => reportProblem(`The API's TLS listener failed: ${error.message}`));
  const address = server.address();
  const port = typeof address === "object" && address ? address.port : options.port;

  warnIfExpiring();
  const reload = setInterval(() => {
    refused.clear();
    try {
      const next = readContext(files);
      if (next.key !== context.key) server.setSecureContext(next.options);
      context = next;
      lastLogged = "";
    } catch (error) {
      // This also catches the TLS library's errors about an unusable certificate.
      reportProblem(
        `Failed to reload the API certificates; the previous ones stay in use: ${reasonOf(error)}`,
      );
    }
    warnIfExpiring();
    for (const socket of sockets) {
      const rejection = handshakes.has(socket)
        ? undefined
        : rejectionReasonOf(socket, context.authorities);
      if (rejection !== undefined) refuse(socket, rejection);
    }
  }, periodMs);
  reload.unref();
  const stopWatching = revocations?.onChange(() => {
    for (const socket of sockets) {
      const rejection = revocationOf(socket);
      if (rejection !== undefined) refuse(socket, rejection);
    }
  });

  return {
    port,
    certificateExpiry: () => context.end,
    close: async () => {
      clearInterval(reload);
      stopWatching?.();
      const closed = new Promise<void>((resolve) => server.close(() => resolve()));
      for (const socket of sockets) socket.destroy();
      await closed;
    },
  };
}

/**
 * Starts the TLS listener, logging failures and retrying every minute. A missing or broken certificate file must not
 * stop the agent from managing containers.
 */
export function superviseTlsListener(
  options: TlsListenerOptions,
  log: Pick<Logger, "info" | "warn" | "error">,
): { certificateEnd(): ApiCertificateExpiry | undefined; close(): Promise<void> } {
  let listener: TlsListener | undefined;
  let timer: Timer | undefined;
  let isClosed = false;
  let lastLogged = "";
  const onProblem = (message: string) => log.warn({ component: "api" }, message);
  const start = async () => {
    try {
      listener = await startTlsListener({ ...options, onProblem });
      log.info(
        { component: "api", host: options.host, port: listener.port },
        "Serving the API over TLS",
      );
    } catch (error) {
      const message = reasonOf(error);
      if (message !== lastLogged) log.error({ component: "api" }, message);
      lastLogged = message;
      if (!isClosed) timer = setTimeout(attempt, RELOAD_PERIOD_MS);
    }
  };
  let attempts = Promise.resolve();
  const attempt = () => {
    attempts = start();
  };
  attempt();
  return {
    certificateEnd: () => listener?.certificateExpiry(),
    close: async () => {
      isClosed = true;
      clearTimeout(timer);
      await attempts;
      await listener?.close();
    },
  };
}

/**
 * Reads and validates the certificate files. The result's `key` field is their concatenated contents, which callers
 * compare to detect changes.
 */
function readContext(files: ApiTlsFiles) {
  const read = (option: keyof ApiTlsFiles) => {
    try {
      return readFileSync(files[option], "utf8");
    } catch (cause) {
      throw unusable(option, files[option], reasonOf(cause), cause);
    }
  };
  const [ca, cert, keyPem] = [read("tlscacert"), read("tlscert"), read("tlskey")];
  const parse = (option: "tlscacert" | "tlscert", text: string) => {
    try {
      return decodeCertificates(text).map((der) => new X509Certificate(der));
    } catch (cause) {
      throw unusable(option, files[option], "the file is not a PEM certificate", cause);
    }
  };
  const authorities = parse("tlscacert", ca);
  const [serverCertificate] = parse("tlscert", cert);
  let key: ReturnType<typeof createPrivateKey>;
  try {
    key = createPrivateKey(keyPem);
  } catch (cause) {
    throw unusable("tlskey", files.tlskey, "the file is not an unencrypted PEM private key", cause);
  }
  if (serverCertificate?.checkPrivateKey(key) !== true) {
    throw unusable(
      "tlskey",
      files.tlskey,
      `the key does not match the certificate ${files.tlscert}`,
    );
  }
  return {
    key: [ca, cert, keyPem].join("\n"),
    authorities,
    end: earliestExpiry(files, serverCertificate, authorities),
    options: {
      cert,
      key: keyPem,
      ca: authorities.map((authority) => authority.toString()),
      minVersion: "TLSv1.2" as const,
      requestCert: true,
      // Clients are verified by `rejectionReasonOf` instead, because the TLS library would also accept certificates
      // from the system's CAs.
      rejectUnauthorized: false,
    },
  };
}

/**
 * Returns the expiry of the server certificate or of the CA, whichever comes first. If the CA file has several
 * certificates, only the one that expires last counts, because the others are being phased out.
 */
function earliestExpiry(
  files: ApiTlsFiles,
  serverCertificate: X509Certificate,
  authorities: readonly X509Certificate[],
): ApiCertificateExpiry {
  const expiryOf = ({ validTo }: X509Certificate) => Date.parse(validTo);
  const server = { notAfterMs: expiryOf(serverCertificate), path: files.tlscert };
  const ca = { notAfterMs: Math.max(...authorities.map(expiryOf)), path: files.tlscacert };
  return ca.notAfterMs < server.notAfterMs ? ca : server;
}

function unusable(option: string, path: string, reason: string, cause?: unknown): ClusterError {
  return new ClusterError("invalid-argument", `Cannot use --${option} "${path}": ${reason}`, {
    cause,
  });
}

/** Returns why the client is rejected, or undefined if it may use the API. */
function rejectionReasonOf(socket: TLSSocket, authorities: X509Certificate[]): string | undefined {
  const chain = presentedPeerChain(socket);
  const [certificate] = chain;
  if (!certificate) return "it presented no certificate";
  if (!socket.authorized)
    return `its certificate is not valid (${String(socket.authorizationError)})`;
  if (!isChainOf(chain, authorities, Date.now())) {
    return "its certificate is not signed by the CA in --tlscacert";
  }
  if (!callerOfCertificate(certificate)) {
    return "its certificate belongs to a node rather than a user, or has a role that this version does not support";
  }
  return undefined;
}
