/**
 * Benchmarks the console with a fake cluster of 1,000 hosts and 10,000 tasks. It measures the browser's main-thread CPU
 * time for each page, and the cost of 200 changes per second to the page, the console server and a manager's API.
 * `--seconds N` sets how long the changes run (default 60).
 */
import type { CDPSession, Page } from "playwright-core";
import { createClusterApi } from "../../agent/client/api-client.ts";
import { startConsole } from "../../agent/client/console/serve.ts";
import type { StoreAction } from "../../core/store/action.ts";
import { makeNode } from "../../test/agent/api/fake-ports.ts";
import { startBrowser } from "../../test/agent/client/console/browser.ts";
import {
  type FakeCluster,
  startFakeCluster,
} from "../../test/agent/client/console/fake-cluster.ts";
import type { BenchRow } from "../bench.ts";

const HOSTS = 1_000;
const SERVICES = 200;
const TASKS_EACH = 50;
const CHANGES_A_SECOND = 200;
const TURN_MS = 200;
/** The time allowed for a page to render. */
const SETTLE_MS = 2_000;

export async function measureConsole(flags: readonly string[]): Promise<BenchRow[]> {
  const at = flags.indexOf("--seconds");
  const seconds = at === -1 ? 60 : Number(flags[at + 1]);
  const cluster = startFakeCluster();
  await fill(cluster);
  const api = createClusterApi({ type: "unix", path: cluster.socket });
  const shown = await startConsole({ api, port: 0, isReadOnly: true });
  const browser = await startBrowser();
  const page = await (await browser.newContext()).newPage();
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  await page.goto(shown.link());
  await page.waitForSelector("h1");
  const rows: BenchRow[] = [row("first page", "ms CPU", await busyMs(session))];
  for (const name of ["services", "hosts"]) {
    const beforeMs = await busyMs(session);
    await page.evaluate(`location.hash = "${name}"`);
    await page.waitForTimeout(SETTLE_MS);
    rows.push(row(name, "ms CPU", (await busyMs(session)) - beforeMs));
  }
  const beforeMs = await busyMs(session);
  const own = process.cpuUsage();
  const early = await heapMb(session, page);
  for (let turn = 0; turn < (seconds * 1_000) / TURN_MS; turn++) {
    await change(cluster, turn);
    await Bun.sleep(TURN_MS);
  }
  const { user, system } = process.cpuUsage(own);
  rows.push(
    row("per second of changes, page", "ms CPU", ((await busyMs(session)) - beforeMs) / seconds),
    row("per second of changes, console and API", "ms CPU", (user + system) / 1_000 / seconds),
    row("page's memory before", "MB", early),
    row("page's memory after", "MB", await heapMb(session, page)),
  );
  await browser.close();
  await shown.stop();
  await cluster.stop();
  return rows;
}

function row(name: string, unit: string, value: number): BenchRow {
  return { name, unit, ours: Math.round(value) };
}

async function fill(cluster: FakeCluster): Promise<void> {
  cluster.ports.use = async () =>
    cluster.ports.rows.nodes().map((node, index) => ({
      nodeId: node.id,
      host: { cpus: (index % 20) / 10, memoryBytes: (index % 40) * 1e8, memoryLimitBytes: 4e9 },
      tasks: [],
    }));
  for (let index = 2; index <= HOSTS; index++) {
    cluster.ports.put("node", makeNode(`node${index}`, `edge-${index}`, { index }));
  }
  for (let number = 0; number < SERVICES; number++) {
    const Mode = { Replicated: { Replicas: TASKS_EACH } };
    const id = await cluster.createService({ Name: `service-${number}`, Mode });
    for (let slot = 1; slot <= TASKS_EACH; slot++) {
      const node = `node${((number * TASKS_EACH + slot) % (HOSTS - 1)) + 2}`;
      cluster.addTask(id, { id: taskId(number, slot), slot, node });
    }
  }
}

const taskId = (service: number, slot: number) => `task${service}x${slot}`;

/** Updates the status of a batch of tasks, choosing different services on each tick. */
async function change({ ports }: FakeCluster, turn: number): Promise<void> {
  const count = (CHANGES_A_SECOND * TURN_MS) / 1_000;
  const actions = Array.from({ length: count }, (_, index): StoreAction => {
    const number = turn * count + index;
    const id = taskId(number % SERVICES, (number % TASKS_EACH) + 1);
    const container = { id: "c".repeat(64), pid: number, exitCode: 0 };
    const status = { state: "running" as const, atMs: Date.now(), message: `${number}`, container };
    return { type: "update", table: "task", id, set: { status } };
  });
  await ports.propose(actions);
  ports.proposed.length = 0;
}

/** Returns the busy time of the page's main thread since it started. It excludes the machine's other work. */
async function busyMs(session: CDPSession): Promise<number> {
  const { metrics } = await session.send("Performance.getMetrics");
  return (metrics.find(({ name }) => name === "TaskDuration")?.value ?? 0) * 1_000;
}

async function heapMb(session: CDPSession, page: Page): Promise<number> {
  await session.send("HeapProfiler.collectGarbage");
  return Number(await page.evaluate("performance.memory.usedJSHeapSize")) / 1e6;
}
