/** The console's HTTP server: assets, API calls and live updates. guard.ts authenticates every request. */
import { type Context, Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { upgradeWebSocket, websocket } from "hono/bun";
import type { WSEvents } from "hono/ws";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { renderProblem } from "../../specs/request/problem.ts";
import type { Access } from "../../specs/access.ts";
import { act, parseAction, parseStackForm } from "./actions.ts";
import { loadAssets } from "./bundle.ts";
import { type ClusterApi, messageOf, textOf } from "../api-client.ts";
import { ConsoleDocument } from "./document.tsx";
import { createGuard } from "./guard.ts";
import { openLog } from "./log-lines.ts";
import type { NodeUsage } from "../../../net/rpc/methods.ts";
import type { Update, ClusterUsage } from "./messages.ts";
import { openShell, type Shell } from "./shell.ts";
import { deployPlanOf, fileOf, planOf, revisionsOf } from "./stacks.ts";
import { createWatch } from "./watch.ts";

/** Maximum number of browser tabs that receive live updates. */
const FOLLOWERS_MAX = 64;
/** A tab that has this many unread updates is disconnected. It then reconnects and receives the full state. */
const UPDATES_WAITING_MAX = 100;
/** The request body limit. It is large enough for a Compose file and its variables, encoded as JSON. */
const BODY_BYTES_MAX = 4 * 1024 * 1024;
const TAIL_MAX = 5_000;

export type ConsoleOptions = {
  api: ClusterApi;
  /** The port to listen on. 0 selects a free port. */
  port: number;
  isReadOnly: boolean;
};
export type Console = {
  readonly port: number;
  /** Returns a new single-use link and invalidates the previous one. */
  link(): string;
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
  let port = options.port;
  let followerCount = 0;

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
  pages.get("/", async (c) => {
    const access = isReadOnly ? "look" : await accessOf(api);
    return c.html(ConsoleDocument({ title: "shoal", access, styleNonce: guard.styleNonce }));
  });
  pages.get("/events", (c) => {
    if (followerCount >= FOLLOWERS_MAX) {
      throw new ClusterError(
        "busy",
        `The console is already open in ${FOLLOWERS_MAX} tabs: close some of them`,
      );
    }
    followerCount++;
    return eventStream(c, watch.follow, () => void followerCount--);
  });
  pages.get("/why/:ref", async (c) =>
    c.json((await api.json(`/shoal/v1/why/${encodeURIComponent(c.req.param("ref"))}`)) as object),
  );
  pages.get("/net/use", async (c) => c.json((await api.json("/shoal/v1/net/use")) as object));
  pages.get("/net/doctor", async (c) => c.json((await api.json("/shoal/v1/net/doctor")) as object));
  pages.get("/managers", async (c) => c.json((await api.json("/shoal/v1/managers")) as object));
  pages.get("/use", async (c) => {
    const nodes = (await api.json("/shoal/v1/use")) as NodeUsage[];
    // Drop the per-task usage: the hosts page does not need it, and there may be 10,000 tasks.
    return c.json({ nodes: nodes.map((node) => ({ ...node, tasks: [] })) } satisfies ClusterUsage);
  });
  pages.get("/use/services/:id", async (c) => {
    const id = encodeURIComponent(c.req.param("id"));
    const nodes = (await api.json(`/shoal/v1/use?service=${id}`)) as NodeUsage[];
    return c.json({ tasks: nodes.flatMap(({ tasks }) => tasks) });
  });
  pages.get("/use/:kind{nodes|tasks}/:id", async (c) => {
    const { kind, id } = c.req.param();
    return c.json((await api.json(`/shoal/v1/${kind}/${encodeURIComponent(id)}/use`)) as object);
  });
  pages.get("/stacks/:name", async (c) => c.json(await revisionsOf(api, c.req.param("name"))));
  pages.get("/stacks/:name/plan/:revision{[0-9]+}", async (c) => {
    const { name, revision } = c.req.param();
    return c.json(await planOf(api, name, Number(revision)));
  });
  pages.get("/stacks/:name/file", async (c) => c.json(await fileOf(api, c.req.param("name"))));
  pages.post("/stacks/:name/plan", limit, async (c) => {
    const form = parseStackForm(await c.req.json().catch(() => undefined));
    return c.json(await deployPlanOf(api, c.req.param("name"), form));
  });
  pages.get("/journal", async (c) => {
    const query = new URLSearchParams({
      about: c.req.query("about") ?? "",
      since: c.req.query("since") ?? "",
      until: c.req.query("until") ?? "",
    });
    return c.json({ entries: await api.json(`/shoal/v1/journal?${query.toString()}`) });
  });
  pages.get("/past/:time", async (c) => {
    const time = encodeURIComponent(c.req.param("time"));
    return c.json((await api.json(`/shoal/v1/journal/at/${time}`)) as object);
  });
  pages.get("/logs/:kind{services|tasks}/:id", (c) => sendLog(c, api));
  pages.post("/do", limit, async (c) => {
    requireWritable();
    await act(api, parseAction(await c.req.json().catch(() => undefined)));
    return c.json({});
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
  return { port, link: () => guard.link(port), stop: () => server.stop(true) };
}

/** Returns the role of the console's user, so that the page can hide buttons that would be denied. */
async function accessOf(api: ClusterApi): Promise<Access> {
  const response = await api.call("/shoal/v1/access");
  const text = await textOf(response);
  // Older agents lack this route and have only two roles. The HTTP status reveals the role: a viewer (`look`) gets 403,
  // and an admin (`all`) gets 404.
  if (response.status === 403) return "look";
  if (response.status === 404) return "all";
  if (!response.ok) throw new ClusterError("docker", messageOf(text));
  return (JSON.parse(text) as { access: Access }).access;
}

function listen(port: number, app: Hono) {
  try {
    return Bun.serve({
      hostname: "127.0.0.1",
      port,
      development: false,
      // Disable the idle timeout, because event and log streams can be silent for a long time.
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

/** Streams updates as server-sent events. A browser that stops reading is disconnected and then reconnects. */
function eventStream(
  c: Context,
  follow: (onUpdate: (update: Update) => void) => () => void,
  onEnd: () => void,
): Response {
  const encoder = new TextEncoder();
  let stop: (() => void) | undefined;
  const end = () => {
    if (!stop) return;
    stop();
    stop = undefined;
    onEnd();
  };
  const body = new ReadableStream<Uint8Array>(
    {
      start: (controller) => {
        stop = follow((update) => {
          controller.enqueue(encoder.encode(`data: ${JSON.stringify(update)}\n\n`));
          if ((controller.desiredSize ?? 0) > 0) return;
          end();
          controller.close();
        });
      },
      cancel: end,
    },
    { highWaterMark: UPDATES_WAITING_MAX },
  );
  return c.body(body, 200, { "Content-Type": "text/event-stream" });
}

/** Streams a log as newline-delimited JSON. Each JSON value is an array of log lines. */
async function sendLog(c: Context, api: ClusterApi): Promise<Response> {
  const { kind = "", id = "" } = c.req.param();
  const tail = Math.min(Number(c.req.query("tail")) || 200, TAIL_MAX);
  const follow = c.req.query("follow") === "1";
  const abort = new AbortController();
  const lines = await openLog(api, { kind, id, tail, follow }, abort.signal);
  const encoder = new TextEncoder();
  const body = new ReadableStream<Uint8Array>({
    pull: async (controller) => {
      const next = await lines.next().catch(() => undefined);
      if (next?.value) controller.enqueue(encoder.encode(`${JSON.stringify(next.value)}\n`));
      else controller.close();
    },
    cancel: () => abort.abort(),
  });
  return c.body(body, 200, { "Content-Type": "application/x-ndjson" });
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
