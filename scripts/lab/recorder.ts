/**
 * An HTTP server that appends each request to a file as a line of JSON. It never responds to requests for /hang.
 * Usage: bun recorder.ts ADDRESS PORT FILE
 */
import { appendFileSync } from "node:fs";

const [hostname = "", port = "", file = ""] = process.argv.slice(2);

Bun.serve({
  hostname,
  port: Number(port),
  idleTimeout: 0,
  fetch: async (request) => {
    const path = new URL(request.url).pathname;
    const authorization = request.headers.get("authorization");
    const line = { atMs: Date.now(), path, authorization, text: await request.text() };
    appendFileSync(file, `${JSON.stringify(line)}\n`);
    return path === "/hang" ? new Promise<Response>(() => {}) : new Response("ok");
  },
});
