/** Probes real servers on loopback, and follows a task through their answers. */
import { afterEach, expect, test } from "bun:test";
import { createServer as createH2Server } from "node:http2";
import { type AddressInfo, connect, createServer, type Server } from "node:net";
import { createServer as createTlsServer } from "node:tls";
import { createAnswerWatch } from "../../../../agent/runtime/reconciler/answer-watch.ts";
import { portsSeen } from "../../../../agent/runtime/reconciler/listening.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import { probeRoute, type RouteFault } from "../../../../agent/runtime/reconciler/probe-route.ts";
import type { PortSeen } from "../../../../core/objects/task.ts";
import { anIngressNetwork } from "../../../fixtures/cluster.ts";
import { makeCluster, makeNode } from "../../../net/rpc/identities.ts";
import { aContainer, aTask } from "./wanted.ts";

let server: Server | undefined;
afterEach(() => void server?.close());

const replying = (reply: (request: string) => string) =>
  createServer((socket) => {
    socket.on("error", () => {}).once("data", (data) => socket.end(reply(data.toString())));
  });
const withStatus = (code: number) => () => replying(() => `HTTP/1.1 ${code} Text\r\n\r\n`);

test.each<[string, "http" | "h2c", () => Server, RouteFault | undefined]>([
  ["answers with 404", "http", withStatus(404), { status: 404 }],
  ["answers with 400", "http", withStatus(400), undefined],
  ["does not implement the method", "http", withStatus(501), undefined],
  ["answers with 502", "http", withStatus(502), { status: 502 }],
  [
    "fails only HEAD",
    "http",
    () => replying((it) => `HTTP/1.0 ${it.startsWith("HEAD") ? 500 : 200} X\r\n\r\n`),
    undefined,
  ],
  [
    "needs its hostname and path",
    "http",
    () =>
      replying((it) => `HTTP/1.1 ${/^HEAD \/api .*Host: www\.a\.test/s.test(it) ? 200 : 503} X`),
    undefined,
  ],
  ["hangs up", "http", () => replying(() => ""), { status: 502 }],
  [
    "insists on HTTPS and is broken",
    "http",
    () => replying((it) => `HTTP/1.1 ${it.includes("Proto: https") ? 500 : 301} X`),
    { status: 500 },
  ],
  ["is Redis", "http", () => replying(() => "-ERR unknown command\r\n"), {}],
  ["speaks h2c", "http", () => createH2Server().on("sessionError", () => {}), {}],
  ["speaks h2c", "h2c", () => createH2Server().on("sessionError", () => {}), undefined],
  ["speaks HTTP/1.1", "h2c", withStatus(400), {}],
  ["hangs up", "h2c", () => replying(() => ""), {}],
])("a task that %s, on a route for %s", async (_title, protocol, create, fault) => {
  const made = (server = create());
  await new Promise<void>((resolve) => void made.listen(0, "127.0.0.1", resolve));
  const { port } = made.address() as AddressInfo;
  const route = { host: "*.a.test", path: "/api", port, protocol, tls: "redirect" } as const;
  expect(await probeRoute("127.0.0.1", route, 60_000)).toEqual(fault);
});

test("asks for / below a stripped prefix", async () => {
  const made = (server = replying((it) => `HTTP/1.1 ${it.includes(" / ") ? 200 : 404} X`));
  await new Promise<void>((resolve) => void made.listen(0, "127.0.0.1", resolve));
  const { port } = made.address() as AddressInfo;
  const route = { host: "a.test", path: "/api", port, protocol: "http", tls: "off" } as const;
  const rules = { stripsPrefix: true } as const;
  expect(await probeRoute("127.0.0.1", { ...route, rules }, 60_000)).toBeUndefined();
});

test.each(["a.test", "192.0.2.1"])(
  "a TLS server that answers plain HTTP for %s with 400 speaks another protocol",
  async (host) => {
    const { certificatePem: cert, keyPem: key } = await makeNode(
      await makeCluster("c"),
      "worker",
      "n",
    );
    const listen = async (made: Server) => {
      await new Promise<void>((resolve) => void made.listen(0, "127.0.0.1", resolve));
      return (made.address() as AddressInfo).port;
    };
    const secure = createTlsServer({ cert, key }, (socket) => socket.on("error", () => {}));
    const securePort = await listen(secure.on("tlsClientError", () => {}));
    server = createServer((socket) => {
      socket
        .on("error", () => {})
        .once("data", (data) => {
          if (data.toString().includes("HTTP/1.1")) {
            socket.end("HTTP/1.1 400 X\r\n\r\n");
            return;
          }
          const inner = connect(securePort, "127.0.0.1").on("error", () => {});
          inner.write(data);
          socket.pipe(inner).pipe(socket);
        });
    });
    const port = await listen(server);
    const route = { host, path: "/", port, protocol: "http", tls: "off" } as const;
    expect(await probeRoute("127.0.0.1", route, 60_000).finally(() => secure.close())).toEqual({});
  },
);

