/**
 * Key epochs for encrypted overlay networks. An epoch is a number from 0 to 3 that tells successive keys apart.
 *
 * Each cluster key has an epoch, encoded in the last character of its ID. So does each key generation, which is the
 * random value from which a node derives its sending keys. Any three consecutive keys or generations have different
 * epochs. Four bits therefore identify every combination of key and generation that is in use at once
 * (net/mesh/plan/esp.ts).
 */

const EPOCHS = [0, 1, 2, 3];

/**
 * Returns the epoch (0 to 3) encoded in the last character of a key ID or key generation. It also works for values
 * created before epochs existed.
 */
export function epochOf(name: string): number {
  return Number.parseInt(name.slice(-1), 36) & 3;
}

/**
 * Returns the key name `name` with its last character replaced by a free epoch. An epoch is a digit from 0 to 3, and is
 * free if no name in `used` ends with it. `used` must have at most three names.
 */
export function withFreeEpoch(name: string, used: readonly string[]): string {
  const taken = new Set(used.map(epochOf));
  return `${name.slice(0, -1)}${EPOCHS.find((turn) => !taken.has(turn)) ?? 0}`;
}
