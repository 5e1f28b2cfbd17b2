/** A source of randomness. It is injected so that the simulator can make runs deterministic. */
export type Random = {
  /** Returns a uniformly distributed number in [0, 1). */
  next(): number;
  /** Returns `count` random bytes. */
  bytes(count: number): Uint8Array;
};

/** Deterministic generator (xoshiro128**, Blackman and Vigna) for the simulator and tests. */
export function seededRandom(seed: number): Random {
  // Use splitmix32 to expand the seed into the generator's four 32-bit state words.
  let mix = seed >>> 0;
  const word = () => {
    mix = (mix + 0x9e3779b9) >>> 0;
    let z = mix;
    z = Math.imul(z ^ (z >>> 16), 0x85ebca6b);
    z = Math.imul(z ^ (z >>> 13), 0xc2b2ae35);
    return (z ^ (z >>> 16)) >>> 0;
  };
  let [a, b, c, d] = [word(), word(), word(), word()];
  const rotl = (x: number, k: number) => ((x << k) | (x >>> (32 - k))) >>> 0;
  const next32 = () => {
    const result = Math.imul(rotl(Math.imul(b, 5) >>> 0, 7), 9) >>> 0;
    const t = (b << 9) >>> 0;
    c = (c ^ a) >>> 0;
    d = (d ^ b) >>> 0;
    b = (b ^ c) >>> 0;
    a = (a ^ d) >>> 0;
    c = (c ^ t) >>> 0;
    d = rotl(d, 11);
    return result;
  };
  return {
    next: () => next32() / 0x1_0000_0000,
    bytes: (count) => Uint8Array.from({ length: count }, () => next32() & 0xff),
  };
}
