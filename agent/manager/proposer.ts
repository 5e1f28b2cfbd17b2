/**
 * Sends proposals to the Raft leader and waits for their outcome.
 *
 * Normally the proposer registers the proposal's ID and sends the proposal to the leader. This node's state thread
 * reports the outcome when it applies the entry.
 *
 * If the connection to the leader fails first, the proposal may or may not have been appended. The proposer then does
 * the following:
 * 1. It waits for a ReadIndex barrier. Any newer leader has committed an entry of its own by then, so the old leader's
 *    entries are either committed or discarded.
 * 2. If the outcome has been reported, it returns the outcome. Otherwise it resends the proposal. This is safe: a new
 *    leader has never seen it, and the same leader deduplicates it by ID (`proposeAsLeader`). Each attempt is bound to
 *    one term, so a delayed attempt is not appended later.
 * 3. If a snapshot was installed meanwhile, it reports the outcome as unknown, because the snapshot may contain the
 *    proposal.
 *
 * If there is no leader or this manager's disk is full, a proposal is rejected, unless it may already have been
 * appended.
 */
import { assert } from "../../core/assert.ts";
import { ClusterError, type ErrorBody, fromErrorBody } from "../../core/errors.ts";
import type { NodeId, RaftIndex } from "../../core/ids.ts";
import type { Entry, Outcome, Proposal } from "../../core/store/action.ts";
import { decodeProposal, encodeProposal } from "../../core/store/proposal.ts";
import { packEntries } from "../../core/threads/packed-entries.ts";
import type {
  ConsensusResponse,
  ConsensusInput,
  ConsensusOutput,
} from "../../core/threads/protocol.ts";
import { withTimeout } from "../../net/wait.ts";
import { createRecent } from "../platform/host/recent.ts";
import type { WorkerClient } from "../platform/host/worker-client.ts";
import type { ApplyTracker, ExpectedOutcome } from "./applied.ts";
import { type LeaderWatch, REFUSE_AFTER_MS } from "./leader-watch.ts";
import type { ReadBarrier } from "./read-barrier.ts";
import { NO_SPACE, type MembershipStatus } from "./membership-status.ts";

/** Timeout of a proposal, equal to Docker's swarmRequestTimeout. */
export const PROPOSE_TIMEOUT_MS = 20_000;
/** How long to wait for a leader before trying again. */
const LEADER_POLL_MS = 50;
/** How long a proposal waits for a new leader when the current leader is stepping down because of low disk space. */
const HANDOVER_WAIT_MS = 5_000;
const FORWARD_TIMEOUT_MS = 5_000;
/** Minimum number of proposal IDs that a leader remembers in order to detect duplicates. */
const RECENT_PROPOSALS_MIN = 20_000;

export type Leader = { nodeId: NodeId; addr: string; term: number };

export type Proposer = {
  /** Sends a proposal to the leader, and resolves once it has been applied on this manager. */
  propose(proposal: Proposal): Promise<{ index: RaftIndex }>;
  /** Appends an encoded proposal to the Raft log as the leader of `term`, and resolves when it is committed. */
  proposeAsLeader(data: Uint8Array, term?: number): Promise<RaftIndex>;
  /** Call when the Raft thread reports that it has rejected or dropped one of this manager's own proposals. */
  appendFailed(ticket: number, error: ErrorBody): void;
  /** Fails pending proposals with an error saying that their outcome is unknown. */
  stop(): void;
};

type ProposerOptions = {
  nodeId: NodeId;
  consensus: WorkerClient<ConsensusInput, ConsensusResponse, ConsensusOutput>;
  membership: MembershipStatus;
  applied: ApplyTracker;
  barrier: ReadBarrier;
  /** Forwards an encoded proposal to the leader, and resolves when the leader has committed it. */
  forwardProposal(leader: Leader, data: Uint8Array, timeoutMs: number): Promise<void>;
};

/** The state of one proposal in flight. */
type Attempt = {
  data: Uint8Array;
  expected: ExpectedOutcome;
  deadlineMs: number;
  /** The time until which the proposal is retried if the leader rejects it for lack of disk space. */
  diskFullRetryUntilMs: number;
  initialRestoreCount: number;
  /** True if a leader may already have appended the proposal to its log. */
  isUncertain: boolean;
};

