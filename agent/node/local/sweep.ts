/**
 * Finishes an interrupted `swarm leave`, using the task and network state saved on disk. leftovers.ts handles the case
 * where that state is gone too.
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import { removeIdentity } from "../../platform/host/identity.ts";
import { startLocalComponents } from "./components.ts";
import type { Logger } from "../../platform/host/logger.ts";
import type { SpawnWorker } from "../../platform/host/worker-client.ts";

export type SweepOptions = {
  spawn: SpawnWorker;
  dataDir: string;
  engineSocket: string;
  log: Logger;
  fatal(message: string, details: Record<string, unknown>): never;
};

/**
 * Removes the containers, networks, kernel state and files that remain from this host's cluster membership. node.json
 * is deleted first, so that the next call completes an interrupted cleanup.
 * @throws {ClusterError} if something could not be removed. The files are deleted even then.
 */
export async function sweepNode(options: SweepOptions): Promise<void> {
  const { dataDir } = options;
  rmSync(join(dataDir, "node.json"), { force: true });
  try {
    const parts = await startLocalComponents({
      ...options,
      meshBackend: "auto",
      onContainerGone: () => undefined,
      onStatuses: () => undefined,
      onDescriptionChanged: () => undefined,
      onEncryption: () => undefined,
    });
    await parts.stop(true);
  } finally {
    removeIdentity(dataDir);
  }
}
