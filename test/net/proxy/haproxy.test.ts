/** Tests the controller and its configuration against Debian's HAProxy, in the oldest and newest supported release. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { readdirSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from "node:fs";
import { Agent } from "node:http";
import {
  connect as connectHttp2,
  createServer as createHttp2Server,
  type ServerHttp2Stream,
} from "node:http2";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { HEALTH_PATH, type ProxyCertificate } from "../../../core/objects/ingress.ts";
import { within } from "../../../net/wait.ts";
import { run, waitFor } from "../../../scripts/lab/command.ts";
import { freePort } from "../../../scripts/lab/ports.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import {
  CA,
  certificateFor,
  createProxy,
  type Echo,
  type Proxy,
  unpackHaproxy,
} from "./harness.ts";

const CHALLENGE = "/.well-known/acme-challenge";
const serialIn = ({ pem }: ProxyCertificate) => new X509Certificate(pem).serialNumber;
const times = async <T>(count: number, call: (index: number) => Promise<T>) => {
  const results: T[] = [];
  for (let index = 0; index < count; index++) results.push(await call(index));
  return results;
};

async function openWebSocket(proxy: Proxy, host: string) {
  const socket = connect(proxy.input.settings.httpPort, "127.0.0.1");
  let received = "";
  socket.on("data", (chunk: Buffer) => (received += chunk.toString())).on("error", () => undefined);
  const closed = new Promise((resolve) => socket.on("close", resolve));
  socket.write(
    `GET / HTTP/1.1\r\nHost: ${host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n`,
  );
  await waitFor("the upgrade", () => received.includes("\r\n\r\n"));
  expect(received).toStartWith("HTTP/1.1 101");
  return {
    closed,
    close: () => socket.destroy(),
    isAlive: async () => {
      received = "";
      socket.write("ping");
      await waitFor("an echo or a close", () => received !== "" || socket.destroyed);
      return received === "ping";
    },
  };
}

function http2Session(proxy: Proxy, servername: string) {
  const origin = `https://127.0.0.1:${proxy.input.settings.httpsPort}`;
  return connectHttp2(origin, { servername, ca: CA.certificatePem });
}

const RELEASES = IS_FULL ? (["stable", "newest"] as const) : (["stable"] as const);

describe.each([...RELEASES])("HAProxy of Debian's %s release", (release) => {
  let root = "";
  beforeAll(async () => {
    root = await unpackHaproxy(release);
  });
  afterAll(() => rmSync(root, { recursive: true, force: true }));

  test("routes by hostname and longest path prefix, at run time and from the files", async () => {
    await using proxy = await createProxy(root);
    await proxy.startTasks(2, 3, 4, 5);
    await proxy.start();
    expect(await proxy.taskOf("a.test")).toBe(404);
    await proxy.route(
      proxy.service("root", ["a.test"], [2]),
      proxy.service("api", ["a.test/api", "only.w.test/api"], [3]),
      proxy.service("v2", ["a.test/api/v2"], [4]),
      proxy.service("wild", ["*.w.test"], [5]),
      proxy.service("empty", ["empty.test"], []),
    );
    const expected: [string, string, number][] = [
      ["a.test", "/", 2],
      ["A.Test.:8080", "/x?api", 2],
      ["a.test", "/api", 3],
      ["a.test", "/api/?x=1", 3],
      ["a.test", "/apiv2", 2],
      ["a.test", "/API", 2],
      ["a.test", "/api/v2/x..y/.z", 4],
      ["a.test", "/api/v22", 3],
      ["a.testing", "/", 404],
      ["x.w.test", "/y", 5],
      ["x.y.w.test", "/", 404],
      ["w.test", "/", 404],
      ["only.w.test", "/api", 3],
      ["only.w.test", "/other", 404],
      ["only.w.test", "/api/../other", 400],
      ["only.w.test", "/api/%2E%2e/other", 400],
      ["empty.test", "/", 503],
    ];
    const actual = () =>
      Promise.all(
        expected.map(async ([host, path]) => [host, path, await proxy.taskOf(host, path)]),
      );
    expect(await actual()).toEqual(expected);
    expect(await proxy.taskOf("only.w.test/api", "/other")).toBeOneOf([400, 404]);
    expect(await proxy.taskOf("a.test", "/", { via: "::1" })).toBe(2);

    await proxy.controller.stop();
    await proxy.kill();
    void proxy.spawn();
    await waitFor("a worker", () => proxy.workerPid());
    expect(await actual()).toEqual(expected);
    expect(proxy.problems).toEqual([]);
    expect(proxy.output).not.toMatch(/WARNING.*(?:config|pars)/);
  });

  test.each(["GET", "POST"])(
    "sets forwarding headers, drops the client's, and logs a %s once, without its query",
    async (method) => {
      await using proxy = await createProxy(root);
      await proxy.startTasks(2);
      await proxy.route(proxy.service("web", ["a.test"], [2]));
      await proxy.start();
      const names = ["for", "proto", "host", "port", "user"].map((name) => `x-forwarded-${name}`);
      const headers = Object.fromEntries(
        [...names, "forwarded", "x-real-ip", "x_forwarded_for", "x-forwarded_for"].map((n) => [
          n,
          "no",
        ]),
      );
      const { body } = await proxy.call("a.test:81", "/page?token=secret", { method, headers });
      const { connection, "content-length": _, ...seen } = (JSON.parse(body) as Echo).headers;
      if (method === "POST") expect(connection).toBe("close");
      expect(seen).toEqual({
        host: "a.test:81",
        "x-forwarded-for": "127.0.0.1",
        "x-forwarded-host": "a.test:81",
        "x-forwarded-port": String(proxy.input.settings.httpPort),
        "x-forwarded-proto": "http",
        "x-real-ip": "127.0.0.1",
      });
      await proxy.call("a.test", "/last");
      await waitFor("the access log", () => proxy.output.includes('path="/last"'));
      expect(proxy.output.split("\n").filter((line) => line.includes("/page"))).toEqual([
        expect.stringMatching(
          new RegExp(
            `client=127.0.0.1 host=a.test method=${method} path="/page" status=200 .* service=web task=127.0.0.2:`,
          ),
        ),
      ]);
      expect(proxy.output).not.toContain("secret");
    },
  );

  test("spreads requests, reuses connections, honours affinity and retries only what is safe", async () => {
    await using proxy = await createProxy(root);
    await proxy.startTasks(2, 3, 4);
    await proxy.start();
    await proxy.route(
      proxy.service("even", ["even.test"], [2, 3, 4]),
      { ...proxy.service("sticky", ["sticky.test"], [2, 3, 4]), hasAffinity: true },
      proxy.service("down", ["down.test"], [2, 9]),
      proxy.service("pair", ["pair.test"], [2, 3]),
    );
    const agent = new Agent({ keepAlive: true, maxSockets: 1 });
    const echoes = await times(
      30,
      async () => JSON.parse((await proxy.call("even.test", "/", { agent })).body) as Echo,
    );
    agent.destroy();
    const counts = ["2", "3", "4"].map((id) => echoes.filter(({ task }) => task === id).length);
    expect(counts).toEqual([10, 10, 10]);
    expect(new Set(echoes.map(({ clientPort }) => clientPort)).size).toBeLessThan(10);
    expect(new Set(await times(9, () => proxy.taskOf("sticky.test"))).size).toBe(1);
    const post = { method: "POST" };
    expect(await times(4, () => proxy.taskOf("down.test", "/", post))).toEqual([2, 2, 2, 2]);
    expect(await times(4, () => proxy.taskOf("pair.test", "/drop/2"))).toEqual([3, 3, 3, 3]);
    expect(await times(4, () => proxy.taskOf("pair.test", "/drop/2", post))).toContain(502);
  });

  test("serves, replaces and removes certificates without a reload, and redirects once it has one", async () => {
    await using proxy = await createProxy(root);
    await proxy.startTasks(2);
    await proxy.route(
      proxy.service("web", ["a.test", "*.w.test", { host: "both.w.test", tls: "optional" }], [2]),
    );
    await proxy.start();
    const pid = await proxy.workerPid();
    expect(await proxy.taskOf("a.test")).toBe(2);
    const [first, second, wild] = await Promise.all([
      certificateFor("first", "a.test"),
      certificateFor("second", "a.test"),
      certificateFor("wild", "*.w.test"),
    ]);
    await proxy.certify(first, wild);
    expect(await proxy.serialOf("a.test")).toBe(serialIn(first));
    expect(await proxy.serialOf("x.w.test")).toBe(serialIn(wild));
    for (const name of ["other.test", "placeholder.invalid", undefined]) {
      expect(await proxy.serialOf(name)).toBeUndefined();
    }
    expect(await proxy.call("A.test:81", "/x?y=1")).toMatchObject({
      status: 308,
      headers: { location: `https://a.test:${proxy.input.settings.httpsPort}/x?y=1` },
    });
    expect(await proxy.taskOf("x.w.test")).toBe(308);
    expect(await proxy.taskOf("both.w.test")).toBe(2);

    await proxy.certify(second);
    expect(await proxy.serialOf("a.test")).toBe(serialIn(second));
    expect(await proxy.serialOf("x.w.test")).toBeUndefined();
    expect(await proxy.taskOf("x.w.test")).toBe(2);

    // A new agent keeps the certificates until it is given others.
    await proxy.restartAgent();
    expect(await proxy.controller.status()).toMatchObject({ certificateIds: ["second"] });
    expect(await proxy.workerPid()).toBe(pid);
    await proxy.kill();
    await proxy.start();
    expect(await proxy.serialOf("a.test")).toBe(serialIn(second));
    await proxy.certify();
    expect(await proxy.serialOf("a.test")).toBeUndefined();
    const config = join(proxy.dir, "config");
    expect(readdirSync(config).filter((name) => name.startsWith("cert-"))).toEqual([]);
    expect(statSync(proxy.dir).mode & 0o777).toBe(0o700);
    expect(proxy.problems).toEqual([]);
  });

  test("skips and reports bad routes and certificates, also at the next start", async () => {
    await using proxy = await createProxy(root);
    await proxy.startTasks(2);
    const good = await certificateFor("good", "a.test");
    const weak = await run(
      "openssl req -x509 -newkey rsa:512 -nodes -subj /CN=weak.test -keyout -".split(" "),
    );
    const bad = [
      { id: "garbage", names: ["b.test"], pem: "x\n\nshutdown frontend ingress" },
      { ...good, id: "names", names: ["b.test\nx"] },
      { id: "key", names: ["b.test"], pem: CA.certificatePem + good.pem },
      { id: "weak", names: ["weak.test"], pem: weak },
    ];
    await proxy.certify(...bad, good);
    await proxy.route(
      proxy.service("a", [{ host: "a.test", tls: "optional" }, "b.test;disable frontend x"], [2]),
      proxy.service("b", ["a.test"], [3]),
    );
    for (let start = 0; start < 2; start++) {
      await proxy.start();
      await waitFor("the certificate", () => proxy.serialOf("a.test"));
      await proxy.controller.settled();
      expect(await proxy.taskOf("a.test")).toBe(2);
      const status = await proxy.controller.status();
      expect(status).toMatchObject({ isServing: true, certificateIds: ["good"] });
      expect(status.problem).toMatch(/is invalid.*service a has it.*garbage.*names.*key.*1 more/);
      await proxy.kill();
    }
    expect(proxy.problems.join()).toContain('"weak": HAProxy rejected it');
  });

  test("fails the health URL until a new worker has its certificates", async () => {
    await using proxy = await createProxy(root);
    await proxy.certify(await certificateFor("a", "a.test"));
    await proxy.start();
    const health = async () =>
      (await fetch(`http://127.0.0.1:${proxy.input.settings.httpPort}${HEALTH_PATH}`)).status;
    await waitFor("the health URL", async () => (await health()) === 200);
    await proxy.kill();
    await proxy.certify(await certificateFor("b", "b.test"));
    await proxy.controller.stop();
    void proxy.spawn();
    expect(await waitFor("the proxy", health)).toBe(503);
    await proxy.restartAgent();
    await waitFor("the health URL", async () => (await health()) === 200);
  });

  test("answers HTTP-01 challenges, except for services that answer their own", async () => {
    await using proxy = await createProxy(root);
    await proxy.startTasks(2);
    await proxy.route(
      proxy.service("web", ["a.test", "api.test/api", { host: "own.test", tls: "off" }], [2]),
    );
    await proxy.start();
    await proxy.certify(await certificateFor("a", "a.test"));
    expect(await proxy.taskOf("a.test", `${CHALLENGE}/t`)).toBe(2);
    await proxy.configure({ acmeThumbprint: "Th-umb_1" });
    for (const host of ["a.test", "api.test", "not-yet-routed.test"]) {
      expect(await proxy.call(host, `${CHALLENGE}/To-k_en`)).toMatchObject({
        status: 200,
        headers: { "content-type": "text/plain" },
        body: "To-k_en.Th-umb_1",
      });
    }
    expect(await proxy.taskOf("own.test", `${CHALLENGE}/t`)).toBe(2);
    expect(await proxy.taskOf("api.test", `${CHALLENGE}/%3Cscript%3E`)).toBe(404);
    expect(await proxy.controller.status()).toMatchObject({ acmeThumbprint: "Th-umb_1" });
  });

  test("proxies a bidirectional gRPC stream with trailers", async () => {
    await using proxy = await createProxy(root);
    const server = createHttp2Server().on("stream", (stream: ServerHttp2Stream, headers) => {
      const scheme = headers["x-forwarded-proto"];
      stream.respond({ ":status": 200, scheme }, { waitForTrailers: true });
      stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "5" }));
      stream.pipe(stream);
    });
    await new Promise<void>((resolve) => server.listen(proxy.taskPort, "127.0.0.2", resolve));
    await proxy.start();
    await proxy.route(proxy.service("rpc", [{ host: "rpc.test", protocol: "h2c" }], [2]));
    await proxy.certify(await certificateFor("rpc", "rpc.test"));
    const session = http2Session(proxy, "rpc.test");
    const head = { ":method": "POST", ":authority": "rpc.test", te: "trailers" };
    const stream = session.request({ ...head, "content-type": "application/grpc" });
    const next = (event: string) => new Promise((resolve) => stream.once(event, resolve));
    const [response, trailers] = [next("response"), next("trailers")];
    for (const message of ["one", "two"]) {
      stream.write(message);
      expect(String(await next("data"))).toBe(message);
    }
    stream.end().resume();
    expect(await response).toMatchObject({ ":status": 200, scheme: "https" });
    expect(await trailers).toMatchObject({ "grpc-status": "5" });
    session.destroy();
    server.close();
  });

  test("100 route changes need no reload, and a withdrawn task finishes its requests", async () => {
    await using proxy = await createProxy(root);
    const [task] = await proxy.startTasks(2, 3);
    await proxy.route(proxy.service("web", ["a.test"], [2]));
    await proxy.start();
    const pid = await proxy.workerPid();
    const webSocket = await openWebSocket(proxy, "a.test");
    const held = proxy.taskOf("a.test", "/hold");
    await waitFor("the held request", () => task?.held.length === 1);
    await times(100, async (index) => {
      const other = proxy.service(`s${index}`, [`h${index}.test`], [2 + (index % 2)]);
      await proxy.route(proxy.service("web", ["a.test"], [3]), other);
      const hosts = ["a.test", `h${index}.test`, `h${index - 1}.test`];
      const tasks = await Promise.all(hosts.map((host) => proxy.taskOf(host)));
      expect(tasks).toEqual([3, 2 + (index % 2), 404]);
    });
    task?.held[0]?.();
    expect(await held).toBe(2);
    expect(await webSocket.isAlive()).toBe(true);
    expect(await proxy.workerPid()).toBe(pid);
    // The last route's backend has served other routes before.
    const { routes } = await proxy.controller.metrics();
    expect(routes.find(({ host }) => host === "h99.test")?.counters["2xx"]).toBe(1);
    webSocket.close();
    await proxy.route();
    await waitFor("the deletion of all withdrawn servers", async () =>
      [...(await proxy.runtime.state()).servers.keys()].every((id) => id.startsWith("relay-")),
    );
    expect(proxy.problems).toEqual([]);
  });

  test("more routes than backends reload once, and old connections and counters carry over", async () => {
    await using proxy = await createProxy(root);
    const [task] = await proxy.startTasks(2, 3);
    await proxy.route(proxy.service("web", ["a.test"], [2]));
    await proxy.start();
    const agent = new Agent({ keepAlive: true, maxSockets: 1 });
    await times(3, () => proxy.taskOf("a.test", "/", { agent }));
    const pid = await proxy.workerPid();
    const hosts = Array.from({ length: 1_000 }, (_, index) => `h${index}.test`);
    const many = proxy.service("many", hosts, [3]);
    await proxy.route(proxy.service("web", ["a.test"], [2]), many);
    expect(await proxy.taskOf("h999.test")).toBe(3);
    expect(await proxy.workerPid()).not.toBe(pid);
    expect(await proxy.controller.status()).toMatchObject({ oldWorkers: 1 });

    // The idle connection belongs to the old worker, which knows only the stopped task.
    await proxy.route(proxy.service("web", ["a.test"], [3]), many);
    task?.stop();
    const { body } = await proxy.call("a.test", "/", { agent, method: "POST" });
    expect(JSON.parse(body)).toMatchObject({
      task: "3",
      headers: {
        "x-forwarded-for": "127.0.0.1",
        "x-forwarded-proto": "http",
        "x-forwarded-port": String(proxy.input.settings.httpPort),
      },
    });
    agent.destroy();
    const { routes: metrics } = await proxy.controller.metrics();
    expect(metrics).toHaveLength(1_001);
    expect(metrics.find(({ host }) => host === "a.test")).toMatchObject({
      serviceName: "web",
      tasks: 1,
      counters: { "2xx": 4, "5xx": 0 },
    });
    expect(proxy.problems).toEqual([]);
  });

  test("a reload waits at the limit of old workers, and a WebSocket lasts for the grace period", async () => {
    await using proxy = await createProxy(root);
    await proxy.startTasks(2, 3);
    await proxy.configure({ oldWorkersMax: 2 });
    await proxy.route(proxy.service("web", ["a.test"], [2]));
    await proxy.start();
    const sockets = await times(3, async (index) => {
      const webSocket = await openWebSocket(proxy, "a.test");
      await proxy.configure({ reloadGraceMs: index === 2 ? 1_500 : 500_000 + index });
      return webSocket;
    });
    for (const webSocket of sockets) expect(await webSocket.isAlive()).toBe(true);
    const status = await proxy.controller.status();
    expect(status).toMatchObject({ isServing: true, oldWorkers: 2 });
    expect(status.problem).toContain("a reload is waiting");
    await proxy.route(proxy.service("web", ["a.test"], [3]));
    expect(await proxy.taskOf("a.test")).toBe(3);

    for (const webSocket of sockets) webSocket.close();
    await waitFor("the reload", async () => !(await proxy.controller.status()).problem);
    const last = await openWebSocket(proxy, "a.test");
    const startMs = performance.now();
    await proxy.configure({ hasAccessLog: false });
    await last.closed;
    expect(performance.now() - startMs).toBeGreaterThanOrEqual(1_400);
  });

  fullTest("a worker that hangs is not blamed as another program on its port", async () => {
    await using proxy = await createProxy(root);
    await proxy.start();
    const pid = Number((await proxy.workerPid()) ?? expect.unreachable());
    process.kill(pid, "SIGSTOP");
    try {
      const status = await within(proxy.controller.status(), 3_500);
      expect(status?.problem).toStartWith("HAProxy does not respond");
      expect(status?.isHung).toBe(true);
    } finally {
      process.kill(pid, "SIGCONT");
    }
  });

  fullTest("a worker that stays silent is down until it responds", async () => {
    await using proxy = await createProxy(root, 0, 3_000);
    await proxy.start();
    const isDown = async () => (await proxy.controller.metrics()).isDown === true;
    const [socket, aside] = [join(proxy.dir, "run/worker.sock"), join(proxy.dir, "run/aside")];
    renameSync(socket, aside);
    expect(await isDown()).toBe(false);
    await waitFor("the proxy to be down", isDown);
    renameSync(aside, socket);
    await waitFor("the proxy to be up", async () => !(await isDown()));
  });

  fullTest("a worker that hangs is killed, but not one that is busy", async () => {
    await using proxy = await createProxy(root, 0, 3_000);
    await proxy.start();
    const pid = (await proxy.workerPid()) ?? expect.unreachable();
    // Without its socket the worker seems silent, although it serves.
    rmSync(join(proxy.dir, "run/worker.sock"));
    const headers = { padding: "x".repeat(8_000) };
    for (const endMs = performance.now() + 6_000; performance.now() < endMs; await Bun.sleep(1))
      await proxy.call("none.test", "/", { headers });
    expect(proxy.problems).not.toContainEqual(expect.stringContaining("has hung"));
    process.kill(Number(pid), "SIGSTOP");
    try {
      await waitFor("the worker to be killed", async () =>
        proxy.problems.some((it) => it.includes("has hung")),
      );
      await expect(proxy.call("none.test")).rejects.toThrow();
    } finally {
      await Bun.$`kill -CONT ${pid}`.nothrow().quiet();
    }
  });

  test("an occupied port or a failed reload leaves the worker serving", async () => {
    await using proxy = await createProxy(root);
    await proxy.startTasks(2, 3);
    await proxy.route(proxy.service("web", ["a.test"], [2]));
    await proxy.start();
    const port = await freePort();
    const squatter = createServer().listen(port, "127.0.0.1");
    await proxy.configure({ httpsPort: port });
    const occupied = new RegExp(`^port ${port} is in use by \\S+ \\(pid ${process.pid}\\)`);
    expect((await proxy.controller.status()).problem).toMatch(occupied);
    expect((await proxy.controller.status()).problem).toMatch(
      /still answers on ports \d+ and \d+$/,
    );
    expect(await proxy.taskOf("a.test")).toBe(2);
    squatter.close();
    await waitFor("the new port", async () => (await proxy.controller.status()).isServing);
    await proxy.controller.settled();

    const pid = await proxy.workerPid();
    const placeholder = join(proxy.dir, "config/placeholder.pem");
    const pem = readFileSync(placeholder);
    writeFileSync(placeholder, "damaged");
    await proxy.configure({ hasAccessLog: false });
    expect((await proxy.controller.status()).problem).toContain("failed to reload");
    await proxy.route(proxy.service("web", ["a.test"], [3]));
    expect(await proxy.taskOf("a.test")).toBe(3);
    expect(await proxy.workerPid()).toBe(pid);
    writeFileSync(placeholder, pem);

    await proxy.kill();
    expect((await proxy.controller.status()).problem).toStartWith("the proxy is not running");
    squatter.listen(port, "127.0.0.1");
    expect(await proxy.spawn()).not.toBe(0);
    expect((await proxy.controller.status()).problem).toMatch(occupied);
    squatter.close();
  });

  test("a soft stop finishes requests, and a node without a container keeps no files", async () => {
    await using proxy = await createProxy(root);
    const [task] = await proxy.startTasks(2);
    await proxy.route(proxy.service("web", ["a.test"], [2]));
    expect(readdirSync(proxy.dir)).toEqual(["run"]);
    await proxy.start();
    const agent = new Agent({ keepAlive: true, maxSockets: 1 });
    await proxy.taskOf("a.test", "/", { agent });
    const held = proxy.taskOf("a.test", "/hold");
    await waitFor("the held request", () => task?.held.length === 1);
    const stopped = proxy.kill("SIGUSR1");
    await waitFor("the stop", () => proxy.output.includes("stopped"));
    expect(await proxy.taskOf("a.test", "/", { agent })).toBe(2);
    task?.held[0]?.();
    expect(await held).toBe(2);
    await stopped;
    // The mark is missing if a container was still starting when its files were last removed.
    rmSync(join(proxy.dir, "run/started"));
    await proxy.restartAgent(100);
    await waitFor("the removal", () => readdirSync(join(proxy.dir, "config")).length === 0);
  });
});
