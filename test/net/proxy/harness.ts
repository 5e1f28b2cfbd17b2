/** Runs Debian's HAProxy on loopback with the container's start script, a real controller, and tasks that echo. */
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { type Agent, createServer, type IncomingHttpHeaders, request } from "node:http";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect as connectTls } from "node:tls";
import type {
  NodeIngressSettings,
  ProxyCertificate,
  ProxySecret,
  Route,
} from "../../../core/objects/ingress.ts";
import { createRootCa, issueApiCertificate } from "../../../net/pki/issue.ts";
import { type ProxyInput, startProxyController } from "../../../net/proxy/controller.ts";
import { RUN_DIR, startScript } from "../../../net/proxy/layout.ts";
import type { RoutedService } from "../../../net/proxy/model.ts";
import { createRuntime } from "../../../net/proxy/runtime.ts";
import { run, waitFor } from "../../../scripts/lab/command.ts";
import { freePort } from "../../../scripts/lab/ports.ts";
import { type ProxyRelease, proxyRootTar } from "../../../scripts/lab/proxy-image.ts";

/** Unpacks HAProxy into a temporary directory, whose `bin/haproxy` runs it with its own libraries. */
export async function unpackHaproxy(release: ProxyRelease): Promise<string> {
  const root = mkdtempSync(join(tmpdir(), "shoal-haproxy-"));
  await run(["tar", "-C", root, "-xf", await proxyRootTar(release), "./usr/lib", "./usr/sbin"]);
  const triplet = readdirSync(join(root, "usr/lib")).find((name) => name.endsWith("-linux-gnu"));
  const libraries = join(root, "usr/lib", triplet ?? "");
  mkdirSync(join(root, "bin"));
  // The master reloads by executing its argv[0].
  const script = `#!/bin/sh\nexec ${libraries}/ld-linux-*.so.? --argv0 "$0" --library-path ${libraries} ${root}/usr/sbin/haproxy "$@"\n`;
  writeFileSync(join(root, "bin/haproxy"), script, { mode: 0o755 });
  return root;
}

export const CA = await createRootCa({ name: "test-ca" });

export async function certificateFor(
  id: string,
  ...names: [string, ...string[]]
): Promise<ProxyCertificate> {
  const options = { ca: CA, names, lifetimeMs: 86_400_000, nowMs: Date.now() };
  const { certificatePem, keyPem } = await issueApiCertificate({ ...options, kind: "server" });
  return { id, names, pem: certificatePem + keyPem };
}

export type Reply = { status: number; headers: IncomingHttpHeaders; body: string };
export type Echo = { task: string; url: string; headers: IncomingHttpHeaders; clientPort: number };
type Call = { method?: string; headers?: Record<string, string>; agent?: Agent; via?: string };

export type Proxy = Awaited<ReturnType<typeof createProxy>>;

