/**
 * Runs on the leader and raises the cluster's feature level, which enables the features of newer versions
 * (core/store/levels.ts). The level is raised once all managers have supported the higher level for a minute. During
 * that minute, the last upgraded host can still be rolled back.
 */
import { clusterLevel, commonLevel, OWN_LEVEL } from "../../core/store/levels.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Controller } from "./controller.ts";
import type { Manager } from "./manager.ts";

const PERIOD_MS = 2_000;
export const RAISE_AFTER_MS = 60_000;

export function levelController(options: {
  manager: Pick<Manager, "readLocal" | "propose">;
  /** The feature level that this manager supports. */
  ownLevel?: number;
  /** How long all managers must have supported a higher feature level before it is enabled. @default RAISE_AFTER_MS */
  raiseAfterMs?: number;
  /** A monotonic clock. */
  nowMs?: () => number;
}): Controller {
  const { manager, ownLevel = OWN_LEVEL, raiseAfterMs = RAISE_AFTER_MS } = options;
  const { nowMs = () => performance.now() } = options;
  /** The highest feature level that all managers support, and the time since which they have all supported it. */
  let common: { level: number; sinceMs: number } | undefined;

  const check = async (log: Logger) => {
    const { cluster, level, currentLevel } = manager.readLocal((view) => ({
      cluster: view.cluster(),
      // Finding the managers reads all nodes, so skip it if the level cannot rise.
      level: clusterLevel(view) < ownLevel ? Math.min(commonLevel(view) ?? 0, ownLevel) : ownLevel,
      currentLevel: clusterLevel(view),
    }));
    if (!cluster || level <= currentLevel) {
      common = undefined;
      return;
    }
    if (common?.level !== level) common = { level, sinceMs: nowMs() };
    if (nowMs() - common.sinceMs < raiseAfterMs) return;
    const { id, version } = cluster;
    await manager.propose([
      { type: "update", table: "cluster", id, ifVersion: version, set: { level } },
    ]);
    log.info(
      { was: currentLevel, is: level },
      "Enabled newer shoal features in the cluster (raised its feature level), because all managers now support them",
    );
  };

  return {
    name: "level",
    runsOn: "leader",
    failure:
      "Failed to enable newer shoal features in the cluster (raise its feature level); will retry",
    periodMs: PERIOD_MS,
    start: ({ log }) => {
      // A manager may have been rolled back while another one was the leader.
      common = undefined;
      return () => check(log);
    },
  };
}