export function createProposer(options: ProposerOptions): Proposer {
  const { membership, applied, barrier } = options;
  const { watch } = membership;
  const proposeAsLeader = createDeduplicatingAppender(options);
  const own = createOwnAppender(options);
  let isStopped = false;

  const throwIfCannotSucceed = ({ isUncertain, deadlineMs }: Attempt) => {
    if (isStopped) throw stoppedError();
    const isHopeless = !isUncertain && (watch.lostMs() ?? 0) >= REFUSE_AFTER_MS;
    if (performance.now() >= deadlineMs || isHopeless) throw noQuorumError(watch, isUncertain);
    if (!isUncertain) membership.rejectIfNotInRaft();
  };

  /** Sends the proposal to the leader, and resolves once this manager has applied it. */
  const send = (attempt: Attempt): Promise<void> => {
    const { isLeader, leaderId } = membership.status();
    return isLeader || leaderId === options.nodeId ? own.append(attempt) : forward(attempt);
  };

  const forward = async ({ data, expected, deadlineMs }: Attempt): Promise<void> => {
    const { leaderId, members, term } = membership.status();
    const leader = members.find((member) => member.nodeId === leaderId);
    if (!leader)
      throw new ClusterError(
        "not-leader",
        "The cluster has no leader at the moment; try again after the managers have elected one",
      );
    const { nodeId, addr } = leader;
    const timeoutMs = Math.min(FORWARD_TIMEOUT_MS, Math.max(1, deadlineMs - performance.now()));
    const forwarding = options.forwardProposal({ nodeId, addr, term }, data, timeoutMs);
    await whileLeading(membership, nodeId, forwarding);
    await withTimeout(expected.applied, Math.max(1, deadlineMs - performance.now()), notApplied);
  };

  /**
   * Waits until this manager has applied all committed entries (a read barrier). Retries until the deadline, and
   * returns false on timeout. Call this before resending a proposal, or the proposal could be applied twice.
   */
  const waitForBarrier = async (deadlineMs: number): Promise<boolean> => {
    while (performance.now() < deadlineMs) {
      try {
        await barrier.readIndex();
        return true;
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        await membership.waitForChange(LEADER_POLL_MS);
      }
    }
    return false;
  };

  /**
   * Handles a failed attempt to propose a change. Resolves once it is safe to retry.
   * @throws {ClusterError} if the proposal must not be retried.
   */
  const recover = async (attempt: Attempt, error: ClusterError): Promise<void> => {
    if (error.code === "not-leader" || error.code === "busy") {
      await membership.waitForChange(LEADER_POLL_MS);
      return;
    }
    if (error.details["reason"] === NO_SPACE) {
      // The leader is out of disk space and did not append the proposal. It is transferring leadership, so wait for the
      // next leader.
      if (performance.now() >= attempt.diskFullRetryUntilMs) throw error;
      await membership.waitForChange(LEADER_POLL_MS);
      return;
    }
    if (!["proposal-dropped", "unavailable", "deadline"].includes(error.code)) {
      // This error cannot be retried, for example because this manager was demoted. If an earlier try may have reached
      // the Raft log, report that the outcome is unknown instead.
      throw attempt.isUncertain ? noQuorumError(watch, true) : error;
    }
    // The proposal may or may not be in the leader's log. Wait until this manager either applies the proposal, or has
    // applied all committed entries without seeing it. In the second case it is safe to resend.
    attempt.isUncertain = true;
    const settled = waitForBarrier(attempt.deadlineMs).then((isSettled) => {
      attempt.isUncertain = !isSettled;
    });
    await Promise.race([attempt.expected.applied, settled]);
    if (!attempt.expected.outcome() && applied.restoreCount() !== attempt.initialRestoreCount) {
      throw new ClusterError(
        "deadline",
        "The change may or may not have been made: this manager reloaded the cluster state from the leader during the request. Check the result, and retry if necessary",
      );
    }
  };

  const outcomeOf = async (attempt: Attempt): Promise<Outcome> => {
    const { expected } = attempt;
    for (;;) {
      const outcome = expected.outcome();
      if (outcome) return outcome;
      throwIfCannotSucceed(attempt);
      try {
        await send(attempt);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        await recover(attempt, error);
      }
    }
  };

  return {
    proposeAsLeader,
    appendFailed: own.failed,
    propose: async (proposal) => {
      const nowMs = performance.now();
      const expected = applied.expect(proposal.id);
      let outcome: Outcome;
      try {
        outcome = await outcomeOf({
          data: encodeProposal(proposal),
          expected,
          deadlineMs: nowMs + PROPOSE_TIMEOUT_MS,
          diskFullRetryUntilMs: nowMs + HANDOVER_WAIT_MS,
          initialRestoreCount: applied.restoreCount(),
          isUncertain: false,
        });
      } finally {
        expected.forget();
      }
      if (outcome.type === "refused") {
        const { code, message, details } = outcome;
        throw new ClusterError(code, message, details ? { details } : {});
      }
      return { index: outcome.index };
    },
    stop: () => {
      isStopped = true;
      applied.stop();
    },
  };
}

