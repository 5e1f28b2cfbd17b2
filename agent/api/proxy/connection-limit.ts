/** How many clients a listener of the API serves at once, and who makes room for the next. */
import type net from "node:net";

/** How many clients may be connected to a listener at once. */
export const CONNECTIONS_MAX = 4096;
/** How long a request's head may take from its first byte to its last. Clients send it at once. */
const HEAD_TIMEOUT_MS = 30_000;

export type ClientLimits = { connectionsMax: number; headTimeoutMs: number };

/**
 * The clients of one listener. When there are too many, the one that has asked for nothing for the longest time is
 * cut off, so that those who only hold connections keep nobody out; without such a one the newcomer is refused.
 */
export type ClientRoom = {
  headTimeoutMs: number;
  /** False when there is no room. */
  enter(client: net.Socket): boolean;
  /** The client has no request under way, or has one again. */
  setIdle(client: net.Socket, isIdle: boolean): void;
};

export function createClientRoom(limits: Partial<ClientLimits> = {}): ClientRoom {
  const { connectionsMax = CONNECTIONS_MAX, headTimeoutMs = HEAD_TIMEOUT_MS } = limits;
  const clients = new Set<net.Socket>();
  /** The longest idle first. */
  const idle = new Set<net.Socket>();
  return {
    headTimeoutMs,
    enter: (client) => {
      clients.add(client);
      client.on("close", () => {
        clients.delete(client);
        idle.delete(client);
      });
      if (clients.size <= connectionsMax) return true;
      const [oldest] = idle;
      if (!oldest) return false;
      clients.delete(oldest);
      idle.delete(oldest);
      oldest.destroy();
      return true;
    },
    setIdle: (client, isIdle) => {
      idle.delete(client);
      if (isIdle) idle.add(client);
    },
  };
}
