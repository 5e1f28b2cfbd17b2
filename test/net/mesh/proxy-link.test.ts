import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import type { MeshTable } from "../../../net/endpoints/table.ts";
import { createProxyLink, type ProxyLink, routedServices } from "../../../net/mesh/proxy-link.ts";
import { createReachWatch } from "../../../net/mesh/proxy-reach.ts";
import { planRoutes } from "../../../net/proxy/model.ts";
import { LAB_TASKS, labEndpoint, labService, labTable } from "./lab-state.ts";

const INGRESS = {
  httpPort: 8_080,
  httpsPort: 8_443,
  reloadGraceMs: 1_000,
  oldWorkersMax: 1,
  hasAccessLog: true,
};

let dir = "";
let table: MeshTable;
let link: ProxyLink;

function route(name: string, more: Partial<ServiceEntry> = {}): void {
  const routes = [
    { host: `${name}.test`, path: "/", port: 80, protocol: "http", tls: "off" } as const,
  ];
  table.services.set(`service/service-${name}`, { ...labService(name), routes, ...more });
}

function update(isEnabled: boolean): Promise<void> {
  const { ingress: _, ...settings } = table.settings ?? expect.unreachable();
  table.settings = isEnabled ? { ...settings, ingress: INGRESS } : settings;
  link.prepare()();
  return link.settled();
}

const addresses = () => routedServices(table).map((service) => service.addresses);

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-link-"));
  mkdirSync(join(dir, "run"));
  writeFileSync(join(dir, "run/started"), "");
  table = labTable(1);
  link = createProxyLink(table, dir, () => undefined);
});
afterEach(async () => {
  await link.stop();
  rmSync(dir, { recursive: true, force: true });
});

test("the proxy gets the ready tasks, on a network that is not internal", () => {
  route("web");
  route("mixed");
  for (const task of LAB_TASKS.filter(({ name }) => name === "web2")) {
    table.endpoints.set("endpoint/task-web2", labEndpoint(task, false));
  }
  expect(addresses()).toEqual([["10.101.0.21", "10.101.0.23"], ["10.105.0.13"]]);
});

test.each([
  ["skips the tasks without its port", { "80/http": ["web1"] }, ["10.101.0.22", "10.101.0.23"]],
  [
    "prefers its own list to that of its port",
    { "80/http": ["web1"], "other.test web.test": ["web1", "web2"] },
    ["10.101.0.23"],
  ],
  ["ignores the list of another route", { "other.test": ["web1"] }, undefined],
  ["keeps those that lack another", { "81/http": ["web1"] }, undefined],
  ["keeps all if none is known to have it", { "80/http": ["web1", "web2", "web3"] }, undefined],
])("a route %s", (_name, byName, expected) => {
  const addressOf = (name: string) =>
    table.endpoints.get(`endpoint/task-${name}`)?.addresses[0]?.address ?? expect.unreachable();
  const entries = Object.entries(byName).map(([key, names]) => [key, names.map(addressOf)]);
  route("web", { skipped: Object.fromEntries(entries) });
  const [planned] = planRoutes(routedServices(table)).routes;
  expect(planned?.addresses).toEqual(expected ?? ["10.101.0.21", "10.101.0.22", "10.101.0.23"]);
});

test("a service that has lost its routes is remembered for as long as it has tasks", async () => {
  route("web");
  await update(true);
  expect(link.formerlyRoutedIds()).toEqual([]);
  table.services.delete("service/service-web");
  expect([link.formerlyRoutedIds(), link.formerlyRoutedIds()].flat()).toEqual([
    "service-web",
    "service-web",
  ]);
  table.endpoints.clear();
  expect(link.formerlyRoutedIds()).toEqual([]);
});

test.each([
  ["no task answers", [], false, true],
  ["only the reports are blocked", [], true, false],
  ["a node with a task still reports", ["task-web2"], false, false],
])(
  "the health URL of a node with silent peers, if %s",
  async (_name, heard, isAnswered, isStranded) => {
    route("web");
    await update(true);
    table.endpoints.delete("endpoint/task-web1");
    const { promise, resolve } = Promise.withResolvers<boolean>();
    const watch = createReachWatch(table, resolve, { probe: async () => isAnswered });
    for (const { nodeId } of table.endpoints.values()) watch.heard(nodeId, true);
    for (const id of heard) watch.heard(table.endpoints.get(`endpoint/${id}`)?.nodeId ?? "", false);
    expect(await promise.finally(watch.stop)).toBe(isStranded);
  },
);

