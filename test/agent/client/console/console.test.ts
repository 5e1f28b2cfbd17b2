/** Tests the console server's authentication and routes against an in-memory cluster. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { startTlsListener } from "../../../../agent/api/tls-listener.ts";
import { makeApiCertificates } from "../../../../agent/client/cli/cluster/credentials.ts";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import { resolveEndpoint } from "../../../../agent/client/endpoint.ts";
import { loadAssets } from "../../../../agent/client/console/bundle.ts";
import type { Update } from "../../../../agent/client/console/messages/cluster.ts";
import type { LogMessage } from "../../../../agent/client/console/messages/logs.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { type Console, startConsole } from "../../../../agent/client/console/serve.ts";
import { startFakeExec } from "./fake-exec.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "./fake-cluster.ts";

let cluster: FakeCluster;
let shown: Console;
let wall: Console;
beforeAll(async () => {
  cluster = startFakeCluster();
  await fillCluster(cluster);
  const api = createClusterApi({ type: "unix", path: cluster.socket });
  shown = await startConsole({ api, port: 0, isReadOnly: false });
  wall = await startConsole({ api, port: 0, isReadOnly: true });
});
afterAll(async () => {
  await shown.stop();
  await wall.stop();
  await cluster.stop();
});

type Entry = { base: string; cookie: string };
async function enter(to: Console): Promise<Entry> {
  const link = to.link();
  const answer = await fetch(link, { redirect: "manual" });
  expect(answer.status).toBe(303);
  const cookie = answer.headers.get("set-cookie") ?? "";
  expect(cookie).toMatch(/; HttpOnly; SameSite=Strict$/);
  return { base: link.replace(/\?.*/, ""), cookie: cookie.split(";", 1)[0] ?? "" };
}
const get = ({ base, cookie }: Entry, path = "", headers: Record<string, string> = {}) =>
  fetch(base + path, { headers: { cookie, ...headers } });
const post = ({ base, cookie }: Entry, body: unknown, headers: Record<string, string> = {}) =>
  fetch(`${base}do`, {
    method: "POST",
    body: JSON.stringify(body),
    headers: { cookie, ...headers },
  });

/** Opens a WebSocket as a page does. `next` skips messages until one matches. */
function listen<T>({ base, cookie }: Entry, path: string) {
  const headers = { cookie, origin: new URL(base).origin };
  const socket = new WebSocket(base.replace("http", "ws") + path, { headers });
  const messages: T[] = [];
  socket.addEventListener(
    "message",
    ({ data }) => void messages.push(JSON.parse(String(data)) as T),
  );
  const next = async (matches: (message: T) => boolean): Promise<T> => {
    await waitFor("a message", () => messages.some(matches));
    return messages.splice(0, messages.findIndex(matches) + 1).at(-1) as T;
  };
  return { next, close: () => socket.close() };
}

describe("authentication", () => {
  test("a link works once, and a newer link invalidates it", async () => {
    const old = shown.link();
    const link = shown.link();
    expect((await fetch(old)).status).toBe(403);
    expect((await fetch(link, { redirect: "manual" })).status).toBe(303);
    const again = await fetch(link, { redirect: "manual" });
    expect(again.status).toBe(403);
    expect(await again.text()).toContain("was already used");
  });

  test("requires both the cookie and the random path", async () => {
    const { base, cookie } = await enter(shown);
    expect((await fetch(base)).status).toBe(401);
    expect((await fetch(`${base}events`)).status).toBe(401);
    expect((await fetch(new URL("/", base), { headers: { cookie } })).status).toBe(404);
    expect((await fetch(base, { headers: { cookie: "shoal=0" } })).status).toBe(401);
  });

  test("rejects DNS rebinding and cross-origin requests", async () => {
    const entry = await enter(shown);
    expect((await get(entry)).status).toBe(200);
    const { port } = new URL(entry.base);
    for (const host of ["evil.example", `evil.example:${port}`, "127.0.0.1"]) {
      expect((await get(entry, "", { host })).status).toBe(403);
    }
    const action = { do: "scale", service: "web", replicas: 0 };
    for (const headers of [{}, { origin: "http://evil.example" }, { origin: "null" }]) {
      expect((await post(entry, action, headers)).status).toBe(403);
    }
    const upgrade = { upgrade: "websocket", connection: "Upgrade" };
    expect((await get(entry, "shell/x", upgrade)).status).toBe(403);
    expect((await get(entry, "events", { origin: "http://evil.example" })).status).toBe(403);
  });

  test("allows only same-origin scripts and forbids framing", async () => {
    const { headers } = await get(await enter(shown));
    const policy = headers.get("content-security-policy") ?? "";
    expect(policy).toContain("default-src 'none'; script-src 'self';");
    expect(policy).toContain("frame-ancestors 'none'");
    expect(headers.get("x-frame-options")).toBe("DENY");
    expect(headers.get("cache-control")).toBe("no-store");
  });

  test("--read-only rejects changes", async () => {
    const entry = await enter(wall);
    const { origin } = new URL(entry.base);
    const refused = await post(entry, { do: "undo", service: "web" }, { origin });
    expect(refused.status).toBe(403);
    expect(await refused.text()).toContain("--read-only");
    const upgrade = { upgrade: "websocket", connection: "Upgrade", origin };
    expect((await get(entry, "shell/x", upgrade)).status).toBe(403);
  });
});

