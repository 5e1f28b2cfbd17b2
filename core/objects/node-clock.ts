/** Measures and describes the skew between a host's clock and the time on which the managers agree. */

/** Clock skew smaller than this is ignored. */
export const CLOCK_TOLERANCE_MS = 60_000;

const UNITS = [
  ["day", 86_400_000],
  ["hour", 3_600_000],
  ["minute", 60_000],
] as const;

/** Formats a skew, such as "2 days ahead" or "1 hour behind". Returns undefined if it is within the tolerance. */
export function describeAhead(aheadMs: number): string | undefined {
  const byMs = Math.abs(aheadMs);
  if (byMs < CLOCK_TOLERANCE_MS) return undefined;
  const [unit, unitMs] = UNITS.find(([, ms]) => byMs >= ms * 0.99) ?? UNITS[2];
  const count = Math.round(byMs / unitMs);
  return `${count} ${unit}${count === 1 ? "" : "s"} ${aheadMs > 0 ? "ahead" : "behind"}`;
}

/**
 * Returns the correction that a manager must apply to its current cluster time. Each input is the offset of a clock
 * from that time: `own` for this manager's clock, and `told` for those of the other managers. The result is the offset
 * on which a majority agrees, or `own` if there is no majority.
 */
export function agreedAheadMs(own: number, told: readonly number[]): number {
  const votes = [own, ...told];
  const isAgreed = (one: number) =>
    votes.filter((other) => Math.abs(other - one) < CLOCK_TOLERANCE_MS).length > votes.length / 2;
  return votes.find(isAgreed) ?? own;
}
