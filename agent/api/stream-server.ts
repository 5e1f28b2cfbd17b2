/**
 * Serves streaming responses (logs, events) on a separate socket. Bun.serve delays the response headers until the first
 * body bytes, which may take minutes; node:http sends them at once. The body is read only as fast as the client
 * consumes it.
 */
import { chmodSync, rmSync } from "node:fs";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { FORWARDED_HEAD_BYTES_MAX } from "../../net/http/framing.ts";
import { listenOn } from "../../net/sockets/listen.ts";
import type { App } from "./first-app.ts";

/** Serves the same routes as inner-server.ts. `stop` aborts all open responses. */
export async function serveStreams(
  app: App,
  socketPath: string,
): Promise<{ stop(): Promise<void> }> {
  rmSync(socketPath, { force: true });
  const server = createServer({ maxHeaderSize: FORWARDED_HEAD_BYTES_MAX }, (request, response) => {
    respond(app, request, response).catch(() => response.destroy());
  });
  // Never time out a quiet client or a quiet stream.
  server.timeout = 0;
  server.requestTimeout = 0;
  // Like dockerd, keep idle connections open: a request sent just as the server closes one would be lost.
  server.keepAliveTimeout = 0;
  await listenOn(server, socketPath);
  chmodSync(socketPath, 0o600);
  return {
    stop: () =>
      new Promise((resolve) => {
        server.close(() => resolve());
        server.closeAllConnections();
      }),
  };
}

async function respond(app: App, request: IncomingMessage, response: ServerResponse) {
  const headers = new Headers();
  for (const [name, value] of Object.entries(request.headers)) {
    if (value !== undefined) headers.set(name, Array.isArray(value) ? value.join(", ") : value);
  }
  let reader:
    | { read(): Promise<{ done: boolean; value?: Uint8Array }>; cancel(): Promise<void> }
    | undefined;
  let isDisconnected = false;
  let wake: (() => void) | undefined;
  const onDisconnect = () => {
    isDisconnected = true;
    wake?.();
    // Cancelling ends a pending read and stops the producer.
    reader?.cancel().catch(() => undefined);
  };
  const isConnected = () => !isDisconnected;
  response.on("close", onDisconnect);
  response.on("error", onDisconnect);
  response.on("drain", () => wake?.());
  const appResponse = await app.fetch(
    new Request(`http://shoal${request.url ?? "/"}`, { headers }),
  );
  reader = appResponse.body?.getReader();
  // The client may have disconnected while the handler ran.
  if (isDisconnected || response.destroyed) {
    onDisconnect();
    return;
  }
  response.writeHead(appResponse.status, Object.fromEntries(appResponse.headers));
  response.flushHeaders();
  while (reader && isConnected()) {
    const { done, value } = await reader.read();
    if (done || !isConnected()) break;
    if (response.write(value)) continue;
    await new Promise<void>((resolve) => {
      wake = resolve;
    });
  }
  if (isConnected()) response.end();
}
