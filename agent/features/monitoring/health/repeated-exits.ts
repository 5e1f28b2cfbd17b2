/** The definition of a crash loop, which the manager applies to the task history and a client to a list of failures. */
import type { RepeatedExits } from "../../../specs/overview.ts";

const EXITS_MIN = 3;
const EXITS_WITHIN_MS = 600_000;

/** Takes the exit times of each replica, and returns the most recent series of exits that is dense enough. */
export function findRepeatedExits(
  exitsByReplica: Iterable<readonly number[]>,
): RepeatedExits | undefined {
  const series: { firstAtMs: number; lastAtMs: number }[] = [];
  for (const times of exitsByReplica) {
    if (times.length < EXITS_MIN) continue;
    const newestFirst = times.toSorted((a, b) => b - a);
    const [lastAtMs = 0, firstAtMs = 0] = [newestFirst[0], newestFirst[EXITS_MIN - 1]];
    if (lastAtMs - firstAtMs <= EXITS_WITHIN_MS) series.push({ firstAtMs, lastAtMs });
  }
  if (series.length === 0) return undefined;
  const newest = series.reduce((a, b) => (b.lastAtMs > a.lastAtMs ? b : a));
  const concurrent = series.filter(({ lastAtMs }) => newest.lastAtMs - lastAtMs <= EXITS_WITHIN_MS);
  return { ...newest, replicas: concurrent.length };
}
