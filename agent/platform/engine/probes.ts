/**
 * Engine queries that have a short timeout and never throw. They skip API version negotiation, which would add a
 * request with its own timeout. This file must not import npm packages, because the DNS server's worker thread loads
 * it.
 */
import { reasonOf } from "../../../core/errors.ts";
import type { EngineOutage } from "../../../core/objects/engine-outage.ts";
import { fetchEngine } from "./transport.ts";

const PING_TIMEOUT_MS = 5_000;
const EXISTS_TIMEOUT_MS = 5_000;
/**
 * The timeout for looking up a container's network namespace. It is short because the engine blocks the inspection of a
 * container until the container has finished starting.
 */
const NAMESPACE_TIMEOUT_MS = 3_000;

/** Returns the reason why the engine is unavailable, or `undefined` if it responds. */
export async function pingEngine(socketPath: string): Promise<EngineOutage | undefined> {
  const signal = AbortSignal.timeout(PING_TIMEOUT_MS);
  try {
    // An engine that is shutting down still serves its open connections, so each ping needs a new connection.
    const response = await fetchEngine(socketPath, "/_ping", { signal, isFreshConnection: true });
    await response.arrayBuffer();
    return undefined;
  } catch (error) {
    // Prefer the error code. The message of a failed fetch talks about URLs, which is misleading for a Unix socket.
    const cause = (error as NodeJS.ErrnoException).code ?? reasonOf(error);
    return signal.aborted
      ? { reason: "unresponsive", detail: `no response on unix://${socketPath}` }
      : { reason: "unreachable", detail: `cannot connect to unix://${socketPath}: ${cause}` };
  }
}

/** Returns true only if the engine responds that it has no such container or exec instance. */
export async function isUnknownToEngine(
  socketPath: string,
  { kind, ref }: { kind: string; ref: string },
): Promise<boolean> {
  try {
    const path = `/${kind}/${encodeURIComponent(ref)}/json`;
    const response = await fetchEngine(socketPath, path, { timeoutMs: EXISTS_TIMEOUT_MS });
    await response.arrayBuffer();
    return response.status === 404;
  } catch {
    return false;
  }
}

/** Returns the path of a container's network namespace, or `undefined` if it has none or the engine is down. */
export async function findNetworkNamespace(
  socketPath: string,
  container: string,
): Promise<string | undefined> {
  try {
    const path = `/containers/${encodeURIComponent(container)}/json`;
    const response = await fetchEngine(socketPath, path, { timeoutMs: NAMESPACE_TIMEOUT_MS });
    const details = (await response.json()) as { NetworkSettings?: { SandboxKey?: string } };
    return details.NetworkSettings?.SandboxKey || undefined;
  } catch {
    return undefined;
  }
}
