/** Gathers a manager's observations and runs the health model on them. It is idle between requests. */
import { ClusterError } from "../../../../core/errors.ts";
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import { heartbeatPeriodOf } from "../../../../core/objects/node-absence.ts";
import type { StandbyStatus } from "../../../../core/objects/standby-status.ts";
import type { RaftStatus } from "../../../../core/threads/protocol.ts";
import type { ManagerStatus, NodeUsage } from "../../../../net/rpc/methods.ts";
import { within } from "../../../../net/wait.ts";
import type { Overview } from "../../../specs/overview.ts";
import type { Alert, HealthReport } from "./alert.ts";
import { observeDeliveries } from "./check-deliveries.ts";
import { observeLostImages } from "./check-images.ts";
import type { AlertMemory } from "./check.ts";
import { type CacheDeps, type CachedView, createClusterCache } from "./cluster-cache.ts";
import { type Assessment, assessHealth } from "./model.ts";
import type { ManagerObservation, Observations, PoolObservation } from "./observations.ts";
import { observeStandbys } from "./observe-standbys.ts";
import {
  observeBackups,
  observeCertificates,
  observeDeployments,
  observeVolumes,
} from "./observe-state.ts";
import { buildOverview, filterOverview } from "./overview.ts";
import { createOverviewLog, type OverviewLog } from "./overview-log.ts";
import { createProbe, type Probe } from "./probe.ts";
import { groupAlerts } from "./report.ts";
import { activeFences } from "./service-state.ts";
import { createUsageProbe } from "./usage-probe.ts";

/** Longer than a manager without a leader waits before it serves its local state. */
const READ_TIMEOUT_MS = 5_000;
/** Longer than the leader waits for a node's usage. */
const COMPLETE_WAIT_MS = 6_000;
/** The leader responds within this time unless it has just failed. */
const RAFT_WAIT_MS = 250;
const RAFT_PERIOD_MS = 1_000;
const MANAGERS_PERIOD_MS = 15_000;
const MANAGERS_MAX_AGE_MS = 90_000;
const STANDBYS_PERIOD_MS = 5_000;
/** Longer than the time between two reports of the notifier or a scraper. */
const STANDBYS_MAX_AGE_MS = 90_000;
const POOLS_PERIOD_MS = 30_000;
const METERED_POOLS_PERIOD_MS = 15 * 60_000;
/** Thresholds in time are checked this often, if nothing else changes. */
const EVALUATION_PERIOD_MS = 1_000;
/** After a longer pause between reports, the previous alerts say nothing about the present. */
const HISTORY_MAX_AGE_MS = 5 * 60_000;

export type MonitorDeps = CacheDeps & {
  localNode(): { leaderLostMs?: number };
  clusterStatus(): Promise<RaftStatus>;
  managers(): Promise<{ nodeId: string; status?: ManagerStatus }[]>;
  use(request: { nodeId?: string }): Promise<NodeUsage[]>;
  standbys(): Promise<StandbyStatus[]>;
  pools(): Promise<PoolObservation[]>;
  reportBug(where: string, error: unknown): void;
  nowMs(): number;
};

export type ReportOptions = {
  /** Limits the report to these stacks and the nodes that cause their alerts. */
  stacks?: readonly string[] | undefined;
  /** Waits a few seconds for observations that are being collected, instead of reporting their checks as unknown. */
  shouldWait?: boolean;
};

export type HealthMonitor = {
  /** Never fails or hangs: checks that cannot run are reported as unknown. The result must not be modified. */
  report(options?: ReportOptions): Promise<HealthReport>;
  /** @throws {ClusterError} if the cluster state cannot be read. */
  overview(isVisible?: (stack: string | undefined) => boolean): Promise<Overview>;
  /** Only for overviews that are not filtered. */
  overviewLog: OverviewLog;
  /** Continues root alerts that another manager has reported, so that a leader change does not end them early. */
  resume(alerts: Iterable<Pick<Alert, "id" | "kind" | "severity" | "subject">>): void;
};

