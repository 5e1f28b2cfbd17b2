/**
 * What a node leaves on its host when its agent ended in the middle of a leave. It goes by the node's own journals, as
 * in a leave; where none is left that could tell, leftovers.ts knows more.
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import { removeIdentity } from "../../host/identity.ts";
import { startLocalParts } from "./components.ts";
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
 * Removes containers, networks, kernel objects and files of the node that was here. It is in no cluster from the
 * first moment, so a crash half way is made up for by the next call.
 * @throws {ClusterError} when something could not be removed; the files are gone all the same.
 */
export async function sweepNode(options: SweepOptions): Promise<void> {
  const { dataDir } = options;
  rmSync(join(dataDir, "node.json"), { force: true });
  try {
    const parts = await startLocalParts({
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
