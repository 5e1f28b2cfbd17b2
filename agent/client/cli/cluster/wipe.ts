/**
 * `shoal wipe`: removes the containers, networks and kernel objects of a former node while no agent runs.
 * `scripts/install.sh --uninstall` calls it, because only the binary knows which objects it created.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../../../core/errors.ts";
import { createLogger } from "../../../platform/host/logger.ts";
import { isOnStandby } from "../../../platform/host/standby-socket.ts";
import type { SpawnWorker } from "../../../platform/host/worker-client.ts";
import { findLeftovers, type Leftovers, removeLeftovers } from "../../../node/local/leftovers.ts";
import { sweepNode } from "../../../node/local/sweep.ts";

export type WipeFlags = { dataDir: string; socket: string; engine: string; force?: boolean };

const NOTHING: Leftovers = { containers: [], networks: [] };

/**
 * Wipes the host, and prints the objects that could not be removed to standard error.
 * @throws {ClusterError} with code `failed-precondition` if something may still be in use. Nothing has been changed in
 * that case. The code is `unavailable` if the engine has not removed the containers and networks.
 */
export async function wipeHost(flags: WipeFlags, spawn: SpawnWorker): Promise<void> {
  const { dataDir, socket, engine } = flags;
  const isForced = flags.force === true;
  const isServed =
    !isOnStandby(socket) &&
    (await fetch("http://shoal/_ping", { unix: socket }).then(
      () => true,
      () => false,
    ));
  if (isServed)
    refuse(`Cannot wipe this host while a shoal agent is running on ${socket}: stop it first`);
  if (existsSync(join(dataDir, "node.json")) && !isForced) {
    refuse(
      `This host is in a cluster (${dataDir}/node.json). Leave the cluster first, or pass --force to delete the host's containers and cluster state`,
    );
  }
  // The directory `node` records the containers that this node created. If it is missing, any leftover containers are
  // removed only with --force.
  const hasJournal = existsSync(join(dataDir, "node"));
  const before = hasJournal ? NOTHING : await found(engine);
  const tasks = before.containers.filter(({ isHolder }) => !isHolder);
  if (tasks.length > 0 && !isForced) {
    const names = tasks.map(({ name }) => name).join(" ");
    refuse(
      `This host still has containers from a cluster, but the agent's data directory has no record of them. Pass --force to remove them, or run: docker -H unix://${engine} rm -f ${names}`,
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
      return true;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      problems.push(error.message);
      return false;
    }
  };
  const isSwept = await attempt(() =>
    sweepNode({ spawn, dataDir, engineSocket: engine, log, fatal }),
  );
  const isEngineClean = await attempt(async () => {
    const kept = await removeLeftovers(engine, await findLeftovers(engine));
    if (kept.length === 0) return;
    problems.push(
      `These cluster networks were kept because standalone containers are attached to them: ${kept.join(", ")}. Disconnect the containers, then run: docker -H unix://${engine} network rm ${kept.join(" ")}`,
    );
  });
  for (const problem of problems) process.stderr.write(`${problem}\n`);
  if (isEngineClean) return;
  // The sweep has deleted the record of the containers, so the next run needs --force.
  throw new ClusterError(
    "unavailable",
    `Cannot remove this host's task containers and cluster networks${isSwept ? "" : ", and its firewall rules may remain too"}. Start or repair the Docker Engine on ${engine}, then repeat the command with --force`,
  );
}

function refuse(message: string): never {
  throw new ClusterError("failed-precondition", message);
}

/** Lists leftover containers and networks. The lists are empty if the engine is stopped or uninstalled. */
async function found(engine: string): Promise<Leftovers> {
  try {
    return await findLeftovers(engine);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return NOTHING;
  }
}
