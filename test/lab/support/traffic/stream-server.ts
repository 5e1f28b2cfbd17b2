/** Echoes WebSocket messages on port 80, and gRPC-style streams with trailers on port 81. */
import { createServer, type ServerHttp2Stream } from "node:http2";

Bun.serve({
  port: 80,
  fetch: (request, server) => (server.upgrade(request) ? undefined : new Response("stream\n")),
  websocket: { idleTimeout: 0, message: (socket, message) => void socket.send(message) },
});
createServer()
  .on("stream", (stream: ServerHttp2Stream) => {
    stream.respond(
      { ":status": 200, "content-type": "application/grpc" },
      { waitForTrailers: true },
    );
    stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" }));
    stream.on("error", () => undefined).pipe(stream);
  })
  .listen(81);
process.on("SIGTERM", () => process.exit(0));
