/** Asks a task what the proxy would ask it, to learn whether its route can work. */
import { connect } from "node:net";
import type { RouteTarget } from "../../../core/objects/ingress.ts";

/** A task that is slow, or says nothing, may still serve other requests. */
const TIMEOUT_MS = 3_000;
/** The client's preface and an empty SETTINGS frame. Source: RFC 9113, section 3.4. */
const H2_PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const H2_SETTINGS_TYPE = 4;
/** As long as `HTTP/1.1 200`, which is longer than a frame's type is deep. */
const HEAD_LENGTH = 12;
/** These blame the application, and not the request as 501 and 505 do. */
const SERVER_ERRORS = [500, 502, 503, 504];

/** `status` is absent if the task speaks another protocol. */
export type RouteFault = { status?: number };
export type ProbeRoute = (address: string, target: RouteTarget) => Promise<RouteFault | undefined>;

/** Returns a fault only if the task's answer proves one. */
export const probeRoute: ProbeRoute = async (address, { host, path, port, protocol }) => {
  if (protocol === "h2c") {
    const head = await exchange(address, port, H2_PREFACE);
    return head === undefined || head.charCodeAt(3) === H2_SETTINGS_TYPE ? undefined : {};
  }
  const ask = async (method: string) => {
    const fields = `Host: ${host.replace("*", "www")}\r\nUser-Agent: shoal-probe\r\nConnection: close`;
    const head = await exchange(address, port, `${method} ${path} HTTP/1.1\r\n${fields}\r\n\r\n`);
    if (!head) return undefined;
    const status = Number(/^HTTP\/\d\.\d (\d{3})/.exec(head)?.[1]);
    return Number.isNaN(status) ? {} : SERVER_ERRORS.includes(status) ? { status } : undefined;
  };
  // Some servers mishandle HEAD.
  return (await ask("HEAD")) && ask("GET");
};

/** Returns the first bytes of the answer, which are none if the task hangs up. Returns undefined if nothing happens. */
function exchange(host: string, port: number, request: string): Promise<string | undefined> {
  const { promise, resolve } = Promise.withResolvers<string | undefined>();
  let head: string | undefined;
  const socket = connect({ host, port }, () => {
    head = "";
    socket.write(request, "latin1");
  });
  const timer = setTimeout(() => resolve(undefined), TIMEOUT_MS);
  socket.on("data", (chunk: Buffer) => {
    head += chunk.toString("latin1", 0, HEAD_LENGTH);
    if (head !== undefined && head.length >= (request === H2_PREFACE ? 4 : HEAD_LENGTH))
      resolve(head);
  });
  socket.on("error", () => resolve(head)).on("close", () => resolve(head));
  return promise.finally(() => {
    clearTimeout(timer);
    socket.destroy();
  });
}
