/** Measures and describes the skew between a host's clock and the time on which the managers agree. */

/** Clock skew smaller than this is ignored. */
export const CLOCK_TOLERANCE_MS = 60_000;

const UNITS = [
  ["day", 86_400_000],
  ["hour", 3_600_000],
  ["minute", 60_000],
] as const;

/** Formats a skew, such as "2 days ahead" or "1 hour behind". Returns undefined if it is within the tolerance. */
export function describeClockSkew(aheadMs: number): string | undefined {
  const skewMs = Math.abs(aheadMs);
  if (skewMs < CLOCK_TOLERANCE_MS) return undefined;
  const [unit, unitMs] = UNITS.find(([, ms]) => skewMs >= ms * 0.99) ?? UNITS[2];
  const count = Math.round(skewMs / unitMs);
  return `${count} ${unit}${count === 1 ? "" : "s"} ${aheadMs > 0 ? "ahead" : "behind"}`;
}

/**
 * Finds the time on which most managers' clocks agree. All values are offsets from this manager's current estimate of
 * the cluster time: `ownOffsetMs` for its own clock, and `peerOffsetsMs` for the other managers' clocks. Returns the
 * offset on which a majority agrees, or `ownOffsetMs` if there is no majority.
 */
export function agreedAheadMs(ownOffsetMs: number, peerOffsetsMs: readonly number[]): number {
  const votes = [ownOffsetMs, ...peerOffsetsMs];
  const hasMajority = (candidate: number) =>
    votes.filter((other) => Math.abs(other - candidate) < CLOCK_TOLERANCE_MS).length >
    votes.length / 2;
  return votes.find(hasMajority) ?? ownOffsetMs;
}
