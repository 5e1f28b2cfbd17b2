/** Picks loopback ports for servers that must be given their port before they start. */
import { createServer } from "node:net";

/** These ports lie below Linux's default ephemeral range, which begins at 32768. */
const PORT_MIN = 20_000;
const PORT_COUNT = 10_000;
const ATTEMPTS_MAX = 200;

let offset = Math.floor(Math.random() * PORT_COUNT);

/**
 * Returns a TCP port that is unused on loopback, and differs from the last 9,999 that this process was given. Binding
 * port 0 would not do: once that socket is closed, the kernel can return the same port again, or give it to any
 * outgoing connection.
 * @throws {Error} if no such port is found.
 */
export async function freePort(): Promise<number> {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const port = PORT_MIN + (offset++ % PORT_COUNT);
    if (await canListen(port)) return port;
  }
  throw new Error(
    `Found no unused port from ${PORT_MIN} in ${ATTEMPTS_MAX} attempts: stop other test runs`,
  );
}

function canListen(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer().once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}
