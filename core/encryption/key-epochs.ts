/**
 * Key epochs. The last character of a mesh key's ID, or of a node's key generation, encodes an epoch from 0 to 3. Any
 * three consecutive keys or generations have different epochs, so four bits are enough to distinguish all combinations
 * that are in use at once (net/mesh/plan/esp.ts).
 */

const EPOCHS = [0, 1, 2, 3];

/** Returns the epoch encoded in a name. It also works for names created before epochs existed. */
export function epochOf(name: string): number {
  return Number.parseInt(name.slice(-1), 36) & 3;
}

/** Replaces the name's last character with an epoch that none of the `used` names (at most three) has. */
export function withFreeEpoch(name: string, used: readonly string[]): string {
  const taken = new Set(used.map(epochOf));
  return `${name.slice(0, -1)}${EPOCHS.find((turn) => !taken.has(turn)) ?? 0}`;
}
