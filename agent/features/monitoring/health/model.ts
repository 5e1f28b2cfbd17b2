/** The health model (DESIGN.md). It does no I/O and reads no clock, so managers and clients can both run it. */
import { ALERT_KINDS, type UnknownCheck } from "./alert.ts";
import { checkBackups } from "./check-backups.ts";
import { checkCapacity, checkManagerDisks } from "./check-capacity.ts";
import { checkCertificates } from "./check-certificates.ts";
import { checkDeliveries } from "./check-deliveries.ts";
import { checkImages } from "./check-images.ts";
import { checkLostQuorum, checkManagers, checkNodes } from "./check-nodes.ts";
import { checkDeployments, checkServices } from "./check-services.ts";
import { checkStandbys } from "./check-standbys.ts";
import { checkVolumes } from "./check-volumes.ts";
import { addMissing, type CheckContext, type HealthHistory } from "./check.ts";
import { type FiringAlert, settle, withoutRepaired } from "./history.ts";
import type { Observations } from "./observations.ts";

/** With a quorum, an election ends well within this time. */
const QUORUM_LOST_MS = 10_000;

export type Assessment = {
  firing: ReadonlyMap<string, FiringAlert>;
  unknown: UnknownCheck[];
  /** The input of the next assessment. */
  history: HealthHistory;
};

export function assessHealth(
  observations: Observations,
  nowMs: number,
  history: HealthHistory = new Map(),
): Assessment {
  const { overview, leaderLostMs } = observations;
  const nodes = new Map(overview?.nodes.map((node) => [node.id, node]));
  const context: CheckContext = {
    observations,
    nowMs,
    history: withoutRepaired(history, overview?.services),
    nodes,
    findings: new Map(),
    unknown: [],
  };
  const isQuorumLost = leaderLostMs !== undefined && leaderLostMs >= QUORUM_LOST_MS;
  if (isQuorumLost) checkLostQuorum(context, leaderLostMs);
  if (overview && !isQuorumLost) {
    checkNodes(context);
    if (leaderLostMs === undefined) checkManagers(context);
    checkCapacity(context);
    checkCertificates(context);
    checkBackups(context, checkServices(context));
    checkVolumes(context);
    checkStandbys(context);
    checkDeployments(context);
    checkImages(context);
    checkDeliveries(context);
  } else checkManagerDisks(context);

  const isStale = leaderLostMs !== undefined || !overview;
  if (isStale) {
    const kinds = ALERT_KINDS.filter((kind) => !isQuorumLost || kind !== "quorum-lost");
    context.unknown = [];
    if (leaderLostMs === undefined) addMissing(context, "overview", kinds);
    else
      context.unknown.push({
        kinds,
        reason: "The cluster has no leader, so its state may be outdated",
      });
  }
  const settled = settle(context);
  return { ...settled, unknown: mergeUnknown(context.unknown) };
}

/** Merges the checks that are unknown for the same subject and reason. */
function mergeUnknown(checks: readonly UnknownCheck[]): UnknownCheck[] {
  const merged = new Map<string, UnknownCheck>();
  for (const check of checks) {
    const key = `${check.subject?.id ?? ""} ${check.reason}`;
    const kinds = new Set([...(merged.get(key)?.kinds ?? []), ...check.kinds]);
    merged.set(key, { ...check, kinds: [...kinds] });
  }
  return [...merged.values()];
}
