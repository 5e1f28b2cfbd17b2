/**
 * This manager's view of its Raft group: the leader, the time without one, and whether the manager itself participates.
 * It withdraws ("stands aside") if its binary is older than the cluster or its state has diverged, and pauses while its
 * disk is full. Requests are then rejected with the reason.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { Logger } from "../host/logger.ts";
import type { DiskSpace } from "./disk-space.ts";
import { createLeaderWatch, type LeaderWatch, STALE_AFTER_MS } from "./leader-watch.ts";

/** The `details.reason` of errors caused by low disk space on a manager. */
export const NO_SPACE = "no-space";

export type MembershipStatus = {
  readonly watch: LeaderWatch;
  /** Returns the last Raft status. A withdrawn manager reports no leader. */
  status(): RaftStatus;
  /** Like `status()`, but without a leader `isReachable` reflects this manager's own contact with each member. */
  shownStatus(): RaftStatus;
  /** Sets the initial Raft status without notifying listeners. */
  begin(status: RaftStatus): void;
  /** Records a Raft status update and notifies listeners. */
  take(status: RaftStatus): void;
  /** Subscribes to status changes and returns a function that unsubscribes. */
  listen(handler: () => void): () => void;
  /** Resolves at the next status change or at the timeout. */
  waitForChange(timeoutMs: number): Promise<void>;
  withdraw(why: ClusterError): void;
  withdrawalReason(): ClusterError | undefined;
  useDisk(space: DiskSpace): void;
  /** Whether Raft messages may be exchanged with that peer. */
  mayExchangeWith(peer: NodeId): boolean;
  /** @throws {ClusterError} the reason for the withdrawal, if this manager has withdrawn; its state may be outdated. */
  rejectIfWithdrawn(): void;
  /** @throws {ClusterError} unavailable, with reason NO_SPACE, while disk space is low or critical. */
  rejectIfDiskLow(): void;
  /**
   * Fails immediately if this manager has withdrawn or its disk is full, instead of waiting for a leader that it cannot
   * hear from. @throws {ClusterError}
   */
  rejectIfNotInRaft(): void;
};

export function createMembershipStatus(options: {
  nodeId: NodeId;
  nameOf: (nodeId: NodeId) => string | undefined;
  /** See `ManagerOptions.isEvicted`. */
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
  let aside: ClusterError | undefined;

  const change = (next: RaftStatus) => {
    status = aside ? withoutLeader(next) : next;
    watch.observe(status);
    for (const listener of listeners) listener();
  };
  const listen = (handler: () => void) => {
    listeners.add(handler);
    return () => void listeners.delete(handler);
  };
  const rejectIfWithdrawn = () => {
    if (aside) throw aside;
  };
  const rejectIfDiskLow = () => {
    if (!space || space.state === "ok") return;
    throw new ClusterError(
      "unavailable",
      `Manager ${nodeId} rejects changes: ${space.text}. Free up space on that file system, or let another manager become the leader`,
      { details: { reason: NO_SPACE }, retry: "later" },
    );
  };
  return {
    watch,
    status: () => status,
    shownStatus: () => {
      // Before that, the other managers may simply not have sent anything yet.
      if ((watch.lostMs() ?? 0) < STALE_AFTER_MS) return status;
      const members = status.members.map((m) => ({
        ...m,
        isReachable: watch.isReachable(m.nodeId),
      }));
      return { ...status, members };
    },
    begin: (first) => {
      status = aside ? withoutLeader(first) : first;
      watch.observe(status);
    },
    take: (next) => {
      if (next.leaderId !== status.leaderId || next.term !== status.term) {
        log.info({ term: next.term, leader: next.leaderId }, "The Raft leader or term changed");
      }
      change(next);
    },
    listen,
    waitForChange: async (timeoutMs) => {
      const { promise, resolve } = Promise.withResolvers<void>();
      const end = listen(resolve);
      const timer = setTimeout(resolve, timeoutMs);
      await promise;
      clearTimeout(timer);
      end();
    },
    withdraw: (why) => {
      if (aside?.message === why.message) return;
      aside = why;
      log.error(
        { err: why.message },
        "This manager has stopped participating in Raft and now rejects requests",
      );
      change(status);
    },
    withdrawalReason: () => aside,
    useDisk: (next) => {
      space = next;
    },
    mayExchangeWith: (peer) =>
      aside === undefined &&
      space?.state !== "critical" &&
      (status.members.some((m) => m.nodeId === peer) || options.isEvicted?.(peer) !== true),
    rejectIfWithdrawn,
    rejectIfDiskLow,
    rejectIfNotInRaft: () => {
      rejectIfWithdrawn();
      if (space?.state === "critical") rejectIfDiskLow();
    },
  };
}

/** Returns the status as a withdrawn manager reports it. */
function withoutLeader(status: RaftStatus): RaftStatus {
  const { leaderId: _, ...rest } = status;
  return { ...rest, isLeader: false };
}
