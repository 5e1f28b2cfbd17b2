/** Starts servers, as promises that settle once the server listens or has failed to. */
import type { Server } from "node:net";
import { ClusterError } from "../../core/errors.ts";

/** Listens on a Unix socket's path or on an inherited descriptor. */
export function listenOn(server: Server, socket: string | { fd: number }): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once("error", reject);
    server.listen(socket, resolve);
  });
}

/** Listens on a TCP port. A failure has the code `unavailable` and the message that `explain` returns. */
export function listenTcp(
  server: Server,
  host: string,
  port: number,
  explain: (cause: Error) => string,
): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once("error", (cause) =>
      reject(new ClusterError("unavailable", explain(cause), { cause })),
    );
    server.listen(port, host, resolve);
  });
}