/** Creates a proxy that is not running yet. Use it with `await using`. */
export async function createProxy(haproxyRoot: string, noticeSeconds = 0, hungMs = 60_000) {
  const dir = mkdtempSync(join(tmpdir(), "shoal-proxy-"));
  mkdirSync(join(dir, RUN_DIR));
  const problems: string[] = [];
  const startController = (abandonedMs?: number) =>
    startProxyController({
      dir,
      hungMs,
      onProblem: (message) => problems.push(message),
      platform: { dir, listenAddresses: ["127.0.0.1", "::1"] },
      ...(abandonedMs === undefined ? {} : { abandonedMs }),
    });
  const taskPort = await freePort();
  const closers: (() => unknown)[] = [];
  let child: Bun.Subprocess | undefined;
  const runtime = createRuntime(join(dir, RUN_DIR));
  const input: ProxyInput = {
    settings: {
      httpPort: await freePort(),
      httpsPort: await freePort(),
      reloadGraceMs: 600_000,
      oldWorkersMax: 5,
      hasAccessLog: true,
    },
    services: [],
    publishers: [],
  };

  const proxy = {
    dir,
    input,
    problems,
    runtime,
    taskPort,
    output: "",
    controller: startController(),
    /** Returns a service whose routes are given as `host/path` or as fields. Tasks are the last byte of an address. */
    service: (
      name: string,
      routes: (string | Partial<Route>)[],
      tasks: number[],
    ): RoutedService => ({
      name,
      hasAffinity: false,
      addresses: tasks.map((task) => `127.0.0.${task}`),
      routes: routes.map((route) => {
        const [host = "", ...path] = typeof route === "string" ? route.split("/") : [];
        const base = { host, path: `/${path.join("/")}`, port: taskPort };
        const fields = typeof route === "string" ? {} : route;
        return { ...base, protocol: "http", tls: "redirect", ...fields };
      }),
    }),
    route: async (...services: RoutedService[]) => {
      input.services = services;
      await proxy.configure({});
    },
    configure: async (settings: Partial<NodeIngressSettings>) => {
      input.settings = { ...input.settings, ...settings };
      proxy.controller.update({ ...input });
      await proxy.controller.settled();
    },
    certify: async (...certificates: ProxySecret[]) => {
      proxy.controller.setCertificates(certificates);
      await proxy.controller.settled();
    },
    /** Runs the container's command, and resolves when it has exited. */
    spawn: async () => {
      const env = { PATH: `${haproxyRoot}/bin:${process.env["PATH"]}` };
      const spawned = Bun.spawn(["sh", "-c", `exec 2>&1; ${startScript(dir, noticeSeconds)}`], {
        env,
      });
      child = spawned;
      for await (const chunk of spawned.stdout) proxy.output += Buffer.from(chunk).toString();
      return spawned.exited;
    },
    start: async () => {
      void proxy.spawn();
      await proxy.configure({});
      await waitFor("the proxy to serve", async () => {
        const { isServing, problem } = await proxy.controller.status();
        if (isServing) return true;
        const exit = child?.exitCode ?? child?.signalCode ?? "still running";
        throw new Error(`Not serving: ${problem}. HAProxy (${exit}) printed: ${proxy.output}`);
      });
      await proxy.configure({});
    },
    kill: async (signal: "SIGTERM" | "SIGUSR1" = "SIGTERM") => {
      child?.kill(signal);
      await child?.exited;
    },
    restartAgent: async (abandonedMs?: number) => {
      await proxy.controller.stop();
      proxy.controller = startController(abandonedMs);
      await proxy.configure({});
    },
    workerPid: async () => (await runtime.info())?.pid,
    /** Starts tasks that describe each request, echo upgraded connections, and hold `/hold` until `release`. */
    startTasks: (...tasks: number[]) =>
      Promise.all(
        tasks.map(async (task) => {
          const started = await startTask(task, taskPort);
          closers.push(started.stop);
          return started;
        }),
      ),
    call: (host: string, path = "/", call: Call = {}) =>
      new Promise<Reply>((resolve, reject) => {
        const { method = "GET", agent = false, via = "127.0.0.1" } = call;
        const headers = { host, ...call.headers };
        const options = { host: via, port: input.settings.httpPort, path, method, headers, agent };
        const sent = request(options, (response) => {
          let body = "";
          response.on("data", (chunk: Buffer) => (body += chunk.toString()));
          response.on("error", reject);
          response.on("end", () =>
            resolve({ status: response.statusCode ?? 0, headers: response.headers, body }),
          );
        });
        sent.on("error", reject).end(method === "POST" ? "data" : undefined);
      }),
    /** Returns the number of the task that answered, or else the status. */
    taskOf: async (host: string, path = "/", call: Call = {}) => {
      const { status, body } = await proxy.call(host, path, call);
      return status === 200 ? Number((JSON.parse(body) as Echo).task) : status;
    },
    /** Returns the serial number of the certificate for a name, or undefined if none is served. */
    serialOf: (servername: string | undefined) =>
      new Promise<string | undefined>((resolve) => {
        const target = { host: "127.0.0.1", port: input.settings.httpsPort };
        const name = servername === undefined ? {} : { servername };
        const socket = connectTls({ ...target, ...name, rejectUnauthorized: false }, () => {
          resolve(socket.getPeerCertificate().serialNumber);
          socket.destroy();
        });
        socket.on("error", () => resolve(undefined));
      }),
    [Symbol.asyncDispose]: async () => {
      await proxy.controller.stop();
      await proxy.kill();
      for (const close of closers) close();
      rmSync(dir, { recursive: true, force: true });
    },
  };
  return proxy;
}

async function startTask(task: number, port: number) {
  const held: (() => void)[] = [];
  const sockets = new Set<Socket>();
  const server = createServer({ keepAliveTimeout: 600_000 }, (incoming, response) => {
    const { url = "", headers, socket } = incoming;
    const echo: Echo = { task: String(task), url, headers, clientPort: socket.remotePort ?? 0 };
    const respond = () => response.end(JSON.stringify(echo));
    incoming.resume();
    const [, count, length] = /^\/cookies\/(\d+)\/(\d+)$/.exec(url) ?? [];
    const cookie = (_: unknown, at: number) => `c${at}=${"x".repeat(Number(length))}`;
    if (count) response.setHeader("set-cookie", Array.from({ length: Number(count) }, cookie));
    if (url === "/hold") held.push(respond);
    else if (url === `/drop/${task}`) socket.destroy();
    else incoming.on("end", respond);
  });
  server.on("connection", (socket) => sockets.add(socket));
  server.on("upgrade", ({ headers }, socket) => {
    const secret = `${headers["sec-websocket-key"]}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`;
    const accept = Bun.SHA1.hash(secret, "base64");
    socket.write(
      `HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: ${accept}\r\n\r\n`,
    );
    socket.on("error", () => undefined).on("end", () => socket.end());
    socket.on("data", (chunk: Buffer) => socket.write(chunk));
  });
  await new Promise<void>((resolve) => server.listen(port, `127.0.0.${task}`, resolve));
  return {
    held,
    stop: () => {
      server.close();
      for (const socket of sockets) socket.destroy();
    },
  };
}
