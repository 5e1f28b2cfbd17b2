/** The server's part of the log viewer. Logs use WebSockets for the same reason as updates.ts. */
import type { Hono } from "hono";
import { upgradeWebSocket } from "@hono/bun";
import type { WSEvents } from "hono/ws";
import { z } from "zod";
import { waitUntil } from "../../../../net/wait.ts";
import type { ClusterApi } from "../../api-client.ts";
import { LOG_LINES_MAX } from "../logs/buffer.ts";
import type { LogQuery } from "../messages/logs.ts";
import { nameField, parseBody } from "./area.ts";
import { streamLog } from "./log-stream.ts";

/** Reading from the cluster pauses while this many bytes are waiting to be sent to the browser. */
const WAITING_BYTES_MAX = 1024 * 1024;
const DRAIN_POLL_MS = 20;

const querySchema = z.object({
  kind: z.enum(["services", "tasks", "stacks"]),
  id: nameField,
  tail: z.coerce.number().int().min(0).max(LOG_LINES_MAX),
  follow: z.stringbool().default(false),
  since: z.coerce.number().int().default(0),
});

export function logRoutes(pages: Hono, api: ClusterApi): void {
  pages.get(
    "/log",
    upgradeWebSocket((c) => logEvents(api, parseBody(querySchema, c.req.query()))),
  );
}

/** Sends each LogMessage as JSON text. */
function logEvents(api: ClusterApi, query: LogQuery): WSEvents {
  let stop: (() => void) | undefined;
  return {
    onOpen: (_event, page) => {
      const socket = page.raw as Bun.ServerWebSocket;
      stop = streamLog(api, query, async (message) => {
        socket.send(JSON.stringify(message));
        if (message.type !== "open" && message.type !== "lines") socket.close(1000);
        const isFull = () =>
          socket.readyState === WebSocket.OPEN && socket.getBufferedAmount() > WAITING_BYTES_MAX;
        await waitUntil({ periodMs: DRAIN_POLL_MS, timeoutMs: Infinity }, () => !isFull());
      });
    },
    onClose: () => stop?.(),
  };
}
