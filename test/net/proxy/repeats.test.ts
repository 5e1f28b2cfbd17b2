/**
 * A client repeats a request, whatever its method, if the proxy resets its HTTP/2 stream with REFUSED_STREAM or closes
 * a reused connection without a response. So a request that a task may have processed must get a response.
 */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { Agent, createServer, request } from "node:http";
import { connect, createServer as createHttp2Server } from "node:http2";
import type { Socket } from "node:net";
import type { Readable, Writable } from "node:stream";
import { CA, certificateFor, createProxy, type Proxy, unpackHaproxy } from "./harness.ts";

const HOST = "shop.test";
type Moment = "before" | "during" | "after";
type Ending = "close" | "reset";
type Incoming = Readable & { url?: string | undefined; headers: Record<string, unknown> };

/** Starts a task that drops all its connections at the moment that a request's path names. */
async function startTask(protocol: "http" | "h2c", address: string, port: number) {
  const sockets = new Set<Socket>();
  const posts: Incoming["headers"][] = [];
  const die = (ending: Ending) => {
    for (const socket of sockets) socket[ending === "reset" ? "resetAndDestroy" : "destroy"]();
    sockets.clear();
  };
  const handle = (incoming: Incoming, response: Writable) => {
    const [, moment, ending] = (incoming.url ?? "").split("/") as [string, Moment?, Ending?];
    if (moment) posts.push(incoming.headers);
    incoming.on("error", () => undefined).resume();
    if (moment === "during" && ending) incoming.once("data", () => die(ending));
    else
      incoming.on("end", () => (moment === "after" && ending ? die(ending) : response.end("ok")));
  };
  const server = protocol === "http" ? createServer(handle) : createHttp2Server(handle);
  server.on("connection", (socket: Socket) => sockets.add(socket.on("error", () => undefined)));
  await new Promise<void>((resolve) => server.listen(port, address, resolve));
  const stop = () => {
    server.close();
    die("close");
  };
  return { posts, die, [Symbol.dispose]: stop };
}

/** Resolves to the status, or to the error that a browser would answer by repeating the request. */
type Send = (method: string, path: string, type: string) => Promise<number | string>;

function sendBody(stream: Writable, method: string, path: string): void {
  if (method === "GET") stream.end();
  else if (path.startsWith("/during")) stream.write("half");
  else stream.end("whole");
}

function http1Client(proxy: Proxy): { send: Send; close(): void } {
  const agent = new Agent({ keepAlive: true, maxSockets: 1 });
  const target = { host: "127.0.0.1", port: proxy.input.settings.httpPort, agent };
  const send: Send = (method, path, type) =>
    new Promise((resolve) => {
      const headers = { host: HOST, "content-type": type };
      const sent = request({ ...target, method, path, headers }, (response) =>
        response.resume().on("close", () => resolve(response.statusCode ?? 0)),
      );
      sendBody(
        sent.on("error", ({ message }) => resolve(message)),
        method,
        path,
      );
    });
  return { send, close: () => agent.destroy() };
}

function http2Client(proxy: Proxy): { send: Send; close(): void } {
  const origin = `https://127.0.0.1:${proxy.input.settings.httpsPort}`;
  const session = connect(origin, { servername: HOST, ca: CA.certificatePem });
  const send: Send = (method, path, type) =>
    new Promise((resolve) => {
      const head = { ":method": method, ":path": path, ":authority": HOST, "content-type": type };
      const stream = session.request(head, { endStream: false }).resume();
      stream.on("response", (headers) => resolve(headers[":status"] ?? 0));
      stream.on("error", ({ message }: Error) => resolve(message));
      stream.on("close", () => resolve(`reset with code ${stream.rstCode}`));
      sendBody(stream, method, path);
    });
  return { send, close: () => session.destroy() };
}

const CLIENTS = { "HTTP/1.1": http1Client, "HTTP/2": http2Client };
const CASES = (["before", "during", "after"] as const).flatMap((moment) =>
  (["close", "reset"] as const).flatMap((ending) =>
    [false, true].map((isReused) => ({ moment, ending, isReused })),
  ),
);

describe.each(["stable", "newest"] as const)("HAProxy of Debian's %s release", (release) => {
  let root = "";
  /** The manual names the cases that no configuration can cover before HAProxy 3.0. */
  let isOld = false;
  beforeAll(async () => {
    root = await unpackHaproxy(release);
    isOld = (await Bun.$`${root}/bin/haproxy -v`.text()).startsWith("HAProxy version 2.");
    if (release === "newest") expect(isOld).toBe(false);
  });
  afterAll(() => rmSync(root, { recursive: true, force: true }));

  test.each([
    ["HTTP/1.1", "http", "text/plain"],
    ["HTTP/1.1", "h2c", "text/plain"],
    ["HTTP/2", "http", "text/plain"],
    ["HTTP/2", "http", "application/grpc-web"],
    ["HTTP/2", "h2c", "text/plain"],
    ["HTTP/2", "h2c", "application/grpc"],
  ] as const)(
    "a POST over %s to a task that speaks %s, with %s, arrives once and gets a response",
    async (clientName, protocol, type) => {
      await using proxy = await createProxy(root);
      using first = await startTask(protocol, "127.0.0.2", proxy.taskPort);
      using second = await startTask(protocol, "127.0.0.3", proxy.taskPort);
      const tasks = [first, second];
      await proxy.start();
      await proxy.route(proxy.service("shop", [{ host: HOST, protocol, tls: "optional" }], [2, 3]));
      await proxy.certify(await certificateFor("shop", HOST));
      const wrong: object[] = [];
      for (const { moment, ending, isReused } of CASES) {
        const client = CLIENTS[clientName](proxy);
        for (const method of isReused ? ["GET", "GET", "POST", "POST", "GET", "GET"] : [])
          expect(await client.send(method, "/", type)).toBe(200);
        if (moment === "before") for (const task of tasks) task.die(ending);
        const status = await client.send("POST", `/${moment}/${ending}`, type);
        client.close();
        const { length: arrivals } = tasks.flatMap(({ posts }) => posts.splice(0));
        const isAnswered = status === 502 || (isOld && (protocol === "h2c" || moment === "during"));
        // The proxy may not have seen yet that a connection has ended.
        const isRight =
          moment === "before"
            ? (status === 200 && arrivals === 1) || (isAnswered && arrivals === 0)
            : isAnswered && arrivals === 1;
        if (!isRight) wrong.push({ moment, ending, isReused, status, arrivals });
      }
      expect(wrong).toEqual([]);
    },
  );
});
