/** Quorum arithmetic. Source: Raft paper §5.2 and §5.3. */
import type { NodeId } from "../ids.ts";

/** Returns the size of a majority of `count` voters. */
export function majority(count: number): number {
  return Math.floor(count / 2) + 1;
}

/** Returns the highest value that a majority of the voters has reached, or 0 if there are no voters. */
export function quorumValue(voters: readonly NodeId[], valueOf: (voter: NodeId) => number): number {
  if (voters.length === 0) return 0;
  const values = voters.map(valueOf).sort((a, b) => b - a);
  return values[majority(voters.length) - 1] ?? 0;
}

/** The state of an election. It is `lost` once the outstanding votes can no longer produce a majority. */
export type VoteResult = "won" | "lost" | "pending";

/** Returns the state of an election, given the votes received so far. */
export function voteResult(
  voters: readonly NodeId[],
  votes: ReadonlyMap<NodeId, boolean>,
): VoteResult {
  let granted = 0;
  let missing = 0;
  for (const voter of voters) {
    const vote = votes.get(voter);
    if (vote === undefined) missing++;
    else if (vote) granted++;
  }
  const needed = majority(voters.length);
  if (voters.length > 0 && granted >= needed) return "won";
  return granted + missing < needed || voters.length === 0 ? "lost" : "pending";
}
