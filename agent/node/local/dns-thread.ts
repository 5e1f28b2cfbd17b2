/**
 * Starts the DNS thread before the rest of the agent is loaded, to minimize the DNS outage during an agent restart. The
 * local components adopt it later.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { DnsAnswer, DnsInput } from "../../../net/dns/protocol.ts";
import { type SpawnWorker, type WorkerClient, workerClient } from "../../host/worker-client.ts";

export type DnsThread = {
  client: WorkerClient<DnsInput, DnsAnswer, never>;
  /** Settles once the thread serves the names from the table on disk. */
  ready: Promise<DnsAnswer>;
};

let early: DnsThread | undefined;

function startThread(dataDir: string, spawn: SpawnWorker): DnsThread {
  const client = workerClient<DnsInput, DnsAnswer, never>(spawn("dns"), "dns");
  const ready = client.request({ type: "init", dir: meshDir(dataDir) });
  // Avoid an unhandled rejection; the code that adopts the thread awaits the result.
  ready.catch(() => undefined);
  return { client, ready };
}

/** Returns the directory of the mesh's endpoint table. */
export function meshDir(dataDir: string): string {
  return join(dataDir, "mesh");
}

/** Starts the thread at process startup, if the previous run left an endpoint table. */
export function startDnsEarly(dataDir: string, spawn: SpawnWorker): void {
  if (existsSync(meshDir(dataDir))) early ??= startThread(dataDir, spawn);
}

/** Returns the early thread on the first call, and otherwise starts a new one. */
export function takeDnsThread(dataDir: string, spawn: SpawnWorker): DnsThread {
  const thread = early ?? startThread(dataDir, spawn);
  early = undefined;
  return thread;
}
