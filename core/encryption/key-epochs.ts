/**
 * Turns: 0 to 3, said by the last character of the name of a key of the cluster, or of a node's generation
 * (net/mesh/plan/esp.ts). Of one kind any three in succession have different ones, so that the few that are in use at a
 * time are told apart by four bits, where there is no room for more.
 */

const TURNS = [0, 1, 2, 3];

/** Also of names from before there were turns. */
export function turnOf(name: string): number {
  return Number.parseInt(name.slice(-1), 36) & 3;
}

/** The name with a turn that none of these has; `used`: three at most. */
export function withFreeTurn(name: string, used: readonly string[]): string {
  const taken = new Set(used.map(turnOf));
  return `${name.slice(0, -1)}${TURNS.find((turn) => !taken.has(turn)) ?? 0}`;
}
