/**
 * Starts the DNS thread before the rest of the agent is loaded, to minimize the DNS outage during an agent restart.
 * `startLocalComponents` later takes over the running thread.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { DnsAnswer, DnsInput, DnsOutput } from "../../../net/dns/protocol.ts";
import {
  type SpawnWorker,
  type WorkerClient,
  workerClient,
} from "../../platform/host/worker-client.ts";

export type DnsThread = {
  client: WorkerClient<DnsInput, DnsAnswer, DnsOutput>;
  /** Settles once the thread has loaded the service endpoints stored on disk and is serving their names. */
  ready: Promise<DnsAnswer>;
};

let early: DnsThread | undefined;

function startThread(dataDir: string, spawn: SpawnWorker): DnsThread {
  const client = workerClient<DnsInput, DnsAnswer, DnsOutput>(spawn("dns"), "dns");
  const ready = client.request({ type: "init", dir: meshDir(dataDir) });
  // Prevent an unhandled rejection. The error is not lost, because the code that takes over this thread awaits `ready`.
  ready.catch(() => undefined);
  return { client, ready };
}

/** Returns the directory in which the mesh thread stores the cluster's service endpoints. */
export function meshDir(dataDir: string): string {
  return join(dataDir, "mesh");
}

/** Starts the DNS thread at process startup, if the previous agent process left service endpoints on disk. */
export function startDnsEarly(dataDir: string, spawn: SpawnWorker): void {
  if (existsSync(meshDir(dataDir))) early ??= startThread(dataDir, spawn);
}

/** Returns the thread that `startDnsEarly` started, if it has not been taken yet. Otherwise starts a new DNS thread. */
export function takeDnsThread(dataDir: string, spawn: SpawnWorker): DnsThread {
  const thread = early ?? startThread(dataDir, spawn);
  early = undefined;
  return thread;
}