test("a task that never answers counts as a gateway timeout", async () => {
  const made = (server = createServer((socket) => socket.on("error", () => {}).resume()));
  await new Promise<void>((resolve) => void made.listen(0, "127.0.0.1", resolve));
  const { port } = made.address() as AddressInfo;
  const route = { host: "a.test", path: "/", port, protocol: "http", tls: "off" } as const;
  expect((await probeRoute("127.0.0.1", route, 200))?.status).toBeGreaterThan(502);
});

/** Only the last of the hostnames gets the fault. */
function follow(fields: Partial<ObservedContainer> = {}, hosts = ["a.test"]) {
  const network = anIngressNetwork();
  const task = aTask("t1", {
    serviceLabels: { "shoal.ingress.host": hosts.join() },
    networks: [{ networkId: network.id, address: "10.0.0.2", aliases: [] }],
  });
  const desired = { tasks: new Map([["t1", task]]), networks: new Map([[network.id, network]]) };
  const state = { nowMs: 0, probeCount: 0, fault: undefined as RouteFault | undefined };
  const watch = createAnswerWatch({
    probeRoute: async (_address, { host }) => (
      state.probeCount++, host === hosts.at(-1) ? state.fault : undefined
    ),
    nowMs: () => state.nowMs,
    wake: () => {},
  });
  let seen: PortSeen[] | undefined;
  const run = async (seconds: number, fault?: RouteFault) => {
    state.fault = fault;
    for (let second = 0; second < seconds; second++, state.nowMs += 1_000) {
      const containers = new Map([
        ["t1", aContainer({ startedAtMs: 0, openPorts: ["80/tcp"], ...fields })],
      ]);
      watch(containers, desired);
      seen = portsSeen(task, containers.get("t1") ?? expect.unreachable(), state.nowMs, seen);
      await Promise.resolve();
    }
    return seen?.find(({ port }) => port === "80/http");
  };
  return { run, state, task };
}

const OPEN = { port: "80/http", isOpen: true };
const CLOSED = { ...OPEN, isOpen: false };

test("server errors count after a start's time, and later after a backend's restart", async () => {
  const { run } = follow();
  const fault = { status: 502 };
  expect([await run(290, fault), await run(30, fault)]).toEqual([
    undefined,
    { port: "80/http", isOpen: false, status: 502 },
  ]);
  expect([await run(15), await run(85, fault)]).toEqual([OPEN, OPEN]);
  expect((await run(30, fault))?.isOpen).toBe(false);
});

test("errors on a port's second hostname count, and name it", async () => {
  const { run } = follow({}, ["a.test", "b.test"]);
  expect(await run(5)).toEqual(OPEN);
  expect(await run(150, { status: 500 })).toEqual({ ...CLOSED, status: 500, route: "b.test/" });
});

test("a missing page is reported, but is no fault", async () => {
  const excused = [{ route: "a.test/", status: 404 }];
  expect(await follow().run(400, { status: 404 })).toEqual({ ...OPEN, excused });
});

test("a slow second hostname is no error in the brief first probe", async () => {
  const { run } = follow({ health: "healthy" }, ["a.test", "b.test"]);
  expect(await run(15, { status: 504, isHung: true })).toEqual(OPEN);
});

test("behind a health check, errors on a port's second hostname are reported", async () => {
  const { run } = follow({ health: "healthy" }, ["a.test", "b.test"]);
  expect(await run(15)).toEqual(OPEN);
  const excused = [{ route: "b.test/", status: 500 }];
  expect(await run(150, { status: 500 })).toEqual({ ...OPEN, excused });
});

test("a task with a health check may answer with any status, but must speak the protocol and not hang", async () => {
  const { run, state } = follow({ health: "healthy" });
  expect([await run(600, { status: 500 }), state.probeCount]).toEqual([
    { ...OPEN, excused: [{ route: "a.test/", status: 500 }] },
    10,
  ]);
  const hang = { status: 504, isHung: true } as const;
  const hung = follow({ health: "healthy" });
  expect([await hung.run(5, hang), await hung.run(120, hang), await hung.run(15)]).toEqual([
    OPEN,
    { port: "80/http", isOpen: false, status: 504 },
    OPEN,
  ]);
  expect(await follow({ health: "healthy" }).run(30, {})).toEqual(CLOSED);
});

test("an excused error is probed again soon while a deployment waits, and later once a minute", async () => {
  const { run, state, task } = follow({ health: "healthy" });
  task.probeId = "a";
  const fault = { status: 502 };
  const open = { ...OPEN, probeId: "a" };
  expect([await run(30, fault), await run(8)]).toEqual([
    { ...open, excused: [{ route: "a.test/", ...fault }] },
    open,
  ]);
  await run(600, fault);
  state.probeCount = 0;
  await run(600, fault);
  expect(state.probeCount).toBeLessThanOrEqual(10);
});

test("a pass does not count for another path", async () => {
  const { run, task } = follow();
  expect(await run(5)).toEqual(OPEN);
  task.routeTargets = [{ host: "a.test", path: "/new", port: 80, protocol: "http", tls: "off" }];
  expect([await run(5, { status: 500 }), await run(5)]).toEqual([undefined, OPEN]);
});
