/**
 * `shoal keep-socket`: a proxy process that serves a Docker API socket even while the agent is down, and forwards
 * requests to the agent or the engine (fallback-proxy.ts). A shell process (holder.ts) starts the proxy and restarts it
 * after a crash. Both exit once the socket is no longer in use. systemd runs the same proxy on the standby socket.
 */
import { existsSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { listenOn } from "../../../net/sockets/listen.ts";
import { createApiProxy } from "../proxy/listener.ts";
import type { ContainerCall } from "../remote/container-calls.ts";
import { isUnknownToEngine } from "../../platform/engine/probes.ts";
import { DEFAULT_ENGINE, DEFAULT_SOCKET } from "../../platform/host/default-paths.ts";
import { createLogger, type Logger } from "../../platform/host/logger.ts";
import { standbySocketOf } from "../../platform/host/standby-socket.ts";
import { type AgentUnitState, agentUnitState } from "./agent-unit.ts";
import { fileIdOf, isMounted, removeName } from "./file-id.ts";
import { type HostSocket, hostNames, keepHostSocket } from "./host-socket.ts";
import { HELD_FD } from "../../platform/host/socket-holder.ts";
import { createFallbackProxy } from "./fallback-proxy.ts";

const POLL_PERIOD_MS = 5_000;
const NEED_PERIOD_MS = 30_000;

export type KeeperFlags = {
  /** The device and inode of the socket file to serve. */
  file: string;
  /** Path of the agent's socket. */
  agent: string;
  /**
   * Path of the engine's socket. Absent if `host` is set, because host-socket.ts then keeps track of the engine's
   * socket.
   */
  engine?: string;
  /** Path of the host's docker.sock, if this proxy serves it. */
  host?: string;
  /**
   * The device and inode of the previous proxy process's socket, which this process replaces. Used only if `host` is
   * set.
   */
  before?: string;
};

export async function keepSocket(flags: KeeperFlags): Promise<void> {
  const log = initProcess();
  // Unlink the exited agent's socket path. Otherwise the next agent would find it listening, and assume that another
  // agent is running.
  removeName(flags.agent, flags.file);
  const host: HostSocket | undefined =
    flags.host === undefined ? undefined : keepHostSocket(flags.host, flags, log);
  if (!host && !isMounted(flags.file)) process.exit(0);

  await serve(log, {
    agent: flags.agent,
    engineSocket: () => host?.engineSocket() ?? flags.engine ?? "",
    isNeeded: () => host?.isWanted() === true || isMounted(flags.file),
    // Tools in containers should also survive `systemctl stop shoal` followed by `systemctl start shoal`.
    unitState: async () => ((await agentUnitState()) === "starting" ? "starting" : "unknown"),
  });
}

/**
 * Serves the standby socket (../../platform/host/standby-socket.ts). systemd passes it as descriptor 3, like a holder.
 */
export async function serveStandbySocket(): Promise<void> {
  const file = fileIdOf(standbySocketOf(DEFAULT_SOCKET)) ?? "";
  const { saved } = hostNames(DEFAULT_ENGINE, dirname(DEFAULT_SOCKET));
  await serve(initProcess(), {
    agent: DEFAULT_SOCKET,
    // Bypass the proxy on the host's docker.sock. If it is an older version, it would send the requests back here.
    engineSocket: () => (existsSync(saved) ? saved : DEFAULT_ENGINE),
    isNeeded: () => isMounted(file),
    unitState: agentUnitState,
  });
}

/** Names the process and returns its logger. */
function initProcess(): Logger {
  // The process would otherwise be called "shoal" like the agent, or by the number in /proc/self/fd/N.
  writeFileSync("/proc/self/comm", "shoal-socket");
  return createLogger("info").child({ component: "socket" });
}

type ProxyOptions = {
  agent: string;
  engineSocket(): string;
  /** Returns true if the proxy must keep running even without clients. */
  isNeeded(): boolean;
  unitState(): Promise<AgentUnitState>;
};

async function serve(log: Logger, options: ProxyOptions): Promise<void> {
  const { agent, engineSocket } = options;
  // If the engine is down, treat the container as local, so that the client sees the engine's connection error.
  const isInEngine = async (call: ContainerCall) =>
    !(await isUnknownToEngine(engineSocket(), call));
  const standIn = createFallbackProxy(agent, undefined, isInEngine, options.unitState);
  const front = createApiProxy({
    innerSocketPath: agent,
    get engineSocket() {
      return engineSocket();
    },
    choose: standIn.choose,
  });
  await listenOn(front.server, { fd: HELD_FD });
  log.info(
    { agent },
    "Socket proxy started: shoal's Docker API socket now stays available while the agent is down",
  );
  setInterval(() => void standIn.look(), POLL_PERIOD_MS);
  setInterval(() => {
    if (front.clientCount() > 0 || options.isNeeded()) return;
    log.info(
      "Socket proxy is exiting because no client or container uses shoal's API socket any more",
    );
    process.exit(0);
  }, NEED_PERIOD_MS);
}
