/** `shoal agent`: wires the node, the API and its sockets together. The process exits only here. */
import { mkdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { ClusterError, reasonOf } from "../core/errors.ts";
import { keepTrimmingHeap } from "../core/threads/heap-trimmer.ts";
import type { BackendName } from "../net/mesh/backends/backend.ts";
import { createFirstApp } from "./api/first-app.ts";
import { startApiProxy } from "./api/proxy/listener.ts";
import {
  type ApiListen,
  type ApiTlsFiles,
  parseApiListen,
  superviseTlsListener,
} from "./api/tls-listener.ts";
import { serveApp } from "./api/inner-server.ts";
import { createRemoteRouter } from "./api/remote/remote-containers.ts";
import { createForwardedRequestServer } from "./api/remote/serve-stream.ts";
import { serveStreams } from "./api/stream-server.ts";
import { createContainerAudit, nameOfClient } from "./api/remote/audit.ts";
import {
  createBootstrap,
  type Bootstrap,
  type BootstrapOptions,
  parsePeers,
  wasInCluster,
} from "./node/bootstrap/bootstrap.ts";
import type { BootstrapRole } from "./node/bootstrap/decide.ts";
import { deriveBootstrapKey } from "./node/bootstrap/message.ts";
import { createLogger, type Logger } from "./platform/host/logger.ts";
import { createNode } from "./node/node.ts";
import { spawnWorker, spawnWorkerAhead } from "./spawn-workers.ts";
import { systemRandom } from "./platform/host/random.ts";
import { outliveAgent } from "./api/socket/held-socket.ts";
import { guardHostSocket } from "./api/socket/take-host-socket.ts";
import { keepReleasingBinaryPages } from "./platform/host/binary-pages.ts";
import { extendSystemdTimeout, notifySystemd } from "./platform/host/systemd.ts";
import { VERSION } from "./platform/host/version.ts";
import { createHostUpgrade } from "./node/upgrade/host-upgrade.ts";
import { restartBlocker } from "./node/upgrade/quorum-check.ts";
import { reasonToStop } from "./node/session/shutdown-notice.ts";

export type AgentOptions = {
  dataDir: string;
  /** Path of the Docker API socket. The agent's internal sockets are created in the same directory. */
  socket: string;
  /** The local Docker Engine's socket. */
  engine: string;
  logLevel: string;
  /**
   * The address to advertise to other nodes. Set it for automatic bootstrap, or if the address has changed since init
   * or join.
   */
  advertiseAddr?: string;
  meshBackend: "auto" | BackendName;
  /**
   * An additional address at which to serve the API to other machines, over mutual TLS. The format is
   * `tcp://<address>:<port>`.
   */
  apiListen?: string;
  /**
   * The comma-separated list of managers for automatic cluster bootstrap. `clusterSecretFile` holds the bootstrap
   * secret that all hosts share.
   */
  clusterPeers?: string;
  clusterSecretFile?: string;
  clusterRole: BootstrapRole;
} & Partial<ApiTlsFiles>;

/**
 * Exit code after a broken invariant or a crashed worker thread (EX_SOFTWARE in sysexits.h). systemd then restarts the
 * agent.
 */
const EXIT_BROKEN = 70;
const STOP_TIMEOUT_MS = 10_000;
/** Delay before stopping for an upgrade, so that the response to the upgrade request is sent first. */
const UPGRADE_STOP_DELAY_MS = 200;

export async function runAgent(options: AgentOptions, warnings: readonly string[]): Promise<void> {
  const log = createLogger(options.logLevel).child({ component: "agent" });
  for (const warning of warnings) log.warn(warning);
  const fatal = (message: string, details: Record<string, unknown>): never => {
    log.fatal(details, message);
    process.exit(EXIT_BROKEN);
  };
  process.on("uncaughtException", (error) => fatal("Uncaught exception", { err: error.stack }));
  process.on("unhandledRejection", (reason) =>
    fatal("Unhandled rejection", { err: reason instanceof Error ? reason.stack : String(reason) }),
  );

  let tlsListen: ApiListen | undefined;
  let formation: Bootstrap | undefined;
  try {
    tlsListen = parseApiListen(options);
    formation = createBootstrapIfConfigured(options, log);
  } catch (error) {
    if (error instanceof ClusterError) fatal(error.message, { code: error.code });
    throw error;
  }
  mkdirSync(options.dataDir, { recursive: true, mode: 0o700 });
  mkdirSync(dirname(options.socket), { recursive: true, mode: 0o755 });
  void guardHostSocket(options.engine, options.socket, log);
  let tlsFront: ReturnType<typeof superviseTlsListener> | undefined;
  const innerSocketPath = join(dirname(options.socket), "inner.sock");
  const node = createNode({
    spawn: spawnWorker,
    spawnAhead: spawnWorkerAhead,
    dataDir: options.dataDir,
    engineSocket: options.engine,
    apiSocket: options.socket,
    meshBackend: options.meshBackend,
    version: VERSION.version,
    ...(options.advertiseAddr ? { advertiseAddr: options.advertiseAddr } : {}),
    ...(formation ? { bootstrap: formation } : {}),
    apiCertificate: () => tlsFront?.certificateEnd(),
    serveLine: createForwardedRequestServer({
      engineSocket: options.engine,
      innerSocketPath,
      log: log.child({ component: "streams" }),
    }),
    log,
    random: systemRandom,
    fatal,
  });
  const streamSocketPath = join(dirname(options.socket), "streams.sock");
  const upgrade = createHostUpgrade({
    dataDir: options.dataDir,
    log: log.child({ component: "upgrade" }),
    reasonToStay: () => restartBlocker(node.api),
    end: (then) => void setTimeout(() => stop("upgrade", then), UPGRADE_STOP_DELAY_MS),
  });
  const app = createFirstApp(node.api, upgrade);
  const inner = serveApp(app, innerSocketPath);
  const streams = await serveStreams(app, streamSocketPath);
  const audit = createContainerAudit(() => node.api.nowMs());
  const upstreams = {
    innerSocketPath,
    streamSocketPath,
    isManager: () => node.api.localNode().isManager,
    engineSocket: options.engine,
    choose: createRemoteRouter(node.api, audit),
  };
  const front = await startApiProxy({
    socketPath: options.socket,
    ...upstreams,
    callerOf: (client) => ({ name: nameOfClient(client), access: "all" }),
  });
  log.info(
    { version: VERSION.version, commit: VERSION.commit, socket: options.socket },
    "Listening",
  );
  const held =
    front.fd === undefined
      ? undefined
      : outliveAgent({ path: options.socket, fd: front.fd, engine: options.engine }, log);
  const { revocations } = node;
  const limits = { node: node.api, audit };
  if (tlsListen)
    tlsFront = superviseTlsListener({ ...tlsListen, upstreams, limits, revocations }, log);
  try {
    await node.start();
  } catch (error) {
    if (error instanceof ClusterError)
      fatal(error.message, { code: error.code, details: error.details });
    throw error;
  }
  formation?.start(node.api, (path, init) => app.fetch(new Request(`http://shoal${path}`, init)));
  notifySystemd("READY=1");
  upgrade.start(node.notReadyReason);
  keepTrimmingHeap();
  keepReleasingBinaryPages();

  let isStopping = false;
  /**
   * Shuts the agent down. An upgrade passes `then`, which replaces this process with the new binary; systemd is not
   * told about the stop in that case.
   */
  const stop = (why: string, then?: () => never) => {
    if (isStopping) return;
    isStopping = true;
    log.info({ why }, "Stopping");
    if (!then) notifySystemd("STOPPING=1");
    (async () => {
      const reason = then ? "upgrades" : await extendSystemdTimeout(reasonToStop(log));
      // The API stays open meanwhile, because tasks such as reverse proxies use it.
      if (reason === "shuts-down") await extendSystemdTimeout(node.shutDownTasks());
      const late = setTimeout(
        () => fatal("Failed to stop before the timeout", { afterMs: STOP_TIMEOUT_MS }),
        STOP_TIMEOUT_MS,
      );
      await front.close();
      held?.release();
      await Promise.all([tlsFront?.close(), formation?.stop()]);
      await node.stop(reason);
      await inner.stop(true);
      await streams.stop();
      clearTimeout(late);
      log.info("Stopped");
      then?.();
      process.exit(0);
    })().catch((error: unknown) => fatal("Failed to stop cleanly", { err: String(error) }));
  };
  process.on("SIGTERM", () => stop("SIGTERM"));
  process.on("SIGINT", () => stop("SIGINT"));
}

/**
 * Creates the controller for automatic cluster bootstrap, or returns undefined if bootstrap is not configured. If the
 * host has already joined a cluster, invalid options (such as a deleted secret file) are only logged, so that the agent
 * still starts.
 * @throws {ClusterError} with code `invalid-argument` if bootstrap options are missing or invalid.
 */
function createBootstrapIfConfigured(options: AgentOptions, log: Logger): Bootstrap | undefined {
  try {
    const wanted = parseBootstrapOptions(options);
    return wanted && createBootstrap({ ...wanted, log, random: systemRandom });
  } catch (error) {
    if (!(error instanceof ClusterError) || !wasInCluster(options.dataDir)) throw error;
    log.warn(
      { component: "bootstrap" },
      `${error.message}. Ignored the bootstrap options, because this host has already joined a cluster`,
    );
    return undefined;
  }
}

/**
 * Validates the `--cluster-*` options and reads the secret file. Returns undefined if bootstrap is not configured.
 * @throws {ClusterError} with code `invalid-argument` if bootstrap options are missing or invalid.
 */
function parseBootstrapOptions(
  options: AgentOptions,
): Omit<BootstrapOptions, "log" | "random"> | undefined {
  const { clusterPeers, clusterSecretFile, clusterRole, advertiseAddr, dataDir } = options;
  if (clusterPeers === undefined && clusterSecretFile === undefined) return undefined;
  if (clusterPeers === undefined || clusterSecretFile === undefined) {
    throw new ClusterError(
      "invalid-argument",
      "Automatic bootstrap requires both --cluster-peers and --cluster-secret-file",
    );
  }
  let secret: string;
  try {
    secret = readFileSync(clusterSecretFile, "utf8");
  } catch (cause) {
    const why = reasonOf(cause);
    throw new ClusterError(
      "invalid-argument",
      `Cannot use --cluster-secret-file "${clusterSecretFile}": ${why}`,
      { cause },
    );
  }
  return {
    peers: parsePeers(clusterPeers),
    key: deriveBootstrapKey(secret),
    role: clusterRole,
    ...(advertiseAddr === undefined ? {} : { advertiseAddr }),
    dataDir,
  };
}
