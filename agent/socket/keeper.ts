/**
 * `shoal keep-socket`: a proxy process that serves a Docker API socket even while the agent is down, and forwards
 * requests to the agent or the engine (fallback-proxy.ts). A shell process (holder.ts) starts the proxy and restarts it
 * after a crash. Both exit once the socket is no longer in use.
 */
import { writeFileSync } from "node:fs";
import { createApiProxy } from "../api/proxy/listener.ts";
import type { ContainerCall } from "../api/remote/container-calls.ts";
import { isUnknownToEngine } from "../engine/probes.ts";
import { createLogger } from "../host/logger.ts";
import { isMounted, removeName } from "./file-id.ts";
import { type HostSocket, keepHostSocket } from "./host-socket.ts";
import { LISTENER_FD } from "./holder.ts";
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
  const log = createLogger("info").child({ component: "socket" });
  // Set the process name. The binary was started through /proc/self/fd/N, so the name would otherwise be a number.
  writeFileSync("/proc/self/comm", "shoal-socket");
  // Unlink the exited agent's socket path. Otherwise the next agent would find it listening, and assume that another
  // agent is running.
  removeName(flags.agent, flags.file);
  const host: HostSocket | undefined =
    flags.host === undefined ? undefined : keepHostSocket(flags.host, flags, log);
  if (!host && !isMounted(flags.file)) process.exit(0);

  const engineSocket = () => host?.engineSocket() ?? flags.engine ?? "";
  // If the engine is down, treat the container as local, so that the client sees the engine's connection error.
  const isInEngine = async (call: ContainerCall) =>
    !(await isUnknownToEngine(engineSocket(), call));
  const standIn = createFallbackProxy(flags.agent, undefined, isInEngine);
  const front = createApiProxy({
    innerSocketPath: flags.agent,
    get engineSocket() {
      return engineSocket();
    },
    choose: standIn.choose,
  });
  await new Promise<void>((resolve, reject) => {
    front.server.once("error", reject);
    front.server.listen({ fd: LISTENER_FD }, resolve);
  });
  log.info(
    { agent: flags.agent, ...(flags.host ? { host: flags.host } : {}) },
    "Socket proxy started: shoal's Docker API socket now stays available while the agent is down",
  );
  setInterval(() => void standIn.look(), POLL_PERIOD_MS);
  setInterval(() => {
    if (host?.isWanted() || front.clientCount() > 0 || isMounted(flags.file)) return;
    log.info(
      "Socket proxy is exiting because no client or container uses shoal's API socket any more",
    );
    process.exit(0);
  }, NEED_PERIOD_MS);
}
