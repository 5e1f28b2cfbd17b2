/** The API server behind the proxy. Streaming responses use stream-server.ts instead. */
import { chmodSync, rmSync } from "node:fs";
import http from "node:http";
import { FORWARDED_HEAD_BYTES_MAX } from "../../net/http/framing.ts";
import type { App } from "./first-app.ts";

/**
 * The request body limit, sized for uploading a backup to restore. A backup is the compressed cluster state, and takes
 * a few kilobytes per service.
 */
const BACKUP_BYTES_MAX = 1024 * 1024 * 1024;

/**
 * Serves the app on a private Unix socket that only root can connect to. Call `stop(true)` on the result to close it.
 */
export function serveApp(app: App, innerSocketPath: string): Bun.Server<undefined> {
  rmSync(innerSocketPath, { force: true });
  // This setting applies to every server in the process, including Bun.serve.
  Object.assign(http, { maxHeaderSize: FORWARDED_HEAD_BYTES_MAX });
  const server = Bun.serve({
    unix: innerSocketPath,
    // By default Bun responds to an uncaught error with a page that shows source code.
    development: false,
    maxRequestBodySize: BACKUP_BYTES_MAX,
    // Disable Bun's 10 s idle timeout, because joining or leaving a cluster can take longer. Setting it per request
    // with `server.timeout` has no effect on requests without a body. The cast is needed because Bun's types allow this
    // option only for TCP.
    ...({ idleTimeout: 0 } as object),
    fetch: (request) => app.fetch(withValidUrl(request)),
  });
  chmodSync(innerSocketPath, 0o600);
  return server;
}

/** Bun builds the URL from the Host header, which clients of a Unix socket may omit, or fill with the socket's path. */
function withValidUrl(request: Request): Request {
  if (URL.canParse(request.url)) return request;
  return new Request(`http://shoal${request.url.replace(/^https?:\/\/[^/?]*/, "")}`, request);
}
