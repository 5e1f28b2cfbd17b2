/** Measures and describes the skew between a host's clock and the cluster's time. */

/** A smaller skew is ignored. */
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
 * Returns the correction to a manager's cluster time: the offset on which a majority of managers agree, or else the
 * manager's own. `own` and `told` (the other managers' offsets) are relative to the time that it currently uses.
 */
export function agreedAheadMs(own: number, told: readonly number[]): number {
  const votes = [own, ...told];
  const isAgreed = (one: number) =>
    votes.filter((other) => Math.abs(other - one) < CLOCK_TOLERANCE_MS).length > votes.length / 2;
  return votes.find(isAgreed) ?? own;
}
