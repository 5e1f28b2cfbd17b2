/**
 * Starts the worker threads. In the compiled binary, relative URLs resolve against the main entry point rather than the
 * source file, so this file, main.ts and the worker entry points must share one folder. Each entry point is also listed
 * in scripts/build.ts.
 */
import { Worker } from "node:worker_threads";
import type { WorkerName } from "./platform/host/worker-client.ts";

const startedAhead = new Map<WorkerName, Worker>();

/** Starts a worker thread. Callers treat any exit that they did not request as a crash. */
export function spawnWorker(name: WorkerName): Worker {
  const worker = startedAhead.get(name) ?? new Worker(ENTRIES[name]);
  startedAhead.delete(name);
  return worker;
}

/** Lets a thread load its modules now. It waits for its first message, and the next `spawnWorker` call returns it. */
export function spawnWorkerAhead(name: WorkerName): void {
  startedAhead.set(name, spawnWorker(name));
}

// Write each URL as a literal, so that anyone who renames a worker file can find the reference by searching.
const ENTRIES: Record<WorkerName, URL> = {
  consensus: new URL("./consensus-worker.ts", import.meta.url),
  state: new URL("./state-worker.ts", import.meta.url),
  reconciler: new URL("./reconciler-worker.ts", import.meta.url),
  mesh: new URL("./mesh-worker.ts", import.meta.url),
  dns: new URL("./dns-worker.ts", import.meta.url),
  compose: new URL("./compose-worker.ts", import.meta.url),
  passage: new URL("./nat-tunnel-worker.ts", import.meta.url),
};