/**
 * Appends the leader's own proposals. Those of one event share a message to the Raft thread, which responds only if
 * one fails. They need no deduplication, because a proposal is resent only after Raft has given up on it.
 */
function createOwnAppender({ consensus, membership }: ProposerOptions) {
  const pending = new Map<number, (error: Error) => void>();
  let unsent: Entry[] = [];
  let nextTicket = 1;
  const flush = () => {
    consensus.notify({ type: "append", packed: packEntries(unsent) });
    unsent = [];
  };
  return {
    append: ({ data, expected, deadlineMs }: Attempt) =>
      new Promise<void>((resolve, reject) => {
        membership.rejectIfDiskLow();
        const ticket = nextTicket++;
        const settle = (error?: Error | void) => {
          clearTimeout(timer);
          pending.delete(ticket);
          if (error) reject(error);
          else resolve();
        };
        const timer = setTimeout(() => settle(notApplied()), deadlineMs - performance.now());
        pending.set(ticket, settle);
        void expected.applied.then(settle);
        if (unsent.length === 0) queueMicrotask(flush);
        unsent.push({ index: ticket, term: membership.status().term, data });
      }),
    failed: (ticket: number, error: ErrorBody) => pending.get(ticket)?.(fromErrorBody(error)),
  };
}

/**
 * Returns a function that appends proposals to the leader's Raft log. The function ignores a proposal whose ID it has
 * already seen in the same term. Such duplicates occur when a response is lost: the follower cannot tell whether its
 * proposal will commit, so it resends the proposal.
 */
function createDeduplicatingAppender({
  consensus,
  membership,
}: ProposerOptions): Proposer["proposeAsLeader"] {
  const recentProposals = createRecent<{ term: number; work: Promise<RaftIndex> }>(
    RECENT_PROPOSALS_MIN,
  );
  const append = async (data: Uint8Array, term: number): Promise<RaftIndex> => {
    membership.rejectIfDiskLow();
    const limits = { timeoutMs: PROPOSE_TIMEOUT_MS };
    const response = await consensus.request({ type: "propose", data, term }, limits);
    assert(response.type === "committed", "unexpected response to propose");
    return response.index;
  };
  return (data, term = membership.status().term) => {
    const id = proposalIdOf(data);
    const earlier = recentProposals.get(id);
    if (earlier?.term === term) return earlier.work;
    const work = append(data, term);
    // This is a delayed duplicate from an older Raft term, so Raft will reject it. Do not overwrite the record of the
    // newer attempt.
    if (earlier && earlier.term > term) return work;
    recentProposals.set(id, { term, work });
    work.catch((error: unknown) => {
      // Forget a proposal that was definitely not appended, so that it can be retried.
      const wasNotAppended =
        error instanceof ClusterError &&
        (["not-leader", "busy"].includes(error.code) || error.details["reason"] === NO_SPACE);
      if (wasNotAppended && recentProposals.get(id)?.work === work) recentProposals.delete(id);
    });
    return work;
  };
}

/** Extracts the ID from an encoded proposal, usually without parsing it, because the ID is the first JSON field. */
function proposalIdOf(data: Uint8Array): string {
  const start = new TextDecoder().decode(data.subarray(0, PROPOSAL_ID_BYTES));
  return /^\{"id":"([^"\\]+)"/.exec(start)?.[1] ?? decodeProposal(data).id;
}
const PROPOSAL_ID_BYTES = 64;

/** Awaits `work`, but rejects as soon as the leader changes, because a stalled leader may never respond. */
async function whileLeading(membership: MembershipStatus, leaderId: NodeId, work: Promise<void>) {
  const { promise: deposed, reject } = Promise.withResolvers<never>();
  const unsubscribe = membership.listen(() => {
    const currentLeader = membership.status().leaderId;
    if (currentLeader === undefined || currentLeader === leaderId) return;
    reject(
      new ClusterError(
        "unavailable",
        `Manager ${leaderId} lost the leadership while it was handling the request`,
      ),
    );
  });
  try {
    await Promise.race([work, deposed]);
  } finally {
    unsubscribe();
  }
}

function stoppedError(): ClusterError {
  return new ClusterError(
    "unavailable",
    "This node is no longer a manager, or its agent is stopping. It is unknown whether the change was made: check, and retry if necessary",
  );
}

const notApplied = () =>
  new ClusterError(
    "deadline",
    "Timed out waiting for the change to be applied to the cluster state. Check whether it took effect before you retry",
  );

function noQuorumError(watch: LeaderWatch, isUncertain: boolean): ClusterError {
  const error = watch.error();
  if (!isUncertain) return error;
  const text = `${error.message}. It is unknown whether the change was made: check, and retry if necessary`;
  return new ClusterError("no-quorum", text);
}
