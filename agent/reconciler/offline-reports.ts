/** Publishes the task state that other nodes need while no manager is reachable, and stores when contact was lost. */
import type { UnixMs } from "../../core/ids.ts";
import { stopsAfterMs } from "../../core/objects/when-silent.ts";
import type { DesiredSet } from "./desired-set.ts";
import type { OfflineMode } from "./offline-mode.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import { awaitedServices } from "./start-order.ts";
import type { TaskRecords } from "./task-records.ts";

export type OfflineReports = {
  /**
   * In offline mode, publishes the serving tasks if they changed. Otherwise returns when offline mode starts, if known.
   */
  publishServing(): UnixMs | undefined;
  /** Publishes the names of the services that local tasks wait for after a reboot, if they changed. */
  publishAwaited(): void;
  /** Stores when contact was lost, so that an agent restart does not reset the `shoal.when-silent=stop` timer. */
  storeLossTime(): void;
};

export function createOfflineReports(deps: {
  set: DesiredSet;
  records: TaskRecords;
  alone: OfflineMode;
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
}): OfflineReports {
  const { set, records, alone, nowMs, output } = deps;
  let lastServing: string | undefined;
  let lastAwaited = "";
  return {
    publishServing: () => {
      const fromMs = alone.fromMs();
      if (fromMs === undefined || nowMs() < fromMs) {
        lastServing = undefined;
        return fromMs;
      }
      const desiredIds = [...set.now().tasks.values()]
        .filter(({ desiredState }) => desiredState === "running")
        .map(({ id }) => id);
      const taskIds = desiredIds
        .filter((id) => {
          const status = records.all.get(id)?.status;
          return status?.state === "running" && !status.hasExited;
        })
        .sort();
      const awaitingIds = desiredIds.filter((id) => records.all.get(id)?.status.isAwaitingPorts);
      const text = `${taskIds.join()} ${awaitingIds.join()}`;
      const awaiting = awaitingIds.length > 0 ? { awaitingIds } : {};
      if (text !== lastServing) output({ type: "serving", taskIds, ...awaiting });
      lastServing = text;
      return undefined;
    },
    publishAwaited: () => {
      const serviceNames = awaitedServices({ tasks: set.now().tasks, records: records.all });
      const text = serviceNames.join();
      if (text !== lastAwaited) output({ type: "awaited", serviceNames });
      lastAwaited = text;
    },
    storeLossTime: () => {
      const sinceMs = alone.lostAtMs();
      for (const { id, serviceLabels } of set.now().tasks.values()) {
        const record = records.all.get(id);
        if (!record || stopsAfterMs(serviceLabels) === undefined) continue;
        const { lostAtMs: stored, ...rest } = record;
        const lostAtMs = sinceMs === undefined ? undefined : Math.min(stored ?? sinceMs, sinceMs);
        if (stored === lostAtMs) continue;
        records.put(id, lostAtMs === undefined ? rest : { ...rest, lostAtMs });
      }
    },
  };
}
