/**
 * Delays stopping a task until its inbound TCP connections have closed, up to a timeout. The task has already been
 * removed from the load balancers.
 *
 * Connections that have been idle for the whole timeout are ignored, so that an idle connection pool does not delay
 * every update. Any request on such a connection has already had the full timeout to finish.
 *
 * The direction of the last packet is not used to detect a pending request, because TLS and HTTP/2 servers send other
 * data before their response.
 */
import { waitUntil } from "../../../net/wait.ts";
import { readConnectionIdleMs } from "./open-ports.ts";

const POLL_MS = 100;

/**
 * Waits until the container's inbound connections are closed or idle, for at most `timeoutMs`. Returns at once if the
 * connections cannot be read, for example because the process has exited.
 */
export async function drainConnections(pid: number, timeoutMs: number): Promise<void> {
  const isIdle = () => (readConnectionIdleMs(pid) ?? timeoutMs) >= timeoutMs;
  await waitUntil({ periodMs: POLL_MS, timeoutMs }, isIdle);
}
