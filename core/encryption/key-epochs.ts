/**
 * Key epochs for encrypted overlay networks. The last character of a cluster key's ID, and of a node's key generation
 * (the random value from which it derives its sending keys), encodes an epoch from 0 to 3. Any three consecutive keys
 * or generations have different epochs, so four bits are enough to distinguish all combinations that are in use at once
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
 * Returns `name` with its last character replaced by an epoch (0 to 3) that none of the `used` names has. `used` must
 * have at most three names.
 */
export function withFreeEpoch(name: string, used: readonly string[]): string {
  const taken = new Set(used.map(epochOf));
  return `${name.slice(0, -1)}${EPOCHS.find((turn) => !taken.has(turn)) ?? 0}`;
}
