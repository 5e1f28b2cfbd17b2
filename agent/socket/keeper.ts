/**
 * `shoal keep-socket` (the keeper): serves a socket that outlives the agent and forwards its clients to the current
 * agent (fallback-proxy.ts). The holder (holder.ts) starts it and restarts it after a crash. Both exit once the socket
 * is no longer in use.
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
  /** The socket's file (file-id.ts). */
  file: string;
  /** Path of the agent's socket. */
  agent: string;
  /** Path of the engine's socket. For the host's docker.sock, host-socket.ts provides it instead. */
  engine?: string;
  /** Path of the host's docker.sock, if this keeper serves it. */
  host?: string;
  /** With `host`: the file ID of the previous keeper's socket. */
  before?: string;
};

export async function keepSocket(flags: KeeperFlags): Promise<void> {
  const log = createLogger("info").child({ component: "socket" });
  // The process was started through /proc/self/fd/N, so its name would be a number.
  writeFileSync("/proc/self/comm", "shoal-socket");
  // Remove the path, or the next agent would assume that another agent is still running.
  removeName(flags.agent, flags.file);
  const host: HostSocket | undefined =
    flags.host === undefined ? undefined : keepHostSocket(flags.host, flags, log);
  if (!host && !isMounted(flags.file)) process.exit(0);

  const engineSocket = () => host?.engineSocket() ?? flags.engine ?? "";
  // If the engine is down, route the call to it anyway, so that the client sees the connection error.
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
    "Socket proxy started: the socket now stays available while the agent is down",
  );
  setInterval(() => void standIn.look(), POLL_PERIOD_MS);
  setInterval(() => {
    if (host?.isWanted() || front.clientCount() > 0 || isMounted(flags.file)) return;
    log.info("Socket proxy is exiting because no client or container uses the socket any more");
    process.exit(0);
  }, NEED_PERIOD_MS);
}