describe("a page", () => {
  test("receives the full state and then changes", async () => {
    const entry = await enter(shown);
    const { next: updates, close } = listen<Update>(entry, "events");
    const first = await updates(({ nodes }) => Object.keys(nodes ?? {}).length > 0);
    expect(Object.keys(first.nodes ?? {})).toHaveLength(30);
    const id = cluster.ports.rows.serviceByName("web")?.id ?? "";
    expect(first.services?.[id]).toMatchObject({
      name: "web",
      running: 6,
      wanted: 6,
      stack: "shop",
    });

    const { origin } = new URL(entry.base);
    const scaled = await post(entry, { do: "scale", service: id, replicas: 9 }, { origin });
    expect(scaled.status).toBe(200);
    const next = await updates(({ services }) => services?.[id] !== undefined);
    expect(next.nodes).toBeUndefined();
    expect(next.services?.[id]).toMatchObject({ wanted: 9, canUndo: true });
    close();
  });

  test("gets logs as plain text", async () => {
    cluster.log.splice(0, 9, "\u001b[31mred\u001b[0m \u001b]0;title\u0007<b>x</b>", "two");
    const entry = await enter(shown);
    const log = listen<LogMessage>(entry, "log?kind=tasks&id=webtask1&tail=10");
    const message = await log.next(({ type }) => type === "lines");
    const lines = message.type === "lines" ? message.lines : [];
    log.close();
    expect(lines).toEqual([
      {
        at: "2026-12-23T12:00:00.000000000Z",
        task: "webtask1",
        isError: false,
        text: "red <b>x</b>",
      },
      { at: "2026-12-23T12:00:01.000000000Z", task: "webtask1", isError: false, text: "two" },
    ]);
  });

  test("gets a clear error for an invalid request", async () => {
    const entry = await enter(shown);
    const { origin } = new URL(entry.base);
    const ask = async (body: unknown) => (await post(entry, body, { origin })).text();
    expect(await ask({ do: "scale", service: "web", replicas: -1 })).toContain("replicas");
    expect(await ask({ do: "explode" })).toContain("Invalid request");
    expect(await ask({ do: "undo", service: "nothing" })).toContain("service nothing not found");
  });

  test("loads small bundles", async () => {
    const assets = await loadAssets();
    const sizeOf = (name: string) => assets.get(name)?.gzip.length ?? Number.POSITIVE_INFINITY;
    expect(sizeOf("main.js") + sizeOf("style.css")).toBeLessThan(100_000);
    expect([...assets.keys()].reduce((sum, name) => sum + sizeOf(name), 0)).toBeLessThan(400_000);
  });
});

test("over TLS, the console uses the Docker client certificate and streams in both directions", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-console-tls-"));
  const said = console.log;
  console.log = () => undefined;
  await makeApiCertificates(dir, { host: ["127.0.0.1"], client: "alice", days: "30" });
  await makeApiCertificates(dir, { client: "carol", days: "30", access: "run" });
  console.log = said;
  const exec = await startFakeExec(join(dir, "exec.sock"));
  const at = (name: string) => join(dir, name);
  const front = await startTlsListener({
    host: "127.0.0.1",
    port: 0,
    files: {
      tlscacert: at("ca.pem"),
      tlscert: at("server-127.0.0.1/cert.pem"),
      tlskey: at("server-127.0.0.1/key.pem"),
    },
    upstreams: { innerSocketPath: cluster.socket, engineSocket: at("exec.sock") },
  });
  const DOCKER_HOST = `tcp://127.0.0.1:${front.port}`;
  const apiOf = (name: string) =>
    createClusterApi(resolveEndpoint({}, { DOCKER_HOST, DOCKER_CERT_PATH: at(name) }).target);
  const api = apiOf("client-alice");
  expect(await api.json("/shoal/v1/picture")).toMatchObject({ nodes: expect.any(Array) });
  const stream = await api.hijack("/exec/x/start", { Tty: true });
  stream.write("echo $((6*7)); exit\n");
  let text = "";
  for await (const bytes of stream) text += String(bytes);
  expect(text).toEndWith("42\n");

  // The page shows only the buttons of the user's role, and the cluster rejects other actions.
  const limited = await startConsole({
    api: apiOf("client-carol"),
    port: 0,
    isReadOnly: false,
  });
  const entry = await enter(limited);
  expect(await (await get(entry)).text()).toContain("&quot;access&quot;:&quot;run&quot;");
  const { origin } = new URL(entry.base);
  const act = async (body: unknown) => (await post(entry, body, { origin })).text();
  expect(await act({ do: "restart", service: "web" })).toBe("{}");
  expect(await act({ do: "image", service: "web", image: "x:1" })).toContain("--role deployer");
  await limited.stop();
  await front.close();
  exec.server.close();
  rmSync(dir, { recursive: true });
});
