/**
 * Benchmarks the console with 1,000 nodes and 10,000 tasks: the time to the first page, the browser's main-thread CPU
 * time for each page, and the CPU time and memory that 200 changes per second cost the page and the console's server.
 * `--seconds N` sets how long the changes are measured (default 60). Moving between pages then takes half as long.
 * The link is opened five seconds after it is printed. With `--cold` nothing is loaded in advance,
 * as if the link had waited for over a minute.
 */
import { join } from "node:path";
import type { CDPSession, Page } from "playwright-core";
import { startBrowser, visit } from "../../test/agent/client/console/browser.ts";
import {
  type FakeCluster,
  startFakeCluster,
} from "../../test/agent/client/console/fake-cluster.ts";
import { fillLargeCluster, readFromDisk, startChanges } from "./console-cluster.ts";
import type { ServerReport, ServerRequest } from "./console-server.ts";
import { countOf, parseFlags } from "./flags.ts";
import { type BenchRow, repeat, type Report } from "./rows.ts";

/** The time allowed for a page to load its data and render. */
const SETTLE_MS = 1_000;
/** Chromium keeps both cores busy for a while after it has opened a tab. */
const BROWSER_START_MS = 5_000;
const HEAP_SAMPLES = 6;
const WARM_UP_MS = 15_000;

type Scene = {
  page: Page;
  session: CDPSession;
  askServer(request: ServerRequest): Promise<ServerReport>;
};

export async function measureConsole(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, { seconds: { type: "string" }, cold: { type: "boolean" } });
  const seconds = countOf("seconds", values.seconds, values.quick ? 10 : 60);
  await repeat({ rounds: countOf("rounds", values.rounds, 1), report }, (report) =>
    measureOnce({ seconds, isCold: values.cold === true }, report),
  );
}

async function measureOnce(
  { seconds, isCold }: { seconds: number; isCold: boolean },
  report: Report,
): Promise<void> {
  await using cleanup = new AsyncDisposableStack();
  const cluster = startFakeCluster();
  cleanup.defer(() => cluster.stop());
  const taskIds = await fillLargeCluster(cluster);
  let reply = Promise.withResolvers<ServerReport>();
  const server = Bun.spawn(
    [process.execPath, join(import.meta.dir, "console-server.ts"), cluster.socket],
    {
      ipc: (report: ServerReport) => reply.resolve(report),
      onExit: () => reply.reject(new Error("The console's server exited")),
    },
  );
  cleanup.defer(() => server.kill());
  const { link } = await reply.promise;
  const askServer = (request: ServerRequest) => {
    reply = Promise.withResolvers();
    server.send(request);
    return reply.promise;
  };
  const browser = await startBrowser("chromium");
  cleanup.defer(() => browser.close());
  const page = await (await browser.newContext()).newPage();
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  const scene = { page, session, askServer };

  for (const each of await measureFirstPage(scene, cluster, link, isCold)) report(each);
  const pages = mainPages(cluster);
  for (const [name, address] of pages) {
    const beforeMs = await busyMs(session);
    await visit(page, address);
    await Bun.sleep(SETTLE_MS);
    report(row(name, "ms CPU", (await busyMs(session)) - beforeMs));
  }
  cleanup.defer(startChanges(cluster, taskIds));
  for (const each of await measureChanges(scene, [...pages.values()], seconds)) report(each);
}

function row(name: string, unit: string, value: number): BenchRow {
  return { name, unit, ours: Number(value.toFixed(unit === "MB" ? 1 : 0)) };
}

/** Returns the address of each page by its row name. */
function mainPages({ ports: { rows } }: FakeCluster): Map<string, string> {
  const service = rows.services()[0]?.id;
  return new Map(
    Object.entries({
      services: "services",
      hosts: "nodes",
      overview: "",
      alerts: "alerts",
      stacks: "stacks",
      "one stack": "stack/stack-0",
      "one service": `service/${service}`,
      "one service's tasks": `service/${service}/tasks`,
      "one service's log": `service/${service}/logs`,
      "one node": `node/${rows.nodes().at(-1)?.id}`,
      network: "network",
    }),
  );
}

