/**
 * Proposals, from this manager to the leader and back to their outcome.
 *
 * A proposal's outcome is learnt where it is applied: its id is registered, the bytes are brought to the leader, and
 * then this node's own state thread reports the id. When the way to the leader breaks in between, whether it was
 * appended is unknown; then
 *   1. a ReadIndex barrier is passed (a leader of a later term has committed an entry of its own, so
 *      whatever the old leader appended is now either committed or gone for ever);
 *   2. if the outcome has been seen by then, it is the answer; if not, the same proposal is sent
 *      again: a leader of a later term has never had it, and the same leader, which may still be
 *      about to commit it, knows it by its id and appends it once (proposeAsLeader). Each attempt is
 *      for one term, so that one that was long under way is not appended later. Only when a
 *      snapshot was installed meanwhile is the outcome unknown for good (it may lie inside), and the
 *      caller is told so.
 *
 * A proposal that nobody can have appended is refused when there is no leader, or no room on this manager's disk.
 */
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId, RaftIndex } from "../../core/ids.ts";
import type { Outcome, Proposal } from "../../core/store/action.ts";
import { decodeProposal, encodeProposal } from "../../core/store/proposal.ts";
import type {
  ConsensusAnswer,
  ConsensusInput,
  ConsensusOutput,
} from "../../core/threads/protocol.ts";
import { within } from "../../net/rpc/timeout.ts";
import { createRecent } from "../host/recent.ts";
import type { WorkerClient } from "../host/worker-client.ts";
import type { Applied, ExpectedOutcome } from "./applied.ts";
import { type LeaderWatch, REFUSE_AFTER_MS } from "./leader-watch.ts";
import type { ReadBarrier } from "./read-barrier.ts";
import { NO_SPACE, type Standing } from "./membership-status.ts";

/** How long a proposal may take, as stock Swarm's swarmRequestTimeout. */
export const PROPOSE_TIMEOUT_MS = 20_000;
/** How long to wait for a leader before trying again. */
const LEADER_POLL_MS = 50;
/** How long a proposal waits for the next leader, when one without room on disk hands over. */
const HANDOVER_WAIT_MS = 5_000;
const FORWARD_TIMEOUT_MS = 5_000;
/** How many proposals a leader remembers at least, to know them when they come a second time. */
const TAKEN_MIN = 20_000;

export type Leader = { nodeId: NodeId; addr: string; term: number };

export type Proposer = {
  /** As Manager.proposeRaw. */
  propose(proposal: Proposal): Promise<{ index: RaftIndex }>;
  /** As Manager.proposeAsLeader. */
  proposeAsLeader(data: Uint8Array, term?: number): Promise<RaftIndex>;
  /** Proposals under way are told that their outcome is unknown. */
  stop(): void;
};

type ProposerOptions = {
  nodeId: NodeId;
  consensus: WorkerClient<ConsensusInput, ConsensusAnswer, ConsensusOutput>;
  standing: Standing;
  applied: Applied;
  barrier: ReadBarrier;
  /** As ManagerOptions. */
  forwardProposal(leader: Leader, data: Uint8Array, timeoutMs: number): Promise<void>;
};

/** One proposal on its way. */
type Attempt = {
  data: Uint8Array;
  expected: ExpectedOutcome;
  deadlineMs: number;
  /** A leader without room is waited for until then. */
  refusedUntilMs: number;
  restoredBefore: number;
  /** Somebody may have appended it. */
  isUncertain: boolean;
};

