/** Keeps a manager in the Raft group: joins it, rejoins after a removal, and announces a changed address. */
import { ClusterError, isSystemError } from "../../core/errors.ts";
import type { ManagerAddress } from "../../net/rpc/methods.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { AskManagers } from "./ask-managers.ts";
import type { Controller } from "./controller.ts";
import type { DataKeyController } from "./data-key-controller.ts";
import type { ManagerRpc } from "./manager-handlers.ts";
import type { Manager } from "./manager.ts";

export const RAFT_JOIN_TIMEOUT_MS = 25_000;
/**
 * Timeout for announcing this manager's new address. It is short for two reasons: the manager has no log entries to
 * catch up on, and it may become the leader while it waits.
 */
const SET_ADDRESS_TIMEOUT_MS = 3_000;
const RETRY_MS = 500;
const FAILURE = "Failed to join Raft as a manager; will retry";
/** Interval at which a manager checks that it is still a Raft member. */
const RAFT_CHECK_MS = 5_000;

type Parts = { manager: Manager; rpc: ManagerRpc };

export type RaftMemberDeps = {
  me: () => { nodeId: string; advertiseAddr: string };
  otherManagers: () => ManagerAddress[];
  ask: AskManagers;
  /** Fetches and rotates the keys that encrypt secrets. Absent in the test simulator, which encrypts nothing. */
  keys?: DataKeyController;
  log: Logger;
};

export type RaftMember = {
  /**
   * Fetches the data keys and joins Raft at this node's address, unless it is already a member.
   * @throws {ClusterError} if that fails within the timeout.
   */
  join(parts: Parts, timeoutMs: number, isCurrent: () => boolean): Promise<void>;
  /** Lets `controller` work until `isCurrent` returns false. It is idle before, so that it cannot race with `join`. */
  keep(parts: Parts, isCurrent: () => boolean): void;
  /** Fetches the data keys, joins Raft if necessary, and then advances a rotation of the keys. */
  controller: Controller;
};

/**
 * Creates the controller that keeps this manager in the Raft group. The manager is passed to each call, because it is
 * recreated when the node's role changes.
 */
export function createRaftMember(deps: RaftMemberDeps): RaftMember {
  const { keys, log } = deps;

  /**
   * Returns true if a leader is known and this node is a Raft voter at its current address. The local log alone is not
   * proof of membership. The node may have been removed and promoted again while it was offline, or its join may have
   * been interrupted.
   */
  const isInRaft = (manager: Manager): boolean => {
    const me = deps.me();
    const { members, leaderId, isJoining } = manager.status();
    const self = members.find((m) => m.nodeId === me.nodeId);
    const isVoter = self !== undefined && !self.isLearner && self.addr === me.advertiseAddr;
    if (!isVoter || isJoining || leaderId === undefined) return false;
    return manager.readLocal((view) => view.node(me.nodeId)?.managerAddr === me.advertiseAddr);
  };

  const joinRaft = async (manager: Manager, timeoutMs: number) => {
    const me = deps.me();
    if (isInRaft(manager)) return;
    const self = manager.status().members.find((m) => m.nodeId === me.nodeId);
    if (self && manager.status().isLeader) {
      // This node is the leader, so it must record its own address change.
      if (self.addr !== me.advertiseAddr) {
        const { nodeId, advertiseAddr: addr } = me;
        await manager.changeMembership({ type: "set-addr", nodeId, addr });
      }
      const set = { managerAddr: me.advertiseAddr };
      await manager.propose([{ type: "update", table: "node", id: me.nodeId, set }]);
      return;
    }
    if (deps.otherManagers().length === 0) {
      // There is no other manager to ask. This one is about to elect itself, so fail now and let the caller retry.
      throw new ClusterError(
        "not-leader",
        "Cannot store this manager's address in the cluster yet: it is the only manager, and has not become the leader yet",
      );
    }
    const deadlineMs = performance.now() + timeoutMs;
    if (manager.status().isJoining) {
      const params = { isLinearizable: true };
      const { status } = await deps.ask("cluster-status", params, timeoutMs, deps.otherManagers());
      manager.beginJoin(status);
    }
    const remainingMs = Math.max(RETRY_MS, deadlineMs - performance.now());
    await deps.ask("raft-join", { addr: me.advertiseAddr }, remainingMs, deps.otherManagers());
  };

  let kept: { parts: Parts; isCurrent: () => boolean; isFirst: boolean } | undefined;
  let wake: (() => void) | undefined;
  const maintain = async () => {
    if (!kept?.isCurrent()) return undefined;
    const { parts, isCurrent, isFirst } = kept;
    const { manager } = parts;
    kept.isFirst = false;
    try {
      await keys?.fetchKeys(parts, isCurrent);
      const { nodeId } = deps.me();
      const isVoter = manager.status().members.some((m) => m.nodeId === nodeId && !m.isLearner);
      await joinRaft(manager, isVoter ? SET_ADDRESS_TIMEOUT_MS : RAFT_JOIN_TIMEOUT_MS);
      return await keys?.reconcile(manager);
    } catch (error) {
      // The failure is expected if the node has left or been demoted meanwhile.
      if (!isCurrent()) return undefined;
      if (!(error instanceof ClusterError) && !isSystemError(error)) throw error;
      // The first attempt after a start usually fails, because no leader is known yet.
      log[isFirst ? "info" : "warn"]({ err: error.message }, FAILURE);
      // There is no back-off, because the cluster may need this manager for its quorum.
      return RETRY_MS;
    }
  };

  return {
    join: async (parts, timeoutMs, isCurrent) => {
      await keys?.fetchKeys(parts, isCurrent);
      await joinRaft(parts.manager, timeoutMs);
    },
    keep: (parts, isCurrent) => {
      kept = { parts, isCurrent, isFirst: true };
      wake?.();
    },
    controller: {
      name: "membership",
      runsOn: "manager",
      failure: FAILURE,
      periodMs: RAFT_CHECK_MS,
      wakesOn: ({ table }) => table === "cluster",
      start: (context) => {
        wake = context.wake;
        return maintain;
      },
    },
  };
}
