/**
 * Improves the "address in use" error for the manager port in one case: someone ran `docker swarm init` directly
 * against the Docker Engine, and the engine's built-in swarm now holds the port.
 */
import { ClusterError } from "../../core/errors.ts";
import { createEngine } from "../platform/engine/client.ts";
import { isInSwarm } from "../platform/engine/swarm.ts";
import { BESIDE_SWARM, LEAVING_SWARM_WARNING } from "../platform/host/beside-swarm.ts";

/**
 * Explains an "address in use" error if the engine's own swarm mode holds the port, and says how to fix it. Returns
 * other errors unchanged.
 */
export async function explainTakenPort(error: unknown, engineSocket: string): Promise<unknown> {
  if (!(error instanceof ClusterError) || !error.message.includes("EADDRINUSE")) return error;
  const info = await createEngine(engineSocket, () => Date.now())
    .getJson("/info")
    .catch(() => undefined);
  if (!isInSwarm(info)) return error;
  return new ClusterError(
    error.code,
    `${error.message}. The port is in use because this host's Docker Engine is in Docker's built-in swarm mode. To run shoal beside that Swarm, create the cluster or join it with --listen-addr 0.0.0.0:${BESIDE_SWARM.controlPort}. ${LEAVING_SWARM_WARNING}`,
    { cause: error },
  );
}
