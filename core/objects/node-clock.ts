/** Measures and describes the skew between a host's clock and the time on which the managers agree. */
import { plural, TIME_UNITS } from "../text.ts";

/** Clock skew smaller than this is ignored. */
export const CLOCK_TOLERANCE_MS = 60_000;

/** Formats a skew, such as "2 days ahead" or "1 hour behind". Returns undefined if it is within the tolerance. */
export function describeClockSkew(aheadMs: number): string | undefined {
  const skewMs = Math.abs(aheadMs);
  if (skewMs < CLOCK_TOLERANCE_MS) return undefined;
  const [unit, unitMs] = TIME_UNITS.find(([, ms]) => skewMs >= ms * 0.99) ?? TIME_UNITS[2];
  return `${plural(Math.round(skewMs / unitMs), unit)} ${aheadMs > 0 ? "ahead" : "behind"}`;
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
