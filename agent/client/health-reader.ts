/** Reads a cluster's alerts. For a manager that has no alerts route, it runs the health model on this machine. */
import { ClusterError } from "../../core/errors.ts";
import type { NodeUsage } from "../../net/rpc/methods.ts";
import type { HealthReport } from "../features/monitoring/health/alert.ts";
import type { HealthHistory } from "../features/monitoring/health/check.ts";
import { assessHealth } from "../features/monitoring/health/model.ts";
import type { Observations } from "../features/monitoring/health/observations.ts";
import { createProbe } from "../features/monitoring/health/probe.ts";
import { groupAlerts } from "../features/monitoring/health/report.ts";
import { createUsageProbe } from "../features/monitoring/health/usage-probe.ts";
import type { Overview } from "../specs/overview.ts";
import type { ClusterApi } from "./api-client.ts";

const MANAGERS_PERIOD_MS = 15_000;
/** How often a reader checks whether an old manager has been upgraded. */
const RECHECK_MS = 30_000;
const TOO_OLD = "the manager runs an older shoal version";

export type HealthReader = (options?: {
  /** The current overview, if the caller has it. It saves a request to an old manager. */
  overview?: Observations["overview"];
  /** Waits a few seconds for the nodes' reports, instead of listing their checks as unknown. */
  shouldWait?: boolean;
}) => Promise<HealthReport>;

/** The parts of GET /shoal/v1/status and GET /shoal/v1/managers that the model needs. */
type Status = {
  node: { leaderLostMs?: number };
  raft: {
    leaderId: string | null;
    members: { nodeId: string; isReachable?: boolean; isLearner: boolean }[];
  } | null;
};
type Managers = { managers: NonNullable<Observations["managers"]> };

/** Returns a function to call for each report. It throws a ClusterError if the manager cannot be asked. */
export function createHealthReader(api: Pick<ClusterApi, "json">): HealthReader {
  const evaluateLocally = createLocalModel(api);
  let recheckAtMs = 0;
  return async (options = {}) => {
    if (performance.now() >= recheckAtMs) {
      try {
        return (await api.json(
          `/shoal/v1/alerts${options.shouldWait ? "?wait=true" : ""}`,
        )) as HealthReport;
      } catch (error) {
        // Version 0.2.0 refuses unknown routes to every role but admin.
        const status = error instanceof ClusterError ? error.details?.["status"] : undefined;
        if (status !== 404 && status !== 403) throw error;
        recheckAtMs = performance.now() + RECHECK_MS;
      }
    }
    return evaluateLocally(options);
  };
}

function createLocalModel(api: Pick<ClusterApi, "json">): HealthReader {
  const probeDeps = {
    monotonicMs: () => performance.now(),
    // An unreadable response only makes its checks unknown.
    onBug: () => undefined,
  };
  const usage = createUsageProbe(
    async () => (await api.json("/shoal/v1/use")) as NodeUsage[],
    probeDeps,
  );
  const reports = createProbe(
    async () => (await api.json("/shoal/v1/managers")) as Managers,
    probeDeps,
  );
  let history: HealthHistory = new Map();
  return async (options = {}) => {
    const overview = options.overview ?? ((await api.json("/shoal/v1/picture")) as Overview);
    const readyCount = overview.nodes.filter(({ state }) => state === "ready").length;
    const asked = [
      usage.refresh({ readyCount, isMetered: false }),
      reports.refresh(MANAGERS_PERIOD_MS),
    ];
    if (options.shouldWait) await Promise.all(asked);
    const { node, raft } = (await api.json("/shoal/v1/status")) as Status;
    const reported = reports.value(3 * MANAGERS_PERIOD_MS)?.managers;
    const usageProblem = usage.problem();
    const observations: Observations = {
      overview,
      leaderLostMs: node.leaderLostMs,
      managers: raft?.members
        .filter(({ isLearner }) => !isLearner)
        .map(({ nodeId, isReachable }) => ({
          nodeId,
          isReachable: nodeId === raft.leaderId || isReachable,
          status: reported?.find((manager) => manager.nodeId === nodeId)?.status,
        })),
      usage: usage.value(),
      problems: {
        backups: TOO_OLD,
        deployments: TOO_OLD,
        certificates: TOO_OLD,
        lostImages: TOO_OLD,
        ...(usageProblem === undefined ? {} : { usage: usageProblem }),
      },
    };
    const assessment = assessHealth(observations, Date.now(), history);
    ({ history } = assessment);
    return groupAlerts(assessment);
  };
}
