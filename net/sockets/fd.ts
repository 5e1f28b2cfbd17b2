import type { Server, Socket } from "node:net";

/** Returns the descriptor from Bun's internal handle, or undefined once the socket is closed. */
export function fdOf(socket: Server | Socket): number | undefined {
  const { _handle: handle } = socket as unknown as { _handle?: { fd?: number } | null };
  return typeof handle?.fd === "number" && handle.fd >= 0 ? handle.fd : undefined;
}
