/**
 * Sends cluster updates to the browser's tabs. They use WebSockets, because a browser opens at most six HTTP
 * connections to a host, and six visible tabs would block every other request.
 */
import type { Hono } from "hono";
import { upgradeWebSocket } from "@hono/bun";
import type { Update } from "../messages/cluster.ts";

const TABS_MAX = 64;
/** A tab that has this many unread bytes is disconnected. It then reconnects and receives the full state. */
const WAITING_BYTES_MAX = 8 * 1024 * 1024;

export function updateRoutes(
  pages: Hono,
  follow: (onUpdate: (update: Update) => void) => () => void,
): void {
  let tabs = 0;
  pages.get(
    "/events",
    upgradeWebSocket(() => {
      let stop: (() => void) | undefined;
      return {
        onOpen: (_event, page) => {
          const socket = page.raw as Bun.ServerWebSocket;
          if (++tabs > TABS_MAX) {
            socket.close(
              1013,
              `The console is already open in ${TABS_MAX} tabs: close some of them`,
            );
            return;
          }
          stop = follow((update) => {
            if (socket.getBufferedAmount() > WAITING_BYTES_MAX) socket.terminate();
            else socket.send(JSON.stringify(update));
          });
        },
        onClose: () => {
          tabs--;
          stop?.();
        },
      };
    }),
  );
}
