/**
 * Chooses a node for a task according to the service's spread preferences.
 *
 * The nodes are arranged in a tree with one level per preference. Each level has one branch per label value, and one
 * for nodes without the label. At each level, the branch with the fewest tasks of the service wins. Tasks on nodes that
 * cannot take the new task are counted too, so that a full branch does not look empty.
 *
 * Source: SwarmKit manager/scheduler/nodeset.go, and nodeLess in scheduler.go.
 */
import { assert } from "../assert.ts";
import { labelOf } from "../placement/constraint.ts";
import { FAILURES_MAX, type NodeInfo } from "../placement/node-info.ts";

export type Candidate = {
  info: NodeInfo;
  /** The number of recent failures of this service version on the node. */
  failureCount: number;
  /** The number of the service's tasks on the node. */
  serviceCount: number;
};

export type Branch = {
  /** The number of the service's tasks on all nodes in this branch. */
  taskCount: number;
  candidateCount: number;
  children: Map<string, Branch>;
  /**
   * In a leaf: the suitable nodes, as a binary heap ordered by `compareCandidates` with the best node first. Empty in
   * other branches.
   */
  candidates: Candidate[];
};

/** Builds the tree in O(nodes × preferences). Unsuitable nodes add to the task counts, but are not candidates. */
export function buildTree(
  descriptors: readonly string[],
  nodes: Iterable<{ candidate: Candidate; isSuitable: boolean }>,
): Branch {
  const root = emptyBranch();
  const leaves: Branch[] = [];
  for (const { candidate, isSuitable } of nodes) {
    let leaf = root;
    for (leaf of pathOf(root, descriptors, candidate)) {
      leaf.taskCount += candidate.serviceCount;
      if (isSuitable) leaf.candidateCount += 1;
    }
    if (!isSuitable) continue;
    if (leaf.candidates.push(candidate) === 1) leaves.push(leaf);
  }
  for (const { candidates } of leaves) {
    for (let position = candidates.length >> 1; position >= 0; position -= 1)
      siftDown(candidates, position);
  }
  return root;
}

/** Returns the best node for the next task, or undefined if no suitable node is left. It runs in O(branches). */
export function choose(root: Branch): Candidate | undefined {
  let branch = root;
  while (branch.children.size > 0) {
    let next: Branch | undefined;
    for (const child of branch.children.values()) {
      const isBetter = next === undefined || child.taskCount < next.taskCount;
      if (child.candidateCount > 0 && isBetter) next = child;
    }
    if (next === undefined) return undefined;
    branch = next;
  }
  return branch.candidates[0];
}

/**
 * Records that a task was placed on `candidate`, in O(log nodes) time. Removes the node from the tree unless
 * `isStillSuitable` is true. `candidate` must be the last result of `choose`, and no other node's counts may have
 * changed since that call.
 */
export function place(
  root: Branch,
  descriptors: readonly string[],
  candidate: Candidate,
  isStillSuitable: boolean,
): void {
  candidate.serviceCount += 1;
  for (const branch of pathOf(root, descriptors, candidate)) branch.taskCount += 1;
  if (isStillSuitable) siftDown(heapOf(root, descriptors, candidate), 0);
  else discard(root, descriptors, candidate);
}

/** Removes `candidate`, which must be the last result of `choose`, from the tree. Its tasks still count. */
export function discard(root: Branch, descriptors: readonly string[], candidate: Candidate): void {
  for (const branch of pathOf(root, descriptors, candidate)) branch.candidateCount -= 1;
  const candidates = heapOf(root, descriptors, candidate);
  const last = candidates.pop();
  if (last && last !== candidate) candidates[0] = last;
  siftDown(candidates, 0);
}

/** Sifts the candidate at index `start` down the heap. */
function siftDown(heap: Candidate[], start: number): void {
  const moving = heap[start];
  let position = start;
  while (moving) {
    const left = heap[2 * position + 1];
    const right = heap[2 * position + 2];
    const isRight = left && right && compareCandidates(right, left) < 0;
    const better = isRight ? right : left;
    if (!better || compareCandidates(moving, better) < 0) break;
    heap[position] = better;
    position = 2 * position + (isRight ? 2 : 1);
    heap[position] = moving;
  }
}

/**
 * Orders nodes from best to worst for a task. In order of priority, it prefers the node with:
 * 1. fewer recent failures, but only if either node has at least FAILURES_MAX
 * 2. fewer tasks of the service
 * 3. fewer tasks in total
 * 4. the lower node ID
 */
export function compareCandidates(a: Candidate, b: Candidate): number {
  if (a.failureCount >= FAILURES_MAX || b.failureCount >= FAILURES_MAX) {
    if (a.failureCount !== b.failureCount) return a.failureCount - b.failureCount;
  }
  return (
    a.serviceCount - b.serviceCount ||
    a.info.count - b.info.count ||
    (a.info.node.id < b.info.node.id ? -1 : 1)
  );
}

function emptyBranch(): Branch {
  return { taskCount: 0, candidateCount: 0, children: new Map(), candidates: [] };
}

/** Returns the branches from the root to the candidate's leaf, creating any that are missing. */
function pathOf(root: Branch, descriptors: readonly string[], { info }: Candidate): Branch[] {
  const path = [root];
  let branch = root;
  for (const descriptor of descriptors) {
    const value = labelOf(info.node, descriptor) ?? "";
    let child = branch.children.get(value);
    if (!child) {
      child = emptyBranch();
      branch.children.set(value, child);
    }
    path.push(child);
    branch = child;
  }
  return path;
}

function heapOf(root: Branch, descriptors: readonly string[], chosen: Candidate): Candidate[] {
  const { candidates } = pathOf(root, descriptors, chosen).at(-1) ?? root;
  assert(candidates[0] === chosen, "Only the candidate that was chosen last can be changed");
  return candidates;
}
