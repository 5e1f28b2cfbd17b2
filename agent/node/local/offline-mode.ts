/**
 * Offline mode: while no manager is reachable, nodes exchange task health directly with each other. This file connects
 * that code (`../offline/`) to the reconciler and mesh threads, and turns it on and off.
 */
import { join } from "node:path";
import type { UnixMs } from "../../../core/ids.ts";
import { crash } from "../../../core/threads/crash.ts";
import { loadTable } from "../../../net/endpoints/table.ts";
import type { MeshResponse, MeshInput, MeshOutput } from "../../../net/mesh/protocol.ts";
import { pkiPaths } from "../../../net/pki/store.ts";
import type { Logger } from "../../host/logger.ts";
import type { WorkerClient } from "../../host/worker-client.ts";
import type {
  ReconcilerResponse,
  ReconcilerInput,
  ReconcilerOutput,
} from "../../reconciler/protocol.ts";
import { createLastContact } from "../offline/last-contact.ts";
import { createPeerHealth, type PeerHealthDeps } from "../offline/peer-health.ts";
import { createRemoteTasks } from "../offline/remote-tasks.ts";
import { meshDir } from "./dns-thread.ts";

/**
 * How long to wait after a reconnect for the managers to process this node's task statuses and send new assignments.
 */
const RECONNECT_SETTLE_MS = 2_000;

export type LocalWorkers = {
  reconciler: WorkerClient<ReconcilerInput, ReconcilerResponse, ReconcilerOutput>;
  mesh: WorkerClient<MeshInput, MeshResponse, MeshOutput>;
};

export type OfflineOptions = {
  dataDir: string;
  log: Logger;
  /**
   * The dependencies for exchanging task health with other nodes while no manager is reachable. If absent, that
   * exchange is disabled.
   */
  neighbours?: Pick<PeerHealthDeps, "identity" | "random"> & {
    /**
     * Returns the estimated cluster time if another node has confirmed it. Otherwise returns the last cluster time that
     * was saved to disk.
     */
    confirmedMs(): UnixMs;
  };
};

export function createOfflineMode(options: OfflineOptions, { reconciler, mesh }: LocalWorkers) {
  const { log } = options;
  const lastHeard = createLastContact({
    path: join(pkiPaths(options.dataDir).dir, "alone-since"),
    confirmedMs: () => options.neighbours?.confirmedMs() ?? 0,
    log,
  });
  const identity = () => {
    const own = options.neighbours?.identity();
    return own && { ...own, tls: lastHeard.judging(own.tls) };
  };
  const elsewhere = createRemoteTasks({
    table: () => loadTable(meshDir(options.dataDir)),
    tell: (tasks) => reconciler.notify({ type: "elsewhere", tasks }),
  });
  const neighbours =
    options.neighbours &&
    createPeerHealth({
      random: options.neighbours.random,
      identity,
      peers: async () => [...(await loadTable(meshDir(options.dataDir))).peers.values()],
      told: (word) => {
        mesh.notify({ type: "serving", ...word });
        elsewhere.take(word).catch(crash);
      },
      found: (move) => mesh.notify({ type: "moved", ...move }),
      log,
    });
  let areManagersThere = false;
  let managersBackTimer: Timer | undefined;
  return {
    identity,
    serving: (output: Extract<ReconcilerOutput, { type: "serving" }>) => {
      if (areManagersThere) return;
      lastHeard.keep();
      mesh.notify(output);
      neighbours?.tell(output.taskIds, output.awaitingIds);
    },
    awaited: (serviceNames: Parameters<typeof elsewhere.ask>[0]) => {
      elsewhere.ask(serviceNames).catch(crash);
    },
    managersBack: () => {
      lastHeard.managersHeard();
      if (areManagersThere) return;
      areManagersThere = true;
      neighbours?.end();
      managersBackTimer = setTimeout(
        () => mesh.notify({ type: "managers-back" }),
        RECONNECT_SETTLE_MS,
      );
    },
    managersLost: () => {
      areManagersThere = false;
      lastHeard.managersLost();
      clearTimeout(managersBackTimer);
      reconciler.notify({ type: "managers-lost" });
    },
    stop: () => {
      neighbours?.end();
      clearTimeout(managersBackTimer);
    },
  };
}
