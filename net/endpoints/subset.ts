/**
 * Selects the tasks of a large service that this node balances over. Every node computes its subset from the same
 * endpoint table, so the subsets fit together without coordination.
 *
 * The ready tasks are placed on a ring, which is cut into one segment per live node. A node's subset is its own segment
 * and as many following segments as it needs to reach the service's subset size. Every task is therefore in the same
 * number of subsets, and the subsets differ in size by at most one task.
 */
import type { Peer } from "../../core/dispatcher/assignment.ts";

/** A node's position among the live nodes: `rank` is from 0 to `count - 1`. */
export type NodeRank = { rank: number; count: number };

/** Subsets differ in size by one task. From this size on, that changes a task's load by at most 20%. */
const SIZE_MIN = 5;

/**
 * Ranks a node among the peers that are not down. The node itself always counts, because the first update after a
 * reconnect still lists it as down.
 */
export function rankOf(
  self: Pick<Peer, "index">,
  peers: Iterable<Pick<Peer, "index" | "isDown">>,
): NodeRank {
  const own = reverseBits(self.index);
  let rank = 0;
  let count = 1;
  for (const { index, isDown } of peers) {
    if (isDown || index === self.index) continue;
    count += 1;
    if (reverseBits(index) < own) rank += 1;
  }
  return { rank, count };
}

/**
 * Reverses a 16-bit node index. Nodes that joined together often have the same job, such as serving external clients.
 * Ordering by the reversed index spreads them around the ring, so that their subsets overlap as little as possible.
 */
function reverseBits(index: number): number {
  let reversed = 0;
  for (let bit = 0; bit < 16; bit += 1) reversed = (reversed << 1) | ((index >> bit) & 1);
  return reversed;
}

/** Orders the addresses of a service's ready tasks as on the ring, without duplicates. */
export function ringOf(addresses: readonly string[]): string[] {
  return [...new Set(addresses)]
    .map((address) => ({ address, position: positionOf(address) }))
    .sort((a, b) => a.position - b.position || compareOnRing(a.address, b.address))
    .map(({ address }) => address);
}

/** Compares two addresses in the order of `ringOf`. */
export function compareOnRing(a: string, b: string): number {
  return positionOf(a) - positionOf(b) || (a < b ? -1 : a > b ? 1 : 0);
}

/** Returns a node's subset of the ring. It has at least `size` addresses, or all of them. */
export function subsetOf(
  ring: readonly string[],
  size: number,
  { rank, count }: NodeRank,
): string[] {
  const total = ring.length;
  const segments = Math.min(count, Math.ceil((Math.max(size, SIZE_MIN) * count) / total));
  const startOf = (segment: number) => Math.floor((segment * total) / count);
  const end = startOf(rank + segments);
  return ring.slice(startOf(rank), end).concat(ring.slice(0, Math.max(0, end - total)));
}

/**
 * Returns an address's position on the ring. Consecutive addresses often share a node or a batch of a rolling update,
 * and hashing keeps them from filling one subset. Nodes of different versions must use the same hash.
 */
function positionOf(address: string): number {
  return Bun.hash.xxHash32(address);
}