/** The advice about volumes has the ages of snapshots, which grow while the state stays the same. */
const AGES_PERIOD_MS = 10_000;

/** The observations that depend only on the cluster state. */
type StateObservations = Pick<
  Observations,
  | "backups"
  | "deployments"
  | "failingDestinations"
  | "isRehearsal"
  | "lostImages"
  | "volumes"
  | "stranded"
  | "standbySlots"
  | "failovers"
> & {
  volumesAtMs: number;
  fenceCount: number;
  poolNodeIds: string[];
  overview: Overview;
  usageHints: { readyCount: number; isMetered: boolean };
};

export function createHealthMonitor(
  deps: MonitorDeps,
  monotonicMs: () => number = () => performance.now(),
): HealthMonitor {
  const readCache = createClusterCache(deps);
  const probeDeps = {
    monotonicMs,
    onBug: (error: unknown) => deps.reportBug("health monitor", error),
  };
  const raft = createProbe(() => deps.clusterStatus(), probeDeps);
  const managers = createProbe(() => deps.managers(), probeDeps);
  const usage = createUsageProbe(() => deps.use({}), { ...probeDeps, nowMs: () => deps.nowMs() });
  const standbys = createProbe(() => deps.standbys(), probeDeps);
  const pools = createProbe(() => deps.pools(), probeDeps);
  // The memo is weak, so that it is freed with the cache.
  const memo = new WeakMap<object, StateObservations>();
  let last:
    | { key: string; atMs: number; assessment: Assessment; report?: HealthReport }
    | undefined;
  const resumed = new Map<string, AlertMemory>();

  const observeState = (view: CachedView): StateObservations => {
    const known = memo.get(view.identity);
    const volumes = () => ({ ...observeVolumes(view, deps.nowMs()), volumesAtMs: monotonicMs() });
    // An operation that stalls changes no state.
    const fenceCount = activeFences(view, deps.nowMs()).length;
    if (known?.overview.index === view.index && known.fenceCount === fenceCount)
      return monotonicMs() - known.volumesAtMs < AGES_PERIOD_MS
        ? known
        : Object.assign(known, volumes());
    const nodes = view.nodes();
    const state = {
      overview: buildOverview(view, deps.nowMs()),
      fenceCount,
      backups: observeBackups(view),
      deployments: observeDeployments(view),
      ...volumes(),
      ...observeStandbys(view),
      poolNodeIds: nodes.flatMap(({ id, hasPool }) => (hasPool ? id : [])),
      isRehearsal: isRehearsal(view.cluster()),
      failingDestinations: observeDeliveries(view),
      lostImages: observeLostImages(view),
      usageHints: {
        readyCount: nodes.filter(({ status }) => status.state === "ready").length,
        isMetered: nodes.some((node) => heartbeatPeriodOf(node, 0) > 0),
      },
    };
    memo.set(view.identity, state);
    return state;
  };

  /** Returns the cluster state, or the reason why it cannot be read. */
  const readState = async (): Promise<CachedView | string> => {
    try {
      return (
        (await within(readCache(), READ_TIMEOUT_MS)) ??
        `no response within ${READ_TIMEOUT_MS / 1_000} s`
      );
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      return error.message;
    }
  };

  const observeManagers = (): ManagerObservation[] | undefined => {
    const { members, leaderId } = raft.value(READ_TIMEOUT_MS + COMPLETE_WAIT_MS) ?? {};
    const statuses = new Map(
      managers.value(MANAGERS_MAX_AGE_MS)?.map((each) => [each.nodeId, each.status]),
    );
    return members
      ?.filter(({ isLearner }) => !isLearner)
      .map(({ nodeId, isReachable }) => ({
        nodeId,
        isReachable: nodeId === leaderId || isReachable,
        status: statuses.get(nodeId),
      }));
  };

  const assess = (view: CachedView | string): NonNullable<typeof last> => {
    const { leaderLostMs } = deps.localNode();
    const atMs = monotonicMs();
    const stateKey = typeof view === "string" ? view : view.index;
    const key = [
      stateKey,
      leaderLostMs === undefined,
      ...[managers, usage, standbys, pools].map((it) => it.version()),
    ].join();
    if (last?.key === key && atMs - last.atMs < EVALUATION_PERIOD_MS && resumed.size === 0)
      return last;
    const nowMs = deps.nowMs();
    const problems = Object.entries({
      overview: typeof view === "string" ? view : undefined,
      managers: raft.problem(),
      usage: usage.problem(),
      standbys: standbys.problem(),
    }).filter(([, problem]) => problem !== undefined);
    const observations: Observations = {
      ...(typeof view === "string"
        ? {}
        : { ...observeState(view), certificates: observeCertificates(view, nowMs) }),
      leaderLostMs,
      isAutolocked:
        typeof view !== "string" && view.cluster()?.spec.EncryptionConfig.AutoLockManagers,
      managers: observeManagers(),
      usage: usage.value(),
      // An earlier report would say that a copy is current for as long as the leader does not respond.
      standbys: standbys.problem() === undefined ? standbys.value(STANDBYS_MAX_AGE_MS) : undefined,
      pools: typeof view === "string" ? undefined : observePools(pools, observeState(view)),
      problems: Object.fromEntries(problems),
    };
    const remembered = last && atMs - last.atMs < HISTORY_MAX_AGE_MS ? last.assessment.history : [];
    const history = new Map([...remembered, ...resumed]);
    resumed.clear();
    last = { key, atMs, assessment: assessHealth(observations, nowMs, history) };
    return last;
  };

  return {
    report: async ({ stacks, shouldWait = false } = {}) => {
      const raftAsked = raft.refresh(RAFT_PERIOD_MS);
      const asked = [raftAsked, managers.refresh(MANAGERS_PERIOD_MS)];
      await within(raftAsked, RAFT_WAIT_MS);
      let view = await readState();
      if (typeof view !== "string" && deps.localNode().leaderLostMs === undefined) {
        const { usageHints, standbySlots, poolNodeIds } = observeState(view);
        asked.push(usage.refresh(usageHints));
        if (poolNodeIds.length > 0) asked.push(pools.refresh(poolsPeriodMs(usageHints)));
        if (standbySlots?.length) {
          const standbysAsked = standbys.refresh(STANDBYS_PERIOD_MS);
          asked.push(standbysAsked);
          await within(standbysAsked, RAFT_WAIT_MS);
        }
      }
      if (shouldWait && typeof view !== "string") {
        await within(Promise.all(asked), COMPLETE_WAIT_MS);
        view = await readState();
      }
      const current = assess(view);
      if (stacks) return groupAlerts(current.assessment, stacks);
      current.report ??= groupAlerts(current.assessment);
      return current.report;
    },
    overview: async (isVisible) => {
      const { overview } = observeState(await readCache());
      return isVisible ? filterOverview(overview, isVisible) : overview;
    },
    overviewLog: createOverviewLog(),
    resume: (alerts) => {
      for (const { id, kind, severity, subject } of alerts)
        resumed.set(id, {
          kind,
          subjectId: subject.id,
          sinceMs: deps.nowMs(),
          severity,
          wasRoot: true,
        });
    },
  };
}

const poolsPeriodMs = ({ isMetered }: StateObservations["usageHints"]) =>
  isMetered ? METERED_POOLS_PERIOD_MS : POOLS_PERIOD_MS;

function observePools(
  probe: Probe<PoolObservation[]>,
  { poolNodeIds, usageHints }: StateObservations,
): PoolObservation[] {
  const answers = probe.value(3 * poolsPeriodMs(usageHints)) ?? [];
  const byNode = new Map(answers.map((it) => [it.nodeId, it]));
  return poolNodeIds.map((nodeId) => byNode.get(nodeId) ?? { nodeId, state: "unknown" });
}
