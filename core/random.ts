/** A source of randomness. It is injected so that the simulator can make runs deterministic. */
export type Random = {
  /** Returns a uniformly distributed number in [0, 1). */
  next(): number;
  /** Returns `count` random bytes. */
  bytes(count: number): Uint8Array;
};