test.each([
  ["all are silent", 2, 0, false, true, 2],
  ["all are silent, and only one had the others", 2, 0, false, false, 1],
  ["only the reports are blocked", 2, 0, true, false, 2],
  ["another still reports", 2, 1, false, false, 2],
  ["it has only one", 1, 0, false, false, 2],
])(
  "the health URL of a node with the tasks of only some routes, if of its peers %s",
  async (_name, silent, answering, isAnswered, isStranded, nodeCount) => {
    for (const name of ["web", "solo"]) route(name);
    const second = { name: "solo2", service: "solo", node: 2, legs: { netC: "10.103.0.32" } };
    if (nodeCount > 1) table.endpoints.set("endpoint/task-solo2", labEndpoint(second, true));
    await update(true);
    const { promise, resolve } = Promise.withResolvers<boolean>();
    const watch = createReachWatch(table, resolve, { probe: async () => isAnswered });
    for (let at = 0; at < silent + answering; at += 1) watch.heard(`peer${at}`, at < silent);
    expect(await promise.finally(watch.stop)).toBe(isStranded);
  },
);

test("a lone node fails its health URL if the only task with a route is out of reach", async () => {
  route("solo");
  await update(true);
  const { promise, resolve } = Promise.withResolvers<boolean>();
  const watch = createReachWatch(table, resolve, { probe: async () => false });
  for (const peer of ["a", "b"]) watch.heard(peer, true);
  expect(await promise.finally(watch.stop)).toBe(true);
});

test("after a boot, a node counts as cut off until it hears from a manager", async () => {
  route("web");
  await update(true);
  expect(existsSync(join(dir, "stranded"))).toBe(true);
  link.reach.reset();
  await link.settled();
  expect(existsSync(join(dir, "stranded"))).toBe(false);
});

test("a replaced task gets no requests, although its node reports it as ready", () => {
  route("web");
  const task = LAB_TASKS.find(({ name }) => name === "web2") ?? expect.unreachable();
  table.endpoints.set("endpoint/task-web2", { ...labEndpoint(task, true), isOutOfSlot: true });
  expect(addresses()).toEqual([["10.101.0.21", "10.101.0.23"]]);
});

test("a service that prefers local tasks uses others only if the node has none", () => {
  for (const name of ["web", "solo"]) route(name, { balancing: { isLocalFirst: true } });
  expect(addresses()).toEqual([["10.101.0.21"], ["10.103.0.33"]]);
});

test("an update is settled once the files have it, and disabling or leaving removes them", async () => {
  route("web");
  await update(true);
  expect(readFileSync(join(dir, "config/haproxy.cfg"), "utf8")).toContain("10.101.0.22:80");
  expect((await link.status()).problem).toContain("port 8080 is published by service web");

  // A new agent must not mistake a table without settings for disabled ingress.
  await link.stop();
  link = createProxyLink({ ...table, settings: undefined }, dir, () => undefined);
  link.prepare()();
  await link.settled();
  expect(readdirSync(join(dir, "config"))).toContain("haproxy.cfg");

  link = createProxyLink(table, dir, () => undefined);
  await update(false);
  expect(readdirSync(join(dir, "config"))).toEqual([]);
  expect(await link.metrics()).toBeUndefined();
  await link.wipe();
  expect(existsSync(dir)).toBe(false);
});

test("a proxy that hangs delays an acknowledgement only for a bounded time", async () => {
  const hung = new Set<{ destroy(): void }>();
  const server = createServer({ allowHalfOpen: true }, (socket) => hung.add(socket));
  server.listen(join(dir, "run/worker.sock"));
  await update(true);
  expect(hung.size).toBe(1);
  expect(existsSync(join(dir, "config"))).toBe(false);
  server.close();
  for (const socket of hung) socket.destroy();
});
