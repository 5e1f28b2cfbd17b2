/** Returns the delay after `failures` consecutive failures. It starts at `minMs` and doubles up to `maxMs`. */
export function backOffMs(failures: number, minMs: number, maxMs: number): number {
  // Cap the exponent so that the product stays finite.
  return Math.min(minMs * 2 ** Math.min(failures, 20), maxMs);
}

/**
 * Adds jitter: returns 50% to 100% of `fullMs`, so that clients do not retry in lockstep.
 * `randomFraction` is in [0, 1).
 */
export function withJitterMs(fullMs: number, randomFraction: number): number {
  return fullMs * (0.5 + randomFraction / 2);
}

/** The longest delay that setTimeout supports; with a longer one it fires immediately. */
export const TIMER_MS_MAX = 2 ** 31 - 1;
