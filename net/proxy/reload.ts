/** Replaces HAProxy's worker, if that cannot harm the running one. */
import { PROXY_SERVICE_NAME, type ProxySettings } from "../../core/objects/ingress.ts";
import { within } from "../wait.ts";
import { findProcesses, readListeners } from "../sockets/listeners.ts";
import { FLAGS_MAP, parseDescription, RELAY_FLAG } from "./render.ts";
import type { Runtime, WorkerInfo } from "./runtime.ts";

const RELOAD_TIMEOUT_MS = 60_000;
const POLL_MS = 20;
/** Nothing else is applied during a reload, not even the notice of a stop, so a silent master must not prolong it. */
const RETIRE_MS = 3_000;

export const SEE_LOGS = `see \`docker service logs ${PROXY_SERVICE_NAME}\``;

/** Describes the first of the ports on which a process listens, or returns undefined if all are free. */
export async function occupiedPort(ports: readonly number[]): Promise<string | undefined> {
  if (ports.length === 0) return undefined;
  const listener = (await readListeners()).find(({ port }) => ports.includes(port));
  if (!listener) return undefined;
  const owner = (await findProcesses([listener.inode])).get(listener.inode) ?? "another process";
  return `port ${listener.port} is in use by ${owner}: stop it, or move all nodes to other ports with \`shoal ingress enable --http-port N --https-port N\``;
}

/** Returns the reason why a reload has to wait, or undefined if it can start. */
export async function reloadObstacle(
  runtime: Runtime,
  worker: WorkerInfo,
  { httpPort, httpsPort, oldWorkersMax }: ProxySettings,
): Promise<string | undefined> {
  const { oldWorkers } = await runtime.processes();
  if (oldWorkers >= Math.max(1, oldWorkersMax)) {
    return `a reload is waiting for one of ${oldWorkers} old workers to finish: wait, or raise --max-old-workers`;
  }
  // A new worker that cannot bind a port makes the running worker pause its listeners.
  const { ports } = parseDescription(worker.description);
  return occupiedPort([httpPort, httpsPort].filter((port) => !ports.includes(port)));
}

/** Reloads, and returns the new worker. If there is none, the old worker continues. */
export async function reload(
  runtime: Runtime,
  worker: WorkerInfo,
): Promise<WorkerInfo | undefined> {
  const { failedReloads } = await runtime.processes();
  await runtime.ask(`add map ${FLAGS_MAP} ${RELAY_FLAG} 1`);
  await runtime.reload();
  let retiredMs = Number.POSITIVE_INFINITY;
  for (const endMs = performance.now() + RELOAD_TIMEOUT_MS; performance.now() < endMs;) {
    const current = await runtime.info();
    if (!current) break;
    if (current.pid === worker.pid) {
      // The master does not respond while it parses the configuration.
      const processes = await within(
        runtime.processes().catch(() => undefined),
        RETIRE_MS,
      );
      if (processes && processes.failedReloads > failedReloads) break;
    } else {
      // For a moment both workers accept connections, and commands could reach either.
      retiredMs = Math.min(retiredMs, performance.now() + RETIRE_MS);
      const isRetired = await within(runtime.isRetired(worker.pid), RETIRE_MS);
      if (isRetired ?? performance.now() >= retiredMs) return current;
    }
    await Bun.sleep(POLL_MS);
  }
  return undefined;
}
