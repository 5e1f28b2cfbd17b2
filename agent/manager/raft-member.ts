/**
 * Keeps a manager in raft for as long as it manages: joins it, again when the others have taken it out, and under its
 * new address when that has changed.
 */
import { ClusterError, isSystemError } from "../../core/errors.ts";
import type { ManagerAddress } from "../../net/rpc/methods.ts";
import type { Logger } from "../host/logger.ts";
import type { AskManagers } from "./ask-managers.ts";
import type { DataKeyKeeper } from "./data-key-controller.ts";
import type { ManagerRpc } from "./manager-handlers.ts";
import type { Manager } from "./manager.ts";

export const RAFT_JOIN_TIMEOUT_MS = 25_000;
/** How long telling a new address may take: there is nothing to catch up with, and this node may lead by then. */
const SET_ADDRESS_TIMEOUT_MS = 3_000;
const RETRY_MS = 500;
/** How soon a manager that the others have taken out asks to be let in again. */
const RAFT_CHECK_MS = 5_000;

type Parts = { manager: Manager; rpc: ManagerRpc };

export type RaftMemberPorts = {
  me: () => { nodeId: string; advertiseAddr: string };
  otherManagers: () => ManagerAddress[];
  ask: AskManagers;
  /** Absent where nothing is sealed (the simulator). */
  keys?: DataKeyKeeper;
  log: Logger;
};

export type RaftMember = {
  /**
   * Gets the keys of secrets, and becomes a member of raft at this node's address, unless it is one.
   * @throws {ClusterError} when it could not in that time.
   */
  join(parts: Parts, timeoutMs: number, isCurrent: () => boolean): Promise<void>;
  /** Joins, and looks after this manager until `isCurrent` is false. */
  keep(parts: Parts, isCurrent: () => boolean): Promise<void>;
  /** The cluster object may have changed. */
  wake(): void;
};

/** The manager itself is given with each call: it comes and goes with the node's role. */
export function createRaftMember(ports: RaftMemberPorts): RaftMember {
  const { keys, log } = ports;

  /**
   * Whether the others see this node as the manager that it is. What the own log says of it may be
   * over: it was taken out and promoted again while it was away, or before it noticed. And a join may
   * have ended half way.
   */
  const isInRaft = (manager: Manager): boolean => {
    const me = ports.me();
    const { members, leaderId } = manager.status();
    const self = members.find((m) => m.nodeId === me.nodeId);
    const isVoter = self !== undefined && !self.isLearner && self.addr === me.advertiseAddr;
    if (!isVoter || leaderId === undefined) return false;
    return manager.readLocal((view) => view.node(me.nodeId)?.managerAddr === me.advertiseAddr);
  };

  const joinRaft = async (manager: Manager, timeoutMs: number) => {
    const me = ports.me();
    if (isInRaft(manager)) return;
    const self = manager.status().members.find((m) => m.nodeId === me.nodeId);
    if (self && manager.status().isLeader) {
      // Its address has changed: nobody else can say so.
      if (self.addr !== me.advertiseAddr) {
        const { nodeId, advertiseAddr: addr } = me;
        await manager.changeMembership({ type: "set-addr", nodeId, addr });
      }
      const set = { managerAddr: me.advertiseAddr };
      await manager.propose([{ type: "update", table: "node", id: me.nodeId, set }]);
      return;
    }
    if (ports.otherManagers().length === 0) {
      // The only one, and about to lead.
      throw new ClusterError("not-leader", "This manager does not lead yet");
    }
    await ports.ask("raft-join", { addr: me.advertiseAddr }, timeoutMs, ports.otherManagers());
  };

  let wakeUp: (() => void) | undefined;
  const pause = async (waitMs: number) => {
    const { promise, resolve } = Promise.withResolvers<void>();
    wakeUp = resolve;
    const timer = setTimeout(resolve, waitMs);
    await promise;
    clearTimeout(timer);
  };

  const keep = async (parts: Parts, isCurrent: () => boolean) => {
    const { manager } = parts;
    while (isCurrent()) {
      let waitMs = RAFT_CHECK_MS;
      try {
        await keys?.learn(parts, isCurrent);
        const { nodeId } = ports.me();
        const { members } = manager.status();
        const isVoter = members.some((m) => m.nodeId === nodeId && !m.isLearner);
        await joinRaft(manager, isVoter ? SET_ADDRESS_TIMEOUT_MS : RAFT_JOIN_TIMEOUT_MS);
        if (keys) waitMs = await keys.follow(manager);
      } catch (error) {
        // What it worked with went meanwhile, as the node left or manages no more.
        if (!isCurrent()) return;
        if (!(error instanceof ClusterError) && !isSystemError(error)) throw error;
        log.warn({ err: error.message }, "Cannot join raft yet");
        waitMs = RETRY_MS;
      }
      await pause(waitMs);
    }
  };

  return {
    join: async (parts, timeoutMs, isCurrent) => {
      await keys?.learn(parts, isCurrent);
      await joinRaft(parts.manager, timeoutMs);
    },
    keep,
    wake: () => wakeUp?.(),
  };
}
