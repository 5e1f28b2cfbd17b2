/**
 * While no manager is reachable, publishes the state of this node's tasks for other nodes to use, and stores the time
 * at which contact with the managers was lost.
 */
import type { JobReport } from "../../../core/objects/standby.ts";
import type { EngineLink } from "./engine-link.ts";
import { jobReports, type PeerJobs, standbyPeers, storeOtherRuns } from "./standby-runs.ts";
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import { stopsAfterMs } from "../../../core/objects/when-silent.ts";
import type { DesiredSet } from "./desired-set.ts";
import type { OfflineMode } from "./offline-mode.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import { awaitedServices } from "./start-order.ts";
import type { TaskRecords } from "./task-records.ts";

/**
 * Nodes that cannot reach a manager get this long to remove a task from their load balancers before the task is
 * stopped.
 */
const PEER_WITHDRAWAL_MS = 1_000;

export type OfflineReports = {
  /**
   * In offline mode and shortly after it, publishes the list of local tasks that can receive traffic, if the
   * list has changed.
   *
   * Offline mode starts some time after the managers become unreachable. During that delay, this method returns the
   * start time. Otherwise it returns undefined.
   */
  publishServing(): UnixMs | undefined;
  /**
   * Returns the earliest time at which a task may be stopped, or undefined if it may be stopped now. The delay gives
   * nodes that cannot reach a manager time to remove the task from their load balancers. They learn of the removal only
   * from `publishServing`.
   */
  stopHeldUntilMs(taskId: string): UnixMs | undefined;
  /**
   * After a reboot, local tasks wait for the services they depend on. This method publishes the names of those services
   * if the list has changed.
   */
  publishAwaited(): void;
  /**
   * Stores the time at which contact with the managers was lost. Tasks with the label `shoal.when-silent=stop` are
   * stopped a fixed time after that, and an agent restart must not reset this timer.
   */
  storeLossTime(): void;
  /** Records another node's report of its cron jobs. Reports are kept only while no manager is reachable. */
  takeJobs(nodeId: NodeId, jobs: readonly JobReport[] | undefined): void;
  /**
   * Returns the other nodes' reports of their cron jobs. Also saves the time of each job's latest run from those
   * reports.
   */
  peerJobs(): PeerJobs;
  /** From now on, publishes that no local task can receive traffic. Called when the host is shutting down. */
  withdrawAll(): void;
};

export function createOfflineReports(deps: {
  set: DesiredSet;
  records: TaskRecords;
  engine: Pick<EngineLink, "outage">;
  offlineMode: OfflineMode;
  nowMs(): UnixMs;
  /** Returns how far `nowMs` is ahead of the cluster's time. */
  aheadMs(): number;
  output(output: ReconcilerOutput): void;
}): OfflineReports {
  const { set, records, engine, offlineMode, nowMs, output } = deps;
  let lastServing: string | undefined;
  let lastAwaited = "";
  let isWithdrawn = false;
  /**
   * The tasks that were announced to other nodes as able to receive traffic. The value is the time at which that
   * announcement was withdrawn, if it was.
   */
  const published = new Map<string, UnixMs | undefined>();
  const peers = new Map<NodeId, readonly JobReport[]>();
  const localJobs = () => ({ tasks: set.now().tasks, nowMs: nowMs(), aheadMs: deps.aheadMs() });
  const storeRuns = () => storeOtherRuns({ ...localJobs(), records }, peers);
  const ownJobs = () => {
    const reports = jobReports({ ...localJobs(), records: records.all });
    // If this node cannot start containers, remove its rank, so that another node is chosen to run the cron jobs.
    const mayStart = !isWithdrawn && !engine.outage();
    if (!mayStart) for (const report of reports) delete report.rank;
    return { jobs: reports, jobPeers: standbyPeers(set.now().tasks) };
  };
  const addressesOf = (taskIds: string[]) =>
    taskIds.flatMap(
      (id) =>
        set
          .now()
          .tasks.get(id)
          ?.networks?.find(({ address }) => address)?.address ?? [],
    );
  return {
    takeJobs: (nodeId, jobs) => {
      if (jobs === undefined || offlineMode.lostAtMs() === undefined) peers.delete(nodeId);
      else peers.set(nodeId, jobs);
      storeRuns();
    },
    peerJobs: () => {
      if (offlineMode.lostAtMs() === undefined) peers.clear();
      else storeRuns();
      return peers;
    },
    withdrawAll: () => {
      isWithdrawn = true;
    },
    publishServing: () => {
      const fromMs = offlineMode.fromMs();
      if (fromMs === undefined ? !offlineMode.isHandingOver() : nowMs() < fromMs) {
        published.clear();
        lastServing = undefined;
        return fromMs;
      }
      const desiredIds = [...set.now().tasks.values()]
        .filter(({ desiredState }) => desiredState === "running" && !isWithdrawn)
        .map(({ id }) => id);
      const taskIds = desiredIds
        .filter((id) => {
          const status = records.all.get(id)?.status;
          return status?.state === "running" && !status.hasExited;
        })
        .sort();
      const awaitingIds = desiredIds.filter((id) => records.all.get(id)?.status.isAwaitingPorts);
      const awaiting = awaitingIds.length > 0 ? { awaitingIds } : {};
      const addresses = { ready: addressesOf(taskIds), awaiting: addressesOf(awaitingIds) };
      const report = {
        taskIds,
        ...awaiting,
        addresses,
        ...(fromMs === undefined ? {} : ownJobs()),
      };
      const text = JSON.stringify(report);
      if (text !== lastServing) output({ type: "serving", ...report });
      lastServing = text;
      for (const [id, atMs] of published) published.set(id, atMs ?? nowMs());
      for (const id of taskIds) published.set(id, undefined);
      return undefined;
    },
    stopHeldUntilMs: (taskId) => {
      const withdrawnAtMs = published.get(taskId);
      if (withdrawnAtMs === undefined || !offlineMode.isHandingOver()) return undefined;
      const isHeld = Math.abs(nowMs() - withdrawnAtMs) < PEER_WITHDRAWAL_MS;
      return isHeld ? withdrawnAtMs + PEER_WITHDRAWAL_MS : undefined;
    },
    publishAwaited: () => {
      const serviceNames = awaitedServices({ tasks: set.now().tasks, records: records.all });
      const text = serviceNames.join();
      if (text !== lastAwaited) output({ type: "awaited", serviceNames });
      lastAwaited = text;
    },
    storeLossTime: () => {
      const sinceMs = offlineMode.lostAtMs();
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
