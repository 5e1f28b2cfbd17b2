/** Asks a task what the proxy would ask it, to learn whether its route can work. */
import { connect, isIP } from "node:net";
import { connect as connectTls } from "node:tls";
import { firstPageOf } from "../../../core/ingress/former-pages.ts";
import { isMissingPage } from "../../../core/ingress/ports.ts";
import type { Route } from "../../../core/objects/ingress.ts";

/** The client's preface and an empty SETTINGS frame. Source: RFC 9113, section 3.4. */
const H2_PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const H2_SETTINGS_TYPE = 4;
/** As long as `HTTP/1.1 200`, which is longer than a frame's type is deep. */
const HEAD_LENGTH = 12;
const [BAD_REQUEST, BAD_GATEWAY, UNAVAILABLE, GATEWAY_TIMEOUT] = [400, 502, 503, 504];
const HANDSHAKE_MS = 1_500;
/** These blame the application, and not the request as 501 and 505 do. */
const SERVER_ERRORS = [500, BAD_GATEWAY, UNAVAILABLE, GATEWAY_TIMEOUT];

/** `status` is what a client would get, and is absent if the task speaks another protocol. */
export type RouteFault = { status?: number; isHung?: true };
export type ProbeRoute = (
  address: string,
  route: Route,
  timeoutMs: number,
) => Promise<RouteFault | undefined>;

const silence = (status: number): RouteFault =>
  status === GATEWAY_TIMEOUT ? { status, isHung: true } : { status };

export const probeRoute: ProbeRoute = async (address, route, timeoutMs) => {
  const { port, protocol, tls } = route;
  if (protocol === "h2c") {
    const head = await exchange({ host: address, port }, H2_PREFACE, timeoutMs);
    if (typeof head === "number") return silence(head);
    return head.charCodeAt(3) === H2_SETTINGS_TYPE ? undefined : {};
  }
  const host = route.host.replace("*", "www");
  const fields = [
    `Host: ${host}`,
    "User-Agent: shoal-probe",
    // An application that insists on HTTPS would otherwise answer only with a redirect.
    `X-Forwarded-Proto: ${tls === "off" ? "http" : "https"}`,
    `X-Forwarded-Host: ${host}`,
    "Connection: close",
  ].join("\r\n");
  const ask = async (method: string): Promise<RouteFault | undefined> => {
    const request = `${method} ${firstPageOf(route)} HTTP/1.1\r\n${fields}\r\n\r\n`;
    const head = await exchange({ host: address, port }, request, timeoutMs);
    if (typeof head === "number" || head === "") return silence(head || BAD_GATEWAY);
    const status = Number(/^HTTP\/\d\.\d (\d{3})/.exec(head)?.[1]);
    // nginx, Apache and Go answer plain HTTP on a TLS port in this way.
    if (status === BAD_REQUEST && (await speaksTls(address, port, host).catch(() => false)))
      return {};
    if (Number.isNaN(status)) return {};
    return SERVER_ERRORS.includes(status) || isMissingPage(status) ? { status } : undefined;
  };
  const fault = await ask("HEAD");
  // Some servers mishandle HEAD.
  return fault && ask("GET");
};

/** Sends nothing after the handshake, so the certificate does not matter. */
async function speaksTls(host: string, port: number, name: string): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<boolean>();
  const socket = connectTls(
    { host, port, ...(!isIP(name) && { servername: name }), rejectUnauthorized: false },
    () => resolve(true),
  );
  const refuse = () => resolve(false);
  const timer = setTimeout(refuse, HANDSHAKE_MS);
  socket.on("error", refuse).on("close", refuse);
  return promise.finally(() => {
    clearTimeout(timer);
    socket.destroy();
  });
}

/** Returns the first bytes of the answer, which are none after a hang-up, or the proxy's status without one. */
function exchange(
  to: { host: string; port: number },
  request: string,
  timeoutMs: number,
): Promise<string | number> {
  const { promise, resolve } = Promise.withResolvers<string | number>();
  let head: string | undefined;
  const socket = connect(to, () => {
    head = "";
    socket.write(request, "latin1");
  });
  const timer = setTimeout(
    () => resolve(head === undefined ? UNAVAILABLE : GATEWAY_TIMEOUT),
    timeoutMs,
  );
  socket.on("data", (chunk: Buffer) => {
    head += chunk.toString("latin1", 0, HEAD_LENGTH);
    if (head !== undefined && head.length >= (request === H2_PREFACE ? 4 : HEAD_LENGTH))
      resolve(head);
  });
  const end = () => resolve(head ?? UNAVAILABLE);
  socket.on("error", end).on("close", end);
  return promise.finally(() => {
    clearTimeout(timer);
    socket.destroy();
  });
}
