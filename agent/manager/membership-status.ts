/**
 * What this manager is in its group at the moment: who leads, since when nobody does, and whether it takes part itself.
 * It does not once it stands aside (its program is older than the cluster, its state is wrong), nor without room on its
 * disk; then it answers what it is asked with the reason.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { Logger } from "../host/logger.ts";
import type { DiskSpace } from "./disk-space.ts";
import { createLeaderWatch, type LeaderWatch, STALE_AFTER_MS } from "./leader-watch.ts";

/** `details.reason` of a refusal for want of space on the manager's disk. */
export const NO_SPACE = "no-space";

export type Standing = {
  readonly watch: LeaderWatch;
  /** As consensus has said last; without a leader for one that stands aside. */
  status(): RaftStatus;
  /** Of `status()`, `isReachable` is whether this manager hears the member itself, once there is no leader. */
  shownStatus(): RaftStatus;
  /** What consensus knew as it started; nobody is called back. */
  begin(status: RaftStatus): void;
  /** What consensus says. */
  take(status: RaftStatus): void;
  /** Calls back after each change; gives the way to stop it. */
  listen(handler: () => void): () => void;
  /** Resolves with the next change, or after that time. */
  waitForChange(timeoutMs: number): Promise<void>;
  standAside(why: ClusterError): void;
  aside(): ClusterError | undefined;
  useDisk(space: DiskSpace): void;
  /** Consensus of that peer is to be heard, and answered. */
  takesPartWith(peer: NodeId): boolean;
  /** Nothing is answered from what may be long over. @throws {ClusterError} why it stands aside. */
  refuseAside(): void;
  /** @throws {ClusterError} unavailable with NO_SPACE while it proposes nothing. */
  refuseWithoutSpace(): void;
  /** With a full disk it hears no leader: said at once, not after the wait for one. @throws {ClusterError} as both. */
  refuseOutsideOfRaft(): void;
};

export function createStanding(options: {
  nodeId: NodeId;
  nameOf: (nodeId: NodeId) => string | undefined;
  /** As ManagerOptions.isOutcast. */
  isOutcast?: ((nodeId: NodeId) => boolean) | undefined;
  log: Logger;
}): Standing {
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
  const refuseAside = () => {
    if (aside) throw aside;
  };
  const refuseWithoutSpace = () => {
    if (!space || space.state === "ok") return;
    throw new ClusterError(
      "unavailable",
      `Manager ${nodeId} takes no changes: ${space.text}: free space there, or let another manager lead`,
      { details: { reason: NO_SPACE }, retry: "later" },
    );
  };
  return {
    watch,
    status: () => status,
    shownStatus: () => {
      // Until then the others may just not have spoken yet.
      if ((watch.lostMs() ?? 0) < STALE_AFTER_MS) return status;
      const members = status.members.map((m) => ({ ...m, isReachable: watch.isHeard(m.nodeId) }));
      return { ...status, members };
    },
    begin: (first) => {
      status = aside ? withoutLeader(first) : first;
      watch.observe(status);
    },
    take: (next) => {
      if (next.leaderId !== status.leaderId || next.term !== status.term) {
        log.info({ term: next.term, leader: next.leaderId }, "Leadership changed");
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
    standAside: (why) => {
      if (aside?.message === why.message) return;
      aside = why;
      log.error({ err: why.message }, "This manager takes no part any more");
      change(status);
    },
    aside: () => aside,
    useDisk: (next) => {
      space = next;
    },
    takesPartWith: (peer) =>
      aside === undefined &&
      space?.state !== "critical" &&
      (status.members.some((m) => m.nodeId === peer) || options.isOutcast?.(peer) !== true),
    refuseAside,
    refuseWithoutSpace,
    refuseOutsideOfRaft: () => {
      refuseAside();
      if (space?.state === "critical") refuseWithoutSpace();
    },
  };
}

/** As a manager sees its group that takes no part in it. */
function withoutLeader(status: RaftStatus): RaftStatus {
  const { leaderId: _, ...rest } = status;
  return { ...rest, isLeader: false };
}
