/** Why a manager cannot listen, where the reason is the engine: a stray `docker swarm init` on its own socket. */
import { z } from "zod";
import { ClusterError } from "../../core/errors.ts";
import { createEngine } from "../engine/client.ts";

const infoSchema = z.object({ Swarm: z.object({ LocalNodeState: z.string() }) });

/** The error with its cure when that is it; else as it is. */
export async function explainTakenPort(error: unknown, engineSocket: string): Promise<unknown> {
  if (!(error instanceof ClusterError) || !error.message.includes("EADDRINUSE")) return error;
  const info = await createEngine(engineSocket, () => Date.now())
    .getJson("/info")
    .catch(() => undefined);
  const state = infoSchema.safeParse(info).data?.Swarm.LocalNodeState ?? "inactive";
  if (state === "inactive") return error;
  return new ClusterError(
    error.code,
    `${error.message}. The Docker Engine of this host is in a swarm of its own, which uses the port. To end that swarm here, with its services: docker -H unix://${engineSocket} swarm leave --force`,
    { cause: error },
  );
}