export function createProposer(options: ProposerOptions): Proposer {
  const { standing, applied, barrier } = options;
  const { watch } = standing;
  const proposeAsLeader = takeOnce(options);
  let isStopped = false;

  const refuseHopeless = ({ isUncertain, deadlineMs }: Attempt) => {
    if (isStopped) throw stoppedError();
    const isHopeless = !isUncertain && (watch.lostMs() ?? 0) >= REFUSE_AFTER_MS;
    if (performance.now() >= deadlineMs || isHopeless) throw giveUp(watch, isUncertain);
    if (!isUncertain) standing.refuseOutsideOfRaft();
  };

  const bringToLeader = async ({ data, deadlineMs }: Attempt): Promise<void> => {
    const { isLeader, leaderId, members, term } = standing.status();
    if (isLeader || leaderId === options.nodeId) {
      await proposeAsLeader(data);
      return;
    }
    const leader = members.find((member) => member.nodeId === leaderId);
    if (!leader) throw new ClusterError("not-leader", "There is no leader at the moment");
    const { nodeId, addr } = leader;
    const timeoutMs = Math.min(FORWARD_TIMEOUT_MS, Math.max(1, deadlineMs - performance.now()));
    const forwarding = options.forwardProposal({ nodeId, addr, term }, data, timeoutMs);
    await whileLeading(standing, nodeId, forwarding);
  };

  /** True once a barrier has been passed: one that fails settles nothing, and to send again could apply it twice. */
  const settleBy = async (deadlineMs: number): Promise<boolean> => {
    while (performance.now() < deadlineMs) {
      try {
        await barrier.round();
        return true;
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        await standing.waitForChange(LEADER_POLL_MS);
      }
    }
    return false;
  };

  /** Returns when it may be tried again. @throws {ClusterError} what the user is to know. */
  const recover = async (attempt: Attempt, error: ClusterError): Promise<void> => {
    if (error.code === "not-leader" || error.code === "busy") {
      await standing.waitForChange(LEADER_POLL_MS);
      return;
    }
    if (error.details["reason"] === NO_SPACE) {
      // Refused before it was appended. The leader hands over if it can.
      if (performance.now() >= attempt.refusedUntilMs) throw error;
      await standing.waitForChange(LEADER_POLL_MS);
      return;
    }
    if (!["proposal-dropped", "unavailable", "deadline"].includes(error.code)) {
      // A refusal of this attempt says nothing of an earlier one (demoted in between, say).
      throw attempt.isUncertain ? giveUp(watch, true) : error;
    }
    // Unknown whether it was appended: see the head of this file.
    attempt.isUncertain = true;
    const settled = settleBy(attempt.deadlineMs).then((isSettled) => {
      attempt.isUncertain = !isSettled;
    });
    await Promise.race([attempt.expected.seen, settled]);
    if (!attempt.expected.outcome() && applied.restoreCount() !== attempt.restoredBefore) {
      throw new ClusterError(
        "deadline",
        "It is unknown whether the change was made: this manager caught up by a snapshot meanwhile; look, and repeat it if it was not",
        { retry: "later" },
      );
    }
  };

  const outcomeOf = async (attempt: Attempt): Promise<Outcome> => {
    const { expected, deadlineMs } = attempt;
    for (;;) {
      const outcome = expected.outcome();
      if (outcome) return outcome;
      refuseHopeless(attempt);
      try {
        await bringToLeader(attempt);
        await within(expected.seen, Math.max(1, deadlineMs - performance.now()), notApplied);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        await recover(attempt, error);
      }
    }
  };

  return {
    proposeAsLeader,
    propose: async (proposal) => {
      const nowMs = performance.now();
      const expected = applied.expect(proposal.id);
      let outcome: Outcome;
      try {
        outcome = await outcomeOf({
          data: encodeProposal(proposal),
          expected,
          deadlineMs: nowMs + PROPOSE_TIMEOUT_MS,
          refusedUntilMs: nowMs + HANDOVER_WAIT_MS,
          restoredBefore: applied.restoreCount(),
          isUncertain: false,
        });
      } finally {
        expected.forget();
      }
      if (outcome.type === "refused") {
        const { code, message, details } = outcome;
        throw new ClusterError(code, message, details ? { details } : {});
      }
      await applied.wait(outcome.index, PROPOSE_TIMEOUT_MS);
      return { index: outcome.index };
    },
    stop: () => {
      isStopped = true;
      applied.stop();
    },
  };
}

/**
 * Gives proposals to consensus, and remembers for which term. One whose answer was lost comes again, and must not be
 * appended beside itself: a barrier of the same term does not tell what became of it.
 */
function takeOnce({ consensus, standing }: ProposerOptions): Proposer["proposeAsLeader"] {
  const taken = createRecent<{ term: number; work: Promise<RaftIndex> }>(TAKEN_MIN);
  const append = async (data: Uint8Array, term: number): Promise<RaftIndex> => {
    standing.refuseWithoutSpace();
    const limits = { timeoutMs: PROPOSE_TIMEOUT_MS };
    const answer = await consensus.request({ type: "propose", data, term }, limits);
    assert(answer.type === "committed", "propose is answered by committed");
    return answer.index;
  };
  return (data, term = standing.status().term) => {
    const id = proposalIdOf(data);
    const known = taken.get(id);
    if (known?.term === term) return known.work;
    const work = append(data, term);
    // One that was long under way: consensus refuses it, and what is known of a later term stays.
    if (known && known.term > term) return work;
    taken.set(id, { term, work });
    work.catch((error: unknown) => {
      // It was not appended; whoever waits for it is told so.
      const isUntaken =
        error instanceof ClusterError &&
        (["not-leader", "busy"].includes(error.code) || error.details["reason"] === NO_SPACE);
      if (isUntaken && taken.get(id)?.work === work) taken.delete(id);
    });
    return work;
  };
}

/** The id in an encoded proposal, which JSON.stringify wrote first. */
function proposalIdOf(data: Uint8Array): string {
  const start = new TextDecoder().decode(data.subarray(0, PROPOSAL_ID_BYTES));
  return /^\{"id":"([^"\\]+)"/.exec(start)?.[1] ?? decodeProposal(data).id;
}
const PROPOSAL_ID_BYTES = 64;

/** Rejects as soon as another leads: a leader that stands still answers nothing until it wakes. */
async function whileLeading(standing: Standing, leaderId: NodeId, work: Promise<void>) {
  const { promise: deposed, reject } = Promise.withResolvers<never>();
  const end = standing.listen(() => {
    const now = standing.status().leaderId;
    if (now === undefined || now === leaderId) return;
    reject(new ClusterError("unavailable", `Manager ${leaderId} does not lead any more`));
  });
  try {
    await Promise.race([work, deposed]);
  } finally {
    end();
  }
}

function stoppedError(): ClusterError {
  return new ClusterError(
    "unavailable",
    "This node stopped being a manager, or its agent stops. It is unknown whether the change was made: look, and repeat it if it was not",
    { retry: "later" },
  );
}

const notApplied = () => new ClusterError("deadline", "The proposal was not applied in time");

function giveUp(watch: LeaderWatch, isUncertain: boolean): ClusterError {
  const error = watch.error();
  if (!isUncertain) return error;
  const text = `${error.message}. It is unknown whether the change was made: look, and repeat it if it was not`;
  return new ClusterError("no-quorum", text, { retry: "later" });
}
