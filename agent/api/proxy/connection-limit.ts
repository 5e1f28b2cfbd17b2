/** Limits the number of concurrent clients of an API listener. */
import type net from "node:net";
import { createFairLimit } from "../../platform/host/fair-limit.ts";

export const CONNECTIONS_MAX = 4096;
/** Timeout from the first to the last byte of a request's headers. Clients normally send them in one write. */
const HEAD_TIMEOUT_MS = 30_000;

export type ClientLimits = { connectionsMax: number; headTimeoutMs: number };

/**
 * Tracks the clients of one listener. At the limit, the client that has been idle longest is disconnected, so idle
 * connections cannot lock others out. If no client is idle, the new one is rejected.
 */
export type ConnectionLimiter = {
  headTimeoutMs: number;
  /** Registers a new client. Returns false if the limit is reached and no client is idle. */
  admit(client: net.Socket): boolean;
  /** Records that the client is between requests. */
  setIdle(client: net.Socket): void;
  /**
   * Records that the client has a request in flight, so that it cannot be disconnected for a new client. `user` is
   * undefined if the listener does not limit users.
   * @throws {ClusterError} with code `busy` if the user has too many requests in flight.
   */
  setBusy(client: net.Socket, user: string | undefined): void;
};

export function createConnectionLimiter(limits: Partial<ClientLimits> = {}): ConnectionLimiter {
  const { connectionsMax = CONNECTIONS_MAX, headTimeoutMs = HEAD_TIMEOUT_MS } = limits;
  const clients = new Set<net.Socket>();
  /** Idle clients, longest idle first. */
  const idle = new Set<net.Socket>();
  const requests = createFairLimit(connectionsMax, () => "API requests in flight");
  const releases = new Map<net.Socket, () => void>();
  const endRequest = (client: net.Socket) => {
    releases.get(client)?.();
    releases.delete(client);
  };
  return {
    headTimeoutMs,
    admit: (client) => {
      clients.add(client);
      client.on("close", () => {
        clients.delete(client);
        idle.delete(client);
        endRequest(client);
      });
      if (clients.size <= connectionsMax) return true;
      const [oldest] = idle;
      if (!oldest) return false;
      clients.delete(oldest);
      idle.delete(oldest);
      oldest.destroy();
      return true;
    },
    setIdle: (client) => {
      endRequest(client);
      idle.delete(client);
      idle.add(client);
    },
    setBusy: (client, user) => {
      if (user !== undefined) releases.set(client, requests.acquire(user));
      idle.delete(client);
    },
  };
}
