/** Collects the nodes' resource usage and certificate status for the health model. */
import type { UsageObservation } from "./observations.ts";
import { createProbe, type ProbeDeps } from "./probe.ts";

const PERIOD_MS = 60_000;
/** A node that sends one heartbeat a minute is on a metered link. */
const METERED_PERIOD_MS = 15 * 60_000;
const RETRY_MS = 10_000;
/** A reading stays valid for this many periods, so that one missed response does not make a check unknown. */
const VALID_PERIODS = 3;

export type UsageProbe = {
  refresh(cluster: { readyCount: number; isMetered: boolean }): Promise<void>;
  value(): UsageObservation[] | undefined;
  problem(): string | undefined;
  version(): number;
};

export function createUsageProbe(
  request: () => Promise<readonly UsageObservation[]>,
  deps: ProbeDeps & { nowMs?(): number },
): UsageProbe {
  let readings = new Map<string, { usage: UsageObservation; atMs: number }>();
  let periodMs = PERIOD_MS;
  let readyCount = 0;
  let respondedCount = 0;
  /** On metered links, such a reading would leave the routes unknown until the next period. */
  let hasRecount = false;
  /** A ready node that did not respond is asked once more, and then only at the normal period. */
  let retriesLeft = 1;

  const probe = createProbe(async () => {
    const nodes = await request();
    const atMs = deps.monotonicMs();
    const before = readings;
    readings = new Map(
      nodes.map(
        ({
          nodeId,
          host,
          certificate,
          problem,
          failingRoutes,
          servedRoutes,
          isRecounting,
          isProxyDown,
        }) => {
          const old = before.get(nodeId);
          if (!host && old?.usage.host && atMs - old.atMs < VALID_PERIODS * periodMs)
            return [nodeId, old];
          const usage = {
            nodeId,
            ...(host ? { host } : {}),
            ...(certificate ? { certificate } : {}),
            ...(failingRoutes && { failingRoutes }),
            ...(servedRoutes && { servedRoutes }),
            ...(isProxyDown ? { isProxyDown } : {}),
            ...((failingRoutes ?? servedRoutes ?? isProxyDown) && {
              atMs: deps.nowMs?.() ?? Date.now(),
            }),
            ...(isRecounting ? { isRecounting } : {}),
            ...(problem === undefined ? {} : { problem }),
          };
          return [nodeId, { usage, atMs }];
        },
      ),
    );
    respondedCount = nodes.filter(({ host }) => host).length;
    hasRecount = nodes.some(({ isRecounting }) => isRecounting);
    retriesLeft -= 1;
    return [...readings.values()].map(({ usage }) => usage);
  }, deps);

  return {
    refresh: (cluster) => {
      periodMs = cluster.isMetered ? METERED_PERIOD_MS : PERIOD_MS;
      if (cluster.readyCount > readyCount) retriesLeft = 2;
      ({ readyCount } = cluster);
      const isIncomplete =
        probe.problem() !== undefined || (respondedCount < readyCount && retriesLeft > 0);
      return probe.refresh(isIncomplete ? RETRY_MS : hasRecount ? PERIOD_MS : periodMs);
    },
    value: () => probe.value(VALID_PERIODS * periodMs),
    problem: () => probe.problem(),
    version: () => probe.version(),
  };
}
