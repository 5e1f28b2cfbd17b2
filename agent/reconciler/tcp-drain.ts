/**
 * Delays the stop of a withdrawn task until its inbound TCP connections have closed, up to a timeout.
 *
 * A connection that has been silent for the whole timeout is not waited for: a request on it has had that much time
 * already, and an idle connection pool would otherwise delay every update. The direction of the last packet cannot
 * identify a pending request, because TLS and HTTP/2 servers send data before their response.
 */
import { readConnectionIdleMs } from "./open-ports.ts";

const POLL_MS = 100;

/** Resolves at once when the connections of the process cannot be read, for example because it has exited. */
export async function drainConnections(pid: number, timeoutMs: number): Promise<void> {
  const deadlineMs = performance.now() + timeoutMs;
  while (performance.now() < deadlineMs) {
    const idleMs = readConnectionIdleMs(pid);
    if (idleMs === undefined || idleMs >= timeoutMs) return;
    await Bun.sleep(POLL_MS);
  }
}
