/**
 * Assigns each joining node a unique index and its own address in the overlay network (the "mesh address").
 *
 * Indexes up to 4,095 are used first, because only these fit in a netfilter packet mark (`isMarked` in
 * core/objects/node.ts). Higher indexes are assigned only when no node runs version 0.1.0, because that version ignores
 * peers with such an index.
 */
import { ClusterError } from "../errors.ts";
import {
  hasLeft,
  isMarked,
  MARKED_INDEX_MAX,
  NODE_INDEX_MAX,
  type NodeObject,
} from "../objects/node.ts";
import { assert } from "../assert.ts";
import { formatIpv4, parseIpv4, parseIpv4Block } from "../ipv4.ts";
import { UNMARKED_PEERS_LEVEL, clusterLevel, nodeLevel } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { listText } from "../text.ts";

/** The maximum number of hostnames listed in an error message about nodes that need an upgrade. */
const NAMES_MAX = 5;

/** A node's unique index and its own address in the overlay network. */
export type NodeMeshIdentity = { index: number; meshAddress: string };

/** Chooses the index and mesh address for one new node. Throws the same errors as `chooseMeshIdentities`. */
export function chooseMeshIdentity(view: ClusterView): NodeMeshIdentity {
  const [identity] = chooseMeshIdentities(view, 1);
  assert(identity, "chooseMeshIdentities returned no index and mesh address");
  return identity;
}

/**
 * Chooses an unused node index and overlay (mesh) address for up to `count` new nodes. Allocation is round-robin and
 * starts after the newest node's values. This gives a removed node's packet marks and routes time to disappear before
 * its values are reused.
 * @throws {ClusterError} with code `failed-precondition` if the cluster is full, the mesh address pool is exhausted, or
 * nodes running an older version would ignore the new node.
 */
export function chooseMeshIdentities(view: ClusterView, count: number): NodeMeshIdentity[] {
  const pool = view.cluster()?.meshPool;
  assert(pool !== undefined, "Cannot add a node without a cluster object");
  const range = parseIpv4Block(pool);
  assert(range !== undefined, `Mesh pool "${pool}" is not an IPv4 CIDR`);
  const nodes = view.nodes();
  const newest = newestOf(nodes);
  const indexes = chooseIndexes(view, nodes, count);
  const last = (newest && parseIpv4(newest.meshAddress)) ?? range.first;
  const addresses = nextFree(
    { first: range.first + 1, end: range.last - 1, last, count },
    new Set(nodes.map((node) => parseIpv4(node.meshAddress))),
  );
  if (addresses.length === 0) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot add a node: all addresses of the mesh pool ${pool} are in use by ${nodes.length} nodes. Each node needs one internal address from this range; remove unused nodes`,
    );
  }
  return indexes.flatMap((index, position) => {
    const address = addresses[position];
    return address === undefined ? [] : [{ index, meshAddress: formatIpv4(address) }];
  });
}

/** Chooses unused node indexes, preferring indexes that are small enough to be encoded in a netfilter packet mark. */
function chooseIndexes(view: ClusterView, nodes: readonly NodeObject[], count: number): number[] {
  const used = new Set(nodes.map((node) => node.index));
  const marked = nodes.filter(isMarked);
  const indexes = nextFree(
    { first: 1, end: MARKED_INDEX_MAX, last: newestOf(marked)?.index ?? 0, count },
    used,
  );
  if (indexes.length === count) return indexes;
  const clusterFullError = (reason: string) =>
    new ClusterError(
      "failed-precondition",
      `Cannot add a node: the cluster has ${nodes.length} nodes, and ${reason}`,
    );
  const obstacle = whyNoUnmarkedIndexes(view, nodes);
  if (obstacle !== undefined) {
    if (indexes.length > 0) return indexes;
    throw clusterFullError(obstacle);
  }
  const last = newestOf(nodes.filter((node) => !isMarked(node)))?.index ?? MARKED_INDEX_MAX;
  const highRange = { first: MARKED_INDEX_MAX + 1, end: NODE_INDEX_MAX, last };
  indexes.push(...nextFree({ ...highRange, count: count - indexes.length }, used));
  if (indexes.length > 0) return indexes;
  throw clusterFullError(`the limit is ${NODE_INDEX_MAX}; remove unused nodes`);
}

/**
 * Returns the reason why node indexes above MARKED_INDEX_MAX cannot be assigned yet, or undefined if they can. Older
 * shoal versions ignore peers with such indexes. Every node must therefore run a newer version, and the cluster's
 * feature level (its minimum version) must prevent older nodes from joining later.
 */
function whyNoUnmarkedIndexes(view: ClusterView, nodes: readonly NodeObject[]): string | undefined {
  const outdated = nodes.filter((node) => nodeLevel(node) < UNMARKED_PEERS_LEVEL && !hasLeft(node));
  if (outdated.length > 0) {
    const names = outdated.map((node) => node.description?.Hostname ?? node.id);
    return `the limit is ${MARKED_INDEX_MAX} while some nodes run an older shoal: install this version on ${listText(names, NAMES_MAX)}, or remove unused nodes`;
  }
  if (clusterLevel(view) >= UNMARKED_PEERS_LEVEL) return undefined;
  return `the cluster allows only ${MARKED_INDEX_MAX} until it enables the features of the new shoal version, which happens automatically now that all nodes are up to date: try again in a minute`;
}

function newestOf(nodes: readonly NodeObject[]): NodeObject | undefined {
  let newest: NodeObject | undefined;
  for (const node of nodes) {
    const isNewer =
      newest === undefined ||
      node.createdAtMs > newest.createdAtMs ||
      (node.createdAtMs === newest.createdAtMs && node.index > newest.index);
    if (isNewer) newest = node;
  }
  return newest;
}

/** Returns up to `count` unused values after `last`, wrapping around from `end` to `first`. */
function nextFree(
  { first, end, last, count }: { first: number; end: number; last: number; count: number },
  used: ReadonlySet<number | undefined>,
): number[] {
  const size = end - first + 1;
  const free: number[] = [];
  for (let step = 1; step <= size && free.length < count; step += 1) {
    const value = first + ((last - first + step + size) % size);
    if (!used.has(value)) free.push(value);
  }
  return free;
}
