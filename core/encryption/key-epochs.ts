/**
 * Key epochs for encrypted overlay networks. An epoch is a number from 0 to 3 that tells successive keys apart.
 *
 * Two values are rotated: the cluster key, and each node's "generation", a random value from which the node derives its
 * sending keys. The last character of a key ID or generation encodes its epoch. Any three consecutive values have
 * different epochs. Four bits therefore identify every pair of key and generation that is in use at the same time
 * (net/mesh/plan/esp.ts).
 */

const EPOCHS = [0, 1, 2, 3];

/**
 * Returns the epoch of a key: a number from 0 to 3 that tells successive keys apart. It is encoded in the last
 * character of `name`. Names that were created before epochs existed also give a valid result.
 */
export function epochOf(name: string): number {
  return Number.parseInt(name.slice(-1), 36) & 3;
}

/**
 * Replaces the last character of `name` with a digit from 0 to 3 (the key's epoch) that no name in `used` has. `used`
 * must have at most three names.
 */
export function withFreeEpoch(name: string, used: readonly string[]): string {
  const taken = new Set(used.map(epochOf));
  return `${name.slice(0, -1)}${EPOCHS.find((epoch) => !taken.has(epoch)) ?? 0}`;
}
