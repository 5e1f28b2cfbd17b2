/**
 * Offline mode: while no manager is reachable, nodes exchange task health directly with each other. This file connects
 * that code (`../offline/`) to the reconciler and mesh threads, and turns it on and off. The exchange continues for
 * HANDOVER_MS after a reconnect, because the other nodes may still be disconnected and depend on it.
 */
import { join } from "node:path";
import type { UnixMs } from "../../../core/ids.ts";
import { crash } from "../../../core/threads/crash.ts";
import { HANDOVER_MS } from "../../../net/endpoints/serving.ts";
import { loadTable } from "../../../net/endpoints/table.ts";
import type { MeshResponse, MeshInput, MeshOutput } from "../../../net/mesh/protocol.ts";
import { pkiPaths } from "../../../net/pki/store.ts";
import type { Logger } from "../../platform/host/logger.ts";
import type { WorkerClient } from "../../platform/host/worker-client.ts";
import type {
  ReconcilerResponse,
  ReconcilerInput,
  ReconcilerOutput,
} from "../../runtime/reconciler/protocol.ts";
import { createLastContact } from "../offline/last-contact.ts";
import { createPeerHealth, type PeerHealthDeps } from "../offline/peer-health.ts";
import { createRemoteTasks } from "../offline/remote-tasks.ts";
import { meshDir } from "./dns-thread.ts";
import { standbyLeaseHandlers } from "./leases.ts";

export type LocalWorkers = {
  reconciler: WorkerClient<ReconcilerInput, ReconcilerResponse, ReconcilerOutput>;
  mesh: WorkerClient<MeshInput, MeshResponse, MeshOutput>;
};

export type OfflineOptions = Parameters<typeof standbyLeaseHandlers>[0] & {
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
  const lastContact = createLastContact({
    path: join(pkiPaths(options.dataDir).dir, "alone-since"),
    confirmedMs: () => options.neighbours?.confirmedMs() ?? 0,
    log,
  });
  const identity = () => {
    const self = options.neighbours?.identity();
    return self && { ...self, tls: lastContact.judging(self.tls) };
  };
  const remoteTasks = createRemoteTasks({
    table: () => loadTable(meshDir(options.dataDir)),
    tell: (tasks) => reconciler.notify({ type: "elsewhere", tasks }),
  });
  const neighbours =
    options.neighbours &&
    createPeerHealth({
      random: options.neighbours.random,
      identity,
      handlers: standbyLeaseHandlers(options),
      peers: async () => [...(await loadTable(meshDir(options.dataDir))).peers.values()],
      told: ({ jobs, ...report }) => {
        mesh.notify({ type: "serving", ...report });
        remoteTasks.take(report).catch(crash);
        const { nodeId, taskIds } = report;
        reconciler.notify({ type: "peer-jobs", nodeId, jobs: taskIds === "silent" ? [] : jobs });
      },
      refused: (nodeId) => reconciler.notify({ type: "peer-jobs", nodeId, jobs: undefined }),
      found: (move) => mesh.notify({ type: "moved", ...move }),
      log,
    });
  let areManagersReachable = false;
  let isExchanging = false;
  let handoverTimer: Timer | undefined;
  const endExchange = () => {
    isExchanging = false;
    clearTimeout(handoverTimer);
    neighbours?.end();
  };
  return {
    identity,
    serving: ({
      jobs,
      jobPeers = [],
      ...output
    }: Extract<ReconcilerOutput, { type: "serving" }>) => {
      if (!areManagersReachable) {
        isExchanging = true;
        lastContact.keep();
      }
      if (!isExchanging) return;
      mesh.notify(output);
      neighbours?.tell(output.taskIds, output.awaitingIds, jobs, output.addresses);
      neighbours?.include(jobPeers);
    },
    awaited: (serviceNames: Parameters<typeof remoteTasks.ask>[0]) => {
      remoteTasks.ask(serviceNames).catch(crash);
    },
    managersBack: () => {
      lastContact.managersHeard();
      if (areManagersReachable) return;
      areManagersReachable = true;
      if (isExchanging) handoverTimer = setTimeout(endExchange, HANDOVER_MS);
    },
    managersLost: () => {
      // Discard the health exchange with other nodes that remains from the previous outage. The next exchange then
      // starts with the current list of peers.
      if (areManagersReachable) endExchange();
      areManagersReachable = false;
      lastContact.managersLost();
      mesh.notify({ type: "managers-lost" });
      reconciler.notify({ type: "managers-lost" });
    },
    stop: endExchange,
  };
}
