/** Counts the connections that each kind of engine call leaves open when the engine hangs. */
import { afterEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createEngine } from "../../../../agent/platform/engine/client.ts";
import { openEngineStream } from "../../../../agent/platform/engine/stream.ts";
import type { ContainerBody } from "../../../../agent/runtime/reconciler/container-spec.ts";
import { createDocker, type Docker } from "../../../../agent/runtime/reconciler/docker.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";

const timeoutMs = 300;
const cleanups: (() => void)[] = [];
afterEach(() => {
  for (const cleanup of cleanups.splice(0)) cleanup();
});

/** Starts an engine that responds to pings, and sends only `start` in response to any other request. */
async function startEngine(start: string) {
  const dir = mkdtempSync(join(tmpdir(), "shoal-engine-"));
  const socketPath = join(dir, "s.sock");
  const engine = { socketPath, hanging: new Set<net.Socket>(), requestCount: 0 };
  const server = net.createServer((socket) => {
    socket.on("error", () => socket.destroy());
    socket.on("close", () => engine.hanging.delete(socket));
    socket.on("data", (bytes) => {
      if (bytes.includes("/_ping ")) {
        socket.end(
          "HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
        );
      } else if (!engine.hanging.has(socket)) {
        engine.hanging.add(socket);
        engine.requestCount += 1;
        socket.write(start);
      }
    });
  });
  await new Promise<void>((resolve) => void server.listen(socketPath, resolve));
  cleanups.push(() => {
    for (const socket of engine.hanging) socket.destroy();
    server.close();
    rmSync(dir, { recursive: true });
  });
  return engine;
}

const ignore = () => undefined;
/** The type makes the compiler ask for each new method. */
const DOCKER_CALLS: Record<keyof Docker, (docker: Docker) => Promise<unknown>> = {
  info: (docker) => docker.info(),
  listContainers: (docker) => docker.listContainers("a"),
  inspectContainer: (docker) => docker.inspectContainer("c"),
  createContainer: (docker) => docker.createContainer("c", { Image: "app" } as ContainerBody),
  startContainer: (docker) => docker.startContainer("c"),
  // The negative grace period cancels the margin of 30 s.
  stopContainer: (docker) => docker.stopContainer("c", timeoutMs / 1_000 - 30),
  removeContainer: (docker) => docker.removeContainer("c"),
  findImage: (docker) => docker.findImage("app"),
  hasImage: (docker) => docker.hasImage("app"),
  imageEnv: (docker) => docker.imageEnv("app"),
  imageVolumes: (docker) => docker.imageVolumes("app"),
  pullImage: (docker) => docker.pullImage("app:1", undefined),
  findVolume: (docker) => docker.findVolume("v"),
  listEarlierTasks: (docker) => docker.listEarlierTasks("c"),
  volumePath: (docker) => docker.volumePath("v"),
  createVolume: (docker) => docker.createVolume({ Name: "v" }),
  listNetworks: (docker) => docker.listNetworks("a"),
  inspectNetwork: (docker) => docker.inspectNetwork("n"),
  createNetwork: (docker) => docker.createNetwork({ Name: "n", Labels: {} }),
  removeNetwork: (docker) => docker.removeNetwork("n"),
  connectNetwork: (docker) => docker.connectNetwork("n", "c", {}),
  watchEvents: async (docker) =>
    (await docker.watchEvents({ onEvent: ignore, onEnd: ignore })).close(),
};

const CALLS: [string, (socketPath: string) => Promise<unknown>][] = [
  ["getJson", (path) => createEngine(path).getJson("/info", { timeoutMs })],
  ["request, body unread", (path) => createEngine(path).request("/info", { timeoutMs })],
  [
    "openEngineStream",
    async (socketPath) => {
      const stream = await openEngineStream({ socketPath, target: "/events", timeoutMs });
      while (await stream.read(timeoutMs));
    },
  ],
  ...Object.entries(DOCKER_CALLS).map(([name, run]): (typeof CALLS)[number] => {
    const timeouts = {
      pullSilenceMsMax: timeoutMs,
      callTimeoutMs: timeoutMs,
      changeTimeoutMs: 2 * timeoutMs,
    };
    return [name, (path) => run(createDocker(path, timeouts))];
  }),
];

describe("a call that times out closes its connection", () => {
  test.each([
    ["before the headers", ""],
    ["in the body", "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n["],
    ["in the body of an error", "HTTP/1.1 500 Error\r\nContent-Length: 100\r\n\r\n{"],
  ])("if the engine hangs %s", async (_, start) => {
    const engines = await Promise.all(CALLS.map(() => startEngine(start)));
    const leaking = () => CALLS.filter((_, n) => engines[n]?.hanging.size).map(([name]) => name);
    await Promise.all(
      CALLS.map(async ([, run], n) => {
        // On a busy machine, a call can time out before its request is sent.
        while (engines[n]?.requestCount === 0) await run(engines[n].socketPath).catch(ignore);
      }),
    );
    const endMs = performance.now() + 10_000;
    await waitFor(
      "the connections to close",
      () => leaking().length === 0 || performance.now() > endMs,
    );
    expect(leaking()).toEqual([]);
  });
});

test("retries of a slow change share one request, and get its result", async () => {
  const engine = await startEngine("");
  const docker = createDocker(engine.socketPath, { callTimeoutMs: timeoutMs });
  const create = () => docker.createContainer("c", { Image: "app" } as ContainerBody);
  const first = create().catch((error: unknown) => error);
  await waitFor("the request", () => engine.hanging.size === 1);
  expect(String(await first)).toContain('"create container" timed out');
  await expect(create()).rejects.toThrow("timed out");
  const last = create();
  for (const socket of engine.hanging)
    socket.end('HTTP/1.1 201 Created\r\nContent-Length: 11\r\n\r\n{"Id":"c1"}');
  expect(await last).toBe("c1");
  expect(engine.requestCount).toBe(1);
});
