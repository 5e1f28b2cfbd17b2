import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { Endpoint } from "../../../../../agent/features/images/site-cache/endpoints.ts";
import { createRegistry } from "../../../../../agent/features/images/site-cache/registry.ts";
import { makeCluster, makeNode } from "../../../../net/rpc/identities.ts";
import { type MockRegistry, startRegistry } from "./mock-registry.ts";

let mock: MockRegistry;
beforeEach(async () => {
  mock = await startRegistry();
});
afterEach(() => mock.stop());

const endpoint = (url = `http://${mock.host}`, isMirror = false): Endpoint => ({
  url: new URL(url),
  tls: { ca: [], rejectUnauthorized: true },
  isMirror,
  proxyFor: () => undefined,
});
const auth = (fields: Record<string, string>) =>
  Buffer.from(JSON.stringify(fields)).toString("base64url");
const USER = { username: "ann", password: "p:w" };
const BASIC = `Basic ${Buffer.from("ann:p:w").toString("base64")}`;
const open = (fields?: Record<string, string>, endpoints = [endpoint()]) =>
  createRegistry({ repository: "app", ...(fields ? { auth: auth(fields) } : {}) }, endpoints, 200);

async function bytesOf(chunks: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const all: Uint8Array[] = [];
  for await (const chunk of chunks) all.push(chunk);
  return Buffer.concat(all);
}

test("an anonymous registry serves manifests and layer ranges", async () => {
  const registry = open();
  expect((await registry.manifest("latest")).digest).toBe(mock.digest);
  const [layer] = mock.layers;
  const { from, chunks } = await registry.layer(layer?.digest ?? "", 2_999_990);
  expect(from).toBe(2_999_990);
  expect((await bytesOf(chunks)).length).toBe(10);
});

test("credentials are sent only after a challenge, in the requested scheme", async () => {
  mock.answer = (_path, authorization) =>
    authorization === BASIC
      ? undefined
      : { status: 401, headers: { "WWW-Authenticate": 'Basic realm="lab"' } };
  await open(USER).manifest("1");
  expect(mock.asked).toEqual(["GET /v2/app/manifests/1", `GET /v2/app/manifests/1 ${BASIC}`]);
  await expect(open().manifest("1")).rejects.toThrow("requires credentials");
  await expect(open({ ...USER, password: "x" }).manifest("1")).rejects.toThrow(
    "responded with status 401",
  );
});

test.each([
  [USER, `GET /token?service=s&scope=repository%3Aapp%3Apull ${BASIC}`],
  [{ identitytoken: "refresh" }, "POST /token"],
  [undefined, "GET /token?service=s&scope=repository%3Aapp%3Apull"],
])(
  "a token is fetched from the registry's token service with credentials %p",
  async (given, asked) => {
    mock.answer = (path, authorization) => {
      if (path.startsWith("/token")) return { status: 200, body: '{"token":"t"}' };
      if (authorization === "Bearer t") return undefined;
      const challenge = `Bearer realm="http://${mock.host}/token",service="s",scope="repository:app:pull"`;
      return { status: 401, headers: { "WWW-Authenticate": challenge } };
    };
    const registry = open(given);
    await registry.manifest("1");
    await registry.manifest("1");
    expect(mock.asked).toEqual([
      "GET /v2/app/manifests/1",
      asked,
      "GET /v2/app/manifests/1 Bearer t",
      "GET /v2/app/manifests/1 Bearer t",
    ]);
  },
);

test("credentials do not follow a redirect to another host", async () => {
  const other = await startRegistry();
  mock.answer = (path, authorization) => {
    if (!authorization) return { status: 401, headers: { "WWW-Authenticate": "Basic" } };
    return { status: 307, headers: { Location: `http://${other.host}${path}` } };
  };
  await open(USER).manifest("1");
  expect(other.asked).toEqual(["GET /v2/app/manifests/1"]);
  other.stop();
});

test("a redirect loop and invalid manifests are rejected", async () => {
  mock.answer = (path) => ({ status: 302, headers: { Location: path } });
  await expect(open().manifest("1")).rejects.toThrow("redirected too many times");
  mock.answer = () => ({ status: 200, headers: { "Content-Type": "text/html" }, body: "Welcome" });
  await expect(open().manifest("1")).rejects.toThrow('unsupported manifest type "text/html"');
  mock.answer = () => undefined;
  await expect(open().manifest(`sha256:${"0".repeat(64)}`)).rejects.toThrow(
    "does not match digest sha256:000",
  );
});

test("a mirror is tried first, without credentials, and the registry is the fallback", async () => {
  const mirror = await startRegistry();
  mirror.answer = () => ({ status: 401, headers: { "WWW-Authenticate": "Basic" } });
  const registry = open(USER, [endpoint(`http://${mirror.host}`, true), endpoint()]);
  await registry.manifest("1");
  expect(mirror.asked).toEqual(["GET /v2/app/manifests/1"]);
  expect(mock.asked).toEqual(["GET /v2/app/manifests/1"]);
  mirror.stop();
});

