/**
 * `shoal wipe`: what `scripts/install.sh --uninstall` leaves to the binary, which knows what it has made. Removes
 * containers, networks and kernel objects of a node that is in no cluster any more, while no agent runs.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import { createLogger } from "../../host/logger.ts";
import type { SpawnWorker } from "../../host/worker-client.ts";
import { findLeftovers, type Leftovers, removeLeftovers } from "../../node/local/leftovers.ts";
import { sweepNode } from "../../node/local/sweep.ts";

export type WipeFlags = { dataDir: string; socket: string; engine: string; force?: boolean };

const NOTHING: Leftovers = { containers: [], networks: [] };

/**
 * Says on standard error what had to stay.
 * @throws {ClusterError} failed-precondition, with nothing changed, when something may still be wanted.
 */
export async function wipeHost(flags: WipeFlags, spawn: SpawnWorker): Promise<void> {
  const { dataDir, socket, engine } = flags;
  const isForced = flags.force === true;
  const isServed = await fetch("http://shoal/_ping", { unix: socket }).then(
    () => true,
    () => false,
  );
  if (isServed) refuse(`An agent answers on ${socket}: stop it first`);
  if (existsSync(join(dataDir, "node.json")) && !isForced) {
    refuse(
      `This host is in a cluster (${dataDir}/node.json): leave it first, or give --force, which removes its containers and its part of the cluster's state`,
    );
  }
  // Without a journal nobody has said that these may go.
  const hasJournal = existsSync(join(dataDir, "node"));
  const before = hasJournal ? NOTHING : await found(engine);
  if (before.containers.length > 0 && !isForced) {
    const names = before.containers.map(({ name }) => name).join(" ");
    refuse(
      `Containers of a cluster that this host knows nothing of any more are still here; --force removes them, or: docker -H unix://${engine} rm -f ${names}`,
    );
  }
  const log = createLogger("error");
  const fatal = (message: string, details: Record<string, unknown>): never => {
    log.fatal(details, message);
    process.exit(1);
  };
  const problems: string[] = [];
  const attempt = async (act: () => Promise<void>) => {
    try {
      await act();
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      problems.push(error.message);
    }
  };
  await attempt(() => sweepNode({ spawn, dataDir, engineSocket: engine, log, fatal }));
  await attempt(async () => {
    const kept = await removeLeftovers(engine, await findLeftovers(engine));
    if (kept.length === 0) return;
    problems.push(
      `Containers of yours are on networks of the cluster, which therefore stay: ${kept.join(", ")}. When they are off: docker -H unix://${engine} network rm ${kept.join(" ")}`,
    );
  });
  for (const problem of problems) process.stderr.write(`${problem}\n`);
}

function refuse(message: string): never {
  throw new ClusterError("failed-precondition", message);
}

/** An engine that is away, or gone for good, has nothing to ask for. */
async function found(engine: string): Promise<Leftovers> {
  try {
    return await findLeftovers(engine);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return NOTHING;
  }
}
