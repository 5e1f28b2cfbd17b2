/**
 * The ingress proxy under traffic: no request is lost while routes, tasks, certificates and agents change. The tests
 * build on each other. With --full there is a third host, and the last host runs Debian's newest HAProxy.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { appendFileSync, copyFileSync } from "node:fs";
import { join } from "node:path";
import { PROXY_DIR } from "../../../core/objects/ingress.ts";
import { LONG_HANG_MS } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { type Pebble, startPebble } from "../../../scripts/lab/pebble.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { setServiceLabels } from "../../../scripts/lab/service-labels.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";
import { type Load, startLoad } from "../support/traffic/start-load.ts";

const WEB = "web.example.test";
const SOCKET = "socket.example.test";
const RPC = "rpc.example.test";
const PROXY_LOAD = join(import.meta.dir, "../support/traffic/proxy-load.ts");

let lab: Lab;
let pebble: Pebble;
let requests: Load;
let webSockets: Load;
const loads: Load[] = [];

const words = (line: string) => line.split(" ");
const shoal = (line: string) =>
  lab.host(1).run(["shoal", ...words(line)], { timeoutMs: LONG_HANG_MS });
const curl = (host: Host, url: string, ...flags: string[]) =>
  lab.client.curl(url, "--cacert", pebble.rootPath, "--connect-to", `::${host.address}:`, ...flags);
const everywhere = (what: string, check: (host: Host) => Promise<unknown>) =>
  Promise.all(lab.hosts.map((host) => waitFor(`${what} on ${host.name}`, () => check(host))));
const metricsOf = async (host: Host) =>
  (await fetch("http://shoal/shoal/v1/metrics", { unix: host.agentSocket() })).text();
const oldWorkersOf = async (host: Host) =>
  Number(/^shoal_ingress_old_workers (\d+)/m.exec(await metricsOf(host))?.[1]);
const proxyOf = (host: Host) => host.engine(...words("ps -q --filter name=shoal-ingress"));
const serialOf = async (host: Host) =>
  /^Serial Number:(.*)$/m.exec(await curl(host, `https://${WEB}/`, "-w", "%{certs}"))?.[1];

function startTraffic(kinds: string, hostname: string, hosts = lab.hosts): Load {
  const command = [process.execPath, PROXY_LOAD, kinds, hostname, pebble.rootPath];
  const load = startLoad(lab.client.enter(command), {
    targets: hosts.map(({ address }) => ({ host: address, port: 443 })),
    users: kinds === "websocket" ? 1 : 2,
    requestsMin: 8,
    requestsMax: 1_000_000,
    pauseMs: IS_FULL ? 10 : 40,
  });
  loads.push(load);
  return load;
}

/** Waits for more exchanges, and returns all distinct responses so far. */
async function expectNoLoss(load: Load): Promise<string[]> {
  const before = (await load.soFar()).requestCount;
  await waitFor("more traffic", async () => (await load.soFar()).requestCount > before + 20);
  const { failures, answers } = await load.soFar();
  expect(failures).toEqual([]);
  return Object.keys(answers).sort();
}

async function createService(name: string, script: string, flags: string): Promise<void> {
  const create = `service create -d --no-resolve-image --name ${name} ${flags}`;
  await lab
    .host(1)
    .docker(...words(create), ...bunMounts(), "lab:latest", "bun", `/traffic/${script}`);
}

