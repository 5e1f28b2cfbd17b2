/** The server's part of the log viewer. */
import type { Context, Hono } from "hono";
import type { ClusterApi } from "../../api-client.ts";
import { openLog } from "./log-lines.ts";

const TAIL_MAX = 5_000;

export function logRoutes(pages: Hono, api: ClusterApi): void {
  pages.get("/logs/:kind{services|tasks}/:id", (c) => sendLog(c, api));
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
