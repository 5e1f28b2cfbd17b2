/**
 * The notice that an agent sends when it stops for a restart, an upgrade or a host shutdown. The leader then either
 * waits for the node or reschedules its tasks immediately (core/dispatcher/absence.ts). The notice is best effort:
 * without it, the leader notices missed heartbeats.
 */
import type { ShutdownReason } from "../../../core/dispatcher/absence.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcPool } from "../../../net/rpc/pool.ts";
import { createAskManagers } from "../../manager/ask-managers.ts";
import type { Logger } from "../../host/logger.ts";

/** Timeout of the notice, long enough for an election if the stopping node was the leader. */
const NOTICE_TIMEOUT_MS = 2_000;
/** The timeout for `systemctl`, long enough for a busy host. */
const SYSTEMD_TIMEOUT_MS = 1_000;

/**
 * Tells the managers that this agent is stopping. Call it after the session has closed. `managers` must not include
 * this node.
 */
export async function sendShutdownNotice(options: {
  pool: RpcPool;
  managers: ManagerAddress[];
  farewell: ShutdownReason;
  log: Logger;
}): Promise<void> {
  const { pool, managers, farewell, log } = options;
  // This is the only manager, so there is no leader to notify.
  if (managers.length === 0) return;
  const ask = createAskManagers({ pool: () => pool, isStopping: () => false });
  try {
    // Report an upgrade as a restart with an extra flag, because older leaders do not know the "upgrades" reason.
    const word =
      farewell === "upgrades" ? { farewell: "restarts" as const, isUpgrade: true } : { farewell };
    await ask("farewell", word, NOTICE_TIMEOUT_MS, managers);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    log.info({ err: error.message }, "Failed to notify the leader that this agent is stopping");
  }
}

/**
 * Determines why the agent is stopping. It asks systemd whether the host is shutting down, because the containers then
 * stop too. Without systemd, it assumes an agent restart.
 */
export async function reasonToStop(): Promise<ShutdownReason> {
  const program = Bun.which("systemctl", { PATH: process.env["PATH"] ?? "" });
  if (program === null) return "restarts";
  const child = Bun.spawn([program, "is-system-running"], {
    stdout: "pipe",
    stderr: "ignore",
    timeout: SYSTEMD_TIMEOUT_MS,
  });
  const state = await new Response(child.stdout).text();
  return state.trim() === "stopping" ? "shuts-down" : "restarts";
}
