/** Lists task containers directly from the engines, to check that an agent upgrade replaces none. */
import type { Host } from "../../../../scripts/lab/host.ts";
import { TASK_ID_LABEL } from "../../../../agent/platform/host/engine-labels.ts";

const SERVICE_LABEL = "com.docker.swarm.service.name";
const TIMEOUT_MS = 20_000;

export type Running = Map<string, { service: string; host: string }>;

/** Returns the running task containers by ID, excluding the services in `except`. */
export async function runningContainers(
  hosts: readonly Host[],
  except: readonly string[] = [],
): Promise<Running> {
  const filters = encodeURIComponent(JSON.stringify({ label: [TASK_ID_LABEL] }));
  const found: Running = new Map();
  await Promise.all(
    hosts.map(async (host) => {
      const answer = await fetch(`http://engine/containers/json?filters=${filters}`, {
        unix: host.engineSocket(),
        keepalive: false,
        signal: AbortSignal.timeout(TIMEOUT_MS),
      });
      // The cast follows Docker's API.
      const containers = (await answer.json()) as { Id: string; Labels: Record<string, string> }[];
      for (const { Id, Labels } of containers) {
        const service = Labels[SERVICE_LABEL] ?? "";
        if (!except.includes(service)) found.set(Id, { service, host: host.name });
      }
    }),
  );
  return found;
}

/** Describes the containers that stopped or started between two listings. */
export function replacements(before: Running, after: Running): string[] {
  const missing = (from: Running, others: Running, what: string) =>
    [...from].flatMap(([id, { service, host }]) =>
      others.has(id) ? [] : [`${what} on ${host}: ${id.slice(0, 12)} of ${service}`],
    );
  return [...missing(before, after, "ended"), ...missing(after, before, "new")];
}
