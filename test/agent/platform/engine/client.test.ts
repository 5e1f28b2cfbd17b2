import { afterEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ENGINE_API_TESTED } from "../../../../agent/platform/engine/api-version.ts";
import { createEngine } from "../../../../agent/platform/engine/client.ts";
import { engineUnreachable } from "../../../../agent/platform/engine/errors.ts";
import {
  findNetworkNamespace,
  isUnknownToEngine,
  pingEngine,
} from "../../../../agent/platform/engine/probes.ts";
import { openEngineStream } from "../../../../agent/platform/engine/stream.ts";

const cleanups: (() => void)[] = [];
afterEach(() => {
  for (const cleanup of cleanups.splice(0)) cleanup();
});

/** Starts a mock engine that records the path of every request except pings. */
function startEngine(respond: (path: string) => Response | Promise<Response>, apiVersion = "1.41") {
  const dir = mkdtempSync(join(tmpdir(), "shoal-engine-"));
  const socketPath = join(dir, "s.sock");
  const paths: string[] = [];
  const server = Bun.serve({
    unix: socketPath,
    fetch: (request) => {
      const path = new URL(request.url).pathname;
      if (path === "/_ping") return new Response("OK", { headers: { "api-version": apiVersion } });
      paths.push(path);
      return respond(path);
    },
  });
  cleanups.push(() => {
    void server.stop(true);
    rmSync(dir, { recursive: true });
  });
  return { socketPath, paths, missingSocket: join(dir, "missing.sock") };
}

const empty = () => Response.json({});
const hang = () => new Promise<Response>(() => {});
const failureOf = (call: Promise<unknown>) => call.catch((error: unknown) => error);

describe("createEngine()", () => {
  test.each([
    ["1.41", "/info", "/v1.41/info"],
    ["1.99", "/info", `/v${ENGINE_API_TESTED}/info`],
    ["1.41", "/v1.30/info", "/v1.30/info"],
    ["1.41", "/version", "/version"],
  ])("with engine API %s, sends %s as %s", async (apiVersion, path, sent) => {
    const { socketPath, paths } = startEngine(empty, apiVersion);
    await createEngine(socketPath).getJson(path);
    expect(paths).toEqual([sent]);
  });

  test("does not follow redirects", async () => {
    const { socketPath } = startEngine(() => Response.redirect("/elsewhere", 301));
    expect((await createEngine(socketPath).request("/info")).status).toBe(301);
  });

  test("maps an error status to the code docker", async () => {
    const { socketPath } = startEngine(() => new Response("broken", { status: 500 }));
    expect(await failureOf(createEngine(socketPath).getJson("/info"))).toMatchObject({
      code: "docker",
      message: expect.stringContaining("broken"),
    });
  });

  test("maps a missing socket and a timeout to the code unavailable", async () => {
    const { socketPath, missingSocket } = startEngine(hang);
    const failures = await Promise.all([
      failureOf(createEngine(missingSocket).getJson("/info")),
      failureOf(createEngine(socketPath).getJson("/info", { timeoutMs: 20 })),
    ]);
    expect(failures).toMatchObject([
      { code: "unavailable", message: expect.stringContaining(missingSocket) },
      { code: "unavailable", message: expect.stringContaining(socketPath) },
    ]);
  });
});

test("openEngineStream() adds the API version, except to proxied requests", async () => {
  const { socketPath, paths } = startEngine(empty);
  const options = { socketPath, target: "/events", timeoutMs: 5_000 };
  (await openEngineStream(options)).close();
  (await openEngineStream({ ...options, isProxied: true })).close();
  expect(paths).toEqual(["/v1.41/events", "/events"]);
});

describe("probes", () => {
  const web = { kind: "containers", ref: "web" };

  test("report the engine's response", async () => {
    const { socketPath } = startEngine((path) =>
      path === "/containers/web/json"
        ? Response.json({ NetworkSettings: { SandboxKey: "/run/netns/1" } })
        : Response.json({ message: "No such container" }, { status: 404 }),
    );
    expect(await pingEngine(socketPath)).toBeUndefined();
    expect(await findNetworkNamespace(socketPath, "web")).toBe("/run/netns/1");
    expect(await findNetworkNamespace(socketPath, "db")).toBeUndefined();
    expect(await isUnknownToEngine(socketPath, web)).toBe(false);
    expect(await isUnknownToEngine(socketPath, { ...web, ref: "db" })).toBe(true);
  });

  test("do not reject when the engine is down", async () => {
    const { missingSocket } = startEngine(empty);
    expect(await pingEngine(missingSocket)).toMatchObject({ reason: "unreachable" });
    expect(await findNetworkNamespace(missingSocket, "web")).toBeUndefined();
    expect(await isUnknownToEngine(missingSocket, web)).toBe(false);
    const { message } = await fetch("http://engine/", { unix: missingSocket }).then(
      () => expect.unreachable(),
      (error: unknown) => engineUnreachable(missingSocket, error),
    );
    expect(message).toEndWith(": nothing is listening. Is dockerd running on this node?");
  });
});
