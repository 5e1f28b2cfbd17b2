/**
 * This manager's view of its Raft group: the leader, the time without a leader, and whether this manager participates.
 * The manager withdraws from Raft if its binary is too old for the cluster or its state has diverged, and pauses while
 * its disk is full. Requests are then rejected with the reason.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { DiskSpace } from "./disk-space.ts";
import { createLeaderWatch, type LeaderWatch, STALE_AFTER_MS } from "./leader-watch.ts";

/** The `details.reason` of errors caused by low disk space on a manager. */
export const NO_SPACE = "no-space";

export type MembershipStatus = {
  readonly watch: LeaderWatch;
  /** Returns the last Raft status. A manager that has withdrawn from Raft reports no leader. */
  status(): RaftStatus;
  /**
   * Like `status()`, but while there is no leader, each member's `isReachable` says whether this manager has recently
   * heard from it.
   */
  shownStatus(): RaftStatus;
  /** Sets the initial Raft status without notifying listeners. */
  begin(status: RaftStatus): void;
  /** Records a Raft status update and notifies listeners. */
  update(status: RaftStatus): void;
  /** Subscribes to status changes and returns a function that unsubscribes. */
  listen(handler: () => void): () => void;
  /** Resolves at the next status change or at the timeout. */
  waitForChange(timeoutMs: number): Promise<void>;
  withdraw(reason: ClusterError): void;
  withdrawalReason(): ClusterError | undefined;
  setDiskSpace(space: DiskSpace): void;
  /** Returns false if this manager has withdrawn from Raft or its disk is full. */
  isInRaft(): boolean;
  /** Whether Raft messages may be exchanged with that peer. */
  mayExchangeWith(peer: NodeId): boolean;
  /**
   * Throws if this manager has withdrawn from Raft, because its state may then be outdated. The error gives the reason
   * for the withdrawal.
   */
  rejectIfWithdrawn(): void;
  /** Throws an `unavailable` error with reason NO_SPACE while disk space is low or critical. */
  rejectIfDiskLow(): void;
  /**
   * Throws if this manager has withdrawn from Raft or its disk is full. It receives no Raft messages in those cases, so
   * waiting for a leader would be pointless.
   */
  rejectIfNotInRaft(): void;
};

export function createMembershipStatus(options: {
  nodeId: NodeId;
  nameOf: (nodeId: NodeId) => string | undefined;
  /** Returns true if the node was evicted by `--force-new-cluster`. Raft messages from such nodes are ignored. */
  isEvicted?: ((nodeId: NodeId) => boolean) | undefined;
  log: Logger;
}): MembershipStatus {
  const { nodeId, log } = options;
  const watch = createLeaderWatch({ nodeId, nameOf: options.nameOf });
  const listeners = new Set<() => void>();
  let status: RaftStatus = {
    term: 0,
    isLeader: false,
    commitIndex: 0,
    appliedIndex: 0,
    members: [],
  };
  let space: DiskSpace | undefined;
  let withdrawal: ClusterError | undefined;

  const setStatus = (next: RaftStatus) => {
    status = withdrawal ? withoutLeader(next) : next;
    watch.observe(status);
    for (const listener of listeners) listener();
  };
  const listen = (handler: () => void) => {
    listeners.add(handler);
    return () => void listeners.delete(handler);
  };
  const isInRaft = () => withdrawal === undefined && space?.state !== "critical";
  const rejectIfWithdrawn = () => {
    if (withdrawal) throw withdrawal;
  };
  const rejectIfDiskLow = () => {
    if (!space || space.state === "ok") return;
    throw new ClusterError(
      "unavailable",
      `Manager ${nodeId} rejects changes: ${space.text}. Free up space on that file system, or let another manager become the leader`,
      { details: { reason: NO_SPACE } },
    );
  };
  return {
    watch,
    status: () => status,
    shownStatus: () => {
      // Do not report reachability right after the leader is lost. Followers do not send messages to each other until
      // an election starts, so they would all appear unreachable.
      if ((watch.lostMs() ?? 0) < STALE_AFTER_MS) return status;
      const members = status.members.map((m) => ({
        ...m,
        isReachable: watch.isReachable(m.nodeId),
      }));
      return { ...status, members };
    },
    begin: (first) => {
      status = withdrawal ? withoutLeader(first) : first;
      watch.observe(status);
    },
    update: (next) => {
      if (next.leaderId !== status.leaderId || next.term !== status.term) {
        log.info({ term: next.term, leader: next.leaderId }, "The Raft leader or term changed");
      }
      setStatus(next);
    },
    listen,
    waitForChange: async (timeoutMs) => {
      const { promise, resolve } = Promise.withResolvers<void>();
      const unsubscribe = listen(resolve);
      const timer = setTimeout(resolve, timeoutMs);
      await promise;
      clearTimeout(timer);
      unsubscribe();
    },
    withdraw: (reason) => {
      if (withdrawal?.message === reason.message) return;
      withdrawal = reason;
      log.error(
        { err: reason.message },
        "This manager has stopped participating in Raft and now rejects requests",
      );
      setStatus(status);
    },
    withdrawalReason: () => withdrawal,
    setDiskSpace: (next) => {
      space = next;
    },
    isInRaft,
    mayExchangeWith: (peer) =>
      isInRaft() &&
      (status.members.some((m) => m.nodeId === peer) || options.isEvicted?.(peer) !== true),
    rejectIfWithdrawn,
    rejectIfDiskLow,
    rejectIfNotInRaft: () => {
      rejectIfWithdrawn();
      if (space?.state === "critical") rejectIfDiskLow();
    },
  };
}

/** Returns the status with the leader removed. A manager that has withdrawn from Raft reports its status this way. */
function withoutLeader(status: RaftStatus): RaftStatus {
  const { leaderId: _, ...rest } = status;
  return { ...rest, isLeader: false };
}
