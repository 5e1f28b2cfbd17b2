import { afterEach, beforeAll, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  createSiteImages,
  type SiteImages,
} from "../../../../../agent/features/images/site-cache/site-images.ts";
import type { SiteHost } from "../../../../../agent/features/images/site-cache/site-peers.ts";
import type { TlsIdentity } from "../../../../../net/pki/identity.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { makeCluster, makeNode } from "../../../../net/rpc/identities.ts";
import { type MockEngine, startEngine } from "./mock-engine.ts";
import { type MockRegistry, startRegistry } from "./mock-registry.ts";

const HOSTS = ["a", "b", "c"].map((nodeId, n) => ({ nodeId, meshAddress: `127.0.78.${n + 1}` }));
const tls = new Map<string, TlsIdentity>();
beforeAll(async () => {
  const cluster = await makeCluster("site");
  for (const { nodeId } of HOSTS) tls.set(nodeId, await makeNode(cluster, "worker", nodeId));
});

type Started = { images: SiteImages; engine: MockEngine; dir: string; logged: string[] };
let dir: string;
let registry: MockRegistry;
let port: number;
let started: Started[] = [];
/** Many small, distinct layers, so that every host downloads some. */
const LAYERS = Array.from({ length: 12 }, (_, n) => new Uint8Array(100_000 + n).fill(n));
const BYTES = LAYERS.reduce((sum, { length }) => sum + length, 0);

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "site-images-"));
  registry = await startRegistry(LAYERS);
  const free = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data: () => undefined } });
  ({ port } = free);
  free.stop(true);
});
afterEach(async () => {
  for (const { images, engine } of started) {
    await images.end();
    engine.stop();
  }
  started = [];
  registry.stop();
  rmSync(dir, { recursive: true, force: true });
});

function start(self: SiteHost, site: readonly SiteHost[] = HOSTS, hostRetryTimeoutMs = 0): Started {
  const own = tls.get(self.nodeId);
  const engine = startEngine(join(dir, `${self.nodeId}.sock`));
  const logged: string[] = [];
  const log = (fields: object, text?: string) => {
    logged.push(`${text}: ${"err" in fields ? String(fields.err) : ""}`);
  };
  const ownDir = join(dir, self.nodeId);
  const images = createSiteImages({
    dir: ownDir,
    engineSocket: engine.socket,
    identity: () => own && { nodeId: self.nodeId, tls: own },
    random: seededRandom(self.nodeId.charCodeAt(0)),
    log: { info: log, warn: log, debug: log },
    port,
    hostRetryTimeoutMs,
  });
  images.site(
    self,
    site.filter((host) => host !== self),
  );
  const one = { images, engine, dir: ownDir, logged };
  started.push(one);
  return one;
}
const seed = ({ images }: Started, version = "1") =>
  images.seed({ reference: `${registry.host}/app:${version}` }, () => undefined);
const hasAll = ({ engine }: Started) =>
  registry.layers.every(({ digest }) => engine.layers.has(digest));

test("three hosts pull an image, and the registry sends each byte once", async () => {
  const hosts = HOSTS.map((host) => start(host));
  const seeds = await Promise.all(hosts.map((host) => seed(host)));
  expect(hosts.map(hasAll)).toEqual([true, true, true]);
  expect(registry.sentBytes).toBe(BYTES);
  for (const [n, { engine, dir: own }] of hosts.entries()) {
    expect([...engine.images]).toEqual([expect.stringContaining("127.0.0.1:")]);
    await seeds[n]?.release();
    expect([...engine.images]).toEqual([]);
    // No host downloaded all layers.
    expect(readdirSync(own).length).toBeLessThan(LAYERS.length);
  }
});

test("an unreachable host is skipped, and a host of another site is rejected", async () => {
  const [a, b] = HOSTS;
  if (!a || !b) throw new Error("There are hosts");
  const [first, stranger] = [start(a), start(b, [b])];
  await seed(first);
  expect(hasAll(first)).toBe(true);
  expect(registry.sentBytes).toBe(BYTES);
  expect(readdirSync(first.dir).length).toBe(LAYERS.length);
  expect(readdirSync(dir)).not.toContain(b.nodeId);
  expect(stranger.engine.pulled).toEqual([]);
});

test("a host whose agent restarts is waited for and resumes its download", async () => {
  const [a, b] = HOSTS;
  if (!a || !b) throw new Error("There are hosts");
  const first = start(a, [a, b], 60_000);
  const seeding = seed(first);
  while (first.engine.pulled.length === 0) await Bun.sleep(5);
  // Host a now waits at the first layer that host b must download.
  await Bun.sleep(200);
  start(b, [a, b]);
  await seeding;
  expect(hasAll(first)).toBe(true);
  expect(registry.sentBytes).toBe(BYTES);
  expect(readdirSync(join(dir, b.nodeId)).length).toBeGreaterThan(0);
});

