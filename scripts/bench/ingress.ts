/**
 * Measures the HTTP ingress: throughput compared with a hand-configured HAProxy and with Traefik, the time until a
 * route is live, and the idle agent's memory while ingress is disabled. agent/manual/benchmarks.md has the method.
 */
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createRootCa, issueApiCertificate } from "../../net/pki/issue.ts";
import { buildCommit } from "../build-commit.ts";
import { waitFor } from "../lab/command.ts";
import type { Lab } from "../lab/lab.ts";
import { loadProxyImage, PROXY_IMAGE } from "../lab/proxy-image.ts";
import { setServiceLabels } from "../lab/service-labels.ts";
import { checkoutBinary, createBenchLab } from "./checkout.ts";
import { choicesOf, countOf, parseFlags } from "./flags.ts";
import { makeCluster } from "./footprint.ts";
import { HOST, type Proxy, startPeers } from "./ingress-peers.ts";
import { median } from "./median.ts";
import { processorMs } from "./raft-cluster.ts";
import { type BenchRow, combine, costRow, inTurn, rateRow, type Report } from "./rows.ts";

/** The last commit without ingress. */
const BASE_COMMIT = "6ed0de0c";
const ROUTE_COUNT = 1_000;
const CHANGE_COUNT = 15;
/** A shared machine's speed drifts within seconds, so many short rounds compare better than a few long ones. */
const RUN_MS = 500;
const IDLE_MS = 30_000;
const QUICK_IDLE_MS = 5_000;
const MEMORY_SAMPLES = 15;

const words = (line: string) => line.split(" ");
const round = (value: number, digits = 0) => Number(value.toFixed(digits));

/** Flags: `--case NAME` runs one part, `--rounds N` sets the throughput rounds, and `--binary FILE` the memory peer. */
export async function measureIngress(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, { case: { type: "string" }, binary: { type: "string" } });
  const rounds = countOf("rounds", values.rounds, values.quick ? 2 : 41);
  const cases = choicesOf("case", values.case, ["throughput", "changes", "memory"]);
  if (cases.includes("throughput") || cases.includes("changes")) {
    const lab = await createBenchLab({ hosts: 1, agents: true });
    try {
      await startIngress(lab);
      if (cases.includes("throughput")) await measureThroughput(lab, rounds, report);
      if (cases.includes("changes")) for (const row of await measureChanges(lab)) report(row);
    } finally {
      await lab.down();
    }
  }
  if (cases.includes("memory")) {
    const peer = values.binary ?? (await buildCommit(BASE_COMMIT));
    for (const row of await measureMemory(peer, values.quick ? QUICK_IDLE_MS : IDLE_MS))
      report(row);
  }
}

/** The tasks are HAProxy too, because it answers with the least CPU time. */
async function createService(lab: Lab, name: string, host: string, replicas: number) {
  const config = `global\n nbthread 1\n maxconn 1000\nfrontend app\n mode http\n timeout client 1m\n bind :80\n http-request return status 200 content-type text/plain string ${"x".repeat(200)}\n`;
  await lab
    .host(1)
    .docker(
      ...words(`service create -q --no-resolve-image --name ${name} --replicas ${replicas}`),
      ...words(`--update-monitor 1s -l shoal.ingress.host=${host} -l shoal.ingress.tls=optional`),
      `--env=CONFIG=${config}`,
      ...words(`${PROXY_IMAGE} sh -c`),
      'echo "$CONFIG" > /tmp/cfg; exec haproxy -db -f /tmp/cfg',
    );
}

async function startIngress(lab: Lab): Promise<void> {
  const host = lab.host(1);
  await Promise.all([host.docker("swarm", "init"), loadProxyImage(lab.hosts, "newest")]);
  await host.run(words(`shoal ingress enable --image ${PROXY_IMAGE} --no-access-log`));
  const { certificatePem, keyPem } = await issueApiCertificate({
    ca: await createRootCa(),
    kind: "server",
    names: [HOST],
    lifetimeMs: 30 * 86_400_000,
    nowMs: Date.now(),
  });
  writeFileSync(join(lab.dir, "site.pem"), certificatePem + keyPem);
  await host.run(["shoal", "ingress", "cert", "add", join(lab.dir, "site.pem")]);
  await createService(lab, "app", HOST, 2);
}

type Sample = { perSecond: number; cpuUs: number };

/** @throws {Error} if any request fails. */
async function runLoad(lab: Lab, proxy: Proxy, isHttp2: boolean): Promise<Sample> {
  const [scheme, port] = isHttp2 ? ["https", proxy.httpsPort] : ["http", proxy.httpPort];
  const cpuMs = () => proxy.pids.reduce((sum, pid) => sum + processorMs(pid), 0);
  const beforeMs = cpuMs();
  const output = await lab.client.run([
    ...words(`h2load -D ${RUN_MS}ms ${isHttp2 ? "-c 8 -m 8" : "--h1 -c 64"}`),
    `--connect-to=${lab.host(1).address}:${port}`,
    `${scheme}://${HOST}/`,
  ]);
  const count = Number(/status codes: (\d+) 2xx, 0 3xx, 0 4xx, 0 5xx/.exec(output)?.[1]);
  if (!(count > 0) || !output.includes(" 0 failed, 0 errored")) {
    throw new Error(`Requests through ${proxy.name} failed: ${output}`);
  }
  return { perSecond: (1_000 * count) / RUN_MS, cpuUs: (1_000 * (cpuMs() - beforeMs)) / count };
}

