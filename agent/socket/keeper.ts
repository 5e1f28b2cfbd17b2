/**
 * `shoal keep-socket`: serves a socket that outlives the agent, and passes its clients on to whichever agent
 * runs (fallback-proxy.ts). Started by a holder (holder.ts), which starts it again if it dies, and which ends with
 * it once nobody needs the socket.
 */
import { writeFileSync } from "node:fs";
import { createFront } from "../api/proxy/listener.ts";
import type { ContainerCall } from "../api/remote/container-calls.ts";
import { isUnknownToEngine } from "../engine/probes.ts";
import { createLogger } from "../host/logger.ts";
import { isMounted, removeName } from "./file-id.ts";
import { type HostSocket, keepHostSocket } from "./host-socket.ts";
import { LISTENER_FD } from "./holder.ts";
import { createStandIn } from "./fallback-proxy.ts";

const LOOK_PERIOD_MS = 5_000;
const NEED_PERIOD_MS = 30_000;

export type KeeperFlags = {
  /** The socket's file (file-id.ts). */
  file: string;
  /** Where the agent is reached. */
  agent: string;
  /** Where the engine is reached; of the host's own socket, host-socket.ts knows. */
  engine?: string;
  /** It is the host's own, at this path. */
  host?: string;
  /** Of the host's socket: the file of the keeper before. */
  before?: string;
};

export async function keepSocket(flags: KeeperFlags): Promise<void> {
  const log = createLogger("info").child({ component: "socket" });
  // It was started by a number.
  writeFileSync("/proc/self/comm", "shoal-socket");
  // The next agent would take a dead agent's socket for one that another agent serves.
  removeName(flags.agent, flags.file);
  const host: HostSocket | undefined =
    flags.host === undefined ? undefined : keepHostSocket(flags.host, flags, log);
  if (!host && !isMounted(flags.file)) process.exit(0);

  const engineSocket = () => host?.engineSocket() ?? flags.engine ?? "";
  // If the engine is down, route the call to it anyway, so that the client sees the connection error.
  const isInEngine = async (call: ContainerCall) =>
    !(await isUnknownToEngine(engineSocket(), call));
  const standIn = createStandIn(flags.agent, undefined, isInEngine);
  const front = createFront({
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
  log.info({ agent: flags.agent, ...(flags.host ? { host: flags.host } : {}) }, "Keeping a socket");
  setInterval(() => void standIn.look(), LOOK_PERIOD_MS);
  setInterval(() => {
    if (host?.isWanted() || front.clientCount() > 0 || isMounted(flags.file)) return;
    log.info("Nobody needs the socket any more");
    process.exit(0);
  }, NEED_PERIOD_MS);
}
