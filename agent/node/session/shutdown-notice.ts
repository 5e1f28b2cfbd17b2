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
import type { Logger } from "../../platform/host/logger.ts";

/** Timeout of the notice, long enough for an election if the stopping node was the leader. */
const NOTICE_TIMEOUT_MS = 2_000;
/** The timeout of one `systemctl` call. A host that is stopping all its units can be very slow. */
const SYSTEMD_TIMEOUT_MS = 5_000;
const SYSTEMD_ATTEMPTS = 3;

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
    const params =
      farewell === "upgrades" ? { farewell: "restarts" as const, isUpgrade: true } : { farewell };
    await ask("farewell", params, NOTICE_TIMEOUT_MS, managers);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    log.info({ err: error.message }, "Failed to notify the leader that this agent is stopping");
  }
}

/**
 * Determines why the agent is stopping. It asks systemd whether the host is shutting down, because the containers then
 * stop too. Without systemd, it assumes an agent restart.
 */
export async function reasonToStop(
  log: Pick<Logger, "warn">,
  timeoutMs = SYSTEMD_TIMEOUT_MS,
): Promise<ShutdownReason> {
  const systemctl = Bun.which("systemctl", { PATH: process.env["PATH"] ?? "" });
  if (systemctl === null) return "restarts";
  for (let attempt = 1; attempt <= SYSTEMD_ATTEMPTS; attempt += 1) {
    const child = Bun.spawn([systemctl, "is-system-running"], {
      stdout: "pipe",
      stderr: "ignore",
      timeout: timeoutMs,
    });
    const state = (await child.stdout.text()).trim();
    if (state === "stopping") return "shuts-down";
    if (state !== "" && state !== "unknown") return "restarts";
    const next =
      attempt < SYSTEMD_ATTEMPTS ? "will retry" : "assuming that only the agent restarts";
    log.warn(
      { attempt, timeoutMs },
      `Failed to ask systemd whether the host is shutting down: ${next}`,
    );
  }
  return "restarts";
}
