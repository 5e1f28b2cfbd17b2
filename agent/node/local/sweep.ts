/**
 * Finishes an interrupted `swarm leave`, using the reconciler's and the mesh's data on disk. If that data is gone too,
 * see leftovers.ts.
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import { removeIdentity } from "../../host/identity.ts";
import { startLocalComponents } from "./components.ts";
import type { Logger } from "../../host/logger.ts";
import type { SpawnWorker } from "../../host/worker-client.ts";

export type SweepOptions = {
  spawn: SpawnWorker;
  dataDir: string;
  engineSocket: string;
  log: Logger;
  fatal(message: string, details: Record<string, unknown>): never;
};

/**
 * Removes the former node's containers, networks, kernel state and files. node.json is deleted first, so that an
 * interrupted cleanup is completed by the next call.
 * @throws {ClusterError} if something could not be removed; the files are deleted anyway.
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