async function measureThroughput(lab: Lab, rounds: number, report: Report): Promise<void> {
  const proxies = await startPeers(lab);
  await compareThroughput(lab, proxies, rounds, report);
  const others = Array.from({ length: ROUTE_COUNT - 1 }, (_, index) => `r${index}.example.test`);
  await setServiceLabels(lab.host(1), "app", {
    "shoal.ingress.host": [HOST, ...others].join(),
    "shoal.ingress.allow": "203.0.113.0/24,2001:db8::/32",
    "shoal.ingress.headers": "Strict-Transport-Security: max-age=31536000",
  });
  await waitFor("the routes", () =>
    lab.client.curl(`http://${lab.host(1).address}/`, "-H", `Host: ${others.at(-1)}`),
  );
  await compareThroughput(lab, await startPeers(lab, true), rounds, report);
}

async function compareThroughput(
  lab: Lab,
  proxies: Proxy[],
  rounds: number,
  report: Report,
): Promise<void> {
  for (const isHttp2 of [false, true]) {
    const sides = proxies.map((proxy) => ({ proxy, samples: [] as Sample[] }));
    for (let index = 0; index < rounds; index++) {
      for (const { proxy, samples } of inTurn(sides, index)) {
        samples.push(await runLoad(lab, proxy, isHttp2));
      }
    }
    const [ours, ...peers] = sides;
    if (!ours) throw new Error("No proxy was measured");
    for (const { proxy, samples } of peers) {
      const title = `${isHttp2 ? "HTTP/2 with TLS" : "HTTP/1.1"}, against ${proxy.name}`;
      for (const [name, unit, field, rowOf] of [
        [title, "requests/s", "perSecond", rateRow],
        ["… CPU time of the proxy per request", "µs", "cpuUs", costRow],
      ] as const) {
        report(
          combine(
            ours.samples.map((own, at) => rowOf(name, unit, own[field], samples[at]?.[field])),
          ),
        );
      }
    }
  }
}

async function measureChanges(lab: Lab): Promise<BenchRow[]> {
  const host = lab.host(1);
  const isLive = (name: string) => () =>
    lab.client.curl(`http://${host.address}/`, "-H", `Host: ${name}`);
  const timeChange = async (service: string, names: string[]) => {
    const startMs = performance.now();
    await setServiceLabels(host, service, { "shoal.ingress.host": names.join() });
    await waitFor("the route", isLive(names.at(-1) ?? ""), { intervalMs: 1 });
    return performance.now() - startMs;
  };
  await createService(lab, "probe", "probe.example.test", 1);
  const names = Array.from({ length: ROUTE_COUNT }, (_, index) => `h${index}.example.test`);
  const allMs = await timeChange("app", names);
  const times: number[] = [];
  for (let change = 0; change < CHANGE_COUNT; change++) {
    times.push(await timeChange("probe", [`probe${change}.example.test`]));
  }
  return [
    { name: `adding ${ROUTE_COUNT} routes, with a reload`, unit: "ms", ours: round(allMs) },
    { name: "one more change is live, median", unit: "ms", ours: round(median(times)) },
    { name: "one more change is live, slowest", unit: "ms", ours: round(Math.max(...times)) },
  ];
}

/** Runs both clusters at once, and takes the median over time, because garbage collection moves the figure. */
async function measureMemory(peerBinary: string, idleMs: number): Promise<BenchRow[]> {
  const lab = await createBenchLab({ hosts: 4 });
  try {
    // The way in which a file entered the page cache changes its resident share by several megabytes.
    const copies = [await checkoutBinary(), peerBinary].map((binary, index) => {
      const copy = join(lab.dir, `binary-${index}`);
      copyFileSync(binary, copy);
      return copy;
    });
    await Promise.all(
      copies.map((binary, index) =>
        makeCluster({ binary, manager: lab.host(2 * index + 1), worker: lab.host(2 * index + 2) }),
      ),
    );
    await Bun.sleep(idleMs);
    const statuses: string[][] = [];
    for (let sample = 0; sample < MEMORY_SAMPLES; sample++) {
      statuses.push(
        lab.hosts.map((host) => readFileSync(`/proc/${host.pid("agent")}/status`, "utf8")),
      );
      await Bun.sleep(1_000);
    }
    const megabytes = (host: number, field: string) => {
      const line = new RegExp(`^${field}:\\s+(\\d+) kB`, "m");
      const kibibytes = statuses.map((texts) => Number(line.exec(texts[host] ?? "")?.[1]));
      return round((median(kibibytes) * 1_024) / 1e6, 1);
    };
    return ["manager", "worker"].flatMap((role, index) =>
      Object.entries({ VmRSS: `idle ${role}, ingress disabled`, RssAnon: "… not file-backed" }).map(
        ([field, name]) => {
          const [ours, peer] = [megabytes(index, field), megabytes(index + 2, field)];
          return { name, unit: "MB", ours, peer, ratio: round(peer / ours, 2) };
        },
      ),
    );
  } finally {
    await lab.down();
  }
}
