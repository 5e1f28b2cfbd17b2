import { assert } from "../assert.ts";
import type { UnixMs } from "../ids.ts";

const RENEW_FROM = 0.5;
const RENEW_UNTIL = 0.8;

/**
 * Returns the time at which a node should renew its certificate: a random point between 50% and 80% of its lifetime.
 * Nodes that joined together then renew at different times, and 20% remains for retries. `unitRandom` is in [0, 1). A
 * result in the past means that renewal is due now.
 *
 * Source: SwarmKit ca/renewer.go, calculateRandomExpiry.
 */
export function renewAtMs(
  certificate: { notBeforeMs: UnixMs; notAfterMs: UnixMs },
  unitRandom: number,
): UnixMs {
  assert(unitRandom >= 0 && unitRandom < 1, `Random value ${unitRandom} is not in [0, 1)`);
  const lifeMs = certificate.notAfterMs - certificate.notBeforeMs;
  assert(lifeMs > 0, `A certificate's lifetime must be positive, got ${lifeMs} ms`);
  const fraction = RENEW_FROM + (RENEW_UNTIL - RENEW_FROM) * unitRandom;
  return Math.floor(certificate.notBeforeMs + lifeMs * fraction);
}
