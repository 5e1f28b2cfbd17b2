/**
 * The last word of an agent that is stopped on purpose: an upgrade, or the end of its host. The leader then waits for
 * its tasks, or makes them elsewhere at once (core/dispatcher/absence.ts). Nothing hangs on it: a leader that cannot be
 * asked, or is of a version that does not know the word, finds the node silent.
 */
import type { Farewell } from "../../../core/dispatcher/absence.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcPool } from "../../../net/rpc/pool.ts";
import { createAskManagers } from "../../manager/ask-managers.ts";
import type { Logger } from "../../host/logger.ts";

/** How long the farewell may take: enough for an election, when it was the leader that stops. */
const FAREWELL_TIMEOUT_MS = 2_000;
/** How long systemd may take to answer, on a busy host. */
const SYSTEMD_TIMEOUT_MS = 1_000;

/** To be called once the node has no session any more. `managers`: others than this node. */
export async function sayFarewell(options: {
  pool: RpcPool;
  managers: ManagerAddress[];
  farewell: Farewell;
  log: Logger;
}): Promise<void> {
  const { pool, managers, farewell, log } = options;
  // The only manager: who could plan is away with it.
  if (managers.length === 0) return;
  const ask = createAskManagers({ pool: () => pool, isStopping: () => false });
  try {
    // An older leader knows nothing of upgrades: to it the agent restarts.
    const word =
      farewell === "upgrades" ? { farewell: "restarts" as const, isUpgrade: true } : { farewell };
    await ask("farewell", word, FAREWELL_TIMEOUT_MS, managers);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    log.info({ err: error.message }, "Stopping without the leader's knowledge");
  }
}

/**
 * Why this agent is told to stop. While a host is shut down its containers are about to end as well. Without systemd
 * nobody says so: then it is a restart.
 */
export async function reasonToStop(): Promise<Farewell> {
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
