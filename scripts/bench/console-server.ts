/** Runs the console's server in a process of its own, so that console.ts can measure it alone. */
import { heapStats } from "bun:jsc";
import { createClusterApi } from "../../agent/client/api-client.ts";
import { startConsole } from "../../agent/client/console/serve.ts";

export type ServerReport = { link: string; cpuMs: number; heapMb: number; residentMb: number };

export type ServerRequest = "report" | "collect" | "prefetch";

const api = createClusterApi({ type: "unix", path: process.argv[2] ?? "" });
const server = await startConsole({ api, port: 0, isReadOnly: true });
const link = server.link();
let collectingMs = 0;

function cpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1_000;
}

process.on("message", (request) => {
  if (request === "prefetch") server.prefetch();
  const shouldCollect = request === "collect";
  const beforeMs = cpuMs();
  if (shouldCollect) Bun.gc(true);
  const heapMb = shouldCollect ? heapStats().heapSize / 1e6 : 0;
  collectingMs += cpuMs() - beforeMs;
  const residentMb = process.memoryUsage.rss() / 1e6;
  process.send?.({
    link,
    cpuMs: cpuMs() - collectingMs,
    heapMb,
    residentMb,
  } satisfies ServerReport);
});
process.on("disconnect", () => process.exit());
process.send?.({ link, cpuMs: cpuMs(), heapMb: 0, residentMb: 0 } satisfies ServerReport);
