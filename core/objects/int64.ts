/** The stored form of the Docker API's 64-bit integers. See "Types" in agent/api/DESIGN.md. */

/**
 * A number if JavaScript prints it with the same digits, and otherwise a string of those digits. Each value has one
 * form, so `===` compares exactly. Number() is precise enough for durations and amounts.
 */
export type Int64 = number | `${bigint}`;

export const INT64_MIN = -(2n ** 63n);
export const INT64_MAX = 2n ** 63n - 1n;
export const UINT64_MAX = 2n ** 64n - 1n;

export function toInt64(value: bigint | number): Int64 {
  const number = Number(value);
  return String(number) === String(value) ? number : `${BigInt(value)}`;
}

/** Converts by way of the digits, because those of a large number may differ from its binary value. */
export function toBigInt(value: Int64): bigint {
  return BigInt(String(value));
}

/** Increments an unsigned counter such as ForceUpdate, which wraps around as in Go. */
export function increment(counter: Int64 = 0): Int64 {
  return toInt64(BigInt.asUintN(64, toBigInt(counter) + 1n));
}