test.each(["/cache/hub", "/cache/hub/", "/cache/hub/v2/"])(
  "a mirror keeps its path prefix %s",
  async (prefix) => {
    const registry = open(undefined, [endpoint(`http://${mock.host}${prefix}`, true)]);
    const digest = mock.layers[1]?.digest ?? "";
    await registry.manifest("1");
    await bytesOf((await registry.layer(digest, 0)).chunks);
    expect(mock.asked).toEqual([
      "GET /cache/hub/v2/app/manifests/1",
      `GET /cache/hub/v2/app/blobs/${digest}`,
    ]);
  },
);

test.each([
  [{ "Retry-After": "600" }, 600_000],
  [
    { "Retry-After": "Mon, 01 Jan 2001 00:02:00 GMT", Date: "Mon, 01 Jan 2001 00:00:00 GMT" },
    120_000,
  ],
  [{ "Retry-After": "-5" }, undefined],
  [{ "Retry-After": "soon" }, undefined],
  [{}, undefined],
])("status 429 with %j asks for a pause of %p ms", async (headers, retryAfterMs) => {
  mock.answer = () => ({ status: 429, headers, body: "slow\ndown\n" });
  const expected = { host: mock.host, retryAfterMs, text: "slow down" };
  await expect(open().manifest("1")).rejects.toMatchObject(expected);
});

test("a rate-limited mirror falls back to the registry, and is reported if that fails", async () => {
  const mirror = await startRegistry();
  const endpoints = [endpoint(`http://${mirror.host}`, true), endpoint()];
  const registry = open(undefined, endpoints);
  expect(await registry.digestOf("1")).toBe(mirror.digest);
  mirror.answer = () => ({ status: 429 });
  await registry.manifest("1");
  expect(mock.asked).toEqual(["GET /v2/app/manifests/1"]);
  mock.answer = () => ({ status: 502 });
  await expect(open(undefined, endpoints).manifest("1")).rejects.toMatchObject({
    host: mirror.host,
  });
  mirror.stop();
});

test("a HEAD request that is rejected or returns no digest resolves nothing", async () => {
  for (const status of [200, 405]) {
    mock.answer = () => ({ status });
    expect(await open().digestOf("1")).toBeUndefined();
  }
});

test("temporary errors are distinguished from permanent errors", async () => {
  for (const [status, code] of [
    [503, "unavailable"],
    [408, "unavailable"],
    [404, "failed-precondition"],
  ] as const) {
    mock.answer = () => ({ status, body: "why" });
    await expect(open().manifest("1")).rejects.toMatchObject({
      code,
      message: `${mock.host} responded with status ${status}: why`,
    });
  }
});

test("a stalled layer download fails", async () => {
  mock.breakAfter = 1_000;
  const { chunks } = await open().layer(mock.layers[0]?.digest ?? "", 0);
  await expect(bytesOf(chunks)).rejects.toMatchObject({ code: "unavailable" });
});

test("redirects to local files and invalid URLs are rejected", async () => {
  const path = join(mkdtempSync(join(tmpdir(), "registry-")), "secret");
  writeFileSync(path, "secret");
  const { digest = "" } = mock.layers[0] ?? {};
  mock.answer = () => ({ status: 307, headers: { Location: `file://${path}` } });
  await expect(open().layer(digest, 0)).rejects.toThrow('unsupported scheme "file:"');
  const challenge = `Bearer realm="file://${path}"`;
  mock.answer = () => ({ status: 401, headers: { "WWW-Authenticate": challenge } });
  await expect(open().layer(digest, 0)).rejects.toThrow('unsupported scheme "file:"');
  mock.answer = () => ({ status: 307, headers: { Location: "http://[" } });
  await expect(open().layer(digest, 0)).rejects.toThrow("redirected to an invalid URL");
  rmSync(dirname(path), { recursive: true });
});

test("only the start of an endless error response is read", async () => {
  let isClosed = false;
  const endless = createServer((_request, response) => {
    response.writeHead(500).write("why ".repeat(100));
    response.on("close", () => {
      isClosed = true;
    });
  });
  await new Promise<void>((resolve) => endless.listen(0, "127.0.0.1", resolve));
  const { port } = endless.address() as AddressInfo;
  const registry = open(undefined, [endpoint(`http://127.0.0.1:${port}`)]);
  await expect(registry.manifest("1")).rejects.toThrow("responded with status 500: why why");
  while (!isClosed) await Bun.sleep(5);
  endless.close();
});

test("a registry that responds over TLS, even with an error, is never contacted over plain HTTP", async () => {
  const { certificatePem: cert, keyPem: key } = await makeNode(
    await makeCluster("r"),
    "worker",
    "r",
  );
  const secure = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    tls: { cert, key },
    fetch: () => new Response("busy", { status: 503 }),
  });
  const trusting = endpoint(`https://127.0.0.1:${secure.port}`);
  trusting.tls.rejectUnauthorized = false;
  await expect(open(USER, [trusting, endpoint()]).manifest("1")).rejects.toThrow(
    "responded with status 503: busy",
  );
  expect(mock.asked).toEqual([]);
  await secure.stop(true);
});

test("a missing loopback registry fails at once", async () => {
  mock.stop();
  await expect(open().manifest("1")).rejects.toMatchObject({ code: "failed-precondition" });
});
