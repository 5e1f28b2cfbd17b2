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

/**
 * Returns a node's subset of the ready tasks' addresses, in their given order. It has at least `size` addresses, or all
 * of them if `size` is undefined.
 */
export function subsetOf(
  addresses: readonly string[],
  size: number | undefined,
  { rank, count }: NodeRank,
): readonly string[] {
  const total = addresses.length;
  if (size === undefined || total === 0) return addresses;
  const segments = Math.ceil((Math.max(size, SIZE_MIN) * count) / total);
  if (segments >= count) return addresses;
  const positions = new Uint32Array(total);
  addresses.forEach((address, index) => {
    positions[index] = positionOf(address);
  });
  const ring = positions.toSorted();
  const startOf = (segment: number) => Math.floor((segment * total) / count);
  const first = ring[startOf(rank)] ?? 0;
  const last = ring[(startOf(rank + segments) - 1) % total] ?? 0;
  // Unsigned subtraction measures the distance along the ring, also across its end.
  const length = (last - first) >>> 0;
  return addresses.filter((_, index) => ((positions[index] ?? 0) - first) >>> 0 <= length);
}

/**
 * Returns an address's position on the ring. Consecutive addresses often share a node or a batch of a rolling update,
 * and hashing keeps them from filling one subset. Nodes of different versions must use the same hash.
 */
function positionOf(address: string): number {
  return Bun.hash.xxHash32(address);
}