/** The browser's cache is empty. With `isCold`, so are the console's state and the manager's cache. */
async function measureFirstPage(
  scene: Scene,
  cluster: FakeCluster,
  link: string,
  isCold: boolean,
): Promise<BenchRow[]> {
  const { page, session } = scene;
  const readFromMemory = readFromDisk(cluster);
  if (!isCold) await scene.askServer("prefetch");
  // The page's own clock starts with the navigation. The timer runs after the frame has been painted.
  await page.addInitScript(`window.firstPage = new Promise((resolve) => {
    const observer = new MutationObserver(() => {
      if (!document.querySelector("main h1")) return;
      observer.disconnect();
      requestAnimationFrame(() => setTimeout(() => resolve(performance.now())));
    });
    observer.observe(document, { childList: true, subtree: true });
  })`);
  await Bun.sleep(BROWSER_START_MS);
  const beforeMs = await serversCpuMs(scene);
  await page.goto(link);
  const elapsedMs = await page.evaluate<number>("window.firstPage");
  const rows = [
    row("first page, elapsed", "ms", elapsedMs),
    row("first page", "ms CPU", await busyMs(session)),
    row("first page, console and API", "ms CPU", (await serversCpuMs(scene)) - beforeMs),
  ];
  await page.getByText("10000 running").waitFor();
  readFromMemory();
  await Bun.sleep(SETTLE_MS);
  return rows;
}

async function measureChanges(
  scene: Scene,
  addresses: readonly string[],
  seconds: number,
): Promise<BenchRow[]> {
  const { page, session, askServer } = scene;
  const navigateFor = async (ms: number) => {
    const endMs = performance.now() + ms;
    while (performance.now() < endMs) for (const address of addresses) await visit(page, address);
  };
  const stayOn = async (address: string) => {
    await visit(page, address);
    const beforeMs = await busyMs(session);
    await Bun.sleep(seconds * 500);
    return ((await busyMs(session)) - beforeMs) / (seconds / 2);
  };

  await navigateFor(WARM_UP_MS);
  const before = await memoryRows(scene, "before");
  const [startMs, bothMs, serverMs] = [
    performance.now(),
    await serversCpuMs(scene),
    (await askServer("report")).cpuMs,
  ];
  const perSecond = (cpuMs: number) => (cpuMs * 1_000) / (performance.now() - startMs);
  const costs = [
    row("per second of changes, page", "ms CPU", await stayOn("nodes")),
    row("per second of changes, overview page", "ms CPU", await stayOn("")),
    row(
      "per second of changes, console and API",
      "ms CPU",
      perSecond((await serversCpuMs(scene)) - bothMs),
    ),
    row(
      "per second of changes, console",
      "ms CPU",
      perSecond((await askServer("report")).cpuMs - serverMs),
    ),
  ];
  const after = await memoryRows(scene, "after");
  await navigateFor(seconds * 500);
  const navigated = await memoryRows(scene, "after navigating");
  return [
    ...costs,
    ...before.flatMap((first, index) => [first, after[index] ?? [], navigated[index] ?? []].flat()),
  ];
}

/** Measures after garbage collection, and always on the same page. */
async function memoryRows({ page, session, askServer }: Scene, when: string): Promise<BenchRow[]> {
  await visit(page, "nodes");
  await Bun.sleep(SETTLE_MS);
  await session.send("HeapProfiler.collectGarbage");
  const metric = await readMetrics(session);
  // A poll that is in flight holds several megabytes, so take the smallest of a few samples.
  let { heapMb, residentMb } = await askServer("collect");
  for (let sample = 1; sample < HEAP_SAMPLES; sample++) {
    await Bun.sleep(SETTLE_MS / 2);
    const next = await askServer("collect");
    if (next.heapMb < heapMb) ({ heapMb, residentMb } = next);
  }
  return [
    row(`page's memory ${when}`, "MB", metric("JSHeapUsedSize") / 1e6),
    row(`page's DOM nodes ${when}`, "nodes", metric("Nodes")),
    row(`console's heap ${when}`, "MB", heapMb),
    row(`console's resident memory ${when}`, "MB", residentMb),
  ];
}

/** This process runs the API. Its time also includes making the changes and driving the browser. */
async function serversCpuMs({ askServer }: Scene): Promise<number> {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1_000 + (await askServer("report")).cpuMs;
}

/** Returns the busy time of the page's main thread since it started. It excludes the machine's other work. */
async function busyMs(session: CDPSession): Promise<number> {
  return (await readMetrics(session))("TaskDuration") * 1_000;
}

async function readMetrics(session: CDPSession): Promise<(name: string) => number> {
  const { metrics } = await session.send("Performance.getMetrics");
  return (wanted) => metrics.find(({ name }) => name === wanted)?.value ?? 0;
}
