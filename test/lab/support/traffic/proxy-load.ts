/**
 * Sends traffic through the ingress proxies: `proxy-load.ts KINDS HOSTNAME CA_FILE CONFIG`. It is controlled like
 * load.ts. Each target gets `users` users of each kind in the comma-separated KINDS.
 *
 * Requests are POSTs, which no proxy repeats. The client repeats only an HTTP/2 stream that the server refused without
 * processing it, as RFC 9113 prescribes after a GOAWAY.
 */
import { readFileSync } from "node:fs";
import { type ClientHttp2Session, connect, constants } from "node:http2";
import { Agent, request } from "node:https";
import { text } from "node:stream/consumers";
import type { LoadConfig, LoadResult } from "./load.ts";

const TIMEOUT_MS = 20_000;
const FAILURES_SHOWN_MAX = 20;

const [kinds = "", servername = "", caFile = "", json = ""] = process.argv.slice(2);
const config = JSON.parse(json) as LoadConfig;
const tls = { servername, ca: readFileSync(caFile, "utf8") };
const result: LoadResult = {
  requestCount: 0,
  connectionCount: 0,
  failures: [],
  failureCount: 0,
  answers: {},
};

type Target = LoadConfig["targets"][number];
/** Returns a function that performs one exchange, and returns the response or rejects. */
type Client = (target: Target) => () => Promise<string>;

const keepAlive: Client = (target) => {
  const agent = new Agent({ keepAlive: true, maxSockets: 1 });
  const options = { ...target, ...tls, agent, method: "POST", headers: { host: servername } };
  return () =>
    new Promise((resolve, reject) => {
      request(options, (response) => {
        if (response.statusCode === 200) resolve(text(response));
        else reject(new Error(`status ${response.resume().statusCode}`));
      })
        .on("error", reject)
        .end();
    });
};

const http2 =
  (isGrpc: boolean): Client =>
  ({ host, port }) => {
    let session: ClientHttp2Session | undefined;
    const exchange = (): Promise<string> =>
      new Promise((resolve, reject) => {
        if (!session || session.closed || session.destroyed) {
          const opened = connect(`https://${host}:${port}`, tls);
          session = opened.on("error", () => undefined).on("goaway", () => opened.close());
          result.connectionCount += 1;
        }
        const grpc = isGrpc ? { "content-type": "application/grpc", te: "trailers" } : {};
        const stream = session.request({ ":method": "POST", ":authority": servername, ...grpc });
        let [status, body] = [0, ""];
        stream.on("response", (headers) => (status = headers[":status"] ?? 0));
        stream.on("data", (chunk: Buffer) => (body += chunk.toString()));
        stream.on("trailers", (fields: Record<string, string>) => {
          body += ` grpc-status=${fields["grpc-status"]}`;
        });
        stream.on("error", () => undefined);
        stream.on("close", () => {
          if (stream.rstCode === constants.NGHTTP2_REFUSED_STREAM) resolve(exchange());
          else if (status === 200 && body !== "") resolve(body);
          else reject(new Error(`status ${status}, reset code ${stream.rstCode}`));
        });
        stream.end(isGrpc ? "echo" : undefined);
      });
    return exchange;
  };

/** Never reconnects. */
const webSocket: Client = ({ host, port }) => {
  const options = { headers: { host: servername }, tls: { serverName: servername, ca: tls.ca } };
  const socket = new WebSocket(`wss://${host}:${port}/`, options);
  const closed = new Promise<never>((_, reject) => {
    socket.addEventListener("close", () => reject(new Error("the WebSocket was closed")));
  });
  const opened = new Promise((resolve) => socket.addEventListener("open", resolve));
  const echo = async () => {
    await opened;
    socket.send("echo");
    return new Promise<string>((resolve) => {
      socket.addEventListener("message", ({ data }) => resolve(String(data)), { once: true });
    });
  };
  return () => Promise.race([closed, echo()]);
};

const CLIENTS: Record<string, Client> = {
  "keep-alive": keepAlive,
  http2: http2(false),
  grpc: http2(true),
  websocket: webSocket,
};

let isOver = false;
process.stdin.on("data", (chunk: Buffer) => {
  for (const line of chunk.toString().split("\n").slice(0, -1)) {
    if (line === "report") console.log(JSON.stringify(result));
    else isOver = true;
  }
});
process.stdin.once("end", () => {
  if (!isOver) process.exit(1);
});
const isRunning = () =>
  result.requestCount < config.requestsMax && (!isOver || result.requestCount < config.requestsMin);

async function user(kind: string, target: Target): Promise<void> {
  const exchange = CLIENTS[kind]?.(target);
  if (!exchange) throw new Error(`Unknown kind of traffic "${kind}"`);
  while (isRunning()) {
    const timeout = Promise.withResolvers<never>();
    const timer = setTimeout(() => timeout.reject(new Error("timeout")), TIMEOUT_MS);
    try {
      const answer = `${kind} ${(await Promise.race([exchange(), timeout.promise])).trim()}`;
      result.answers[answer] = (result.answers[answer] ?? 0) + 1;
    } catch (error) {
      result.failureCount += 1;
      if (result.failureCount <= FAILURES_SHOWN_MAX) {
        result.failures.push(`${kind} to ${target.host}: ${String(error)}`);
      }
    }
    clearTimeout(timer);
    result.requestCount += 1;
    await Bun.sleep(config.pauseMs ?? 0);
  }
}

await Promise.all(
  kinds
    .split(",")
    .flatMap((kind) =>
      config.targets.flatMap((target) =>
        Array.from({ length: config.users }, () => user(kind, target)),
      ),
    ),
);
console.log(JSON.stringify(result));
process.exit(0);