test("a download resumes after an interrupted response and after an agent restart", async () => {
  const [a] = HOSTS;
  if (!a) throw new Error("There are hosts");
  registry.breakAfter = 60_000;
  const first = start(a, [a]);
  const fileOf = (digest = "") => join(first.dir, digest.replace("sha256:", ""));
  registry.isTaken = (digest, length) =>
    statSync(fileOf(digest), { throwIfNoEntry: false })?.size === length;
  await seed(first);
  expect(hasAll(first)).toBe(true);
  expect(registry.sentBytes).toBe(BYTES);
  // Leave one partial layer, and another that a power failure has corrupted.
  await first.images.end();
  first.engine.stop();
  started = [];
  const [half, broken] = registry.layers;
  writeFileSync(fileOf(half?.digest), half?.bytes.subarray(0, 50_000) ?? "");
  writeFileSync(fileOf(broken?.digest), new Uint8Array(broken?.bytes.length ?? 0));
  registry.sentBytes = 0;
  registry.breakAfter = undefined;
  const second = start(a, [a]);
  await seed(second);
  expect(registry.sentBytes).toBe(50_000 + (broken?.bytes.length ?? 0));
  expect(hasAll(second)).toBe(true);
});

test("after a registry error the pull is left to the engine, and the reason is logged", async () => {
  const [a] = HOSTS;
  if (!a) throw new Error("There are hosts");
  const host = start(a, [a]);
  registry.answer = () => ({ status: 403, body: "not for you" });
  await seed(host);
  registry.answer = (path) => (path.includes("/blobs/") ? { status: 404 } : undefined);
  await seed(host);
  await host.images.seed({ reference: "registry.test:99999/app" }, () => undefined);
  expect(host.logged).toEqual([
    `Site cache unavailable for this image; the engine pulls it directly from the registry instead of from nearby nodes: ${registry.host} responded with status 403: not for you`,
    "Pulling image through the site cache (image layers shared by nearby nodes): ",
    `Site cache unavailable for this image; the engine pulls it directly from the registry instead of from nearby nodes: ${registry.host} responded with status 404`,
    'Site cache unavailable for this image; the engine pulls it directly from the registry instead of from nearby nodes: Invalid registry address "registry.test:99999"',
  ]);
  expect([...host.engine.images]).toEqual([]);
});

test.each(["/manifests/", "/blobs/"])(
  "status 429 for %s pauses the requests of every host of the site",
  async (limited) => {
    const hosts = HOSTS.map((host) => start(host, HOSTS, 60_000));
    // A complete pull shows that the hosts listen.
    await Promise.all(hosts.map((host) => seed(host)));
    for (const { engine, dir: own } of hosts) {
      engine.layers.clear();
      rmSync(own, { recursive: true, force: true });
    }
    registry.asked = [];
    const response = { status: 429, headers: { "Retry-After": "600" } };
    registry.answer = (path) => (path.includes(limited) ? response : undefined);
    for (const host of [...hosts, ...hosts]) {
      expect((await seed(host)).rateLimit).toStartWith(`registry rate limit: ${registry.host}`);
    }
    expect(registry.asked.filter((request) => request.includes(limited))).toHaveLength(1);
    expect(registry.asked.at(-1)).toContain(limited);
  },
);

test("an image that the engine has is not pulled, and leftover loopback names are removed", async () => {
  const [a] = HOSTS;
  if (!a) throw new Error("There are hosts");
  const left = `127.0.0.1:4000/shoal-site/${"a".repeat(32)}@${registry.digest}`;
  const own = `${registry.host}/app@${registry.digest}`;
  const host = start(a, [a]);
  host.engine.images.add(own);
  await host.images.seed({ reference: own }, () => undefined);
  expect(host.engine.pulled).toEqual([]);
  expect(registry.asked).toEqual([`HEAD /v2/app/manifests/${registry.digest}`]);
  await host.images.end();
  host.engine.images.add(left);
  const { engine } = host;
  const again = createSiteImages({
    dir: host.dir,
    engineSocket: engine.socket,
    identity: () => undefined,
    random: seededRandom(1),
    log: { info: () => undefined, warn: () => undefined, debug: () => undefined },
    port,
  });
  while (engine.images.has(left)) await Bun.sleep(5);
  expect([...engine.images]).toEqual([own]);
  await again.end();
});