describeLab("ingress proxy", { hosts: IS_FULL ? 3 : 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await Promise.all([
      formSwarm(lab, ...lab.hosts.slice(1).map(() => "worker" as const)),
      loadProxyImage(lab.hosts.slice(0, 2)),
      IS_FULL && loadProxyImage(lab.hosts.slice(2), "newest"),
    ]);
    pebble = await startPebble(lab);
    const acme = `--acme-email ops@example.test --acme-directory ${pebble.directoryUrl} --acme-ca ${pebble.directoryCaPath}`;
    await shoal(`ingress enable --image ${PROXY_IMAGE} --max-old-workers 2 ${acme}`);
    await lab.host(1).docker(...words("network create -d overlay front"));
    await lab.host(1).docker(...words("network create -d overlay --internal private"));
    await createService(
      "web",
      "server.ts",
      `--replicas ${IS_FULL ? 4 : 2} --network front -e VERSION=1 --update-monitor 1s -l shoal.ingress.host=${WEB}`,
    );
    // The other hosts have no task on this service's networks, and it has no virtual IP.
    await createService(
      "stream",
      "stream-server.ts",
      `--network private --endpoint-mode dnsrr --constraint node.hostname==h1 -l shoal.ingress.host=${SOCKET} -l shoal.ingress.rpc.host=${RPC} -l shoal.ingress.rpc.port=81 -l shoal.ingress.rpc.protocol=h2c`,
    );
    for (const name of [WEB, SOCKET, RPC])
      await everywhere(name, (host) => curl(host, `https://${name}/`, "-X", "POST"));
    await waitFor("all tasks", async () =>
      /^(\d)\/\1$/.test(
        await lab.host(1).docker(...words("service ls -f name=web --format {{.Replicas}}")),
      ),
    );
    requests = startTraffic("keep-alive,http2", WEB);
    webSockets = startTraffic("websocket", SOCKET);
    await Promise.all([requests, webSockets].map(expectNoLoss));
  });
  afterAll(async () => {
    for (const load of loads) load.kill();
    await pebble?.stop();
  });

  test("gRPC streams keep their trailers", async () => {
    const { failures, answers } = await startTraffic("grpc", RPC).stop();
    expect([failures, Object.keys(answers)]).toEqual([[], ["grpc echo grpc-status=0"]]);
  });

  test("a rolling update loses no request", async () => {
    await lab
      .host(1)
      .docker(...words("service update -q --no-resolve-image --env-add VERSION=2 web"));
    const versions = (await expectNoLoss(requests)).map((answer) =>
      words(answer).slice(0, 2).join(" "),
    );
    expect([...new Set(versions)]).toEqual(["http2 1", "http2 2", "keep-alive 1", "keep-alive 2"]);
  });

  test("100 route changes lose no request and no WebSocket", async () => {
    for (let change = 1; change <= 100; change++) {
      await setServiceLabels(lab.host(1), "web", {
        "shoal.ingress.extra.host": `extra${change}.example.test`,
        "shoal.ingress.extra.tls": "off",
      });
      if (!IS_FULL && change % 10 !== 0) continue;
      await everywhere("the route", (host) => curl(host, `http://extra${change}.example.test/`));
    }
    await Promise.all([requests, webSockets].map(expectNoLoss));
  });

  test("a service that loses all its routes keeps its WebSockets, also on nodes without its tasks", async () => {
    const update = (flags: string) =>
      lab.host(1).docker(...words(`service update -d --no-resolve-image ${flags} stream`));
    const fields = { host: SOCKET, "rpc.host": RPC, "rpc.port": 81, "rpc.protocol": "h2c" };
    const labels = Object.entries(fields);
    await update(labels.map(([name]) => `--label-rm shoal.ingress.${name}`).join(" "));
    await everywhere("the end of the route", async (host) =>
      (
        await lab.client.run(words(`curl -s -m 9 -HHost:${SOCKET} http://${host.address}/`))
      ).startsWith("No route"),
    );
    await expectNoLoss(webSockets);
    await update(labels.map(([name, it]) => `--label-add shoal.ingress.${name}=${it}`).join(" "));
    await everywhere(SOCKET, (host) => curl(host, `https://${SOCKET}/`, "-X", "POST"));
  });

  test("a certificate renewal loses no request", async () => {
    const before = await serialOf(lab.host(1));
    expect(before).toBeString();
    await shoal(`ingress cert renew ${WEB}`);
    await everywhere("the new certificate", async (host) => (await serialOf(host)) !== before);
    await Promise.all([requests, webSockets].map(expectNoLoss));
  });

  test("an agent upgrade loses no request, and nothing so far has reloaded a proxy", async () => {
    const containers = await Promise.all(lab.hosts.map(proxyOf));
    const next = join(lab.dir, "shoal-next");
    copyFileSync(DEFAULT_BINARY, next);
    appendFileSync(next, "\n");
    await shoal(`upgrade --to ${next}${IS_FULL ? "" : " --only h2"}`);
    await Promise.all([requests, webSockets].map(expectNoLoss));
    expect(await Promise.all(lab.hosts.map(proxyOf))).toEqual(containers);
    // The WebSockets would keep a replaced worker alive.
    for (const host of lab.hosts) expect(await oldWorkersOf(host)).toBe(0);
  });

  test("reloads lose no request, keep WebSockets, and wait at the limit of old workers", async () => {
    await shoal("ingress enable --reload-grace 30m");
    await everywhere("a reload", async (host) => (await oldWorkersOf(host)) === 1);
    const later = startTraffic("websocket", SOCKET);
    await expectNoLoss(later);
    await shoal("ingress enable --reload-grace 20m");
    await everywhere("a reload", async (host) => (await oldWorkersOf(host)) === 2);
    await shoal("ingress enable --reload-grace 3s");
    await waitFor("the notice", async () =>
      (await shoal("ingress ls")).includes("a reload is waiting"),
    );
    await Promise.all([requests, webSockets, later].map(expectNoLoss));
    for (const host of lab.hosts) expect(await oldWorkersOf(host)).toBe(2);
    for (const load of [webSockets, later]) load.kill();
    await everywhere(
      "the end of all old workers",
      async (host) => (await oldWorkersOf(host)) === 0,
    );
    await expectNoLoss(requests);
  });

  fullTest("a WebSocket ends after the grace period", async () => {
    await waitFor("the reload", async () => !(await shoal("ingress ls")).includes("is waiting"));
    const last = startTraffic("websocket", SOCKET);
    await expectNoLoss(last);
    const startMs = performance.now();
    await shoal("ingress enable --reload-grace 1h");
    await waitFor("the close", async () => (await last.soFar()).failureCount > 0);
    expect(performance.now() - startMs).toBeGreaterThan(3_000);
    last.kill();
    await expectNoLoss(requests);
  });

  test("the access log has the client's address, and the metrics count each route", async () => {
    const logs = await lab.host(1).docker(...words("service logs --tail 20 shoal-ingress"));
    expect(logs).toContain(
      `client=${lab.client.address} host=${WEB} method=POST path="/" status=200`,
    );
    const series = `shoal_ingress_responses_total{service="web",host="${WEB}",path="/"`;
    const metrics = await metricsOf(lab.host(2));
    expect(Number(metrics.split(`${series},code="2xx"} `)[1]?.split("\n")[0])).toBeGreaterThan(0);
    expect(metrics).toContain(`${series},code="5xx"} 0\n`);
    const users = await lab.host(2).engine("top", await proxyOf(lab.host(2)), "-o", "pid,uid");
    expect(users).toMatch(/\s99$/m);
  });

  test("the proxies keep serving without a manager and without agents", async () => {
    await lab.host(1).killAgent("SIGKILL");
    await lab.host(2).killAgent("SIGKILL");
    await expectNoLoss(requests);
    await lab.host(2).startAgent();
    await waitFor("the agent", async () => (await metricsOf(lab.host(2))).includes("proxy_up 1"));
    await expectNoLoss(requests);
    expect((await requests.stop()).failures).toEqual([]);
  });

  fullTest("a host that reboots without a manager serves HTTPS again", async () => {
    const host = lab.host(2);
    await host.powerOff();
    await host.powerOn();
    await host.startDockerd();
    await host.startAgent();
    await waitFor("HTTPS", () => curl(host, `https://${WEB}/`));
  });

  test("disabling ingress removes the configuration and the private keys", async () => {
    await lab.host(1).startAgent();
    await waitFor("the manager", () => shoal("ingress ls"));
    await shoal("ingress disable --yes");
    await everywhere(
      "the removal",
      async (host) => (await host.run(["ls", `${PROXY_DIR}/config`])) === "",
    );
    await everywhere("the stop", async (host) => (await proxyOf(host)) === "");
    await lab.host(2).docker("swarm", "leave");
    expect((await lab.host(2).tryRun(["ls", PROXY_DIR])).code).not.toBe(0);
  });
});
