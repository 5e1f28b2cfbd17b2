/** The console's HTTP server: assets, API calls and live updates. guard.ts authenticates every request. */
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { upgradeWebSocket, websocket } from "@hono/bun";
import type { WSEvents } from "hono/ws";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { renderProblem } from "../../specs/request/problem.ts";
import { act, AREAS } from "./server/act.ts";
import { loadAssets } from "./bundle.ts";
import type { ClusterApi } from "../api-client.ts";
import { ConsoleDocument } from "./document.tsx";
import { createGuard } from "./guard.ts";
import { logRoutes } from "./server/logs.ts";
import { updateRoutes } from "./server/updates.ts";
import { createSessionReader } from "./session.ts";
import { openShell, type Shell } from "./shell.ts";
import { createWatch } from "./watch.ts";

/** How long the cluster is polled for a tab that is about to open: after its script, and after a link. */
const PREFETCH_MS = { script: 1_000, link: 15_000 };
/** The request body limit. It is large enough for a Compose file and its variables, encoded as JSON. */
const BODY_BYTES_MAX = 4 * 1024 * 1024;

export type ConsoleOptions = {
  api: ClusterApi;
  /** The port to listen on. 0 selects a free port. */
  port: number;
  isReadOnly: boolean;
  /** The cluster's name in the navigation. The default is the hostname of the connected manager. */
  name?: string | undefined;
};
export type Console = {
  readonly port: number;
  /** Returns a new single-use link and invalidates the previous one. */
  link(): string;
  /** Loads the cluster state for a link that the user is about to open. */
  prefetch(): void;
  stop(): Promise<void>;
};

/**
 * Starts the console's HTTP server.
 * @throws {ClusterError} with code `unavailable` if the port is in use.
 */
export async function startConsole(options: ConsoleOptions): Promise<Console> {
  const { api, isReadOnly } = options;
  const assets = await loadAssets();
  const guard = createGuard();
  const watch = createWatch(api);
  const prefetch = (ms: number) =>
    void setTimeout(
      watch.follow(() => undefined),
      ms,
    ).unref();
  const readSession = createSessionReader(options);
  let port = options.port;

  const requireWritable = () => {
    if (isReadOnly) {
      throw new ClusterError(
        "forbidden",
        "Changes are disabled: the console was started with --read-only",
      );
    }
  };
  const limit = bodyLimit({
    maxSize: BODY_BYTES_MAX,
    onError: (c) => c.json({ message: `The request is larger than ${BODY_BYTES_MAX} bytes` }, 413),
  });
  const pages = new Hono();
  pages.post("*", limit);
  pages.get("/", async (c) => {
    const session = await readSession();
    return c.html(ConsoleDocument({ session, styleNonce: guard.styleNonce }));
  });
  updateRoutes(pages, watch.follow);
  for (const area of AREAS) area.routes(pages, api);
  logRoutes(pages, api);
  pages.post("/do", async (c) => {
    requireWritable();
    return c.json(await act(api, await c.req.json().catch(() => undefined)));
  });
  pages.get(
    "/shell/:container",
    async (_c, next) => {
      requireWritable();
      await next();
    },
    upgradeWebSocket((c) => shellEvents(api, c.req.param("container") ?? "")),
  );
  pages.get("/:file", (c) => {
    const asset = assets.get(c.req.param("file"));
    if (!asset) return c.notFound();
    // Fetch the cluster state while the browser runs its script. Any earlier, parsing the state would delay the script.
    if (asset === assets.get("main.js")) prefetch(PREFETCH_MS.script);
    // Every browser that can run the console accepts gzip.
    return c.body(asset.gzip, 200, { "Content-Type": asset.type, "Content-Encoding": "gzip" });
  });

  const app = new Hono();
  app.use(guard.middleware(() => port));
  app.route(guard.base, pages);
  app.onError((error, c) => {
    const { status, message } = renderProblem(error);
    return c.json({ message }, status);
  });
  const server = listen(options.port, app);
  port = server.port ?? options.port;
  return {
    port,
    link: () => guard.link(port),
    prefetch: () => prefetch(PREFETCH_MS.link),
    stop: () => server.stop(true),
  };
}

function listen(port: number, app: Hono) {
  try {
    return Bun.serve({
      hostname: "127.0.0.1",
      port,
      development: false,
      // Disable the idle timeout, because an action can take a long time.
      idleTimeout: 0,
      fetch: (request, server) => app.fetch(request, { server }),
      websocket,
    });
  } catch (cause) {
    const reason = reasonOf(cause);
    throw new ClusterError(
      "unavailable",
      `Cannot serve the console at 127.0.0.1:${port}: ${reason}`,
      {
        cause,
      },
    );
  }
}

/**
 * Connects a WebSocket to a shell in the container. The browser's text messages carry the terminal size, and its binary
 * messages carry keyboard input.
 */
function shellEvents(api: ClusterApi, container: string): WSEvents {
  let shell: Shell | undefined;
  return {
    onOpen: (_event, page) => {
      shell = openShell(api, container, {
        send: (bytes) => page.send(new Uint8Array(bytes)),
        waitingBytes: () => (page.raw as Bun.ServerWebSocket | undefined)?.getBufferedAmount() ?? 0,
        close: (reason) => page.close(1000, reason.slice(0, 100)),
      });
    },
    onMessage: ({ data }) => {
      if (typeof data !== "string") {
        if (data instanceof ArrayBuffer) shell?.input(new Uint8Array(data));
        return;
      }
      const match = /^(\d{1,4})x(\d{1,4})$/.exec(data);
      if (match) shell?.resize({ rows: Number(match[1]), columns: Number(match[2]) });
    },
    onClose: () => shell?.close(),
  };
}
